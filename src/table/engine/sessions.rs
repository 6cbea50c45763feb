//! Leases that are bound to a value: the table's side of [`Sessions`](crate::Sessions).
//!
//! The [state](SessionState) of a slot's word says who owns the value, and the slot's holder field has its [`ValueId`].
//! Exactly one CAS ends a lease, and the thread that wins it disposes of the value.
//! An expiry reaches the table's [sink](crate::table::events::hub::Sink), whichever thread finds it.
//!
//! A thread can be preempted for longer than a TTL right after it has read the clock. Three rules make that harmless:
//!
//! 1. Load the word, then read the clock, then CAS or reload that word. So a reading is never combined with a newer word.
//! 2. End an overdue lease before reporting that it is gone. A renewal with an older reading then loses its CAS.
//! 3. After starting or shortening a lease, [read the clock again](SessionTable::recount). A renewal that extends a lease
//!    skips this: an old reading cannot take time away there.
//!
//! Every operation here protects its page, and such a table has no other callers. It therefore does not need invariant P2 across
//! the lives of a page, and its pages never wear out.

pub(crate) mod claim;
pub(crate) mod fast_path;
pub(crate) mod room;
pub(crate) mod scan;
pub(crate) mod short_wait;

use core::hash::BuildHasher;

use self::room::Room;
use crate::clock::Clock;
use crate::counters::measures::Measure;
use crate::counters::stripes::Counter;
use crate::id::{HolderId, Token};
use crate::key::Key;
use crate::sync::pin::Pinned;
use crate::sync::std_arc::Arc;
use crate::table::engine::find::{Known, Locate};
use crate::table::engine::hand_over::HandOverFrom;
use crate::table::engine::shard::Shard;
use crate::table::engine::state::Engine;
use crate::table::events::ended::{EndCause, EndEvent};
use crate::table::store::hash::Hash;
use crate::table::store::slot;
use crate::table::store::slot_ref::SlotRef;
use crate::table::store::word::session::SessionState;
use crate::table::store::word::{Cause, DEADLINE_MAX, Word};

/// The holder of a lease that was handed over to a waiting insert.
const WAITER: HolderId = HolderId::from_bits(1).unwrap();

/// Names the cell of a session's value. Only this module knows that a slot stores it in place of a holder.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct ValueId(pub(crate) u32);

impl ValueId {
    const FIRST_HOLDER: u64 = WAITER.get() + 1;

    /// Returns the value of a lease that has ended, or `None` if that only reserved its key.
    pub(crate) fn of<K>(ended: &EndEvent<K>) -> Option<Self> {
        Self::decode(ended.holder?)
    }

    /// Returns the value of the lease in a slot. `None` means that the lease has ended since its word was loaded.
    #[inline(always)]
    fn in_slot<K>(found: &SlotRef<'_, K>) -> Option<Self> {
        Self::decode(found.slot.holder_of(found.word.stamp())?)
    }

    #[inline(always)]
    pub(crate) fn decode(holder: HolderId) -> Option<Self> {
        holder.get().checked_sub(Self::FIRST_HOLDER).map(|id| Self(id as u32))
    }

    #[inline(always)]
    fn encode(self) -> HolderId {
        HolderId::from_bits(u64::from(self.0) + Self::FIRST_HOLDER).expect("a holder has 46 bits")
    }
}

/// Which lease of a key an operation is for.
#[derive(Clone, Copy)]
pub(crate) enum Wanted {
    /// Its session.
    Session,
    /// The session with this token. No lease has the token 0.
    Token(u64),
    /// Its session, or one that an `upsert` is creating.
    Value,
}

/// Why an operation found no lease to act on. Times are ticks until the key is free, or `u64::MAX` for never.
#[derive(Clone, Copy)]
pub(crate) enum NotBound {
    Absent,
    /// The wanted session was the key's last lease, and expired within the retention.
    Expired,
    /// The key has a session with another token.
    Other(u64),
    /// The key has a lease that is no session yet.
    Reserved(u64),
}

