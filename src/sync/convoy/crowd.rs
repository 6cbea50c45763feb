//! An estimate of how many threads sleep for a key, in its queue or outside it.
//!
//! Keys share a fixed number of counters, so an estimate can be too high. It only decides how long a thread naps.

use crate::sync::std_atomic::{AtomicU32, Ordering};

/// Only a thread that is about to block writes a counter, so they need no padding.
static CROWDS: [AtomicU32; 1024] = [const { AtomicU32::new(0) }; 1024];

fn crowd_of(key: u32) -> &'static AtomicU32 {
    &CROWDS[key as usize % CROWDS.len()]
}

/// Returns the number of [`Sleeper`]s for a key.
pub(super) fn size(key: u32) -> u32 {
    // Relaxed: a hint.
    crowd_of(key).load(Ordering::Relaxed)
}

/// Counts a thread in the crowd of a key until it is dropped.
pub(crate) struct Sleeper(&'static AtomicU32);

impl Sleeper {
    pub(crate) fn new(key: u32) -> Self {
        let crowd = crowd_of(key);
        // Relaxed: a hint.
        crowd.fetch_add(1, Ordering::Relaxed);
        Self(crowd)
    }
}

impl Drop for Sleeper {
    fn drop(&mut self) {
        // Relaxed: a hint.
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
