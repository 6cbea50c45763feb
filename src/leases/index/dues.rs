//! When the lines of a level must be scanned, so that a scan visits only those that are due.
//!
//! A lease publishes itself or its mark, and then lowers the due of its line, that of its group, and the timer of the
//! scan. A scan resets them in the opposite order, and then reads the cells. All steps are sequentially consistent, so
//! the scan sees the lease, or the lease's request outlasts the scan.
//!
//! For the leases that stay, the scan makes the requests itself. It [collects](Requests) those of a group, and lowers each
//! due once. After the reset it only ever lowers a due, so it overwrites no concurrent request.

use core::num::NonZeroU64;
use core::ops::Range;

use crate::mem::os::Items;
use crate::mem::prefetch::prefetch;
use crate::mem::zeroed::Zeroed;
use crate::sync::atomic::{AtomicU64, Ordering, fence};
use crate::sync::std_atomic::AtomicUsize as Hint;
use crate::sync::{IS_MODEL, seq_cst};

/// The tick of something that needs no scan or timer.
pub(crate) const NEVER: u64 = u64::MAX;
/// The lines of a group.
pub(super) const GROUP: usize = if IS_MODEL {
    1
} else if cfg!(any(leasehold_tiny, miri)) {
    2
} else {
    64
};
/// One scan of a level ends with the group in which it has visited so many lines and occupants.
const VISITS_PER_SCAN: usize = if cfg!(leasehold_tiny) { 2 } else { 1024 };

/// A scan for an expiry may come early by a term, divided by this.
pub(super) const SCANS_PER_TERM: u64 = 4;

/// How many lines share a due. Every grant reads one, so they should take little of the cache.
pub(super) const LINES_PER_DUE: usize = if GROUP < 2 { GROUP } else { 2 };
/// The dues of a group's lines. A scan has a bit of a word for each.
const DUES_PER_GROUP: usize = GROUP / LINES_PER_DUE;
const _: () = assert!(DUES_PER_GROUP <= u64::BITS as usize);

/// How the leases in an index expire.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Expiry {
    ByScans,
    /// They are the guards of a keyed lock, for which only a contended request writes a due. So the gauge leaves the dues out.
    Never,
}

/// Rounds a tick down by less than `slack`, to one that many leases share.
#[inline]
pub(super) fn round_down(tick: u64, slack: u64) -> u64 {
    tick & u64::MAX << slack.max(1).ilog2()
}

/// A lower bound of the ticks by which some leases have asked for a scan. It is inverted, so zeroed memory is [`NEVER`].
#[derive(Default)]
struct Due(AtomicU64);

impl Due {
    #[inline(always)]
    fn tick(&self) -> u64 {
        // SeqCst: if this misses a reset, the fence there comes after what the caller has published. For a scan, it
        // finds a due that was lowered before the scan reset the one above.
        !self.0.load(Ordering::SeqCst)
    }

    /// Makes this due by a tick.
    #[inline(always)]
    fn lower(&self, tick: u64) {
        if tick < self.tick() {
            // SeqCst: comes before the caller reads the due above this one.
            self.0.fetch_max(!tick, Ordering::SeqCst);
            seq_cst();
        }
    }

    /// Resets this. The caller then makes a fence, and scans all below it.
    #[inline(always)]
    fn reset(&self) {
        // Relaxed: the fence follows, so the scan sees the lease of any request that this overwrites.
        self.0.store(!NEVER, Ordering::Relaxed);
    }
}

/// Returns whether a due has come.
#[inline(always)]
fn has_come(due: u64, now: u64) -> bool {
    due <= now.min(NEVER - 1)
}

/// Yields the positions of the bits that are set in a word, from the lowest.
#[derive(Clone, Copy)]
pub(super) struct SetBits(pub(super) u64);

impl Iterator for SetBits {
    type Item = usize;

    #[inline(always)]
    fn next(&mut self) -> Option<usize> {
        let lowest = NonZeroU64::new(self.0)?.trailing_zeros();
        self.0 &= self.0 - 1;
        Some(lowest as usize)
    }
}

/// A request for another visit of a cell that a scan has just visited.
#[derive(Clone, Copy)]
pub(crate) struct Revisit {
    /// From this tick on, any scan visits the cell.
    due: u64,
    /// There is a scan by this tick.
    tick: u64,
}

impl Revisit {
    /// Asks for a visit at a tick, and not earlier.
    #[inline(always)]
    pub(crate) fn at(tick: u64) -> Self {
        Self { due: tick, tick }
    }

    /// Asks for a visit by a tick, or up to a quarter of `term` earlier if that is after `now`.
    #[inline(always)]
    pub(crate) fn by(now: u64, tick: u64, term: u64) -> Self {
        let early = round_down(tick, term / SCANS_PER_TERM);
        Self { due: if early > now { early } else { tick }, tick }
    }
}

/// The requests for another scan of the leases that stay in one group.
pub(super) struct Requests {
    /// The earliest for each due of the group's lines.
    dues: [u64; DUES_PER_GROUP],
    /// The earliest for the timer of the scan.
    timer: u64,
}

impl Requests {
    #[inline(always)]
    #[allow(clippy::modulo_one, reason = "the models have one due per group")]
    pub(super) fn add(&mut self, line: usize, Revisit { due, tick }: Revisit) {
        let earliest = &mut self.dues[line / LINES_PER_DUE % DUES_PER_GROUP];
        *earliest = due.min(*earliest);
        self.timer = tick.min(self.timer);
    }
}

