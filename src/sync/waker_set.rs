//! The wakers of futures that wait for one thing.

use core::task::Waker;

use slab::Slab;

/// The wakers of futures that wait. Each future keeps the index of its waker, from its first wait until it
/// [leaves](Self::leave). This is plain data under a lock: a waker is the user's code, so the caller clones, wakes and
/// drops it when the lock is free.
#[derive(Default)]
pub(crate) struct Wakers(Slab<Option<Waker>>);

impl Wakers {
    /// Returns whether the future with this index is woken by this waker.
    pub(crate) fn has(&self, index: Option<usize>, waker: &Waker) -> bool {
        let kept = index.and_then(|index| self.0[index].as_ref());
        kept.is_some_and(|kept| kept.will_wake(waker))
    }

    /// Stores the waker of a future, and sets its index the first time. Returns the waker that this one replaces.
    pub(crate) fn keep(&mut self, index: &mut Option<usize>, waker: Waker) -> Option<Waker> {
        let index = *index.get_or_insert_with(|| self.0.insert(None));
        self.0[index].replace(waker)
    }

    /// Removes a future, and returns its waker.
    pub(crate) fn leave(&mut self, index: &mut Option<usize>) -> Option<Waker> {
        index.take().and_then(|index| self.0.remove(index))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Takes the wakers, for [`wake_all`](super::wake::wake_all). The futures keep their indices.
    pub(crate) fn take(&mut self) -> Vec<Waker> {
        self.0.iter_mut().filter_map(|(_, waker)| waker.take()).collect()
    }
}