/// A slot as one lookup saw it. [`SessionTable::find`] returns it only with a lease that was valid at `now`.
pub(crate) struct Seen<'g, K> {
    hash: Hash,
    found: SlotRef<'g, K>,
    /// A reading of the clock from after the word was loaded.
    now: u64,
    /// The page's time at `now`.
    time: u64,
}

impl<'g, K> Seen<'g, K> {
    #[inline(always)]
    fn new(hash: Hash, found: SlotRef<'g, K>, now: u64) -> Self {
        Self { hash, found, now, time: found.page.time(now) }
    }

    #[inline(always)]
    pub(crate) fn token(&self) -> Token {
        slot::token(self.found.slot.identity(), self.found.word.stamp())
    }

    #[inline(always)]
    pub(crate) fn lease(&self) -> Known {
        Known { hash: self.hash, token: self.token() }
    }

    /// Returns the id of the value. `None` means that the lease has ended since.
    #[inline(always)]
    pub(crate) fn value_id(&self) -> Option<ValueId> {
        ValueId::in_slot(&self.found)
    }

    #[inline(always)]
    pub(crate) fn is_session(&self) -> bool {
        self.found.word.is_bound()
    }

    /// Returns the ticks until the lease expires, or `u64::MAX` for never.
    #[inline(always)]
    fn left(&self) -> u64 {
        self.found.word.ticks_left(self.time, self.now)
    }

    /// Returns whether the slot has the wanted lease, and that has not expired.
    #[inline(always)]
    fn is_valid(&self, wanted: Wanted) -> bool {
        let is_wanted = match wanted {
            Wanted::Session => self.is_session(),
            Wanted::Token(token) => self.is_session() && token == self.token().get(),
            Wanted::Value => self.found.word.has_value(),
        };
        is_wanted && self.left() > 0
    }

    /// Returns whether the slot had the word also when the clock was read.
    #[inline(always)]
    pub(crate) fn is_current(&self) -> bool {
        self.found.slot.is_still(self.found.word)
    }
}

/// A table that has only bound leases, and their limit.
pub(crate) struct SessionTable<K, S, C> {
    pub(crate) engine: Arc<Engine<K, S, C>>,
    /// The sink has it too.
    pub(crate) room: Arc<Room>,
}

// ---- finding ---------------------------------------------------------------------------------------

impl<K: Key, S: BuildHasher, C: Clock> SessionTable<K, S, C> {
    /// Finds a valid lease. Ends the key's lease if that has expired.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn find<'g>(
        &'g self,
        at: impl Locate<K>,
        wanted: Wanted,
        pinned: &'g Pinned,
    ) -> Result<Seen<'g, K>, NotBound> {
        loop {
            let found = self.engine.find_slot(at, pinned).ok_or(NotBound::Absent)?;
            let seen = Seen::new(at.hash(), found, self.engine.clock.now());
            if seen.is_valid(wanted) {
                return Ok(seen);
            }
            self.explain_or_expire(seen, wanted, pinned)?;
        }
    }

    /// Returns why a slot does not have the wanted lease. Returns `Ok` if the caller must search again.
    #[cold]
    #[inline(never)]
    fn explain_or_expire(
        &self,
        seen: Seen<'_, K>,
        wanted: Wanted,
        pinned: &Pinned,
    ) -> Result<(), NotBound> {
        let word = seen.found.word;
        if word.session().state() == SessionState::Vacant {
            let is_wanted = match wanted {
                Wanted::Token(token) => token == seen.token().get(),
                // A reservation that has lapsed was never a session.
                Wanted::Session | Wanted::Value => seen.value_id().is_some(),
            };
            // Older ones count as absent whether or not a sweep has evicted them yet.
            let is_recent =
                seen.time.saturating_sub(word.tick()) <= self.engine.limits.shallow_retention;
            let has_expired = is_wanted && is_recent && word.cause() == Cause::Expired;
            return Err(if has_expired { NotBound::Expired } else { NotBound::Absent });
        }
        match seen.left() {
            // End it before reporting that it is gone (rule 2).
            0 => self.expire(self.engine.shard(seen.hash), seen.found, seen.now, pinned),
            // The word has changed, so the reading of the clock says nothing about it (rule 1).
            _ if !seen.is_current() => {}
            left if seen.is_session() => return Err(NotBound::Other(left)),
            left => return Err(NotBound::Reserved(left)),
        }
        Ok(())
    }

    /// Returns the ticks until a lease expires, or `u64::MAX` for never.
    pub(crate) fn ticks_left(&self, at: impl Locate<K>, wanted: Wanted) -> Result<u64, NotBound> {
        let pinned = self.engine.pin();
        loop {
            let seen = self.find(at, wanted, &pinned)?;
            if seen.is_current() {
                return Ok(seen.left());
            }
        }
    }
}

