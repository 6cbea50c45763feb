//! The index of short leases: a fixed array of buckets, each one cache line. It knows hashes and addresses, and no keys.
//!
//! A request for a short lease [takes a cell](ShortIndex::enter) and then reads the bucket's counts. A request that uses the
//! table [raises a count](ShortIndex::count) and then [reads the cells](ShortIndex::matching_cells). All four steps are
//! sequentially consistent, so at least one of two such requests sees the other.
//!
//! A cell is 0 if it is empty. Otherwise it has the address of a roster slot, with these in its unused bits:
//!
//! ```text
//! | address | tag: 48..56 | address | READS: 1 | INHERITED: 0 |
//! ```

use core::ops::ControlFlow::{self, Break, Continue};
use core::ptr::{self, NonNull};

use crate::id::Token;
use crate::mem::prefetch::prefetch_for_write;
use crate::mem::zeroed::zeroed;
use crate::store::hash::Hash;
use crate::store::hasher::DefaultHashBuilder;
use crate::store::stripes::Stripes;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::hazard::domain::{Domain, Protection};
use crate::sync::seq_cst;
use crate::time::timers::Timers;

const IS_MODEL: bool = cfg!(any(leasehold_loom, leasehold_shuttle));
/// 128 KiB. With 512 keys held, 3 % of new ones find both of their cells taken.
const BUCKETS: usize = if IS_MODEL {
    1
} else if cfg!(leasehold_tiny) {
    2
} else {
    1 << 11
};
/// A cell has the tag of its key in these bits of an address. No platform uses them unless a program asks for that.
const TAG_SHIFT: u32 = 48;
const TAG: u64 = 0xff << TAG_SHIFT;
/// Set in a cell that was handed to its occupant. The address of a slot is a multiple of 8.
const INHERITED: u64 = 1;
/// Set in the cell of a reader. Two readers of one key can have both cells.
const READS: u64 = 2;
/// The largest value of a count in [`Bucket::counts`], which has two bits.
const COUNT_MAX: u64 = 0b11;
/// One request in [`Bucket::spilled`].
const ONE_SPILLED: u64 = 1 << 32;
/// A request that finds both cells taken evicts one lease after so many others have used the table, or at once if the bucket
/// is [crowded](ShortIndex::is_crowded).
const EVICT_EVERY: u64 = 4;

#[derive(Default)]
#[repr(C)]
struct Bucket {
    /// The address of a roster slot with a tag, or 0. Only the thread that ends or promotes its occupant changes it.
    cells: [AtomicU64; 2],
    /// The tokens drawn by the occupants of each cell. Only the occupant writes it, so that needs no read-modify-write.
    short_draws: [AtomicU64; 2],
    /// The tokens drawn for leases in the table. A token is the sum of all three.
    table_draws: AtomicU64,
    /// A counting Bloom filter of the requests and leases that use the table. Each raises two counts in one word.
    counts: [AtomicU64; 2],
    /// Those that found a count full: their number from [`ONE_SPILLED`] on, and below it a mark for each one's hash. The
    /// marks stay until the last one has left.
    spilled: AtomicU64,
}

impl Bucket {
    /// Returns whether a request or lease on a key may be using the table.
    #[inline(always)]
    fn is_counted(&self, hash: KeyHash) -> bool {
        // SeqCst: pairs with the CAS in `count`, and acquires what a request did before its `uncount`.
        let counts = self.counts[hash.word()].load(Ordering::SeqCst);
        // SeqCst: the same.
        let spilled = self.spilled.load(Ordering::SeqCst);
        // Nearly always the key's first count is 0 and nothing has spilled, which one branch decides.
        let first_count = counts >> hash.count_shift() & COUNT_MAX;
        first_count | spilled != 0 && hash.is_in(counts, spilled)
    }

    /// Draws a token for the occupant of a cell, which has acquired the draws of all earlier leases on its key.
    #[inline(always)]
    fn draw_for(&self, side: usize) -> Token {
        // Relaxed, all: only the occupant writes its counter.
        let own = self.short_draws[side].load(Ordering::Relaxed) + 1;
        self.short_draws[side].store(own, Ordering::Relaxed);
        let others = self.short_draws[side ^ 1].load(Ordering::Relaxed)
            + self.table_draws.load(Ordering::Relaxed);
        token(own + others)
    }
}

