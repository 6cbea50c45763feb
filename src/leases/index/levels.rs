//! The index of held keys: one level at first, and a larger one whenever the newest is full. Nothing moves when it grows.
//!
//! | step | a request for a cell ([`Index::enter`]) | a request for the table ([`Index::count`]) |
//! |---|---|---|
//! | 1 | takes a cell of the key's line on the newest level | raises the count of that line |
//! | 2 | backs off if there is a newer level by now | the same |
//! | 3 | reads the line's other cells and its count | reads [its cells](Index::matching_cells) |
//! | 4 | reads the key's older lines too, unless its class has *drained* from them | the same |
//! | 5 | marks the classes that those lack as drained | |
//!
//! Steps 1 to 4 are sequentially consistent, so of two requests for one key at least one sees the other. By step 2, an
//! outgrown level only drains, so a mark stays true. `docs/internals/index.md` has the argument.

use core::iter;
use core::ptr::NonNull;

use super::cell::{self, Cell, Claim, has_tag, inspect, peek};
use super::dues::{NEVER, SCANS_PER_TERM, round_down};
use super::key_hash::{Counted, KeyHash};
use super::level::{Batch, LINES, Level};
use super::line::{Classes, Line, capacity};
use crate::counters::measures::Measures;
use crate::counters::stripes::Stripes;
use crate::id::Token;
use crate::key::hasher::DefaultHashBuilder;
use crate::mem::prefetch::prefetch_for_write;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::once_box::OnceBox;
use crate::sync::std_atomic::AtomicBool as Hint;
use crate::sync::{IS_MODEL, seq_cst};
use crate::table::store::hash::Hash;
use crate::timers::queue::Timers;

/// One in so many requests that find their line full samples the level.
const SAMPLE_EVERY: u64 = if cfg!(any(leasehold_tiny, miri)) { 4 } else { 32 };

/// Where a request is going to take its cell.
#[derive(Clone, Copy)]
pub(crate) struct Spot<'a> {
    /// The level that was the newest, and its number.
    level: &'a Level,
    number: usize,
    hash: KeyHash,
    /// The position of the key's line there.
    position: usize,
    /// The key's line on the first level.
    first_line: &'a Line,
}

#[repr(C)]
pub(crate) struct Index {
    hasher: DefaultHashBuilder,
    /// The number of the level in which requests take their cells. It only rises, and only to a level that exists.
    newest: AtomicU64,
    /// Parts of the table, which the owner of the index keeps alive.
    stripes: NonNull<Stripes>,
    measures: NonNull<Measures>,
    timers: NonNull<Timers>,
    first: Level,
    further: [OnceBox<Level>; LINES.len() - 1],
    /// Whether a scan has begun and not ended.
    is_scanning: Hint,
}

// SAFETY: the pointers stand for references to values that are `Sync`, and for boxes of atomics.
unsafe impl Send for Index {}
// SAFETY: as for `Send`.
unsafe impl Sync for Index {}

impl Index {
    /// # Safety
    ///
    /// The arguments outlive every call of a method.
    pub(crate) unsafe fn new(stripes: &Stripes, measures: &Measures, timers: &Timers) -> Self {
        Self {
            hasher: DefaultHashBuilder::default(),
            newest: AtomicU64::new(0),
            stripes: stripes.into(),
            measures: measures.into(),
            timers: timers.into(),
            first: Level::new(0),
            further: Default::default(),
            is_scanning: Default::default(),
        }
    }

    /// Returns the number of the newest level, which is how often the index has grown.
    #[inline(always)]
    pub(crate) fn newest(&self) -> usize {
        // SeqCst: pairs with `grow_after`. A request that misses a level has written before any request there.
        self.newest.load(Ordering::SeqCst) as usize
    }

    #[inline(always)]
    fn level(&self, number: usize) -> &Level {
        match self.further.get(number.wrapping_sub(1)) {
            Some(level) => level.get().expect("a level exists before its number is known"),
            None => &self.first,
        }
    }

