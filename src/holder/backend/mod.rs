//! What the holder's side needs of a lease table, whatever the table's hasher and clock are. The other files of this
//! folder know the table by way of this one.
//!
//! A holder looks at its leases *ahead* of time: a lease counts as expired for its holder some ticks before its
//! deadline in the table. What the holder began in time may last for as long, before another holder is granted the
//! resource.

pub(super) mod local;
pub(super) mod remote;
pub(super) mod scope;
pub(super) mod slots;
pub(super) mod unshared;

use core::mem::MaybeUninit;
use core::task::Waker;
use core::time::Duration;
use std::io;

use super::error::{AcquireError, Cause, RevokeError, Unreachable};
use super::reply::Reply;
use super::role::{Mode, Role};
use super::time::renewal_thread::ThreadTimer;
use crate::clock::TickRate;
use crate::engine::first_try::FirstTry;
use crate::engine::inspect::LeaseInfo;
use crate::error::{Lost as TableLost, RenewError, TryAcquireError};
#[cfg(feature = "tracing")]
use crate::events::subscription::Subscription;
use crate::grantor::message::Origin;
use crate::grantor::{Grantor, Listed, Payload};
use crate::id::{HolderId, Token};
use crate::monitor::stats::Stats;
use crate::monitor::waiting::{Circle, Waiting};
use crate::store::handle::Handle;
use crate::store::handle::Valid;
use crate::store::hash::Hash;
use crate::sync::Mutex;
use crate::sync::std_arc::Arc;
use crate::sync::std_once::OnceLock;
use crate::waiting::queues::Ticket;
use crate::waiting::timers::Timer;

/// Where a request waits for a resource. Over when the request was granted or has left the queue.
#[derive(Clone, Copy)]
// A word-sized tag: copying an unaligned payload stalls on store forwarding.
#[repr(u64)]
pub(crate) enum QueuePlace {
    /// In a queue of the table.
    Queue { hash: Hash, ticket: Ticket },
    /// In a queue of the grantor elsewhere. [`RemoteState`](super::backend::remote) knows the request by this id.
    Remote(HolderId),
    /// In a queue for in-process permits or shared leases.
    Slots { shard: u16, index: usize },
}

impl QueuePlace {
    /// Returns the place in a queue of the table.
    #[inline]
    fn in_queue(self) -> (Hash, Ticket) {
        match self {
            Self::Queue { hash, ticket } => (hash, ticket),
            Self::Remote(_) | Self::Slots { .. } => {
                unreachable!("a table that grants by itself has queues")
            }
        }
    }
}

/// A timer for the next renewal of a lease.
#[derive(Clone, Copy)]
pub(crate) enum RenewalTimer {
    BySweep(Timer),
    ByThread(ThreadTimer),
}

impl RenewalTimer {
    /// Returns whether the timer will fire, and was not lost in a fork.
    pub(crate) fn will_fire(self) -> bool {
        match self {
            Self::BySweep(_) => true,
            Self::ByThread(timer) => timer.is_of_this_process(),
        }
    }
}

/// What became of a request that may wait.
pub(crate) enum Turn<K> {
    Granted(Handle<K>),
    Waits(QueuePlace),
    /// The queue was given up: ask again.
    Again,
}

/// A request that may have to wait: in a queue, or for a remote grantor.
pub(crate) struct Request<'a, K> {
    pub(crate) key: &'a K,
    pub(crate) role: Role,
    /// Of the request in the table.
    pub(crate) id: HolderId,
    pub(crate) holder: &'a Arc<str>,
    /// For how long the table grants and renews.
    pub(crate) term: Duration,
    /// A lease is valid for its holder until so many ticks before its deadline in the table.
    pub(crate) margin: u64,
    pub(crate) queues: bool,
    pub(crate) takes_over: bool,
    /// The value that a remote grantor stores with the grant.
    pub(crate) value: Option<&'a Payload>,
    /// The scope that forwards the request, if any.
    pub(crate) scope: Option<&'a Arc<ScopeLink>>,
}

/// A table whose leases are granted by a grantor elsewhere: what it asks of the grantor.
pub(crate) trait RemoteTable<K> {
    /// Asks the grantor who holds a resource.
    fn owner(&self, key: K) -> Reply<Result<Option<Arc<str>>, Unreachable>>;

    /// Asks the grantor to revoke the lease with this token, or the present one on the resource. The reply is ready
    /// when the lease is over.
    fn revoke(
        &self,
        key: K,
        token: Option<Token>,
        grace: Duration,
    ) -> Reply<Result<(), RevokeError>>;

