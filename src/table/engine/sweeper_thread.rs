//! The sweeper of a table: it sweeps, so that the program need not do it.
//!
//! It sweeps, computes until when it may sleep, and sleeps until then or until its alarm rings. A grant that is due
//! earlier rings the alarm, and so does the drop of the table. Invariant P13 in `docs/internals/protocol.md` says why it does not
//! oversleep. The [`TimeDriver`] starts the thread and plans its sleep.

use core::hash::BuildHasher;
use core::ops::ControlFlow;
use core::time::Duration;
use std::io;

use crate::clock::Clock;
use crate::key::Key;
use crate::sync::std_arc::Arc;
use crate::table::engine::state::Engine;
use crate::table::expiry::sweep_state::SweepState;
use crate::threads::fork::NoFork;
use crate::threads::shared_thread::Job;
use crate::timers::{TimeDriver, Timebase};

/// A tick that has passed. The sweeper still sleeps for one interval before it.
const DUE_ALREADY: u64 = 0;

impl<K: Key, S: BuildHasher + Send + Sync + 'static, C: Clock> Job for Engine<K, S, C> {
    fn run(&self) -> Option<Duration> {
        self.time.run(&|| {
            let next = match self.sweep(self.time.sweeper.budget()) {
                Ok(swept) if swept.more => return None,
                // The sweep has visited no page, delivered no report and scheduled no page. Sleep until something is due.
                Ok(swept) if swept.pages == 0 && swept.delivered == 0 && swept.scheduled == 0 => {
                    swept.next_tick
                }
                // After a busy sweep, the thread sleeps for one interval only. More work is likely, and the threads that
                // bring it need not wake a thread that wakes by itself. The same if another thread is sweeping manually.
                _ => Some(DUE_ALREADY),
            };
            let has_work = || {
                !self.due_pages.is_empty()
                    || self.events.queued() > 0
                    || self.has_schedule_before(next)
            };
            self.time.plan_sleep(self.clock.now(), next, &has_work)
        })
    }
}

impl<K: Key, S: BuildHasher + Send + Sync + 'static, C: Clock> Timebase for Engine<K, S, C> {
    fn driver(&self) -> &TimeDriver {
        &self.time
    }

    fn now(&self) -> u64 {
        self.clock.now()
    }

    #[cfg(feature = "tokio")]
    fn is_paused(&self) -> bool {
        let clock = (&self.clock as &dyn core::any::Any).downcast_ref();
        clock.is_some_and(crate::clock::TokioClock::is_paused)
    }

    #[inline]
    fn is_in_listener(&self) -> bool {
        self.events.is_calling()
    }

    fn start_sweeper(self: Arc<Self>) -> io::Result<()> {
        self.ensure_sweeper()
    }

    fn sweep_due(&self) -> Option<Duration> {
        loop {
            match self.sweep(usize::MAX) {
                Ok(swept) if swept.more => {}
                Ok(swept) => return swept.next_in,
                Err(_) => return Some(Duration::ZERO),
            }
        }
    }

    fn close(&self) {
        Engine::close(self);
    }
}

impl<K: Key, S: BuildHasher + Send + Sync + 'static, C: Clock> Engine<K, S, C> {
    /// Starts the sweeper, unless it runs in this process or sweeps are manual.
    pub(crate) fn ensure_sweeper(self: &Arc<Self>) -> io::Result<()> {
        self.time.start(Arc::downgrade(self) as _, &|| self.replace_lost_sweep())
    }

    /// Restores the sweeper's state in a child process that was forked in the middle of a sweep: the thread that had
    /// the state does not exist there. Starts with an empty schedule, and puts every page on the stack of due pages.
    #[cold]
    fn replace_lost_sweep(&self) {
        // A shrinker of this process borrows the state only under this guard.
        let no_fork = NoFork::begin();
        let mut state = self.sweep_state.lock();
        if state.is_some() {
            return;
        }
        *state = Some(Box::new(SweepState::new()));
        drop(state);
        drop(no_fork);
        let now = self.clock.now();
        // The standing timer is that of the index, whose scan must run again too.
        self.time.timers.fire_standing_by(now);
        let _ = self.for_each_page(&mut |page, _| {
            // Raised first: a page whose due tick is early enough already would not be put on the stack.
            page.due.visit();
            self.due_pages.add(page, page.time(now));
            ControlFlow::Continue(())
        });
    }
}
