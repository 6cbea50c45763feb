//! Random scripts against a plain model. After each step the test waits until the threads have caught up with the model.

use std::collections::VecDeque;
use std::time::Duration;

use fastrand::Rng;
use leasehold::Token;
use leasehold::metrics::PoolMetrics;
use leasehold::pool::{PoolError, Run, Work};

use super::{Gate, Gated, PATIENCE, Rig, totals};
use crate::support::schedules::{Draw, for_seeds, full};
use crate::support::{LIMIT, TERM};

const CAPACITY: usize = 6;
const KEY_CAPACITY: usize = 3;

struct Closure {
    key: Option<u64>,
    value: u64,
    /// `None` if the caller has left.
    run: Option<Run<u64>>,
    gate: Gate,
    /// It has the place of a cancelled closure.
    is_heir: bool,
}

impl Closure {
    #[track_caller]
    fn ends_with(&mut self, outcome: Result<u64, PoolError>) {
        if let Some(run) = self.run.take() {
            assert_eq!(run.timeout(PATIENCE).wait(), outcome, "closure {}", self.value);
        }
    }
}

struct Model {
    rig: Rig,
    threads: usize,
    max_threads: usize,
    /// In the order of their places.
    ready: VecDeque<Closure>,
    /// The last closure that has started is an heir.
    was_heir: bool,
    /// How often a closure has started before an heir that was ahead of it.
    overtakes: u64,
    /// Behind a ready or running closure with the same key.
    blocked: Vec<Closure>,
    running: Vec<(Closure, Work)>,
    hung: Vec<Gate>,
    tokens: [Option<Token>; 3],
    is_closed: bool,
    submissions: u64,
    /// Only its counters are kept.
    totals: PoolMetrics,
}

impl Model {
    fn keys(&self) -> impl Iterator<Item = Option<u64>> {
        self.ready
            .iter()
            .chain(&self.blocked)
            .chain(self.running.iter().map(|it| &it.0))
            .map(|it| it.key)
    }

    fn submit(&mut self, key: Option<u64>, value: u64) {
        let Gated { run, gate } = self.rig.submit(key, value);
        let mut closure = Closure { key, value, run: Some(run), gate, is_heir: false };
        self.submissions += 1;
        let same_key = self.keys().filter(|other| key.is_some() && *other == key).count();
        let rejection = if self.is_closed {
            PoolError::Closed
        } else if self.keys().count() >= CAPACITY || same_key >= KEY_CAPACITY {
            PoolError::Full
        } else if self.hung.len() == self.max_threads {
            PoolError::Exhausted
        } else if same_key > 0 {
            return self.blocked.push(closure);
        } else {
            return self.ready.push_back(closure);
        };
        self.totals.rejected += 1;
        closure.ends_with(Err(rejection));
        closure.gate.assert_never_starts();
    }

    fn free(&mut self, key: Option<u64>) {
        if let Some(at) = self.blocked.iter().position(|it| it.key == key) {
            self.ready.push_back(self.blocked.remove(at));
        }
    }

    fn fail_queued(&mut self, error: &PoolError) {
        for mut closure in self.ready.drain(..).chain(self.blocked.drain(..)) {
            self.totals.rejected += 1;
            closure.ends_with(Err(error.clone()));
            closure.gate.assert_never_starts();
        }
    }

    fn cancel_queued(&mut self, at: usize) {
        let mut closure = match self.ready.remove(at) {
            Some(head) => {
                if let Some(next) = self.blocked.iter().position(|it| it.key == head.key) {
                    self.ready.insert(at, Closure { is_heir: true, ..self.blocked.remove(next) });
                }
                head
            }
            None => self.blocked.remove(at - self.ready.len()),
        };
        self.totals.cancelled += 1;
        closure.run = None;
        closure.gate.assert_never_starts();
    }

    /// Lets a running closure return or panic.
    fn end(&mut self, at: usize, panics: bool) {
        let (Closure { key, value, run, gate, .. }, _) = self.running.remove(at);
        let outcome = if panics {
            gate.open.send(()).unwrap();
            self.totals.panicked += 1;
            Err(PoolError::Panicked("a bug".into()))
        } else {
            drop(gate);
            self.totals.finished += 1;
            Ok(value)
        };
        if let Some(run) = run {
            assert_eq!(run.timeout(PATIENCE).wait(), outcome);
        }
        self.free(key);
    }

    /// Lets time pass in which all running closures renew their leases, except one.
    fn hang(&mut self, at: usize) {
        let (mut closure, work) = self.running.remove(at);
        work.renew().unwrap();
        for _ in 0..3 {
            self.running.iter().for_each(|(_, work)| _ = work.renew().unwrap());
            self.rig.world.jump(LIMIT / 3);
        }
        // The replacement may start a closure, which is all right once the clock has stopped.
        closure.ends_with(Err(PoolError::Hung));
        assert!(work.check().is_err());
        self.totals.hangs += 1;
        self.free(closure.key);
        self.hung.push(closure.gate);
        if self.hung.len() == self.max_threads {
            self.fail_queued(&PoolError::Exhausted);
        }
    }

