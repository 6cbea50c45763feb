//! The state that a pool's handles, workers and supervisor share.
//!
//! One lock covers the queue and a [`Seat`] for each worker. It is taken before a task's lock. No user code runs under
//! either, and the pool's clock is not read.
//!
//! **No ready closure is left without a thread.** A thread that makes one ready, or takes a worker away, calls
//! [`State::dispatch`] under the same lock. That wakes an idle worker, or else the supervisor, unless enough workers are
//! already on their way to the queue. Each of those calls it again before it starts its closure. A worker becomes idle
//! only in the critical section in which it finds no closure, and its [`Parker`] keeps a wake-up that comes early.

use core::mem;
use core::task::Waker;

use slab::Slab;

use super::clock::PoolClock;
use super::error::PoolError;
use super::failures::Failures;
use super::queue::Queue;
use super::task::{Ending, Notice, TaskRef};
use crate::clock::token_base::{TokenBase, TokenCounter};
use crate::sync::Lock;
use crate::sync::close_signal::CloseListener;
use crate::sync::parker::Parker;
use crate::sync::std_arc::Arc;
use crate::sync::stop_signal::StopSignal;
use crate::threads::{Errand, ThreadSupervisor, Watchdog};
use crate::threads::{fork, log};
use crate::timers::UnsweptTimeouts;

pub(super) struct Shared {
    pub(super) state: Lock<State>,
    pub(super) clock: PoolClock,
    /// The timeouts of tasks that await a result, on the system clock. Their locks come after that of `state`.
    pub(super) timeouts: UnsweptTimeouts,
    pub(super) supervisor: Arc<ThreadSupervisor>,
    /// Is raised when the pool has stopped.
    pub(super) done: StopSignal,
    /// Is raised when only closures are left that wait for the shutdown themselves.
    pub(super) others_done: StopSignal,
    /// The [generation](fork::generation) of the process that has the threads.
    pub(super) generation: u64,
}

pub(super) struct State {
    pub(super) queue: Queue,
    pub(super) seats: Slab<Seat>,
    /// The idle workers. The last one is woken first, so that surplus ones stay idle and exit.
    pub(super) idle: Vec<usize>,
    /// The last closure took less time than a wake-up does.
    pub(super) is_brief: bool,
    /// The number of workers that are [`Duty::Searching`].
    pub(super) searching: usize,
    /// The number of workers that count towards `threads`: not hung, not exiting, and not waiting for the shutdown.
    pub(super) active: usize,
    pub(super) hung: usize,
    pub(super) threads: usize,
    /// The limit on all workers, hung ones included.
    pub(super) max_threads: usize,
    pub(super) tokens: TokenCounter,
    /// The number of closures that have returned under their leases.
    pub(super) finished: u64,
    /// Boxed, so that a closure that succeeds touches fewer cache lines.
    pub(super) failures: Box<Failures>,
    /// The supervisor's next scan is at most so many ticks after its last one. So it need not be woken for a lease that
    /// is valid for at least as long.
    pub(super) scan_interval: u64,
    /// The shortest validity of the leases that have begun since the last scan.
    pub(super) shortest_validity: u64,
    pub(super) phase: Phase,
    supervisor: Arc<ThreadSupervisor>,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Phase {
    Open,
    /// The pool rejects closures, and finishes those that it has.
    Draining,
    /// The same, until this tick. Running closures are asked to stop.
    ShuttingDown(u64),
    Stopped,
}

pub(super) struct Seat {
    pub(super) duty: Duty,
    pub(super) parker: Arc<Parker>,
    /// Whether it is counted in [`State::active`].
    pub(super) is_active: bool,
}

pub(super) enum Duty {
    /// It was started or woken, and will check the queue.
    Searching,
    /// It has had no closure since this tick.
    Idle(u64),
    Running(TaskRef),
    /// It notifies the caller of its last closure.
    Notifying(Watchdog),
    /// It is to exit, or destroys its thread-locals.
    Exiting(Watchdog),
    /// It exits when it regains control. The closure that it is in has this key.
    Hung(Option<u64>),
}

impl State {
    #[inline]
    pub(super) fn new(
        queue: Queue,
        [threads, max_threads]: [usize; 2],
        supervisor: Arc<ThreadSupervisor>,
    ) -> Self {
        Self {
            queue,
            seats: Slab::new(),
            idle: Vec::new(),
            is_brief: false,
            searching: 0,
            active: 0,
            hung: 0,
            threads,
            max_threads,
            tokens: TokenCounter::new(TokenBase::new()),
            finished: 0,
            failures: Box::default(),
            scan_interval: u64::MAX,
            shortest_validity: u64::MAX,
            phase: Phase::Open,
            supervisor,
        }
    }

