//! Performs operations on a table and on the model, and panics if the results differ.
//!
//! There is one thread, and the clock and the futures are driven by hand. Some
//! futures are polled with one waker and then with another. Random numbers choose the operations in this test, and a
//! fuzzer does in
//! `fuzz/src/waiting`.

mod compare;
mod futures;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use leasehold::Token;
use leasehold::clock::ManualClock;
use leasehold::table::{Held, LeaseGuard, Revoke, TryAcquireError};

use self::futures::Waiting;
use super::model::{Asked, Model, Polled};
use crate::support::ends::sweep_all;
use crate::support::table::{AnyClock, AnyHash, AnyTable, TERM, build_fixed, holder};

/// The first key of [`Op::Churn`].
const FRESH: u64 = 1000;
/// How far the clock may step back so that the sweeper waits for it: a millisecond, in ticks.
const INTERVAL: u64 = 1000;

/// How the table is built.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) keys: usize,
    pub(crate) shards: usize,
    /// In ticks.
    pub(crate) retention: u64,
    pub(crate) max_capacity: Option<usize>,
}

impl Settings {
    pub(crate) fn build(&self, clock: &ManualClock) -> AnyTable {
        build_fixed(clock, |setup| {
            let setup = setup.shards(self.shards).retention(micros(self.retention));
            let setup = setup.sweep_by_hand();
            match self.max_capacity {
                None => setup,
                Some(max) => setup.max_capacity(max),
            }
        })
    }
}

/// One operation with its arguments. Indices of futures and leases are taken modulo their number.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Op {
    TryAcquire {
        key: usize,
        holder: u64,
        ticks: u64,
    },
    Reacquire {
        key: usize,
        holder: u64,
        ticks: u64,
    },
    Wait {
        key: usize,
        holder: u64,
        ticks: u64,
    },
    Poll {
        future: usize,
        new_waker: bool,
    },
    DropFuture {
        future: usize,
    },
    Release {
        lease: usize,
    },
    Forget {
        lease: usize,
    },
    Check {
        lease: usize,
    },
    Renew {
        lease: usize,
        ticks: u64,
    },
    Revoke {
        key: usize,
        grace: Option<u64>,
    },
    Advance {
        ticks: u64,
    },
    AdvanceTo {
        key: usize,
        beyond: u64,
    },
    /// Not further than the retention, because then the clock of a page would stand still.
    StepBack {
        ticks: u64,
        far: bool,
    },
    Sweep,
    Shrink,
    /// Acquires and releases this number of new resources.
    Churn {
        count: u64,
    },
    /// Looks for deadlocks.
    Report,
    Close,
}

type Lease<'t> = LeaseGuard<'t, u64, AnyHash, AnyClock>;

pub(crate) struct Simulation<'t> {
    table: &'t AnyTable,
    clock: &'t ManualClock,
    settings: Settings,
    model: Model,
    waiting: Vec<Waiting<'t>>,
    guards: Vec<(usize, u64, Lease<'t>)>,
    /// The number and the token of each resource's newest grant, as far as the table has shown it.
    newest: Vec<(u64, Option<Token>)>,
    /// The latest time until now.
    latest: u64,
    /// The time of the last sweep.
    swept_to: u64,
    fresh: u64,
    churned: u64,
}

fn micros(ticks: u64) -> Duration {
    Duration::from_micros(ticks)
}

impl<'t> Simulation<'t> {
    pub(crate) fn new(settings: Settings, table: &'t AnyTable, clock: &'t ManualClock) -> Self {
        let now = leasehold::clock::Clock::now(clock);
        let Settings { keys, retention, max_capacity, .. } = settings;
        let model = Model::new(keys, now, retention, max_capacity);
        let (waiting, guards, newest) = (Vec::new(), Vec::new(), vec![(0, None); keys]);
        let (fresh, churned, latest, swept_to) = (FRESH, 0, now, 0);
        Self {
            table,
            clock,
            settings,
            model,
            waiting,
            guards,
            newest,
            latest,
            swept_to,
            fresh,
            churned,
        }
    }

    /// Returns the number of futures, and that of leases.
    pub(crate) fn chances(&self) -> (usize, usize) {
        (self.waiting.len(), self.guards.len())
    }

    // ---- doing ---------------------------------------------------------------------------------

