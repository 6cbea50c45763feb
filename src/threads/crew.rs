//! A FIFO queue of tasks that may block, and the on-demand threads that run them.
//!
//! One thread runs the tasks in order. If it blocks or falls behind, a second one joins it after the crew's
//! [patience](Policy::patience), then a third, and so on. Each thread cycles through three states:
//!
//! | state | it waits for | then |
//! |---|---|---|
//! | standby (at most one) | the running threads to exhaust the patience | running, or idle if they have caught up |
//! | running | an empty queue | idle |
//! | idle | [`Crew::staff`], for the keep-alive time | standby, or it exits |
//!
//! A blocked thread cannot call for help, so a [`Watcher`] does. If the system refuses a thread, the tasks stay queued.
//! All state is under one lock, which is held neither during a task nor during a spawn.

use core::time::Duration;
use std::collections::VecDeque;
use std::io;
use std::thread::{self, Thread};
use std::time::Instant;

use crate::collections::shrink::Shrink;
use crate::sync::panics;
use crate::sync::std_arc::Arc;
use crate::sync::std_lock::{Condvar, MutexGuard, StdMutex};

/// The time between two attempts to start a thread.
const BACKOFF: Duration = Duration::from_millis(50);
/// While a backlog lasts, the patience halves with each thread that joins, down to this.
const MIN_PATIENCE: Duration = Duration::from_millis(5);

pub(crate) type Task = Box<dyn FnOnce() + Send>;
/// Starts a thread with a name.
type Spawn = Box<dyn Fn(&str, Task) -> io::Result<()> + Send + Sync>;

pub(super) struct Policy {
    pub(super) name: &'static str,
    /// How long the running threads may keep a task waiting, before another one joins them.
    pub(super) patience: Duration,
    /// A backlog gets up to this many threads. Further ones join only if no task has started within the patience.
    pub(super) backlog_threads: usize,
    pub(super) max_threads: usize,
    /// The number of threads that stay once they have started.
    pub(super) min_threads: usize,
    /// How long any other thread is idle before it exits.
    pub(super) keep_alive: Duration,
}

/// Who notices that a queued task has waited too long.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Watcher {
    /// A thread that calls [`Crew::staff`] whenever that asks for it, such as a sweeper. This saves a thread.
    #[default]
    External,
    /// A thread of the crew, which stands by until the queue is empty.
    Standby,
}

/// The result of [`Crew::staff`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Staffing {
    /// Each queued task has a thread, or the crew is at its limit.
    Settled,
    /// Another thread may be needed after this time.
    Pending(Duration),
    /// The system has refused a thread.
    Refused,
}

impl Staffing {
    /// Returns how long a watcher may sleep before it calls [`Crew::staff`] again.
    pub(super) fn recheck_after(self) -> Duration {
        match self {
            Self::Settled => Duration::MAX,
            Self::Pending(delay) => delay,
            Self::Refused => BACKOFF,
        }
    }
}

enum Standby {
    Starting,
    Ready(Thread),
}

#[derive(Default)]
struct State {
    queue: VecDeque<Task>,
    watcher: Watcher,
    standby: Option<Standby>,
    running: usize,
    /// The most threads that have run at once since the crew was last idle. So many rejoin without delay, as a queue can be
    /// empty for a moment in the midst of a backlog.
    peak: usize,
    /// A stack, so that surplus threads stay at the bottom and time out.
    idle: Vec<Thread>,
    /// The earliest time at which another thread joins. `None` once a thread has caught up: its place is free.
    next_join: Option<Instant>,
    /// How long the latest thread that joined has put off the next one.
    patience: Duration,
    /// When the latest task started.
    progress: Option<Instant>,
    pushed: u64,
    finished: u64,
}

impl State {
    /// Returns how long another thread has to wait before it joins, if at all.
    fn join_delay(&self) -> Option<Duration> {
        let next_join = self.next_join.filter(|_| self.running >= self.peak)?;
        next_join.checked_duration_since(Instant::now())
    }

    fn threads(&self) -> usize {
        usize::from(self.standby.is_some()) + self.running + self.idle.len()
    }
}

type Locked<'a> = MutexGuard<'a, State>;

pub(crate) struct Crew {
    policy: &'static Policy,
    spawn: Spawn,
    state: StdMutex<State>,
    /// Signals the end of a task to [`flush`](Self::flush).
    task_finished: Condvar,
}

impl Crew {
    pub(super) fn new(policy: &'static Policy, spawn: Spawn) -> Arc<Self> {
        Arc::new(Self { policy, spawn, state: StdMutex::default(), task_finished: Condvar::new() })
    }

    /// Queues a task, whose panic will be caught. The caller bounds the queue, and has [`staff`](Self::staff) called.
    pub(crate) fn push(&self, task: Task, watcher: Watcher) {
        let mut state = self.state.lock();
        state.queue.push_back(task);
        state.pushed += 1;
        state.watcher = state.watcher.max(watcher);
    }