const _: () = assert!(IS_MODEL || size_of::<Bucket>() == 64);

/// The bits of a key's hash that the index uses: `[tag 8 | bucket 11 | count 6]`.
#[derive(Clone, Copy)]
pub(crate) struct KeyHash(pub(crate) u32);

/// The counts that a request has raised: `[spilled 1 | part of the tag 5 | bucket 11 | count 6]`.
#[derive(Clone, Copy)]
pub(crate) struct Counted(pub(crate) u32);

impl Counted {
    pub(crate) const BITS: u32 = KeyHash::TAG_SHIFT + 6;
    /// The request was counted in [`Bucket::spilled`].
    const SPILLED: u32 = 1 << (Self::BITS - 1);

    /// Returns a hash with the same bucket and counts, but perhaps another tag.
    #[inline(always)]
    pub(crate) fn untagged(self) -> KeyHash {
        KeyHash(self.0)
    }
}

impl KeyHash {
    const TAG_SHIFT: u32 = 17;
    const BITS: u32 = Self::TAG_SHIFT + 8;

    #[inline(always)]
    #[allow(clippy::modulo_one, reason = "the models have one bucket")]
    fn bucket(self) -> usize {
        (self.0 >> 6) as usize % BUCKETS
    }

    #[inline(always)]
    fn tag(self) -> u64 {
        u64::from(self.0 >> Self::TAG_SHIFT) << TAG_SHIFT
    }

    /// Returns the word of the key's counts.
    #[inline(always)]
    fn word(self) -> usize {
        (self.0 >> 5 & 1) as usize
    }

    #[inline(always)]
    fn count_shift(self) -> u32 {
        self.0 % 32 * 2
    }

    /// Returns the lowest bit of both of the key's counts. The tag selects the second among the other 31.
    #[inline(always)]
    fn ones(self) -> u64 {
        let distance = (self.0 >> Self::TAG_SHIFT & 31).max(1);
        (1 | 1_u64 << (2 * distance)).rotate_left(self.count_shift())
    }

    #[inline(always)]
    fn spill_mark(self) -> u64 {
        1 << (self.0 % 32)
    }

    /// Returns whether both of the key's counts are raised, or its mark among the spilled is set.
    #[inline(always)]
    fn is_in(self, counts: u64, spilled: u64) -> bool {
        // Keeps this off the straight path. A real call would make that path save registers.
        #[cold]
        #[inline(always)]
        fn unlikely() {}
        unlikely();
        (counts | counts >> 1) & self.ones() == self.ones() || spilled & self.spill_mark() != 0
    }
}

/// A cell of an index.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Cell(NonNull<AtomicU64>);

// SAFETY: it stands for a reference to an atomic.
unsafe impl Send for Cell {}
// SAFETY: as for `Send`.
unsafe impl Sync for Cell {}

impl Cell {
    /// Frees the cell.
    ///
    /// # Safety
    ///
    /// The index is alive, and this is the only call for this occupant.
    #[inline(always)]
    pub(crate) unsafe fn clear(self) {
        // SAFETY: by the contract.
        // Release: the next grant sees the work of this lease, its draw, and its count if it was promoted.
        unsafe { self.0.as_ref() }.store(0, Ordering::Release);
    }

    /// Marks the occupant as a reader.
    ///
    /// # Safety
    ///
    /// The index is alive, and the caller is the occupant.
    pub(crate) unsafe fn share(self) {
        // SAFETY: by the contract.
        // Release: a reader that finds the mark sees what the occupant has written.
        unsafe { self.0.as_ref() }.fetch_or(READS, Ordering::Release);
    }

    /// Returns whether the cell has an occupant that is not a reader.
    ///
    /// # Safety
    ///
    /// The index is alive.
    #[inline]
    pub(crate) unsafe fn excludes(self) -> bool {
        // SAFETY: by the contract.
        unsafe { self.load() }.is_some_and(|it| it.0 & READS == 0)
    }

