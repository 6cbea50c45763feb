//! The state that a runner's workers, supervisor and handle share.
//!
//! Each worker, thread or task, has a [`Slot`] and loops on its own: claim, run the handler, end the claim. The
//! supervisor sleeps through all that, and acts only on a lost lease, a missing worker or a shutdown. For a
//! thread pool it also scans the slots, at most twice in a term.
//!
//! While the handler runs, its job is in the slot. **Whoever takes the job out ends its claim**: the worker when the
//! handler returns, or the supervisor when the lease is lost or the deadline passes. In the second case the worker is
//! *abandoned*. It exits as soon as it regains control, and its result is ignored.
//!
//! The pool's lock is innermost: claims, wakers and callbacks are called only after releasing it.

use core::pin::Pin;
use core::task::Waker;
use core::time::Duration;

use slab::Slab;

use super::backend::Report;
use super::backoff::Backoff;
use super::error_text::ErrorFormat;
use super::job::Job;
use super::report::{Failure, RunError, Summary};
use super::stop::StopSignal;
use crate::holder::{Reply, wake_all};
use crate::patterns::next_error::NextError;
use crate::store::key::Key;
use crate::sync::std_arc::Arc;
use crate::sync::wake::weak_waker;
use crate::sync::{Lock, panics};

/// The pause after a failure to claim a job or to start a thread.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The most workers that start at once. Beyond that, the pool doubles whenever more than half of it is busy.
const INITIAL_WORKERS: usize = 64;

