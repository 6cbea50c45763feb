//! Keeps the pool at its size, takes jobs from hung workers, and enforces the shutdown deadline.

use core::future::poll_fn;
use core::mem;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;
use std::io;

use super::backend::Outcome;
use super::claim_cell::{Confirmation, Ending};
use super::job::Job;
use super::pool::{Pool, RETRY_PAUSE, State, Tally, Workers};
use super::report::{Failure, RunError};
use super::worker::Worker;
use crate::holder::{Cause, Reply};
use crate::store::key::Key;
use crate::sync::panics;
use crate::sync::std_arc::Arc;

/// How long a stopping runner waits for the queue's confirmations and for cancelled tasks to be dropped.
const CLEANUP_LIMIT: Duration = Duration::from_secs(2);

/// Starts a worker. It is boxed, so that the supervisor is not compiled again for each handler.
pub(super) type Spawn<T, K> = Box<dyn Fn(Worker<T, K>) -> io::Result<()> + Send + Sync>;

/// Publishes the runner's result when it is dropped.
pub(super) struct Supervisor<T: Send + Sync + 'static, K: Key> {
    pool: Arc<Pool<T, K>>,
    deadlines: Vec<Reply<()>>,
    /// Runs after a thread could not be started.
    pause: Option<Reply<()>>,
    /// Runs until the next [scan](Self::scan).
    next_scan: Option<Reply<()>>,
    /// Jobs that it has taken from their workers and returned to the queue.
    returns: Vec<(Job<T, K>, Confirmation)>,
    /// Distinguishes a normal exit from a task that the executor dropped.
    has_exited: bool,
}

