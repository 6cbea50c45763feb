//! The calls that concern a whole connection or scope: metrics, closing, and revoking all leases.

use core::time::Duration;

use super::driver::Remote;
use crate::grantor::message::ScopeId;
use crate::id::HolderId;
use crate::key::Key;
use crate::leases::common::error::RevokeError;
use crate::leases::common::reply::Reply;
use crate::leases::common::role::Role;
use crate::monitor::stats::Stats;
use crate::sync::Mutex;

/// What a connection knows about one of its [scopes](super::scope).
pub(super) struct ScopeLink {
    pub(super) id: ScopeId,
    /// Its requests [pin](crate::grantor#pins) their grants.
    pub(super) pins: bool,
    /// Where the user's key begins in a stored key. `None`: a pattern chooses the keys.
    pub(super) user_key_at: Option<usize>,
    /// Read and written under the lock of the connection's state.
    pub(super) is_closed: Mutex<bool>,
}

impl<K: Key> Remote<K> {
    /// Changes the metrics for a request that consists of provisional ones.
    pub(super) fn count(&self, change: fn(&mut Stats)) {
        change(&mut self.state.lock().metrics.stats);
    }

    /// Begins to count a provisional lease, for which its caller may have waited since a tick.
    pub(super) fn count_grant(&self, id: HolderId, waiting_since: Option<u64>) {
        let (now, state) = (self.time.now(), &mut *self.state.lock());
        if let Some(tenure) = state.tenures.get_mut(&id) {
            (tenure.has_queued, tenure.asked_at) =
                (waiting_since.is_some(), waiting_since.unwrap_or(now));
            state.metrics.granted(tenure, now);
        }
    }

    /// Rejects waiting and future requests: those of one scope, or all.
    pub(super) fn close(&self, scope: Option<&ScopeLink>) {
        if let Some(scope) = scope {
            return self.update(|state, _| {
                *scope.is_closed.lock() = true;
                state.close(Some(scope.id));
            });
        }
        // The patterns on the connection listen for this, and close their scopes.
        self.time.close();
        self.update(|state, _| state.close(None));
    }

    /// Revokes the leases of all scopes.
    pub(super) fn revoke_scopes(&self, grace: Duration) -> Vec<Reply<Result<(), RevokeError>>> {
        let state = self.state.lock();
        let scoped = state.tenures.values().filter(|it| it.is_scoped && !it.is_released);
        let held: Vec<_> =
            scoped.filter_map(|it| Some((it.token()?, it.call.key.clone()))).collect();
        drop(state);
        held.into_iter()
            .map(|(token, key)| self.revoke_key(K::clone(&key), Role::Plain, Some(token), grace))
            .collect()
    }
}
