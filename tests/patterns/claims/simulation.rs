//! Random schedules of workers that claim, finish, fail, hang, panic and end, of revocations, jumps of the clock,
//! closing and draining, each compared with a plain model after every step. A failure names its seed.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Duration;

use fastrand::Rng;
use leasehold::Reply;
use leasehold::claims::{Claim, NextError, PushOptions, Unfinished, Worker};

use crate::patterns::claims::model::{Answer, Item, Model, Stage, TERM};
use crate::patterns::claims::{Jobs, Queue};
use crate::support::Task;
use crate::support::schedules::{for_each_seed, forget};

const STEPS: usize = 60;
const KEYS: usize = 6;
const MAX_ATTEMPTS: u32 = 4;

fn ticks(ticks: u64) -> Duration {
    Duration::from_micros(ticks)
}

type Request = Task<'static, Result<Claim<u64, u64>, NextError>>;

struct Simulation {
    queue: Queue,
    /// Others see the leases, and can revoke them.
    is_shared: bool,
    jobs: Jobs,
    model: Model,
    random: Rng,
    /// Workers, and their numbers in the model.
    workers: Vec<(Worker<u64, u64>, usize)>,
    /// With the worker's number.
    requests: Vec<(Option<Request>, usize)>,
    /// By the claim's number in the model.
    claims: Vec<Option<Claim<u64, u64>>>,
    tokens: [u64; KEYS],
    left: Option<Task<'static, Vec<Unfinished<u64, u64>>>>,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let is_shared = seed % 2 == 1;
        let queue = if is_shared { Queue::of_leases() } else { Queue::new() };
        let capacity = 2 + (seed / 2) as usize % KEYS;
        let mut random = Rng::with_seed(seed);
        let max_attempts = random.bool().then_some(MAX_ATTEMPTS);
        let mut jobs = queue.jobs.clone().max_capacity(capacity);
        if let Some(attempts) = max_attempts {
            jobs = jobs.max_attempts(attempts);
        }
        let mut simulation = Self {
            jobs,
            queue,
            is_shared,
            model: Model::default(),
            random,
            workers: Vec::new(),
            requests: Vec::new(),
            claims: Vec::new(),
            tokens: [0; KEYS],
            left: None,
        };
        simulation.model.capacity = capacity;
        simulation.model.max_attempts = max_attempts;
        simulation.model.until_empty = vec![2, 4];
        for _ in 0..3 {
            let worker = simulation.new_worker();
            simulation.workers.push(worker);
        }
        simulation
    }

    fn new_worker(&mut self) -> (Worker<u64, u64>, usize) {
        self.model.ended_workers.push(false);
        (self.jobs.worker("a worker", ticks(TERM)), self.model.ended_workers.len() - 1)
    }

    fn time(&mut self, limit: u64) -> u64 {
        self.random.usize(..limit as usize) as u64
    }

    fn push(&mut self) {
        let (key, priority) = (self.random.usize(..KEYS) as u64, self.random.usize(..2) as u8);
        let delay = if self.random.usize(..3) == 0 { self.time(2 * TERM) } else { 0 };
        let term = [None, None, Some(TERM / 2), Some(TERM * 3)][self.random.usize(..4)];
        let mut options = PushOptions::new().priority(priority).delay(ticks(delay));
        if let Some(term) = term {
            options = options.term(ticks(term));
        }
        // Few items would reach the default limits in so short a schedule.
        let restored = if self.model.max_attempts.is_some() {
            [0, 0, 0, 0, 2, 9]
        } else {
            [0, 4, 5, 5, 18, 19]
        };
        let attempts = restored[self.random.usize(..6)];
        options = options.failed_attempts(attempts);
        let rerun = self.random.bool();
        let options = if rerun { options.rerun() } else { options };
        let pushed = self.jobs.push_with(key, self.model.step, options);
        assert_eq!(pushed, self.model.push(key, priority, delay, term, attempts, rerun));
    }

    fn ask(&mut self) {
        let (worker, number) = &self.workers[self.random.usize(..3)];
        let until_empty = self.model.until_empty.contains(number);
        let request = if until_empty { worker.next().until_empty() } else { worker.next() };
        let waits = self.random.usize(..3) > 0;
        let request = if waits { request } else { request.timeout(Duration::ZERO) };
        let mut task = Task::new(request);
        match task.poll() {
            Some(answer) => self.answered(answer, *number, waits),
            None => {
                assert!(waits);
                self.model.waiting.push_back((self.requests.len(), *number));
                self.requests.push((Some(task), *number));
            }
        }
    }

    /// A request was answered at once.
    fn answered(&mut self, answer: Result<Claim<u64, u64>, NextError>, worker: usize, waits: bool) {
        self.model.waiting.push_back((usize::MAX, worker));
        match self.model.next_answer() {
            Some((_, expected)) => self.compare_answer(answer, expected, worker, false),
            None => {
                self.model.waiting.pop_back();
                assert!(!waits && answer.unwrap_err() == NextError::TimedOut);
            }
        }
    }

    fn compare_answer(
        &mut self,
        answer: Result<Claim<u64, u64>, NextError>,
        expected: Answer,
        worker: usize,
        has_waited: bool,
    ) {
        match (answer, expected) {
            (Ok(claim), Answer::Item) => {
                let item = &self.model.items[claim.key()];
                assert_eq!((*claim.item(), claim.attempt()), (item.value, item.attempts + 1));
                assert_eq!(claim.last_error(), item.last_error.as_deref());
                let (token, last) = (claim.token().get(), &mut self.tokens[*claim.key() as usize]);
                assert!(token > *last, "tokens rise");
                *last = token;
                let number = self.model.claim(*claim.key(), worker, has_waited);
                self.claims.resize_with(number + 1, || None);
                self.claims[number] = Some(claim);
            }
            (Err(NextError::Closed), Answer::Closed) => {}
            (Err(NextError::Empty), Answer::Empty) => {}
            (Err(NextError::WorkerEnded), Answer::WorkerEnded) => {}
            (answer, expected) => panic!("{answer:?}, and not {expected:?}"),
        }
    }

    /// Takes one of the claims that the program still has.
    fn any_claim(&mut self) -> Option<(usize, Claim<u64, u64>)> {
        let held: Vec<_> = (0..self.claims.len()).filter(|&it| self.claims[it].is_some()).collect();
        let number = *held.get(self.random.usize(..held.len().max(1)))?;
        self.claims[number].take().map(|claim| (number, claim))
    }

    fn work(&mut self) {
        let Some((number, mut claim)) = self.any_claim() else { return };
        match self.random.usize(..14) {
            0..3 => {
                assert_eq!(claim.renew().is_ok(), self.model.renew(number));
                self.claims[number] = Some(claim);
            }
            3 | 4 => assert_eq!(claim.finish().is_ok(), self.model.finish(number)),
            5 => {
                let finished = claim.finish_with(|| 7);
                assert_eq!(finished.is_ok_and(|result| result == 7), self.model.finish(number));
            }
            6 | 7 => {
                let delay = if self.random.usize(..2) == 0 { 0 } else { self.time(TERM) };
                let failed = claim.retry_in(ticks(delay), "it failed");
                assert_eq!(failed.is_ok(), self.model.fail(number, "it failed", Some(delay)));
            }
            8 => {
                let buried = claim.bury("it never works").is_ok();
                assert_eq!(buried, self.model.fail(number, "it never works", None));
            }
            9 => {
                drop(claim);
                self.model.drop_claim(number);
            }
            10 => {
                forget(claim);
                self.model.claims[number].is_forgotten = true;
            }
            11 => {
                let delay = self.time(2) * self.time(TERM);
                assert_eq!(claim.repeat_in(ticks(delay)).is_ok(), self.model.repeat(number, delay));
            }
            12 => {
                let delay = self.time(2) * self.time(TERM);
                let postponed = claim.postpone(ticks(delay), "not now");
                assert_eq!(postponed.is_ok(), self.model.postpone(number, "not now", delay));
            }
            _ => {
                let work = || {
                    let _claim = claim;
                    resume_unwind(Box::new("the work fails"))
                };
                assert!(catch_unwind(AssertUnwindSafe(work)).is_err());
                self.model.fail(number, "the worker panicked", Some(0));
            }
        }
    }

    fn interfere(&mut self) {
        let key = self.random.usize(..KEYS) as u64;
        match self.random.usize(..16) {
            0..4 if !self.is_shared => {}
            0..4 if !self.model.is_unnoticed(key) => {
                let grace = self.time(2 * TERM);
                drop(self.queue.world.leases.revoke(key, ticks(grace)));
                self.model.revoke(key, grace);
            }
            4..7 => {
                let number = self.random.usize(..3);
                self.workers[number].0.end();
                self.model.end_worker(self.workers[number].1);
            }
            7..10 => {
                let number = self.random.usize(..3);
                self.workers[number] = self.new_worker();
            }
            10..12 => {
                let is_buried = |item: &Item| item.stage == Stage::Buried;
                let buried = self.model.items.get(&key).is_some_and(is_buried);
                assert_eq!(self.jobs.unbury(key), buried);
                if buried {
                    let item = self.model.items.get_mut(&key).unwrap();
                    (item.stage, item.attempts) = (Stage::Ready(self.model.step), 0);
                    item.is_removed = false;
                }
            }
            12..14 => assert_eq!(self.jobs.remove(key).is_some(), self.model.remove(key)),
            14 => {
                self.jobs.close();
                self.model.close();
            }
            _ if self.left.is_none() => {
                let left: Reply<_> = self.jobs.drain();
                self.left = Some(Task::new(left));
                (self.model.is_closed, self.model.is_drained) = (true, true);
            }
            _ => {}
        }
    }

    fn cancel(&mut self) {
        let request = self.random.usize(..self.requests.len().max(1));
        if self.requests.get_mut(request).is_some_and(|(task, _)| task.take().is_some()) {
            self.model.waiting.retain(|(other, _)| *other != request);
        }
    }

    fn pass(&mut self, time: u64) {
        self.queue.world.jump(ticks(time));
        self.model.now += time;
    }

    fn step(&mut self) {
        self.model.step += 1;
        match self.random.usize(..20) {
            0..4 => self.push(),
            4..9 => self.ask(),
            9..14 => self.work(),
            14 => self.interfere(),
            15 => self.cancel(),
            16 => {
                let jump = self.time(4 * TERM);
                self.pass(jump);
            }
            _ => {
                let time = self.time(TERM / 3);
                self.pass(time);
            }
        }
        self.model.settle();
        self.compare();
    }

    fn compare(&mut self) {
        while let Some((request, expected)) = self.model.next_answer() {
            let (task, worker) = &mut self.requests[request];
            let worker = *worker;
            let answer = task.as_mut().and_then(Task::run).expect("it was to be woken");
            self.requests[request].0 = None;
            self.compare_answer(answer, expected, worker, true);
        }
        // A request that was sent to the back takes its new place when it is polled.
        for (request, _) in &self.model.waiting {
            let (task, _) = &mut self.requests[*request];
            assert!(task.as_mut().unwrap().run().is_none(), "it was to wait");
        }
        for (claim, expected) in self.claims.iter().zip(&self.model.claims) {
            if let Some(claim) = claim {
                let ended = claim.check().err().map(|lost| lost.cause);
                assert_eq!(ended, expected.ended, "{expected:?}");
            }
        }
        let count = |is: fn(&Stage) -> bool| {
            self.model.items.values().filter(|item| is(&item.stage)).count()
        };
        let stats = self.jobs.stats();
        assert_eq!(stats.claimed, count(|stage| matches!(stage, Stage::Claimed(_))));
        assert_eq!(stats.buried, count(|stage| *stage == Stage::Buried));
        if self.left.is_none() {
            assert_eq!(stats.ready, count(|stage| matches!(stage, Stage::Ready(_))));
            assert_eq!(stats.delayed, count(|stage| stage.delayed_until().is_some()));
        }
    }

    fn run(mut self) {
        for _ in 0..STEPS {
            self.step();
            if let Some(left) = self.left.as_mut().and_then(Task::poll) {
                return self.finish(left);
            }
        }
        self.left = Some(Task::new(self.jobs.drain()));
        (self.model.is_closed, self.model.is_drained) = (true, true);
        self.compare();
        self.pass(TERM * 12);
        self.model.settle();
        self.compare();
        let left = self.left.as_mut().and_then(Task::poll).expect("all claims are over");
        self.finish(left);
    }

    /// Compares what a drained queue has returned.
    fn finish(self, left: Vec<Unfinished<u64, u64>>) {
        let saved =
            |it: Unfinished<u64, u64>| (it.key, *it.item, it.attempts, it.priority, it.delay);
        let mut left = Vec::from_iter(left.into_iter().map(saved));
        left.sort_unstable();

        let modelled = |key: u64, item: &Item| {
            let delay = item.stage.delayed_until().unwrap_or(0).saturating_sub(self.model.now);
            (key, item.value, item.attempts, item.priority, ticks(delay))
        };
        let open = self.model.items.iter().filter(|(_, item)| item.stage != Stage::Buried);
        let mut expected = Vec::from_iter(open.map(|(key, item)| modelled(*key, item)));
        expected.extend(self.model.next_runs.iter().map(|(key, item)| modelled(*key, item)));
        expected.sort_unstable();
        assert_eq!(left, expected);
        drop((self.claims, self.requests));
        assert!(self.queue.world.table.is_empty());
    }
}

#[test]
fn random_schedules_go_as_in_a_plain_model() {
    for_each_seed(|seed| Simulation::new(seed).run());
}