    /// Performs one operation. Does nothing if there is no future or lease that it needs.
    pub(crate) fn step(&mut self, op: Op) {
        let (futures, leases) = self.chances();
        let needs = match op {
            Op::Poll { .. } | Op::DropFuture { .. } => futures,
            Op::Release { .. } | Op::Forget { .. } | Op::Check { .. } | Op::Renew { .. } => leases,
            _ => usize::MAX,
        };
        if needs == 0 {
            return;
        }
        // A request that looks for room may end expired leases with waiters. The sweep ends them before, so that the
        // model can predict the result.
        let bounded = self.settings.max_capacity.is_some();
        let looks_for_room = matches!(
            op,
            Op::TryAcquire { .. } | Op::Reacquire { .. } | Op::Poll { .. } | Op::Churn { .. }
        );
        if bounded && looks_for_room {
            self.sweep();
        }
        match op {
            Op::TryAcquire { key, holder, ticks } => self.try_acquire(key, holder, ticks),
            Op::Reacquire { key, holder, ticks } => self.reacquire(key, holder, ticks),
            Op::Wait { key, holder, ticks } => self.wait(key, holder, ticks),
            Op::Poll { future, new_waker } => self.poll(future % futures, new_waker),
            Op::DropFuture { future } => {
                let gone = self.waiting.swap_remove(future % futures);
                self.model.drop_future(gone.number);
            }
            Op::Release { lease } => self.release(lease % leases),
            Op::Forget { lease } => std::mem::forget(self.guards.swap_remove(lease % leases).2),
            Op::Check { lease } => self.check(lease % leases),
            Op::Renew { lease, ticks } => self.renew(lease % leases, ticks),
            Op::Revoke { key, grace } => {
                let how = grace.map_or(Revoke::Now, |ticks| Revoke::After(micros(ticks)));
                let revoked = self.table.revoke(&(key as u64), how).is_ok();
                assert_eq!(revoked, self.model.revoke(key, grace));
            }
            Op::Advance { ticks } => self.move_clock(self.model.now + ticks),
            Op::AdvanceTo { key, beyond } => {
                let lease = self.model.resources[key].lease;
                let deadline = lease.map_or(0, |lease| lease.deadline) + beyond;
                self.move_clock(deadline.max(self.model.now));
            }
            Op::StepBack { ticks, far } => self.step_back(ticks, far),
            Op::Sweep => self.sweep(),
            Op::Shrink => self.table.shrink_to_fit(),
            Op::Churn { count } => self.churn(count),
            Op::Report => self.report(),
            Op::Close => {
                self.table.close();
                self.model.close();
            }
        }
    }

    fn move_clock(&mut self, to: u64) {
        self.clock.set(to);
        self.model.now = to;
        self.latest = self.latest.max(to);
    }

    fn step_back(&mut self, ticks: u64, far: bool) {
        let far = far && self.expire_another();
        let to = self.model.now.saturating_sub(ticks + u64::from(far) * INTERVAL);
        self.move_clock(to.max(self.latest - self.settings.retention));
        if far && self.model.now + INTERVAL < self.swept_to {
            self.swept_to = self.model.now;
            self.sweep();
        }
    }

    /// Makes a new resource expire, if there is room for it. Then the sweeper has something to do now, and looks at
    /// everything again when the clock steps back from here by more than its interval.
    fn expire_another(&mut self) -> bool {
        self.sweep();
        let Ok(lease) = self.table.try_acquire(&self.fresh, holder(9999), micros(1)) else {
            assert!(self.model.ask_for_another().is_err());
            return false;
        };
        std::mem::forget(lease);
        self.fresh += 1;
        self.churned += 1;
        self.move_clock(self.model.now + 2);
        self.sweep();
        true
    }

    /// If the clock has stepped back by less than the interval, a sweep waits until the clock has caught up.
    fn sweep(&mut self) {
        self.move_clock(self.model.now.max(self.swept_to));
        self.swept_to = self.model.now;
        sweep_all(self.table, 2);
        self.model.sweep();
    }

    fn churn(&mut self, count: u64) {
        for _ in 0..count {
            let outcome = self.table.try_acquire(&self.fresh, holder(9999), TERM);
            self.fresh += 1;
            match self.model.ask_for_another() {
                Ok(()) => {
                    assert_eq!(outcome.expect("a new resource is free").release(), Ok(()));
                    self.churned += 1;
                }
                Err(error) => assert_eq!(outcome.map(drop), Err(error)),
            }
        }
    }