    /// Waits until the grantor has confirmed all releases.
    fn settled(&self) -> Reply<Result<(), Unreachable>>;

    /// Returns how many requests were not answered in time.
    fn unanswered(&self) -> u64;

    /// Returns [`Grantor::store_name`].
    fn store_name(&self) -> Option<&str>;

    /// Returns the key that the grantor sees, if this is a scope or the role derives one.
    fn stored_key(&self, key: &K, role: Role) -> Option<String>;

    /// Returns the table as the parent of scopes, unless it is a scope itself.
    fn host(&self) -> Option<&dyn ScopeHost<K>>;
}

/// The result of a listing.
pub(crate) type Grants = Result<Arc<[Listed]>, Unreachable>;
/// The name and token of a key's holder, if it has one.
pub(crate) type Owner = Option<(Arc<str>, Token)>;

/// What a remote table knows about one of its [scopes](scope).
pub(crate) struct ScopeLink {
    pub(crate) origin: Origin,
    /// Read and written under the lock of the remote table's state.
    pub(crate) is_closed: Mutex<bool>,
    /// Returns a waker that tells a holder of the scope that its lease was revoked or has ended.
    pub(crate) end_notice: OnceLock<Box<dyn Fn(HolderId) -> Waker + Send + Sync>>,
}

/// The backend of permits and of shared and exclusive leases. Remote ones queue at the grantor, and keep the defaults.
pub(crate) trait SlotTable<K>: Send + Sync {
    fn table(&self) -> &(dyn AnyTable<K> + 'static);

    /// Grants an uncontended request for `term` ticks, and writes the lease to the cell. `false`: nothing has changed.
    fn first_try(&self, _: &K, _: Role, _term: u64, _: &mut MaybeUninit<Handle<K>>) -> bool {
        false
    }

    /// Like [`BaseTable::dismiss`].
    fn dismiss(&self, place: QueuePlace) -> (Option<Handle<K>>, Option<Waker>) {
        (self.table().leave(place), None)
    }

    /// Stores the names of each queue's waiters in the first holding that they wait for.
    fn list_waiters(&self, _: &mut dyn Iterator<Item = (&K, Mode, &mut Vec<Arc<str>>)>) {}
}

/// What a remote table does for its [scopes](scope) and for permits.
pub(crate) trait ScopeHost<K>: RemoteTable<K> {
    fn grantor(&self) -> &dyn Grantor<K>;

    /// Returns a table for shadows, with the same clock and sweeper. Its deadlines count from the tick `epoch`.
    fn shadows(&self, epoch: u64) -> Arc<dyn AnyTable<K>>;

    /// Asks the grantor who holds a key.
    fn find(&self, key: K, role: Role) -> Reply<Result<Owner, Unreachable>>;

    /// Like [`RemoteTable::revoke`], for any role.
    fn revoke_as(
        &self,
        key: K,
        role: Role,
        token: Option<Token>,
        grace: Duration,
    ) -> Reply<Result<(), RevokeError>>;

    /// Creates the backend for permits and shared leases.
    fn slots(&self) -> Arc<dyn SlotTable<K>>;

    /// Changes the metrics for a request that consists of provisional ones.
    fn count(&self, change: fn(&mut Stats));

    /// Begins to count a provisional lease, for which its caller may have waited since a tick.
    fn count_grant(&self, id: HolderId, waiting_since: Option<u64>);

    /// Asks the grantor for the grants under a prefix.
    fn list(&self, prefix: K, notice: Option<Waker>) -> Reply<Grants>;

    /// Sends a new value for a lease, and repeats it until it is acknowledged or the lease ends.
    fn publish(&self, id: HolderId, token: Token, value: Payload);

    /// Waits until the current value of a lease is acknowledged. Never ready if the lease ends first.
    fn published(&self, id: HolderId, token: Token) -> Reply<()>;

    /// Rejects the waiting and future requests of one scope.
    fn close_scope(&self, scope: &ScopeLink);

    /// Waits until the grantor has confirmed all releases of one scope.
    fn scope_settled(&self, scope: Origin) -> Reply<Result<(), Unreachable>>;

    /// Sets or removes the waker that tells a scope that the table is closed.
    fn wake_on_close(&self, scope: Origin, waker: Option<Waker>);

