//! Leases on resources that nothing else can want, such as the items of a queue, which offers each of them to one
//! worker at a time.
//!
//! Such a lease excludes no other request, so it needs no place in the table where another request would find it. Its
//! state is a number in its own handle: its deadline, or how it ended. A grant searches for no key, and millions of
//! keys that never come again leave nothing behind.
//!
//! The caller sees to it that a resource is granted again only when [`excludes_for`](AnyTable::excludes_for) has
//! returned 0 for the lease before. From then on that lease cannot be renewed.

use core::hash::BuildHasher;
use core::task::Waker;
use core::time::Duration;
use std::io;

use super::{AnyTable, BaseTable, QueuePlace, Request, Turn};
use crate::clock::Clock;
use crate::engine::state::Engine;
use crate::error::{Lost as TableLost, RenewError, TryAcquireError};
use crate::holder::error::{AcquireError, Cause};
use crate::holder::state::LeasesState;
use crate::id::HolderId;
use crate::monitor::stats::Stats;
use crate::store::handle::{Handle, Valid};
use crate::store::key::Key;
use crate::sync::atomic::Ordering;
use crate::sync::std_arc::Arc;
use crate::table::lease_table::LeaseTable;

/// A table for leases that nothing else can want.
struct Unshared<K, S, C> {
    /// Has the clock, the timers and the thread. These leases are not in it.
    table: Arc<Engine<K, S, C>>,
    /// The tick from which deadlines count. So they leave room for a bit, wherever the clock begins.
    origin: u64,
    /// Why a lease has ended when its deadline has passed.
    expiry: Cause,
}

/// Returns the state of `Leases` for resources that nothing else can want, with the clock and the thread of a table.
pub(crate) fn leases_state<K: Key, S, C>(table: &LeaseTable<K, S, C>) -> Arc<LeasesState<K>>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    let table = table.engine().clone();
    let origin = table.clock.now();
    LeasesState::new(Arc::new(Unshared { table, origin, expiry: Cause::Expired }))
}

/// Returns a table for the shadows of other processes' leases. They expire only if the grantor cannot be reached.
pub(super) fn shadows<K: Key, S, C>(
    table: Arc<Engine<K, S, C>>,
    origin: u64,
) -> Arc<dyn AnyTable<K>>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    Arc::new(Unshared { table, origin, expiry: Cause::Unreachable })
}

/// Returns the state of a shadow that ends so many ticks after its table's origin. Unlike a grant, this cannot fail.
pub(crate) fn shadow_state(ticks: u64) -> u64 {
    Deadline::at(ticks.min(TIME_MAX)).0
}

/// The state of a lease: its deadline, above two bits. A lease that was found expired keeps its resource until the
/// deadline, or until its worker gives it up.
#[derive(Clone, Copy, PartialEq)]
struct Deadline(u64);

const EXPIRED: u64 = 1;
/// The lease is being revoked, and cannot be renewed.
const CLOSING: u64 = 2;
const TIME_SHIFT: u32 = 2;
/// A clock that is later stands still, in deadlines. So a term can be added.
const TIME_MAX: u64 = 1 << 60;

impl Deadline {
    const RELEASED: Self = Self(0);

    fn at(time: u64) -> Self {
        Self(time << TIME_SHIFT)
    }

    fn time(self) -> u64 {
        self.0 >> TIME_SHIFT
    }

    fn is_expired(self) -> bool {
        self.0 & EXPIRED != 0
    }

    fn is_closing(self) -> bool {
        self.0 & CLOSING != 0
    }

    /// Returns the state of a lease.
    fn of<K>(lease: &Handle<K>) -> Self {
        // Relaxed: it releases nothing. What one worker did is found by the next one, as the caller grants the resource
        // again under a lock.
        Self(lease.unshared_state().load(Ordering::Relaxed))
    }

    /// Changes the state of a lease, if it is still this one. Returns whether it was.
    fn change<K>(self, lease: &Handle<K>, next: Self) -> bool {
        let state = lease.unshared_state();
        // Relaxed, both: as in `of`. All changes have one order, so a lease that is over stays so.
        state.compare_exchange(self.0, next.0, Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }

    /// Marks a lease as expired, if this is still its state. From then on it cannot be renewed.
    fn expire<K>(self, lease: &Handle<K>) -> bool {
        self.change(lease, Self(self.0 | EXPIRED))
    }
}

impl<K, S, C: Clock> Unshared<K, S, C> {
    /// Returns a tick of the clock as it is in deadlines.
    #[inline]
    fn time(&self, tick: u64) -> u64 {
        tick.saturating_sub(self.origin).min(TIME_MAX)
    }

    /// Returns the present time as it is in deadlines.
    #[inline]
    fn present(&self) -> u64 {
        self.time(self.table.clock.now())
    }

