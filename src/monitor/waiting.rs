//! The requests that wait for each resource, and deadlocks: holders that wait for each other in a cycle.

use core::borrow::Borrow;
use core::hash::BuildHasher;
use core::time::Duration;
use std::collections::HashSet;

use crate::clock::{Clock, TickRate};
use crate::engine::shard::Shard;
use crate::engine::state::Engine;
use crate::id::{HolderId, Token};
use crate::monitor::cycles::cycles;
use crate::store::hash::Hash;
use crate::store::key::Key;
use crate::store::slot;
use crate::waiting::queues::Ticket;
use crate::waiting::waiters::Request;

/// A queued request for a resource. Returned by [`LeaseTable::waiters`](crate::table::LeaseTable::waiters).
///
/// # Example
///
/// See [`LeaseTable::waiters`](crate::table::LeaseTable::waiters).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Waiter {
    /// The holder that waits.
    pub holder: HolderId,
    /// How long it has waited on the table's clock, rounded down.
    pub waited: Duration,
    /// The requested term.
    pub term: Duration,
}

/// A resource that requests wait for, with its holder and the waiters. Returned by
/// [`LeaseTable::waiting`](crate::table::LeaseTable::waiting).
///
/// # Example
///
/// See [`LeaseTable::waiting`](crate::table::LeaseTable::waiting).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Waiting<K> {
    /// The resource.
    pub key: K,
    /// The current holder, or `None` if a concurrent grant has not stored its holder yet.
    pub holder: Option<HolderId>,
    /// The fencing token of the current lease.
    pub token: Token,
    /// The waiters in the order in which they will be granted the resource.
    pub waiters: Vec<Waiter>,
}

/// One step of a [`Circle`]: a holder that waits for a resource of another holder.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Link<K> {
    /// The holder that waits.
    pub waiter: HolderId,
    /// The resource that it waits for.
    pub key: K,
    /// The holder of that resource.
    pub holder: HolderId,
    /// The fencing token of that holder's lease.
    pub token: Token,
}

/// A wait-for cycle among holders. None of them gets its resource until a lease expires, is revoked, or a
/// waiter gives up.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Circle<K> {
    /// The circle: the `holder` of each link is the `waiter` of the next one, and that of the last link is the `waiter`
    /// of the first.
    pub links: Vec<Link<K>>,
}

/// Describes the requests of a queue at the tick `now`.
fn waiters_of(requests: &[(Ticket, Request)], now: u64, rate: TickRate) -> Vec<Waiter> {
    let waiter = |(_, request): &(Ticket, Request)| Waiter {
        holder: request.holder,
        waited: rate.duration_floor(now.saturating_sub(request.now)),
        term: rate.duration_floor(request.ticks),
    };
    requests.iter().map(waiter).collect()
}