    /// Returns the line of the first level for the keys at a position of any level.
    #[inline(always)]
    #[allow(clippy::modulo_one, reason = "the models have one line")]
    fn first_line(&self, position: usize) -> &Line {
        // SAFETY: the first level has so many lines.
        unsafe { self.first.lines.get_unchecked(position % LINES[0]) }
    }

    /// Returns the level of a cell, and the position of its line there.
    #[inline(always)]
    fn locate(&self, cell: Cell) -> (&Level, usize) {
        self.first
            .position_of(cell)
            .map_or_else(|| self.locate_further(cell), |at| (&self.first, at))
    }

    #[cold]
    #[inline(never)]
    fn locate_further(&self, cell: Cell) -> (&Level, usize) {
        let mut levels = (1..=self.newest()).rev().map(|number| self.level(number));
        let found = levels.find_map(|level| Some((level, level.position_of(cell)?)));
        found.expect("a thread that knows a cell knows its level")
    }

    #[inline(always)]
    pub(crate) fn stripes(&self) -> &Stripes {
        // SAFETY: by the contract of `new`.
        unsafe { self.stripes.as_ref() }
    }

    #[inline(always)]
    pub(crate) fn measures(&self) -> &Measures {
        // SAFETY: by the contract of `new`.
        unsafe { self.measures.as_ref() }
    }

    #[inline(always)]
    pub(crate) fn hash<K: core::hash::Hash>(&self, key: &K) -> KeyHash {
        KeyHash(Hash::of(&self.hasher, key).bits() as u32)
    }

    /// Starts to fetch the line from which a key draws its tokens.
    #[inline(always)]
    pub(crate) fn prefetch_token(&self, hash: KeyHash) {
        prefetch_for_write(self.first_line(hash.position(LINES[0])));
    }

    /// Returns a key's spot on a level that was the newest. Starts to fetch it, which then overlaps with reading the clock.
    /// `scans`: the lease will ask for a scan.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn spot(&self, number: usize, hash: KeyHash, scans: bool) -> Spot<'_> {
        let position = hash.position(LINES[0]);
        let first_line = self.first_line(position);
        prefetch_for_write(first_line);
        if number == 0 {
            return Spot { level: &self.first, number, hash, position, first_line };
        }
        let level = self.level(number);
        let position = level.position(hash);
        prefetch_for_write(level.line(hash));
        if scans {
            level.dues.prefetch(position);
        }
        Spot { level, number, hash, position, first_line }
    }
}

// ---- requests for a cell ----------------------------------------------------------------------------

/// Whether a request may have its key together with others.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Access {
    Exclusive,
    /// It is a reader, which other readers do not stop.
    Shared,
}

