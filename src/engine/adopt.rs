//! Taking in a lease that was granted outside the table: the table's part of a *promotion*.
//!
//! [`reserve`](Engine::reserve) names the grant that the lease will be: a slot and its next stamp. Any number of threads may
//! then call [`adopt`](Engine::adopt) for it. A stamp is granted once, so a thread that resumes late changes nothing. The
//! caller keeps all other requests for the key out of the table meanwhile. See `docs/internals/index.md`.

use core::hash::BuildHasher;

use crate::clock::Clock;
use crate::engine::state::Engine;
use crate::error::TryAcquireError;
use crate::id::HolderId;
use crate::store::handle::{Handle, NewGrant};
use crate::store::hash::Hash;
use crate::store::key::Key;
use crate::store::slot_ref::{SlotPtr, SlotRef};
use crate::store::word::{Cause, DEADLINE_MAX, STAMP_MAX, State};
use crate::sync::pin::Pinned;

/// The result of [`Engine::adopt`].
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Adoption {
    /// This call has made the grant.
    Made,
    /// Another thread has.
    Found,
    /// The slot was evicted or buried: before the grant, or after the lease had expired there.
    Gone,
}

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Returns the handle that the next grant of a key will have, and grants nothing. Returns `None` once `is_wanted` is
    /// false, which means that other requests may be using the slot.
    pub(crate) fn reserve(
        &self,
        key: &K,
        holder: HolderId,
        is_wanted: impl Fn() -> bool,
        pinned: &Pinned,
    ) -> Result<Option<Handle>, TryAcquireError> {
        let hash = Hash::of(&self.hasher, key);
        loop {
            let now = self.clock.now();
            let SlotRef { page, slot, index, word } =
                self.find_or_insert(hash, key, &self.ctx(now, pinned))?;
            let can_grant = word.stamp() != STAMP_MAX && slot.is_recording_over(word);
            // After the slot was read, so what was read is not another request's.
            if !is_wanted() {
                return Ok(None);
            }
            if can_grant {
                // The deadline is not known yet. The handle's first check finds it.
                let won = NewGrant { granted: word.granted(0), since: 0 };
                return Ok(Some(Handle::new(
                    SlotPtr::new(page, index),
                    (hash, slot.identity()),
                    holder,
                    won,
                    false,
                )));
            }
            // As a grant does, bury the slot and continue in a new one.
            if !word.is_frozen() {
                let _ = slot.transition(
                    word,
                    word.buried(page.time(now), word.is_leased().then_some(Cause::Expired)),
                );
            }
        }
    }

    /// Makes a reserved grant, unless another thread has. The deadline is a tick of the clock, and may have passed.
    /// The metrics have counted the grant already.
    ///
    /// This may replace a page, which hashes and clones keys. If that panics, this call has not made the grant.
    pub(crate) fn adopt(
        &self,
        reserved: &Handle,
        (until, state): (u64, State),
        pinned: &Pinned,
    ) -> Adoption {
        let id = reserved.id();
        let shard = self.shard(id.hash);
        loop {
            let ctx = self.ctx(self.clock.now(), pinned);
            let Some(SlotRef { page, slot, word, .. }) =
                shard.find_identity(id.hash, id.identity(), &ctx)
            else {
                return Adoption::Gone;
            };
            if word.stamp() >= id.stamp() {
                return if word.is_dead() { Adoption::Gone } else { Adoption::Found };
            }
            // The lease keeps the time that it has left, also if the clock has stepped back to before the page's floor.
            let (time, left) = (page.time(ctx.now), until.saturating_sub(ctx.now));
            if time + left.min(self.limits.max_term) > DEADLINE_MAX {
                shard.replace_page(page, &ctx, false);
                continue;
            }
            // More than the longest term is left only after such a step, and no page may have room for all of it.
            let deadline = if left == 0 { page.time(until) } else { DEADLINE_MAX.min(time + left) };
            page.raise_top(deadline);
            // The holder comes first, so the lease never appears without one.
            if slot.announce_holder(word, id.holder)
                && slot.transition(word, word.adopted(deadline, state)).is_ok()
            {
                self.schedule_expiration(page, deadline);
                return Adoption::Made;
            }
        }
    }

    /// Returns `true` only if a lease is still as its handle last saw it, so that its key was not granted again.
    #[inline]
    pub(crate) fn is_unchanged(&self, handle: &Handle) -> bool {
        // SAFETY: handles are used with the table that made them, which `self` keeps.
        let (page, slot) = unsafe { handle.at::<K>().get() };
        let word = slot.word();
        // As in `find_newly_waited`: the second load shows that the word is no draft's.
        word.unwaited() == handle.word()
            && handle.is_in(slot)
            && page.is_open()
            && slot.is_still(word)
    }
}
