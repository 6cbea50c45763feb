//! The index of held keys. It adds a larger level whenever the *active* one is full, and returns to the first level once
//! few keys are held. Nothing moves in either case.
//!
//! | step | a request for a cell ([`Index::enter`]) | a request for the table ([`Index::count`]) |
//! |---|---|---|
//! | 1 | takes a cell of the key's line on the active level | raises the count of that line |
//! | 2 | backs off if another level is active by now | the same |
//! | 3 | reads the line's other cells and its count | reads [its cells](Index::matching_cells) |
//! | 4 | reads the key's lines on the other levels, unless the line's marks rule them out | the same |
//! | 5 | may update those marks | |
//!
//! Steps 1 to 4 are sequentially consistent. Of two requests for one key, the one that takes step 2 later finds the other.
//! `docs/internals/index.md` proves that no mark hides it.
//!
//! Before step 1 on an upper level, a request announces itself and confirms that the level is still active. Otherwise it
//! might write to memory that a [shrinker](shrink) is giving back.

mod shrink;

use core::iter;
use core::ptr::{self, NonNull};

use crossbeam_utils::CachePadded;

use super::cell::{self, Cell, Claim, has_tag, inspect, peek};
use super::dues::{NEVER, SCANS_PER_TERM, round_down};
use super::key_hash::{Counted, KeyHash};
use super::level::{Batch, IS_SMALL, LINES, Level};
use super::level_word::{LevelWord, Levels};
use super::line::{Classes, Line, capacity};
use super::os_pages::{OsPages, Purged};
use super::survey::{GRANTS_PER_SAMPLE, Survey};
use super::upkeep::{Upkeep, UpkeepFlag};
use crate::clock::token_base::TokenBase;
use crate::counters::measures::Measures;
use crate::counters::stripes::Stripes;
use crate::id::Token;
use crate::key::hasher::DefaultHashBuilder;
use crate::mem::prefetch::{prefetch, prefetch_for_write};
use crate::sync::atomic::Ordering;
use crate::sync::hazard::domain::Domain;
use crate::sync::once_box::OnceBox;
use crate::sync::std_atomic::AtomicBool as Hint;
use crate::sync::{IS_MODEL, seq_cst};
use crate::table::store::hash::Hash;
use crate::threads::fork;
use crate::timers::queue::Timers;

/// One in so many requests that find their line full samples the level.
const SAMPLE_EVERY: u64 = if cfg!(any(leasehold_tiny, miri)) { 4 } else { 32 };
/// A return or a recheck fetches so many lines ahead, so that its cache misses overlap.
const PREFETCH_AHEAD: usize = 8;

/// Where a request is going to take its cell.
#[derive(Clone, Copy)]
pub(crate) struct Spot<'a> {
    /// The level that was active, and its number.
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
    levels: LevelWord,
    /// Added to the counters of the lines, which start as zeroed memory that is not yet resident.
    token_base: TokenBase,
    /// Parts of the table, which the owner of the index keeps alive.
    stripes: NonNull<Stripes>,
    measures: NonNull<Measures>,
    timers: NonNull<Timers>,
    first: Level,
    further: [OnceBox<Level>; LINES.len() - 1],
    /// Whether a scan has begun and not ended.
    is_scanning: Hint,
    /// Kept apart from the fields above, which every request reads.
    returns: Box<CachePadded<Returns>>,
}