/// Visits some lines of a group, adds the requests of the leases that stay, and returns the number of occupants.
type Visit<'a> = dyn FnMut(&[usize], &mut Requests) -> usize + 'a;

/// The dues of a level. Their memory becomes resident only if leases ask for scans.
pub(super) struct Dues {
    lines: Zeroed<Due>,
    groups: Zeroed<Due>,
    /// The group at which the last scan ran out of visits. The next one begins there, so that no group starves.
    resume_at: Hint,
}

impl Dues {
    pub(super) fn new(lines: usize) -> Self {
        // SAFETY: zeroed atomics are valid.
        let dues = |len| unsafe { Zeroed::new(len, Due::default) };
        Self {
            lines: dues(lines / LINES_PER_DUE),
            groups: dues(lines / GROUP),
            resume_at: Hint::new(0),
        }
    }

    #[inline(always)]
    pub(super) fn prefetch(&self, line: usize) {
        prefetch(self.lines.as_ptr().wrapping_add(line / LINES_PER_DUE));
    }

    /// Returns whether a line and its group are due by a tick.
    ///
    /// # Safety
    ///
    /// The level has that line.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) unsafe fn is_due_by(&self, line: usize, tick: u64) -> bool {
        // SAFETY: by the contract.
        let dues = unsafe {
            [
                self.lines.get_unchecked(line / LINES_PER_DUE),
                self.groups.get_unchecked(line / GROUP),
            ]
        };
        // The line alone does not tell, as the thread that lowered it may be paused before it lowers the group.
        dues[0].tick() <= tick && dues[1].tick() <= tick
    }

    /// Makes a line due by a tick, or up to `slack` earlier. The caller then sets the timer of the scan.
    #[cold]
    pub(super) fn lower(&self, line: usize, tick: u64, slack: u64) {
        let tick = round_down(tick, slack);
        self.lines[line / LINES_PER_DUE].lower(tick);
        self.groups[line / GROUP].lower(tick);
    }

    #[cold]
    pub(super) fn make_all_due(&self) {
        (0..self.groups.len() * GROUP).for_each(|line| self.lower(line, 0, 0));
    }

    /// Calls `visit` with the due lines of each group. Returns the tick of the next scan, which may be `now` or earlier.
    pub(super) fn scan(&self, now: u64, visit: &mut Visit<'_>) -> u64 {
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
            let mut due = self.groups[group].tick();
            if has_come(due, now) {
                due = self.scan_group(group, now, &mut visits, visit);
            }
            next = next.min(due);
        }
        next
    }

    /// Visits the due lines of a group, and counts them and their occupants in `visits`. Returns the tick by which the
    /// group needs its next scan.
    #[inline(never)]
    fn scan_group(&self, group: usize, now: u64, visits: &mut usize, visit: &mut Visit<'_>) -> u64 {
        let dues = &self.lines[group * DUES_PER_GROUP..][..DUES_PER_GROUP];

        // 1. Reset the group.
        self.groups[group].reset();
        // SeqCst: pairs with the load in `tick`, for the group.
        fence(Ordering::SeqCst);

        // 2. Find the lines that are due. Without branches, which would be unpredictable.
        let mut reset = SetBits(0);
        let mut others = NEVER;
        for due in dues.iter().rev() {
            let tick = due.tick();
            let is_due = has_come(tick, now);
            reset.0 = 2 * reset.0 + u64::from(is_due);
            others = others.min(tick | u64::from(is_due).wrapping_neg());
        }

        // 3. Reset them.
        let mut lines = [0; GROUP];
        let mut len = 0;
        for number in reset {
            dues[number].reset();
            for line in number * LINES_PER_DUE..(number + 1) * LINES_PER_DUE {
                lines[len] = group * GROUP + line;
                len += 1;
            }
        }
        // SeqCst: the same, for the lines.
        fence(Ordering::SeqCst);

        // 4. Visit their occupants.
        let mut requests = Requests { dues: [NEVER; DUES_PER_GROUP], timer: others };
        *visits += len + visit(&lines[..len], &mut requests);

        // 5. Lower the dues for the leases that stay: first those of the lines, and then that of the group.
        let mut earliest = others;
        for number in reset {
            dues[number].lower(requests.dues[number]);
            earliest = earliest.min(requests.dues[number]);
        }
        self.groups[group].lower(earliest);
        requests.timer
    }
}

// ---- giving memory back -----------------------------------------------------------------------------

/// Returns the positions of the dues that only some lines use.
#[inline]
fn dues_within(lines: Range<usize>) -> Range<usize> {
    let start = lines.start.div_ceil(LINES_PER_DUE);
    start..start.max(lines.end / LINES_PER_DUE)
}

impl Dues {
    /// Gives back the whole OS pages among the dues of some lines.
    ///
    /// # Safety
    ///
    /// The lines stay empty until this returns.
    #[inline]
    pub(super) unsafe fn purge(&self, lines: Range<usize>) {
        let items = Items::of(&self.lines);
        // SAFETY: a due is an atomic, and zero is `NEVER`. A scan, or a lease that has just lost its cell, may still write
        // one. But no lease needs a scan of an empty line, so nothing depends on whether that write lasts.
        unsafe { items.purge(dues_within(lines), &|at, words| words.atomic(&self.lines[at].0)) };
    }

    /// Like [`Items::prepare_purge`].
    #[inline]
    pub(super) fn prepare_purge(&self) {
        Items::of(&self.lines).prepare_purge();
    }
}
