//! A *linked* peek, which can compare keys of any type.
//!
//! A plain peek may read a page while its keys are dropped, so it loads only atomics. A linked peek always fences its
//! hazard pointer, and confirms that the directory still links to the page. That protects the page as a pin does. The
//! hazard pointer then stays on the page, so the release after a grant needs no second fence.
//!
//! "Linked peeks" in `docs/internals/protocol.md` has the proof.

use core::borrow::Borrow;

use crate::counters::stripes::{HazardGuard, Peek};
use crate::sync::pin::Pinned;
use crate::table::engine::state::Engine;
use crate::table::store::hash::Hash;
use crate::table::store::page::{Candidate, Page};
use crate::table::store::slot_ref::SlotRef;

/// A page, and the hazard pointer that was fenced and confirmed for it.
///
/// Only this file creates one, and all that it finds borrows from it. So its keys are read only while they are protected.
pub(super) struct LinkedPage<'a, K, H> {
    page: &'a Page<K>,
    hazard: H,
}

pub(super) type LinkedPeek<'a, K> = LinkedPage<'a, K, Peek<'a>>;

/// A linked peek that continues on a slow path. The peek still protects its page, and the pin any further ones.
///
/// Slow paths take a pin as the sign that their page is protected. That holds for this pin and the linked page, as the
/// reference to that page cannot outlive the peek.
pub(super) struct PinnedPeek<'a, K> {
    // Dropped first, so that no page is protected while the pin's wakers run.
    pub(super) linked: LinkedPeek<'a, K>,
    pub(super) pinned: Pinned<'a>,
}

impl<K, S, C> Engine<K, S, C> {
    /// Begins a linked peek at the page of a hash.
    ///
    /// Returns `None` if the caller must pin instead: the directory is changing, the thread has no stripe, or a key's
    /// code has called the table from within a peek.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn begin_linked_peek(&self, hash: Hash) -> Option<LinkedPeek<'_, K>> {
        self.shortcut.prefetch(hash);
        let (page, hazard) = self.stripes.begin_linked_peek(
            #[inline(always)]
            |hazard| self.try_page(hash, |page| hazard.protect(page.cast())),
        )?;
        // SAFETY: pages live as long as the table.
        Some(LinkedPage { page: unsafe { page.as_ref() }, hazard })
    }

    /// Like [`begin_linked_peek`](Self::begin_linked_peek), but borrows a hazard pointer of the thread's pins. The idle
    /// one stays where it is, so a read of another key adds no fence to the thread's next check or release.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn begin_linked_read(
        &self,
        hash: Hash,
    ) -> Option<LinkedPage<'_, K, HazardGuard<'_>>> {
        self.shortcut.prefetch(hash);
        let hazard = self.stripes.mine()?.try_take_hazard()?;
        let page = self.try_page(hash, |page| hazard.protect(page))?;
        // SAFETY: pages live as long as the table.
        Some(LinkedPage { page: unsafe { page.as_ref() }, hazard })
    }

    /// Adds a pin to a linked peek. This costs no fence.
    #[inline(always)]
    pub(super) fn add_pin<'a>(&'a self, linked: LinkedPeek<'a, K>) -> PinnedPeek<'a, K> {
        let pinned = self.stripes.pin_during(&linked.hazard);
        PinnedPeek { linked, pinned }
    }
}

impl<K, H> LinkedPage<'_, K, H> {
    #[inline(always)]
    pub(super) fn page(&self) -> &Page<K> {
        self.page
    }

    /// Returns the slot of a key. Its word may be frozen. If the page is frozen, a missing key may be in a successor.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn find<Q>(&self, hash: Hash, key: &Q) -> Option<SlotRef<'_, K>>
    where
        K: Borrow<Q>,
        Q: Eq + ?Sized,
    {
        let first = match self.find_first(hash, key) {
            Ok(found) => return Some(found),
            Err(first) => first,
        };
        // SAFETY: `self.hazard` was fenced and confirmed for this page.
        let (index, word) = unsafe { self.page.search_from(hash, first, key) }?;
        Some(SlotRef::new(self.page, index, word))
    }

    /// Like [`find`](Self::find), but compares at most one key, so that no call is inside a loop. The error is the index at
    /// which the search continues. If another key has the same tag, that search compares it again.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn find_first<Q>(&self, hash: Hash, key: &Q) -> Result<SlotRef<'_, K>, usize>
    where
        K: Borrow<Q>,
        Q: Eq + ?Sized,
    {
        let page = self.page;
        let index = match page.first_candidate(hash) {
            Candidate::Tagged(index) => index,
            Candidate::Other(index) => return Err(index),
        };
        // SAFETY: the index is from a search of the page.
        let slot = unsafe { page.slot_at(index) };
        // SAFETY: `self.hazard` was fenced and confirmed for this page.
        match unsafe { slot.word_of(key) } {
            Some(word) => Ok(SlotRef { page, slot, index, word }),
            None => Err(index),
        }
    }
}

impl<'a, K> LinkedPeek<'a, K> {
    #[inline(always)]
    pub(super) fn peek(&self) -> &Peek<'a> {
        &self.hazard
    }
}
