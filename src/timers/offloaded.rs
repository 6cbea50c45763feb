//! Work that a timer has passed to another thread, such as the scan of a lock.
//!
//! A test advances its clock, sweeps, and expects the results. That must hold whether the timer is fired by that sweep or
//! by the sweeper beside it. So a caller's sweep waits for the sweeper's, and then for the work that either has started.
//! Both waits are bounded, as user code may block. They poll, because only tests and their like ever wait here.

use core::time::Duration;
use std::time::Instant;

use crate::sync::Mutex;
use crate::threads::log;

/// How long a caller waits for a sweep that is under way.
const SWEEP_PATIENCE: Duration = Duration::from_millis(250);
/// How long after its start work is waited for.
const WORK_PATIENCE: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_micros(50);

/// When each piece of unfinished work began. `None` if no timer of this clock offloads any.
#[derive(Default)]
pub(crate) struct Offloaded(Mutex<Option<Vec<Instant>>>);

impl Offloaded {
    /// Makes callers' sweeps wait from now on. A model has no time to wait in.
    pub(crate) fn expect_work(&self) {
        if !cfg!(any(leasehold_loom, leasehold_shuttle)) {
            self.0.lock().get_or_insert_default();
        }
    }

    /// Records work that a timer is about to pass on. Returns its start, for [`end`](Self::end).
    pub(crate) fn begin(&self) -> Instant {
        let start = Instant::now();
        if let Some(starts) = &mut *self.0.lock() {
            starts.push(start);
        }
        start
    }

    pub(crate) fn end(&self, start: Instant) {
        let Some(starts) = &mut *self.0.lock() else { return };
        if let Some(index) = starts.iter().position(|it| *it == start) {
            starts.swap_remove(index);
        }
    }

    /// Returns whether the calling thread waits. A background thread may be the one that does the work.
    fn is_awaited(&self) -> bool {
        self.0.lock().is_some() && !log::is_background_thread()
    }

    /// Calls `sweep` until it has had its turn, and then [waits](Self::wait). It returns zero while another one runs.
    pub(super) fn sweep_and_wait(&self, sweep: &dyn Fn() -> Option<Duration>) -> Option<Duration> {
        let mut next = sweep();
        if self.is_awaited() {
            // The other sweep may have read the clock before the caller advanced it.
            let give_up = Instant::now() + SWEEP_PATIENCE;
            while next == Some(Duration::ZERO) && Instant::now() < give_up {
                std::thread::sleep(POLL);
                next = sweep();
            }
            self.wait();
        }
        next
    }

    /// Waits for the work that has begun by now, and for what it has logged.
    pub(crate) fn wait(&self) {
        if !self.is_awaited() {
            return;
        }
        let called = Instant::now();
        let is_pending = |start: &Instant| *start <= called && start.elapsed() < WORK_PATIENCE;
        while self.0.lock().iter().flatten().any(is_pending) {
            std::thread::sleep(POLL);
        }
        log::drain(log::GRACE);
    }
}
