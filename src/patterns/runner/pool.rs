//! The state that a runner's workers, supervisor and handle share.
//!
//! Each worker, thread or task, has a [`Slot`] and loops on its own: claim, run the handler, end the claim. The
//! supervisor sleeps through all that, and acts only on a lost lease, a missing worker or a shutdown. With threads it
//! also scans the slots once per term, for those that block outside their handler.
//!
//! While the handler runs, its job is in the slot. **Whoever takes the job out ends its claim**: the worker when the
//! handler returns, or the supervisor when the lease is lost or the deadline passes. In the second case the worker is
//! *abandoned*. It exits as soon as it regains control, and its result is ignored. If the executor is blocked during a
//! shutdown, the [backstop](super::backstop) stands in for the supervisor.
//!
//! The pool's lock is innermost: claims, wakers and callbacks are called only after releasing it.

use core::mem;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use std::collections::VecDeque;

use slab::Slab;

use super::backend::Report;
use super::backoff::Backoff;
use super::claim_cell::Confirmation;
use super::error_text::ErrorFormat;
use super::job::Job;
use super::report::{Failure, Summary};
use crate::key::Key;
use crate::leases::Reply;
use crate::patterns::lifo;
use crate::patterns::next_error::NextError;
use crate::sync::std_arc::{Arc, Weak};
use crate::sync::{Lock, panics};
use crate::threads::{Errand, PATIENCE, RunError, ThreadSupervisor, Watchdog, destructors, log};
use crate::timers::{Sleep, Timebase, Timer};

/// So many workers keep a distant queue busy. Beyond that, there are twice as many as have a job.
const PIPELINE_DEPTH: usize = 64;
/// How long a stopping runner waits for the queue's confirmations and for cancelled tasks to be dropped. The reply is
/// promised within two seconds, and the backstop, timers and wake-ups come later.
pub(super) const CLEANUP_LIMIT: Duration = Duration::from_millis(1800);

/// A backend's `next`, with its types erased.
type Next<T, K> = dyn Fn(bool) -> NextJob<T, K> + Send + Sync;
pub(super) type Source<T, K> = Arc<Next<T, K>>;
pub(super) type NextJob<T, K> = Pin<Box<dyn Future<Output = Result<Job<T, K>, NextError>> + Send>>;
/// A job that was returned to the queue, and the reply that confirms it.
type Return<T, K> = (Job<T, K>, Confirmation);
type OnFailure<K> = Box<dyn Fn(Failure<'_, K>) + Send + Sync>;
/// User code that only the supervisor may run or delegate.
type PendingErrand<T, K> = Box<dyn FnOnce(&Pool<T, K>) + Send>;

pub(super) struct Settings<K> {
    pub(super) term: Duration,
    pub(super) concurrency: usize,
    pub(super) max_hung_threads: usize,
    pub(super) backoff: Backoff,
    pub(super) until_empty: bool,
    pub(super) error_format: ErrorFormat,
    pub(super) on_failure: OnFailure<K>,
    /// The queue's clock.
    pub(super) time: Arc<dyn Timebase>,
    /// Claiming a ready job takes no round trip.
    pub(super) is_in_process: bool,
}

impl<K> Settings<K> {
    /// Fails if the queue's clock would skip ahead while a thread works, so that its job would look hung.
    pub(super) fn check_clock(&self) -> Result<(), RunError> {
        if self.time.is_paused() {
            let reason = "threads cannot follow tokio's paused clock, which jumps while they work: use \
                `spawn_tasks`, or a `ManualClock`";
            return Err(RunError::Invalid(reason.into()));
        }
        Ok(())
    }

    /// Returns the number of workers to have while so many are busy.
    pub(super) fn workers_for(&self, busy: usize, are_threads: bool) -> usize {
        // A worker that waits for the reply to a claim looks idle, so only instant claims show the whole demand.
        let is_one_spare_enough = are_threads && (busy == 0 || self.is_in_process);
        self.concurrency.min(if is_one_spare_enough {
            busy + 1
        } else {
            PIPELINE_DEPTH.max(2 * busy)
        })
    }
}

/// How the summary counts an attempt.
pub(super) enum Tally {
    Finished,
    Returned,
    Failed(String),
    /// The queue could not be reached before the claim lapsed.
    Unconfirmed(String),
}

/// The progress of the [backstop](super::backstop).
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Backstop {
    Off,
    /// The next step is due at this tick.
    Due(u64, Step),
    /// A thread is taking a step. It may have a job or a request that is nowhere in the state.
    InStep,
}

/// A step of the backstop. `from` is the first slot of its next batch, and `deadline` is a tick.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Step {
    Withdraw { from: usize, deadline: u64 },
    Deadline,
    Return { from: usize, deadline: u64 },
    Publish,
}