// ---- renewing --------------------------------------------------------------------------------------

impl<K: Key, S: BuildHasher, C: Clock> SessionTable<K, S, C> {
    /// Sets the deadline of a session to `ticks` from now.
    #[inline(never)]
    pub(crate) fn renew(
        &self,
        at: impl Locate<K>,
        wanted: Wanted,
        ticks: u64,
    ) -> Result<(), NotBound> {
        let pinned = self.engine.pin();
        loop {
            let seen = self.find(at, wanted, &pinned);
            let seen = seen.inspect_err(|_| self.engine.stripes.add(Counter::Stale, 1))?;
            if self.try_renew(&seen, ticks, &pinned) {
                return Ok(());
            }
        }
    }

    /// Renews a session that was just found. Returns `false` if the caller must search again.
    pub(crate) fn try_renew(&self, seen: &Seen<'_, K>, ticks: u64, pinned: &Pinned) -> bool {
        let Some(word) = self.set_deadline(seen, ticks, Phase::Session, pinned) else {
            return false;
        };
        let left = seen.left();
        let stripes = &self.engine.stripes;
        stripes.add(Counter::Renewal, 1);
        stripes.measure(Measure::RenewalRemaining, || left.min(self.engine.limits.max_term));
        if ticks < left {
            let renewed = Seen { found: SlotRef { word, ..seen.found }, ..*seen };
            self.recount(renewed, ticks, left, pinned);
        }
        true
    }

    /// Puts a lease into a phase that lasts for `ticks`, and returns its word. Returns `None` if the caller must search
    /// again.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn set_deadline(
        &self,
        seen: &Seen<'_, K>,
        ticks: u64,
        phase: Phase,
        pinned: &Pinned,
    ) -> Option<Word> {
        let SlotRef { page, slot, word, .. } = seen.found;
        let max_term = self.engine.limits.max_term;
        // The last valid tick. For a far deadline, that on which the sweeper next checks it. A page's time is never 0.
        let last = seen.time + ticks.min(max_term) - 1;
        if last > DEADLINE_MAX {
            // The page's base is too old for this deadline.
            self.engine.replace(seen.hash, page, pinned);
            return None;
        }
        let next = match phase {
            Phase::Session if ticks <= max_term => word.session().bound(last),
            Phase::Session => word.session().far(seen.now.saturating_add(ticks)),
            Phase::Creating => word.session().creating(last),
        };
        let is_set =
            if next == word { seen.is_current() } else { slot.transition(word, next).is_ok() };
        if !is_set {
            return None;
        }
        // The deadline may be earlier than the one that the sweeper knows.
        self.engine.schedule_expiration(page, last);
        Some(next)
    }

    /// Counts a deadline that was just set from now instead, if the thread was preempted since it read the clock.
    ///
    /// `patience` is for how many ticks after that reading the lease would have lasted without the new deadline.
    #[inline(always)]
    fn recount(&self, set: Seen<'_, K>, ticks: u64, patience: u64, pinned: &Pinned) {
        let now = self.engine.clock.now();
        let elapsed = now.saturating_sub(set.now);
        if elapsed > self.engine.time.interval_ticks && elapsed < patience {
            self.set_deadline_again(&Seen::new(set.hash, set.found, now), ticks, pinned);
        }
    }

    #[cold]
    #[inline(never)]
    fn set_deadline_again(&self, seen: &Seen<'_, K>, ticks: u64, pinned: &Pinned) {
        let phase = if seen.is_session() { Phase::Session } else { Phase::Creating };
        // If this fails, another call has acted on the deadline, which then stands.
        self.set_deadline(seen, ticks, phase, pinned);
    }
}