/// A queue and the lease that it waits for, at one moment.
struct QueueSnapshot<K> {
    waiting: Waiting<K>,
    tickets: Vec<(Ticket, Request)>,
}

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Returns the waiters for a resource, the next one first.
    pub(crate) fn waiters<Q>(&self, key: &Q) -> Vec<Waiter>
    where
        K: Borrow<Q>,
        Q: std::hash::Hash + Eq + ?Sized,
    {
        let hash = Hash::of(&self.hasher, key);
        let pinned = self.pin();
        let now = self.clock.now();
        let shard = self.shard(hash);
        let Some(found) = shard.find_read_only(hash, key, &self.ctx(now, &pinned)) else {
            return Vec::new();
        };
        let identity = found.page.slot(found.index).identity();
        let requests = shard.queues.lock().requests(identity);
        waiters_of(&requests, now, self.rate)
    }

    /// Returns all resources that have waiters.
    pub(crate) fn waiting(&self) -> Vec<Waiting<K>> {
        let mut waiting = Vec::new();
        self.snapshots(&mut |snapshot| waiting.push(snapshot.waiting));
        waiting
    }

    /// Passes the queue of each resource that has waiters to `visit`.
    fn snapshots(&self, visit: &mut dyn FnMut(QueueSnapshot<K>)) {
        for shard in &self.shards {
            let queues = shard.queues.lock().queued_slots();
            for (hash, identity) in queues {
                if let Some(snapshot) = self.snapshot_of(shard, hash, identity) {
                    visit(snapshot);
                }
            }
        }
    }

    /// Returns the waiters for the resource in a slot and its holder, both as of the same moment. Returns `None` if
    /// there are no waiters any more.
    fn snapshot_of(&self, shard: &Shard<K>, hash: Hash, identity: u64) -> Option<QueueSnapshot<K>> {
        let pinned = &self.pin();
        loop {
            let now = self.clock.now();
            let found = shard.find_identity(hash, identity, &self.ctx(now, pinned))?;
            let slot = found.page.slot(found.index);
            // SAFETY: the slot was found published, under a pin that still lasts.
            let key = unsafe { slot.clone_key() };
            let queues = shard.queues.lock();
            // While the lock is held, the lease is not handed over.
            let word = slot.word();
            let tickets = queues.requests(identity);
            drop(queues);
            // The page is being replaced, and the lease may have changed in its copy: search again.
            if word.is_frozen() {
                continue;
            }
            if tickets.is_empty() {
                return None;
            }
            let waiting = Waiting {
                key,
                holder: slot.holder_of(word.stamp()),
                token: slot::token(identity, word.stamp()),
                waiters: waiters_of(&tickets, now, self.rate),
            };
            return Some(QueueSnapshot { waiting, tickets });
        }
    }

    /// Returns the cycles of holders that wait for each other.
    ///
    /// All links of a cycle must have existed at the same moment, but the queues are read one after the other. So this
    /// reads all queues twice, and keeps the links that both passes have found: they existed from the end of the first
    /// pass to the beginning of the second.
    pub(crate) fn circles(&self) -> Vec<Circle<K>> {
        let (mut edges, mut links) = (HashSet::new(), Vec::new());
        self.snapshots(&mut |first| edges.extend(edges_of(&first)));
        self.snapshots(&mut |second| {
            let found = edges_of(&second).zip(links_of(&second.waiting));
            links.extend(found.filter(|(edge, _)| edges.contains(edge)).map(|(_, link)| link));
        });
        circles_of(&links)
    }
}

/// Identifies a link in both passes: the token of the lease, and the ticket, arrival and holder of the waiter.
type Edge = (Token, usize, u64, HolderId);

/// Returns the edges of a queue: one for each waiter, if the resource has a holder.
fn edges_of<K>(snapshot: &QueueSnapshot<K>) -> impl Iterator<Item = Edge> {
    let token = snapshot.waiting.token;
    let held = snapshot.waiting.holder.is_some();
    let edge = move |(ticket, request): &(Ticket, Request)| {
        (token, ticket.number(), request.now, request.holder)
    };
    snapshot.tickets.iter().filter(move |_| held).map(edge)
}

/// Returns the links of a resource: one for each waiter, if it has a holder.
fn links_of<K: Clone>(waiting: &Waiting<K>) -> Vec<Link<K>> {
    let Waiting { key, holder, token, waiters } = waiting;
    let link = |waiter: &Waiter, holder| {
        let (waiter, key, token) = (waiter.holder, key.clone(), *token);
        Link { waiter, key, holder, token }
    };
    let links = holder.map(|holder| waiters.iter().map(|waiter| link(waiter, holder)).collect());
    links.unwrap_or_default()
}

/// Returns cycles that cover every holder that is in one, each from its lowest id.
fn circles_of<K: Clone>(links: &[Link<K>]) -> Vec<Circle<K>> {
    let mut ids: Vec<_> = links.iter().flat_map(|link| [link.waiter, link.holder]).collect();
    ids.sort_unstable();
    ids.dedup();
    let node = |id| ids.partition_point(|&other| other < id);
    let edges: Vec<_> = links.iter().map(|link| (node(link.waiter), node(link.holder))).collect();
    let circle = |cycle: Vec<usize>| Circle {
        links: cycle.into_iter().map(|edge| links[edge].clone()).collect(),
    };
    cycles(&edges).into_iter().map(circle).collect()
}
