//! Deadlocks across all kinds of lease: reads the queues, and numbers their holders for the search.

use core::mem;
use std::collections::{HashMap, HashSet};

use super::deadlock::Deadlock;
use crate::id::HolderId;
use crate::key::Key;
use crate::leases::api::leases::Leases;
use crate::leases::common::role::Role;
use crate::leases::state::LeasesState;
use crate::leases::state::seam::Queue;
use crate::monitor::wait_graph::{Resource, deadlocks};
use crate::sync::std_arc::Arc;

/// Stands for the number of a grant, if a writer holds readers back while it still waits.
const NOT_GRANTED: u64 = u64::MAX;

impl<K: Key> Leases<K> {
    /// Returns wait-for cycles among holders, to diagnose a stall. A cycle ends when one of its leases expires or is
    /// revoked, or when one of its requests [times out](crate::Acquire::timeout).
    ///
    /// A cycle can include [permits](crate::permits). A wait for one counts only if every holder of the key's permits is
    /// blocked too. Where cycles overlap, some are omitted, but each deadlocked holder appears at least once.
    ///
    /// If several tasks share a holder, one may hold a lease while another waits, so a cycle may not be a deadlock. For
    /// that reason, a holder that waits only for itself is not reported. Remote leases report nothing.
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
    ///         println!("{deadlock}"); // ann waits for "to" behind bob, and bob waits for "from" behind ann: …
    ///     }
    /// });
    /// ```
    #[must_use]
    pub fn deadlocks(&self) -> Vec<Deadlock<K>> {
        let (names, resources) = lasting_queues(self.state());
        let wait = |(holder, key): (usize, &K)| (names[holder].clone(), key.clone());
        let deadlock = |cycle: Vec<_>| Deadlock { waits: cycle.into_iter().map(wait).collect() };
        deadlocks(names.len(), &resources).into_iter().map(deadlock).collect()
    }
}

/// Returns the queues of all kinds of lease.
fn queues<K: Key>(leases: &LeasesState<K>) -> Vec<Queue<K>> {
    let mut queues = leases.plain_queues();
    for queue in leases.permit_queues() {
        if queue.needs_one {
            queues.push(queue);
        } else {
            split_at_writers(leases, queue, &mut queues);
        }
    }
    queues
}

/// Adds a queue of readers and writers. A reader waits for the writer ahead of it, even if the key has only readers. So
/// the readers behind each writer get a queue of their own, with that writer as its holder.
fn split_at_writers<K: Key>(
    leases: &LeasesState<K>,
    mut queue: Queue<K>,
    queues: &mut Vec<Queue<K>>,
) {
    let mut behind_writers = Vec::new();
    for id in mem::take(&mut queue.waiters) {
        if leases.tenure(id).is_some_and(|request| request.role() == Role::Exclusive) {
            queue.waiters.push(id);
            let holders = vec![(id, NOT_GRANTED)];
            behind_writers.push(Queue {
                key: queue.key.clone(),
                needs_one: false,
                holders,
                waiters: Vec::new(),
            });
        } else {
            behind_writers.last_mut().unwrap_or(&mut queue).waiters.push(id);
        }
    }
    queues.push(queue);
    queues.extend(behind_writers.into_iter().filter(|readers| !readers.waiters.is_empty()));
}

/// Returns the holders' names and the waits that existed at one moment: between two passes that both found them.
fn lasting_queues<K: Key>(leases: &LeasesState<K>) -> (Vec<Arc<str>>, Vec<Resource<K>>) {
    let (mut grants, mut waits) = (HashSet::new(), HashMap::new());
    for queue in queues(leases) {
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
    let mut resources: Vec<_> = queues(leases).into_iter().filter_map(resource).collect();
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