    /// Wakes or starts a thread, if the queued tasks need one.
    pub(crate) fn staff(self: &Arc<Self>) -> Staffing {
        let mut state = self.state.lock();
        if state.queue.is_empty() || state.running >= self.policy.max_threads {
            return Staffing::Settled;
        }
        let delay = state.join_delay();
        let patience = state.next_join.map_or(self.policy.patience, |_| state.patience);
        let pending = Staffing::Pending(delay.unwrap_or(patience));
        // A standby takes the first task. If that blocks, the others need another thread.
        let with_standby = if state.queue.len() == 1 { Staffing::Settled } else { pending };
        let thread = match &state.standby {
            // The spawn may still fail.
            Some(Standby::Starting) => return pending,
            // It wakes by itself after the delay.
            Some(Standby::Ready(_)) if delay.is_some() => return with_standby,
            Some(Standby::Ready(thread)) => Some(thread.clone()),
            None if delay.is_some() && state.watcher == Watcher::External => return pending,
            None => state.idle.pop(),
        };
        state.standby = Some(thread.clone().map_or(Standby::Starting, Standby::Ready));
        drop(state);

        if let Some(thread) = thread {
            thread.unpark();
            return with_standby;
        }
        let crew = self.clone();
        // A spawn panics if the caller's thread-locals are already destroyed.
        let spawn = || (self.spawn)(self.policy.name, Box::new(move || crew.work()));
        if let Some(Ok(())) = panics::catch(spawn) {
            return pending;
        }
        self.state.lock().standby = None;
        Staffing::Refused
    }

    /// Runs the queued tasks on the calling thread, in place of one that the system has refused.
    pub(super) fn stand_in(self: &Arc<Self>) {
        drop(self.run_tasks(self.state.lock()));
    }

    /// Returns the time since a task last started, or `None` if none is running or about to.
    pub(super) fn stalled_for(&self) -> Option<Duration> {
        let state = self.state.lock();
        if state.standby.is_some() && !state.queue.is_empty() {
            return Some(Duration::ZERO);
        }
        state.progress.filter(|_| state.running > 0).map(|at| at.elapsed())
    }

    /// Waits until as many tasks have finished as are pushed by now, for at most `limit`.
    pub(super) fn flush(&self, limit: Duration) {
        let state = self.state.lock();
        let target = state.pushed;
        let is_behind = |state: &mut State| state.threads() > 0 && state.finished < target;
        drop(self.task_finished.wait_timeout_while(state, limit, is_behind));
    }

    /// The body of a thread.
    fn work(self: &Arc<Self>) {
        let this = thread::current();
        let mut state = self.state.lock();
        state.standby = Some(Standby::Ready(this.clone()));
        loop {
            // 1. Stand by while the running threads may still catch up.
            while let Some(delay) = state.join_delay().filter(|_| !state.queue.is_empty()) {
                state = self.park(state, delay);
            }
            state.standby = None;

            // 2. Run tasks until none is left.
            state = self.run_tasks(state);

            // 3. Idle until `staff` pops this thread, which makes it the standby.
            state.idle.push(this.clone());
            let exit_at = Instant::now() + self.policy.keep_alive;
            while let Some(index) = state.idle.iter().rposition(|it| it.id() == this.id()) {
                let stays = state.threads() <= self.policy.min_threads;
                let left = exit_at.saturating_duration_since(Instant::now());
                if !stays && left.is_zero() {
                    state.idle.remove(index);
                    state.peak = state.peak.min(state.threads());
                    return;
                }
                state = self.park(state, if stays { Duration::MAX } else { left });
            }
        }
    }

    /// Joins the running threads until the queue is empty.
    fn run_tasks<'a>(self: &'a Arc<Self>, mut state: Locked<'a>) -> Locked<'a> {
        if state.queue.is_empty() || state.running >= self.policy.max_threads {
            return state;
        }
        state.running += 1;
        state.peak = if state.running == 1 { 1 } else { state.peak.max(state.running) };
        state.patience = match state.next_join {
            Some(_) => MIN_PATIENCE.max(state.patience / 2),
            None => self.policy.patience,
        };
        state.next_join = Some(Instant::now() + state.patience);

        while let Some(task) = state.queue.pop_front() {
            state.queue.shrink_if_sparse();
            let now = Instant::now();
            state.progress = Some(now);
            if state.running >= self.policy.backlog_threads {
                // Only a stall adds a thread now, so each task restarts the wait.
                state.patience = self.policy.patience;
                state.next_join = Some(now + state.patience);
            }
            let needs_standby = state.watcher == Watcher::Standby && state.standby.is_none();
            drop(state);
            if needs_standby {
                self.staff();
            }
            panics::catch(task);
            state = self.state.lock();
            state.finished += 1;
            self.task_finished.notify_all();
        }

        // Caught up. The next task gets this thread's place at once, even if the other threads are blocked.
        state.running -= 1;
        state.next_join = None;
        state.watcher = Watcher::External;
        state.queue.shrink_to_fit();
        state
    }

    fn park<'a>(&'a self, state: Locked<'a>, limit: Duration) -> Locked<'a> {
        drop(state);
        thread::park_timeout(limit);
        self.state.lock()
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests;