impl Index {
    /// Takes a cell for the roster slot at an address, and draws a token.
    ///
    /// Returns `None` if the key's line is full, if another request may have the same key, or if the index has grown
    /// meanwhile.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn enter(
        &self,
        spot: Spot<'_>,
        address: usize,
        access: Access,
    ) -> Option<(Cell, Token)> {
        if !cell::fits(address) {
            return None;
        }
        let Spot { level, number, hash, first_line: line, .. } = spot;
        let claim = Claim::new(hash, address, access == Access::Shared);

        // An empty line of an index that has not grown is the common case, and takes steps 1 to 3 here.
        let cell = if number == 0 {
            match claim.take(&line.cells()[0]) {
                Ok(cell) if self.newest() as u64 | line.beside_first() == 0 => cell,
                Ok(cell) => self.confirm_first(cell, hash, claim)?,
                // Taking another cell would only make that request back off too.
                Err(found) if claim.conflicts_with(found) => return None,
                Err(_) => self.take_another(line, hash, claim)?,
            }
        } else {
            self.take_any(number, level.line(hash), hash, claim)?
        };

        // Steps 3 and 4 have acquired the draws of all earlier leases on the key.
        Some((cell, line.draw()))
    }

    /// Like [`enter`](Self::enter), for a reader or writer, which reads no clock and asks for no scan.
    #[inline(always)]
    pub(crate) fn enter_newest(
        &self,
        hash: KeyHash,
        address: usize,
        reads: bool,
    ) -> Option<(Cell, Token)> {
        let access = if reads { Access::Shared } else { Access::Exclusive };
        match self.newest() {
            0 => self.enter(self.spot(0, hash, false), address, access),
            _ => self.enter_grown(hash, address, access),
        }
    }

    #[cold]
    #[inline(never)]
    fn enter_grown(&self, hash: KeyHash, address: usize, access: Access) -> Option<(Cell, Token)> {
        self.enter(self.spot(self.newest(), hash, false), address, access)
    }

    #[cold]
    #[inline(never)]
    fn take_another(&self, first_line: &Line, hash: KeyHash, claim: Claim) -> Option<Cell> {
        self.take_any(0, first_line, hash, claim)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn take_any(&self, number: usize, line: &Line, hash: KeyHash, claim: Claim) -> Option<Cell> {
        // 1. Take a cell on the newest level.
        let cell = line.take(number, claim)?;
        self.confirm(number, line, cell, hash, claim)
    }

    #[cold]
    #[inline(never)]
    fn confirm_first(&self, cell: Cell, hash: KeyHash, claim: Claim) -> Option<Cell> {
        self.confirm(0, self.first.line(hash), cell, hash, claim)
    }

    /// Takes steps 2 to 5 for a cell in a line of level `number`. Clears the cell if the request must back off.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn confirm(
        &self,
        number: usize,
        line: &Line,
        cell: Cell,
        hash: KeyHash,
        claim: Claim,
    ) -> Option<Cell> {
        // 2. A request on a newer level may have read this line before the cell was taken.
        let is_newest = self.newest() == number;

        // 3. Look for the key in this line. A writer conflicts with its own cell.
        let summary = line.summary();
        let is_alone = claim.conflicts_in(line.cells()) == usize::from(!claim.reads())
            && !summary.counted().contains(hash);

        // 4. Look for it in the older ones.
        let has_drained = number == 0 || summary.drained().contains(hash);
        if is_newest && is_alone && (has_drained || self.is_free_below(number, hash, claim)) {
            return Some(cell);
        }
        // SAFETY: this thread has just taken the cell.
        unsafe { cell.clear() };
        None
    }

    /// Returns whether no level before `number` can have a conflicting request, and takes step 5.
    #[inline(never)]
    fn is_free_below(&self, number: usize, hash: KeyHash, claim: Claim) -> bool {
        let mut drained = Classes(!0);
        for older in 0..number {
            let line = self.level(older).line(hash);
            let classes = line.classes();
            if classes.contains(hash)
                && (claim.conflicts_in(line.cells()) > 0 || line.summary().counted().contains(hash))
            {
                return false;
            }
            drained.0 &= !classes.0;
        }

        // 5. Those lines were read after they were outgrown, so a class that they lack cannot come back.
        let line = self.level(number).line(hash);
        if drained.0 & !line.summary().drained().0 != 0 {
            line.mark_drained(drained);
        }
        true
    }

    /// Returns the lines that may have a key, from the newest to the oldest.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn lines_of(&self, hash: KeyHash) -> impl Iterator<Item = &Line> {
        let mut levels = self.newest() + 1;
        iter::from_fn(move || {
            levels = levels.checked_sub(1)?;
            let line = self.level(levels).line(hash);
            if levels > 0 && line.summary().drained().contains(hash) {
                levels = 0;
            }
            Some(line)
        })
    }

    /// Returns whether a request that [`enter`](Self::enter) has rejected, and whose tag is in no cell, should try again.
    pub(crate) fn has_room(&self, hash: KeyHash) -> bool {
        let number = self.newest();
        self.level(number).line(hash).free_cell(number).is_some()
            && !self.lines_of(hash).any(|line| line.summary().counted().contains(hash))
    }

    /// Returns whether so many keys are held that a cell with a key's tag may well have another key.
    pub(crate) fn is_crowded(&self, hash: KeyHash) -> bool {
        let position = hash.position(LINES[0]);
        self.newest() > 0
            || self.first_line(position).keys() + self.first_line(position ^ 1).keys() > 1
    }
}

