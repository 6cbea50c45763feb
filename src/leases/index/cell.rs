//! A cell of the index: one word that points to the roster slot of a held key.
//!
//! A cell is 0 if it is empty. Otherwise it has the address of the slot, with these in its unused bits:
//!
//! ```text
//! | address | tag: 48..56 | address | INHERITED: 2 | READS: 1 | TAKEN: 0 |
//! ```

use core::ptr::{self, NonNull};

use super::key_hash::KeyHash;
use crate::mem::prefetch::{prefetch, prefetch_for_write};
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::hazard::domain::{Domain, Protection};
use crate::sync::seq_cst;

/// A cell has the tag of its key in these bits of an address. No platform uses them unless a program asks for that.
const TAG_SHIFT: u32 = 48;
const TAG: u64 = 0xff << TAG_SHIFT;
/// Set in a cell that was handed to its occupant. The address of a slot is a multiple of 8.
const INHERITED: u64 = 4;
/// Set in the cell of a reader. Several readers of one key can have a cell each.
const READS: u64 = 2;
/// Set in each cell that is not empty, so that one comparison tells an empty cell from the tag 0.
pub(super) const TAKEN: u64 = 1;

/// Returns whether a cell has room for an address beside the tag.
#[inline(always)]
pub(crate) fn fits(address: usize) -> bool {
    address as u64 & (TAG | TAKEN) == 0
}

#[inline(always)]
fn tag_bits(hash: KeyHash) -> u64 {
    u64::from(hash.tag()) << TAG_SHIFT | TAKEN
}

/// Returns whether the bits of a cell are those of an occupant with a key's tag.
#[inline(always)]
pub(super) fn has_tag(bits: u64, hash: KeyHash) -> bool {
    bits & (TAG | TAKEN) == tag_bits(hash)
}

#[inline(always)]
pub(super) fn is_taken(bits: u64) -> bool {
    bits & TAKEN != 0
}

/// Returns the tag in the bits of a taken cell.
#[inline(always)]
pub(super) fn tag_of(bits: u64) -> u8 {
    (bits >> TAG_SHIFT) as u8
}

/// Starts to fetch what a scan reads of an occupant's roster slot, which may span two cache lines.
#[inline(always)]
pub(super) fn prefetch_slot(cell: &AtomicU64) {
    let slot = ptr::without_provenance::<u8>(CellValue(peek(cell)).address());
    prefetch_for_write(slot);
    prefetch(slot.wrapping_add(56));
}

/// Returns the bits of a cell or a counter, as a hint.
#[inline(always)]
pub(super) fn peek(cell: &AtomicU64) -> u64 {
    // Relaxed: a CAS or another load confirms whatever is decided by it.
    cell.load(Ordering::Relaxed)
}

/// Returns the bits of a cell, for a request that has taken another cell or raised a count.
#[inline(always)]
pub(super) fn inspect(cell: &AtomicU64) -> u64 {
    // SeqCst: of two requests for one key, at least one sees the other. It also acquires what a former occupant did.
    cell.load(Ordering::SeqCst)
}

/// What a request writes into a cell.
#[derive(Clone, Copy)]
pub(super) struct Claim(u64);

impl Claim {
    /// Returns the claim of the roster slot at an address that [`fits`].
    #[inline(always)]
    pub(super) fn new(hash: KeyHash, address: usize, reads: bool) -> Self {
        Self(address as u64 | tag_bits(hash) | if reads { READS } else { 0 })
    }

    #[inline(always)]
    pub(super) fn reads(self) -> bool {
        self.0 & READS != 0
    }

    /// Returns whether the bits of a cell are those of an occupant that may have the same key. Readers do not conflict.
    #[inline(always)]
    pub(super) fn conflicts_with(self, bits: u64) -> bool {
        bits & (TAG | TAKEN | self.0 & READS) == self.0 & (TAG | TAKEN)
    }

    /// Returns how many of some cells have an occupant that [conflicts](Self::conflicts_with). A writer's own cell does.
    #[inline(always)]
    pub(super) fn conflicts_in(self, cells: &[AtomicU64]) -> u8 {
        // A sum of bytes takes one instruction less per cell than `count`.
        cells.iter().map(|cell| u8::from(self.conflicts_with(inspect(cell)))).sum()
    }

    /// Takes a cell if it is empty. Otherwise returns its bits.
    #[inline(always)]
    pub(super) fn take(self, cell: &AtomicU64) -> Result<Cell, u64> {
        // SeqCst: comes before the request reads the key's other cells, its counts and the active level. Relaxed on failure.
        cell.compare_exchange(0, self.0, Ordering::SeqCst, Ordering::Relaxed)?;
        seq_cst();
        Ok(Cell::of(cell))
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
    #[inline(always)]
    pub(super) fn of(word: &AtomicU64) -> Self {
        Self(NonNull::from(word))
    }

    #[inline(always)]
    pub(super) fn address(self) -> usize {
        self.0.as_ptr().addr()
    }

    /// Returns a number from which [`from_exposed`](Self::from_exposed) makes this cell again.
    ///
    /// It exposes the provenance, as a waiter keeps it in the same `u64` as the number of a queue in the table.
    #[inline(always)]
    pub(crate) fn expose(self) -> u64 {
        self.0.as_ptr().expose_provenance() as u64
    }

    #[inline(always)]
    pub(crate) fn from_exposed(address: u64) -> Self {
        let word = ptr::with_exposed_provenance_mut(address as usize);
        Self(NonNull::new(word).expect("a cell has an address"))
    }

    /// Starts to fetch the cell for [`clear`](Self::clear).
    #[inline(always)]
    pub(crate) fn prefetch(self) {
        prefetch_for_write(self.0.as_ptr());
    }

    /// Frees the cell.
    ///
    /// # Safety
    ///
    /// The index is alive, and this is the only call for this occupant.
    #[inline(always)]
    pub(crate) unsafe fn clear(self) {
        // SAFETY: by the contract.
        // Release: the next grant sees the work of this lease, and its draw.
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

    /// Returns a number that is the same for all cells of a line, and rises by one from each to the next.
    #[inline(always)]
    pub(crate) fn cache_line(self) -> usize {
        self.address() / 64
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
        let tag = cell.load(Ordering::Relaxed) & (TAG | TAKEN);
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
        // Acquire: pairs with the CAS in `Claim::take`, and with `pass` and `clear`.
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
        (self.0 & !(TAG | TAKEN | INHERITED | READS)) as usize
    }

    /// Returns whether the cell was handed to this occupant, which then never [entered](super::levels::Index::enter).
    #[inline]
    pub(crate) fn is_inherited(self) -> bool {
        self.0 & INHERITED != 0
    }
}