    /// Returns a number that is the same for both cells of a bucket, and rises by one from bucket to bucket.
    #[inline(always)]
    pub(crate) fn cache_line(self) -> usize {
        self.0.as_ptr().addr() / 64
    }

    /// Hands the cell to the published roster slot at an address, for the same key.
    ///
    /// # Safety
    ///
    /// The index is alive, and no other thread changes the cell.
    #[inline]
    pub(crate) unsafe fn pass(self, address: usize) {
        // SAFETY: by the contract.
        let cell = unsafe { self.0.as_ref() };
        // Relaxed: the tag stays as long as the cell is not empty.
        let tag = cell.load(Ordering::Relaxed) & TAG;
        // SeqCst: releases the slot, and comes before the heir's request for a scan.
        cell.store(address as u64 | tag | INHERITED, Ordering::SeqCst);
    }

    /// Returns the content of the cell, unless it is empty. To follow the address, use [`protect`](Self::protect).
    ///
    /// # Safety
    ///
    /// The index is alive.
    #[inline]
    pub(crate) unsafe fn load(self) -> Option<CellValue> {
        // SAFETY: by the contract.
        // Acquire: pairs with the CAS in `enter`, and with `pass` and `clear`.
        let bits = unsafe { self.0.as_ref() }.load(Ordering::Acquire);
        Some(CellValue(bits)).filter(|value| value.0 != 0)
    }

    /// Like [`load`](Self::load), and protects the slot with a hazard pointer of the rosters.
    ///
    /// # Safety
    ///
    /// The index is alive.
    #[inline]
    pub(crate) unsafe fn protect(self, hazards: &Domain) -> Option<(CellValue, Protection<'_>)> {
        loop {
            // SAFETY: by the contract.
            let value = unsafe { self.load() }?;
            let protection = hazards.protect(ptr::without_provenance(value.address()));
            // SAFETY: by the contract.
            // SeqCst: step 3 of a hazard pointer's reader. A slot leaves its cell before its roster is retired.
            if unsafe { self.0.as_ref() }.load(Ordering::SeqCst) == value.0 {
                return Some((value, protection));
            }
        }
    }
}

/// The content of a cell at one moment.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct CellValue(u64);

impl CellValue {
    /// Returns the address of the roster slot.
    #[inline]
    pub(crate) fn address(self) -> usize {
        (self.0 & !(TAG | INHERITED | READS)) as usize
    }

    /// Returns whether the cell was handed to this occupant, which then never passed through [`ShortIndex::enter`].
    #[inline]
    pub(crate) fn is_inherited(self) -> bool {
        self.0 & INHERITED != 0
    }
}

pub(crate) struct ShortIndex {
    /// Points into `_memory`, at the start of a cache line.
    buckets: NonNull<[Bucket; BUCKETS]>,
    hasher: DefaultHashBuilder,
    /// Parts of the table, which the owner of the index keeps alive.
    stripes: NonNull<Stripes>,
    timers: NonNull<Timers>,
    _memory: Vec<Bucket>,
}

// SAFETY: the pointers stand for references to values that are `Sync`.
unsafe impl Send for ShortIndex {}
// SAFETY: as for `Send`.
unsafe impl Sync for ShortIndex {}

impl ShortIndex {
    /// Creates an index. Its pages become resident as keys reach them.
    ///
    /// # Safety
    ///
    /// Both arguments outlive every call of a method.
    pub(crate) unsafe fn new(stripes: &Stripes, timers: &Timers) -> Self {
        // Aligned by hand: the allocator would write the zeros of an over-aligned block.
        // SAFETY: zeroed atomics are valid.
        let mut memory =
            unsafe { zeroed(BUCKETS + usize::from(!IS_MODEL), Bucket::default) }.into_vec();
        let start =
            memory.as_mut_ptr().map_addr(|at| if IS_MODEL { at } else { at.next_multiple_of(64) });
        Self {
            buckets: NonNull::new(start.cast()).expect("it is allocated"),
            hasher: DefaultHashBuilder::default(),
            stripes: stripes.into(),
            timers: timers.into(),
            _memory: memory,
        }
    }

