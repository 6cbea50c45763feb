//! A backend that gives a pattern its own typed keys on top of a connection's text keys.
//!
//! A scope has no table. It translates keys and forwards to its parent, so the leases of all patterns on a connection
//! share one sweeper, one batch of renewals and one set of metrics. The handles that it returns are the parent's.

use core::task::Waker;
use core::time::Duration;
use std::io;

use super::{
    AnyTable, BaseTable, QueuePlace, RemoteTable, RenewalTimer, Request, ScopeHost, ScopeLink, Turn,
};
use crate::clock::TickRate;
use crate::engine::inspect::LeaseInfo;
use crate::error::{Lost as TableLost, RenewError, TryAcquireError};
#[cfg(feature = "tracing")]
use crate::events::subscription::Subscription;
use crate::holder::error::{AcquireError, Cause, RevokeError, Unreachable};
use crate::holder::reply::Reply;
use crate::holder::role::Role;
use crate::id::{HolderId, Token};
use crate::monitor::stats::Stats;
use crate::monitor::waiting::{Circle, Waiting};
use crate::store::handle::{Handle, Valid};
use crate::store::hash::Hash;
use crate::sync::std_arc::Arc;
use crate::waiting::queues::Ticket;
use crate::waiting::timers::Timer;

pub(crate) struct ScopeTable<K> {
    /// The connection's remote table or, for shadows, its [unshared](super::unshared) one.
    pub(crate) parent: Arc<dyn AnyTable<String>>,
    pub(crate) link: Arc<ScopeLink>,
    /// Returns the parent's key.
    pub(crate) text: Arc<dyn Fn(&K) -> String + Send + Sync>,
}

/// Gives a handle of the parent the scope's key type. Only [`inner`] may be used to reach its slot.
fn outer<K>(lease: Handle<String>) -> Handle<K> {
    // SAFETY: `Handle` is `repr(C)`, and its key type appears only behind a transparent thin pointer, so the layouts are
    // equal. Holders never follow that pointer: they pass the handle back to the backend that made it.
    unsafe { core::mem::transmute::<Handle<String>, Handle<K>>(lease) }
}

/// Undoes [`outer`].
fn inner<K>(lease: &Handle<K>) -> &Handle<String> {
    // SAFETY: the layouts are equal, as in `outer`. The handle was made there, or is unshared and points to no slot.
    unsafe { &*core::ptr::from_ref(lease).cast() }
}

fn outer_turn<K>(turn: Turn<String>) -> Turn<K> {
    match turn {
        Turn::Granted(lease) => Turn::Granted(outer(lease)),
        Turn::Waits(place) => Turn::Waits(place),
        Turn::Again => Turn::Again,
    }
}

impl<K> ScopeTable<K> {
    fn host(&self) -> &dyn ScopeHost<String> {
        self.parent.remote().and_then(RemoteTable::host).expect("shadows make no requests")
    }
}

/// Implements methods that take a lease by calling those of the parent.
macro_rules! forward {
    ($(fn $name:ident(lease $(, $arg:ident: $type:ty)*) $(-> $result:ty)?;)*) => {$(
        fn $name(&self, lease: &Handle<K> $(, $arg: $type)*) $(-> $result)? {
            self.parent.$name(inner(lease) $(, $arg)*)
        }
    )*};
}

impl<K> AnyTable<K> for ScopeTable<K> {
    forward! {
        fn cause(lease, lost: TableLost) -> Cause;
        fn valid_for(lease) -> u64;
        fn renewable_for(lease) -> u64;
        fn excludes_for(lease) -> u64;
        fn check(lease, ahead: u64) -> Result<Valid, TableLost>;
        fn began(lease, granted_for: u64) -> Option<u64>;
        fn renew(lease, term: Duration, ahead: u64) -> Result<(), RenewError>;
        fn extend_for_grace(lease, term: Duration, ahead: u64);
        fn release(lease);
    }

    fn base(&self) -> &dyn BaseTable<K> {
        self
    }

    fn remote(&self) -> Option<&dyn RemoteTable<K>> {
        self.parent.remote().map(|_| self as _)
    }

    fn is_unshared(&self) -> bool {
        self.parent.is_unshared()
    }

    fn start_sweeper(self: Arc<Self>) -> io::Result<()> {
        self.parent.clone().start_sweeper()
    }

    fn try_acquire(
        &self,
        key: &K,
        id: HolderId,
        term: Duration,
    ) -> Result<Handle<K>, TryAcquireError> {
        self.parent.try_acquire(&(self.text)(key), id, term).map(outer)
    }

