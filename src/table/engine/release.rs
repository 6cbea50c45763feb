//! Releasing a lease.
//!
//! A peek releases with one CAS, unless the lease has waiters or its end is reported. Every other release pins the
//! page, and ends in [`release_found`](Engine::release_found).

use core::hash::BuildHasher;

use crate::clock::Clock;
use crate::counters::stripes::{Counter, Peek};
use crate::error::Lost;
use crate::key::Key;
use crate::sync::pin::Pinned;
use crate::sync::std_atomic::Ordering;
use crate::table::engine::hand_over::HandOverFrom;
use crate::table::engine::state::Engine;
use crate::table::events::ended::EndCause;
use crate::table::store::handle::{GrantId, Handle};
use crate::table::store::hash::Hash;
use crate::table::store::slot_ref::{SlotPtr, SlotRef};
use crate::table::store::word::{Cause, State, Word};

// ---- during a peek ---------------------------------------------------------------------------------

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Ends the lease. Returns an error if it was over already.
    ///
    /// The fast path does not read the clock: if the exchange from the lease's own word succeeds, no other holder was
    /// granted the resource meanwhile.
    #[inline(always)]
    pub(crate) fn release(&self, handle: &Handle) -> Result<(), Lost> {
        self.release_as(handle, Handle::id)
    }

    /// Like [`release`](Self::release). `id` returns the grant's identity in this table.
    #[inline(always)]
    pub(crate) fn release_as(
        &self,
        handle: &Handle,
        id: impl FnOnce(&Handle) -> GrantId,
    ) -> Result<(), Lost> {
        if self.release_fast(handle) {
            return Ok(());
        }
        self.release_changed(id(handle), (handle.at(), handle.word()))
    }

    /// Releases a lease that is not as its handle last saw it. If only its page was replaced, that needs no pin.
    #[cold]
    #[inline(never)]
    fn release_changed(&self, id: GrantId, (at, word): (SlotPtr<K>, Word)) -> Result<(), Lost> {
        // SAFETY: handles are used with the table that made them, which `self` keeps.
        let (_, slot) = unsafe { at.get() };
        // Only a hint. A lease that is still in its slot has waiters or is reported, and the search would be in vain.
        let has_moved = slot.word().unwaited() != word;
        if has_moved && self.release_peeked(id).is_some() {
            return Ok(());
        }
        self.release_slow(id, Some((at, word)))
    }

    /// Releases a lease in the slot in which its handle last saw it. Returns `false` if the slow path must decide.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn release_fast(&self, handle: &Handle) -> bool {
        let (page, slot) = self.deref(handle);
        let Some(peek) = self.begin_peek(page) else { return false };
        let word = handle.word();
        // Relaxed: it only says how recently the resource was used; `Handle::word` has acquired it.
        let last_use = handle.last_use.load(Ordering::Relaxed);
        let released = word.released(last_use);
        // The slot still has the handle's word, so the lease has no waiters, and its page is not frozen.
        let is_released = slot.word() == word
            // The word is not that of another key, in a later life of the page.
            && handle.is_in(slot)
            // The page is no draft (invariants P4 and P7). If another thread updates the handle meanwhile, the slot and
            // the word may be of two pages, and a copy of the lease in a draft could have this very word.
            && page.is_of_life(last_use)
            && is_unreported_and_in_term(released, word)
            // The CAS confirms all of the above.
            && slot.transition(word, released).is_ok();
        if is_released {
            peek.count(Counter::Release);
        }
        is_released
    }

    /// Releases a lease that a peek has found without a handle, at the page's `time`, and counts that. Returns `false`
    /// if a slow path must decide.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn release_valid(&self, found: SlotRef<'_, K>, time: u64, peek: &Peek<'_>) -> bool {
        let SlotRef { slot, word, .. } = found;
        // The lease is valid and not frozen. The time of a draft is after every deadline (invariant P7).
        let is_released = word.is_held_at(time)
            // A waited lease ends under the lock of the queues (invariant P14).
            && !word.is_waited()
            // A released word tells the next winner that this one has stored its id (invariant P8).
            && slot.is_holder_recorded(word)
            // A report clones the key, which needs a pin. A subscription that this load misses sets the waited bit.
            && !self.events.emits(EndCause::Released)
            // The CAS confirms all of the above.
            && slot.transition(word, word.released(time)).is_ok();
        if is_released {
            peek.count(Counter::Release);
        }
        is_released
    }
}

