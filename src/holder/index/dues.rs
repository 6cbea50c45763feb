//! When the lines of an annex must be scanned, so that a scan visits only those that are due.
//!
//! A lease publishes itself or its mark, and then lowers the due of its line, that of its group, and the timer of the
//! scan. A scan resets them in the opposite order, and then reads the cells. All steps are sequentially consistent, so
//! the scan sees the lease, or the lease's request outlasts the scan.

use super::bucket::IS_MODEL;
use crate::mem::prefetch::prefetch;
use crate::mem::zeroed::zeroed;
use crate::sync::atomic::{AtomicU64, Ordering, fence};
use crate::sync::seq_cst;
use crate::sync::std_atomic::AtomicUsize as Hint;

/// The tick of something that needs no scan or timer.
pub(crate) const NEVER: u64 = u64::MAX;
/// The lines that share a due.
const GROUP: usize = if IS_MODEL {
    1
} else if cfg!(leasehold_tiny) {
    2
} else {
    64
};
/// One scan of an annex ends with the group in which it has visited so many lines and occupants.
const VISITS_PER_SCAN: usize = if cfg!(leasehold_tiny) { 2 } else { 1024 };

/// What a scan looks for. Each has its own timer and dues.
#[derive(Clone, Copy)]
pub(crate) enum Scan {
    /// The sweeper reclaims expired leases, and gives timers to watchers.
    Expiries,
    /// The renewal thread gives timers to the leases that are renewed in the background.
    Renewals,
}

/// A lower bound of the ticks by which some leases have asked for a scan. It is inverted, so zeroed memory is [`NEVER`].
#[derive(Default)]
pub(super) struct Due(AtomicU64);

impl Due {
    /// Returns a due that has come already.
    pub(super) fn at_once() -> Self {
        Self(AtomicU64::new(!0))
    }

    #[inline(always)]
    fn tick(&self) -> u64 {
        // SeqCst: if this misses a reset, the fence there comes after what the caller has published. For a scan, it
        // finds a due that was lowered before the scan reset the one above.
        !self.0.load(Ordering::SeqCst)
    }

    /// Makes this due by a tick.
    #[inline(always)]
    pub(super) fn lower(&self, tick: u64) {
        if tick < self.tick() {
            // SeqCst: comes before the caller reads the due above this one.
            self.0.fetch_max(!tick, Ordering::SeqCst);
            seq_cst();
        }
    }

    /// Resets this if it has come, after which the caller scans all below it. Otherwise returns its tick.
    pub(super) fn reset_if_due(&self, now: u64) -> Result<(), u64> {
        let tick = self.tick();
        if tick > now || tick == NEVER {
            return Err(tick);
        }
        // Relaxed: the fence follows.
        self.0.swap(!NEVER, Ordering::Relaxed);
        // SeqCst: pairs with the load in `tick`.
        fence(Ordering::SeqCst);
        Ok(())
    }
}

/// The dues of an annex for one kind of scan. Their memory becomes resident only if leases ask for such scans.
pub(super) struct Dues {
    lines: Box<[Due]>,
    groups: Box<[Due]>,
    /// The group at which the last scan ran out of visits. The next one begins there, so that no group starves.
    resume_at: Hint,
}

impl Dues {
    pub(super) fn new(lines: usize) -> Self {
        // SAFETY: zeroed atomics are valid.
        let dues = |len| unsafe { zeroed(len, Due::default) };
        Self { lines: dues(lines), groups: dues(lines / GROUP), resume_at: Hint::new(0) }
    }

    #[inline(always)]
    pub(super) fn prefetch(&self, line: usize) {
        prefetch(self.lines.as_ptr().wrapping_add(line));
    }

    /// Makes a line due by a tick. The caller then sets the timer of the scan.
    #[inline(always)]
    pub(super) fn lower(&self, line: usize, tick: u64) {
        self.lines[line].lower(tick);
        // Also if the line was due already: the thread that lowered it may be paused before this step.
        self.groups[line / GROUP].lower(tick);
    }

    #[cold]
    pub(super) fn make_all_due(&self) {
        (0..self.lines.len()).for_each(|line| self.lower(line, 0));
    }

    /// Calls `visit` for lines that are due, which returns the number of their occupants. Returns when the next of the
    /// other lines is due, which may be `now` or earlier.
    pub(super) fn scan(&self, now: u64, visit: &mut dyn FnMut(usize) -> usize) -> u64 {
        let mut next = NEVER;
        let mut visits = 0;
        // Relaxed: one thread scans at a time, and any group would be right.
        let first = self.resume_at.load(Ordering::Relaxed);
        for group in (first..self.groups.len()).chain(0..first) {
            if visits >= VISITS_PER_SCAN {
                // The remaining groups keep their dues, and the next scan reads them.
                // Relaxed: as above.
                self.resume_at.store(group, Ordering::Relaxed);
                // Not `now`, which may be later than the tick by which the sweep decides whether there is more.
                return 0;
            }
            let due = match self.groups[group].reset_if_due(now) {
                Ok(()) => self.scan_group(group, now, &mut |line| visits += 1 + visit(line)),
                Err(due) => due,
            };
            next = next.min(due);
        }
        next
    }

    /// Visits the due lines of a group that was reset, and gives it the earliest due of the others. Returns that.
    fn scan_group(&self, group: usize, now: u64, visit: &mut dyn FnMut(usize)) -> u64 {
        let mut next = NEVER;
        for line in group * GROUP..(group + 1) * GROUP {
            match self.lines[line].reset_if_due(now) {
                Ok(()) => visit(line),
                Err(due) => next = next.min(due),
            }
        }
        self.groups[group].lower(next);
        next
    }
}