/// The state that leads an index back to its first level.
#[derive(Default)]
struct Returns {
    flag: UpkeepFlag,
    survey: Survey,
    /// For each upper level, what a shrinker has given back. It holds only while the level is dormant.
    purged: [Purged; LINES.len() - 1],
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
            levels: LevelWord::default(),
            token_base: TokenBase::new(),
            stripes: stripes.into(),
            measures: measures.into(),
            timers: timers.into(),
            first: Level::new(0),
            further: Default::default(),
            is_scanning: Default::default(),
            returns: Box::default(),
        }
    }

    #[inline(always)]
    pub(crate) fn levels(&self) -> Levels {
        self.levels.get()
    }

    /// Returns the number of the level on which requests take their cells.
    #[inline(always)]
    pub(crate) fn active(&self) -> usize {
        self.levels.get().active()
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
        let mut levels = (1..=self.levels().top()).rev().map(|number| self.level(number));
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

    /// Returns a key's spot on a level that was active. Starts to fetch it, which then overlaps with reading the clock.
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
    /// Takes a cell for the claimed roster slot at an address, and draws a token.
    ///
    /// Returns `None` if the key's line is full, if another request may have the same key, or if the active level has
    /// changed meanwhile.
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

        // An empty, unmarked line of the first level is the common case, and takes steps 1 to 3 here, in that order.
        let cell = if number == 0 {
            match claim.take(&line.cells()[0]) {
                Ok(cell) if self.active() as u64 | line.beside_first() == 0 => cell,
                Ok(cell) => self.confirm_first(cell, hash, claim)?,
                // Taking another cell would only make that request back off too.
                Err(found) if claim.conflicts_with(found) => return None,
                Err(_) => self.take_another(line, hash, claim)?,
            }
        } else {
            // The slot is claimed. So a shrinker waits for this request, or has paused growth before this load.
            seq_cst();
            if self.active() != number {
                return None;
            }
            self.take_any(number, level.line(hash), hash, claim)?
        };

        // Steps 3 and 4 have acquired the draws of all earlier leases on the key.
        let token = line.draw(&self.token_base);
        if number != 0 && !IS_MODEL && hash.is_one_in(GRANTS_PER_SAMPLE, token.get()) {
            self.return_if_sparse();
        }
        Some((cell, token))
    }

    /// Like [`enter`](Self::enter), for a reader or writer, which reads no clock and asks for no scan.
    #[inline(always)]
    pub(crate) fn enter_active(
        &self,
        hash: KeyHash,
        address: usize,
        reads: bool,
    ) -> Option<(Cell, Token)> {
        let access = if reads { Access::Shared } else { Access::Exclusive };
        match self.active() {
            0 => self.enter(self.spot(0, hash, false), address, access),
            _ => self.enter_grown(hash, address, access),
        }
    }

    #[cold]
    #[inline(never)]
    fn enter_grown(&self, hash: KeyHash, address: usize, access: Access) -> Option<(Cell, Token)> {
        self.enter(self.spot(self.active(), hash, false), address, access)
    }

    #[cold]
    #[inline(never)]
    fn take_another(&self, first_line: &Line, hash: KeyHash, claim: Claim) -> Option<Cell> {
        self.take_any(0, first_line, hash, claim)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn take_any(&self, number: usize, line: &Line, hash: KeyHash, claim: Claim) -> Option<Cell> {
        // 1. Take a cell on the active level.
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
        // 2. A request on another level may have read this line before the cell was taken.
        let levels = self.levels();
        let is_active = levels.active() == number;

        // 3. Look for the key in this line. A writer conflicts with its own cell.
        let summary = line.summary();
        let is_alone = claim.conflicts_in(line.cells()) == u8::from(!claim.reads())
            && !summary.counted().contains(hash);

        // 4. Look for it on the other levels.
        if is_active && is_alone {
            let is_free = if number == 0 {
                summary.above() == Classes::NONE || self.is_free_above(levels.top(), hash, claim)
            } else if summary.drained().contains(hash) {
                // The mark may be older than a return, which has let the class back onto the first level.
                !levels.has_returned()
                    || self.first_line(hash.position(LINES[0])).is_free_for(hash, claim)
            } else {
                self.is_free_below(number, hash, claim)
            };
            if is_free {
                return Some(cell);
            }
        }
        // SAFETY: this thread has just taken the cell.
        unsafe { cell.clear() };
        None
    }

    /// Returns whether no level before `number` can have a conflicting request, and takes step 5.
    #[inline(never)]
    fn is_free_below(&self, number: usize, hash: KeyHash, claim: Claim) -> bool {
        let mut drained = Classes::ALL;
        for older in 0..number {
            let line = self.level(older).line(hash);
            let classes = line.classes();
            if classes.contains(hash) && !line.is_free_for(hash, claim) {
                return false;
            }
            drained.0 &= !classes.0;
        }

        // 5. Those lines were read after they were outgrown, so only a return can bring back a class that they lack.
        let line = self.level(number).line(hash);
        if drained.0 & !line.summary().drained().0 != 0 {
            line.mark_drained(drained);
        }
        true
    }

    /// Returns whether no upper level can have a conflicting request, and takes step 5.
    #[inline(never)]
    fn is_free_above(&self, top: usize, hash: KeyHash, claim: Claim) -> bool {
        let line = self.first.line(hash);
        let above = line.summary().above();
        if above.contains(hash) {
            for number in 1..=top {
                if !self.level(number).line(hash).is_free_for(hash, claim) {
                    return false;
                }
            }
        }

        // 5. The marks stand for many upper lines, so only few requests read them all.
        if hash.is_one_in(grants_per_recheck(above, top), line.draws()) {
            self.recheck_above(hash.position(LINES[0]));
        }
        true
    }

    /// Returns the lines that may have a key, from the top down. The last is always that of the first level.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn lines_of(&self, hash: KeyHash) -> impl Iterator<Item = &Line> {
        // The marks are read second, as a return sets them first.
        let levels = self.levels();
        let may_be_above = levels.top() > 0
            && (levels.active() > 0 || self.first.line(hash).summary().above().contains(hash));
        let mut remaining = if may_be_above { levels.top() + 1 } else { 1 };
        iter::from_fn(move || {
            remaining = remaining.checked_sub(1)?;
            let line = self.level(remaining).line(hash);
            if remaining > 1 && line.summary().drained().contains(hash) {
                remaining = 1;
            }
            Some(line)
        })
    }

    /// Returns whether a request that [`enter`](Self::enter) has rejected, and whose tag is in no cell, should try again.
    pub(crate) fn has_room(&self, hash: KeyHash) -> bool {
        let number = self.active();
        self.level(number).line(hash).free_cell(number).is_some()
            && !self.lines_of(hash).any(|line| line.summary().counted().contains(hash))
    }

    /// Returns whether so many keys are held that a cell with a key's tag may well have another key.
    pub(crate) fn is_crowded(&self, hash: KeyHash) -> bool {
        let position = hash.position(LINES[0]);
        self.active() > 0
            || self.first_line(position).keys() + self.first_line(position ^ 1).keys() > 1
    }
}

