//! Joining a group: taking a seat and, across processes, checking that all members agree on the layout.
//!
//! Two members with different shard counts must never hold shards at the same time. So a member takes its seat, then
//! lists all seats and shards, and withdraws if one conflicts. It also checks its seat after each grant of a shard.
//!
//! Of two members, consider the one that lists later. If the other's seat is still live, the listing shows it. If not,
//! every shard that the other will ever use under that seat was already granted, so it is listed or has ended.

use core::future::Future;
use core::pin::Pin;
use core::task::Context;

use super::error::MemberError;
use super::group::{Group, Seat};
use super::inbox::Inbox;
use super::peers::Peers;
use super::requests::Requests;
use crate::leases::{AcquireError, Ended, Holder, Lease};
use crate::sync::std_arc::Arc;
use crate::sync::wake::weak_waker;

/// How often a member lists again while it waits for a conflicting newcomer to withdraw.
const PATIENCE: u32 = 8;

/// A member has this from when it joins until it leaves, or hangs for longer than its term.
pub(super) struct Membership {
    pub(super) lease: Lease<u64>,
    pub(super) seat: Seat,
    /// Removes the member from the group when the lease is over, also if the member hangs.
    _removal: Ended<u64>,
}

/// What a member keeps from one membership to the next.
#[derive(Clone)]
pub(super) struct Identity {
    pub(super) group: Arc<Group>,
    pub(super) holder: Holder<u64>,
    pub(super) inbox: Arc<Inbox>,
    pub(super) requests: Arc<Requests>,
}

impl Identity {
    /// Joins the group, waiting out any outage. `None`: the member was ended or rejected, or the group closed.
    #[inline]
    pub(super) async fn join(self) -> Option<Membership> {
        let mut least = 0;
        if let Some(peers) = &self.group.peers {
            // This starts the polling, and saves trying the places that are taken. An outage is handled below.
            let _ = peers.poller.refresh().await;
        }
        while !self.inbox.is_closed() {
            let (place, key) = self.group.free_place(least);
            let mut request = self.holder.acquire(key).if_free();
            if let Some(peers) = &self.group.peers {
                request = request.with_value(peers.layout(self.group.kind()));
            }
            match request.await {
                Ok(mut lease) => {
                    // The other members want the shards of one whose executor is blocked.
                    lease.probe_always();
                    if let Some(peers) = &self.group.peers {
                        self.group.release_on_close(&lease);
                        let agrees = self.agrees(peers);
                        if lease.renew_until(agrees).await != Ok(true) {
                            continue;
                        }
                    }
                    return Some(self.begin(place, lease));
                }
                // Another member joins just now, or the lease of one that hung is not over for the table yet.
                Err(AcquireError::Held { .. }) => least = place + 1,
                // The group has just refused the requests of the last membership, and this one with them.
                Err(AcquireError::HolderEnded) => {}
                // The request has already paused between its attempts.
                Err(AcquireError::Unreachable) => least = 0,
                Err(error) => return self.refused(&error),
            }
        }
        None
    }

    /// Returns whether the holder of a new seat may join. Rejects the member if it conflicts with another process.
    #[inline]
    async fn agrees(&self, peers: &Peers) -> bool {
        let layout = peers.layout(self.group.kind());
        for retries in (0..=PATIENCE).rev() {
            // Refresh the plan too, or the member would first request the shards of others.
            let (grants, refreshed) = (peers.list_all(), peers.poller.refresh());
            let (Ok(grants), Ok(())) = (grants.await, refreshed.await) else { break };
            let conflict = |grant| peers.conflict(grant, &layout);
            let Some(error) = grants.iter().find_map(conflict) else { return true };
            // Two that join together see each other. The side with the lowest token waits for the other to withdraw.
            // Tokens of different keys can be equal, and each process may list them in another order.
            let oldest = grants.iter().min_by_key(|grant| (grant.token, &grant.key));
            if retries == 0 || oldest.and_then(conflict).is_some() {
                self.reject(error);
                break;
            }
            self.group.leases.sleep(peers.scope.connection().timing().attempt() / PATIENCE).await;
        }
        false
    }

    /// Begins a membership with the lease on a place. The group removes the member when that lease is over.
    #[inline]
    fn begin(&self, place: usize, lease: Lease<u64>) -> Membership {
        let seat = self.group.join(place, &lease, &self.requests, &self.inbox);
        let waker = weak_waker(Arc::downgrade(&self.group), move |group| group.leave(seat));
        let mut removal = lease.ended();
        if Pin::new(&mut removal).poll(&mut Context::from_waker(&waker)).is_ready() {
            self.group.leave(seat);
        }
        Membership { lease, seat, _removal: removal }
    }

    /// Returns `None`, as there are no more leases for this member. In process, panics if there can be none at all.
    pub(super) fn refused<T>(&self, error: &AcquireError) -> Option<T> {
        match error {
            AcquireError::Closed | AcquireError::HolderEnded => {}
            _ if self.group.peers.is_some() => {
                self.reject(MemberError::Failed(error.to_string().into()));
            }
            _ => panic!("{} cannot be a member: {error}", self.holder.name()),
        }
        None
    }

    fn reject(&self, error: MemberError) {
        #[cfg(feature = "tracing")]
        let (holder, text) = (self.holder.name().to_owned(), error.to_string());
        // This wakes the member, which may exit the process.
        #[cfg(feature = "tracing")]
        let _until_logged = crate::threads::log::ExitDelay::begin();
        self.inbox.reject(error);
        #[cfg(feature = "tracing")]
        crate::threads::log::emit(Box::new(move || {
            let text = crate::threads::log::escaped(&text);
            tracing::error!(target: "leasehold", holder, error = %text, "a member was rejected");
        }));
    }
}
