//! The patterns across processes, on the in-memory store behind a faulty network.

mod connection;
mod election;
mod reads;
mod registry;
mod reserved_keys;
mod scope;
mod shards;
mod simulation;

use std::iter;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::grantor::{Grantor, Request, Timing};
use leasehold::leadership::Election;
use leasehold::registry::{Change, Changes, Event, Registry};
use leasehold::shards::{Member, Shards};
use leasehold::testing::cluster::{Cluster, Process};
use leasehold::testing::store::{Connection, Store};
use leasehold::{Lease, Token};

use crate::support::Task;

const PROMISE: Duration = Duration::from_secs(10);
const KEEPS: Duration = Duration::from_secs(8);
/// Long enough for a notice to cause a listing, and much shorter than the polling interval.
const MOMENT: Duration = Duration::from_millis(50);
/// A term that outlasts each test.
const LONG: Duration = Duration::from_secs(3600);

fn cluster<const N: usize>(seed: u64) -> (Cluster, [Process; N]) {
    let cluster = Cluster::new(Timing::new(PROMISE).unwrap(), seed);
    let processes = [(); N].map(|()| cluster.process());
    (cluster, processes)
}

/// Returns the output of a future that needs no time to pass.
#[track_caller]
fn now<T>(future: impl Future<Output = T>) -> T {
    Task::new(future).poll().expect("it is ready")
}

fn election(process: &Process) -> Election<u64> {
    now(Election::on(process.leases(), "boss")).unwrap()
}

fn registry(process: &Process) -> Registry<u64, String> {
    now(Registry::on(process.leases(), "services")).unwrap()
}

fn shards(process: &Process, count: u64) -> Shards {
    now(Shards::on(process.leases(), "orders", count)).unwrap()
}

/// Returns the unread changes as text, without snapshots.
fn events(changes: &mut Changes<Change<u64, String>>) -> Vec<String> {
    let describe = |change: Change<u64, String>| match change.event {
        Event::Set(entry) => Some(format!("set {}", entry.value())),
        Event::Overdue(entry) => Some(format!("overdue {}", entry.value())),
        Event::Removed(entry, cause) => Some(format!("{cause:?} {}", entry.value())),
        _ => None,
    };
    iter::from_fn(|| changes.try_recv()).filter_map(describe).collect()
}

/// A member that works on its shards itself. It cancels every `recv` that is not ready.
struct Worker {
    member: Member,
    held: Vec<Lease<u64>>,
}

impl Worker {
    fn new(shards: &Shards, name: &str) -> Self {
        Self { member: shards.member(name, PROMISE), held: Vec::new() }
    }

    fn step(&mut self) {
        self.held.retain_mut(|shard| shard.renew().is_ok());
        self.receive();
    }

    /// Like `step`, but keeps a revoked shard for its whole drain limit.
    fn step_until_lost(&mut self) {
        self.held.retain_mut(|shard| shard.renew().is_ok() || shard.check().is_ok());
        self.receive();
    }

    fn receive(&mut self) {
        self.held.extend(iter::from_fn(|| {
            // The first poll may only yield.
            let mut next = Task::new(self.member.recv_async());
            next.poll().or_else(|| next.run())?
        }));
    }

    fn valid(&self) -> Vec<(u64, Token)> {
        self.held.iter().filter_map(|shard| Some((*shard.key(), shard.check().ok()?))).collect()
    }
}

/// Lets time pass in 20 steps while the workers work. Returns how many shards each has.
fn work<const N: usize>(
    cluster: &Cluster,
    mut workers: [&mut Worker; N],
    time: Duration,
) -> [usize; N] {
    for _ in 0..20 {
        workers.iter_mut().for_each(|worker| worker.step());
        cluster.pass(time / 20);
    }
    workers.map(|worker| worker.valid().len())
}

/// Sees each request on its way to the store, and may keep it.
type Filter = Box<dyn FnMut(Request<String>) -> Option<Request<String>> + Send>;

struct Filtered(Connection, Arc<Mutex<Filter>>);

impl Grantor<String> for Filtered {
    fn submit(&self, request: Request<String>) {
        let passed = self.1.lock().unwrap()(request);
        passed.into_iter().for_each(|request| self.0.submit(request));
    }

    fn timing(&self) -> Timing {
        self.0.timing()
    }

    fn lists(&self) -> bool {
        true
    }

    fn store_name(&self) -> Option<&str> {
        Some("filtered")
    }
}

/// Returns a cluster, and a function that sets the filter of all its connections.
fn filtered() -> (Cluster, impl Fn(Filter)) {
    let (clock, filter) = (ManualClock::new(), Arc::new(Mutex::new(Box::new(Some) as Filter)));
    let store = Store::by_hand(clock.clone());
    let (server, shared) = (store.clone(), filter.clone());
    let connect = move |timing| Filtered(server.connect(timing), shared.clone());
    let cluster =
        Cluster::of(connect, move || store.run(), clock, Timing::new(PROMISE).unwrap(), 0);
    (cluster, move |new| *filter.lock().unwrap() = new)
}
