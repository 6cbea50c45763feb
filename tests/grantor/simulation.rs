//! Random schedules of processes that work, hang, restart and are cut off, on a network that delays, loses,
//! repeats and reorders messages. After every step, a plain model says what may be true. A failure names its seed.

use std::collections::BTreeSet;
use std::time::Duration;

use fastrand::Rng;
use leasehold::grantor::Timing;
use leasehold::testing::cluster::{Cluster, Process};
use leasehold::testing::faults::Trouble;
use leasehold::{AcquireError, Cause, Ends, Holder, Lease};

use crate::support::Task;
use crate::support::schedules::{Draw, for_each_seed};

const STEPS: usize = 40;
const PROCESSES: usize = 3;
const KEYS: usize = 2;
const PROMISE: Duration = Duration::from_secs(10);
const TERM: Duration = Duration::from_secs(8);
/// The holder's limit.
const LIMIT: Duration = Duration::from_secs(9);

/// What the model knows about a lease.
struct Record {
    lease: Option<Lease<u64>>,
    key: usize,
    token: u64,
    holder: usize,
    /// By what its work has done, it is valid until the first of these times at least, and until the second at most.
    until: (Duration, Duration),
    /// It is renewed in the background.
    is_kept: bool,
    ended: Option<Cause>,
}

impl Record {
    fn release(&mut self) {
        if let Some(lease) = self.lease.take() {
            let released = lease.release();
            self.ended = Some(released.err().map_or(Cause::Released, |lost| lost.cause));
        }
    }
}

struct Member {
    holder: Holder<u64>,
    process: usize,
    is_ended: bool,
}

/// A process, and the troubles that may keep it from renewing.
struct Node {
    process: Process<u64>,
    ends: Ends<u64>,
    is_in_trouble: bool,
    is_paused: bool,
    /// When it was in trouble last.
    troubled: Option<Duration>,
}

struct Request {
    task: Task<'static, Result<Lease<u64>, AcquireError>>,
    holder: usize,
}

/// The events of a resource that may have ended its leases.
#[derive(Default)]
struct Resource {
    is_revoked: bool,
    /// The processes that have reacquired it.
    takers: BTreeSet<usize>,
    last_token: u64,
}

/// Two processes have the same name, and take their leases from each other.
fn name_in(process: usize) -> &'static str {
    ["ann", "bob"][process % 2]
}

