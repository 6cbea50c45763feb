//! Starting a session without waiting: `try_insert`, `upsert`, and the last step of a waiting insert.

use core::borrow::Borrow;
use core::mem;

use super::clock::SessionClock;
use super::error::TryInsertError;
use super::loan::{Borrowed, Loan};
use super::shared::Shared;
use super::values::{Cell, Values};
use crate::counters::stripes::Counter;
use crate::id::Token;
use crate::key::Key;
use crate::key::hasher::DefaultHashBuilder;
use crate::key::into_key::IntoKey;
use crate::sync::panics;
use crate::table::engine::find::Known;
use crate::table::engine::sessions::claim::{self, NotClaimed};
use crate::table::engine::sessions::short_wait::ShortWait;
use crate::table::engine::sessions::{NotBound, Phase, Wanted};
use crate::table::store::hash::Hash;

type Claim<'g, K> = claim::Claim<'g, K, DefaultHashBuilder, SessionClock>;

/// Why a session was not started. The caller still has its value.
#[derive(Clone, Copy)]
pub(super) enum Rejected {
    /// The key has a lease for so many ticks.
    Held(u64),
    Full,
    Crowded,
}

/// A cell that no lease owns yet. Dropping it frees the cell, and returns its value to the inserter.
struct Unbound<'a, V> {
    values: &'a Values<V>,
    cell: Cell<'a, V>,
    origin: &'a mut Option<V>,
}

impl<'a, V> Unbound<'a, V> {
    #[inline(always)]
    fn new(values: &'a Values<V>, origin: &'a mut Option<V>) -> Self {
        let cell = values.allocate();
        // SAFETY: this thread owns the new cell. It is empty, so nothing is leaked.
        mem::forget(mem::replace(unsafe { cell.value() }, origin.take()));
        Self { values, cell, origin }
    }
}

impl<V> Drop for Unbound<'_, V> {
    #[cold]
    fn drop(&mut self) {
        // SAFETY: other threads borrow a cell only through a bound lease, so this thread still owns it.
        *self.origin = unsafe { self.values.free(self.cell.id) };
    }
}

/// Starts a session if its key is free, and takes the value for it.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(super) fn try_start<K: Key, V: Send + 'static>(
    shared: &Shared<K, V>,
    hash: Hash,
    key: &K,
    value: &mut Option<V>,
    ticks: u64,
) -> Result<Token, Rejected> {
    shared.outbox.published.yield_if_behind();
    let mut wait = ShortWait::default();
    loop {
        let pinned = shared.table.engine.pin();
        match shared.table.claim(hash, key, ticks, &pinned) {
            Ok(claim) => {
                if let Some(token) = bind(shared, claim, value, ticks) {
                    return Ok(token);
                }
                continue;
            }
            Err(NotClaimed::Crowded) => return Err(Rejected::Crowded),
            Err(NotClaimed::Busy) => {}
        }
        drop(pinned);
        explain(shared, hash, key, &mut wait)?;
    }
}

/// Starts the session of a waiting insert whose turn has come. Returns `None` if it has lost its reservation.
pub(super) fn start_reserved<K: Key, V: Send + 'static>(
    shared: &Shared<K, V>,
    lease: Known,
    value: &mut Option<V>,
    ticks: u64,
) -> Option<Result<Token, Rejected>> {
    let table = &shared.table;
    let pinned = table.engine.pin();
    let mut claim = table.resume(lease, &pinned)?;
    let mut wait = ShortWait::default();
    while !claim.reserve_room() {
        if table.room.full().is_some_and(|before| table.is_full_since(before, &mut wait)) {
            return Some(Err(Rejected::Full));
        }
    }
    bind(shared, claim, value, ticks).map(Ok)
}

/// Moves the value into a cell, and starts the session. Returns `None`, and keeps the value, if the claim has ended.
#[cfg_attr(not(debug_assertions), inline(always))]
fn bind<K: Key, V: Send + 'static>(
    shared: &Shared<K, V>,
    claim: Claim<'_, K>,
    value: &mut Option<V>,
    ticks: u64,
) -> Option<Token> {
    let token = claim.token();
    let unbound = Unbound::new(&shared.outbox.values, value);
    unbound.cell.state().offer(token);
    let started = claim.bind(unbound.cell.id, ticks, Phase::Session)?;
    mem::forget(unbound);
    started.finish();
    Some(token)
}

/// Returns why a key could not be claimed. Returns `Ok` if the reason has gone, and the caller tries again.
#[inline(never)]
fn explain<K, V, Q>(
    shared: &Shared<K, V>,
    hash: Hash,
    key: &Q,
    wait: &mut ShortWait,
) -> Result<(), Rejected>
where
    K: Key + Borrow<Q>,
    V: Send + 'static,
    Q: Eq + ?Sized,
{
    let table = &shared.table;
    let before = table.room.full();
    // This also ends the key's lease if that has expired.
    match table.ticks_left((hash, key), Wanted::Session) {
        Ok(left) | Err(NotBound::Reserved(left)) => Err(Rejected::Held(left)),
        Err(_) if before.is_some_and(|it| table.is_full_since(it, wait)) => Err(Rejected::Full),
        Err(_) => Ok(()),
    }
}

