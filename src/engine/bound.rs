//! Leases that are bound to a value: the table's side of [`Sessions`](crate::Sessions).
//!
//! A session starts in two steps. Its inserter first gets an ordinary lease for the holder [`OPENING`], by a grant or a
//! hand-over. It then stores the value, puts the value's id into the slot's holder field, and [binds](Engine::bind) the
//! lease with one CAS. That CAS is the moment at which the session exists:
//!
//! ```text
//!           grant                bind                 remove, revoke, expire
//!  Vacant ────────▶ Held ─────────────────▶ Bound ⇄ Far ─────────────────────▶ Vacant, or the next waiter's Held
//!                    │                        renew
//!                    └──▶ ends unbound: the inserter still owns the value
//! ```
//!
//! So the word says who owns the value. Exactly one CAS ends a bound lease, and the thread that wins it takes the value.
//! An expiry reaches the table's [sink](crate::events::hub::Hub::set_sink), whichever thread finds it.
//!
//! An operation that finds a lease past its deadline ends it before it says so. Otherwise a renewal that read the clock
//! earlier could revive a session that a caller has seen expired.
//!
//! Every operation here is pinned, and such a table has no other callers. It therefore does not need invariant P2 across
//! the lives of a page, and its pages never wear out.

use core::hash::BuildHasher;

use crate::clock::Clock;
use crate::engine::by_key::{Known, Locate};
use crate::engine::hand_over::HandOverFrom;
use crate::engine::state::Engine;
use crate::events::ended::EndCause;
use crate::id::{HolderId, Token};
use crate::store::hash::Hash;
use crate::store::key::Key;
use crate::store::measures::Measure;
use crate::store::slot::{self, Slot};
use crate::store::slot_ref::SlotRef;
use crate::store::stripes::Counter;
use crate::store::word::{Cause, DEADLINE_MAX, State};
use crate::sync::pin::Pinned;

/// The holder of a lease that is not bound yet.
pub(crate) const OPENING: HolderId = HolderId::from_bits(1).unwrap();

/// Which lease of a key an operation is for.
#[derive(Clone, Copy)]
pub(crate) enum Wanted {
    Any,
    /// The one with this token. No lease has the token 0.
    Token(u64),
}

/// Why an operation found no lease to act on. Times are ticks until the key is free, or `u64::MAX` for never.
#[derive(Clone, Copy)]
pub(crate) enum NotBound {
    Absent,
    /// The wanted lease was the key's last one, and expired within the retention.
    Expired,
    /// The key has a bound lease with another token.
    Other(u64),
    /// The key has a lease that is not bound yet.
    Opening(u64),
}

/// A bound lease that was valid at `now`.
pub(crate) struct Live<'g, K> {
    found: SlotRef<'g, K>,
    now: u64,
    /// The ticks until it expires, or `u64::MAX` for never.
    pub(crate) left: u64,
}

