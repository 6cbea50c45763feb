//! Random schedules of holders that work, hang, panic, end and come back, of revocations, jumps of the clock and
//! closing, each compared with a plain model after every step. A failure names its seed.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use fastrand::Rng;
use leasehold::{AcquireError, Holder, Lease, Reply, Unreachable};

use crate::support::model::{Answer, KEYS, Model, TERM};
use crate::support::schedules::{for_each_seed, ticks};
use crate::support::{Task, Tier, World};

const STEPS: usize = 60;
const NAMES: [&str; 3] = ["ann", "bob", "carl"];

type Request = Task<'static, Result<Lease<u64>, AcquireError>>;

struct Simulation {
    world: World,
    model: Model,
    random: Rng,
    /// The holder that has each name at present, and its number in the model.
    holders: Vec<(Holder<u64>, usize)>,
    /// By the holder's number.
    names: Vec<usize>,
    requests: Vec<Option<Request>>,
    /// By the lease's number in the model.
    leases: Vec<Option<Lease<u64>>>,
    tokens: [u64; KEYS],
    closed: Option<Task<'static, Result<(), Unreachable>>>,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let tiers = [Tier::Shared, Tier::Fast, Tier::Distant, Tier::DistantInTable];
        let world = World::of(tiers[seed as usize % tiers.len()]);
        let mut simulation = Self {
            model: Model::of(&world),
            world,
            random: Rng::with_seed(seed),
            holders: Vec::new(),
            names: Vec::new(),
            requests: Vec::new(),
            leases: Vec::new(),
            tokens: [0; KEYS],
            closed: None,
        };
        for name in 0..NAMES.len() {
            let holder = simulation.new_holder(name);
            simulation.holders.push(holder);
        }
        simulation
    }

    fn new_holder(&mut self, name: usize) -> (Holder<u64>, usize) {
        self.names.push(name);
        (self.world.leases.holder(NAMES[name], ticks(TERM)), self.model.add_holder())
    }

    /// Returns one of the leases that the program still has.
    fn any_lease(&mut self) -> Option<usize> {
        let held: Vec<_> = (0..self.leases.len()).filter(|&it| self.leases[it].is_some()).collect();
        (!held.is_empty()).then(|| held[self.random.usize(..held.len())])
    }

    fn ask(&mut self) {
        let (key, name) = (self.random.usize(..KEYS), self.random.usize(..NAMES.len()));
        let (holder, number) = &self.holders[name];
        let (waits, takes_over) = (self.random.usize(..4) > 0, self.random.usize(..4) == 0);
        // Every third grant of a tiny slot is its last. After that one, requests that wait come first.
        let takes_over = takes_over && !cfg!(leasehold_tiny);
        let request = match takes_over {
            true => holder.reacquire(key as u64),
            false => holder.acquire(key as u64),
        };
        let mut task = Task::new(if waits { request } else { request.if_free() });
        let (number, names) = (*number, &self.names);
        let takes_from = |other: usize| takes_over && names[other] == name;
        self.model.ask(self.requests.len(), key, number, waits, takes_from);
        let done = task.poll();
        self.requests.push(Some(task));
        if let Some(done) = done {
            self.answer(self.requests.len() - 1, done);
        }
    }

    /// Compares the answer to a request with the model's.
    fn answer(&mut self, request: usize, answer: Result<Lease<u64>, AcquireError>) {
        self.requests[request] = None;
        let at = self.model.answers.iter().position(|(other, _)| *other == request);
        let (_, expected) = self.model.answers.swap_remove(at.expect("the model has it wait"));
        match (answer, expected) {
            (Ok(lease), Answer::Granted(number)) => {
                let (token, last) = (lease.token().get(), &mut self.tokens[*lease.key() as usize]);
                assert!(token > *last, "tokens rise");
                *last = token;
                if self.leases.len() <= number {
                    self.leases.resize_with(number + 1, || None);
                }
                self.leases[number] = Some(lease);
            }
            (Err(AcquireError::Held { by }), Answer::HeldBy(holder)) => {
                assert_eq!(by.as_deref(), Some(NAMES[self.names[holder]]));
            }
            (Err(AcquireError::HolderEnded), Answer::HolderEnded) => {}
            (Err(AcquireError::Closed), Answer::Closed) => {}
            (answer, expected) => panic!("{answer:?}, and not {expected:?}"),
        }
    }

    fn work(&mut self) {
        let Some(number) = self.any_lease() else { return };
        let lease = self.leases[number].as_mut().unwrap();
        match self.random.usize(..8) {
            0..4 => {
                self.model.renew(number);
                let held = &self.model.leases[number];
                assert_eq!(lease.renew().is_ok(), held.ended.is_none() && !held.revoked);
            }
            4 => {
                let limit = self.random.usize(..5 * TERM as usize) as u64;
                self.model.renew(number);
                if lease.renew_for(ticks(limit)).is_ok() {
                    self.model.keep(number, limit);
                }
            }
            5 | 6 => {
                let released = self.leases[number].take().unwrap().release();
                assert_eq!(released.err().map(|lost| lost.cause), self.model.leases[number].ended);
                self.model.release(number);
            }
            _ => {
                let lease = self.leases[number].take().unwrap();
                let panics = move || {
                    let _lease = lease;
                    resume_unwind(Box::new("the work fails"))
                };
                assert!(catch_unwind(AssertUnwindSafe(panics)).is_err());
                self.model.release(number);
            }
        }
    }

    fn interfere(&mut self) {
        match self.random.usize(..12) {
            0..5 => {
                let (key, grace) =
                    (self.random.usize(..KEYS), self.random.usize(..2 * TERM as usize));
                drop(self.world.leases.revoke(key as u64, ticks(grace as u64)));
                self.model.revoke(key, grace as u64);
            }
            5..8 => {
                let name = self.random.usize(..NAMES.len());
                self.holders[name].0.end();
                self.model.end_holder(self.holders[name].1);
            }
            8..11 => {
                // It comes back under its old name.
                let name = self.random.usize(..NAMES.len());
                self.holders[name] = self.new_holder(name);
            }
            _ => {
                let reply: Reply<_> = self.world.leases.close();
                self.closed = Some(Task::new(reply));
                self.model.close();
            }
        }
    }

    fn cancel(&mut self) {
        let request = self.random.usize(..self.requests.len().max(1));
        if self.requests.get_mut(request).is_some_and(|request| request.take().is_some()) {
            self.model.cancel(request);
        }
    }

    fn pass(&mut self, time: u64) {
        // The table's thread runs first, so a lease that is kept is renewed if it is not over yet.
        self.world.jump(ticks(time));
        let now = self.model.now + time;
        for (held, lease) in self.model.leases.iter_mut().zip(&self.leases) {
            let Some(lease) = lease else { continue };
            if held.keep_until > now && held.limit > now && !held.revoked && held.ended.is_none() {
                let limit = now + lease.remaining().as_micros() as u64;
                assert!(limit == held.limit || limit == now + TERM * 9 / 8);
                assert!(limit - now >= TERM * 2 / 3, "a renewal was missed");
                held.limit = limit;
            }
        }
        self.model.pass(time);
    }

    fn step(&mut self) {
        match self.random.usize(..16) {
            0..5 => self.ask(),
            5..10 => self.work(),
            10 => self.interfere(),
            11 => self.cancel(),
            12 => {
                let jump = self.random.usize(..4 * TERM as usize) as u64;
                self.pass(jump);
            }
            _ => {
                let time = self.random.usize(..TERM as usize / 3) as u64;
                self.pass(time);
            }
        }
        self.compare();
    }

    fn compare(&mut self) {
        for request in 0..self.requests.len() {
            if let Some(answer) = self.requests[request].as_mut().and_then(Task::run) {
                self.answer(request, answer);
            }
        }
        assert_eq!(self.model.answers, [], "requests that wait, and should not");
        for (held, lease) in self.model.leases.iter().zip(&self.leases) {
            if let Some(lease) = lease {
                assert_eq!(lease.check().err().map(|lost| lost.cause), held.ended, "{held:?}");
            }
        }
    }

    fn run(mut self) {
        for _ in 0..STEPS {
            self.step();
        }
        // All work ends, and nothing is left.
        for name in 0..NAMES.len() {
            self.holders[name].0.end();
            self.model.end_holder(self.holders[name].1);
            self.compare();
        }
        self.pass(TERM * 12);
        self.compare();
        if let Some(mut closed) = self.closed {
            assert_eq!(closed.poll().is_some(), self.model.is_over());
        }
        drop((self.leases, self.requests));
        assert!(self.world.is_empty() && self.world.table.waiting().is_empty());
    }
}

#[test]
fn random_schedules_go_as_in_a_plain_model() {
    for_each_seed(|seed| Simulation::new(seed).run());
}