    #[inline(always)]
    fn buckets(&self) -> &[Bucket; BUCKETS] {
        // SAFETY: `_memory` has a spare bucket, and any of its words may be a bucket's first.
        unsafe { self.buckets.as_ref() }
    }

    #[inline(always)]
    pub(crate) fn stripes(&self) -> &Stripes {
        // SAFETY: by the contract of `new`.
        unsafe { self.stripes.as_ref() }
    }

    /// Makes sure that the sweeper scans the index by a tick. The scan sees what the caller has published or marked.
    #[inline(always)]
    pub(crate) fn scan_at(&self, tick: u64) {
        // SAFETY: by the contract of `new`.
        unsafe { self.timers.as_ref() }.standing_by(tick);
    }

    #[inline(always)]
    pub(crate) fn hash<K: core::hash::Hash>(&self, key: &K) -> KeyHash {
        KeyHash((Hash::of(&self.hasher, key).bits() >> (u64::BITS - KeyHash::BITS)) as u32)
    }

    /// Starts to fetch a key's bucket, which then overlaps with reading the clock.
    #[inline(always)]
    pub(crate) fn prefetch(&self, hash: KeyHash) {
        prefetch_for_write(&self.buckets()[hash.bucket()]);
    }

    /// Takes a cell for the roster slot at an address, and draws a token.
    ///
    /// Returns `None` if both cells are taken, or if another request may have the same key. A reader in a cell does not
    /// stop a caller that `reads` too.
    #[inline(always)]
    pub(crate) fn enter(
        &self,
        hash: KeyHash,
        address: usize,
        reads: bool,
    ) -> Option<(Cell, Token)> {
        if !Self::fits(address) {
            return None;
        }
        // Every key prefers the first cell, and evictions free that one. So this branch is predictable even if long leases
        // have all second cells.
        match self.enter_cell(0, hash, address, reads) {
            Break(entered) => entered,
            Continue(()) => self.enter_second(hash, address, reads),
        }
    }

    #[cold]
    #[inline(never)]
    fn enter_second(&self, hash: KeyHash, address: usize, reads: bool) -> Option<(Cell, Token)> {
        self.enter_cell(1, hash, address, reads).break_value()?
    }

    /// Breaks with the result of [`enter`](Self::enter), or continues if the cell has a request that does not conflict.
    #[inline(always)]
    fn enter_cell(
        &self,
        side: usize,
        hash: KeyHash,
        address: usize,
        reads: bool,
    ) -> ControlFlow<Option<(Cell, Token)>> {
        let bucket = &self.buckets()[hash.bucket()];
        let mode = if reads { READS } else { 0 };
        // An occupant with the same tag may have the same key. It conflicts unless both requests are readers.
        let conflicts = |cell: u64| cell & TAG == hash.tag() && cell & mode == 0;
        let own = address as u64 | hash.tag() | mode;

        // 1. Take the cell if it is empty.
        // SeqCst: see the head of this file. Relaxed on failure.
        if let Err(found) =
            bucket.cells[side].compare_exchange(0, own, Ordering::SeqCst, Ordering::Relaxed)
        {
            // After a conflict, taking the other cell would only make that request back off too.
            return if conflicts(found) { Break(None) } else { Continue(()) };
        }
        seq_cst();
        let cell = Cell(NonNull::from(&bucket.cells[side]));

        // 2. Back off if the key may be in the other cell or in the table. Read that cell before the count, as a promotion
        //    raises the count before it clears the cell.
        // SeqCst: of two requests that take one cell each, at least one sees the other.
        let other = bucket.cells[side ^ 1].load(Ordering::SeqCst);
        if bucket.is_counted(hash) || other != 0 && conflicts(other) {
            // SAFETY: this thread has just taken the cell.
            unsafe { cell.clear() };
            return Break(None);
        }

        // 3. Draw a token. The loads above have acquired the draws of all earlier leases on the key. Two readers may draw
        //    at once, and without a CAS could get the same token.
        let token = if reads { self.draw_token(hash) } else { bucket.draw_for(side) };
        Break(Some((cell, token)))
    }

