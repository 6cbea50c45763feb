//! The lowest possible cost of a lease that is kept in one word.

use std::hint::black_box;
use std::sync::atomic::{AtomicU64, Ordering};

use leasehold::clock::{Clock, QuantaClock};

/// Reads the clock once and does two 64-bit compare-exchanges on one word.
#[derive(Default)]
pub(crate) struct Floor {
    clock: QuantaClock,
    word: AtomicU64,
    value: u64,
}

impl Floor {
    /// "Grants" and "releases". The value that the first compare-exchange stores depends on the clock, like a deadline,
    /// so that the compiler cannot remove the clock read. The word's value is known, and is not loaded.
    #[inline]
    pub(crate) fn pass(&mut self) {
        let granted = self.value + 1 + (self.clock.now() & 1);
        self.exchange(self.value, granted);
        self.exchange(granted, granted + 1);
        self.value = granted + 1;
    }

    #[inline]
    fn exchange(&self, from: u64, to: u64) {
        // AcqRel, Acquire: the orderings that a grant and a release need, although only this thread uses the word.
        let exchange = self.word.compare_exchange(from, to, Ordering::AcqRel, Ordering::Acquire);
        black_box(exchange).expect("no other thread changes the word");
    }
}
