//! A lock-free allocator of small numbers, without an upper bound.
#![allow(unreachable_pub, missing_debug_implementations, reason = "only models export it")]

use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::once_box::OnceBox;

/// The numbers per block. A model has few threads, and must still reach a second block.
const BLOCK: usize = if cfg!(any(leasehold_loom, leasehold_tiny)) { 2 } else { 64 };

/// The numbers that are in use, as a linked list of bitmaps. Blocks are appended on demand, and never removed.
#[derive(Default)]
pub struct NumberSet {
    /// A bit for each number of this block, which is set while the number is in use.
    taken: AtomicU64,
    next: OnceBox<Self>,
}

impl NumberSet {
    #[cfg(not(leasehold_loom))]
    pub(crate) const fn new() -> Self {
        Self { taken: AtomicU64::new(0), next: OnceBox::new() }
    }

    /// Takes the lowest free number. The caller sees all that its previous owner wrote.
    pub fn take(&self) -> usize {
        let mut block = self;
        let mut first = 0;
        loop {
            if let Some(bit) = block.take_in_block() {
                return first + bit;
            }
            block = block.next.get_or_init(Self::default);
            first += BLOCK;
        }
    }

    fn take_in_block(&self) -> Option<usize> {
        let lowest_free = |taken: u64| taken.trailing_ones() as usize;
        let take = |taken| (lowest_free(taken) < BLOCK).then(|| taken | 1 << lowest_free(taken));
        // Acquire: pairs with the Release in `give_back`. Relaxed on failure: a full block is only skipped.
        self.taken.try_update(Ordering::Acquire, Ordering::Relaxed, take).ok().map(lowest_free)
    }

    /// Frees a number that the calling thread has taken.
    ///
    /// # Panics
    /// If the number is beyond all that were taken.
    pub fn give_back(&self, number: usize) {
        let mut block = self;
        for _ in 0..number / BLOCK {
            block = block.next.get().expect("the number was taken from a block");
        }
        // Release: the next owner sees all that this one wrote to memory that is indexed by the number.
        block.taken.fetch_and(!(1 << (number % BLOCK)), Ordering::Release);
    }
}

#[cfg(all(test, not(leasehold_loom)))]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_free_number_is_taken_in_any_block() {
        let numbers = NumberSet::new();
        assert!((0..1000).all(|expected| numbers.take() == expected));
        for number in [700, 63, 999, 64] {
            numbers.give_back(number);
        }
        assert_eq!([(); 5].map(|()| numbers.take()), [63, 64, 700, 999, 1000]);
    }
}
