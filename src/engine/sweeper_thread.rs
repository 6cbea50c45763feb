//! The sweeper of a table: it sweeps, so that the program need not do it.
//!
//! It sweeps, computes until when it may sleep, and sleeps until then or until its alarm rings. A grant that is due
//! earlier rings the alarm, and so does the drop of the table. Invariant P13 in `docs/internals/protocol.md` says why it does not
//! oversleep.
//!
//! The sweepers of most tables are jobs of one [shared thread](crate::sync::shared_thread). A table has a thread of its
//! own if it was built with a `Sweeper`, or with a listener, which may block.

use core::hash::BuildHasher;
use core::time::Duration;
use std::io;

use crate::clock::Clock;
use crate::engine::state::Engine;
use crate::engine::sweep::RETRY;
use crate::expiry::sweep_state::SweepState;
use crate::expiry::sweeper::SweeperThread;
use crate::store::key::Key;
use crate::sync::alarm::{Alarm, Sleeper};
use crate::sync::panics::catch;
use crate::sync::shared_thread::{Job, SharedThread};
use crate::sync::std_arc::{Arc, Weak};
use crate::sync::std_atomic::Ordering;
use crate::sync::{fork, log, pin, thread};

impl<K: Key, S: BuildHasher + Send + Sync + 'static, C: Clock> Job for Engine<K, S, C> {
    fn run(&self) -> Option<Duration> {
        self.due_pages.alarm().awake();
        self.run_sweeper()
    }
}

impl<K: Key, S: BuildHasher + Send + Sync + 'static, C: Clock> Engine<K, S, C> {
    /// Starts the sweeper, unless it runs already or the table is swept by hand.
    ///
    /// A child process that was forked has no copy of the sweeper's thread, and starts its own.
    pub(crate) fn ensure_sweeper(self: &Arc<Self>) -> io::Result<()> {
        let SweeperThread { sweeper, is_shared, starting, started } = &self.sweeper_thread;
        if let Some(sweeper) = sweeper {
            let _starting = starting.lock();
            if !self.sweeper_thread.is_started() {
                // Relaxed: the lock orders all stores.
                if started.load(Ordering::Relaxed) > 0 {
                    self.replace_lost_sweep();
                }
                fork::watch();
                let weak = Arc::downgrade(self);
                let alarm = self.due_pages.alarm().clone();
                if *is_shared {
                    alarm.register(Sleeper::Job(SharedThread::add(weak)?));
                    alarm.wake();
                } else {
                    thread::spawn(&sweeper.name, move || run(&weak, &alarm))?;
                }
                // Relaxed: as in `is_started`.
                started.store(fork::generation() + 1, Ordering::Relaxed);
            }
        }
        Ok(())
    }

    /// Restores the sweeper's state in a child process that was forked in the middle of a sweep: the thread that had
    /// the state does not exist there. Starts with an empty schedule, and puts every page on the stack of due pages.
    #[cold]
    fn replace_lost_sweep(&self) {
        let mut state = self.sweep_state.lock();
        if state.is_some() {
            return;
        }
        *state = Some(Box::new(SweepState::new()));
        drop(state);
        let pinned = pin::pin();
        let now = self.clock.now();
        for shard in &self.shards {
            for page in shard.pages_from(0, &pinned) {
                // Raised first: a page whose due tick is early enough already would not be put on the stack.
                page.due.visit();
                self.due_pages.add(page, page.time(now));
            }
        }
    }
}

/// Sweeps a table until it is dropped, on a thread of its own.
fn run<K: Key, S: BuildHasher, C: Clock>(table: &Weak<Engine<K, S, C>>, alarm: &Alarm) {
    log::never_block();
    // Before the first look at the table: a thread that drops the table after that look can wake this one.
    alarm.register(Sleeper::Thread(thread::current()));
    loop {
        alarm.awake();
        let Some(engine) = table.upgrade() else { return };
        let nap = engine.run_sweeper();
        // Before sleeping, so that this thread does not keep the table. If all other handles are gone, this drops it.
        drop(engine);
        if let Some(time) = nap {
            thread::park_timeout(time);
        }
    }
}

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Sweeps within the budget. Returns for how long the sweeper may sleep, or `None` if it must sweep again at once.
    fn run_sweeper(&self) -> Option<Duration> {
        let budget = self.sweeper_thread.sweeper.as_ref().map_or(1, |sweeper| sweeper.budget);
        // The clock may panic, and so may deferred calls of other threads. The thread must survive, as waiters depend
        // on it.
        catch(|| self.sweep_and_plan_sleep(budget)).unwrap_or(Some(RETRY))
    }

    /// Sweeps within the budget, and stores until when the sweeper sleeps. Returns for how long, or `None` if it must
    /// sweep again at once. May panic.
    fn sweep_and_plan_sleep(&self, budget: usize) -> Option<Duration> {
        let (next, active) = match self.sweep(budget) {
            Ok(swept) if swept.more => return None,
            Ok(swept) => {
                (swept.next_tick, swept.pages > 0 || swept.delivered > 0 || swept.filed > 0)
            }
            // Another thread sweeps by hand: try again after the interval.
            Err(_) => (None, true),
        };
        // Reduced, so that the sum below does not pass the end of the clock.
        let now = self.clock.now().min(u64::MAX - self.interval_ticks);
        let soon = now.saturating_add(self.interval_ticks);
        // After a sweep that had something to do, the thread sleeps for one interval only. There is probably more to do
        // soon, and threads that bring it need not wake a thread that wakes by itself.
        let until = if active { Some(soon) } else { next.map(|next| next.max(soon)) };
        // The thread sleeps by the system's clock. If the table's clock jumps ahead of that, nothing wakes the thread,
        // so it looks again after `nap_ticks`. If nothing is scheduled, a jump changes nothing.
        let look_again = now.saturating_add(self.nap_ticks);
        let until = until.map_or(u64::MAX, |until| until.min(look_again));
        if until == now {
            return None;
        }
        // The alarm is set first, and then the thread looks for work once more. Other threads add work first, and then
        // look at the alarm. So one of the two finds the other (invariant P13).
        let alarm = self.due_pages.alarm();
        alarm.sleep_until(until);
        let has_work =
            !self.due_pages.is_empty() || self.events.queued() > 0 || self.timers.next() < until;
        let until = if has_work { soon } else { until };
        (until != now).then(|| self.rate.duration_ceil(until - now))
    }
}