    /// Finds a thread for a closure that has none. The caller unparks the result when it has released the lock.
    #[must_use]
    #[inline]
    pub(super) fn dispatch(&mut self) -> Option<Arc<Parker>> {
        if !self.lacks_searcher() {
            return None;
        }
        let Some(seat) = self.idle.pop() else {
            if self.needs_thread() {
                self.supervisor.wake();
            }
            return None;
        };
        self.searching += 1;
        self.seats[seat].duty = Duty::Searching;
        Some(self.seats[seat].parker.clone())
    }

    /// Returns whether too few workers are on their way to the queue. Each ready closure gets one, as waking them in a
    /// chain leaves cores idle. But one drains a batch of brief closures before further ones could arrive.
    #[inline]
    fn lacks_searcher(&self) -> bool {
        self.searching < self.queue.ready() && !(self.is_brief && self.searching > 0)
    }

    /// Returns whether a closure is waiting for a new thread that the limits allow.
    #[inline]
    pub(super) fn needs_thread(&self) -> bool {
        self.lacks_searcher()
            && self.idle.is_empty()
            && self.active < self.threads
            && self.seats.len() < self.max_threads
    }

    /// Adds the seat of a worker that is about to start.
    #[inline]
    pub(super) fn add_seat(&mut self) -> (usize, Arc<Parker>) {
        let parker = Parker::new();
        (self.searching, self.active) = (self.searching + 1, self.active + 1);
        let seat = Seat { duty: Duty::Searching, parker: parker.clone(), is_active: true };
        (self.seats.insert(seat), parker)
    }

    /// Removes the seat of a worker that has exited, or could not start.
    #[inline]
    pub(super) fn remove_seat(&mut self, seat: usize) {
        self.set_active(seat, false);
        match self.seats.remove(seat).duty {
            Duty::Searching => self.searching -= 1,
            Duty::Hung(key) => {
                self.hung -= 1;
                key.into_iter().for_each(|key| self.queue.remove_hung(key));
            }
            _ => {}
        }
    }

    #[inline]
    pub(super) fn set_active(&mut self, seat: usize, is_active: bool) {
        let was_active = mem::replace(&mut self.seats[seat].is_active, is_active);
        self.active = self.active + usize::from(is_active) - usize::from(was_active);
    }

    /// Gives up on a worker. If it has a closure, that loses its lease and its key, and fails with `error`.
    #[inline]
    pub(super) fn abandon(&mut self, seat: usize, error: PoolError) {
        // The first caller that sees its error may exit the process, before the other closures are logged.
        let _until_logged = log::ExitDelay::begin();
        self.set_active(seat, false);
        self.hung += 1;
        if let Duty::Running(task) = mem::replace(&mut self.seats[seat].duty, Duty::Hung(None)) {
            self.seats[seat].duty = Duty::Hung(task.key);
            let blocked = task.key.map(|key| self.queue.add_hung(key)).unwrap_or_default();
            self.queue.release(task.key, None);
            self.fail(task, error);
            self.fail_all(blocked, &PoolError::Exhausted);
        }
        if self.hung == self.max_threads {
            self.fail_queued(&PoolError::Exhausted);
        }
    }

