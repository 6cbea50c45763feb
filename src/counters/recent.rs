//! A thread-local cache of the histogram bucket to which the thread has added last.
//!
//! Successive times are mostly alike, so the cache spares them the search for their bucket. It also makes the addresses of
//! their two stores known at once. On some CPUs, such as AMD's Zen 3, a store to an unknown address holds back the next
//! clock read and all that follows it. So if the addresses came from the lease, successive heartbeats could not overlap.

use core::ops::RangeInclusive;
use core::ptr;

use crate::sync::std_atomic::{AtomicU64, Ordering};
use crate::sync::thread_number;

/// Identifies a set of histograms. Unlike an address, it is never reused.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Owner(u64);

impl Owner {
    const NONE: Self = Self(0);

    pub(super) fn new() -> Self {
        static LAST: AtomicU64 = AtomicU64::new(Owner::NONE.0);
        // Relaxed: any read-modify-write gives each caller its own number.
        Self(LAST.fetch_add(1, Ordering::Relaxed) + 1)
    }
}

/// The totals of one thread to which a time is added. No other thread writes them.
#[derive(Clone, Copy)]
pub(super) struct Totals<'a> {
    /// The number of times in the bucket.
    pub(super) count: &'a AtomicU64,
    /// The sum of the times in all buckets, in ticks.
    pub(super) sum: &'a AtomicU64,
}

impl Totals<'_> {
    #[inline(always)]
    pub(super) fn add(self, ticks: u64) {
        // Relaxed, all: no decision depends on these totals, and no other thread writes them.
        self.count.store(self.count.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        self.sum.store(self.sum.load(Ordering::Relaxed).wrapping_add(ticks), Ordering::Relaxed);
    }
}

/// One entry of the cache.
#[derive(Clone, Copy)]
pub(super) struct RecentBucket {
    owner: Owner,
    /// The thread's number. An exiting thread gives that back, and with it the right to write the totals.
    thread: usize,
    /// The shortest time in the bucket, and by how much the longest exceeds it.
    start: u64,
    span: u64,
    /// The fields of the [`Totals`]. They dangle once the owner is dropped.
    count: *const AtomicU64,
    sum: *const AtomicU64,
}

impl RecentBucket {
    pub(super) const NONE: Self = Self {
        owner: Owner::NONE,
        thread: 0,
        start: 0,
        span: 0,
        count: ptr::null(),
        sum: ptr::null(),
    };

    /// Returns the entry for the calling thread's totals of some times.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn new(owner: Owner, times: RangeInclusive<u64>, totals: Totals<'_>) -> Self {
        Self {
            owner,
            thread: thread_number::number(),
            start: *times.start(),
            span: times.end() - times.start(),
            count: totals.count,
            sum: totals.sum,
        }
    }

    /// Adds a time if it belongs to this bucket. Returns whether it did.
    ///
    /// # Safety
    ///
    /// If this entry was made for `owner`, its totals are still alive.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) unsafe fn try_add(self, owner: Owner, ticks: u64) -> bool {
        let is_hit = self.owner == owner
            && self.thread == thread_number::number()
            && ticks.wrapping_sub(self.start) <= self.span;
        if is_hit {
            // SAFETY: by the contract.
            let totals = unsafe { Totals { count: &*self.count, sum: &*self.sum } };
            totals.add(ticks);
        }
        is_hit
    }
}
