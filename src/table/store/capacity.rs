//! The number of resources that a table knows, and its bound, `max_capacity`. A table without a bound does not count.

use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::std_atomic;

pub(crate) struct Capacity {
    /// `u64::MAX` if there is no bound.
    max: u64,
    known: AtomicU64,
    /// The hash at which the next search for idle resources begins, like the hand of the CLOCK algorithm.
    hand: std_atomic::AtomicU64,
}

impl Capacity {
    pub(crate) fn new(max_capacity: Option<usize>) -> Self {
        let max = max_capacity.map_or(u64::MAX, |max| max as u64);
        Self { max, known: AtomicU64::new(0), hand: 0.into() }
    }

    fn is_bounded(&self) -> bool {
        self.max != u64::MAX
    }

    /// Returns whether a reservation would fail now.
    pub(crate) fn is_full(&self) -> bool {
        // Relaxed: only the sum counts, as in `reserve`.
        self.is_bounded() && self.known.load(Ordering::Relaxed) >= self.max
    }

    /// Reserves room for one more resource. Returns `None` if there is none.
    #[inline]
    pub(crate) fn reserve(&self) -> Option<Reservation<'_>> {
        if self.is_bounded() {
            // Relaxed, both: only the sum counts. It never exceeds the bound, not even for a moment, as another thread
            // could then find the table full when it is not.
            let more = |known: u64| (known < self.max).then_some(known + 1);
            self.known.try_update(Ordering::Relaxed, Ordering::Relaxed, more).ok()?;
        }
        Some(Reservation { capacity: self, slots: 1 })
    }

    /// Returns the hash at which the next search for idle resources begins.
    pub(crate) fn hand(&self) -> u64 {
        // Relaxed: a search may begin anywhere.
        self.hand.load(Ordering::Relaxed)
    }

    pub(crate) fn move_hand(&self, hash: u64) {
        // Relaxed: as in `hand`.
        self.hand.store(hash, Ordering::Relaxed);
    }

    /// Gives back the room of `slots` resources.
    #[inline]
    pub(crate) fn release(&self, slots: u64) {
        if self.is_bounded() && slots > 0 {
            // Relaxed: only the sum counts, as in `reserve`.
            self.known.fetch_sub(slots, Ordering::Relaxed);
        }
    }
}

/// Room for one resource. It is given back when this is dropped, unless it is [kept](Self::keep).
pub(crate) struct Reservation<'a> {
    capacity: &'a Capacity,
    slots: u64,
}

impl Reservation<'_> {
    /// Keeps the room reserved: the resource was inserted.
    #[inline]
    pub(crate) fn keep(mut self) {
        self.slots = 0;
    }
}

impl Drop for Reservation<'_> {
    #[inline]
    fn drop(&mut self) {
        self.capacity.release(self.slots);
    }
}