    fn step(&mut self, random: &mut Rng, value: u64) {
        let (queued, running) = (self.ready.len() + self.blocked.len(), self.running.len());
        match random.u8(..20) {
            0..9 => self.submit(random.bool().then(|| random.u64(..3)), value),
            9..13 if running > 0 => self.end(random.usize(..running), random.one_in(4)),
            13 | 14 if queued > 0 => self.cancel_queued(random.usize(..queued)),
            15 if running > 0 => self.running[random.usize(..running)].0.run = None,
            16 | 17 if running > 0 => self.hang(random.usize(..running)),
            18 if !self.hung.is_empty() => drop(self.hung.remove(random.usize(..self.hung.len()))),
            19 if random.one_in(10) => {
                self.is_closed = true;
                drop(self.rig.pool.shutdown(TERM * 1_000));
            }
            _ => {}
        }
    }

    /// Takes a step of a load in which keys queue up and their callers leave.
    fn overloaded_step(&mut self, random: &mut Rng, value: u64) {
        let has_successor = |it: &Closure| self.blocked.iter().any(|next| next.key == it.key);
        match self.ready.iter().position(has_successor) {
            Some(at) if random.bool() => self.cancel_queued(at),
            _ if self.keys().count() < CAPACITY => {
                self.submit((!random.one_in(8)).then(|| random.u64(..3)), value);
            }
            _ => self.step(random, value),
        }
    }

    /// Takes the first ready closure. An heir follows another only if nothing else is ready.
    fn pop(&mut self) -> Option<Closure> {
        let at = self.ready.iter().position(|it| !(self.was_heir && it.is_heir)).unwrap_or(0);
        let closure = self.ready.remove(at)?;
        self.was_heir = closure.is_heir;
        self.overtakes += u64::from(at > 0);
        Some(closure)
    }

    /// Starts what has a thread, and compares.
    fn catch_up(&mut self) {
        while self.running.len() < self.threads.min(self.max_threads - self.hung.len()) {
            let Some(closure) = self.pop() else { break };
            let work = closure.gate.started();
            if let Some(key) = closure.key {
                assert!(self.tokens[key as usize].replace(work.token()) < Some(work.token()));
            }
            self.running.push((closure, work));
        }
        self.rig.reaches([
            self.ready.len() + self.blocked.len(),
            self.running.len(),
            self.hung.len(),
        ]);
        for (closure, work) in &self.running {
            assert_eq!(work.is_cancelled(), closure.run.is_none());
        }
        let metrics = self.rig.pool.metrics();
        self.rig.reaches([metrics.queued, metrics.running, metrics.hung].map(|it| it as usize));
        self.check_totals();
    }

    fn check_totals(&self) {
        assert_eq!(totals(self.rig.pool.metrics()), totals(self.totals));
        self.rig.assert_counts(self.submissions);
    }
}

/// Runs a random script, and returns how often an heir was overtaken.
fn simulate(seed: u64, step: fn(&mut Model, &mut Rng, u64)) -> u64 {
    let mut random = Rng::with_seed(seed);
    let (threads, spare) = (random.usize(1..4), random.usize(..3));
    let mut model = Model {
        rig: Rig::with(threads, |pool| {
            pool.max_hung_threads(spare).max_capacity(CAPACITY).max_key_capacity(KEY_CAPACITY)
        }),
        threads,
        max_threads: threads + spare,
        ready: VecDeque::new(),
        was_heir: false,
        overtakes: 0,
        blocked: Vec::new(),
        running: Vec::new(),
        hung: Vec::new(),
        tokens: [None; 3],
        is_closed: false,
        submissions: 0,
        totals: PoolMetrics::default(),
    };
    for value in 0..80 {
        step(&mut model, &mut random, value);
        model.rig.assert_counts(model.submissions);
        model.catch_up();
    }
    assert_eq!(model.rig.pool.shutdown(Duration::ZERO).wait_timeout(PATIENCE), Some(()));
    model.running.iter_mut().for_each(|(it, _)| it.ends_with(Err(PoolError::Interrupted)));
    model.fail_queued(&PoolError::Closed);
    model.totals.hangs += model.running.len() as u64;
    model.check_totals();
    model.overtakes
}

#[test]
fn a_pool_agrees_with_its_model() {
    for_seeds(if full() { 5_000 } else { 40 }, |seed| _ = simulate(seed, Model::step));
}

#[test]
fn an_overloaded_pool_agrees_with_its_model() {
    for_seeds(if full() { 1_000 } else { 20 }, |seed| {
        // Each seed runs scripts until one reaches the rule for heirs.
        let mut scripts = seed * 200..(seed + 1) * 200;
        assert!(scripts.any(|script| simulate(script, Model::overloaded_step) > 0));
    });
}
