//! Finding and checking a lease by its handle.
//!
//! A [`Handle`] knows the slot of its lease, and the word that it last saw there. A check, a
//! [renewal](super::renew) and a [release](super::release) each have two paths:
//!
//! - *Fast, as a peek*: if the slot still has that word, under the identity of the grant, the lease is unchanged.
//!   The operation works on the slot directly. Page memory stays mapped as long as the table, so a stale handle finds
//!   another word or another identity, and never freed memory.
//! - *Slow, under a pin*: otherwise the operation searches for the identity of the grant, decides by the word that it
//!   finds, and stores the new slot and word in the handle. This happens if the lease is over, if its page was
//!   replaced, if it was renewed or closed through another handle, and if others wait for the resource.
//!
//! See "Handles that know their word" in `docs/internals/protocol.md`.

use core::hash::BuildHasher;
use core::time::Duration;

use crate::clock::Clock;
use crate::error::Lost;
use crate::key::Key;
use crate::table::engine::state::Engine;
use crate::table::store::handle::{GrantId, Handle, Valid};
use crate::table::store::page::Page;
use crate::table::store::slot::{self, Slot};
use crate::table::store::slot_ref::SlotRef;
use crate::table::store::word::{Cause, RenewStep, State, Word};

// ---- the fast paths --------------------------------------------------------------------------------

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Returns the page and the slot in which the lease was last seen.
    #[inline(always)]
    pub(super) fn deref<'a>(&'a self, handle: &Handle) -> (&'a Page<K>, &'a Slot<K>) {
        // SAFETY: handles are used with the table that made them, which `self` keeps.
        unsafe { handle.at().get() }
    }

    /// Returns how long the lease is still valid, or why it is over.
    #[inline(always)]
    pub(crate) fn check(&self, handle: &Handle) -> Result<Valid, Lost> {
        self.check_fast(handle).map_or_else(|| self.check_slow(handle.id, Some(handle)), Ok)
    }

    /// Checks a lease in the slot in which its handle last saw it. Returns `None` if that is not enough: the lease is
    /// over, or it has moved or changed.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn check_fast(&self, handle: &Handle) -> Option<Valid> {
        let (page, slot) = self.deref(handle);
        // In this order, as a renewal after the reading of the clock would leave more than a term.
        let expected = handle.word();
        let now = self.clock.now();
        let _peek = self.begin_peek(page)?;
        let word = slot.word();
        // A check does not depend on whether others wait for the resource.
        if word.unwaited() == expected && handle.is_in(slot) {
            let time = page.time(now);
            // The handle's word is `Held` or `Closing`, so the deadline decides. The second look at the word shows that
            // the time belongs to this life of the page (invariant P4).
            if time < word.tick() && slot.is_still(word) {
                let closing = word.state() == State::Closing;
                return Some(Valid { remaining: word.tick() - time, closing });
            }
        }
        None
    }

    /// Returns the time until the deadline, or zero if the lease is over.
    pub(crate) fn remaining(&self, handle: &Handle) -> Duration {
        let ticks = self.check(handle).map_or(0, |valid| valid.remaining);
        self.rate.duration_floor(ticks)
    }
}

