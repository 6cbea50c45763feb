//! The threads that run the destructors of values which no caller owns. The whole process shares them.
//!
//! Owners of such values are served round-robin, in short turns, by one thread at a time. A second thread stands by. If
//! a turn overruns because a destructor blocks, that thread takes the next turn and starts another standby. Threads
//! start on demand, and exit when idle.
//!
//! This uses the primitives of `std`, which models do not see, and which share no state with a forked parent.

use core::time::Duration;
use std::collections::{HashSet, VecDeque};
#[cfg(any(leasehold_loom, leasehold_shuttle))]
use std::sync::OnceLock as OnceBox;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use foldhash::fast::FixedState;

#[cfg(not(any(leasehold_loom, leasehold_shuttle)))]
use crate::sync::once_box::OnceBox;
use crate::sync::{panics, spawn_os_thread};
use crate::threads::fork;

/// How long a turn starts new destructors.
const TURN: Duration = Duration::from_millis(5);
/// How long a turn may delay the next one.
const OVERRUN: Duration = Duration::from_millis(25);
/// How long a thread waits for work before it exits.
const KEEP_ALIVE: Duration = Duration::from_millis(500);
/// The number of threads that may be without a turn: the next worker, and its standby.
const IDLE_MAX: usize = 2;

/// An owner of values that are to be dropped.
pub(crate) trait Backlog: Send + Sync {
    /// Drops values until the turn is over. If more are waiting, it [schedules](schedule) itself before it runs a
    /// destructor.
    fn drop_some(self: Arc<Self>, turn: Turn);
}

/// The time that a [`Backlog`] has.
pub(crate) struct Turn {
    /// Set by the first check, so that a thread that was preempted still drops a value.
    end: core::cell::OnceCell<Instant>,
}

impl Turn {
    pub(crate) fn is_over(&self) -> bool {
        let now = Instant::now();
        now >= *self.end.get_or_init(|| now + TURN)
    }
}

/// Queues a turn for a backlog, unless one is queued. If the system refuses a thread, the next call or a [`retry`] tries
/// again.
pub(crate) fn schedule(backlog: Arc<dyn Backlog>) {
    let crew = Crew::current();
    let mut state = crew.lock();
    if state.queued.insert(address(&backlog)) {
        state.queue.push_back(backlog);
        if state.queue.len() == 1 {
            crew.changed.notify_all();
        }
    }
    crew.ensure_standby(&mut state);
}

/// Starts a thread if the system has refused it before. Returns whether a turn is still without one.
pub(crate) fn retry() -> bool {
    if FIRST.get().is_none() {
        return false;
    }
    let crew = Crew::current();
    let mut state = crew.lock();
    crew.ensure_standby(&mut state);
    state.needs_thread()
}

fn address(backlog: &Arc<dyn Backlog>) -> usize {
    Arc::as_ptr(backlog).addr()
}

#[derive(Default)]
struct State {
    queue: VecDeque<Arc<dyn Backlog>>,
    /// The addresses of the backlogs in `queue`.
    queued: HashSet<usize, FixedState>,
    /// When the latest turn began, until it ends.
    latest_turn: Option<Instant>,
    /// The number of threads that are not in a turn.
    idle: usize,
}

impl State {
    fn needs_thread(&self) -> bool {
        self.idle == 0 && !self.queue.is_empty()
    }
}

/// The threads of one process.
struct Crew {
    state: Mutex<State>,
    /// Signals that the queue is no longer empty.
    changed: Condvar,
    process: u64,
    /// A forked child leaves its copy of this crew alone: the lock may be held, and the threads are gone.
    of_child: OnceBox<Box<Crew>>,
}

static FIRST: OnceBox<Box<Crew>> = OnceBox::new();

impl Crew {
    fn current() -> &'static Self {
        fork::watch();
        // Only Unix forks, and WebAssembly has no process id.
        let process = if cfg!(unix) { fork::process() } else { 0 };
        let new = || {
            let state = Mutex::default();
            Box::new(Self { state, changed: Condvar::new(), process, of_child: OnceBox::new() })
        };
        let mut crew = FIRST.get_or_init(new);
        while crew.process != process {
            crew = crew.of_child.get_or_init(new);
        }
        crew
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a thread if a turn is queued and all threads are in one.
    fn ensure_standby(&'static self, state: &mut State) {
        if state.needs_thread() {
            let started = spawn_os_thread("leasehold-drop", Box::new(|| self.run()));
            state.idle += usize::from(started.is_ok());
        }
    }

    fn run(&'static self) {
        let mut state = self.lock();
        let mut idle_since = Instant::now();
        loop {
            let now = Instant::now();
            let wake_at = match state.latest_turn {
                _ if state.queue.is_empty() => idle_since + KEEP_ALIVE,
                Some(began) => began + OVERRUN,
                None => now,
            };
            if now < wake_at && state.idle <= IDLE_MAX {
                let woken = self.changed.wait_timeout(state, wake_at - now);
                state = woken.unwrap_or_else(PoisonError::into_inner).0;
                continue;
            }
            // This thread either takes a turn or exits.
            state.idle -= 1;
            if now < wake_at {
                return;
            }
            let Some(backlog) = state.queue.pop_front() else { return };
            state.queued.remove(&address(&backlog));
            state.latest_turn = Some(now);
            self.ensure_standby(&mut state);
            drop(state);

            panics::catch(|| backlog.drop_some(Turn { end: Default::default() }));

            state = self.lock();
            state.idle += 1;
            // After an overrun, another thread has begun a later turn.
            state.latest_turn.take_if(|began| *began == now);
            idle_since = Instant::now();
        }
    }
}
