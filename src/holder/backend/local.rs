//! The backend for in-process leases: the lease table itself.

use core::hash::BuildHasher;
use core::mem::MaybeUninit;
use core::task::Waker;
use core::time::Duration;
use std::io;

use super::{AnyTable, BaseTable, QueuePlace, RenewalTimer, Request, Turn, acquire_error};
use crate::clock::{Clock, TickRate};
use crate::engine::first_try::FirstTry;
use crate::engine::inspect::{LeaseInfo, Revoke};
use crate::engine::state::Engine;
use crate::engine::wait::GrantedOrQueued;
use crate::error::{Lost as TableLost, RenewError, TryAcquireError};
#[cfg(feature = "tracing")]
use crate::events::ended::{Causes, EndCause};
#[cfg(feature = "tracing")]
use crate::events::subscription::Subscription;
use crate::holder::error::AcquireError;
use crate::holder::time::renewal_thread::{self};
use crate::id::{HolderId, Token};
use crate::monitor::stats::Stats;
use crate::monitor::waiting::{Circle, Waiting};
use crate::store::handle::Handle;
use crate::store::handle::Valid;
use crate::store::hash::Hash;
use crate::store::key::Key;
use crate::store::stripes::Counter;
use crate::sync::std_arc::Arc;
use crate::table::lease_table::LeaseTable;
use crate::waiting::queues::Ticket;
use crate::waiting::timers::Timer;
use crate::waiting::waiters::NotGranted;

/// Returns a table without its hasher and clock in the type, and has it measure how long things take.
pub(crate) fn of<K: Key, S, C>(table: &LeaseTable<K, S, C>) -> Arc<dyn AnyTable<K>>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    let engine = table.engine();
    engine.stripes.start_measuring(engine.rate);
    engine.clone()
}

impl<K: Key, S, C> AnyTable<K> for Engine<K, S, C>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    fn base(&self) -> &dyn BaseTable<K> {
        self
    }

    fn start_sweeper(self: Arc<Self>) -> io::Result<()> {
        self.ensure_sweeper()
    }

    fn first_try(
        &self,
        key: &K,
        id: HolderId,
        ticks: u64,
        cell: &mut MaybeUninit<Handle<K>>,
    ) -> FirstTry {
        Engine::first_try(self, key, id, ticks, cell)
    }

    fn try_acquire(
        &self,
        key: &K,
        id: HolderId,
        term: Duration,
    ) -> Result<Handle<K>, TryAcquireError> {
        self.acquire(key, id, term, |handle| handle)
    }

    fn ask(&self, request: Request<'_, K>, waker: &Waker) -> Result<Turn<K>, AcquireError> {
        let Request { key, id, term, .. } = request;
        self.may_wait()?;
        let ticks = self.term_ticks(term).map_err(acquire_error)?;
        let hash = Hash::of(&self.hasher, key);
        let begun = self.grant_or_queue(hash, (id, ticks), key, waker);
        Ok(match begun.map_err(acquire_error)? {
            GrantedOrQueued::Granted(handle) => Turn::Granted(handle),
            GrantedOrQueued::Queued(ticket) => Turn::Waits(QueuePlace::Queue { hash, ticket }),
        })
    }

    fn turn(&self, place: QueuePlace, waker: &Waker) -> Result<Turn<K>, AcquireError> {
        let (hash, ticket) = place.in_queue();
        match self.poll_outcome(hash, ticket, waker) {
            Ok(handle) => Ok(Turn::Granted(handle)),
            Err(NotGranted::Waiting) => Ok(Turn::Waits(place)),
            Err(NotGranted::AskAgain) => Ok(Turn::Again),
            Err(NotGranted::Closed) => Err(AcquireError::Closed),
        }
    }

    fn leave(&self, place: QueuePlace) -> Option<Handle<K>> {
        let (hash, ticket) = place.in_queue();
        Engine::leave(self, hash, ticket).ok()
    }

    #[inline]
    fn valid_for(&self, lease: &Handle<K>) -> u64 {
        self.check_fast(lease).map_or(0, |valid| valid.remaining)
    }

    #[inline]
    fn renewable_for(&self, lease: &Handle<K>) -> u64 {
        match self.check_fast(lease) {
            Some(Valid { remaining, closing: false }) => remaining,
            _ => 0,
        }
    }

    fn excludes_for(&self, lease: &Handle<K>) -> u64 {
        Engine::excludes_for(self, lease.id())
    }

    fn check(&self, lease: &Handle<K>, ahead: u64) -> Result<Valid, TableLost> {
        self.check_ahead(lease.id(), Some(lease), ahead)
    }

    fn renew(&self, lease: &Handle<K>, term: Duration, ahead: u64) -> Result<(), RenewError> {
        let ticks = self.renewal_ticks_at_most(term)?;
        self.renew_ahead(lease.id(), ticks, Some(lease), ahead)
    }

    fn extend_for_grace(&self, lease: &Handle<K>, term: Duration, ahead: u64) {
        let until = self.clock.now().saturating_add(self.rate.ticks_floor(term));
        let _ = self.renew_until(lease.id(), until, Some(lease), ahead);
    }

    fn release(&self, lease: &Handle<K>) {
        // Lost already: then there is nothing to release.
        let _ = Engine::release(self, lease);
    }

    fn stats(&self) -> Stats {
        self.read_stats()
    }

    fn close(&self) {
        Engine::close(self);
    }
}