    fn check(&mut self, at: usize) {
        let (key, grant, lease) = &self.guards[at];
        assert_eq!(lease.check().is_ok(), self.model.check(*key, *grant));
    }

    fn renew(&mut self, at: usize, ticks: u64) {
        let (key, grant, lease) = &self.guards[at];
        let renewed = lease.renew(micros(ticks)).is_ok();
        assert_eq!(renewed, self.model.renew(*key, *grant, ticks));
    }

    fn try_acquire(&mut self, key: usize, by: u64, ticks: u64) {
        let outcome = self.table.try_acquire(&(key as u64), holder(by), micros(ticks));
        let asked = self.model.ask(key, by, ticks);
        self.judge(key, asked, outcome);
    }

    fn reacquire(&mut self, key: usize, by: u64, ticks: u64) {
        // If a slot has no stamps left, the queue moves, and then its waiters come first. Tiny stamps run out all the
        // time.
        if cfg!(leasehold_tiny) && !self.model.resources[key].queue.is_empty() {
            return;
        }
        let outcome = self.table.reacquire(&(key as u64), holder(by), micros(ticks));
        let asked = self.model.reacquire(key, by, ticks);
        self.judge(key, asked, outcome);
    }

    /// Compares the results of the model and of the table for a request that does not wait.
    fn judge(&mut self, key: usize, asked: Asked, outcome: Result<Lease<'t>, TryAcquireError>) {
        match asked {
            Asked::Granted(grant) => self.keep(key, grant, outcome.expect("it is free")),
            Asked::Held => match outcome.map(drop) {
                Err(TryAcquireError::Held(held)) => self.refused(key, held),
                other => panic!("{other:?}, and it is held"),
            },
            Asked::Not(error) => assert_eq!(outcome.map(drop), Err(error)),
        }
    }

    fn refused(&self, key: usize, held: Held) {
        let resource = &self.model.resources[key];
        let lease = resource.lease.unwrap();
        assert_eq!(held.holder, Some(holder(lease.holder)));
        assert_eq!(held.waiters, resource.queue.len());
        assert_eq!(held.retry_after, micros(lease.deadline + 1 - self.model.now));
    }

    fn keep(&mut self, key: usize, grant: u64, lease: Lease<'t>) {
        self.saw(key, grant, lease.token());
        self.guards.push((key, grant, lease));
    }

    /// Checks that later grants have larger tokens, and that each grant has one token.
    fn saw(&mut self, key: usize, grant: u64, token: Token) {
        let (newest, known) = self.newest[key];
        match known {
            Some(known) if grant == newest => assert_eq!(token, known),
            Some(known) if grant > newest => assert!(token > known),
            Some(known) => return assert!(token < known),
            None => {}
        }
        self.newest[key] = (grant, Some(token));
    }

    fn wait(&mut self, key: usize, by: u64, ticks: u64) {
        let future = self.table.queued(&(key as u64), holder(by), micros(ticks));
        let number = self.model.start(by, ticks, key);
        let (current, earlier) = (Arc::default(), Vec::new());
        self.waiting.push(Waiting { number, key, future, current, earlier, counted: 0 });
    }

    fn poll(&mut self, at: usize, new_waker: bool) {
        let waiting = &mut self.waiting[at];
        if new_waker {
            let count = std::mem::take(&mut waiting.current);
            let so_far = count.get();
            waiting.counted += so_far;
            waiting.earlier.push((count, so_far));
        }
        let waker = Waker::from(waiting.current.clone());
        let mut cx = Context::from_waker(&waker);
        let ready = Pin::new(&mut waiting.future).poll(&mut cx);
        let key = waiting.key;
        match (self.model.poll(waiting.number), ready) {
            (Polled::Pending, Poll::Pending) => return,
            (Polled::Not(expected), Poll::Ready(Err(error))) => assert_eq!(error, expected),
            (Polled::Granted(grant), Poll::Ready(Ok(lease))) => self.keep(key, grant, lease),
            (expected, other) => panic!("{:?}, not {expected:?}", other.map_ok(drop)),
        }
        self.waiting.swap_remove(at);
    }

    fn release(&mut self, at: usize) {
        let (key, grant, lease) = self.guards.swap_remove(at);
        let released = lease.release().is_ok();
        if let Some(expected) = self.model.release(key, grant) {
            assert_eq!(released, expected);
        }
    }
}