    #[inline]
    pub(super) fn fail_queued(&mut self, error: &PoolError) {
        let queued = self.queue.take_all();
        self.fail_all(queued, error);
    }

    #[inline]
    fn fail_all(&mut self, tasks: Vec<TaskRef>, error: &PoolError) {
        let _until_logged = log::ExitDelay::begin();
        tasks.into_iter().for_each(|task| self.fail(task, error.clone()));
        self.failures.report_discarded();
    }

    #[inline]
    fn fail(&mut self, task: TaskRef, error: PoolError) {
        let notice = self.settle(task, error);
        if notice.has_recipient() {
            self.supervisor.delegate(Errand::Notify, || notice.deliver());
        }
    }

    /// Settles a task that has left the queue, with `error` unless it has ended.
    #[inline]
    pub(super) fn settle(&mut self, task: TaskRef, error: PoolError) -> Notice {
        let (notice, ending) = task.settle(error, &mut self.failures);
        match ending {
            Ending::Returned => self.finished += 1,
            // A worker can find its own closure hung, and the supervisor prints the line.
            Ending::Failed if self.failures.has_unreported() => self.supervisor.wake(),
            Ending::Failed => {}
            Ending::Discarded => self.supervisor.delegate(Errand::Dispose, move || task.clear()),
        }
        notice
    }

    /// Removes a task whose caller has cancelled it. One that has left the queue is counted when it is settled.
    #[inline]
    pub(super) fn cancel(&mut self, index: usize, task: &TaskRef) {
        if self.queue.cancel(index, task) {
            self.failures.cancelled += 1;
        }
    }

    /// Rejects further closures. With a deadline, it also ends the others then.
    #[inline]
    pub(super) fn close(&mut self, deadline: Option<u64>) {
        self.phase = match (self.phase, deadline) {
            (Phase::Open, None) => Phase::Draining,
            (Phase::Open | Phase::Draining, Some(tick)) => Phase::ShuttingDown(tick),
            (Phase::ShuttingDown(earlier), Some(tick)) => Phase::ShuttingDown(tick.min(earlier)),
            (unchanged, _) => unchanged,
        };
        self.supervisor.wake();
    }
}

impl Shared {
    /// Returns whether this is the copy in a forked child, which has none of the pool's threads. One of them may
    /// have held the lock, so the child must not wait for it.
    #[inline]
    pub(super) fn is_forked(&self) -> bool {
        self.generation != fork::generation()
    }

    /// Queues a task, and returns its index in the queue. A rejected task's closure is dropped here.
    #[inline]
    pub(super) fn submit(&self, task: &TaskRef) -> Result<usize, PoolError> {
        if self.is_forked() {
            task.clear();
            return Err(PoolError::Closed);
        }
        let mut state = self.state.lock();
        let is_exhausted = state.hung == state.max_threads;
        let pushed = match state.phase {
            Phase::Open => state.queue.push(task, is_exhausted),
            _ => Err(PoolError::Closed),
        };
        if let Err(error) = &pushed {
            state.failures.count(error);
        }
        let worker = state.dispatch();
        drop(state);
        if let Some(worker) = worker {
            worker.unpark();
        }
        pushed.inspect_err(|_| task.clear())
    }

    /// Has an errand thread run wakers.
    #[inline]
    pub(super) fn wake_later(&self, wakers: Vec<Waker>) {
        for waker in wakers {
            self.supervisor.delegate(Errand::Notify, || waker.wake());
        }
    }
}

/// The leases whose clock the pool uses were closed.
impl CloseListener for Shared {
    #[inline]
    fn on_close(&self) {
        if self.is_forked() {
            return;
        }
        let mut state = self.state.lock();
        state.close(None);
        state.fail_queued(&PoolError::Closed);
    }
}
