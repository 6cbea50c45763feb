//! Three processes under random faults and pauses: safe at every step, and in agreement once the faults stop.

use std::collections::HashMap;

use fastrand::Rng;
use leasehold::reads::{ReadLease, Source};
use leasehold::registry::Registration;
use leasehold::testing::faults::Trouble;
use leasehold::{AcquireError, Holder, Leases};

use super::*;
use crate::support::schedules::{Draw, for_seeds, full};

const STEP: Duration = Duration::from_millis(500);

trait Node: Sized {
    fn start(process: &Process, seed: u64) -> Self;
    fn act(&mut self, random: &mut Rng);
    fn step(&mut self);
    fn assert_safe(nodes: &[Self]);
    fn assert_settled(nodes: &[Self]);
}

fn simulate<N: Node>(seed: u64) {
    let ((cluster, processes), mut random) = (cluster::<3>(seed), Rng::with_seed(seed));
    let mut nodes = processes.each_ref().map(|process| N::start(process, seed));
    let slow = Trouble::none().delay(STEP * 3);
    let troubles = [
        Trouble::none(),
        slow,
        slow.lose_requests(20).lose_answers(20).repeat(20),
        Trouble::blocked(),
    ];
    let mut paused_until = [0; 3];
    for step in 0..220 {
        for ((node, process), paused_until) in
            nodes.iter_mut().zip(&processes).zip(&mut paused_until)
        {
            if step < *paused_until {
                continue;
            }
            process.resume();
            node.step();
            match random.u8(..60) {
                _ if step >= 120 => process.faults().set(Trouble::none()),
                0 => {
                    process.pause();
                    *paused_until = step + random.u32(..30);
                }
                1..5 => process.faults().set(*random.pick(&troubles)),
                5..20 => node.act(&mut random),
                _ => {}
            }
        }
        N::assert_safe(&nodes);
        cluster.pass(STEP);
    }
    N::assert_settled(&nodes);
}

type Owned = Registration<u64, String>;

/// Competes for one key, as a candidate does, and watches it.
struct Contender {
    registry: Registry<u64, String>,
    changes: Changes<Change<u64, String>>,
    request: Option<Task<'static, Result<Owned, AcquireError>>>,
    owned: Option<Owned>,
    version: u64,
    /// The token and value that the watcher saw last, and whether that entry is still there.
    seen: Option<((Token, u64), bool)>,
}

impl Node for Contender {
    fn start(process: &Process, _: u64) -> Self {
        let registry = registry(process);
        Self {
            changes: registry.watch(),
            registry,
            request: None,
            owned: None,
            version: 0,
            seen: None,
        }
    }

    fn act(&mut self, random: &mut Rng) {
        if random.one_in(3) {
            (self.owned, self.request) = (None, None);
        } else if let Some(owned) = &self.owned {
            self.version += 1;
            owned.set(self.version.to_string()).unwrap();
        }
    }

    fn step(&mut self) {
        if let Some(request) = &mut self.request {
            self.owned = request.run().map(Result::unwrap);
        } else if self.owned.is_none() {
            let request =
                self.registry.provider("node", PROMISE).register(1, self.version.to_string());
            self.owned = self.request.insert(Task::new(request)).poll().map(Result::unwrap);
        }
        self.request.take_if(|_| self.owned.is_some());
        self.owned.take_if(|owned| owned.renew().is_err());
        while let Some(change) = self.changes.try_recv() {
            match (change.event, self.seen) {
                (Event::Set(entry), seen) => {
                    let new = (entry.lease().token(), entry.value().parse().unwrap());
                    let follows = |(old, is_there): ((Token, u64), bool)| {
                        old <= new && (!is_there || old.0 == new.0)
                    };
                    assert!(seen.is_none_or(follows), "{new:?} after {seen:?}");
                    self.seen = Some((new, true));
                }
                (Event::Removed(entry, _), Some((old, true))) if entry.lease().token() == old.0 => {
                    self.seen = Some((old, false));
                }
                (Event::Snapshot { .. }, None) | (Event::Overdue(_), Some((_, true))) => {}
                unexpected => panic!("{unexpected:?}"),
            }
        }
    }

    fn assert_safe(nodes: &[Self]) {
        assert!(nodes.iter().filter_map(|node| node.owned.as_ref()?.check().ok()).count() <= 1);
    }

    fn assert_settled(nodes: &[Self]) {
        let owner = nodes
            .iter()
            .find_map(|node| Some((node.owned.as_ref()?.token(), node.version)))
            .unwrap();
        for node in nodes {
            assert_eq!(node.seen, Some((owner, true)));
            assert_eq!(node.registry.get(&1).unwrap().lease().token(), owner.0);
        }
    }
}

#[test]
fn one_owner_at_a_time_and_watchers_never_go_back() {
    for_seeds(if full() { 10_000 } else { 100 }, simulate::<Contender>);
}

/// Serves reads under one key, whose holders all have the same name.
struct Cache {
    leases: Leases,
    holder: Holder,
    price: ReadLease<u64>,
    request: Option<Task<'static, Result<Lease, AcquireError>>>,
    /// For how many more steps that request waits, if it is a takeover. Namesakes that keep reacquiring revoke each other's
    /// grants, as their nodes collect them only once per step.
    patience: Option<u32>,
    lease: Option<Lease>,
    /// For how many steps it has had that lease.
    age: u32,
    /// The token of its latest grant.
    newest: Option<Token>,
}

impl Cache {
    fn send(&mut self, request: leasehold::Acquire, patience: Option<u32>) {
        self.patience = patience;
        let result = self.request.insert(Task::new(request)).poll();
        self.collect(result);
    }

