//! The buckets of a [`KeyIndex`](super::KeyIndex), which grow and shrink one at a time (linear hashing).
//!
//! With `n` buckets, a hash selects one by its low bits: as many as `n - 1` has, or one fewer if that bucket does not exist
//! yet. So a new bucket takes entries from just one other, its *parent*. Nothing here knows the entries, so it is compiled once.

use crate::collections::shrink::Shrink;

/// Ends a chain.
pub(super) const NONE: usize = usize::MAX;
/// The number of buckets that always exist.
pub(super) const BUCKETS_MIN: usize = 8;
/// The number of buckets in one allocation.
const SEGMENT: usize = if cfg!(any(test, leasehold_tiny)) { 16 } else { 4096 };

/// The position of the oldest entry of each bucket.
pub(super) struct Buckets {
    /// The first segment, which is all that a small index has.
    low: Vec<usize>,
    #[allow(clippy::vec_box, reason = "growing must not copy the segments")]
    high: Vec<Box<[usize; SEGMENT]>>,
    len: usize,
    /// `len` rounded up to a power of two, less one.
    mask: usize,
}

impl Buckets {
    pub(super) fn new() -> Self {
        let low = vec![NONE; BUCKETS_MIN];
        Self { low, high: Vec::new(), len: BUCKETS_MIN, mask: BUCKETS_MIN - 1 }
    }

    #[inline(always)]
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns the start of the chain for a hash.
    #[inline(always)]
    pub(super) fn head(&self, hash: u64) -> usize {
        match self.low.get(hash as usize & self.mask) {
            Some(head) => *head,
            None => self.get(self.number(hash)),
        }
    }

    #[inline(always)]
    pub(super) fn head_mut(&mut self, hash: u64) -> &mut usize {
        let number = hash as usize & self.mask;
        if number < self.low.len() {
            &mut self.low[number]
        } else {
            self.get_mut(self.number(hash))
        }
    }

    #[inline]
    fn number(&self, hash: u64) -> usize {
        let number = hash as usize & self.mask;
        if number < self.len { number } else { number & self.mask >> 1 }
    }

    #[inline]
    fn get(&self, number: usize) -> usize {
        match (number / SEGMENT).checked_sub(1) {
            Some(segment) => self.high[segment][number % SEGMENT],
            None => self.low[number],
        }
    }

    #[inline]
    fn get_mut(&mut self, number: usize) -> &mut usize {
        match (number / SEGMENT).checked_sub(1) {
            Some(segment) => &mut self.high[segment][number % SEGMENT],
            None => &mut self.low[number],
        }
    }

    /// Adds a bucket, and takes the chain of its parent. The caller links those entries again.
    pub(super) fn grow(&mut self) -> usize {
        let new = self.len;
        if new < SEGMENT {
            self.low.push(NONE);
        } else if new % SEGMENT == 0 {
            self.high.push(vec![NONE; SEGMENT].try_into().expect("it has that length"));
        }
        self.len = new + 1;
        self.mask |= new;
        self.take(new & self.mask >> 1)
    }

    /// Removes the last bucket, and returns its chain. The caller links those entries again.
    #[inline]
    pub(super) fn shrink(&mut self) -> usize {
        let last = self.len - 1;
        let chain = self.take(last);
        if last < SEGMENT {
            self.low.pop();
            self.low.shrink_beyond(4 * BUCKETS_MIN);
        } else if last % SEGMENT == 0 {
            self.high.pop();
        }
        self.len = last;
        if last == self.mask / 2 + 1 {
            self.mask /= 2;
        }
        chain
    }

    #[inline]
    fn take(&mut self, number: usize) -> usize {
        core::mem::replace(self.get_mut(number), NONE)
    }
}
