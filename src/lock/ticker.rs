//! Runs the scans of one lock, and measures time for them.
//!
//! A scan runs the user's code, so the sweeper only hands it to a reporter thread. The sweeper's timer keeps ticking during a
//! scan. If it is late, the process was probably stopped, and that time does not count towards a guard's age.

use core::task::Waker;
use core::time::Duration;

use super::time::Time;
use crate::sync::Lock;
use crate::sync::std_arc::Arc;
use crate::sync::wake::{wake_all, weak_waker};
use crate::threads::{log, shared_crews};
use crate::timers::{Timebase, Timer};

const PERIOD_MIN: Duration = Duration::from_millis(1);
/// How late a tick may be without counting as a pause.
const JITTER: Duration = Duration::from_millis(10);

pub(super) struct Ticker {
    time: Arc<dyn Timebase>,
    period: u64,
    jitter: u64,
    /// Owns nothing of the user's, so the sweeper may drop it.
    scan: Waker,
    state: Lock<State>,
}

#[derive(Default)]
struct State {
    timer: Timer,
    /// The total length of the pauses before the timer was set.
    paused: u64,
    is_scanning: bool,
}

// The methods are inline, so that only programs with reports compile them.
impl Ticker {
    /// Returns a ticker that wakes `scan` `period` ticks after the previous scan, once it is [scheduled](Self::schedule).
    #[inline]
    pub(super) fn new(time: &Time, period: u64, scan: Waker) -> Arc<Self> {
        let ticks = |it| time.get().rate().ticks_floor(it);
        if !time.get().is_swept_by_hand() {
            time.get().driver().offloaded.expect_work();
        }
        Arc::new(Self {
            time: time.get().clone(),
            period: period.max(ticks(PERIOD_MIN)).max(1),
            // A test's clock jumps on purpose.
            jitter: if time.is_borrowed { u64::MAX } else { ticks(JITTER) },
            scan,
            state: Lock::new(State::default()),
        })
    }

    /// Returns the current tick, less the pauses. It does not advance while the timer is overdue.
    #[inline]
    pub(super) fn now(&self) -> u64 {
        let state = self.state.lock();
        self.time.now().min(state.timer.tick().saturating_add(self.jitter)) - state.paused
    }

    #[inline]
    pub(super) fn duration(&self, ticks: u64) -> Duration {
        self.time.rate().duration_floor(ticks)
    }

    /// Sets the timer to one period from now.
    #[inline]
    pub(super) fn schedule(self: &Arc<Self>) {
        let mut state = self.state.lock();
        let now = self.time.now();
        state.paused += now.saturating_sub(state.timer.tick().saturating_add(self.jitter));
        state.timer.clear();
        let waker = || weak_waker(Arc::downgrade(self), Self::tick);
        state.timer.set(&self.time, now.saturating_add(self.period), waker);
    }

    #[inline]
    fn tick(self: &Arc<Self>) {
        self.schedule();
        if core::mem::replace(&mut self.state.lock().is_scanning, true) {
            // The previous scan may still be waiting for a thread.
            shared_crews::staff();
            return;
        }
        // A test that sweeps manually expects its reports when the sweep returns.
        if self.time.is_swept_by_hand() {
            return self.run();
        }
        // So does one that sweeps beside a sweeper. That call holds up the sweeper, so it only waits for the scan afterwards.
        let start = self.time.driver().offloaded.begin();
        let this = self.clone();
        let scan = Box::new(move || {
            log::never_block();
            this.run();
            this.time.driver().offloaded.end(start);
        });
        let reporters = &shared_crews::get().reports;
        reporters.push(if log::is_background_thread() {
            scan
        } else {
            log::in_current_context(scan)
        });
        reporters.staff();
    }

    #[inline]
    fn run(self: &Arc<Self>) {
        wake_all([self.scan.clone()]);
        self.schedule();
        self.state.lock().is_scanning = false;
    }
}
