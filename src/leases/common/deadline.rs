//! The whole state of a lease that is in no table, in one word. It follows the rules of the table's word.

use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::seq_cst;
use crate::table::store::handle::Valid;

/// A check found the lease expired. It stays so if the clock steps back, and keeps its key until the deadline.
const EXPIRED: u64 = 1;
/// The lease is being revoked, and cannot be renewed.
const CLOSING: u64 = 2;
const TIME_SHIFT: u32 = 2;
/// Times saturate at this tick, so that adding a term never overflows.
const TIME_MAX: u64 = 1 << 60;

/// The tick from which deadlines count. So they leave room for the flags, wherever the clock begins.
#[derive(Clone, Copy)]
pub(crate) struct Epoch(pub(crate) u64);

impl Epoch {
    /// Indexed leases count from the clock's own origin.
    pub(crate) const CLOCK: Self = Self(0);
    /// No indexed lease is granted from this tick on.
    pub(crate) const LAST_GRANT: u64 = TIME_MAX / 2;

    /// Converts a tick of the clock to the time of deadlines.
    #[inline(always)]
    pub(crate) fn time(self, tick: u64) -> u64 {
        tick.saturating_sub(self.0).min(TIME_MAX)
    }
}

/// A snapshot of a [`Deadline`].
#[derive(Clone, Copy)]
pub(crate) struct Until(u64);

impl Until {
    #[inline(always)]
    pub(crate) fn at(time: u64) -> Self {
        Self(time << TIME_SHIFT)
    }

    /// Returns the same deadline for a lease that is being revoked.
    pub(crate) fn closing(self) -> Self {
        Self(self.0 | CLOSING)
    }

    /// Returns the last tick at which the lease excludes others. It is valid before that tick.
    #[inline(always)]
    pub(crate) fn time(self) -> u64 {
        self.0 >> TIME_SHIFT
    }

    #[inline(always)]
    pub(crate) fn is_expired(self) -> bool {
        self.0 & EXPIRED != 0
    }

    #[inline(always)]
    pub(crate) fn is_closing(self) -> bool {
        self.0 & CLOSING != 0
    }

    #[inline(always)]
    pub(crate) fn valid_for(self, now: u64) -> u64 {
        if self.is_expired() { 0 } else { self.time().saturating_sub(now) }
    }

    #[inline(always)]
    pub(crate) fn renewable_for(self, now: u64) -> u64 {
        if self.is_closing() { 0 } else { self.valid_for(now) }
    }

    /// Like [`renewable_for`](Self::renewable_for), for a hot path that handles `None` out of line. At the deadline itself it
    /// returns `Some(0)`, which is not renewable either.
    #[inline(always)]
    pub(crate) fn if_renewable(self, now: u64) -> Option<u64> {
        if self.is_closing() || self.is_expired() { None } else { self.time().checked_sub(now) }
    }

    /// Returns what is left of the lease at a time.
    #[inline(always)]
    pub(crate) fn left_at(self, time: u64) -> Valid {
        Valid { remaining: self.valid_for(time), closing: self.is_closing() }
    }
}

pub(crate) struct Deadline(AtomicU64);

impl Deadline {
    #[inline(always)]
    pub(crate) fn new(until: Until) -> Self {
        Self(AtomicU64::new(until.0))
    }

    #[inline(always)]
    pub(crate) fn load(&self) -> Until {
        // Relaxed: it publishes nothing. An unshared lease is succeeded under a lock, and an indexed one through its cell.
        Until(self.0.load(Ordering::Relaxed))
    }

