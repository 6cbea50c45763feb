//! Tokio's clock for sessions that may be created outside a runtime.
//!
//! The clock is the system's until it is first read inside a runtime, and continues on that runtime's from then on. A
//! paused runtime jumps to its next timer, so it must know the next expiry: a task of the runtime sweeps. The shared
//! sweeper thread stands in before that task exists, and after the runtime has dropped it.

use core::mem;
use core::time::Duration;
use std::time::Instant;

use ::tokio::runtime::Handle;

use crate::clock::{Clock, TokioClock};
use crate::sync::Mutex;
use crate::sync::std_arc::{Arc, Weak};
use crate::sync::std_once::OnceLock;
use crate::table::builder::tokio::sweep;
use crate::threads::alarm::{Alarm, Sleeper};
use crate::threads::log;
use crate::threads::shared_thread::{Job, SharedThread};

/// A table, and the alarm of its sweeper.
type Swept = (Weak<dyn Job>, Arc<Alarm>);

pub(super) struct RuntimeClock {
    origin: Instant,
    /// The runtime's clock, and the time that had passed when it took over.
    runtime: OnceLock<(TokioClock, Duration)>,
    /// Set once the table is built: to what this clock sweeps, or to `None` if sweeps are manual.
    table: OnceLock<Option<Swept>>,
    has_task: Mutex<bool>,
    /// Whether nothing sweeps because the system has refused the thread. Set by the first refusal, so that other readings
    /// of the clock take no lock.
    needs_thread: OnceLock<Mutex<bool>>,
}

impl RuntimeClock {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            origin: Instant::now(),
            runtime: OnceLock::new(),
            table: OnceLock::new(),
            has_task: Mutex::new(false),
            needs_thread: OnceLock::new(),
        })
    }

    /// Starts sweeping the table that runs on this clock.
    pub(super) fn attach(self: &Arc<Self>, table: Weak<dyn Job>, alarm: Arc<Alarm>) {
        self.table.get_or_init(|| Some((table, alarm)));
        self.now();
        if self.runtime.get().is_none() {
            self.sweep_on_thread();
        }
    }

    /// Lets the clock follow a runtime, for a table that is swept by hand.
    pub(super) fn start_without_sweeps(self: &Arc<Self>) {
        self.table.get_or_init(|| None);
        self.now();
    }

    pub(super) fn now(self: &Arc<Self>) -> Duration {
        if self.runtime.get().is_none() && Handle::try_current().is_ok() {
            self.follow_runtime();
        }
        let was_refused = self.needs_thread.get().is_some_and(|it| mem::take(&mut *it.lock()));
        if was_refused && !*self.has_task.lock() {
            self.sweep_on_thread();
        }
        match self.runtime.get() {
            Some((clock, before)) => *before + Duration::from_micros(clock.now()),
            None => self.origin.elapsed(),
        }
    }

    fn follow_runtime(self: &Arc<Self>) {
        /// Hands the sweeps back when the task ends.
        struct Task(Weak<RuntimeClock>);
        impl Drop for Task {
            fn drop(&mut self) {
                self.0.upgrade().iter().for_each(RuntimeClock::sweep_on_thread);
            }
        }
        let Some(swept) = self.table.get().cloned() else { return };
        let before = Duration::from_millis(self.origin.elapsed().as_millis() as u64 + 1);
        let is_first = self.runtime.set((TokioClock::current(), before)).is_ok();
        if let Some((table, alarm)) = swept.filter(|_| is_first) {
            *self.has_task.lock() = true;
            alarm.stop();
            let task = Task(Arc::downgrade(self));
            ::tokio::spawn(async move {
                let _task = task;
                sweep(table, alarm, ::tokio::time::sleep(Duration::ZERO)).await;
            });
        }
    }

    fn sweep_on_thread(self: &Arc<Self>) {
        let Some(Some((table, alarm))) = self.table.get() else { return };
        // Keeps the table, whose drop removes the job, until the job is registered.
        let Some(_table) = table.upgrade() else { return };
        *self.has_task.lock() = false;
        match SharedThread::add(Arc::downgrade(self) as _) {
            Ok(job) => {
                alarm.register(Sleeper::Job(job));
                alarm.wake();
            }
            // The next reading of the clock tries again.
            Err(error) => {
                let needs_thread = self.needs_thread.get_or_init(|| {
                    log::print(format!("sessions have no sweeper thread: {error}"));
                    Mutex::new(true)
                });
                *needs_thread.lock() = true;
            }
        }
    }
}

impl Job for RuntimeClock {
    fn run(&self) -> Option<Duration> {
        let Some(Some((table, alarm))) = self.table.get() else { return Some(Duration::MAX) };
        let pause = table.upgrade().map_or(Some(Duration::MAX), |table| table.run());
        if *self.has_task.lock() {
            // The task took over during this run, which may have overwritten its alarm.
            alarm.wake();
        }
        pause
    }
}