// ---- the slow paths --------------------------------------------------------------------------------

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Checks a lease that is not as its handle last saw it, or a grant that has no handle.
    #[cold]
    #[inline(never)]
    pub(crate) fn check_slow(&self, id: GrantId, handle: Option<&Handle>) -> Result<Valid, Lost> {
        self.check_ahead(id, handle, 0)
    }

    /// Checks a lease as of `ahead` ticks from now.
    ///
    /// `ahead` is the holder's margin: a [`Lease`](crate::Lease) ends for its holder that many ticks before its
    /// deadline in the table. For leases of the table itself it is 0. A lease that is over by then is marked as expired
    /// now, so that it cannot be renewed any more. Other holders are granted the resource after the deadline, as
    /// always.
    pub(crate) fn check_ahead(
        &self,
        id: GrantId,
        handle: Option<&Handle>,
        ahead: u64,
    ) -> Result<Valid, Lost> {
        let (identity, stamp) = (id.identity(), id.stamp());
        let pinned = self.pin();
        loop {
            let now = self.clock.now();
            let ctx = self.ctx(now, &pinned);
            let found =
                self.shard(id.hash).find_identity(id.hash, identity, &ctx).ok_or(Lost::Gone)?;
            let SlotRef { page, index, word, .. } = found;
            let time = page.time(now);
            // A check decides as a renewal does that moves no deadline.
            let then = time.saturating_add(ahead);
            match word.renew(stamp, then, 0) {
                // The page is being replaced: search again.
                RenewStep::Frozen => {}
                // The deadline has passed. The word records it before the caller learns of it, so that the lease stays
                // lost if the clock steps back. If another thread has changed the word, decide again.
                RenewStep::Expire(next) => {
                    if page.slot(index).transition(word, next).is_ok() {
                        return Err(Lost::Expired);
                    }
                }
                RenewStep::Expired => return Err(Lost::Expired),
                RenewStep::Lost => return Err(Self::lost_reason(page.slot(index), word, stamp)),
                // The lease is valid.
                RenewStep::Renew(_) | RenewStep::Unchanged | RenewStep::Closing => {
                    Self::record_holder_late(page.slot(index), word, id);
                    if let Some(handle) = handle {
                        handle.follow(&found, word, time);
                    }
                    let closing = word.state() == State::Closing;
                    return Ok(Valid { remaining: word.tick() - then, closing });
                }
            }
        }
    }

    /// Returns for how many ticks a lease keeps others from its resource, valid or not. 0: another holder can be
    /// granted the resource now, or was.
    #[cfg(feature = "leases")]
    pub(crate) fn excludes_for(&self, id: GrantId) -> u64 {
        let pinned = self.pin();
        loop {
            let now = self.clock.now();
            let ctx = self.ctx(now, &pinned);
            let found = self.shard(id.hash).find_identity(id.hash, id.identity(), &ctx);
            let Some(SlotRef { page, word, .. }) = found else { return 0 };
            if word.stamp() != id.stamp() || !word.is_leased() {
                return 0;
            }
            // The page is being replaced, and the lease may be renewed in the copy: search again.
            if !word.is_frozen() {
                // The resource can be taken over from the tick after the deadline on.
                return (word.tick() + 1).saturating_sub(page.time(now));
            }
        }
    }

    /// Returns whether requests are queued for the resource of a lease.
    #[cfg(feature = "leases")]
    pub(crate) fn has_waiters(&self, id: GrantId) -> bool {
        let pinned = self.pin();
        let ctx = self.ctx(self.clock.now(), &pinned);
        let shard = self.shard(id.hash);
        let found = shard.find_identity(id.hash, id.identity(), &ctx);
        // The flag outlasts the waiters, but saves most leases the lock.
        found.is_some_and(|found| found.word.is_waited())
            && shard.queues.lock().len_of(id.identity()) > 0
    }

    /// Stores the holder of the lease, if the copy of its page has missed that. Any handle of the lease may do this.
    pub(crate) fn record_holder_late(slot: &Slot<K>, word: Word, id: GrantId) {
        if !slot.is_holder_recorded(word) {
            slot.record_holder_in_copy(id.stamp(), id.holder);
        }
    }

    /// Returns why the lease of `stamp` is no longer in its slot.
    pub(super) fn lost_reason(slot: &Slot<K>, word: Word, stamp: u64) -> Lost {
        if word.is_dead() && stamp != word.stamp() {
            // A later request found that the slot could not be granted again, and buried it. Its own grant is in
            // another slot. A release by key that overtook the winner leaves the same word.
            return Lost::GrantedAgain { holder: None, token: None };
        }
        if word.stamp() == stamp {
            return match word.cause() {
                Cause::Released => Lost::Released,
                Cause::Expired => Lost::Expired,
                Cause::Revoked => Lost::Revoked,
                Cause::Taken => Lost::GrantedAgain { holder: slot.holder_of(stamp), token: None },
            };
        }
        Lost::GrantedAgain {
            holder: slot.holder_of(word.stamp()),
            token: Some(slot::token(slot.identity(), word.stamp())),
        }
    }
}

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Returns a clone of the key of a lease's resource, if the table still knows the resource.
    pub(crate) fn key_of(&self, handle: &Handle) -> Option<K> {
        let id = handle.id();
        let pinned = self.pin();
        let ctx = self.ctx(self.clock.now(), &pinned);
        let found = self.shard(id.hash).find_identity(id.hash, id.identity(), &ctx)?;
        // SAFETY: the slot was found published, under a pin that still lasts.
        Some(unsafe { found.page.slot(found.index).clone_key() })
    }

    pub(crate) fn duration(&self, ticks: u64) -> Duration {
        self.rate.duration_floor(ticks)
    }
}
