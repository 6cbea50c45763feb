//! The conditions that every new request checks, in one word: whether the leases are closed, and whether their ends are
//! read or recorded.
//!
//! A request is published before it reads the word, and a thread that sets a flag then scans the published requests.
//! So at least one of the two sees the other.

use crate::sync::atomic::{AtomicU64, Ordering};

/// There are readers of [`Leases::ends`](crate::Leases::ends).
const READ: u64 = 1;
/// There are [recordings](crate::Leases::record).
const RECORDED: u64 = 2;
const CLOSED: u64 = 4;

pub(crate) struct Flags(AtomicU64);

impl Flags {
    pub(in crate::leases) fn new() -> Self {
        Self(AtomicU64::new(0))
    }

    /// Returns whether a new request must report its end, or must fail.
    #[inline]
    pub(in crate::leases) fn is_watched_or_closed(&self) -> bool {
        // SeqCst: a new request sees a flag, or the scan that follows the flag sees the request.
        self.0.load(Ordering::SeqCst) != 0
    }

    /// Returns whether there is a reader or a recording.
    #[inline]
    pub(in crate::leases) fn is_watched(&self) -> bool {
        self.has(READ | RECORDED)
    }

    #[inline]
    pub(in crate::leases) fn is_recorded(&self) -> bool {
        self.has(RECORDED)
    }

    #[inline]
    pub(in crate::leases) fn is_closed(&self) -> bool {
        self.has(CLOSED)
    }

    pub(in crate::leases) fn set_read(&self, is_read: bool) {
        self.set(READ, is_read);
    }

    pub(in crate::leases) fn set_recorded(&self, is_recorded: bool) {
        self.set(RECORDED, is_recorded);
    }

    /// Records that the leases are closed. Returns whether this is the first call.
    pub(in crate::leases) fn close(&self) -> bool {
        !self.set(CLOSED, true)
    }

    #[inline]
    fn has(&self, flags: u64) -> bool {
        // Relaxed: the caller has just read the word in `is_watched_or_closed`, or has found a lease whose request has.
        self.0.load(Ordering::Relaxed) & flags != 0
    }

    /// Sets or clears a flag. Returns whether it was set before.
    fn set(&self, flag: u64, is_set: bool) -> bool {
        // Relaxed, both: the caller then scans for the requests that do not see it, which begins with a fence.
        let former = if is_set {
            self.0.fetch_or(flag, Ordering::Relaxed)
        } else {
            self.0.fetch_and(!flag, Ordering::Relaxed)
        };
        former & flag != 0
    }
}
