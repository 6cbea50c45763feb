//! Groups, batches, repeats, reruns, removals, outages and shutdowns in random mixes, with the default attempts.
//!
//! A ledger follows every accepted job. It knows no times: it checks that no job vanishes unreported, and that a job starts
//! only if it is the first of its group.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};
use std::time::Duration;

use fastrand::Rng;
use leasehold::claims::{PushError, PushOptions};
use leasehold::runner::{Permanent, RetryIn, Running};

use super::{Boxed, Executor, Job, Work};
use crate::patterns::claims::Queue;
use crate::support::channel::{Receiver, Sender, channel};
use crate::support::schedules::{Draw, for_seeds, full};
use crate::support::{TERM, Task};

const KEYS: u64 = 9;
const GROUPS: u64 = 3;
/// It does not grow, so that the ledger knows which periods are shorter.
const BACKOFF: Duration = Duration::from_secs(1);
const PERIODS: [Option<Duration>; 5] =
    [None, None, None, Some(Duration::from_millis(500)), Some(Duration::from_secs(3))];

/// An item has the index of its period, and a number that no other has.
fn period_of(item: u64) -> Option<Duration> {
    PERIODS[item as usize % PERIODS.len()]
}

#[derive(Clone, Copy)]
enum End {
    Succeed,
    Fail,
    Postpone,
    Permanent,
    GiveBack,
    /// The runner was shut down.
    Return,
}

#[derive(Default)]
struct Entry {
    item: u64,
    rerun: Option<u64>,
    is_removed: bool,
    is_periodic: bool,
}

/// The jobs that the queue owes a run or a report.
#[derive(Default)]
struct Ledger {
    entries: BTreeMap<u64, Entry>,
    /// Each key is in one of these lists.
    groups: [VecDeque<u64>; GROUPS as usize],
    buried: Vec<u64>,
    next_runs: Vec<u64>,
    is_closed: bool,
}

impl Ledger {
    fn group(&mut self, key: u64) -> &mut VecDeque<u64> {
        &mut self.groups[(key % GROUPS) as usize]
    }

    fn unlist(&mut self, key: u64) {
        self.group(key).retain(|other| *other != key);
        self.buried.retain(|other| *other != key);
        self.next_runs.retain(|other| *other != key);
    }

    fn remove(&mut self, key: u64) -> Option<u64> {
        self.unlist(key);
        self.entries.remove(&key).map(|entry| entry.item)
    }

    fn bury(&mut self, key: u64) {
        assert_eq!(self.group(key).pop_front(), Some(key), "it is buried out of order");
        self.buried.push(key);
    }

    fn repeat(&mut self, key: u64) {
        self.group(key).rotate_left(1);
        self.stop_if_told(key);
    }

    /// Keeps a periodic job from running again after a removal, or in a closed queue.
    fn stop_if_told(&mut self, key: u64) {
        if self.entries[&key].is_removed {
            self.remove(key);
        } else if self.is_closed {
            self.unlist(key);
            self.next_runs.push(key);
        }
    }

    fn end(&mut self, job: &Job, end: End) {
        let key = *job.key();
        let entry = self.entries.get_mut(&key).unwrap();
        if let Some(item) = entry.rerun.take() {
            (entry.item, entry.is_periodic) = (item, false);
            return;
        }
        entry.is_periodic = period_of(entry.item).is_some();
        let is_last = job.attempt() >= 20;
        match (end, period_of(entry.item)) {
            (End::Succeed, None) => _ = self.remove(key),
            (End::Succeed, Some(_)) => self.repeat(key),
            (End::Fail, Some(period)) if is_last || period < BACKOFF => self.repeat(key),
            (End::Fail | End::Postpone | End::GiveBack, Some(_)) => self.stop_if_told(key),
            (End::Return, Some(_)) if entry.is_removed => _ = self.remove(key),
            (End::Fail, None) if is_last => self.bury(key),
            (End::Permanent, _) => self.bury(key),
            (End::Fail | End::Postpone | End::GiveBack | End::Return, _) => {}
        }
    }
}

type Handled = Result<(), Boxed>;

/// A call of the handler, which returns when the simulation says so.
#[derive(Clone)]
struct Run {
    job: Job,
    result: Arc<Mutex<(Option<Handled>, Waker)>>,
}

impl Run {
    fn begin(job: Job, started: &Sender<Self>) -> Work {
        period_of(*job.item()).inspect(|period| job.repeat_in(*period));
        let result = Arc::new(Mutex::new((None, Waker::noop().clone())));
        started.send(Self { job, result: result.clone() }).unwrap();
        Box::pin(poll_fn(move |cx| {
            let (result, waker) = &mut *result.lock().unwrap();
            waker.clone_from(cx.waker());
            result.take().map_or(Poll::Pending, Poll::Ready)
        }))
    }

