//! Wakes the sweeper's thread when there is something to do before it would wake by itself.
//!
//! ```text
//!  a thread that lists a page                sweeper
//!  1. put the page on the stack              1. store until when it sleeps
//!  2. look until when the sweeper sleeps     2. look at the stack once more, and sleep if it is empty
//! ```
//!
//! All four are sequentially consistent. So if the sweeper does not find the page, the other thread finds that the
//! sweeper sleeps, and wakes it (invariant P13).

use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::thread::Thread;
use crate::sync::{Mutex, seq_cst};
use crate::threads::shared_thread::JobId;

/// Stands for the tick if the sweeper is awake, or if there is none.
const AWAKE: u64 = 0;

/// What sweeps the table: a thread of its own, a job of the thread that many tables share, or a task.
#[derive(Clone)]
pub(crate) enum Sleeper {
    Thread(Thread),
    Job(JobId),
    #[cfg(feature = "tokio")]
    Task(core::task::Waker),
}

pub(crate) struct Alarm {
    /// The tick of the clock until which the sweeper sleeps; or [`AWAKE`].
    until: AtomicU64,
    /// The number of ticks by which a sweep may be late. The sweeper is not woken for less.
    slack: u64,
    /// It changes in a child process, which starts its own threads.
    sleeper: Mutex<Option<Sleeper>>,
}

impl Alarm {
    pub(crate) fn new(slack: u64) -> Self {
        Self { until: AtomicU64::new(AWAKE), slack, sleeper: Mutex::new(None) }
    }

    /// Wakes the sweeper if it sleeps beyond `tick`, a tick of the clock, by more than the slack.
    pub(crate) fn ring_before(&self, tick: u64) {
        seq_cst();
        // SeqCst: the caller has put something where the sweeper looks before it sleeps; see the steps above.
        let until = self.until.load(Ordering::SeqCst);
        if tick.saturating_add(self.slack) < until {
            self.ring(until);
        }
    }

    #[cold]
    fn ring(&self, until: u64) {
        // Relaxed, both: only the thread that changes the tick wakes the sweeper, and waking orders what follows.
        let first = self.until.compare_exchange(until, AWAKE, Ordering::Relaxed, Ordering::Relaxed);
        if first.is_ok() {
            self.wake();
        }
    }

    /// Wakes the sweeper, also if it is only about to sleep.
    pub(crate) fn wake(&self) {
        // A statement of its own, so that the lock is free afterwards.
        let sleeper = self.sleeper.lock().clone();
        match sleeper {
            Some(Sleeper::Thread(thread)) => thread.unpark(),
            Some(Sleeper::Job(job)) => job.wake(),
            #[cfg(feature = "tokio")]
            Some(Sleeper::Task(task)) => task.wake(),
            None => {}
        }
    }

    /// Ends the sweeper, as the table is dropped. A thread of the table's own finds that when it wakes.
    pub(crate) fn stop(&self) {
        let sleeper = self.sleeper.lock().take();
        match sleeper {
            Some(Sleeper::Thread(thread)) => thread.unpark(),
            Some(Sleeper::Job(job)) => job.remove(),
            #[cfg(feature = "tokio")]
            Some(Sleeper::Task(task)) => task.wake(),
            None => {}
        }
    }

    /// Stores what is woken.
    pub(crate) fn register(&self, sleeper: Sleeper) {
        *self.sleeper.lock() = Some(sleeper);
    }

    /// Stores until when the sweeper will sleep. After this it looks at the stack once more, and only then sleeps.
    pub(crate) fn sleep_until(&self, tick: u64) {
        // SeqCst: the sweeper looks at the stack after this store; see the steps above.
        self.until.store(tick, Ordering::SeqCst);
        seq_cst();
    }

    /// Returns whether the sweeper has stored until when it sleeps.
    #[cfg(any(test, leasehold_loom, leasehold_shuttle))]
    pub(crate) fn is_set(&self) -> bool {
        // Relaxed: a model only records whether it reached this state.
        self.until.load(Ordering::Relaxed) != AWAKE
    }

    /// Stores that the sweeper is awake.
    pub(crate) fn awake(&self) {
        // Relaxed: a thread that finds the old tick wakes the sweeper for nothing.
        self.until.store(AWAKE, Ordering::Relaxed);
    }
}
