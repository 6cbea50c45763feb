//! Inserting a new integer key and granting it, without a pin.
//!
//! These are the [steps of any insertion](super::insert), with two differences. The page was found without a pin, so what
//! is read of it counts only once the claim has succeeded. And the CAS that publishes the slot also grants it.
//!
//! "A new key without a pin" in `docs/internals/protocol.md` has the proof.

use core::borrow::Borrow;
use core::hash::BuildHasher;

use crate::clock::Clock;
use crate::counters::stripes::{Counter, Peek};
use crate::key::Key;
use crate::key::into_key::IntoKey;
use crate::table::engine::insert::ClaimedSlot;
use crate::table::engine::shard::Shard;
use crate::table::engine::state::Engine;
use crate::table::store::cloning::cloning;
use crate::table::store::handle::{Handle, NewGrant};
use crate::table::store::hash::Hash;
use crate::table::store::insertion::InsertionWord;
use crate::table::store::page::{CHURN_INSERTIONS_MAX, Page, SPARSE_KEYS_MAX};
use crate::table::store::slot_ref::SlotRef;
use crate::table::waiting::queues::Request;

/// What must happen to a page that still has free slots, before it takes another key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BeforeInsertion {
    Nothing,
    /// Replace it, which evicts its one-off keys.
    Replace,
    /// Split it, if half of its slots have keys that would be copied. Otherwise it fills up.
    SplitIfHalfFull,
}

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Decides by a page's insertion word whether the page takes another key as it is.
    #[inline(always)]
    pub(super) fn before_insertion(
        &self,
        seen: InsertionWord,
        shard: &Shard<K>,
    ) -> BeforeInsertion {
        if seen.count() >= CHURN_INSERTIONS_MAX && self.admission.is_evicting() {
            return BeforeInsertion::Replace;
        }
        // Only at this one count, as the caller then scans all slots.
        let is_at_half = seen == InsertionWord::with_count(SPARSE_KEYS_MAX);
        if is_at_half && shard.is_sparse(&self.limits) && !self.admission.is_evicting() {
            return BeforeInsertion::SplitIfHalfFull;
        }
        BeforeInsertion::Nothing
    }

    /// Inserts a key into the page of `peek`, and grants it. That may be any page of the table, in any state.
    ///
    /// Returns `None` if anything interferes. The key may have been inserted by then, and the caller goes on under a pin.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn grant_new<Q>(
        &self,
        page: &Page<K>,
        hash: Hash,
        key: &Q,
        request: Request,
        peek: &Peek<'_>,
    ) -> Option<Handle>
    where
        K: Borrow<Q>,
        Q: Eq + ?Sized,
        for<'k> &'k Q: IntoKey<K>,
    {
        // 1. and 2. Load the insertion word, and search for an unused slot before which no key has this tag.
        let (seen, unused) = page.peek_unused(hash, self.limits.shard_bits)?;
        let shard = self.shard(hash);
        // Replacing the page needs a pin. So does an orphan, whose new slot must begin with the waited bit (invariant P14).
        if self.before_insertion(seen, shard) != BeforeInsertion::Nothing
            || shard.queues.has_orphans()
        {
            return None;
        }
        let time = page.time_ahead(request.now)?;
        // Both are below 2^63.
        let deadline = time + request.ticks;
        if !page.try_raise_top(deadline) {
            return None;
        }
        let reserved = self.capacity.reserve()?;
        let owned = cloning(|| key.into_key());
        // Drawn after step 1, so it is larger than that of every earlier slot of the key (invariant P9).
        let identity = hash.identity(shard.incarnation()?);

        // 3. Claim the slot. This CAS confirms all that was read above, and keeps the page in its life from here on.
        let (index, expected) = unused;
        // SAFETY: the index is from a search of the page.
        let slot = unsafe { page.slot_at(index) };
        let claimed = expected.claimed(time)?;
        slot.try_claim(expected, claimed).ok()?;
        // SAFETY: this thread has just claimed the slot, and a free slot has no key.
        unsafe { slot.write_key(identity, owned) };
        let claim = ClaimedSlot { page, index, reserved };

        // 4. Announce it.
        if !page.try_announce(seen, index) {
            self.keep_inserting(claim, hash, key, request.now);
            return None;
        }
        claim.announced();

        // 5. Publish and grant it. The CAS fails only if a helper has published the slot as vacant.
        let granted = claimed.granted(deadline);
        let is_granted = slot.transition(claimed, granted).is_ok();
        page.clear_announcement(seen.announce(index));
        // The sweeper ends the lease, or evicts the key if that is idle before.
        self.schedule_expiration(page, deadline.min(time + 2 * self.limits.retention));
        self.admission.record_insertion(hash, request.now);
        if !is_granted {
            return None;
        }
        peek.count(Counter::Grant);
        let found = SlotRef { page, slot, index, word: claimed };
        Some(self.finish_grant(found, hash, NewGrant { granted, time }, request))
    }

    /// Goes on with a claim whose announcement has failed. The caller's peek protects the page as a pin would.
    #[cold]
    #[inline(never)]
    fn keep_inserting<Q>(&self, claim: ClaimedSlot<'_, K>, hash: Hash, key: &Q, now: u64)
    where
        K: Borrow<Q>,
        Q: Eq + ?Sized,
        for<'k> &'k Q: IntoKey<K>,
    {
        let pinned = self.pin();
        self.shard(hash).retry_claim(claim, hash, key, &self.ctx(now, &pinned));
    }
}