// ---- requests for the table -------------------------------------------------------------------------

impl Index {
    /// Counts a request that is going to use the table. Its key gets no new cell until [`uncount`](Self::uncount) is
    /// called with the result. `hazards` are those that a shrinker scans.
    pub(crate) fn count(&self, hash: KeyHash, hazards: &Domain) -> Counted {
        self.grow_if_full(hash);
        loop {
            let counted = match self.active() {
                0 => self.count_on(0, hash),
                number => self.count_above(number, hash, hazards),
            };
            if let Some(counted) = counted {
                return counted;
            }
        }
    }

    /// Like [`count_on`](Self::count_on), for a level whose memory a shrinker may give back once it is inactive.
    #[inline(never)]
    fn count_above(&self, number: usize, hash: KeyHash, hazards: &Domain) -> Option<Counted> {
        // The caller may have no claimed slot, so a hazard pointer announces it. Once raised, the count keeps the line.
        let _protection = hazards.protect(ptr::from_ref(self.level(number).line(hash)).cast());
        if self.active() != number {
            return None;
        }
        self.count_on(number, hash)
    }

    /// Takes steps 1 and 2 on a level that was active. Returns `None` if it no longer is.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn count_on(&self, number: usize, hash: KeyHash) -> Option<Counted> {
        // 1. Raise the count.
        let level = self.level(number);
        level.line(hash).count(hash);

        // 2. If another level is active by now, its marks may rule this line out, and requests would miss the count.
        if self.active() == number {
            return Some(Counted::new(number, level.position(hash)));
        }
        level.line(hash).uncount();
        None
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
        if has_tag(peek(cell), hash) { Some(Cell::of(cell)) } else { self.lowest_match(hash) }
    }

    /// Prefers the lowest level, as after a growth a cell on the top may have a request that backs off.
    #[inline(never)]
    fn lowest_match(&self, hash: KeyHash) -> Option<Cell> {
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
        self.first_line(hash.position(LINES[0])).draw(&self.token_base)
    }

    /// Draws a token for a lease in the table.
    #[inline(always)]
    pub(crate) fn draw_for_counted(&self, counted: Counted) -> Token {
        self.first_line(counted.position()).draw(&self.token_base)
    }

    /// Draws a token for the heir of a cell.
    #[inline(always)]
    pub(crate) fn draw_for_occupant(&self, cell: Cell) -> Token {
        self.first_line(self.locate(cell).1).draw(&self.token_base)
    }
}

// ---- growth -----------------------------------------------------------------------------------------

impl Index {
    /// Grows if a key's line is full, and the active level is too. Any decision is safe, so models make their own.
    fn grow_if_full(&self, hash: KeyHash) {
        if IS_MODEL {
            return;
        }
        // This differs from request to request, also for one key, and needs no shared counter.
        let lot = self.first.line(hash).draws().wrapping_add(hash.tag().into());
        let number = self.active();
        let level = self.level(number);
        let samples = lot % SAMPLE_EVERY == 0 && number < self.further.len();
        if samples && level.line(hash).keys() >= capacity(number) && level.is_full(number) {
            self.grow_after(number);
        }
    }

