//! Deadlocks across all kinds of lease.
//!
//! A waiter for a plain, shared or exclusive lease needs all present holders to leave, and a waiter for a permit any one
//! of them. So this first discards every wait that ends if the holders that can run do so, and then looks for cycles.

use std::collections::{HashMap, HashSet};

use super::deadlock::Deadlock;
use crate::id::HolderId;
use crate::key::Key;
use crate::leases::api::leases::Leases;
use crate::leases::state::LeasesState;
use crate::leases::state::seam::Queue;
use crate::monitor::cycles::cycles;
use crate::sync::std_arc::Arc;

impl<K: Key> Leases<K> {
    /// Returns wait-for cycles among holders, to diagnose a stall. A cycle ends when one of its leases expires or is
    /// revoked, or when one of its requests [times out](crate::Acquire::timeout).
    ///
    /// If several tasks share a holder, one may hold a lease while another waits, so the cycle may not be a deadlock.
    /// Where cycles overlap, some are omitted, but each deadlocked holder appears at least once. This sees only plain
    /// leases; [`all_deadlocks`](Self::all_deadlocks) sees every kind.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use std::{thread, time::Duration};
    ///
    /// let leases = Leases::new();
    /// thread::scope(|scope| {
    ///     for (name, first, second) in [("ann", "from", "to"), ("bob", "to", "from")] {
    ///         let me = leases.holder(name, Duration::from_millis(200));
    ///         scope.spawn(move || {
    ///             let _first = me.acquire(first).wait();
    ///             thread::sleep(Duration::from_millis(50));
    ///             me.acquire(second).wait() // Better: `acquire_all`.
    ///         });
    ///     }
    ///     thread::sleep(Duration::from_millis(100));
    ///     for deadlock in leases.deadlocks() {
    ///         println!("{deadlock}"); // ann waits for "to", which bob holds, and bob waits for "from", which ann holds: …
    ///     }
    /// });
    /// ```
    #[must_use]
    pub fn deadlocks(&self) -> Vec<Deadlock<K>> {
        deadlocks(self.state(), || self.state().plain_queues())
    }

    /// Returns deadlocks as [`deadlocks`](Self::deadlocks) does, and also those that involve permits or shared or
    /// exclusive leases.
    ///
    /// A wait for a permit counts only if every holder of the key's permits is blocked too. A holder that waits only
    /// for itself is not reported, as another of its tasks may hold the lease. Remote leases report nothing.
    ///
    /// A waiter counts as waiting for the key's holders, not for the waiters ahead of it. So a cycle leaves out a
    /// queued writer that holds a reader back.
    ///
    /// # Example
    ///
    /// Two readers each want to write:
    ///
    /// ```
    /// use leasehold::Leases;
    /// use std::task::{Context, Waker};
    /// use std::{pin::Pin, time::Duration};
    ///
    /// let leases = Leases::new();
    /// let [ann, bob] = ["ann", "bob"].map(|name| leases.holder(name, Duration::from_secs(30)));
    /// let _readers = [ann.shared("price").wait()?, bob.shared("price").wait()?];
    /// let mut writers = [ann.exclusive("price"), bob.exclusive("price")];
    /// for writer in &mut writers {
    ///     assert!(Pin::new(writer).poll(&mut Context::from_waker(Waker::noop())).is_pending());
    /// }
    /// assert_eq!(leases.all_deadlocks()[0].waits.len(), 2);
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    #[must_use]
    pub fn all_deadlocks(&self) -> Vec<Deadlock<K>> {
        let leases = self.state();
        deadlocks(leases, || {
            Vec::from_iter(leases.plain_queues().into_iter().chain(leases.permit_queues()))
        })
    }
}

/// Returns the deadlocks among the queues that `pass` reads, each from its oldest holder.
fn deadlocks<K: Key>(
    leases: &LeasesState<K>,
    pass: impl Fn() -> Vec<Queue<K>>,
) -> Vec<Deadlock<K>> {
    let (names, queues) = lasting_queues(leases, &pass);
    let (edges, keys) = edges(&queues, &blocked(names.len(), &queues));
    let wait = |edge: usize| Some((names.get(edges[edge].0)?.clone(), keys[edge].clone()));
    let deadlock = |cycle: Vec<_>| Deadlock { waits: cycle.into_iter().filter_map(wait).collect() };
    cycles(&edges).into_iter().map(deadlock).collect()
}

/// A queue whose holders and waiters are numbered by holder, each once.
struct Resource<K> {
    key: K,
    needs_one: bool,
    holders: Vec<usize>,
    waiters: Vec<usize>,
}

