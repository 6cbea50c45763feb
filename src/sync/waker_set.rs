//! The wakers of futures that wait for one thing.

use core::task::Waker;

use slab::Slab;

/// The wakers of futures that wait. Each future keeps the index of its waker, from its first wait until it
/// [leaves](Self::leave). This is plain data under a lock: a waker is the user's code, so the caller clones, wakes and
/// drops it when the lock is free.
#[derive(Default)]
pub(crate) struct Wakers {
    /// Each with its arrival number, as the slab reuses indices in any order.
    futures: Slab<(u64, Option<Waker>)>,
    arrivals: u64,
}

/// An empty set keeps room for this many futures.
const KEPT_CAPACITY: usize = 64;

impl Wakers {
    /// Returns whether the future with this index is woken by this waker.
    pub(crate) fn has(&self, index: Option<usize>, waker: &Waker) -> bool {
        let kept = index.and_then(|index| self.futures[index].1.as_ref());
        kept.is_some_and(|kept| kept.will_wake(waker))
    }

    /// Stores the waker of a future, and sets its index the first time. Returns the waker that this one replaces.
    pub(crate) fn keep(&mut self, index: &mut Option<usize>, waker: Waker) -> Option<Waker> {
        let index = *index.get_or_insert_with(|| {
            self.arrivals += 1;
            self.futures.insert((self.arrivals, None))
        });
        self.futures[index].1.replace(waker)
    }

    /// Removes a future, and returns its waker.
    pub(crate) fn leave(&mut self, index: &mut Option<usize>) -> Option<Waker> {
        let (_, waker) = self.futures.remove(index.take()?);
        if self.futures.is_empty() && self.futures.capacity() > KEPT_CAPACITY {
            self.futures = Slab::new();
        }
        waker
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.futures.is_empty()
    }

    /// Takes the wakers in arrival order, for [`wake_all`](super::wake::wake_all). The futures keep their indices.
    pub(crate) fn take(&mut self) -> Vec<Waker> {
        let taken = self.futures.iter_mut().filter_map(|(_, (at, it))| Some((*at, it.take()?)));
        let mut taken = Vec::from_iter(taken);
        taken.sort_unstable_by_key(|(arrival, _)| *arrival);
        taken.into_iter().map(|(_, waker)| waker).collect()
    }
}