// ---- requests for the table -------------------------------------------------------------------------

impl Index {
    /// Counts a request that is going to use the table. Its key gets no new cell until [`uncount`](Self::uncount) is
    /// called with the result.
    pub(crate) fn count(&self, hash: KeyHash) -> Counted {
        self.grow_if_full(hash);
        loop {
            // 1. Raise the count on the newest level.
            let number = self.newest();
            let level = self.level(number);
            level.line(hash).count(hash);

            // 2. A newer level may have marked the key's class as drained before that, and would ignore the count.
            if self.newest() == number {
                return Counted::new(number, level.position(hash));
            }
            level.line(hash).uncount();
        }
    }

    /// Undoes [`count`](Self::count).
    pub(crate) fn uncount(&self, counted: Counted) {
        self.level(counted.level()).lines[counted.position()].uncount();
    }

    /// Returns the cells that may have a lease on a key. A caller that has raised a count misses none.
    #[inline]
    pub(crate) fn matching_cells(&self, hash: KeyHash) -> impl Iterator<Item = Cell> {
        self.lines_of(hash)
            .flat_map(Line::cells)
            .filter(move |cell| has_tag(inspect(cell), hash))
            .map(Cell::of)
    }

    /// Returns a cell that may have a lease on a key. Unlike [`matching_cells`](Self::matching_cells), this is only a hint.
    #[inline(always)]
    pub(crate) fn first_match(&self, hash: KeyHash) -> Option<Cell> {
        let cell = &self.first_line(hash.position(LINES[0])).cells()[0];
        if has_tag(peek(cell), hash) { Some(Cell::of(cell)) } else { self.oldest_match(hash) }
    }

    /// Prefers the oldest level, as a cell on a newer one may have a request that backs off.
    #[inline(never)]
    fn oldest_match(&self, hash: KeyHash) -> Option<Cell> {
        let mut found = None;
        for line in self.lines_of(hash) {
            found = line.cells().iter().find(|cell| has_tag(peek(cell), hash)).or(found);
        }
        found.map(Cell::of)
    }
}

// ---- tokens -----------------------------------------------------------------------------------------

impl Index {
    /// Draws a token for a key. All its tokens come from one counter, so growth cannot reorder them.
    #[inline(always)]
    pub(crate) fn draw_token(&self, hash: KeyHash) -> Token {
        self.first_line(hash.position(LINES[0])).draw()
    }

    /// Draws a token for a lease in the table.
    #[inline(always)]
    pub(crate) fn draw_for_counted(&self, counted: Counted) -> Token {
        self.first_line(counted.position()).draw()
    }

    /// Draws a token for the heir of a cell.
    #[inline(always)]
    pub(crate) fn draw_for_occupant(&self, cell: Cell) -> Token {
        self.first_line(self.locate(cell).1).draw()
    }
}

// ---- growth -----------------------------------------------------------------------------------------

impl Index {
    /// Adds a level if a key's line is full, and the newest level is too. Any decision is safe, so models make their own.
    fn grow_if_full(&self, hash: KeyHash) {
        if IS_MODEL {
            return;
        }
        // This differs from request to request, also for one key, and needs no shared counter.
        let lot = self.first.line(hash).draws().wrapping_add(hash.tag().into());
        let number = self.newest();
        let level = self.level(number);
        let samples = lot % SAMPLE_EVERY == 0 && number < self.further.len();
        if samples && level.line(hash).keys() >= capacity(number) && level.is_full(number) {
            self.grow_after(number);
        }
    }

