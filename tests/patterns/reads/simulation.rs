//! Random schedules of holders that serve, hang, release and are revoked, of readers that come and go, of jumps
//! of the clock and closing, each compared with a plain model after every step. A failure names its seed.

use std::time::Duration;

use fastrand::Rng;
use leasehold::reads::{ReadLease, Reading, Source};
use leasehold::{AcquireError, Lease};

use crate::support::model::{Answer, Model, TERM};
use crate::support::schedules::for_each_seed;
use crate::support::{Task, World};

const STEPS: usize = 60;

fn ticks(ticks: u64) -> Duration {
    Duration::from_micros(ticks)
}

/// A call that waits until all readers have left that entered under this lease or an earlier one.
struct Wait {
    reply: Task<'static, ()>,
    /// The number of the lease. Later leases have larger ones.
    last: usize,
    /// It waits for the end of that lease first.
    ends_lease: bool,
}

struct Simulation {
    world: World,
    /// The leases.
    model: Model,
    random: Rng,
    cell: ReadLease<u64, u64>,
    /// By the lease's number in the model.
    leases: Vec<Option<Lease<u64>>>,
    /// The number of the lease under which a value is served, and the value.
    served: Option<(usize, u64)>,
    readers: Vec<(Reading<u64, u64>, usize, u64)>,
    waits: Vec<Wait>,
    count: u64,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let mut model = Model::default();
        assert_eq!([model.add_holder(), model.add_holder()], [0, 1]);
        Self {
            world: World::for_seed(seed),
            model,
            random: Rng::with_seed(seed),
            cell: ReadLease::new(),
            leases: Vec::new(),
            served: None,
            readers: Vec::new(),
            waits: Vec::new(),
            count: 0,
        }
    }

    fn acquire(&mut self) {
        let holder = self.random.usize(..2);
        self.model.ask(0, 0, holder, false, |_| false);
        let (_, expected) = self.model.answers.pop().expect("it does not wait");
        let holder = self.world.leases.holder(["ann", "bob"][holder], ticks(TERM));
        match (holder.acquire(0).if_free().wait(), expected) {
            (Ok(lease), Answer::Granted(number)) => {
                assert_eq!(number, self.leases.len());
                self.leases.push(Some(lease));
            }
            (Err(AcquireError::Held { .. }), Answer::HeldBy(_))
            | (Err(AcquireError::Closed), Answer::Closed) => {}
            (answer, expected) => panic!("{answer:?}, and not {expected:?}"),
        }
    }

    /// Returns one of the leases that the program has, valid or not.
    fn any_lease(&mut self) -> Option<usize> {
        let kept: Vec<_> = (0..self.leases.len()).filter(|it| self.leases[*it].is_some()).collect();
        (!kept.is_empty()).then(|| kept[self.random.usize(..kept.len())])
    }

    fn hold(&mut self) {
        let Some(number) = self.any_lease() else { return };
        let lease = self.leases[number].as_mut().expect("it was looked for");
        match self.random.usize(..8) {
            0 | 1 => {
                self.model.renew(number);
                let held = &self.model.leases[number];
                assert_eq!(lease.renew().is_ok(), held.ended.is_none() && !held.revoked);
            }
            2..6 => {
                self.count += 1;
                let served = self.cell.serve(lease, self.count).is_ok();
                assert_eq!(served, self.model.leases[number].ended.is_none());
                if served {
                    self.served = Some((number, self.count));
                }
            }
            6 => {
                let reply = Task::new(self.cell.drain(lease));
                // Those of this lease may go on.
                self.wait(reply, number.checked_sub(1), false);
            }
            _ => {
                drop(self.leases[number].take());
                self.model.release(number);
            }
        }
    }

    fn wait(&mut self, mut reply: Task<'static, ()>, last: Option<usize>, ends_lease: bool) {
        let done = reply.poll().is_some();
        match last {
            None => assert!(done, "there is nothing to wait for"),
            Some(last) => {
                assert_eq!(done, self.is_over(last, ends_lease));
                if !done {
                    self.waits.push(Wait { reply, last, ends_lease });
                }
            }
        }
    }

    fn is_over(&self, last: usize, ends_lease: bool) -> bool {
        let is_ended = !ends_lease || self.model.leases[last].ended.is_some();
        is_ended && self.readers.iter().all(|(_, lease, _)| *lease > last)
    }

    fn revoke(&mut self) {
        let grace = self.random.usize(..2 * TERM as usize) as u64;
        let reply = Task::new(self.cell.revoke(ticks(grace)));
        let last = self.served.map(|(lease, _)| lease);
        if last.is_some_and(|lease| self.model.leases[lease].ended.is_none()) {
            self.model.revoke(0, grace);
        }
        self.wait(reply, last, true);
    }

    fn read(&mut self) {
        match self.random.usize(..3) {
            0 if !self.readers.is_empty() => {
                let at = self.random.usize(..self.readers.len());
                drop(self.readers.swap_remove(at));
            }
            _ => {
                let valid =
                    self.served.filter(|(lease, _)| self.model.leases[*lease].ended.is_none());
                let entered = self.cell.enter();
                assert_eq!(entered.is_ok(), valid.is_some());
                self.readers
                    .extend(entered.ok().zip(valid).map(|(it, (lease, value))| (it, lease, value)));
            }
        }
    }

    fn pass(&mut self) {
        let longest = if self.random.usize(..4) == 0 { 4 * TERM } else { TERM / 3 };
        let time = self.random.usize(..longest as usize) as u64;
        self.world.jump(ticks(time));
        self.model.pass(time);
    }

    fn step(&mut self) {
        match self.random.usize(..20) {
            0..4 => self.acquire(),
            4..10 => self.hold(),
            10 | 11 => self.revoke(),
            12..16 => self.read(),
            16 if self.random.usize(..8) == 0 => {
                drop(self.world.leases.close());
                self.model.close();
            }
            _ => self.pass(),
        }
        self.compare();
    }

    fn compare(&mut self) {
        let valid = self.served.filter(|(lease, _)| self.model.leases[*lease].ended.is_none());
        let answer = self.cell.read(|value| *value).ok();
        assert_eq!(answer.map(|answer| answer.value), valid.map(|(_, value)| value));
        if let (Some(answer), Some((lease, _))) = (answer, valid) {
            // If the program has forgotten the lease, only its value is known.
            let lease = self.leases[lease].as_ref().expect("a lease that was dropped is over");
            assert_eq!(answer.source, Source::Lease(lease.token()));
        }
        for (reading, lease, value) in &self.readers {
            assert_eq!(**reading, *value);
            assert_eq!(reading.check().is_ok(), self.model.leases[*lease].ended.is_none());
        }
        for mut wait in std::mem::take(&mut self.waits) {
            let done = wait.reply.run().is_some();
            assert_eq!(done, self.is_over(wait.last, wait.ends_lease));
            if !done {
                self.waits.push(wait);
            }
        }
    }

    fn run(mut self) {
        for _ in 0..STEPS {
            self.step();
        }
        self.readers.clear();
        self.compare();
        self.pass();
        self.leases.clear();
        self.world.jump(ticks(4 * TERM));
        assert!(self.waits.iter_mut().all(|wait| wait.reply.run().is_some()));
    }
}

#[test]
fn random_schedules_go_as_in_a_plain_model() {
    for_each_seed(|seed| Simulation::new(seed).run());
}
