//! The word that says which levels an index has, and on which of them requests take their cells.
//!
//! ```text
//!                     grown              returned
//! first level only ---------> top active ---------> first level active
//!                              |   ^  ^                     |
//!                              '---'  '---------------------'
//!                              grown           grown
//! ```
//!
//! The top only rises, and no level between the first and the top becomes active again.

use crate::sync::atomic::{AtomicU64, CasLoop, Ordering};
use crate::sync::seq_cst;

/// A snapshot of the word: `[HAS_RETURNED | top 8 | active 8]`.
#[derive(Clone, Copy)]
pub(crate) struct Levels(u64);

impl Levels {
    const ACTIVE: u64 = 0xff;
    const TOP_SHIFT: u32 = 8;
    const HAS_RETURNED: u64 = 1 << 16;

    /// Returns the level on which requests take their cells: 0 or the top.
    #[inline(always)]
    pub(crate) fn active(self) -> usize {
        (self.0 & Self::ACTIVE) as usize
    }

    /// Returns the largest level, which is how many the index has added.
    #[inline(always)]
    pub(crate) fn top(self) -> usize {
        (self.0 >> Self::TOP_SHIFT) as u8 as usize
    }

    /// Returns whether the index has ever returned. A class that has drained may then be back on the first level.
    #[inline(always)]
    pub(super) fn has_returned(self) -> bool {
        self.0 & Self::HAS_RETURNED != 0
    }

    /// Makes the top active, after raising it to at least `level`.
    fn grown(self, level: usize) -> Self {
        let top = self.top().max(level) as u64;
        Self(self.0 & Self::HAS_RETURNED | top << Self::TOP_SHIFT | top)
    }

    /// Makes the first level active, and records that for all later requests on the top.
    fn returned(self) -> Self {
        Self(self.0 & !Self::ACTIVE | Self::HAS_RETURNED)
    }
}

#[derive(Default)]
pub(super) struct LevelWord(AtomicU64);

impl LevelWord {
    #[inline(always)]
    pub(super) fn get(&self) -> Levels {
        let Self(word) = self;
        // SeqCst: pairs with `change`. A request that misses a change has written before any request that sees it.
        Levels(word.load(Ordering::SeqCst))
    }

    /// Makes the top active. The caller has created all levels up to `level`.
    pub(super) fn grow_to(&self, level: usize) {
        self.change(&|levels| levels.grown(level));
    }

    /// Makes the first level active. The caller has marked all its lines, and still holds the upkeep flag.
    pub(super) fn return_to_first(&self) {
        self.change(&Levels::returned);
    }

    fn change(&self, transition: &dyn Fn(Levels) -> Levels) {
        let Self(word) = self;
        let next = |bits| Some(transition(Levels(bits)).0);
        // SeqCst: publishes the new level or the marks, and pairs with `get`. Relaxed on failure.
        let _ = word.cas_loop(Ordering::SeqCst, Ordering::Relaxed, next);
        seq_cst();
    }
}
