//! When a buffer frees the memory of a burst.
//!
//! A buffer shrinks to twice its length once seven eighths of it are unused. So it need not become empty, a length that
//! varies less causes no allocation, and the copies take amortised constant time.

use core::hash::{BuildHasher, Hash};
use std::collections::{BinaryHeap, HashMap, HashSet, VecDeque};

/// The capacity that a buffer keeps by default, so that ordinary batches allocate nothing.
const KEPT: usize = 2_048;

/// A collection whose owner calls one of these methods after it has removed elements.
///
/// A map hashes its keys when it shrinks, so under a lock they must not be the user's.
pub(crate) trait Shrink {
    /// Shrinks the collection if it is mostly unused and has room for more than `kept` elements.
    fn shrink_beyond(&mut self, kept: usize);

    /// Shrinks the collection if it is large and mostly unused.
    #[inline(always)]
    fn shrink_if_sparse(&mut self) {
        self.shrink_beyond(KEPT);
    }
}

macro_rules! shrink_beyond {
    () => {
        #[inline(always)]
        fn shrink_beyond(&mut self, kept: usize) {
            if self.capacity() > kept && self.capacity() / 8 > self.len() {
                // Half of `kept`, because a map rounds up, and must not stay above the threshold.
                self.shrink_to((2 * self.len()).max(kept / 2));
            }
        }
    };
}

impl<T> Shrink for Vec<T> {
    shrink_beyond!();
}

impl<T> Shrink for VecDeque<T> {
    shrink_beyond!();
}

impl<T> Shrink for BinaryHeap<T> {
    shrink_beyond!();
}

impl<K: Eq + Hash, V, S: BuildHasher> Shrink for HashMap<K, V, S> {
    shrink_beyond!();
}

impl<T: Eq + Hash, S: BuildHasher> Shrink for HashSet<T, S> {
    shrink_beyond!();
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_shrinks_in_a_few_steps_and_keeps_room_for_a_batch() {
        let mut buffer = vec![0_u8; 64 * KEPT];
        let mut capacities = Vec::new();
        while buffer.pop().is_some() {
            buffer.shrink_if_sparse();
            capacities.push(buffer.capacity().div_ceil(KEPT));
        }
        capacities.dedup();
        assert_eq!(capacities, [64, 16, 4, 1]);
        assert!(buffer.capacity() >= KEPT / 2);
    }
}
