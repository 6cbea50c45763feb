//! The remote side of the [seam](crate::holder::state::backend), for a connection's own leases and for its scopes.
//!
//! A scope gives a pattern its own typed keys on top of the connection's text keys. So the leases of all patterns on a
//! connection share one sweeper, one batch of renewals and one set of metrics.

use core::any::Any;
use core::task::Waker;
use core::time::Duration;

use super::host::{Host, Request, ScopeLink};
use crate::engine::inspect::LeaseInfo;
use crate::holder::error::{AcquireError, RevokeError, Unreachable};
use crate::holder::grant::Grant;
use crate::holder::reply::Reply;
use crate::holder::role::{MAX_REMOTE_HOLDERS, Mode, READER_MARK, Role};
use crate::holder::state::backend::{Backend, Control, Options, Owners, Place, Turn};
use crate::holder::state::{LeasesState, Tenure};
use crate::monitor::stats::Stats;
use crate::store::key::Key;
use crate::sync::std_arc::Arc;
use crate::waiting::queues::MaxWaiters;

/// Serves leases with keys of type `K` through a connection with keys of type `H`.
pub(super) struct RemoteBackend<K, H> {
    pub(super) host: Arc<dyn Host<H>>,
    pub(super) host_key: Box<dyn Fn(&K) -> H + Send + Sync>,
    pub(super) scope: Option<Arc<ScopeLink>>,
}

impl<K, H> RemoteBackend<K, H> {
    /// Returns every role in which the grantor can store a permit, a reader or a writer of a key.
    fn roles(&self, key: &K) -> impl Iterator<Item = (Role, Mode)> {
        let is_supported = self.host.stored_key(&(self.host_key)(key), Role::Exclusive).is_some();
        let slots = 0..MAX_REMOTE_HOLDERS as u16;
        let readers = slots.clone().map(|slot| (Role::Shared(slot), Mode::Shared));
        let permits = slots.map(|slot| (Role::Permit(slot), Mode::Permit { slot: slot.into() }));
        let all = readers.chain([(Role::Exclusive, Mode::Exclusive)]).chain(permits);
        all.filter(move |_| is_supported)
    }
}

impl<K: Key, H> Backend<K> for RemoteBackend<K, H> {
    fn ask(
        &self,
        own: &Tenure<K>,
        options: Options<'_>,
        waker: &Waker,
    ) -> Result<Turn, AcquireError> {
        if options.max_waiters != MaxWaiters::UNBOUNDED {
            return Err(AcquireError::remote_max_waiters());
        }
        self.host.send(Request {
            key: (self.host_key)(&own.key),
            role: own.role(),
            id: own.id(),
            holder: &own.holder.name.to_shared(),
            term: own.holder.terms.granted,
            margin: own.holder.terms.margin,
            options,
            scope: self.scope.as_ref(),
        })?;
        self.host.turn(own.id(), waker)
    }

    fn turn(&self, own: &Tenure<K>, _: Place, waker: &Waker) -> Result<Turn, AcquireError> {
        self.host.turn(own.id(), waker)
    }

    fn leave(&self, own: &Tenure<K>, _: Place) -> (Option<Grant>, Option<Waker>) {
        self.host.leave(own.id())
    }

    fn window(&self) -> usize {
        256
    }

    fn owners(&self, _: &LeasesState<K>, key: &K) -> Reply<Result<Owners, Unreachable>> {
        let find = |(role, mode)| (self.host.find((self.host_key)(key), role), mode);
        let replies: Vec<_> = self.roles(key).map(find).collect();
        Reply::new(async {
            let mut owners = Vec::new();
            for (reply, mode) in replies {
                // A reader that passes the gate is not a writer.
                let is_owner =
                    |name: &Arc<str>| mode != Mode::Exclusive || !name.ends_with(READER_MARK);
                owners
                    .extend(reply.await?.map(|it| it.0).filter(is_owner).map(|name| (name, mode)));
            }
            Ok(owners)
        })
    }

    fn revoke_owners(
        &self,
        _: &LeasesState<K>,
        key: &K,
        grace: Duration,
    ) -> Vec<Reply<Result<(), RevokeError>>> {
        let revoke = |(role, _)| self.host.revoke((self.host_key)(key), role, None, grace);
        self.roles(key).map(revoke).collect()
    }
}

impl<K: Key, H: Key> Control<K> for RemoteBackend<K, H> {
    fn inspect(&self, key: &K) -> Option<LeaseInfo> {
        self.host.inspect(&(self.host_key)(key))
    }

    fn owner(&self, _: &LeasesState<K>, key: K) -> Reply<Result<Option<Arc<str>>, Unreachable>> {
        let found = self.host.find((self.host_key)(&key), Role::Plain);
        Reply::new(async { Ok(found.await?.map(|(holder, _)| holder)) })
    }

    fn revoke(
        &self,
        _: &LeasesState<K>,
        key: K,
        grace: Duration,
    ) -> Reply<Result<(), RevokeError>> {
        self.host.revoke((self.host_key)(&key), Role::Plain, None, grace)
    }

    fn revoke_all(
        &self,
        leases: &LeasesState<K>,
        grace: Duration,
    ) -> Vec<Reply<Result<(), RevokeError>>> {
        let revoke = |tenure: &Tenure<K>| {
            // By its token: another holder may have the key by now.
            let token = tenure.held()?.token();
            Some(self.host.revoke(
                (self.host_key)(&tenure.key),
                stored_role(tenure),
                Some(token),
                grace,
            ))
        };
        let mut revoked: Vec<_> = leases.tenures().iter().filter_map(revoke).collect();
        if self.scope.is_none() {
            revoked.extend(self.host.revoke_scopes(grace));
        }
        revoked
    }

    fn close(&self, _: &LeasesState<K>) {
        self.host.close(self.scope.as_deref());
    }

    fn settled(&self) -> Reply<Result<(), Unreachable>> {
        self.host.settled(self.scope.as_ref().map(|scope| scope.origin))
    }

    fn stats(&self) -> Stats {
        self.host.stats()
    }

    fn unanswered(&self) -> u64 {
        self.host.stats().unanswered
    }

    fn store_name(&self) -> Option<&str> {
        self.host.grantor().store_name()
    }

    fn stored_key(&self, key: &K, role: Role) -> Option<String> {
        let key = (self.host_key)(key);
        match self.scope {
            Some(_) => (&key as &dyn Any).downcast_ref().cloned(),
            None => self.host.stored_key(&key, role),
        }
    }

    fn connection(&self) -> Option<&dyn Any> {
        Some(match &self.scope {
            Some(scope) => scope,
            None => &self.host,
        })
    }
}

/// Returns the role of a granted lease, with the slot that it has got.
pub(super) fn stored_role<K: Key>(tenure: &Tenure<K>) -> Role {
    match tenure.role() {
        role @ (Role::Permit(_) | Role::Shared(_)) => {
            role.with_slot(tenure.lease().permit().entry.slot)
        }
        role => role,
    }
}