    /// Returns whether a request that [`enter`](Self::enter) has rejected, and whose tag is in no cell, should try again.
    pub(crate) fn has_room(&self, hash: KeyHash) -> bool {
        let bucket = &self.buckets()[hash.bucket()];
        // Relaxed: a hint.
        !bucket.is_counted(hash)
            && bucket.cells.iter().any(|cell| cell.load(Ordering::Relaxed) == 0)
    }

    /// Returns whether any key of the bucket uses the table. Then its cells probably have long leases too.
    pub(crate) fn is_crowded(&self, hash: KeyHash) -> bool {
        // Relaxed: a hint.
        self.buckets()[hash.bucket()].counts.iter().any(|word| word.load(Ordering::Relaxed) != 0)
    }

    /// Returns whether a cell has room for an address beside the tag.
    #[inline(always)]
    pub(crate) fn fits(address: usize) -> bool {
        address as u64 & TAG == 0
    }

    /// Returns the distance of a cell from the start of this index, in bytes.
    #[inline(always)]
    pub(crate) fn offset_of(&self, cell: Cell) -> usize {
        cell.0.as_ptr().addr() - self.buckets.as_ptr().addr()
    }

    /// Returns the bucket and the side of the cell at an offset.
    #[inline(always)]
    #[allow(clippy::modulo_one, reason = "the models have one bucket")]
    fn locate(&self, offset: usize) -> (&Bucket, usize) {
        let side = offset % size_of::<Bucket>() / size_of::<AtomicU64>() % 2;
        (&self.buckets()[offset / size_of::<Bucket>() % BUCKETS], side)
    }

    /// Undoes [`offset_of`](Self::offset_of).
    #[inline(always)]
    pub(crate) fn cell_at(&self, offset: usize) -> Cell {
        let (bucket, side) = self.locate(offset);
        Cell(NonNull::from(&bucket.cells[side]))
    }

    /// Draws a token for the heir of a cell, under the lock through which it has inherited.
    #[inline(always)]
    pub(crate) fn draw_for_occupant(&self, cell: Cell) -> Token {
        let (bucket, side) = self.locate(self.offset_of(cell));
        bucket.draw_for(side)
    }

    /// Counts a request that is going to use the table. No short lease on its key is granted until [`uncount`](Self::uncount)
    /// is called with the result.
    #[inline]
    pub(crate) fn count(&self, hash: KeyHash) -> Counted {
        let bucket = &self.buckets()[hash.bucket()];
        let ones = hash.ones();
        // Raise both of the key's counts, unless one is saturated.
        let raise = |counts: u64| {
            let saturated = counts & counts >> 1;
            (saturated & ones == 0).then(|| counts + ones)
        };
        // SeqCst: see the head of this file. Relaxed on failure.
        let is_full = bucket.counts[hash.word()]
            .fetch_update(Ordering::SeqCst, Ordering::Relaxed, raise)
            .is_err();
        if is_full {
            // Count the request in the overflow word instead.
            let spill = |spilled: u64| Some((spilled + ONE_SPILLED) | hash.spill_mark());
            // SeqCst, Relaxed: the same.
            let _ = bucket.spilled.fetch_update(Ordering::SeqCst, Ordering::Relaxed, spill);
        }
        seq_cst();
        // Record which of the two `uncount` must undo.
        let spilled = if is_full { Counted::SPILLED } else { 0 };
        Counted(hash.0 % Counted::SPILLED + spilled)
    }

    /// Undoes [`count`](Self::count).
    #[inline]
    pub(crate) fn uncount(&self, counted: Counted) {
        let hash = counted.untagged();
        let bucket = &self.buckets()[hash.bucket()];
        if counted.0 & Counted::SPILLED == 0 {
            // Release: the next short lease sees the work and the draw of this one.
            bucket.counts[hash.word()].fetch_sub(hash.ones(), Ordering::Release);
        } else {
            // The last request to leave also clears the marks.
            let leave = |all: u64| Some(if all < 2 * ONE_SPILLED { 0 } else { all - ONE_SPILLED });
            // Release: the same. Relaxed on failure.
            let _ = bucket.spilled.fetch_update(Ordering::Release, Ordering::Relaxed, leave);
        }
    }