    /// Revokes the leases of all scopes.
    fn revoke_scopes(&self, grace: Duration) -> Vec<Reply<Result<(), RevokeError>>>;
}

/// A lease table, without its hasher and clock in the type.
///
/// There are three: a table that grants by itself, one [for a grantor elsewhere](super::backend::remote), and one for leases
/// that [nothing else can want](super::backend::unshared). The last two are made of a table of the first kind.
/// That [`BaseTable`] has their clock and timers. A [scope] adapts one of the last two to another key type.
pub(crate) trait AnyTable<K>: Send + Sync {
    /// Returns the table that this one is made of. A table of the first kind returns itself.
    fn base(&self) -> &dyn BaseTable<K>;

    /// Returns the table as one that asks a grantor elsewhere, if it is one.
    fn remote(&self) -> Option<&dyn RemoteTable<K>> {
        None
    }

    /// Returns whether the table is one for leases that nothing else can want.
    fn is_unshared(&self) -> bool {
        false
    }

    /// Grants a lease that nothing else can want, from a tick on, and returns its state. Runs no code of the user's.
    fn grant_unshared(&self, _term: Duration, _now: u64) -> Result<u64, TryAcquireError> {
        unreachable!("the table is for leases that others want, too")
    }

    /// Returns why a lease ended that the table does not have any more.
    fn cause(&self, _lease: &Handle<K>, lost: TableLost) -> Cause {
        match lost {
            TableLost::Revoked => Cause::Revoked,
            TableLost::Released => Cause::Released,
            // Another holder was granted the resource after the term, or the table has forgotten it.
            TableLost::Expired | TableLost::GrantedAgain { .. } | TableLost::Gone => Cause::Expired,
        }
    }

    /// Starts the thread that ends expired leases and hands them over.
    fn start_sweeper(self: Arc<Self>) -> io::Result<()>;

    /// Grants a free resource, or returns the lease in the way.
    fn try_acquire(
        &self,
        key: &K,
        id: HolderId,
        term: Duration,
    ) -> Result<Handle<K>, TryAcquireError>;

    /// Does all that an uncontended request needs of the table in one dynamic call, if the backend can.
    fn first_try(
        &self,
        _key: &K,
        _id: HolderId,
        _ticks: u64,
        _cell: &mut MaybeUninit<Handle<K>>,
    ) -> FirstTry {
        FirstTry::Skipped
    }

    /// Grants a resource, or queues for it.
    fn ask(&self, request: Request<'_, K>, waker: &Waker) -> Result<Turn<K>, AcquireError>;

    /// Returns whether it is the turn of a request that waits. If not, the waker is woken when it is.
    fn turn(&self, place: QueuePlace, waker: &Waker) -> Result<Turn<K>, AcquireError>;

    /// Leaves a queue. Returns the lease if it was granted by then.
    fn leave(&self, place: QueuePlace) -> Option<Handle<K>>;

    /// Returns for how many ticks a lease is valid in the table. 0: it is over, or this quick look does not find it.
    fn valid_for(&self, lease: &Handle<K>) -> u64;

    /// Returns for how many ticks a lease can still be renewed: as [`valid_for`](Self::valid_for), but 0 if it is being
    /// revoked.
    fn renewable_for(&self, lease: &Handle<K>) -> u64;

    /// Returns for how many ticks a lease keeps others from its resource, valid or not.
    fn excludes_for(&self, lease: &Handle<K>) -> u64;

    /// Checks a lease as of `ahead` ticks from now, and marks it as expired if it is over by then.
    fn check(&self, lease: &Handle<K>, ahead: u64) -> Result<Valid, TableLost>;

    /// Returns when a lease was granted that was not renewed since, for so many ticks. `None`: it is over.
    fn began(&self, lease: &Handle<K>, granted_for: u64) -> Option<u64> {
        let remaining = match self.valid_for(lease) {
            0 => self.check(lease, 0).ok()?.remaining,
            remaining => remaining,
        };
        Some((self.base().now() + remaining).saturating_sub(granted_for))
    }

    /// Renews a lease that is still valid `ahead` ticks from now. A term that is too long is shortened.
    fn renew(&self, lease: &Handle<K>, term: Duration, ahead: u64) -> Result<(), RenewError>;

    /// Extends a lease so that it outlasts the grace of a revocation. The metrics do not count this as a renewal.
    fn extend_for_grace(&self, lease: &Handle<K>, term: Duration, ahead: u64) {
        let _ = self.renew(lease, term, ahead);
    }

    /// Ends a lease, unless it is over.
    fn release(&self, lease: &Handle<K>);

    /// Ends the lease of a holder of this process after a grace. `false`: it is over, or its holder is notified later.
    fn revoke_own(&self, lease: &Handle<K>, key: &K, grace: Duration) -> bool {
        self.base().revoke(key, lease.token(), grace).is_some()
    }

    /// Returns the figures of the table.
    fn stats(&self) -> Stats;

    /// Closes the table: from now on it grants nothing, and requests that wait fail.
    fn close(&self);
}

/// The in-process table under every backend: its clock, its timers and its contents. The engine implements it,
/// and a scope forwards to it.
pub(crate) trait BaseTable<K>: Send + Sync {
    /// Returns the present tick.
    fn now(&self) -> u64;