    fn ask(&self, request: Request<'_, K>, waker: &Waker) -> Result<Turn<K>, AcquireError> {
        let Request { role, key, id, holder, term, margin, queues, takes_over, value, scope: _ } =
            request;
        let (key, scope) = (&(self.text)(key), Some(&self.link));
        let request =
            Request { role, key, id, holder, term, margin, queues, takes_over, value, scope };
        self.parent.ask(request, waker).map(outer_turn)
    }

    fn turn(&self, place: QueuePlace, waker: &Waker) -> Result<Turn<K>, AcquireError> {
        self.parent.turn(place, waker).map(outer_turn)
    }

    fn leave(&self, place: QueuePlace) -> Option<Handle<K>> {
        self.parent.leave(place).map(outer)
    }

    fn revoke_own(&self, lease: &Handle<K>, key: &K, grace: Duration) -> bool {
        self.parent.revoke_own(inner(lease), &(self.text)(key), grace)
    }

    fn stats(&self) -> Stats {
        self.parent.stats()
    }

    fn close(&self) {
        self.host().close_scope(&self.link);
    }
}

impl<K> RemoteTable<K> for ScopeTable<K> {
    fn owner(&self, key: K) -> Reply<Result<Option<Arc<str>>, Unreachable>> {
        self.host().owner((self.text)(&key))
    }

    fn revoke(
        &self,
        key: K,
        token: Option<Token>,
        grace: Duration,
    ) -> Reply<Result<(), RevokeError>> {
        self.host().revoke((self.text)(&key), token, grace)
    }

    fn settled(&self) -> Reply<Result<(), Unreachable>> {
        self.host().scope_settled(self.link.origin)
    }

    fn unanswered(&self) -> u64 {
        self.host().unanswered()
    }

    fn store_name(&self) -> Option<&str> {
        self.host().store_name()
    }

    fn stored_key(&self, key: &K, _: Role) -> Option<String> {
        Some((self.text)(key))
    }

    fn host(&self) -> Option<&dyn ScopeHost<K>> {
        None
    }
}

impl<K> BaseTable<K> for ScopeTable<K> {
    fn now(&self) -> u64 {
        self.parent.base().now()
    }

    fn rate(&self) -> TickRate {
        self.parent.base().rate()
    }

    fn is_swept(&self) -> bool {
        self.parent.base().is_swept()
    }

    fn is_closed(&self) -> bool {
        self.parent.base().is_closed()
    }

    fn term_ticks(&self, term: Duration) -> Result<u64, TryAcquireError> {
        self.parent.base().term_ticks(term)
    }

    fn now_if_granting(&self, term: u64) -> Option<u64> {
        self.parent.base().now_if_granting(term)
    }

    fn may_wait(&self) -> Result<(), AcquireError> {
        self.parent.base().may_wait()
    }

    fn inspect(&self, key: &K) -> Option<LeaseInfo> {
        self.parent.base().inspect(&(self.text)(key))
    }

    fn reacquire(
        &self,
        key: &K,
        former: HolderId,
        id: HolderId,
        term: Duration,
    ) -> Result<Handle<K>, TryAcquireError> {
        self.parent.base().reacquire(&(self.text)(key), former, id, term).map(outer)
    }

    fn revoke(&self, key: &K, token: Token, grace: Duration) -> Option<LeaseInfo> {
        self.parent.base().revoke(&(self.text)(key), token, grace)
    }

    fn dismiss(&self, hash: Hash, ticket: Ticket) -> (Option<Handle<K>>, Option<Waker>) {
        let (lease, waker) = self.parent.base().dismiss(hash, ticket);
        (lease.map(outer), waker)
    }

    fn count_refusal(&self) {
        self.parent.base().count_refusal();
    }

    /// Requests queue at the grantor, so none waits in the table.
    fn waiting(&self) -> Vec<Waiting<K>> {
        Vec::new()
    }

    fn circles(&self, _: &dyn Fn(HolderId) -> HolderId) -> Vec<Circle<K>> {
        Vec::new()
    }

    #[cfg(feature = "tracing")]
    fn expirations(&self) -> Option<Subscription<K>> {
        None
    }

    fn wake_at(&self, tick: u64, waker: Waker) -> Timer {
        self.parent.base().wake_at(tick, waker)
    }

    fn forget(&self, timer: Timer) {
        self.parent.base().forget(timer);
    }

    fn renew_after(&self, ticks: u64, waker: Waker) -> RenewalTimer {
        self.parent.base().renew_after(ticks, waker)
    }

    fn cancel_renewal(&self, renewal: RenewalTimer) {
        self.parent.base().cancel_renewal(renewal);
    }
}