/// Counts a rejection, and makes its error.
#[cold]
pub(super) fn reject<K: Key, V: Send + 'static, T>(
    shared: &Shared<K, V>,
    why: Rejected,
    value: T,
) -> TryInsertError<T> {
    shared.table.engine.stripes.add(Counter::Refusal, 1);
    match why {
        Rejected::Held(left) => TryInsertError::Held { value, remaining: shared.duration(left) },
        Rejected::Full => TryInsertError::Full { value },
        Rejected::Crowded => TryInsertError::Crowded { value },
    }
}

/// The turn of an `upsert`. Dropping it acts on what the closure has left, also if that panics.
pub(super) struct Upsert<'a, K: Key, V: Send + 'static> {
    shared: &'a Shared<K, V>,
    pub(super) loan: Loan<'a, K, V>,
    phase: Phase,
    /// The deadline of a new session, if its lease cannot have it yet.
    far: Option<u64>,
}

impl<'a, K: Key, V: Send + 'static> Upsert<'a, K, V> {
    /// Makes the turn of a session that was just renewed.
    #[inline(always)]
    pub(super) fn of_session(shared: &'a Shared<K, V>, borrowed: Borrowed<'a, V>) -> Self {
        Self { shared, loan: Loan::new(&shared.outbox, borrowed), phase: Phase::Session, far: None }
    }

    /// Renews a key's session and borrows its value, or reserves the key with an empty cell.
    #[inline(never)]
    pub(super) fn begin<Q>(
        shared: &'a Shared<K, V>,
        at: (Hash, &Q),
        ticks: u64,
    ) -> Result<Self, Rejected>
    where
        K: Borrow<Q>,
        Q: core::hash::Hash + Eq + ?Sized,
        for<'k> &'k Q: IntoKey<K>,
    {
        let table = &shared.table;
        let mut for_binding = ShortWait::default();
        let mut for_room = ShortWait::default();
        loop {
            let renewed = shared
                .borrow(at, Wanted::Value, |seen, _, pinned| table.try_renew(seen, ticks, pinned));
            match renewed {
                Ok(loan) => return Ok(Self { shared, loan, phase: Phase::Session, far: None }),
                // A waiting insert has its turn, and may need this very thread to be polled.
                Err(NotBound::Reserved(left)) if table.is_reserved_for_waiter(at) => {
                    return Err(Rejected::Held(left));
                }
                // Any other inserter is a few instructions from its binding, and then there is a turn to wait for.
                Err(NotBound::Reserved(_)) => for_binding.pause(),
                Err(_) => {
                    if let Some(created) = Self::create(shared, at, ticks, &mut for_room)? {
                        return Ok(created);
                    }
                }
            }
        }
    }

    /// Handles a miss. Returns `None` if the caller must look for a session again.
    #[inline(never)]
    fn create<Q>(
        shared: &'a Shared<K, V>,
        (hash, key): (Hash, &Q),
        ticks: u64,
        wait: &mut ShortWait,
    ) -> Result<Option<Self>, Rejected>
    where
        K: Borrow<Q>,
        Q: core::hash::Hash + Eq + ?Sized,
        for<'k> &'k Q: IntoKey<K>,
    {
        let table = &shared.table;
        shared.ensure_sweeper();
        shared.outbox.published.yield_if_behind();
        // 1. Reserve the key, with room for its session.
        let pinned = table.engine.pin();
        let claim = match table.claim(hash, key, ticks, &pinned) {
            Ok(claim) => claim,
            Err(NotClaimed::Crowded) => return Err(Rejected::Crowded),
            Err(NotClaimed::Busy) => {
                return match explain(shared, hash, key, wait) {
                    Ok(()) | Err(Rejected::Held(_)) => Ok(None),
                    Err(why) => Err(why),
                };
            }
        };
        // 2. Bind an empty cell that this thread has borrowed. From here on, other calls wait for the value.
        let mut nothing = None;
        let unbound = Unbound::new(&shared.outbox.values, &mut nothing);
        let id = unbound.cell.id;
        unbound.cell.state().offer_borrowed();
        let Some(started) = claim.bind(id, ticks, Phase::Creating) else { return Ok(None) };
        mem::forget(unbound);
        // 3. Make the turn before the clock is read again, so that a panic ends the lease.
        let outbox = &shared.outbox;
        // SAFETY: the cell is this function's, and was offered as borrowed by this thread.
        let borrowed = unsafe { Borrowed::new_unchecked(outbox.values.cell(id), started.lease()) };
        let loan = Loan::new(outbox, borrowed);
        let upsert = Self { shared, loan, phase: Phase::Creating, far: started.far_deadline() };
        started.finish();
        Ok(Some(upsert))
    }

    #[inline(never)]
    fn settle(&mut self) {
        panics::in_drop(|| {
            let has_left_nothing = self.shared.settle_loan(&mut self.loan, self.far);
            // A lease that has expired under the closure counts as an expiration, and so as a grant too.
            if self.phase == Phase::Creating && !has_left_nothing {
                self.shared.table.engine.stripes.add(Counter::Grant, 1);
            }
        });
    }
}

impl<K: Key, V: Send + 'static> Drop for Upsert<'_, K, V> {
    #[inline(always)]
    fn drop(&mut self) {
        if self.phase == Phase::Creating || self.loan.value().is_none() {
            self.settle();
        }
    }
}