    fn collect(&mut self, result: Option<Result<Lease, AcquireError>>) {
        let Some(result) = result else { return };
        self.request = None;
        if let Ok(lease) = result {
            self.newest = self.newest.max(Some(lease.token()));
            self.lease = Some(lease);
            self.age = 0;
        }
    }

    fn serve(&self) {
        if let Some(lease) = &self.lease {
            let _ = self.price.serve(lease, 3);
        }
    }
}

impl Node for Cache {
    fn start(process: &Process, seed: u64) -> Self {
        let leases = process.leases().clone();
        let price = match seed % 4 {
            0 => now(ReadLease::on(&leases, "price")).unwrap(),
            _ => ReadLease::new(),
        };
        let holder = leases.holder("node", PROMISE);
        Self {
            leases,
            holder,
            price,
            request: None,
            patience: None,
            lease: None,
            age: 0,
            newest: None,
        }
    }

    fn act(&mut self, random: &mut Rng) {
        match random.u8(..12) {
            0 | 1 => self.send(self.holder.reacquire("price"), Some(30)),
            2 | 3 => self.send(self.holder.reacquire("price").if_free(), None),
            4 => drop(self.leases.revoke("price", STEP * random.u32(..4))),
            5 => self.lease = None,
            6 => {
                self.holder.end();
                self.holder = self.leases.holder("node", PROMISE);
            }
            _ => self.serve(),
        }
    }

    fn step(&mut self) {
        self.lease.take_if(|lease| lease.renew().is_err() && lease.check().is_err());
        self.patience = self.patience.map(|steps| steps.saturating_sub(1));
        if self.patience == Some(0) {
            self.request = None;
        }
        if let Some(request) = &mut self.request {
            let result = request.run();
            self.collect(result);
        } else if self.lease.is_none() {
            self.send(self.holder.acquire("price"), None);
        }
        // It serves late, so that some takeovers find the lease unpinned.
        self.age += 1;
        if self.age == 8 {
            self.serve();
        }
    }

    fn assert_safe(nodes: &[Self]) {
        let newest = nodes.iter().filter_map(|node| node.newest).max();
        for answer in nodes.iter().filter_map(|node| node.price.read(|_| ()).ok()) {
            assert_eq!(Some(answer.source), newest.map(Source::Lease), "a stale read");
        }
    }

    fn assert_settled(nodes: &[Self]) {
        assert_eq!(nodes.iter().filter(|node| node.price.enter().is_ok()).count(), 1);
    }
}

#[test]
fn no_read_is_served_once_a_successor_has_the_lease() {
    for_seeds(if full() { 10_000 } else { 200 }, simulate::<Cache>);
}

/// A shard member that is sometimes restarted, by mistake with another count.
struct Server {
    /// The right group and the wrong one.
    groups: [Shards; 2],
    is_even: bool,
    is_wrong: bool,
    /// Steps until a wrong count is corrected.
    patience: u32,
    worker: Worker,
    /// Shards of former members, with their count and the steps for which they are still used.
    draining: Vec<(Lease<u64>, bool, u32)>,
}

impl Server {
    fn restart(&mut self, is_wrong: bool) {
        self.draining.extend(self.worker.held.drain(..).map(|shard| (shard, self.is_wrong, 6)));
        self.worker = Worker::new(&self.groups[usize::from(is_wrong)], "node");
        (self.is_wrong, self.patience) = (is_wrong, 20);
    }
}

impl Node for Server {
    fn start(process: &Process, seed: u64) -> Self {
        let is_even = seed.is_multiple_of(2);
        let groups = [6, 4]
            .map(|count| shards(process, count))
            .map(|it| if is_even { it.even() } else { it });
        let worker = Worker::new(&groups[0], "node");
        Self { groups, is_even, is_wrong: false, patience: 0, worker, draining: Vec::new() }
    }

    fn act(&mut self, random: &mut Rng) {
        match random.u8(..4) {
            0 => self.restart(random.bool()),
            _ => drop(self.worker.held.pop()),
        }
    }

    fn step(&mut self) {
        self.patience = self.patience.saturating_sub(1);
        if self.worker.member.error().is_some() || self.is_wrong && self.patience == 0 {
            self.restart(false);
        }
        self.worker.step();
        self.draining.iter_mut().for_each(|(.., steps)| *steps -= 1);
        self.draining.retain(|(.., steps)| *steps > 0);
    }

    fn assert_safe(nodes: &[Self]) {
        let mut owned = HashMap::new();
        for node in nodes {
            let held = node.worker.held.iter().map(|shard| (shard, node.is_wrong));
            let all =
                held.chain(node.draining.iter().map(|(shard, is_wrong, _)| (shard, *is_wrong)));
            for (shard, is_wrong) in all.filter(|(shard, _)| shard.check().is_ok()) {
                assert!(owned.values().all(|other| *other == is_wrong), "two counts are in use");
                assert!(owned.insert(*shard.key(), is_wrong).is_none(), "a shard has two owners");
            }
        }
    }

    fn assert_settled(nodes: &[Self]) {
        let shares = Vec::from_iter(nodes.iter().map(|node| node.worker.valid().len()));
        assert!(
            shares.iter().sum::<usize>() == 6 && (!nodes[0].is_even || shares == [2; 3]),
            "{shares:?}"
        );
    }
}

#[test]
fn no_key_has_two_shard_owners_and_every_shard_ends_up_owned() {
    for_seeds(if full() { 5_000 } else { 40 }, simulate::<Server>);
}