/// A backend's `next`, with its types erased.
pub(super) type Source<T, K> = Arc<dyn Fn(bool) -> NextJob<T, K> + Send + Sync>;
type NextJob<T, K> = Pin<Box<dyn Future<Output = Result<Job<T, K>, NextError>> + Send>>;
type OnFailure<K> = Box<dyn Fn(Failure<'_, K>) + Send + Sync>;

pub(super) struct Settings<K> {
    pub(super) jobs: Jobs,
    pub(super) term: Duration,
    pub(super) concurrency: usize,
    pub(super) max_hung_threads: usize,
    pub(super) backoff: Backoff,
    pub(super) until_empty: bool,
    pub(super) error_format: ErrorFormat,
    pub(super) on_failure: OnFailure<K>,
    /// Returns whether the queue's clock is tokio's and is paused.
    pub(super) is_clock_paused: Box<dyn Fn() -> bool + Send + Sync>,
    /// Starts a timer on the queue's clock.
    pub(super) sleep: Box<dyn Fn(Duration) -> Reply<()> + Send + Sync>,
}

impl<K> Settings<K> {
    /// Fails if the queue's clock would skip ahead while a handler works, so that its job would look hung.
    pub(super) fn check_clock(&self, workers: Workers) -> Result<(), RunError> {
        if (workers, self.jobs) == (Workers::Threads, Jobs::Any) && (self.is_clock_paused)() {
            let reason = "threads cannot follow tokio's paused clock, which jumps while they work: use \
                `spawn_tasks`, or a `ManualClock`";
            return Err(RunError::Invalid(reason.into()));
        }
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Workers {
    Threads,
    Tasks,
}

/// What a runner may assume about its jobs.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Jobs {
    Any,
    /// Those of a [thread pool](crate::Pool). Nothing retries or revokes them, and the pool keeps a paused clock from
    /// jumping. So a lease needs no watcher until half of its term has passed, which most jobs never reach.
    Closures,
}

/// How the summary counts an attempt.
pub(super) enum Tally {
    Finished,
    Returned,
    Failed(String),
    /// The queue could not be reached before the claim lapsed.
    Unconfirmed(String),
}

pub(super) struct Pool<T, K> {
    pub(super) settings: Settings<K>,
    pub(super) workers: Workers,
    /// Is raised when the runner has its result.
    pub(super) done: StopSignal,
    state: Lock<State<T, K>>,
}

pub(super) struct Slot<T, K> {
    pub(super) job: Option<Job<T, K>>,
    pub(super) is_abandoned: bool,
    /// Interrupts the worker when the runner stops or abandons it.
    pub(super) waker: Option<Waker>,
}

pub(super) struct State<T, K> {
    /// `None` once the runner has stopped claiming.
    pub(super) source: Option<Source<T, K>>,
    pub(super) slots: Slab<Slot<T, K>>,
    /// The number of slots with a job.
    busy: usize,
    abandoned: usize,
    /// The number of workers to keep, not counting abandoned ones.
    target: usize,
    /// Slots whose lease may have ended.
    pub(super) alarms: Vec<usize>,
    /// A job has begun whose lease the supervisor has to start watching.
    pub(super) has_unwatched: bool,
    /// Failed attempts that the backend has reported, for the supervisor to pass on.
    pub(super) failures: Vec<(K, u32, String)>,
    /// Shutdown deadlines, until the supervisor picks them up.
    pub(super) deadlines: Vec<Reply<()>>,
    pub(super) summary: Summary,
    pub(super) error: Option<RunError>,
    pub(super) is_done: bool,
    pub(super) supervisor: Option<Waker>,
    pub(super) handle: Option<Waker>,
    /// Woken after the lock is released.
    pub(super) wakes: Vec<Waker>,
}

impl<T, K> State<T, K> {
    /// Returns the number of workers that are not abandoned.
    pub(super) fn active(&self) -> usize {
        self.slots.len() - self.abandoned
    }

    pub(super) fn wake_supervisor(&mut self) {
        self.wakes.extend(self.supervisor.take());
    }

    /// Takes the job out of a slot. The caller must end its claim. It is unconfirmed until it is
    /// [counted](Pool::count).
    pub(super) fn take_job(&mut self, slot: usize) -> Option<Job<T, K>> {
        let job = self.slots[slot].job.take()?;
        self.busy -= 1;
        self.summary.unconfirmed += 1;
        Some(job)
    }

    /// Takes the job from a worker and tells the worker to exit. The caller must end the claim.
    pub(super) fn abandon(&mut self, slot: usize) -> Option<Job<T, K>> {
        let job = self.take_job(slot)?;
        self.slots[slot].is_abandoned = true;
        self.abandoned += 1;
        self.wakes.extend(self.slots[slot].waker.take());
        Some(job)
    }

    /// Removes the slot of a worker that has exited.
    pub(super) fn remove(&mut self, slot: usize) -> Slot<T, K> {
        let slot = self.slots.remove(slot);
        self.abandoned -= usize::from(slot.is_abandoned);
        self.wake_supervisor();
        slot
    }
}

impl<T: Send + Sync + 'static, K: Key> Pool<T, K> {
    pub(super) fn new(source: Source<T, K>, settings: Settings<K>, workers: Workers) -> Arc<Self> {
        let state = Lock::new(State {
            source: Some(source),
            slots: Slab::new(),
            busy: 0,
            abandoned: 0,
            target: settings.concurrency.min(INITIAL_WORKERS),
            alarms: Vec::new(),
            has_unwatched: false,
            failures: Vec::new(),
            deadlines: Vec::new(),
            summary: Summary::default(),
            error: None,
            is_done: false,
            supervisor: None,
            handle: None,
            wakes: Vec::new(),
        });
        Arc::new(Self { settings, workers, done: StopSignal::new(), state })
    }

    /// Runs `change` under the lock, then calls the wakers that it queued.
    #[inline]
    pub(super) fn change<R>(&self, change: impl FnOnce(&mut State<T, K>) -> R) -> R {
        let mut state = self.state.lock();
        let result = change(&mut state);
        if !state.wakes.is_empty() {
            let wakes = core::mem::take(&mut state.wakes);
            drop(state);
            wake_all(wakes);
        }
        result
    }

    /// Adds a slot if a worker is missing and the limits allow one.
    pub(super) fn add_slot(&self) -> Option<usize> {
        let Settings { concurrency, max_hung_threads, .. } = self.settings;
        let limit = match self.workers {
            Workers::Threads => concurrency.saturating_add(max_hung_threads),
            // A task is replaced only after its handler was dropped, so the concurrency limit is exact.
            Workers::Tasks => concurrency,
        };
        self.change(|state| {
            let is_missing = state.source.is_some() && state.active() < state.target;
            let slot = Slot { job: None, is_abandoned: false, waker: None };
            (is_missing && state.slots.len() < limit).then(|| state.slots.insert(slot))
        })
    }

    /// Puts a job into a slot. Returns `false` if the runner has stopped meanwhile.
    pub(super) fn begin_job(&self, slot: usize, job: &Job<T, K>) -> bool {
        self.change(|state| {
            if state.source.is_none() {
                return false;
            }
            state.slots[slot].job = Some(job.clone());
            state.busy += 1;
            if self.settings.jobs == Jobs::Closures && !state.has_unwatched {
                state.has_unwatched = true;
                state.wake_supervisor();
            }
            if state.busy > state.target / 2 && state.target < self.settings.concurrency {
                state.target = self.settings.concurrency.min(state.target * 2);
                state.wake_supervisor();
            }
            true
        })
    }

    /// Stops claiming. Idle workers exit, and running handlers continue. The first error becomes the runner's result.
    pub(super) fn stop(&self, error: Option<RunError>) {
        let source = self.change(|state| {
            if !state.is_done && state.error.is_none() {
                state.error = error;
            }
            let source = state.source.take()?;
            state.wakes.extend(state.slots.iter_mut().filter_map(|(_, slot)| slot.waker.take()));
            state.wake_supervisor();
            Some(source)
        });
        drop(source);
    }

    /// Counts the attempt at a job that was taken out of its slot, and reports it if it has an error.
    pub(super) fn count(&self, job: &Job<T, K>, tally: Tally) {
        self.change(|State { summary, .. }| {
            summary.unconfirmed -= 1;
            *match tally {
                Tally::Finished => &mut summary.finished,
                Tally::Returned => &mut summary.returned,
                Tally::Failed(_) => &mut summary.failed,
                Tally::Unconfirmed(_) => &mut summary.unconfirmed,
            } += 1;
        });
        if let Tally::Failed(error) | Tally::Unconfirmed(error) = &tally {
            self.report(Failure::Attempt { key: job.key(), attempt: job.attempt(), error });
        }
    }

    /// Returns the backend's callback. It leaves `on_failure` to the supervisor, as the caller may be renewing leases.
    pub(super) fn reporter(self: &Arc<Self>) -> Report<K> {
        let pool = Arc::downgrade(self);
        Box::new(move |key, attempt, error| {
            if let Some(pool) = pool.upgrade() {
                pool.change(|state| {
                    state.summary.failed += 1;
                    state.failures.push((key, attempt, error));
                    state.wake_supervisor();
                });
            }
        })
    }

    pub(super) fn report(&self, failure: Failure<'_, K>) {
        panics::catch(|| (self.settings.on_failure)(failure));
    }

    pub(super) fn sleep(&self, time: Duration) -> Reply<()> {
        (self.settings.sleep)(time)
    }

    /// Returns a waker that makes the supervisor check the lease in a slot.
    pub(super) fn alarm(self: &Arc<Self>, slot: usize) -> Waker {
        weak_waker(Arc::downgrade(self), move |pool| {
            pool.change(|state| {
                state.alarms.push(slot);
                state.wake_supervisor();
            });
        })
    }
}