    /// Changes the word, unless another thread has changed it since `seen`.
    #[inline]
    fn change(&self, seen: Until, next: u64) -> bool {
        // Relaxed, both: as in `load`. All changes have one order, so a lease that has ended stays so.
        self.0.compare_exchange(seen.0, next, Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }

    /// Returns the state of a lease that is valid `ahead` ticks after `now`. Otherwise marks it as expired.
    #[inline]
    pub(crate) fn check(&self, now: u64, ahead: u64) -> Option<Until> {
        loop {
            let seen = self.load();
            if seen.valid_for(now) > ahead {
                return Some(seen);
            }
            if seen.is_expired() || self.change(seen, seen.0 | EXPIRED) {
                return None;
            }
        }
    }

    /// Extends a lease that passes the [check](Self::check), unless it is being revoked. Returns its former state.
    #[inline]
    pub(crate) fn renew(&self, now: u64, ahead: u64, term: u64) -> Option<Until> {
        loop {
            let seen = self.check(now, ahead)?;
            if seen.is_closing() || self.change(seen, seen.time().max(now + term) << TIME_SHIFT) {
                return Some(seen);
            }
        }
    }

    /// Extends a lease that was `seen` to be [renewable](Until::if_renewable) until `time`. Returns `false` if its state has
    /// changed since, or if `time` is earlier than its deadline or would saturate.
    #[inline(always)]
    pub(crate) fn try_extend(&self, seen: Until, time: u64) -> bool {
        (seen.time()..=TIME_MAX).contains(&time) && self.change(seen, time << TIME_SHIFT)
    }

    /// Like [`renew`](Self::renew), but also shortens the lease. Returns `None` also if it is being revoked.
    #[inline]
    pub(crate) fn set(&self, now: u64, ahead: u64, term: u64) -> Option<Until> {
        let next = now.saturating_add(term).min(2 * TIME_MAX) << TIME_SHIFT;
        loop {
            let seen = self.check(now, ahead).filter(|seen| !seen.is_closing())?;
            // SeqCst: comes before the caller reads when the next scan is due. Relaxed on failure.
            if self.0.compare_exchange(seen.0, next, Ordering::SeqCst, Ordering::Relaxed).is_ok() {
                seq_cst();
                return Some(seen);
            }
        }
    }

    /// Gives a lease that passes the [check](Self::check) another state, even if it is being revoked. Returns whether
    /// it did. Callers exclude each other, so only a check can interfere.
    pub(crate) fn replace(&self, now: u64, ahead: u64, next: Until) -> bool {
        self.check(now, ahead).is_some_and(|seen| self.change(seen, next.0))
    }

    /// Makes a lease that passes the [check](Self::check) end after `grace`, or earlier if it is being revoked already.
    /// Returns its former state.
    ///
    /// This is one CAS, as the work may shorten the lease at any time before it.
    pub(crate) fn revoke(&self, now: u64, ahead: u64, grace: u64) -> Option<Until> {
        loop {
            let seen = self.check(now, ahead)?;
            let end = if seen.is_closing() { seen.time().min(now + grace) } else { now + grace };
            if self.change(seen, Until::at(end).closing().0) {
                return Some(seen);
            }
        }
    }

    /// Marks the lease as expired for a takeover, unless it is being revoked. Returns its former state.
    pub(crate) fn cut_short(&self, now: u64) -> Option<Until> {
        loop {
            let seen = self.load();
            if seen.is_closing() && seen.valid_for(now) > 0 {
                return None;
            }
            if self.change(seen, seen.0 | EXPIRED) {
                return Some(seen);
            }
        }
    }

    /// Returns for how long the lease keeps others from its key. After a 0 it cannot be renewed.
    #[inline]
    pub(crate) fn excludes_for(&self, now: u64) -> u64 {
        loop {
            let seen = self.load();
            if seen.time() != 0 && now <= seen.time() {
                return seen.time() + 1 - now;
            }
            // A renewal that read the clock earlier must find that the key may have been granted again.
            if seen.is_expired() || self.change(seen, seen.0 | EXPIRED) {
                return 0;
            }
        }
    }

    pub(crate) fn release(&self) {
        // Relaxed: as in `load`. This may overwrite a renewal, which is void once the work has given up the lease.
        self.0.store(EXPIRED, Ordering::Relaxed);
    }
}
