//! A connection to a grantor, without the hasher and clock of its table in the type.

use core::task::Waker;
use core::time::Duration;

use crate::engine::inspect::LeaseInfo;
use crate::grantor::message::Origin;
use crate::grantor::{Grantor, Listed, Payload};
use crate::holder::error::{AcquireError, RevokeError, Unreachable};
use crate::holder::grant::{Grant, Keeper};
use crate::holder::reply::Reply;
use crate::holder::role::Role;
use crate::holder::state::LeasesState;
use crate::holder::state::backend::{Options, Turn};
use crate::id::{HolderId, Token};
use crate::monitor::stats::Stats;
use crate::store::key::Key;
use crate::sync::Mutex;
use crate::sync::std_arc::Arc;
use crate::sync::std_once::OnceLock;

/// The result of a listing.
pub(crate) type Grants = Result<Arc<[Listed]>, Unreachable>;
/// The name and token of a key's holder, if it has one.
pub(super) type Owner = Option<(Arc<str>, Token)>;

/// What a connection knows about one of its [scopes](super::scope).
pub(super) struct ScopeLink {
    pub(super) origin: Origin,
    /// Read and written under the lock of the connection's state.
    pub(super) is_closed: Mutex<bool>,
    /// Returns a waker that tells a holder of the scope that its lease was revoked or has ended.
    pub(super) end_notice: OnceLock<Box<dyn Fn(HolderId) -> Waker + Send + Sync>>,
}

/// A request, with the key that the grantor sees.
pub(super) struct Request<'a, K> {
    pub(super) key: K,
    pub(super) role: Role,
    pub(super) id: HolderId,
    pub(super) holder: &'a Arc<str>,
    /// For how long the work renews the lease, with the margin.
    pub(super) term: Duration,
    /// A lease is valid for its holder until so many ticks before its deadline.
    pub(super) margin: u64,
    pub(super) options: Options<'a>,
    pub(super) scope: Option<&'a Arc<ScopeLink>>,
}

/// A connection. Where a method takes a scope, `None` stands for the whole connection.
pub(super) trait Host<K>: Send + Sync {
    fn grantor(&self) -> &dyn Grantor<K>;

    /// Returns whether the grantor serves a permit, a reader or a writer in one request.
    fn pools(&self) -> bool;

    /// Sends a request.
    fn send(&self, request: Request<'_, K>) -> Result<(), AcquireError>;

    /// Returns what has become of a request. If it still waits, the waker is woken by the response.
    fn turn(&self, id: HolderId, waker: &Waker) -> Result<Turn, AcquireError>;

    /// Cancels a request. Returns its lease if it was granted one, and its waker if it was not woken.
    fn leave(&self, id: HolderId) -> (Option<Grant>, Option<Waker>);

    /// Returns the keeper of permits and shared leases.
    fn slots(&self) -> Arc<dyn Keeper>;

    /// Returns the mirror of a key's lease.
    fn inspect(&self, key: &K) -> Option<LeaseInfo>;

    /// Asks the grantor who holds a key.
    fn find(&self, key: K, role: Role) -> Reply<Result<Owner, Unreachable>>;

    /// Asks the grantor for the grants under a prefix.
    fn list(&self, prefix: K, notice: Option<Waker>) -> Reply<Grants>;

    /// Asks the grantor to revoke the lease with this token, or the current one. The reply is ready when it has ended.
    fn revoke(
        &self,
        key: K,
        role: Role,
        token: Option<Token>,
        grace: Duration,
    ) -> Reply<Result<(), RevokeError>>;

    /// Revokes the leases of all scopes.
    fn revoke_scopes(&self, grace: Duration) -> Vec<Reply<Result<(), RevokeError>>>;

    /// Returns the text under which the grantor stores a role of a key. `None`: the role is plain, or unsupported.
    fn stored_key(&self, key: &K, role: Role) -> Option<String>;

    /// Sends a new value for a lease, and repeats it until it is acknowledged or the lease ends.
    fn publish(&self, id: HolderId, token: Token, value: Payload);

    /// Waits until the current value of a lease is acknowledged. Never ready if the lease ends first.
    fn published(&self, id: HolderId, token: Token) -> Reply<()>;

    fn stats(&self) -> Stats;

    /// Changes the metrics for a request that consists of provisional ones.
    fn count(&self, change: fn(&mut Stats));

    /// Begins to count a provisional lease, for which its caller may have waited since a tick.
    fn count_grant(&self, id: HolderId, waiting_since: Option<u64>);

    /// Rejects waiting and future requests.
    fn close(&self, scope: Option<&ScopeLink>);

    /// Waits until the grantor has confirmed all releases.
    fn settled(&self, scope: Option<Origin>) -> Reply<Result<(), Unreachable>>;

    /// Sets or removes the waker that tells a scope that the connection is closed.
    fn wake_on_close(&self, scope: Origin, waker: Option<Waker>);
}

/// Returns the connection of some leases. Returns `None` for in-process leases and for a scope.
pub(super) fn of<K: Key>(leases: &LeasesState<K>) -> Option<&Arc<dyn Host<K>>> {
    leases.control.connection()?.downcast_ref()
}