impl<K: Key, S, C> BaseTable<K> for Engine<K, S, C>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    fn now(&self) -> u64 {
        self.clock.now()
    }

    fn rate(&self) -> TickRate {
        self.rate
    }

    fn is_swept(&self) -> bool {
        self.sweeper_thread.is_started()
    }

    fn is_closed(&self) -> bool {
        Engine::is_closed(self)
    }

    fn term_ticks(&self, term: Duration) -> Result<u64, TryAcquireError> {
        Engine::term_ticks(self, term)
    }

    fn now_if_granting(&self, term: u64) -> Option<u64> {
        (self.passes_gate(term) && self.is_swept()).then(|| self.clock.now())
    }

    #[inline]
    fn may_wait(&self) -> Result<(), AcquireError> {
        // The thread that calls the listener is the one that hands expired leases over.
        if self.events.is_calling() {
            return Err(AcquireError::Failed(
                "a listener cannot wait for a lease of its own table: use `if_free`, or wait in another thread".into(),
            ));
        }
        Ok(())
    }

    fn inspect(&self, key: &K) -> Option<LeaseInfo> {
        Engine::inspect(self, key)
    }

    fn reacquire(
        &self,
        key: &K,
        former: HolderId,
        id: HolderId,
        term: Duration,
    ) -> Result<Handle<K>, TryAcquireError> {
        Engine::reacquire(self, Hash::of(&self.hasher, key), key, former, id, term)
    }

    fn revoke(&self, key: &K, token: Token, grace: Duration) -> Option<LeaseInfo> {
        self.revoke_if(key, Revoke::After(grace), |found| found.token == token).ok()
    }

    fn count_refusal(&self) {
        self.stripes.add(Counter::Refusal, 1);
    }

    fn dismiss(&self, hash: Hash, ticket: Ticket) -> (Option<Handle<K>>, Option<Waker>) {
        let (outcome, waker) = self.shard(hash).queues.lock().remove(ticket);
        (outcome.ok(), waker)
    }

    fn waiting(&self) -> Vec<Waiting<K>> {
        Engine::waiting(self)
    }

    fn circles(&self, main_id: &dyn Fn(HolderId) -> HolderId) -> Vec<Circle<K>> {
        Engine::circles(self, main_id)
    }

    #[cfg(feature = "tracing")]
    fn expirations(&self) -> Option<Subscription<K>> {
        // Each report is received at once, by the thread that makes it.
        Some(self.events.subscribe_to(Causes::of(EndCause::Expired), 1_000).0)
    }

    fn wake_at(&self, tick: u64, waker: Waker) -> Timer {
        self.timers.set(tick, waker)
    }

    fn forget(&self, timer: Timer) {
        self.timers.clear(timer);
    }

    fn renew_after(&self, ticks: u64, waker: Waker) -> RenewalTimer {
        if !self.sweeper_thread.is_by_hand() {
            if let Some(timer) = renewal_thread::set(self.rate.duration_floor(ticks), &waker) {
                return RenewalTimer::ByThread(timer);
            }
        }
        RenewalTimer::BySweep(self.timers.set(self.clock.now().saturating_add(ticks), waker))
    }

    fn cancel_renewal(&self, renewal: RenewalTimer) {
        match renewal {
            RenewalTimer::BySweep(timer) => self.timers.clear(timer),
            RenewalTimer::ByThread(timer) => renewal_thread::cancel(timer),
        }
    }
}