impl<T: Send + Sync + 'static, K: Key> Supervisor<T, K> {
    pub(super) fn new(pool: Arc<Pool<T, K>>) -> Self {
        let (deadlines, returns) = (Vec::new(), Vec::new());
        Self { pool, deadlines, pause: None, next_scan: None, returns, has_exited: false }
    }

    pub(super) async fn run(mut self, spawn: Spawn<T, K>) {
        poll_fn(|cx| self.poll_stopped(cx, &spawn)).await;
        self.clean_up().await;
        self.has_exited = true;
    }

    /// Supervises until the runner has stopped, and either its handlers have returned or the deadline has passed.
    fn poll_stopped(&mut self, cx: &mut Context<'_>, spawn: &Spawn<T, K>) -> Poll<()> {
        let (alarms, deadlines) = self
            .listen(cx, |state| (mem::take(&mut state.alarms), mem::take(&mut state.deadlines)));
        self.deadlines.extend(deadlines);
        for slot in alarms.into_iter().chain(self.scan(cx)) {
            // This may run the destructor of an item.
            panics::catch(|| self.check_lease(slot));
        }
        self.report(cx);
        while self.pause.as_mut().is_none_or(|pause| has_passed(pause, cx)) {
            self.pause = None;
            let Some(slot) = self.pool.add_slot() else { break };
            if let Err(error) = spawn(Worker::new(self.pool.clone(), slot)) {
                self.pool
                    .report(Failure::Runner { error: &format!("cannot start a thread: {error}") });
                self.pause = Some(self.pool.sleep(RETRY_PAUSE));
            }
        }
        let is_idle = self.pool.change(|state| state.source.is_none() && state.active() == 0);
        ready_if(is_idle || self.deadlines.iter_mut().any(|deadline| has_passed(deadline, cx)))
    }

    /// Returns the slots whose leases may have no watcher yet, at most twice in a term.
    fn scan(&mut self, cx: &mut Context<'_>) -> Vec<usize> {
        let mut slots = Vec::new();
        while self.next_scan.as_mut().is_none_or(|timer| has_passed(timer, cx)) {
            self.next_scan = None;
            if !self.pool.change(|state| mem::take(&mut state.has_unwatched)) {
                break;
            }
            // Before the slots are listed, so that it fires in time for every job that the list misses.
            self.next_scan = Some(self.pool.sleep(self.pool.settings.term / 2));
            slots = self.pool.change(|state| state.slots.iter().map(|(slot, _)| slot).collect());
        }
        slots
    }

    /// Abandons the worker in a slot if its lease is lost, and otherwise watches the lease.
    fn check_lease(&mut self, slot: usize) {
        let pool = self.pool.clone();
        let Some(job) = pool.change(|state| state.slots.get(slot)?.job.clone()) else { return };
        let (alarm, overtime) = (pool.alarm(slot), || pool.sleep(pool.settings.term));
        let lost = job.claim().poll_lost(&mut Context::from_waker(&alarm), &overtime);
        let Poll::Ready(cause) = lost else {
            // A manual clock may have been advanced and swept just before the watcher's timer was set. Then this ends
            // the lease, which raises the alarm.
            let _ = job.check();
            return;
        };
        let taken = pool.change(|state| {
            // The handler may have returned meanwhile, and the worker may be running its next job.
            let current = state.slots.get(slot)?.job.as_ref()?;
            if Arc::ptr_eq(&current.0, &job.0) { state.abandon(slot) } else { None }
        });
        if taken.is_none() {
            return;
        }
        if cause == Cause::Revoked {
            return self.give_back(job);
        }
        let tally = if job.claim().is_cut_off() { Tally::Unconfirmed } else { Tally::Failed };
        job.claim().discard();
        pool.count(&job, tally(format!("the worker lost its lease: {cause}")));
    }

    /// Counts the returns that the queue has confirmed, and passes on the failures that it has reported.
    fn report(&mut self, cx: &mut Context<'_>) {
        for (job, mut confirmation) in mem::take(&mut self.returns) {
            let Poll::Ready(result) = Pin::new(&mut confirmation).poll(cx) else {
                self.returns.push((job, confirmation));
                continue;
            };
            self.pool.count(&job, result.map_or_else(Tally::Failed, |()| Tally::Returned));
            panics::catch(|| drop(job));
        }
        for (key, attempt, error) in self.pool.change(|state| mem::take(&mut state.failures)) {
            self.pool.report(Failure::Attempt { key: &key, attempt, error: &error });
        }
    }

    /// Returns the running jobs to the queue, and waits a limited time for that to take effect.
    async fn clean_up(&mut self) {
        self.pool.stop(None);
        self.return_jobs();
        let (workers, mut limit) = (self.pool.workers, self.pool.sleep(CLEANUP_LIMIT));
        poll_fn(|cx| {
            let have_exited = self.listen(cx, |state| match workers {
                Workers::Threads => state.active() == 0,
                Workers::Tasks => state.slots.is_empty(),
            });
            self.report(cx);
            ready_if(have_exited && self.returns.is_empty() || has_passed(&mut limit, cx))
        })
        .await;
    }

    fn return_jobs(&mut self) {
        let jobs: Vec<_> = self.pool.change(|state| {
            let slots: Vec<_> = state.slots.iter().map(|(slot, _)| slot).collect();
            slots.into_iter().filter_map(|slot| state.abandon(slot)).collect()
        });
        jobs.into_iter().for_each(|job| self.give_back(job));
    }

    fn give_back(&mut self, job: Job<T, K>) {
        let confirmation = job.claim().end(Ending::With(Outcome::Return));
        self.returns.push((job, confirmation));
    }

    /// Reads the state and registers for its next change in one step, so that no wakeup is lost.
    fn listen<R>(&mut self, cx: &Context<'_>, read: impl FnOnce(&mut State<T, K>) -> R) -> R {
        let mut waker = Some(cx.waker().clone());
        self.pool.change(|state| {
            mem::swap(&mut state.supervisor, &mut waker);
            read(state)
        })
    }
}

impl<T: Send + Sync + 'static, K: Key> Drop for Supervisor<T, K> {
    fn drop(&mut self) {
        if !self.has_exited {
            self.pool.stop(Some(RunError::Cancelled));
            self.return_jobs();
        }
        self.pool.change(|state| {
            state.is_done = true;
            state.wakes.extend(state.handle.take());
        });
        self.pool.done.raise();
    }
}

fn has_passed(timer: &mut Reply<()>, cx: &mut Context<'_>) -> bool {
    Pin::new(timer).poll(cx).is_ready()
}

fn ready_if(is_ready: bool) -> Poll<()> {
    if is_ready { Poll::Ready(()) } else { Poll::Pending }
}
