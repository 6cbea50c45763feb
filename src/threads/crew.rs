//! A FIFO queue of tasks that may block, and the on-demand threads that run them.
//!
//! One thread runs the tasks in order. If it blocks or falls behind, a second one joins it after the crew's
//! [patience](Policy::patience), then a third, and so on. A thread is in one of three states:
//!
//! | state | it waits for | then |
//! |---|---|---|
//! | running | an empty queue | idle, or it exits if enough threads are spare |
//! | idle | [`Crew::staff`], for the keep-alive time | running or on standby, or it exits |
//! | on standby | the running threads to exhaust the patience | running, or idle if they have caught up |
//!
//! A blocked thread cannot call for help. So either the crew [keeps a standby](Policy::keeps_standby), or a sweeper or
//! supervisor calls `staff` again after each delay that it returns. If the system refuses a thread, the tasks stay queued.
//!
//! All state is under one lock, which is held neither during a task nor during a spawn.
#![cfg_attr(not(feature = "sessions"), allow(dead_code, reason = "`Sessions` use the rest"))]

use core::time::Duration;
use std::collections::{HashSet, VecDeque};
use std::io;
use std::time::Instant;

use foldhash::fast::FixedState;

use crate::collections::shrink::Shrink;
use crate::sync::panics;
use crate::sync::std_arc::Arc;
use crate::sync::std_lock::{Condvar, MutexGuard, PoisonError, StdMutex};

/// The time between two attempts to start a thread.
const BACKOFF: Duration = Duration::from_millis(50);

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
    /// Whether a thread stands by while tasks are queued, so that nobody else has to watch the running ones.
    pub(super) keeps_standby: bool,
    /// How long a thread is idle before it exits.
    pub(super) keep_alive: Duration,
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

#[derive(Default)]
struct State {
    /// The tasks, each with its owner if it was [pushed once](Crew::push_once).
    queue: VecDeque<(Task, Option<usize>)>,
    /// The owners in `queue`.
    owners: HashSet<usize, FixedState>,
    /// Whether a spawn is under way. It may still fail.
    is_starting: bool,
    running: usize,
    idle: usize,
    on_standby: usize,
    /// The earliest time at which another thread joins the running ones. With `None`, it joins at once.
    next_join: Option<Instant>,
    /// When the latest task started.
    progress: Option<Instant>,
    started: u64,
    finished: u64,
}

impl State {
    /// Returns how long another thread has to wait before it joins, if at all.
    fn join_delay(&self) -> Option<Duration> {
        self.next_join?.checked_duration_since(Instant::now())
    }

    /// Returns the number of threads that are not running.
    fn spare(&self) -> usize {
        usize::from(self.is_starting) + self.idle + self.on_standby
    }
}

type Locked<'a> = MutexGuard<'a, State>;

pub(crate) struct Crew {
    policy: &'static Policy,
    spawn: Spawn,
    state: StdMutex<State>,
    /// Wakes a spare thread.
    task_queued: Condvar,
    /// Signals the end of a task to [`flush`](Self::flush).
    task_finished: Condvar,
}

impl Crew {
    pub(super) fn new(policy: &'static Policy, spawn: Spawn) -> Arc<Self> {
        let task_queued = Condvar::new();
        let task_finished = Condvar::new();
        Arc::new(Self { policy, spawn, state: StdMutex::default(), task_queued, task_finished })
    }

    /// Queues a task, whose panic will be caught. The caller bounds the queue, and has [`staff`](Self::staff) called.
    pub(crate) fn push(&self, task: Task) {
        self.state.lock().queue.push_back((task, None));
    }

    /// Like [`push`](Self::push), but drops the task if the queue has one of the same owner.
    pub(super) fn push_once(&self, owner: usize, task: Task) {
        let mut state = self.state.lock();
        if state.owners.insert(owner) {
            state.queue.push_back((task, Some(owner)));
        }
    }

