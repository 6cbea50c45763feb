//! The buckets of a [`KeyIndex`](super::KeyIndex), which grow and shrink one at a time (linear hashing).
//!
//! With `n` buckets, a hash selects one by its low bits: as many as `n - 1` has, or one fewer if that bucket does not exist
//! yet. So a new bucket takes links from just one other, its *parent*. Links with equal hashes stay in order of insertion.
//!
//! Nothing here reads an entry, which in a large index would be a cache miss. So it is also compiled once.

use super::bucket::{Bucket, Link};
use crate::mem::prefetch::prefetch;

/// A bucket is added when there are more links per bucket than this.
pub(super) const LOAD_MAX: usize = 2;
/// Buckets are removed when there are more per link than this. By then most are empty, and cheap to remove.
pub(super) const BUCKETS_PER_LINK_MAX: usize = 4;
/// An index that has grown keeps this many buckets, so that a few entries that come and go move no links.
pub(super) const KEPT: usize = 4;
/// The number of buckets that fill half of a typical L2 cache.
const CACHED_MAX: usize = if cfg!(any(test, leasehold_tiny)) { 8 } else { 8192 };
/// The number of buckets in one allocation.
const SEGMENT: usize = if cfg!(any(test, leasehold_tiny)) { 8 } else { 512 };

/// The positions of the entries, by hash.
pub(super) struct Buckets {
    /// The first segment, which is all that a small index has.
    low: Vec<Bucket>,
    /// The other segments. None is empty.
    high: Vec<Vec<Bucket>>,
    len: usize,
    /// `len` rounded up to a power of two, less one.
    mask: usize,
}

impl Buckets {
    pub(super) fn new() -> Self {
        Self { low: vec![Bucket::default()], high: Vec::new(), len: 1, mask: 0 }
    }

    /// Returns the links of the bucket for a hash.
    #[inline(always)]
    pub(super) fn links(&self, hash: u32) -> &[Link] {
        self.bucket(self.number(hash)).links()
    }

    /// Returns whether the buckets take so much memory that an access probably misses the cache.
    #[inline(always)]
    pub(super) fn is_large(&self) -> bool {
        self.len > CACHED_MAX
    }

    /// Prefetches the bucket for a hash.
    #[inline]
    pub(super) fn prefetch(&self, hash: u32) {
        prefetch(self.bucket(self.number(hash)));
    }

    /// Adds a link. `count` is the number of links with it.
    #[inline]
    pub(super) fn insert(&mut self, link: Link, count: usize) {
        self.bucket_mut(self.number(link.hash)).push(link);
        if count > LOAD_MAX * self.len {
            self.grow();
        }
    }

    /// Removes a link. `count` is the number of links without it.
    #[inline(always)]
    pub(super) fn remove(&mut self, link: Link, count: usize) {
        self.bucket_mut(self.number(link.hash)).remove(link);
        if self.len > KEPT && self.len > BUCKETS_PER_LINK_MAX * count {
            self.shrink_to(KEPT.max(BUCKETS_PER_LINK_MAX * count));
        }
    }

    #[inline(always)]
    fn number(&self, hash: u32) -> usize {
        let number = hash as usize & self.mask;
        if number < self.len { number } else { number & self.mask >> 1 }
    }

    #[inline(always)]
    fn bucket(&self, number: usize) -> &Bucket {
        self.low.get(number).unwrap_or_else(|| &self.high[number / SEGMENT - 1][number % SEGMENT])
    }

    #[inline(always)]
    fn bucket_mut(&mut self, number: usize) -> &mut Bucket {
        self.low
            .get_mut(number)
            .unwrap_or_else(|| &mut self.high[number / SEGMENT - 1][number % SEGMENT])
    }

    /// Adds a bucket, and gives it its share of its parent's links.
    fn grow(&mut self) {
        let new = self.len;
        if new.is_multiple_of(SEGMENT) {
            self.high.push(Vec::with_capacity(SEGMENT));
        }
        self.len += 1;
        self.mask |= new;
        let bit = self.mask / 2 + 1;
        let moved = self.bucket_mut(new - bit).split_off(bit as u32);
        self.high.last_mut().unwrap_or(&mut self.low).push(moved);
    }

    /// Removes the last buckets, and gives their links to their parents.
    fn shrink_to(&mut self, len: usize) {
        while self.len > len {
            self.len -= 1;
            let last = self.len;
            let bit = self.mask / 2 + 1;
            let segment = self.high.last_mut().unwrap_or(&mut self.low);
            let removed = segment.pop().expect("no segment is empty");
            for link in removed.links() {
                self.bucket_mut(last - bit).push(*link);
            }
            if last.is_multiple_of(SEGMENT) {
                self.high.pop();
            }
            if last == bit {
                self.mask /= 2;
                self.low.shrink_to(last);
            }
        }
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    impl Buckets {
        pub(in crate::collections) fn len(&self) -> usize {
            self.low.len() + self.high.iter().map(Vec::len).sum::<usize>()
        }
    }

    #[test]
    fn links_with_one_hash_keep_their_order_through_splits_and_merges() {
        let mut random = fastrand::Rng::with_seed(1);
        let hashes = [(); 20].map(|()| random.u32(..));
        let mut buckets = Buckets::new();
        let mut expected = Vec::new();
        let mut at = 0;
        for target in [1_000, 60, 30, 400, 40, 15, 0, 20] {
            while expected.len() < target {
                at += 1;
                let link = Link { hash: hashes[random.usize(..hashes.len())], at };
                expected.push(link);
                buckets.insert(link, expected.len());
            }
            while expected.len() > target {
                let link = expected.remove(random.usize(..expected.len()));
                buckets.remove(link, expected.len());
            }
            for hash in hashes {
                let has_hash = |link: &&Link| link.hash == hash;
                let found = buckets.links(hash).iter().filter(has_hash);
                assert!(found.eq(expected.iter().filter(has_hash)));
            }
        }
    }
}