pub(super) struct Pool<T, K> {
    pub(super) settings: Settings<K>,
    /// `None` if the workers are tasks.
    pub(super) threads: Option<Arc<ThreadSupervisor>>,
    state: Lock<State<T, K>>,
}

pub(super) struct Slot<T, K> {
    pub(super) job: Option<Job<T, K>>,
    /// A task's pending request for a job, between its polls. The backstop can withdraw it.
    pub(super) request: Option<NextJob<T, K>>,
    /// The worker has begun a job, and not asked for the next. That includes the callbacks after the handler.
    pub(super) is_busy: bool,
    pub(super) is_abandoned: bool,
    /// The thread is surplus, and exits instead of claiming a job.
    pub(super) is_retired: bool,
    /// Is set while a thread is awake. Outside the handler it also runs user code, such as callbacks and destructors.
    pub(super) watchdog: Option<Watchdog>,
    /// Interrupts the worker when the runner stops or abandons it.
    pub(super) waker: Option<Waker>,
}

pub(super) struct State<T, K> {
    /// `None` once the runner has stopped claiming.
    pub(super) source: Option<Source<T, K>>,
    /// The same, for as long as a worker has it.
    pub(super) backend: Weak<Next<T, K>>,
    pub(super) slots: Slab<Slot<T, K>>,
    /// The number of workers that are busy and not abandoned.
    pub(super) busy: usize,
    /// The largest `busy` since the supervisor last lowered `target`.
    pub(super) peak: usize,
    abandoned: usize,
    /// The number of workers to keep, not counting abandoned ones.
    pub(super) target: usize,
    /// Slots whose lease may have ended.
    pub(super) alarms: Vec<usize>,
    /// A watchdog was set since the supervisor's last scan.
    pub(super) has_new_watchdog: bool,
    /// The supervisor scans again within a term, so it need not be woken for a new watchdog.
    pub(super) will_scan: bool,
    /// Jobs that were taken from their workers at the deadline. Whoever takes one from here returns it to the queue.
    pub(super) interrupted: VecDeque<Job<T, K>>,
    /// Jobs that were returned to the queue, until that confirms it.
    pub(super) returns: Vec<Return<T, K>>,
    /// Failed attempts that the backend has reported, for the supervisor to pass on.
    pub(super) failures: Vec<(K, u32, String)>,
    /// The reports and destructors that returned jobs have left.
    pub(super) errands: VecDeque<PendingErrand<T, K>>,
    /// The shutdown deadline, until the supervisor picks it up.
    pub(super) deadline: Option<Reply<()>>,
    /// The backstop has seen the deadline pass. A task then [interrupts](Self::interrupt) its job instead of ending it.
    pub(super) is_past_deadline: bool,
    pub(super) backstop: Backstop,
    pub(super) backstop_timer: Timer,
    pub(super) summary: Summary,
    pub(super) error: Option<RunError>,
    pub(super) is_done: bool,
    pub(super) supervisor: Option<Waker>,
    pub(super) handle: Option<Waker>,
    /// The slot of the handler that waits for `handle`, if one does. It waits only for the other workers.
    pub(super) handle_slot: Option<usize>,
    /// Woken after the lock is released.
    pub(super) wakes: Vec<Waker>,
}

impl<T, K> State<T, K> {
    /// Returns the number of workers that are not abandoned.
    pub(super) fn active(&self) -> usize {
        self.slots.len() - self.abandoned
    }