struct Simulation {
    cluster: Cluster<u64>,
    random: Rng,
    now: Duration,
    nodes: Vec<Node>,
    /// The last one of each process is its present holder.
    members: Vec<Member>,
    requests: Vec<Request>,
    records: Vec<Record>,
    resources: [Resource; KEYS],
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let cluster = Cluster::new(Timing::new(PROMISE).unwrap(), seed);
        let node = |process: Process<u64>| Node {
            ends: process.leases().ends(),
            process,
            is_in_trouble: false,
            is_paused: false,
            troubled: None,
        };
        let mut simulation = Self {
            nodes: (0..PROCESSES).map(|_| node(cluster.process())).collect(),
            cluster,
            random: Rng::with_seed(seed),
            now: Duration::ZERO,
            members: Vec::new(),
            requests: Vec::new(),
            records: Vec::new(),
            resources: Default::default(),
        };
        (0..PROCESSES).for_each(|process| simulation.add_member(process));
        simulation
    }

    fn add_member(&mut self, process: usize) {
        let holder = self.nodes[process].process.leases().holder(name_in(process), TERM);
        self.members.push(Member { holder, process, is_ended: false });
    }

    fn present(&self, process: usize) -> usize {
        self.members.iter().rposition(|member| member.process == process).unwrap()
    }

    fn runs(&self, holder: usize) -> bool {
        !self.nodes[self.members[holder].process].is_paused
    }

    /// Returns whether something has kept a holder's process from renewing lately.
    fn was_in_trouble(&self, holder: usize) -> bool {
        let node = &self.nodes[self.members[holder].process];
        let is_recent = |at: Duration| at + PROMISE >= self.now;
        node.is_in_trouble || node.is_paused || node.troubled.is_some_and(is_recent)
    }

    // ---- steps ---------------------------------------------------------------------------------

    fn ask(&mut self) {
        let process = self.random.usize(..PROCESSES);
        let holder = self.present(process);
        if !self.runs(holder) {
            return;
        }
        let key = self.random.usize(..KEYS);
        let member = &self.members[holder].holder;
        let request = match self.random.usize(..8) {
            0 => {
                self.resources[key].takers.insert(process);
                member.reacquire(key as u64)
            }
            1 => member.acquire(key as u64).if_free(),
            2 => member.acquire(key as u64).timeout(self.random.up_to(PROMISE)),
            _ => member.acquire(key as u64),
        };
        let mut task = Task::new(request);
        match task.poll() {
            Some(answer) => self.answer(holder, answer),
            None => self.requests.push(Request { task, holder }),
        }
    }

    fn answer(&mut self, holder: usize, answer: Result<Lease<u64>, AcquireError>) {
        let lease = match answer {
            Ok(lease) => lease,
            Err(AcquireError::HolderEnded) => return assert!(self.members[holder].is_ended),
            Err(AcquireError::Unreachable) => return assert!(self.was_in_trouble(holder)),
            Err(AcquireError::Held { by: Some(_) } | AcquireError::TimedOut) => return,
            Err(error) => panic!("{error}"),
        };
        let (key, token) = (*lease.key() as usize, lease.token().get());
        let resource = &mut self.resources[key];
        assert!(token > resource.last_token || !resource.takers.is_empty(), "tokens rise");
        resource.last_token = resource.last_token.max(token);
        let until = (self.now + TERM, self.now + LIMIT);
        let lease = Some(lease);
        let record = Record { lease, key, token, holder, until, is_kept: false, ended: None };
        self.records.push(record);
    }

    fn work(&mut self) {
        let is_worked_on = |record: &Record| record.lease.is_some() && self.runs(record.holder);
        let held = (0..self.records.len()).filter(|&at| is_worked_on(&self.records[at]));
        let held: Vec<_> = held.collect();
        if held.is_empty() {
            return;
        }
        let record = &mut self.records[held[self.random.usize(..held.len())]];
        let lease = record.lease.as_mut().unwrap();
        match self.random.usize(..8) {
            0..4 => {
                let is_renewed = lease.renew().is_ok();
                if is_renewed {
                    (record.until, record.is_kept) = ((self.now + TERM, self.now + LIMIT), false);
                }
            }
            4 => {
                let limit = self.random.up_to(TERM * 4);
                if lease.renew_for(limit).is_ok() {
                    let least = self.now + limit.max(TERM);
                    (record.until, record.is_kept) = ((least, self.now + limit + LIMIT), true);
                }
            }
            5 | 6 => record.release(),
            _ => {} // It hangs.
        }
    }

    fn disturb(&mut self, process: usize) {
        let trouble = match self.random.usize(..5) {
            0 => Trouble::blocked(),
            1 => Trouble::none().delay(self.random.up_to(PROMISE / 4)).repeat(30),
            2 => Trouble::none().lose_requests(40).lose_answers(40).repeat(30),
            _ => Trouble::none(),
        };
        self.note_trouble(process);
        self.nodes[process].is_in_trouble = trouble != Trouble::none();
        self.nodes[process].process.faults().set(trouble);
    }

    fn note_trouble(&mut self, process: usize) {
        let node = &mut self.nodes[process];
        if node.is_in_trouble || node.is_paused {
            node.troubled = Some(self.now);
        }
    }

    fn pause_or_resume(&mut self, process: usize) {
        self.note_trouble(process);
        let node = &mut self.nodes[process];
        node.is_paused = !node.is_paused;
        match node.is_paused {
            true => node.process.pause(),
            false => node.process.resume(),
        }
    }

    fn interfere(&mut self) {
        let process = self.random.usize(..PROCESSES);
        match self.random.usize(..10) {
            0..4 => self.disturb(process),
            4 => self.pause_or_resume(process),
            5 if !self.requests.is_empty() => {
                let request = self.random.usize(..self.requests.len());
                if self.runs(self.requests[request].holder) {
                    self.cluster.run(); // Wakes those that were answered just now.
                    assert_eq!(self.requests.swap_remove(request).task.cancel(), 0);
                }
            }
            _ if self.nodes[process].is_paused => {}
            6 | 7 => {
                let (key, grace) = (self.random.usize(..KEYS), self.random.up_to(PROMISE * 2));
                self.resources[key].is_revoked = true;
                drop(self.nodes[process].process.leases().revoke(key as u64, grace));
            }
            8 => {
                let holder = self.present(process);
                self.members[holder].holder.end();
                self.members[holder].is_ended = true;
                self.add_member(process);
            }
            _ => {}
        }
    }

    fn pass(&mut self, time: Duration) {
        self.cluster.pass(time);
        self.now += time;
    }

    /// Suspends the whole machine.
    fn jump(&mut self, time: Duration) {
        self.cluster.clock().advance(time);
        self.now += time;
        self.nodes.iter_mut().for_each(|node| node.troubled = Some(self.now));
    }

    fn step(&mut self) {
        match self.random.usize(..16) {
            0..4 => self.ask(),
            4..9 => self.work(),
            9..12 => self.interfere(),
            12 => {
                let time = self.random.up_to(PROMISE);
                self.jump(time);
            }
            _ => {
                let time = self.random.up_to(TERM / 2);
                self.pass(time);
            }
        }
        self.compare();
    }

    // ---- what may be true ----------------------------------------------------------------------

    fn compare(&mut self) {
        let mut at = 0;
        while at < self.requests.len() {
            let holder = self.requests[at].holder;
            match self.runs(holder).then(|| self.requests[at].task.run()).flatten() {
                Some(answer) => {
                    self.requests.swap_remove(at);
                    self.answer(holder, answer);
                }
                None => at += 1,
            }
        }
        for at in 0..self.records.len() {
            self.check(at);
        }
        for key in 0..KEYS {
            let valid = self.records.iter().filter(|it| it.key == key && it.ended.is_none());
            let one = valid.clone().filter(|it| !self.was_taken_over(it)).count();
            let tokens: Vec<_> = valid.map(|it| it.token).collect();
            assert!(one < 2, "{tokens:?} are valid");
        }
    }

    /// Returns whether a takeover that its process does not know of may have ended a lease: one by another process of the
    /// same name, or a late message of its own. The lease goes on until it learns of that, and only the tokens protect
    /// the resource meanwhile.
    fn was_taken_over(&self, former: &Record) -> bool {
        let process = self.members[former.holder].process;
        // The request may have been on its way for long.
        let mut takers = self.resources[former.key].takers.iter();
        let is_unknown = |taker| taker != process || self.was_in_trouble(former.holder);
        takers.any(|taker| is_unknown(*taker) && name_in(*taker) == name_in(process))
    }

    /// Checks that a lease is over if it must be, and not without a cause.
    fn check(&mut self, at: usize) {
        let record = &self.records[at];
        let Some(lease) = &record.lease else { return };
        let cause = lease.check().err().map(|lost| lost.cause);
        if record.ended.is_some() {
            return assert_eq!(cause, record.ended, "the first cause stays");
        }
        let (resource, is_ended) =
            (&self.resources[record.key], self.members[record.holder].is_ended);
        let may_be = match cause {
            None => !is_ended && (self.now < record.until.1 || resource.is_revoked),
            Some(Cause::Expired) => {
                self.now >= record.until.0 || record.is_kept && self.was_in_trouble(record.holder)
            }
            Some(Cause::Unreachable) => self.was_in_trouble(record.holder),
            Some(Cause::Revoked) => resource.is_revoked,
            Some(Cause::Taken) => !resource.takers.is_empty(),
            Some(Cause::HolderEnded) => is_ended,
            _ => false,
        };
        assert!(may_be, "{cause:?} of token {} on {} at {:?}", record.token, record.key, self.now);
        self.records[at].ended = cause;
    }

    /// Has the network recover and all work end. Nothing is left.
    fn finish(mut self) {
        for process in 0..PROCESSES {
            if self.nodes[process].is_paused {
                self.pause_or_resume(process);
            }
            self.nodes[process].process.faults().set(Trouble::none());
        }
        // They are served one after the other. A task has a term to run when it was granted a lease.
        for _ in 0..=4 * self.requests.len() + 4 {
            self.compare();
            self.records.iter_mut().for_each(Record::release);
            self.pass(TERM / 2);
        }
        self.compare();
        self.records.iter_mut().for_each(Record::release);
        assert!(self.requests.is_empty(), "requests that wait, and should not");
        let stranger = self.nodes[0].process.leases().holder("a stranger", TERM);
        for key in 0..KEYS as u64 {
            assert!(stranger.acquire(key).if_free().wait().is_ok(), "{key} is free");
        }
        for (number, node) in self.nodes.iter_mut().enumerate() {
            let closed = self.cluster.wait(node.process.leases().close(), PROMISE * 2);
            assert!(closed.is_some(), "nothing is left");
            let reported = node.ends.iter().filter(|end| &*end.holder != "a stranger");
            let mut reported: Vec<_> = reported.map(|end| (end.token.get(), end.cause)).collect();
            let is_own = |it: &&Record| self.members[it.holder].process == number;
            let own = self.records.iter().filter(is_own);
            let mut ended: Vec<_> = own.map(|it| (it.token, it.ended.unwrap())).collect();
            reported.sort_by_key(|(token, _)| *token);
            ended.sort_by_key(|(token, _)| *token);
            assert_eq!(reported, ended, "each end is reported once");
        }
    }
}

fn simulate(seed: u64) {
    let mut simulation = Simulation::new(seed);
    (0..STEPS).for_each(|_| simulation.step());
    simulation.finish();
}

#[test]
fn random_schedules_with_faults_go_as_a_plain_model_allows() {
    for_each_seed(simulate);
}

#[test]
fn a_cancelled_takeover_can_arrive_after_a_later_grant_to_its_process() {
    simulate(84_921);
}