impl<K> Live<'_, K> {
    pub(crate) fn token(&self) -> Token {
        slot::token(self.found.slot.identity(), self.found.word.stamp())
    }

    /// Returns the id of the value. `None` means that the lease has ended since.
    pub(crate) fn value_id(&self) -> Option<HolderId> {
        self.found.slot.holder_of(self.found.word.stamp())
    }

    /// Returns `false` if the lease may have ended since it was found.
    pub(crate) fn is_current(&self) -> bool {
        let word = self.found.slot.word();
        word.is_bound() && !word.is_frozen() && word.stamp() == self.found.word.stamp()
    }
}

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Finds a valid bound lease. Ends the key's lease if that has expired.
    #[inline(always)]
    pub(crate) fn find_bound<'g>(
        &'g self,
        at: impl Locate<K>,
        wanted: Wanted,
        pinned: &'g Pinned,
    ) -> Result<Live<'g, K>, NotBound> {
        // A caller that has the token runs after the binding, so it may read the clock during the slot's cache miss.
        // Other keys than integers may take long to compare.
        let is_early = matches!(wanted, Wanted::Token(_)) && Slot::<K>::can_peek();
        loop {
            let early = is_early.then(|| self.clock.now());
            let found = self.find_slot(at, pinned).ok_or(NotBound::Absent)?;
            let now = early.unwrap_or_else(|| self.clock.now());
            let live = Live { found, now, left: found.word.ticks_left(found.page.time(now), now) };
            let is_wanted = match wanted {
                Wanted::Any => true,
                Wanted::Token(token) => token == live.token().get(),
            };
            if live.left > 0 && is_wanted && found.word.is_bound() {
                return Ok(live);
            }
            self.explain_or_expire(at.hash(), &live, is_wanted, pinned)?;
        }
    }

    /// Returns why a slot does not have the wanted lease. If its lease has expired, takes a step to end that instead,
    /// and the caller searches again.
    #[cold]
    fn explain_or_expire(
        &self,
        hash: Hash,
        &Live { found, now, left }: &Live<'_, K>,
        is_wanted: bool,
        pinned: &Pinned,
    ) -> Result<(), NotBound> {
        let SlotRef { page, slot, word, .. } = found;
        let time = page.time(now);
        match word.state() {
            State::Vacant => {
                // Older ones count as absent whether or not a sweep has evicted them yet.
                let is_recent = time.saturating_sub(word.tick()) <= self.limits.retention;
                let has_expired = is_wanted && is_recent && word.cause() == Cause::Expired;
                return Err(if has_expired { NotBound::Expired } else { NotBound::Absent });
            }
            State::Bound | State::Far if left > 0 => return Err(NotBound::Other(left)),
            _ if left > 0 => return Err(NotBound::Opening(left)),
            State::Far if time > DEADLINE_MAX => self.replace(hash, page, pinned),
            State::Far => _ = slot.transition(word, word.lapsed(time, now)),
            _ => {
                let measure =
                    || self.stripes.measure(Measure::ExpirationDelay, || time - word.tick());
                self.end_found(hash, (found, now), Cause::Expired, pinned, &measure);
            }
        }
        Ok(())
    }

    /// Binds a lease of [`OPENING`] to a value for `ticks` from now. Returns `false` if the lease has ended.
    #[inline]
    pub(crate) fn bind(&self, lease: Known, value_id: HolderId, ticks: u64) -> bool {
        let pinned = self.pin();
        // The lease may be past its deadline. As long as no thread has ended it, nobody has acted on that.
        while let Some(found) = self.find_slot(lease, &pinned).filter(|it| it.word.is_leased()) {
            found.slot.replace_holder(found.word.stamp(), OPENING, value_id);
            if self.set_deadline(lease.hash, (found, self.clock.now()), ticks, &pinned) {
                return true;
            }
        }
        false
    }

    /// Sets the deadline of a bound lease to `ticks` from now.
    #[inline(always)]
    pub(crate) fn renew_bound(
        &self,
        at: impl Locate<K>,
        wanted: Wanted,
        ticks: u64,
    ) -> Result<(), NotBound> {
        let pinned = self.pin();
        loop {
            let live = self.find_bound(at, wanted, &pinned);
            let live = live.inspect_err(|_| self.stripes.add(Counter::Stale, 1))?;
            if self.set_deadline(at.hash(), (live.found, live.now), ticks, &pinned) {
                self.stripes.add(Counter::Renewal, 1);
                return Ok(());
            }
        }
    }

    /// Makes a lease a bound one that expires `ticks` after `now`. Returns `false` if the caller must search again.
    #[inline(always)]
    fn set_deadline(
        &self,
        hash: Hash,
        (SlotRef { page, slot, word, .. }, now): (SlotRef<'_, K>, u64),
        ticks: u64,
        pinned: &Pinned,
    ) -> bool {
        // The last valid tick. For a far deadline, that on which the sweeper next checks it. A page's time is never 0.
        let last = page.time(now) + ticks.min(self.limits.max_term) - 1;
        if last > DEADLINE_MAX {
            // The page's base is too old for this deadline.
            self.replace(hash, page, pinned);
            return false;
        }
        let is_near = ticks <= self.limits.max_term;
        let next = if is_near { word.bound(last) } else { word.far(now.saturating_add(ticks)) };
        let is_set = next == word || slot.transition(word, next).is_ok();
        if is_set {
            // The deadline may be earlier than the one that the sweeper knows.
            self.schedule_expiration(page, last);
        }
        is_set
    }

    /// Ends a bound lease that is still valid, and returns whether it did. Calls `ended` right after the CAS, before any
    /// code of a key or a waker runs.
    pub(crate) fn end_bound(&self, lease: Known, cause: Cause, ended: &dyn Fn()) -> bool {
        let pinned = self.pin();
        while let Ok(live) = self.find_bound(lease, Wanted::Any, &pinned) {
            if self.end_found(lease.hash, (live.found, live.now), cause, &pinned, ended) {
                return true;
            }
        }
        false
    }

    /// Releases a lease that its inserter has not bound.
    #[cold]
    pub(crate) fn end_opening(&self, lease: Known) {
        let pinned = self.pin();
        while let Some(found) = self.find_slot(lease, &pinned).filter(|it| it.word.is_leased()) {
            self.end_found(lease.hash, (found, self.clock.now()), Cause::Released, &pinned, &|| ());
        }
    }

    /// Ends a lease, and hands its key to the first waiter. Returns `false` if the word has changed.
    #[inline]
    fn end_found(
        &self,
        hash: Hash,
        (found, now): (SlotRef<'_, K>, u64),
        cause: Cause,
        pinned: &Pinned,
        ended: &dyn Fn(),
    ) -> bool {
        let SlotRef { page, slot, index, word } = found;
        let ctx = self.ctx(now, pinned);
        let counter = match cause {
            Cause::Released => Counter::Release,
            Cause::Expired => Counter::Expiration,
            Cause::Revoked | Cause::Taken => Counter::Revocation,
        };
        if word.is_waited() {
            let handed_over = self.shard(hash).hand_over(&found, HandOverFrom::Lease(cause), &ctx);
            let Ok(mut handed_over) = handed_over else { return false };
            self.stripes.add(counter, 1);
            ended();
            handed_over.emit(&ctx);
            return true;
        }
        // Before the CAS, as cloning the key may panic.
        let report = ctx.report(page, index, word, EndCause::of(cause));
        if slot.transition(word, word.vacated(page.time(now).min(word.tick()), cause)).is_err() {
            return false;
        }
        self.stripes.add(counter, 1);
        ended();
        if let Some(report) = report {
            self.events.emit(report, now, pinned);
        }
        true
    }

    /// Counts the valid bound leases.
    pub(crate) fn count_bound(&self) -> usize {
        let now = self.clock.now();
        self.count(|word, time| word.is_bound() && word.ticks_left(time, now) > 0)
    }
}
