//! A key whose code takes long.

use std::cell::Cell;
use std::hash::{Hash, Hasher};

thread_local!(static MEANWHILE: Cell<Option<Box<dyn FnOnce()>>> = const { Cell::new(None) });

/// A key that takes so long to hash that another thread does something meanwhile.
#[derive(Clone, PartialEq, Eq)]
pub struct SlowKey;

impl SlowKey {
    /// Runs `act` when this thread next hashes the key.
    pub fn meanwhile(act: impl FnOnce() + 'static) {
        MEANWHILE.set(Some(Box::new(act)));
    }
}

impl Hash for SlowKey {
    fn hash<H: Hasher>(&self, _: &mut H) {
        MEANWHILE.take().into_iter().for_each(|act| act());
    }
}
