//! What other holders can do with a lease: inspect it, and revoke it.
#![cfg_attr(not(feature = "leases"), allow(dead_code, reason = "`Leases` use the rest"))]

use core::borrow::Borrow;
use core::hash::BuildHasher;
use core::ops::ControlFlow;
use core::time::Duration;

use crate::clock::Clock;
use crate::counters::stripes::Counter;
use crate::error::NotHeld;
use crate::id::{HolderId, Token};
use crate::key::Key;
use crate::table::engine::hand_over::HandOverFrom;
use crate::table::engine::shard::Ctx;
use crate::table::engine::state::Engine;
use crate::table::events::ended::EndCause;
use crate::table::store::cursor::Cursor;
use crate::table::store::handle::GrantId;
use crate::table::store::hash::Hash;
use crate::table::store::page::Page;
use crate::table::store::slot;
use crate::table::store::slot_ref::SlotRef;
use crate::table::store::word::{Cause, DEADLINE_MAX, RenewStep, State, TICK_MAX, Word};

/// The lease of a resource. Returned by [`inspect`](crate::table::LeaseTable::inspect),
/// [`revoke`](crate::table::LeaseTable::revoke) and [`iter`](crate::table::LeaseTable::iter).
///
/// This is a snapshot: the lease may have ended since.
///
/// # Example
///
/// ```
/// use leasehold::table::{HolderId, LeaseTable};
/// use std::time::Duration;
///
/// let table: LeaseTable<u64> = LeaseTable::new();
/// let lease = table.try_acquire(&1, HolderId::mint(), Duration::from_secs(5))?;
/// let info = table.inspect(&1).unwrap();
/// assert_eq!((info.holder, info.token), (Some(lease.holder()), lease.token()));
/// assert!(!info.closing);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct LeaseInfo {
    /// The holder, or `None` if a concurrent grant has not stored it yet. If its page was being replaced then, this
    /// can last until the holder next checks or renews. Meanwhile `reacquire` does not recognise that holder.
    pub holder: Option<HolderId>,
    /// The fencing token.
    pub token: Token,
    /// The time until the deadline, rounded down.
    pub remaining: Duration,
    /// Whether the lease was revoked with [`Revoke::After`].
    pub closing: bool,
    /// How long the lease has been held. `None` unless the table stores grant times, which
    /// [`Builder::events`](crate::table::Builder::events) enables.
    pub held_for: Option<Duration>,
}