    /// Adds the level after one that is not the last. Any number of threads may do so, and none waits for another.
    #[cold]
    pub(crate) fn grow_after(&self, number: usize) {
        self.further[number].get_or_init(|| Level::new(number + 1));
        // SeqCst: publishes the level, and pairs with the load in `newest`.
        self.newest.fetch_max(number as u64 + 1, Ordering::SeqCst);
        seq_cst();
    }
}

// ---- scans ------------------------------------------------------------------------------------------

impl Index {
    /// Makes sure that the sweeper scans a cell by a tick. The scan sees what the caller has published or marked.
    ///
    /// The line becomes due up to a quarter of `term` earlier. Its due outlives the lease, so without that, each released
    /// lease would wake the sweeper once.
    #[inline(always)]
    pub(crate) fn scan_by(&self, cell: Cell, tick: u64, term: impl FnOnce() -> u64) {
        let (level, position) = self.locate(cell);
        // SAFETY: `locate` returns a position of the level.
        unsafe { self.scan_line_by(level, position, tick, term) };
    }

    /// Like [`scan_by`](Self::scan_by), for the cell that a request has taken at a spot.
    #[inline(always)]
    pub(crate) fn scan_spot_by(&self, spot: Spot<'_>, tick: u64, term: impl FnOnce() -> u64) {
        // SAFETY: a spot has a position of its level.
        unsafe { self.scan_line_by(spot.level, spot.position, tick, term) };
    }

    /// Makes sure that the sweeper scans a line by a tick.
    ///
    /// # Safety
    ///
    /// `position` is that of a line of `level`.
    #[inline(always)]
    unsafe fn scan_line_by(
        &self,
        level: &Level,
        position: usize,
        tick: u64,
        term: impl FnOnce() -> u64,
    ) {
        // SAFETY: by the contract.
        if !unsafe { level.dues.is_due_by(position, tick) } {
            level.dues.lower(position, tick, term() / SCANS_PER_TERM);
        }
        self.scan_dues_at(tick);
    }

    /// Like [`scan_by`](Self::scan_by), for a scan that has just visited the cell, and must not find it due again.
    pub(crate) fn scan_again_by(&self, cell: Cell, now: u64, tick: u64, term: u64) {
        let is_far = round_down(tick, term / SCANS_PER_TERM) > now;
        self.scan_by(cell, tick, || if is_far { term } else { 0 });
    }

    /// Like [`scan_by`](Self::scan_by), but not earlier.
    pub(crate) fn scan_at(&self, cell: Cell, tick: u64) {
        self.scan_by(cell, tick, || 0);
    }

    /// Makes sure that the sweeper scans by a tick whatever is due then.
    #[inline(always)]
    pub(crate) fn scan_dues_at(&self, tick: u64) {
        // SAFETY: by the contract of `new`.
        unsafe { self.timers.as_ref() }.standing_by(tick);
    }

    /// Visits the taken cells that may be due, in batches. An occupant that needs a later scan must ask for it again.
    ///
    /// The caller has reset the scan's timer, and made a fence. It sets the timer for the result, which may be [`NEVER`].
    pub(crate) fn scan(&self, now: u64, visit: &mut dyn FnMut(Batch<'_>)) -> u64 {
        // Relaxed: one thread scans at a time.
        let was_forked = self.is_scanning.swap(true, Ordering::Relaxed);
        let mut next = NEVER;
        for number in 0..=self.newest() {
            let level = self.level(number);
            if was_forked {
                // The parent's scan has reset dues, and has not visited their cells in this process.
                level.dues.make_all_due();
            }
            next = next.min(level.scan(now, visit));
        }
        // Relaxed: as above.
        self.is_scanning.store(false, Ordering::Relaxed);
        next
    }
}
