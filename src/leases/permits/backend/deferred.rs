//! The user's code that must run after a shard's lock is released: tasks to wake, and keys to drop.

use core::mem::{self, ManuallyDrop};
use core::task::Waker;

use super::semaphores::StoredKey;
use crate::sync::wake::{WakeOnDrop, wake_tasks};

/// So many tasks are woken without an allocation.
const INLINE_WAKERS: usize = 8;

/// Dropping this wakes the tasks, in the order in which they were added, and then drops the keys.
pub(super) struct Deferred<K> {
    pub(super) wakers: Wakers,
    pub(super) keys: Vec<StoredKey<K>>,
    /// The latest deadline that was cut short without its holder. It is published before the lock is released.
    pub(super) distrusted_until: u64,
}

impl<K> Deferred<K> {
    #[inline]
    pub(super) fn new() -> Self {
        Self { wakers: Wakers::default(), keys: Vec::new(), distrusted_until: 0 }
    }
}

/// Tasks that are woken when this is dropped.
#[derive(Default)]
pub(super) struct Wakers {
    len: usize,
    /// Without drop glue, which would check each one.
    inline: ManuallyDrop<[Option<Waker>; INLINE_WAKERS]>,
    pub(super) others: Vec<Waker>,
}

impl Wakers {
    #[inline]
    pub(super) fn add(&mut self, waker: Option<Waker>) {
        if self.len < INLINE_WAKERS {
            // The position is vacant.
            mem::forget(mem::replace(&mut self.inline[self.len], waker));
            self.len += 1;
        } else {
            self.others.extend(waker);
        }
    }
}

impl Drop for Wakers {
    #[inline]
    fn drop(&mut self) {
        for waker in &mut self.inline[..self.len] {
            drop(waker.take().map(WakeOnDrop::new));
        }
        if !self.others.is_empty() {
            wake_tasks(mem::take(&mut self.others));
        }
    }
}