    /// Makes the top active, after adding a level if `number` is the top. Any number of threads may do so, and none waits
    /// for another. While a shrinker has paused growth, the active level stays, and its overflow uses the table.
    #[cold]
    pub(crate) fn grow_after(&self, number: usize) {
        // The last level has no successor.
        let Some(next) = self.further.get(number) else { return };
        next.get_or_init(|| Level::new(number + 1));
        // For the upkeep flag, which only an index that has grown uses.
        fork::watch();
        if self.levels().is_paused() {
            // A shrinker holds the flag throughout its pause. If the flag can be taken, it has finished or was lost in a fork.
            let Some(upkeep) = self.returns.flag.try_take() else { return };
            self.levels.resume_growth(&upkeep);
        }
        self.levels.grow_to(number + 1);
    }
}

// ---- returns ----------------------------------------------------------------------------------------

impl Index {
    /// Takes a sample, and returns to the first level if few keys were held for a whole survey.
    #[cold]
    #[inline(never)]
    fn return_if_sparse(&self) {
        let Some(upkeep) = self.returns.flag.try_take() else { return };
        let top = self.active();
        if top == 0 {
            // Another request has completed the survey.
            return;
        }
        let mut levels = [&self.first; LINES.len()];
        for (number, level) in levels[..=top].iter_mut().enumerate() {
            *level = self.level(number);
        }
        if self.returns.survey.sample(&levels[..=top], &upkeep) {
            self.return_to_first(&upkeep);
        }
    }

    /// Returns to the first level without a survey, unless another thread has the upkeep flag.
    #[cfg(any(leasehold_loom, fuzzing))]
    pub(crate) fn try_return(&self) {
        if let Some(upkeep) = self.returns.flag.try_take() {
            self.return_to_first(&upkeep);
        }
    }

    fn return_to_first(&self, _: &Upkeep<'_>) {
        // 1. Mark every class. Requests are still granted on the top, so none can be ruled out yet.
        for line in self.first.lines.iter() {
            prefetch_for_write(ptr::from_ref(line).wrapping_add(PREFETCH_AHEAD));
            line.mark_all_above();
        }

        // 2. A request that finds the first level active also finds the marks.
        self.levels.return_to_first();
    }

    /// Unmarks the classes that have left the upper levels, in one line of the first level.
    #[cold]
    fn recheck_above(&self, position: usize) {
        // 1. Keep returns out. A growth may still add keys above, but the marks then count only after the next return.
        let Some(_upkeep) = self.returns.flag.try_take() else { return };

        // 2. Read all upper lines for this one. The top may have risen since the caller read it.
        let first_line = self.first_line(position);
        let mut gone = first_line.summary().above();
        let levels = self.levels();
        for number in 1..=levels.top() {
            let lines = &self.level(number).lines;
            let purged = &self.returns.purged[number - 1];
            let if_dormant = levels.is_dormant(number).then(|| OsPages::of(lines));
            for step in 0..lines.len() / LINES[0] {
                let at = position + step * LINES[0];
                // A purged line is empty, and reading it would cost a page fault.
                if if_dormant.is_some_and(|pages| purged.contains(pages.page_of(at))) {
                    continue;
                }
                let line = &lines[at];
                prefetch(ptr::from_ref(line).wrapping_add(PREFETCH_AHEAD * LINES[0]));
                gone.0 &= !line.classes().0;
                if gone == Classes::NONE {
                    return;
                }
            }
        }

        // 3. Clear the marks while the flag is still held.
        first_line.unmark_above(gone);
    }
}

/// Returns how many grants in a marked line of the first level share one recheck.
fn grants_per_recheck(above: Classes, top: usize) -> usize {
    if IS_MODEL {
        1
    } else if IS_SMALL || cfg!(fuzzing) {
        2
    } else if above == Classes::ALL {
        // The first recheck after a return usually clears all marks.
        16
    } else {
        // A key has stayed above, and may stay for good. This costs each grant a third of a line at most.
        (4 * LINES[top] / LINES[0]).max(64)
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
        unsafe { self.timers.as_ref() }.fire_standing_by(tick);
    }

    /// Visits the taken cells that may be due, in batches. An occupant that needs a later scan must ask for it again.
    ///
    /// The caller has reset the scan's timer, and made a fence. It sets the timer for the result, which may be [`NEVER`].
    pub(crate) fn scan(&self, now: u64, visit: &mut dyn FnMut(Batch<'_>)) -> u64 {
        // Relaxed: one thread scans at a time.
        let was_forked = self.is_scanning.swap(true, Ordering::Relaxed);
        let mut next = NEVER;
        for number in 0..=self.levels().top() {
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