    /// Returns whether the runner has stopped, and waits for no worker but the one that awaits its handle.
    pub(super) fn is_done_but_for_handle(&self) -> bool {
        let own = self.handle_slot.and_then(|slot| self.slots.get(slot));
        self.source.is_none()
            && own.is_some_and(|own| self.active() == usize::from(!own.is_abandoned))
    }

    pub(super) fn set_busy(&mut self, slot: usize, is_busy: bool) {
        let was_busy = mem::replace(&mut self.slots[slot].is_busy, is_busy);
        self.busy = self.busy + usize::from(is_busy) - usize::from(was_busy);
    }

    pub(super) fn wake_supervisor(&mut self) {
        self.wakes.extend(self.supervisor.take());
    }

    /// Makes the supervisor start workers until there are `wanted`.
    fn grow_to(&mut self, wanted: usize) {
        if self.target < wanted {
            self.target = wanted;
            self.wake_supervisor();
        }
    }

    /// Stops claiming, and returns the source for the caller to drop after the lock.
    pub(super) fn stop(&mut self) -> Option<Source<T, K>> {
        // The supervisor first: if the caller blocks next, the task that it woke last may be stranded.
        self.wake_supervisor();
        self.wakes.extend(self.slots.iter_mut().filter_map(|(_, slot)| slot.waker.take()));
        self.source.take()
    }

    /// Takes the job out of a slot. The caller must end its claim. It is unconfirmed until it is
    /// [counted](Pool::count).
    pub(super) fn take_job(&mut self, slot: usize) -> Option<Job<T, K>> {
        let job = self.slots[slot].job.take()?;
        self.summary.unconfirmed += 1;
        Some(job)
    }

    /// Tells a worker to exit, and takes its job if it has one. The caller must end the claim.
    pub(super) fn abandon(&mut self, slot: usize) -> Option<Job<T, K>> {
        self.slots[slot].is_abandoned = true;
        self.abandoned += 1;
        self.set_busy(slot, false);
        self.wakes.extend(self.slots[slot].waker.take());
        self.take_job(slot)
    }

    /// If the worker in a slot has a job, abandons it, and lists the job as [interrupted](Self::interrupted).
    pub(super) fn interrupt(&mut self, slot: usize) {
        if self.slots.get(slot).is_some_and(|slot| slot.job.is_some()) {
            let job = self.abandon(slot);
            self.interrupted.extend(job);
        }
    }

    /// Counts the attempt at a job that was taken out of its slot.
    fn tally(&mut self, tally: &Tally) {
        let summary = &mut self.summary;
        summary.unconfirmed -= 1;
        *match tally {
            Tally::Finished => &mut summary.finished,
            Tally::Returned => &mut summary.returned,
            Tally::Failed(_) => &mut summary.failed,
            Tally::Unconfirmed(_) => &mut summary.unconfirmed,
        } += 1;
    }

    /// Makes the runner's handle ready.
    pub(super) fn publish_result(&mut self) {
        self.is_done = true;
        self.backstop_timer.clear();
        // This may run user code, but no deadline is left to keep.
        self.wakes.extend(self.handle.take());
    }

    /// Starts or restarts the watchdog of a thread.
    pub(super) fn watch(&mut self, slot: usize, watchdog: Watchdog) {
        self.slots[slot].watchdog = Some(watchdog);
        self.has_new_watchdog = true;
        if !mem::replace(&mut self.will_scan, true) {
            self.wake_supervisor();
        }
    }

    /// Removes the slot of a worker that has exited.
    pub(super) fn remove(&mut self, slot: usize) -> Slot<T, K> {
        self.set_busy(slot, false);
        let slot = self.slots.remove(slot);
        self.abandoned -= usize::from(slot.is_abandoned);
        self.wake_supervisor();
        slot
    }
}