    /// Returns the rate of the clock.
    fn rate(&self) -> TickRate;

    /// Checks that a term is neither zero nor too long.
    fn check_term(&self, term: Duration) -> Result<(), TryAcquireError> {
        match self.term_ticks(term) {
            Ok(_) | Err(TryAcquireError::Closed) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns whether a thread ends expired leases and hands them over, or the table is swept by hand.
    fn is_swept(&self) -> bool;

    fn is_closed(&self) -> bool;

    /// Converts a term to ticks. Fails if it is out of range, or the table is closed.
    fn term_ticks(&self, term: Duration) -> Result<u64, TryAcquireError>;

    /// Returns the present tick if the table is open and swept, and certainly accepts a term of so many ticks.
    fn now_if_granting(&self, term: u64) -> Option<u64>;

    /// Fails if the calling thread must not queue.
    fn may_wait(&self) -> Result<(), AcquireError>;

    /// Returns the present lease on a resource.
    fn inspect(&self, key: &K) -> Option<LeaseInfo>;

    /// Grants a resource that is free, or that the holder `former` has. In that case its lease ends, even while others
    /// wait.
    fn reacquire(
        &self,
        key: &K,
        former: HolderId,
        id: HolderId,
        term: Duration,
    ) -> Result<Handle<K>, TryAcquireError>;

    /// Ends the lease with this token after a grace. `None`: it is over, and a later lease stays as it is.
    fn revoke(&self, key: &K, token: Token, grace: Duration) -> Option<LeaseInfo>;

    /// Counts a rejection for a request that queues after [`FirstTry::Busy`].
    fn count_refusal(&self);

    /// Takes a waiter out of its queue. Returns its lease if it was granted one, and its waker if it was not woken.
    fn dismiss(&self, hash: Hash, ticket: Ticket) -> (Option<Handle<K>>, Option<Waker>);

    /// Returns all resources that requests wait for.
    fn waiting(&self) -> Vec<Waiting<K>>;

    /// Returns circles of holders that wait for each other. `main_id` returns the same for all ids of a holder.
    fn circles(&self, main_id: &dyn Fn(HolderId) -> HolderId) -> Vec<Circle<K>>;

    /// Subscribes to the leases that expire. A scope returns `None`, as its parent reports them.
    #[cfg(feature = "tracing")]
    fn expirations(&self) -> Option<Subscription<K>>;

    /// Wakes a task when the clock has reached a tick.
    fn wake_at(&self, tick: u64, waker: Waker) -> Timer;

    /// Cancels a timer of [`wake_at`](Self::wake_at).
    fn forget(&self, timer: Timer);

    /// Sets a timer that wakes a waker in so many ticks, to renew a lease. The waker must run no code of the user's.
    fn renew_after(&self, ticks: u64, waker: Waker) -> RenewalTimer;

    /// Cancels a timer of [`renew_after`](Self::renew_after).
    fn cancel_renewal(&self, renewal: RenewalTimer);
}

/// Returns the error for a refusal for which the request need not wait.
pub(crate) fn acquire_error(refusal: TryAcquireError) -> AcquireError {
    match refusal {
        TryAcquireError::Closed => AcquireError::Closed,
        TryAcquireError::TermTooLong { max, .. } => {
            // The table's term includes the margins, a quarter.
            let max = max - max / 5;
            AcquireError::Failed(format!("the holder's term is longer than {max:?}").into())
        }
        TryAcquireError::TermZero => AcquireError::Failed(
            "the holder's term is zero or shorter than one clock tick: create the holder with a longer term".into(),
        ),
        other => AcquireError::Failed(other.to_string().into()),
    }
}