    /// Returns the cells that may have a lease on a key.
    #[inline]
    pub(crate) fn matching_cells(&self, hash: KeyHash) -> impl Iterator<Item = Cell> {
        let is_match = move |cell: &&AtomicU64| {
            // SeqCst: see the head of this file.
            has_tag(cell.load(Ordering::SeqCst), hash)
        };
        self.buckets()[hash.bucket()].cells.iter().filter(is_match).map(|cell| Cell(cell.into()))
    }

    /// Returns a cell that may have a lease on a key. Unlike [`matching_cells`](Self::matching_cells), this is only a hint.
    #[inline(always)]
    pub(crate) fn first_match(&self, hash: KeyHash) -> Option<Cell> {
        let [first, second] = &self.buckets()[hash.bucket()].cells;
        // Relaxed: a hint.
        let is_match = |cell: &AtomicU64| has_tag(cell.load(Ordering::Relaxed), hash);
        let cell = if is_match(first) { first } else { Some(second).filter(|it| is_match(it))? };
        Some(Cell(cell.into()))
    }

    /// Returns a cell whose lease should be promoted, because long leases keep a counted request out of a bucket.
    #[inline]
    pub(crate) fn victim(&self, counted: Counted) -> Option<Cell> {
        let counted = counted.untagged();
        let bucket = &self.buckets()[counted.bucket()];
        // Relaxed: a heuristic.
        let read = |word: &AtomicU64| word.load(Ordering::Relaxed);
        let counts = read(&bucket.counts[counted.word()]);
        let is_crowded = counts != counted.ones() || read(&bucket.counts[counted.word() ^ 1]) != 0;
        // If the counts would have rejected the request too, a free cell would not help.
        let is_due = bucket.cells.iter().all(|cell| read(cell) != 0)
            && (is_crowded || read(&bucket.table_draws) % EVICT_EVERY == EVICT_EVERY - 1)
            && counts >> 1 & counted.ones() != counted.ones();
        is_due.then(|| Cell(NonNull::from(&bucket.cells[0])))
    }

    /// Returns the cells that are taken. The caller has made a fence.
    pub(crate) fn occupied(&self) -> impl Iterator<Item = Cell> {
        // A plain loop, because iterator adapters slow this scan down in an unoptimised build.
        let buckets = self.buckets();
        let mut next = 0;
        core::iter::from_fn(move || {
            while next < 2 * BUCKETS {
                let cell = &buckets[next / 2].cells[next % 2];
                next += 1;
                // Relaxed: the caller reads the cell again.
                if cell.load(Ordering::Relaxed) != 0 {
                    return Some(Cell(cell.into()));
                }
            }
            None
        })
    }

    /// Draws a token for a lease that is not short. It is larger than all that were drawn for the key before.
    #[inline]
    pub(crate) fn draw_token(&self, hash: KeyHash) -> Token {
        let bucket = &self.buckets()[hash.bucket()];
        let mut short = 0;
        // The other counters are read between the load and the CAS. So the next draw reads them or later values.
        let draw = |drawn| {
            // Relaxed: the CAS releases these reads, and the next draw's load acquires them.
            short = bucket.short_draws.iter().map(|draws| draws.load(Ordering::Relaxed)).sum();
            Some(drawn + 1)
        };
        // AcqRel, Acquire: also, if a successor has drawn first, the caller then finds that its own lease was replaced.
        let (Ok(drawn) | Err(drawn)) =
            bucket.table_draws.fetch_update(Ordering::AcqRel, Ordering::Acquire, draw);
        token(short + drawn + 1)
    }
}

#[inline(always)]
fn has_tag(cell: u64, hash: KeyHash) -> bool {
    cell != 0 && cell & TAG == hash.tag()
}

#[inline(always)]
fn token(draws: u64) -> Token {
    Token::new(draws).expect("a bucket draws fewer than 2^64 tokens")
}