impl<T: Send + Sync + 'static, K: Key> Pool<T, K> {
    pub(super) fn new(
        source: Source<T, K>,
        settings: Settings<K>,
        threads: Option<Arc<ThreadSupervisor>>,
    ) -> Arc<Self> {
        let state = Lock::new(State {
            backend: Arc::downgrade(&source),
            source: Some(source),
            slots: Slab::new(),
            busy: 0,
            abandoned: 0,
            peak: 0,
            target: settings.workers_for(0, threads.is_some()),
            alarms: Vec::new(),
            has_new_watchdog: false,
            will_scan: false,
            interrupted: VecDeque::new(),
            returns: Vec::new(),
            failures: Vec::new(),
            errands: VecDeque::new(),
            deadline: None,
            is_past_deadline: false,
            backstop: Backstop::Off,
            backstop_timer: Timer::default(),
            summary: Summary::default(),
            error: None,
            is_done: false,
            supervisor: None,
            handle: None,
            handle_slot: None,
            wakes: Vec::new(),
        });
        Arc::new(Self { settings, threads, state })
    }

    /// Runs `change` under the lock, then calls the wakers that it queued.
    #[inline]
    pub(super) fn change<R>(&self, change: impl FnOnce(&mut State<T, K>) -> R) -> R {
        let mut state = self.state.lock();
        let result = change(&mut state);
        if !state.wakes.is_empty() {
            let wakes = mem::take(&mut state.wakes);
            drop(state);
            lifo::wake(wakes);
        }
        result
    }

    /// Adds a slot if a worker is missing and the limits allow one.
    pub(super) fn add_slot(&self) -> Option<usize> {
        let Settings { concurrency, max_hung_threads, .. } = self.settings;
        let limit = match self.threads {
            Some(_) => concurrency.saturating_add(max_hung_threads),
            // A task is replaced only after its handler was dropped, so the concurrency limit is exact.
            None => concurrency,
        };
        self.change(|state| {
            let is_missing = state.source.is_some() && state.active() < state.target;
            let slot = Slot {
                job: None,
                request: None,
                is_busy: false,
                is_abandoned: false,
                is_retired: false,
                watchdog: None,
                waker: None,
            };
            (is_missing && state.slots.len() < limit).then(|| state.slots.insert(slot))
        })
    }

    /// Puts a job into a slot. Returns `false` if the runner has stopped or abandoned the worker meanwhile.
    pub(super) fn begin_job(&self, slot: usize, job: &Job<T, K>) -> bool {
        self.change(|state| {
            if state.source.is_none() || state.slots[slot].is_abandoned {
                return false;
            }
            state.slots[slot].job = Some(job.clone());
            state.set_busy(slot, true);
            state.peak = state.peak.max(state.busy);
            // A task has grown the pool before its claim. Only a race of many claims leaves no spare worker.
            if self.threads.is_some() || state.busy >= state.target {
                state.grow_to(self.settings.workers_for(state.busy, self.threads.is_some()));
            }
            true
        })
    }

    /// Returns whether the workers are tasks, and the limit allows more than those that start at once.
    pub(super) fn grows_before_claims(&self) -> bool {
        self.threads.is_none() && self.settings.concurrency > PIPELINE_DEPTH
    }

    /// Grows a pool of tasks as if one more were busy. That wakes the supervisor, so the worker must [yield](lifo).
    pub(super) fn grow_before_claim(&self, state: &mut State<T, K>) {
        if self.grows_before_claims() {
            state.grow_to(self.settings.workers_for(state.busy + 1, false));
        }
    }

    /// Stops claiming. Idle workers exit, and running handlers continue. The first error becomes the runner's result.
    pub(super) fn stop(&self, error: Option<RunError>) {
        let source = self.change(|state| {
            if !state.is_done && state.error.is_none() {
                state.error = error;
            }
            if state.source.is_some() { state.stop() } else { None }
        });
        drop(source);
    }

    /// Counts the attempt at a job that was taken out of its slot, and reports it if it has an error.
    pub(super) fn count(&self, job: &Job<T, K>, tally: Tally) {
        self.change(|state| state.tally(&tally));
        self.report_attempt(job, &tally);
    }

    fn report_attempt(&self, job: &Job<T, K>, tally: &Tally) {
        if let Tally::Failed(error) | Tally::Unconfirmed(error) = tally {
            self.report(Failure::Attempt { key: job.key(), attempt: job.attempt(), error });
        }
    }

    /// Counts a return, or gives it back if it is still pending. Its report and its destructors become an
    /// [errand](State::errands).
    pub(super) fn count_return(
        &self,
        (job, mut confirmation): Return<T, K>,
        cx: &mut Context<'_>,
    ) -> Option<Return<T, K>> {
        let tally = match panics::catch(|| Pin::new(&mut confirmation).poll(cx)) {
            Some(Poll::Pending) => return Some((job, confirmation)),
            Some(Poll::Ready(result)) => result.map_or_else(Tally::Failed, |()| Tally::Returned),
            None => Tally::Unconfirmed("returning the job panicked".into()),
        };
        self.change(|state| {
            state.tally(&tally);
            state.errands.push_back(Box::new(move |pool| {
                pool.report_attempt(&job, &tally);
                // This may drop the queue.
                panics::catch(|| drop(confirmation));
                pool.dispose(job);
            }));
        });
        None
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
        // The callback may abort the process, and a background thread has only queued its events.
        if log::is_background_thread() && self.threads.is_some() {
            log::drain(PATIENCE);
        }
        panics::catch(|| (self.settings.on_failure)(failure));
    }

    pub(super) fn sleep(&self, time: Duration) -> Reply<()> {
        Reply::new(Sleep::new(self.settings.time.clone(), time))
    }

    /// Returns the tick at which a term that begins at `now` ends.
    pub(super) fn term_from(&self, now: u64) -> u64 {
        now.saturating_add(self.settings.time.rate().ticks_floor(self.settings.term))
    }

    /// Returns a watchdog for the next term, if the workers are threads.
    pub(super) fn watchdog(&self) -> Option<Watchdog> {
        self.threads.as_ref().map(|_| Watchdog::new(self.term_from(self.settings.time.now())))
    }

    /// Runs user code for the supervisor: on another thread if it has a thread, and otherwise at once.
    pub(super) fn delegate(&self, kind: Errand, errand: impl FnOnce() + Send + 'static) {
        match &self.threads {
            Some(threads) => threads.delegate(kind, errand),
            None => _ = panics::catch(errand),
        }
    }

    /// Runs the user's wakers for the supervisor.
    pub(super) fn wake_later(&self, wakers: impl IntoIterator<Item = Waker>) {
        wakers.into_iter().for_each(|waker| self.delegate(Errand::Notify, || waker.wake()));
    }

    /// Drops a job for the supervisor.
    pub(super) fn dispose(&self, job: Job<T, K>) {
        if let Some(delivery) = Arc::into_inner(job.0) {
            self.delegate(Errand::Dispose, || drop(delivery));
        }
    }

    /// Returns a waker that calls `act`, and never drops the pool's jobs or callback on the sweeper.
    pub(super) fn waker(
        self: &Arc<Self>,
        act: impl Fn(&Arc<Self>) + Send + Sync + 'static,
    ) -> Waker {
        destructors::weak_waker(Arc::downgrade(self), act, Self::drop_leftovers)
    }

    /// Drops the pool's jobs one at a time, as a second panic during an unwind would abort.
    fn drop_leftovers(self) {
        while let Some(errand) = self.change(|state| state.errands.pop_front()) {
            panics::catch(|| drop(errand));
        }
        while let Some(returned) = self.change(|state| state.returns.pop()) {
            panics::catch(|| drop(returned));
        }
    }

    /// Returns a waker that makes the supervisor check the lease in a slot.
    pub(super) fn alarm(self: &Arc<Self>, slot: usize) -> Waker {
        self.waker(move |pool| {
            pool.change(|state| {
                state.alarms.push(slot);
                state.wake_supervisor();
                if pool.threads.is_none() {
                    // A task that revokes the job may block next. Then this worker is stranded instead of the supervisor.
                    state.wakes.extend(state.slots.get_mut(slot).and_then(|it| it.waker.take()));
                }
            });
        })
    }
}