/// Returns the holders' names and the waits that existed at one moment: between two passes that both found them.
fn lasting_queues<K: Key>(
    leases: &LeasesState<K>,
    pass: &dyn Fn() -> Vec<Queue<K>>,
) -> (Vec<Arc<str>>, Vec<Resource<K>>) {
    let (mut grants, mut waits) = (HashSet::new(), HashMap::new());
    for queue in pass() {
        grants.extend(queue.holders);
        waits.extend(queue.waiters.into_iter().map(|id| (id, queue.key.clone())));
    }
    // Keeping the holders alive keeps their identities unique.
    let (mut numbers, mut holders) = (HashMap::new(), Vec::new());
    let mut number = |id: HolderId| {
        let holder = leases.tenure(id)?.holder.clone();
        Some(*numbers.entry(holder.family()).or_insert_with(|| {
            holders.push(holder);
            holders.len() - 1
        }))
    };
    let resource = |Queue { key, needs_one, holders, waiters }: Queue<K>| {
        let lasting = holders.iter().filter(|grant| grants.contains(*grant));
        let known = Vec::from_iter(lasting.filter_map(|&(id, _)| number(id)));
        // Any other holder may return its permit.
        if needs_one && known.len() < holders.len() {
            return None;
        }
        let waiters = waiters.into_iter().filter(|id| waits.get(id) == Some(&key));
        let waiters = Vec::from_iter(waiters.filter_map(&mut number));
        (!known.is_empty()).then_some(Resource { key, needs_one, holders: known, waiters })
    };
    let mut resources: Vec<_> = pass().into_iter().filter_map(resource).collect();
    // Renumber the holders by age, so that the report does not depend on the order of the queues.
    let mut by_age = Vec::from_iter(holders.iter().map(|holder| holder.first_id()).zip(0..));
    by_age.sort_unstable();
    let mut ranks = vec![0; by_age.len()];
    by_age.iter().enumerate().for_each(|(rank, &(_, number))| ranks[number] = rank);
    for list in resources.iter_mut().flat_map(|it| [&mut it.holders, &mut it.waiters]) {
        list.iter_mut().for_each(|number| *number = ranks[*number]);
        list.sort_unstable();
        list.dedup();
    }
    (by_age.iter().map(|&(_, number)| holders[number].name.to_shared()).collect(), resources)
}

/// Returns, for each holder and then for each resource, whether it stays blocked when all others have run.
fn blocked<K>(holders: usize, resources: &[Resource<K>]) -> Vec<bool> {
    // How many of the nodes that a node waits for must still become free, and which nodes wait for it.
    let mut missing = vec![0; holders + resources.len()];
    let mut dependants = vec![Vec::new(); missing.len()];
    for (resource, node) in resources.iter().zip(holders..) {
        missing[node] = if resource.needs_one { 1 } else { resource.holders.len() };
        resource.holders.iter().for_each(|&holder| dependants[holder].push(node));
        resource.waiters.iter().for_each(|&waiter| missing[waiter] += 1);
        dependants[node].clone_from(&resource.waiters);
    }
    let mut free = Vec::from_iter((0..holders).filter(|&holder| missing[holder] == 0));
    while let Some(node) = free.pop() {
        for &dependant in &dependants[node] {
            free.extend((missing[dependant] == 1).then_some(dependant));
            missing[dependant] = missing[dependant].saturating_sub(1);
        }
    }
    missing.into_iter().map(|missing| missing > 0).collect()
}

/// Returns the edges of the blocked resources, and the key of each.
///
/// Edges pass through extra nodes, so that their number is the sum of waiters and holders, not the product. No path may
/// lead a waiter to itself that way: those that also hold the resource form a ring, and reach only the other holders.
fn edges<'r, K>(
    resources: &'r [Resource<K>],
    blocked: &[bool],
) -> (Vec<(usize, usize)>, Vec<&'r K>) {
    let (mut edges, mut keys) = (Vec::new(), Vec::new());
    let nodes = resources.iter().zip(blocked.len() - resources.len()..);
    for (resource, to_all) in nodes.filter(|&(_, node)| blocked[node]) {
        let to_others = to_all + resources.len();
        let (both, only_wait): (Vec<usize>, Vec<usize>) =
            resource.waiters.iter().partition(|it| resource.holders.binary_search(it).is_ok());
        let only_hold = resource.holders.iter().filter(|it| both.binary_search(it).is_err());
        edges.extend(only_wait.iter().map(|&waiter| (waiter, to_all)));
        edges.extend(resource.holders.iter().map(|&holder| (to_all, holder)));
        edges.extend(both.iter().map(|&waiter| (waiter, to_others)));
        edges.extend(only_hold.map(|&holder| (to_others, holder)));
        let ring = both.iter().copied().zip(both.iter().copied().cycle().skip(1));
        edges.extend(ring.filter(|(from, to)| from != to));
        keys.resize(edges.len(), &resource.key);
    }
    (edges, keys)
}