/// Whether a revocation ends a lease at once, or gives its holder some time to finish.
///
/// A holder does not notice a revocation until it next checks its lease, and may go on working. So the protected
/// resource must check fencing tokens, for example with a [`Fence`](crate::Fence).
///
/// # Example
///
/// ```
/// use leasehold::table::{HolderId, LeaseTable, Revoke};
/// use std::time::Duration;
///
/// let table: LeaseTable<u64> = LeaseTable::new();
/// let lease = table.try_acquire(&1, HolderId::mint(), Duration::from_secs(5))?;
/// let closing = table.revoke(&1, Revoke::After(Duration::from_secs(1)))?;
/// assert!(closing.closing && lease.check().is_ok());
/// table.revoke(&1, Revoke::Now)?;
/// assert!(lease.check().is_err());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Revoke {
    /// Ends the lease at once. The resource goes to the next waiter, or to the next holder that asks for it.
    Now,
    /// Ends the lease after this time, or at its deadline if that is earlier. Until then the lease is *closing*: its
    /// holder can finish its work and release the lease, but cannot renew it.
    After(Duration),
}

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Returns the lease in a slot, if it is valid now.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn info(&self, found: &SlotRef<'_, K>, now: u64) -> Option<LeaseInfo> {
        let &SlotRef { page, slot, index, word } = found;
        let time = page.time(now);
        let left = match word.is_bound() {
            true => word.ticks_left(time, now),
            false if word.is_valid(time) => word.tick() - time,
            false => 0,
        };
        (left > 0).then(|| LeaseInfo {
            holder: slot.holder_of(word.stamp()),
            token: slot::token(slot.identity(), word.stamp()),
            remaining: self.rate.duration_floor(left),
            closing: word.state() == State::Closing,
            held_for: self.events.held_for(page, index, word, now),
        })
    }

    /// Returns the lease on a resource, if it is valid now.
    pub(crate) fn inspect<Q>(&self, key: &Q) -> Option<LeaseInfo>
    where
        K: Borrow<Q>,
        Q: std::hash::Hash + Eq + ?Sized,
    {
        let hash = Hash::of(&self.hasher, key);
        let now = self.clock.now();
        if let Some(linked) = self.begin_linked_read(hash) {
            match linked.find(hash, key) {
                Some(found) if !found.word.is_frozen() => return self.info(&found, now),
                None if !linked.page().insertion().is_frozen() => return None,
                // The page may have successors.
                _ => {}
            }
        }
        self.inspect_pinned(hash, key, now)
    }

    #[cold]
    #[inline(never)]
    fn inspect_pinned<Q>(&self, hash: Hash, key: &Q, now: u64) -> Option<LeaseInfo>
    where
        K: Borrow<Q>,
        Q: Eq + ?Sized,
    {
        let pinned = self.pin();
        let found = self.shard(hash).find_read_only(hash, key, &self.ctx(now, &pinned))?;
        self.info(&found, now)
    }

    /// Returns the holder and token of a resource's lease, and waits for a hand-over that is under way. If the queue is
    /// between two slots, returns its first waiter, who has no token yet.
    pub(crate) fn holder_or_heir(&self, key: &K) -> Option<(HolderId, Option<Token>)> {
        let hash = Hash::of(&self.hasher, key);
        let (queues, mut unrecorded) = (&self.shard(hash).queues, None);
        loop {
            let Some(LeaseInfo { holder, token, .. }) = self.inspect(key) else {
                let heir = queues.has_orphans().then(|| queues.lock().first_orphaned(hash));
                return heir.flatten().map(|holder| (holder, None));
            };
            if holder.is_some() || unrecorded.replace(token) == Some(token) {
                return holder.map(|holder| (holder, Some(token)));
            }
            // A hand-over stores the holder before it releases this lock.
            drop(queues.lock());
        }
    }

    /// Like [`inspect`](Self::inspect), for a caller that [is about to revoke](Self::find_to_revoke) the lease.
    pub(crate) fn inspect_to_revoke(&self, key: &K) -> Option<LeaseInfo> {
        let hash = Hash::of(&self.hasher, key);
        let pinned = self.pin();
        Some(self.find_to_revoke(hash, key, &self.ctx(self.clock.now(), &pinned))?.1)
    }

    /// Returns the valid lease on a resource. Otherwise no renewal succeeds any more, even one that has read the clock in time.
    fn find_to_revoke<'g, Q: Eq + ?Sized>(
        &self,
        hash: Hash,
        key: &Q,
        ctx: &Ctx<'g, K, S>,
    ) -> Option<(SlotRef<'g, K>, LeaseInfo)>
    where
        K: Borrow<Q>,
    {
        loop {
            let found @ SlotRef { page, slot, word, .. } = self.shard(hash).find(hash, key, ctx)?;
            if let Some(info) = self.info(&found, ctx.now) {
                return Some((found, info));
            }
            // Record the expiry, as the holder's own check would. If that fails, a renewal may have come first.
            match word.renew(word.stamp(), page.time(ctx.now), 0) {
                RenewStep::Expire(next) if slot.transition(word, next).is_err() => {}
                _ => return None,
            }
        }
    }

    /// Revokes the lease on a resource. Returns the lease as it was if it is over now, or as it is if it is closing.
    pub(crate) fn revoke<Q>(&self, key: &Q, how: Revoke) -> Result<LeaseInfo, NotHeld>
    where
        K: Borrow<Q>,
        Q: std::hash::Hash + Eq + ?Sized,
    {
        self.revoke_if(key, how, &|_| true)
    }

    /// Revokes the lease on a resource if `is_meant` accepts it. Otherwise changes nothing.
    pub(crate) fn revoke_if<Q>(
        &self,
        key: &Q,
        how: Revoke,
        is_meant: &dyn Fn(&LeaseInfo) -> bool,
    ) -> Result<LeaseInfo, NotHeld>
    where
        K: Borrow<Q>,
        Q: std::hash::Hash + Eq + ?Sized,
    {
        let hash = Hash::of(&self.hasher, key);
        let pinned = self.pin();
        loop {
            let now = self.clock.now();
            let ctx = self.ctx(now, &pinned);
            let valid = self.find_to_revoke(hash, key, &ctx);
            let (found, info) = valid.filter(|(_, info)| is_meant(info)).ok_or(NotHeld)?;
            let time = found.page.time(now);
            // The resource goes to the first waiter. If another thread changes the word first, decide again.
            if how == Revoke::Now && found.word.is_waited() {
                let ending = HandOverFrom::Lease(Cause::Revoked);
                let Ok(mut handed_over) = self.shard(hash).hand_over(&found, ending, &ctx) else {
                    continue;
                };
                self.stripes.add(Counter::Revocation, 1);
                handed_over.emit(&ctx);
                return Ok(info);
            }
            let next = match how {
                Revoke::Now => found.word.vacated(time, Cause::Revoked),
                Revoke::After(grace) => {
                    let grace = self.rate.ticks_floor(grace).min(TICK_MAX);
                    found.word.closing((time + grace).min(TICK_MAX))
                }
            };
            let slot = found.page.slot(found.index);
            // Before the exchange, as cloning the key may panic.
            let report = match how {
                Revoke::Now => ctx.report(found.page, found.index, found.word, EndCause::Revoked),
                Revoke::After(_) => None,
            };
            if next == found.word || slot.transition(found.word, next).is_ok() {
                if let Some(ended) = report {
                    self.events.emit(ended, now, &pinned);
                }
                if how == Revoke::Now {
                    self.stripes.add(Counter::Revocation, 1);
                    return Ok(info);
                }
                if !info.closing {
                    self.stripes.add(Counter::Notice, 1);
                }
                // The deadline is earlier now, so the sweeper must come earlier, too.
                self.schedule_expiration(found.page, next.tick());
                let remaining = self.rate.duration_floor(next.tick().saturating_sub(time));
                return Ok(LeaseInfo { remaining, closing: true, ..info });
            }
        }
    }
}

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Revokes one grant, so that its lease ends at a tick of the clock, even a later one than its deadline. A second call
    /// can only shorten it. Returns `false` unless it is valid `ahead` ticks from now, as in
    /// [`check_ahead`](Self::check_ahead).
    ///
    /// This is one CAS, as the holder may shorten the lease at any time before it.
    pub(crate) fn revoke_grant(&self, id: GrantId, until: u64, ahead: u64) -> bool {
        let pinned = self.pin();
        let shard = self.shard(id.hash);
        loop {
            let now = self.clock.now();
            let ctx = self.ctx(now, &pinned);
            let found = shard.find_identity(id.hash, id.identity(), &ctx);
            let Some(SlotRef { page, slot, word, .. }) = found else { return false };
            let time = page.time(now);
            let grace = until.saturating_sub(now).min(self.limits.max_term);
            let deadline = time.saturating_add(grace);
            if deadline > DEADLINE_MAX {
                // The page's base is too old for this deadline: continue in its successor.
                shard.replace_page(page, &ctx);
                continue;
            }
            let next = match word.renew(id.stamp(), time.saturating_add(ahead), deadline) {
                RenewStep::Renew(_) | RenewStep::Unchanged => {
                    page.raise_top(deadline);
                    word.renewed(deadline).closing(deadline)
                }
                RenewStep::Closing => word.closing(deadline),
                // The word records the expiry before the caller learns of it.
                RenewStep::Expire(next) if slot.transition(word, next).is_ok() => return false,
                RenewStep::Expired | RenewStep::Lost => return false,
                RenewStep::Expire(_) | RenewStep::Frozen => continue,
            };
            if next == word || slot.transition(word, next).is_ok() {
                if word.state() != State::Closing {
                    self.stripes.add(Counter::Notice, 1);
                }
                Self::record_holder_late(slot, word, id);
                // The deadline may be earlier now, so the sweeper must come earlier, too.
                self.schedule_expiration(page, next.tick());
                return true;
            }
        }
    }

    /// Returns the valid leases of the page at a cursor that the walk has not passed, or `None` if it is being replaced.
    ///
    /// # Safety
    ///
    /// The page is of this table, and a pin protects it.
    pub(crate) unsafe fn page_leases(
        &self,
        page: &Page<K>,
        cursor: Cursor,
    ) -> Option<Vec<(K, LeaseInfo)>> {
        let now = self.clock.now();
        let is_merged = cursor.has_passed(page.hash_range().prefix);
        let mut leases = Vec::new();
        for (index, slot) in page.slots().iter().enumerate() {
            let word = slot.word();
            if word.is_frozen() {
                return None;
            }
            if let Some(info) = self.info(&SlotRef::new(page, index, word), now) {
                // SAFETY: a leased slot is published, and the caller's pin protects its page.
                if is_merged && unsafe { self.has_passed(cursor, page, slot) } {
                    continue;
                }
                // SAFETY: as above.
                let key = unsafe { slot.clone_key() };
                leases.push((key, info));
            }
        }
        Some(leases)
    }

    /// Counts the published slots whose word, at its page's time, satisfies a condition.
    pub(crate) fn count(&self, which: impl Fn(Word, u64) -> bool) -> usize {
        let now = self.clock.now();
        let mut count = 0;
        let _ = self.for_each_page(&mut |page, cursor| {
            let time = page.time(now);
            if !cursor.has_passed(page.hash_range().prefix) {
                count += page.slots().iter().filter(|slot| which(slot.word(), time)).count();
                return ControlFlow::Continue(());
            }
            for slot in page.slots() {
                let word = slot.word();
                // SAFETY: the slot is published, and the walk's pin protects its page.
                let is_ahead =
                    word.is_published() && !unsafe { self.has_passed(cursor, page, slot) };
                count += usize::from(is_ahead && which(word, time));
            }
            ControlFlow::Continue(())
        });
        count
    }

    /// Returns whether any lease is valid. It stops at the first.
    pub(crate) fn has_valid_lease(&self) -> bool {
        let now = self.clock.now();
        let scan = self.for_each_page(&mut |page, _| {
            let time = page.time(now);
            let has_one = page.slots().iter().any(|slot| slot.word().is_valid(time));
            if has_one { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        scan.is_break()
    }
}