    /// Returns the deadline of a lease that is valid `ahead` ticks from now, and the present time. If the lease is over
    /// by then, this ends it, so that it cannot be renewed any more.
    fn valid(&self, lease: &Handle<K>, ahead: u64) -> Result<(Deadline, u64), TableLost> {
        loop {
            let (now, deadline) = (self.present(), Deadline::of(lease));
            if deadline == Deadline::RELEASED {
                return Err(TableLost::Released);
            }
            if !deadline.is_expired() && now.saturating_add(ahead) < deadline.time() {
                return Ok((deadline, now));
            }
            // If another thread has changed it, decide again.
            if deadline.is_expired() || deadline.expire(lease) {
                return Err(TableLost::Expired);
            }
        }
    }
}

impl<K: Key, S, C> AnyTable<K> for Unshared<K, S, C>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    fn base(&self) -> &dyn BaseTable<K> {
        &*self.table
    }

    fn start_sweeper(self: Arc<Self>) -> io::Result<()> {
        self.table.ensure_sweeper()
    }

    fn is_unshared(&self) -> bool {
        true
    }

    fn cause(&self, _: &Handle<K>, lost: TableLost) -> Cause {
        if lost == TableLost::Released { Cause::Released } else { self.expiry }
    }

    fn grant_unshared(&self, term: Duration, now: u64) -> Result<u64, TryAcquireError> {
        Ok(Deadline::at(self.time(now) + self.table.term_ticks(term)?).0)
    }

    fn try_acquire(
        &self,
        key: &K,
        id: HolderId,
        term: Duration,
    ) -> Result<Handle<K>, TryAcquireError> {
        self.table.try_acquire(key, id, term)
    }

    fn ask(&self, request: Request<'_, K>, waker: &Waker) -> Result<Turn<K>, AcquireError> {
        self.table.ask(request, waker)
    }

    fn turn(&self, place: QueuePlace, waker: &Waker) -> Result<Turn<K>, AcquireError> {
        self.table.turn(place, waker)
    }

    fn leave(&self, place: QueuePlace) -> Option<Handle<K>> {
        AnyTable::leave(&*self.table, place)
    }

    fn stats(&self) -> Stats {
        self.table.read_stats()
    }

    fn close(&self) {
        self.table.close();
    }

    fn valid_for(&self, lease: &Handle<K>) -> u64 {
        let deadline = Deadline::of(lease);
        if deadline.is_expired() { 0 } else { deadline.time().saturating_sub(self.present()) }
    }

    fn renewable_for(&self, lease: &Handle<K>) -> u64 {
        if Deadline::of(lease).is_closing() { 0 } else { self.valid_for(lease) }
    }

    fn excludes_for(&self, lease: &Handle<K>) -> u64 {
        loop {
            let (now, deadline) = (self.present(), Deadline::of(lease));
            // As in a table, the resource can be granted again from the tick after the deadline on.
            if deadline != Deadline::RELEASED && now <= deadline.time() {
                return deadline.time() + 1 - now;
            }
            // The caller may grant the resource again now. A renewal that began before must find that.
            if deadline == Deadline::RELEASED || deadline.is_expired() || deadline.expire(lease) {
                return 0;
            }
        }
    }

    fn check(&self, lease: &Handle<K>, ahead: u64) -> Result<Valid, TableLost> {
        let (deadline, now) = self.valid(lease, ahead)?;
        Ok(Valid { remaining: deadline.time() - now - ahead, closing: deadline.is_closing() })
    }

    fn renew(&self, lease: &Handle<K>, term: Duration, ahead: u64) -> Result<(), RenewError> {
        let ticks = self.table.renewal_ticks_at_most(term)?;
        loop {
            let (deadline, now) = self.valid(lease, ahead).map_err(RenewError::Lost)?;
            if deadline.is_closing() {
                let remaining = self.table.rate.duration_floor(deadline.time() - now - ahead);
                return Err(RenewError::Closing { remaining });
            }
            if deadline.change(lease, Deadline::at(deadline.time().max(now + ticks))) {
                return Ok(());
            }
        }
    }

    fn revoke_own(&self, lease: &Handle<K>, _key: &K, grace: Duration) -> bool {
        let grace = self.table.rate.ticks_floor(grace);
        loop {
            let Ok((deadline, now)) = self.valid(lease, 0) else { return false };
            let until = Deadline::at(deadline.time().min(now.saturating_add(grace)));
            if deadline.change(lease, Deadline(until.0 | CLOSING)) {
                return true;
            }
        }
    }

    fn release(&self, lease: &Handle<K>) {
        // Relaxed: as in `Deadline::of`. If another thread renews the lease or marks it just now, that is lost, as the
        // worker has given the lease up.
        lease.unshared_state().store(Deadline::RELEASED.0, Ordering::Relaxed);
    }
}