/// Returns whether a handle's time of last use, which is the tick of `released`, allows a release with one CAS.
///
/// It must not be after the deadline (invariant P10). That also excludes a lease whose end is reported, as its handle
/// has a time after every deadline.
#[inline(always)]
fn is_unreported_and_in_term(released: Word, lease: Word) -> bool {
    // One comparison suffices, as the tick has the highest bits, and `Vacant` is below `Held`.
    released.bits() < lease.bits()
}

// ---- under a pin -----------------------------------------------------------------------------------

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Releases a lease that is not as its handle last saw it, that others wait for, or whose end is reported; or a
    /// grant that has no handle. `last_seen` is where the handle has seen the lease, and its word there.
    #[cold]
    #[inline(never)]
    pub(crate) fn release_slow(
        &self,
        id: GrantId,
        last_seen: Option<(SlotPtr<K>, Word)>,
    ) -> Result<(), Lost> {
        self.count_release(self.release_pinned(id, last_seen))
    }

    #[inline(always)]
    pub(super) fn count_release(&self, done: Result<(), Lost>) -> Result<(), Lost> {
        self.stripes.add(if done.is_ok() { Counter::Release } else { Counter::Stale }, 1);
        done
    }

    #[inline]
    fn release_pinned(
        &self,
        id: GrantId,
        last_seen: Option<(SlotPtr<K>, Word)>,
    ) -> Result<(), Lost> {
        let identity = id.identity();
        let pinned = self.pin();
        loop {
            let now = self.clock.now();
            let found = match last_seen.and_then(|at| self.find_in_place(identity, at, &pinned)) {
                Some(found) => found,
                None => {
                    let ctx = self.ctx(now, &pinned);
                    self.shard(id.hash).find_identity(id.hash, identity, &ctx).ok_or(Lost::Gone)?
                }
            };
            // Otherwise the release would bury a copy that has missed its holder.
            Self::record_holder_late(found.slot, found.word, id);
            if let Some(done) = self.release_found(&found, id.hash, id.stamp(), now, &pinned) {
                return done;
            }
        }
    }

    /// Returns the slot of a lease that is as its handle last saw it, except perhaps for the waited bit. This saves the
    /// search before a hand-over or a report.
    #[inline]
    fn find_in_place<'g>(
        &'g self,
        identity: u64,
        (at, expected): (SlotPtr<K>, Word),
        pinned: &'g Pinned,
    ) -> Option<SlotRef<'g, K>> {
        // SAFETY: handles are used with the table that made them, which `self` keeps.
        let (page, slot) = unsafe { at.get() };
        // If the word was the same before and after the page was found open, the page was in use in between. It is
        // retired only after the word is frozen, so the first load confirms the protection.
        pinned.protect(page);
        let word = slot.word_for_visit();
        let is_here = word.unwaited() == expected
            && slot.identity() == identity
            && page.is_open()
            && slot.is_still(word);
        is_here.then(|| SlotRef { page, slot, index: at.index(), word })
    }

    /// Makes one attempt to release the lease of `stamp`, in a slot that was found under the pin and is not frozen.
    /// Returns `None` if the caller must search again.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn release_found(
        &self,
        found: &SlotRef<'_, K>,
        hash: Hash,
        stamp: u64,
        now: u64,
        pinned: &Pinned,
    ) -> Option<Result<(), Lost>> {
        let &SlotRef { page, slot, index, word } = found;
        if word.stamp() != stamp || !word.is_leased() {
            return Some(Err(Self::lost_reason(slot, word, stamp)));
        }
        // The holder was refused a renewal, or found the lease lost: it ends as expired, not as released.
        let cause = if word.state() == State::Expired { Cause::Expired } else { Cause::Released };
        if word.is_waited() {
            // The lease goes to the first waiter. Borrowed, not moved: a move would have to wait for the stores that
            // make the value.
            let ctx = self.ctx(now, pinned);
            let from = HandOverFrom::Lease(cause);
            let Ok(handed_over) = &mut self.shard(hash).hand_over(found, from, &ctx) else {
                return None;
            };
            let done = self.result_of_release(cause);
            handed_over.emit(&ctx);
            return Some(done);
        }
        // Before the CAS, as cloning the key may panic.
        let report = self.events.report(page, index, word, EndCause::of(cause), now, pinned);
        slot.transition(word, slot.ended(word, page.time(now), cause)).ok()?;
        if let Some(ended) = report {
            self.events.emit(ended, now, pinned);
        }
        Some(self.result_of_release(cause))
    }

    /// Returns the result of a release that has ended its lease. If the lease had expired, counts that.
    #[inline]
    fn result_of_release(&self, cause: Cause) -> Result<(), Lost> {
        if cause == Cause::Expired {
            self.stripes.add(Counter::Expiration, 1);
            return Err(Lost::Expired);
        }
        Ok(())
    }
}
