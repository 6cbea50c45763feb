//! The wakers of futures that wait for one thing.
#![cfg_attr(not(feature = "leases"), allow(dead_code, reason = "`Leases` use the rest"))]

use core::task::Waker;

use slab::Slab;

/// The wakers of futures that wait. Each future keeps the index of its waker, from its first wait until it
/// [leaves](Self::leave). This is plain data under a lock: a waker is the user's code, so the caller clones, wakes and
/// drops it when the lock is free.
#[derive(Default)]
pub(crate) struct Wakers {
    /// The waker of a future that found the set empty. Most sets never have a second one.
    oldest: Option<Option<Waker>>,
    /// Each with its arrival number, as the slab reuses indices in any order.
    others: Slab<(u64, Option<Waker>)>,
    arrivals: u64,
}

/// The index of [`Wakers::oldest`].
const OLDEST: usize = usize::MAX;
/// An empty set keeps room for this many futures.
const KEPT_CAPACITY: usize = 64;

impl Wakers {
    /// Returns whether the future with this index is woken by this waker.
    #[inline]
    pub(crate) fn has(&self, index: Option<usize>, waker: &Waker) -> bool {
        let kept = match index {
            None => None,
            Some(OLDEST) => self.oldest.as_ref().and_then(Option::as_ref),
            Some(index) => self.others[index].1.as_ref(),
        };
        kept.is_some_and(|kept| kept.will_wake(waker))
    }

    /// Stores the waker of a future, and sets its index the first time. Returns the waker that this one replaces.
    #[inline]
    pub(crate) fn keep(&mut self, index: &mut Option<usize>, waker: Waker) -> Option<Waker> {
        match *index.get_or_insert_with(|| if self.is_empty() { OLDEST } else { self.add() }) {
            OLDEST => self.oldest.replace(Some(waker)).flatten(),
            index => self.others[index].1.replace(waker),
        }
    }

    fn add(&mut self) -> usize {
        self.arrivals += 1;
        self.others.insert((self.arrivals, None))
    }

    /// Removes a future, and returns its waker.
    #[inline]
    pub(crate) fn leave(&mut self, index: &mut Option<usize>) -> Option<Waker> {
        match index.take()? {
            OLDEST => self.oldest.take().flatten(),
            index => self.remove(index),
        }
    }

    fn remove(&mut self, index: usize) -> Option<Waker> {
        let (_, waker) = self.others.remove(index);
        if self.others.is_empty() && self.others.capacity() > KEPT_CAPACITY {
            self.others = Slab::new();
        }
        waker
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.oldest.is_none() && self.others.is_empty()
    }

    /// Takes the wakers in arrival order, for [`wake_all`](super::wake::wake_all). The futures keep their indices.
    pub(crate) fn take(&mut self) -> Vec<Waker> {
        let mut taken = Vec::from_iter(self.oldest.as_mut().and_then(Option::take));
        if self.others.is_empty() {
            return taken;
        }
        let mut arrivals = Vec::new();
        for (index, (arrival, waker)) in &self.others {
            if waker.is_some() {
                arrivals.push((*arrival, index));
            }
        }
        arrivals.sort_unstable();
        for (_, index) in arrivals {
            taken.extend(self.others[index].1.take());
        }
        taken
    }
}