    /// Wakes or starts a thread, if the queued tasks need one.
    pub(crate) fn staff(self: &Arc<Self>) -> Staffing {
        let mut state = self.state.lock();
        if state.queue.is_empty() || state.running >= self.policy.max_threads {
            return Staffing::Settled;
        }
        let delay = state.join_delay();
        let pending = Staffing::Pending(delay.unwrap_or(self.policy.patience));

        // 1. Prefer a spare thread. One that is on standby wakes by itself after the delay.
        if state.spare() > 0 {
            if delay.is_none() || state.on_standby == 0 {
                self.task_queued.notify_one();
            }
            // It takes the first task. If that blocks, the others need another thread.
            let is_enough = state.queue.len() == 1 && !state.is_starting;
            return if is_enough { Staffing::Settled } else { pending };
        }

        // 2. Start none that would only stand by, if the caller can watch instead.
        if delay.is_some() && !self.policy.keeps_standby {
            return pending;
        }

        // 3. Start one. A spawn panics if the caller's thread-locals are already destroyed.
        state.is_starting = true;
        drop(state);
        let crew = self.clone();
        let spawn = || (self.spawn)(self.policy.name, Box::new(move || crew.work()));
        if let Some(Ok(())) = panics::catch(spawn) {
            return pending;
        }
        self.state.lock().is_starting = false;
        Staffing::Refused
    }

    /// Overrides the patience once, for a running task that knows better whether another thread would help.
    pub(crate) fn join_after(self: &Arc<Self>, delay: Duration) {
        self.state.lock().next_join = (!delay.is_zero()).then(|| Instant::now() + delay);
        self.staff();
    }

    pub(super) fn running(&self) -> usize {
        self.state.lock().running
    }

    /// Runs the queued tasks on the calling thread, in place of one that the system has refused.
    pub(super) fn stand_in(self: &Arc<Self>) {
        drop(self.run_tasks(self.state.lock()));
    }

    /// Returns the time since a task last started, or `None` if none is running or about to.
    pub(super) fn stalled_for(&self) -> Option<Duration> {
        let state = self.state.lock();
        if state.spare() > 0 && !state.queue.is_empty() {
            return Some(Duration::ZERO);
        }
        state.progress.filter(|_| state.running > 0).map(|at| at.elapsed())
    }

    /// Waits until as many tasks have finished as are pushed by now, for at most `limit`.
    pub(super) fn flush(&self, limit: Duration) {
        let state = self.state.lock();
        let pushed = state.started + state.queue.len() as u64;
        let is_behind = |it: &mut State| it.running + it.spare() > 0 && it.finished < pushed;
        drop(self.task_finished.wait_timeout_while(state, limit, is_behind));
    }

    /// The body of a thread.
    fn work(self: &Arc<Self>) {
        let mut state = self.state.lock();
        state.is_starting = false;
        let mut last_needed = Instant::now();
        loop {
            if state.queue.is_empty() || state.running >= self.policy.max_threads {
                // Idle. The next task needs one thread, and perhaps a standby.
                let is_surplus = state.spare() > usize::from(self.policy.keeps_standby);
                let left = self.policy.keep_alive.saturating_sub(last_needed.elapsed());
                if is_surplus || left.is_zero() {
                    return;
                }
                state = self.wait(state, left, |state| &mut state.idle);
                continue;
            }
            state = match state.join_delay() {
                // The running threads may still catch up.
                Some(delay) => self.wait(state, delay, |state| &mut state.on_standby),
                None => self.run_tasks(state),
            };
            last_needed = Instant::now();
        }
    }

    /// Joins the running threads until the queue is empty.
    fn run_tasks<'a>(self: &'a Arc<Self>, mut state: Locked<'a>) -> Locked<'a> {
        if state.running >= self.policy.max_threads {
            return state;
        }
        state.running += 1;
        state.next_join = Some(Instant::now() + self.policy.patience);

        while let Some((task, owner)) = state.queue.pop_front() {
            if let Some(owner) = owner {
                state.owners.remove(&owner);
            }
            state.queue.shrink_if_sparse();
            state.started += 1;
            let now = Instant::now();
            state.progress = Some(now);
            if state.running >= self.policy.backlog_threads {
                // Only a stall adds a thread now, so each task restarts the wait.
                state.next_join = state.next_join.max(Some(now + self.policy.patience));
            }
            drop(state);
            if self.policy.keeps_standby {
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
        state.queue.shrink_to_fit();
        state
    }

    /// Waits for [`staff`](Self::staff), as one of the threads that `count` counts.
    fn wait<'a>(
        &self,
        mut state: Locked<'a>,
        limit: Duration,
        count: fn(&mut State) -> &mut usize,
    ) -> Locked<'a> {
        *count(&mut state) += 1;
        let woken = self.task_queued.wait_timeout(state, limit);
        state = woken.unwrap_or_else(PoisonError::into_inner).0;
        *count(&mut state) -= 1;
        state
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests;