    fn end(&self, end: End) {
        let (result, waker) = &mut *self.result.lock().unwrap();
        *result = Some(match end {
            End::Succeed => Ok(()),
            // A delay of zero is a plain error.
            End::Fail if self.job.key().is_multiple_of(2) => {
                Err(RetryIn::new(Duration::ZERO, "down").into())
            }
            End::Fail => Err("down".into()),
            End::Postpone => Err(RetryIn::new(BACKOFF, "throttled").into()),
            End::Permanent => Err(Permanent::new("invalid").into()),
            End::GiveBack => {
                self.job.give_back();
                Ok(())
            }
            End::Return => unreachable!("only the runner returns a job"),
        });
        waker.wake_by_ref();
    }
}

struct Simulation {
    queue: Queue,
    ledger: Ledger,
    random: Rng,
    executor: Executor,
    running: Option<Running>,
    until_empty: bool,
    started: (Sender<Run>, Receiver<Run>),
    runs: Vec<Run>,
    is_down: bool,
    pushes: u64,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        Self {
            queue: Queue::new(),
            ledger: Ledger::default(),
            random: Rng::with_seed(seed),
            executor: Executor::new(seed),
            running: None,
            until_empty: false,
            started: channel(),
            runs: Vec::new(),
            is_down: false,
            pushes: 0,
        }
    }

    fn is_running(&self, key: u64) -> bool {
        self.runs.iter().any(|run| *run.job.key() == key)
    }

    fn push(&mut self, key: u64) {
        self.pushes += 1;
        let item = self.pushes * PERIODS.len() as u64 + self.random.u64(..PERIODS.len() as u64);
        let is_rerun = self.random.bool();
        // Few jobs would reach the default limits in so short a schedule.
        let attempts = *self.random.pick(&[0, 5, 5, 19]);
        let options = PushOptions::new().group(key % GROUPS).failed_attempts(attempts);
        let options = if is_rerun { options.rerun() } else { options };
        let pushed = self.queue.jobs.push_with(key, item, options);
        if self.ledger.is_closed {
            return assert_eq!(pushed, Err(PushError::Closed(item)));
        }
        assert_eq!(pushed.is_ok(), is_rerun || !self.ledger.entries.contains_key(&key));

        let is_running = self.is_running(key);
        let entry = self.ledger.entries.entry(key).or_default();
        entry.is_removed = false;
        if pushed.is_ok() && is_running {
            entry.rerun = Some(item);
        } else if pushed.is_ok() {
            *entry = Entry { item, ..Entry::default() };
            if !self.ledger.group(key).contains(&key) {
                self.ledger.unlist(key);
                self.ledger.group(key).push_back(key);
            }
        }
    }

    fn remove(&mut self, key: u64) {
        let removed = self.queue.jobs.remove(key).map(|item| *item);
        if self.is_running(key) {
            assert_eq!(removed, None);
            self.ledger.entries.get_mut(&key).unwrap().is_removed = true;
        } else {
            assert_eq!(removed, self.ledger.remove(key));
        }
    }

    fn unbury(&mut self, key: u64) {
        assert_eq!(self.queue.jobs.unbury(key), self.ledger.buried.contains(&key));
        if self.ledger.buried.contains(&key) {
            self.ledger.unlist(key);
            self.ledger.group(key).push_back(key);
            self.ledger.entries.get_mut(&key).unwrap().is_removed = false;
        }
    }

    fn close(&mut self) {
        self.queue.jobs.close();
        if std::mem::replace(&mut self.ledger.is_closed, true) {
            return;
        }
        for key in self.ledger.groups.clone().into_iter().flatten() {
            if self.ledger.entries[&key].is_periodic && !self.is_running(key) {
                self.ledger.unlist(key);
                self.ledger.next_runs.push(key);
            }
        }
    }

    fn end_run(&mut self) {
        let run = self.runs.swap_remove(self.random.usize(..self.runs.len()));
        let ends =
            [End::Succeed, End::Succeed, End::Fail, End::Postpone, End::Permanent, End::GiveBack];
        let end = if self.is_down { End::Fail } else { *self.random.pick(&ends) };
        run.end(end);
        self.ledger.end(&run.job, end);
    }

    fn pass(&mut self) {
        self.runs.iter().for_each(|run| _ = run.job.renew().unwrap());
        self.queue.world.jump(BACKOFF);
    }

    /// Lets all handlers that are running lose their leases.
    fn hang(&mut self) {
        self.queue.world.jump(2 * TERM);
        self.runs.drain(..).for_each(|run| self.ledger.end(&run.job, End::Fail));
    }

    fn shut_down(&mut self) {
        let Some(running) = self.running.take() else { return };
        let mut reply = Task::new(running.shutdown(Duration::ZERO));
        self.executor.settle();
        reply.poll().expect("the runner has stopped").unwrap();
        self.runs.drain(..).for_each(|run| self.ledger.end(&run.job, End::Return));
    }

    fn restart(&mut self) {
        self.shut_down();
        self.until_empty = self.random.bool();
        let runner = self.queue.jobs.runner("ann", TERM).backoff(BACKOFF..=BACKOFF);
        // With a spare worker, no job is reserved without starting.
        let runner = runner.concurrency(GROUPS as usize + 1);
        let runner = if self.until_empty { runner.until_empty() } else { runner };
        let started = self.started.0.clone();
        let handler = move |job| Run::begin(job, &started);
        self.running = Some(runner.spawn_tasks(self.executor.spawner(), handler).unwrap());
    }

    fn step(&mut self) {
        let key = self.random.u64(..KEYS);
        match self.random.u8(..40) {
            0..10 => self.push(key),
            10..22 if !self.runs.is_empty() => self.end_run(),
            22..25 => self.remove(key),
            25..28 => self.unbury(key),
            28..30 => self.is_down = !self.is_down,
            30..33 => self.restart(),
            33 => self.hang(),
            34 if self.random.one_in(4) => self.close(),
            _ => self.pass(),
        }
        self.check();
    }

    /// Lets the runner work, and compares what it has started and buried with the ledger.
    fn check(&mut self) {
        self.executor.settle();
        for run in self.started.1.try_iter().collect::<Vec<_>>() {
            let key = *run.job.key();
            assert_eq!(self.ledger.group(key).front(), Some(&key), "it starts out of order");
            assert_eq!(*run.job.item(), self.ledger.entries[&key].item);
            assert!(!self.is_running(key));
            self.runs.push(run);
        }

        // Only a batch buries a job that is not running.
        let buried = self.queue.jobs.buried();
        let is_new = |key: &u64| !self.ledger.buried.contains(key);
        let given_up = Vec::from_iter(buried.iter().map(|it| it.key).filter(is_new));
        given_up.iter().for_each(|key| self.ledger.bury(*key));
        if !given_up.is_empty() {
            assert!(self.until_empty || self.ledger.is_closed);
            assert!(self.ledger.groups.iter().all(VecDeque::is_empty), "a group goes on");
        }
        assert_eq!(buried.len(), self.ledger.buried.len());
        for dead in buried {
            assert!(*dead.item == self.ledger.entries[&dead.key].item && dead.last_error.is_some());
        }

        let stats = self.queue.jobs.stats();
        let open = self.ledger.groups.iter().map(VecDeque::len).sum();
        assert_eq!(
            (stats.claimed, stats.ready + stats.claimed + stats.delayed),
            (self.runs.len(), open)
        );
    }

    /// Closes the queue, and lets a runner work until it stops by itself.
    fn finish_backlog(&mut self) {
        self.close();
        self.restart();
        let mut running = Task::new(self.running.take().unwrap());
        for _ in 0..1_000 {
            self.check();
            if running.poll().is_some() {
                return assert!(self.ledger.groups.iter().all(VecDeque::is_empty));
            }
            if self.runs.is_empty() { self.pass() } else { self.end_run() }
        }
        panic!("the runner of a closed queue does not stop");
    }

    fn run(mut self) {
        self.restart();
        (0..150).for_each(|_| self.step());
        if self.random.bool() {
            self.finish_backlog();
        }
        self.shut_down();

        let saved = self.queue.jobs.drain().wait();
        let Ledger { entries, groups, next_runs, .. } = self.ledger;
        for (group, keys) in (0..).zip(groups) {
            let is_member = |key: &u64| key % GROUPS == group;
            let owed = keys.into_iter().chain(next_runs.iter().copied().filter(is_member));
            let saved = saved.iter().filter(|it| is_member(&it.key));
            assert_eq!(
                Vec::from_iter(saved.map(|it| (it.key, *it.item))),
                Vec::from_iter(owed.map(|key| (key, entries[&key].item)))
            );
        }
    }
}

#[test]
fn no_job_vanishes_and_groups_keep_their_order() {
    for_seeds(if full() { 20_000 } else { 500 }, |seed| Simulation::new(seed).run());
}
