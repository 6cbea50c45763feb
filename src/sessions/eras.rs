//! The eras of the free lists, which keep a head from coming back while a thread is stalled in a pop.
//!
//! A head has too few bits to count all pops. So it counts them within an *era*, and the numbers of eras are reused as
//! memory is, under [hazard pointers](crate::sync::hazard):
//!
//! ```text
//!  any pop                                       the last pop of an era, between 2 and 3
//!  1. announce the list's era                    a. fence, and read all announcements
//!  2. load the head: it has that era             b. choose an era that none of them has
//!  3. load the top's link, and CAS the head
//! ```
//!
//! A thread keeps its announcement for each list afterwards. So it takes step 1, and its fence, only once per era.
//! A pop whose CAS fails keeps its choice while the era lasts, so it also takes steps a and b at most once per era.
//! "The free lists" in `docs/internals/sessions.md` has the proof.

use core::ptr;

use crossbeam_utils::CachePadded;

use crate::sync::IS_MODEL;
use crate::sync::hazard::{Hazard, SpareHazards, begin_scan};
use crate::sync::per_thread::PerThread;

/// An insert may check every free list, so a large machine gets no more than this.
pub(super) const LISTS_MAX: usize = if IS_MODEL { 4 } else { 32 };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Era(pub(super) u16);

impl Era {
    /// Returns what stands for the era in a hazard pointer. It is not null.
    #[inline(always)]
    fn address(self) -> *const () {
        ptr::without_provenance(usize::from(self.0) + 1)
    }
}

/// The eras that threads have announced.
pub(super) struct Eras {
    /// One for each list, or a thread that pops from two lists in turn would fence each time.
    kept: PerThread<CachePadded<[Hazard; LISTS_MAX]>>,
    /// For threads that are ending. These count for all lists.
    spares: SpareHazards,
}

impl Eras {
    pub(super) fn new() -> Self {
        let kept = PerThread::new();
        // Otherwise every model would also explore in which order its threads get their hazard pointers.
        #[cfg(leasehold_loom)]
        (0..4).rev().for_each(|number| kept.create(number));
        Self { kept, spares: SpareHazards::new() }
    }

    /// Returns whether the calling thread has kept an announcement of this era.
    #[inline(always)]
    pub(super) fn is_kept(&self, list: usize, era: Era) -> bool {
        self.kept.get().is_some_and(|own| own[list % LISTS_MAX].own_address() == era.address())
    }

    /// Returns the heap memory in use.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.kept.bytes() + self.spares.bytes()
    }

    /// Takes step 1. The caller then loads the head with sequential consistency.
    pub(super) fn announce(&self, list: usize, era: Era) -> Announcement<'_> {
        match self.kept.get_or_create() {
            Some(own) => {
                own[list].protect(era.address());
                Announcement::Kept
            }
            None => Announcement::Spare(self.spares.protect(era.address())),
        }
    }

    /// Takes steps a and b. Returns `None` if 65,536 threads have each announced another era.
    ///
    /// It does not allocate, as an allocator that inserts a session would replace the caller's announcement.
    pub(super) fn lowest_unannounced(&self, list: usize) -> Option<Era> {
        begin_scan();
        let mut first = Era(0);
        loop {
            let announced = self.announced_from(list, first);
            if announced != u128::MAX {
                return Some(Era(first.0 + announced.trailing_ones() as u16));
            }
            first = Era(first.0.checked_add(u128::BITS as u16)?);
        }
    }

    /// Returns a bit for each of the 128 eras from `first` on, which is set if that era is announced.
    fn announced_from(&self, list: usize, first: Era) -> u128 {
        let mut announced = 0;
        let mut add = |hazard: &Hazard| {
            // Null and earlier eras wrap around, and so are out of range.
            let bit = hazard.scanned_address().wrapping_sub(first.address().addr());
            if bit < u128::BITS as usize {
                announced |= 1 << bit;
            }
        };
        self.kept.for_each(|hazards| add(&hazards[list]));
        self.spares.iter().for_each(add);
        announced
    }
}

/// Keeps an era from beginning again, at least until it is dropped.
#[must_use]
pub(super) enum Announcement<'a> {
    /// It lasts until the thread announces another era of that list.
    Kept,
    Spare(&'a Hazard),
}

impl Drop for Announcement<'_> {
    fn drop(&mut self) {
        if let Self::Spare(hazard) = self {
            hazard.clear();
        }
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn a_thread_keeps_one_era_for_each_list() {
        let eras = Eras::new();
        drop(eras.announce(0, Era(0)));
        drop(eras.announce(1, Era(1)));
        assert!(eras.is_kept(0, Era(0)) && eras.is_kept(1, Era(1)));
        assert_eq!(eras.lowest_unannounced(0), Some(Era(1)));
        assert_eq!(eras.lowest_unannounced(1), Some(Era(0)));
        drop(eras.announce(0, Era(1)));
        assert!(!eras.is_kept(0, Era(0)));
        assert_eq!(eras.lowest_unannounced(0), Some(Era(0)));
    }

    #[test]
    fn the_eras_of_hundreds_of_ending_threads_are_skipped_until_their_pops_end() {
        let eras = Eras::new();
        let mut stalled = Vec::new();
        for era in (0..300).map(Era) {
            assert_eq!(eras.lowest_unannounced(0), Some(era));
            stalled.push(Announcement::Spare(eras.spares.protect(era.address())));
        }
        drop(stalled.remove(200));
        assert_eq!(eras.lowest_unannounced(0), Some(Era(200)));
    }
}