/// What a lease with a value is.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Phase {
    /// An `upsert` is creating the value.
    Creating,
    Session,
}

// ---- ending ----------------------------------------------------------------------------------------

/// Returns the counter of the sessions that a caller has ended.
#[inline(always)]
fn counter_of(cause: Cause) -> Counter {
    if cause == Cause::Released { Counter::Release } else { Counter::Revocation }
}

impl<K: Key, S: BuildHasher, C: Clock> SessionTable<K, S, C> {
    /// Ends a lease that has a value and is still valid, as [`try_end`](Self::try_end) does. Returns whether it did.
    pub(crate) fn end(&self, lease: Known, cause: Cause, ended: &dyn Fn()) -> bool {
        let pinned = self.engine.pin();
        while let Ok(seen) = self.find(lease, Wanted::Value, &pinned) {
            if self.try_end(&seen, cause, &pinned, ended) {
                return true;
            }
        }
        false
    }

    /// Ends a lease that was just found, and frees its room. Returns `false` if the caller must search again.
    ///
    /// It calls `ended` right after the CAS, before any code of a key or a waker runs.
    pub(crate) fn try_end(
        &self,
        seen: &Seen<'_, K>,
        cause: Cause,
        pinned: &Pinned,
        ended: &dyn Fn(),
    ) -> bool {
        let ended = || {
            self.room.release();
            ended();
            if seen.is_session() {
                self.engine.stripes.add(counter_of(cause), 1);
            }
            self.schedule_eviction(seen);
        };
        self.vacate(self.engine.shard(seen.hash), seen.found, seen.now, cause, pinned, ended)
    }

    /// Has the sweeper evict the key of a session that was just removed. Its deadline may be days away, or never come.
    #[inline(always)]
    fn schedule_eviction(&self, removed: &Seen<'_, K>) {
        let retained_until = removed.time + 2 * self.engine.limits.retention;
        self.engine.schedule_expiration(removed.found.page, retained_until);
    }

    /// Takes a step to end a lease that is overdue at `now`. The caller searches again.
    fn expire(&self, shard: &Shard<K>, found: SlotRef<'_, K>, now: u64, pinned: &Pinned) {
        let SlotRef { page, slot, word, .. } = found;
        let time = page.time(now);
        if !word.is_far() {
            let count = || {
                if word.has_value() {
                    self.engine.stripes.add(Counter::Expiration, 1);
                    self.engine.stripes.measure(Measure::ExpirationDelay, || time - word.tick());
                }
            };
            // The sink frees the room.
            self.vacate(shard, found, now, Cause::Expired, pinned, count);
        } else if time > DEADLINE_MAX {
            // The deadline is out of the page's range.
            shard.replace_page(page, &self.engine.ctx(now, pinned));
        } else {
            // The next step finds an ordinary overdue session.
            _ = slot.transition(word, word.session().lapsed(time, now));
        }
    }

    /// Ends a lease, and hands its key to the first waiter. Returns `false` if the word has changed.
    fn vacate(
        &self,
        shard: &Shard<K>,
        found: SlotRef<'_, K>,
        now: u64,
        cause: Cause,
        pinned: &Pinned,
        ended: impl FnOnce(),
    ) -> bool {
        let SlotRef { page, slot, index, word } = found;
        let ctx = self.engine.ctx(now, pinned);
        if word.is_waited() {
            let _change = self.room.change();
            let handed_over = shard.hand_over(&found, HandOverFrom::Lease(cause), &ctx);
            let Ok(mut handed_over) = handed_over else { return false };
            ended();
            handed_over.emit(&ctx);
            return true;
        }
        // Before the CAS, as cloning the key may panic.
        let report = ctx.report(page, index, word, EndCause::of(cause));
        let _change = self.room.change();
        if slot.transition(word, word.session().ended(page.time(now), cause)).is_err() {
            return false;
        }
        ended();
        if let Some(report) = report {
            self.engine.events.emit(report, now, pinned);
        }
        true
    }
}
