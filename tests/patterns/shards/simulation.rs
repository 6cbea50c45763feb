//! Random schedules of members that join, leave, hang, end and come back, of workers that finish, hang and panic,
//! of jumps of the clock and closing, each compared with a plain model after every step. A failure names its seed.

use std::cell::Cell;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use fastrand::Rng;
use leasehold::Lease;
use leasehold::shards::{Member, Shards};

use super::model::{DRAIN, MEMBERS, Model, Presence, SHARDS, STEP, TERM};
use crate::support::schedules::{for_each_seed, forget};
use crate::support::{Task, World};

const STEPS: usize = 20;

fn ticks(ticks: u64) -> Duration {
    Duration::from_micros(ticks)
}

/// How a wait for a shard has ended: `None` if it was cancelled.
type Received = (Member, Option<Option<Lease<u64>>>);

enum Life {
    Waits(Task<'static, Received>, Rc<Cell<bool>>),
    Hangs(Member),
    Gone,
}

impl Life {
    fn wait(mut member: Member) -> Self {
        let is_cancelled = Rc::new(Cell::new(false));
        let cancelled = is_cancelled.clone();
        let receive = async move {
            let received = {
                let mut next = pin!(member.recv_async());
                let either = poll_fn(|cx| match cancelled.get() {
                    true => Poll::Ready(None),
                    false => next.as_mut().poll(cx).map(Some),
                });
                either.await
            };
            (member, received)
        };
        Self::Waits(Task::new(receive), is_cancelled)
    }
}

/// A lease that the program has, valid or not.
struct Work {
    lease: Lease<u64>,
    number: usize,
}

struct Simulation {
    world: World,
    shards: Shards,
    model: Model,
    random: Rng,
    members: [Life; MEMBERS],
    work: Vec<Work>,
    tokens: [u64; SHARDS],
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let world = World::for_seed(seed);
        let shards = Shards::with_leases(SHARDS as u64, world.leases.clone());
        let mut model = Model::new();
        model.has_timers = world.tier == support::Tier::Fast;
        Self {
            world,
            shards,
            model,
            random: Rng::with_seed(seed),
            members: [const { Life::Gone }; MEMBERS],
            work: Vec::new(),
            tokens: [0; SHARDS],
        }
    }

    /// Runs a member that was woken, until it waits again. Returns whether it ran.
    fn run(&mut self, number: usize, is_new: bool) -> bool {
        let Life::Waits(task, _) = &mut self.members[number] else { return false };
        let Some((member, received)) = (if is_new { task.poll() } else { task.run() }) else {
            return is_new;
        };
        self.members[number] = match received {
            Some(Some(lease)) => {
                let (shard, token) = (*lease.key() as usize, lease.token().get());
                assert!(token > self.tokens[shard], "tokens rise");
                self.tokens[shard] = token;
                // The model has its number when both have settled.
                self.work.push(Work { lease, number: 0 });
                Life::wait(member)
            }
            Some(None) => Life::Gone,
            None => Life::Hangs(member),
        };
        self.run(number, true);
        true
    }

    fn settle(&mut self) {
        while (0..MEMBERS).filter(|member| self.run(*member, false)).count() > 0 {}
        self.model.settle();
        for work in self.work.iter_mut().filter(|work| work.number == 0) {
            let number = self.model.lease(*work.lease.key() as usize);
            work.number = number.expect("the model grants it, too");
        }
        let held = self.work.iter().filter(|work| work.lease.check().is_ok()).count();
        let valid = |work: &Work| self.model.is_valid(*work.lease.key() as usize, work.number);
        assert!(self.work.iter().all(|work| work.lease.check().is_ok() == valid(work)));
        let expected = (0..SHARDS).filter(|shard| {
            self.model.lease(*shard).is_some_and(|lease| self.model.is_valid(*shard, lease))
        });
        // A worker that has forgotten its lease has it, too.
        assert!(held <= expected.count());
    }

    fn change_member(&mut self) {
        let number = self.random.usize(..MEMBERS);
        match (&self.members[number], self.random.usize(..4)) {
            (Life::Gone, _) => {
                self.members[number] = Life::wait(
                    self.shards
                        .member(format!("node {number}"), ticks(TERM))
                        .drain_limit(ticks(DRAIN)),
                );
                self.model.begin(number);
                self.run(number, true);
            }
            (Life::Waits(_, is_cancelled), 0 | 1) => {
                is_cancelled.set(true);
                self.model.members[number] = Presence::Hangs(3);
                self.run(number, true);
            }
            (Life::Hangs(_), 0 | 1) => {
                let Life::Hangs(member) = std::mem::replace(&mut self.members[number], Life::Gone)
                else {
                    unreachable!()
                };
                self.members[number] = Life::wait(member);
                self.model.members[number] = Presence::Waits;
                self.run(number, true);
            }
            (Life::Hangs(member), 2) => {
                member.end();
                self.members[number] = Life::Gone;
                self.model.end(number);
            }
            _ => {
                self.members[number] = Life::Gone;
                self.model.drop_member(number);
            }
        }
    }

    fn work(&mut self) {
        if self.work.is_empty() {
            return;
        }
        let at = self.random.usize(..self.work.len());
        let (shard, number) = (*self.work[at].lease.key() as usize, self.work[at].number);
        match self.random.usize(..8) {
            0..5 => {
                assert_eq!(self.work[at].lease.renew().is_ok(), self.model.renew(shard, number));
            }
            5 => forget(self.work.swap_remove(at).lease),
            6 => {
                let lease = self.work.swap_remove(at).lease;
                let panics = move || {
                    let _held = lease;
                    resume_unwind(Box::new("the work fails"))
                };
                assert!(catch_unwind(AssertUnwindSafe(panics)).is_err());
                self.model.release(shard, number);
            }
            _ => {
                drop(self.work.swap_remove(at).lease);
                self.model.release(shard, number);
            }
        }
    }

    /// All workers take a step, and let go if they are asked to.
    fn step_all(&mut self) {
        let Self { work, model, .. } = self;
        work.retain_mut(|Work { lease, number }| {
            let shard = *lease.key() as usize;
            let may = model.renew(shard, *number);
            assert_eq!(lease.renew().is_ok(), may);
            if !may {
                model.release(shard, *number);
            }
            may
        });
    }

    fn pass(&mut self) {
        let steps = [1, 1, 1, 2, 3][self.random.usize(..5)];
        self.world.jump(ticks(steps * STEP));
        self.model.pass(steps);
    }

    fn step(&mut self) {
        match self.random.usize(..16) {
            0..5 => self.change_member(),
            5..8 => self.work(),
            8..12 => self.step_all(),
            _ => self.pass(),
        }
        self.settle();
    }

    fn run_all(mut self) {
        for _ in 0..STEPS {
            self.step();
        }
        let mut closed = Task::new(self.shards.close());
        self.model.close();
        self.settle();
        assert!(self.members.iter().all(|member| !matches!(member, Life::Waits(..))));
        self.step_all();
        self.settle();
        self.world.jump(ticks(DRAIN));
        assert!(closed.poll().is_some(), "all shards are over");
        drop((self.members, self.work));
        self.world.jump(ticks(2 * TERM));
        assert!(self.world.is_empty() && self.world.table.waiting().is_empty());
    }
}

#[test]
fn random_schedules_go_as_in_a_plain_model() {
    for_each_seed(|seed| Simulation::new(seed).run_all());
}
