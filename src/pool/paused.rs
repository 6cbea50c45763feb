//! Keeps tokio's paused clock from jumping while a closure is pending.
//!
//! A paused runtime jumps to its next timer whenever it is idle. It is idle while its tasks wait for another thread, so
//! every closure would look hung. It does not jump while a `spawn_blocking` call runs, and so one stands in for the pool.

use core::time::Duration;
use std::time::Instant;

use tokio::runtime::Handle;

use super::clock::PoolClock;
use crate::sync::std_arc::{Arc, Weak};
use crate::sync::{Mutex, std_channel};
use crate::timers::Timebase;

/// Sends the stand-in a later deadline, or `None` to end it.
type Extend = std_channel::Sender<Option<Instant>>;

/// Holds the clock until all clones are dropped.
pub(super) type ClockHold = Arc<Extend>;

pub(super) struct PausedClock {
    runtime: Handle,
    time: Arc<dyn Timebase>,
    hold: Mutex<Weak<Extend>>,
}

impl PausedClock {
    #[inline]
    pub(super) fn new(clock: &PoolClock) -> Option<Self> {
        let PoolClock::Of(time) = clock else { return None };
        Some(Self {
            runtime: Handle::try_current().ok()?,
            time: time.clone(),
            hold: Mutex::default(),
        })
    }

    /// Holds the clock if it is paused, for at most `term` of real time.
    #[inline]
    pub(super) fn hold(&self, term: Duration) -> Option<ClockHold> {
        if !self.time.is_paused() {
            return None;
        }
        let (mut current, mut until) = (self.hold.lock(), Instant::now() + term);
        if let Some(hold) = current.upgrade().filter(|hold| hold.send(Some(until)).is_ok()) {
            return Some(hold);
        }
        let (extend, extensions) = std_channel::channel();
        let hold = Arc::new(extend);
        *current = Arc::downgrade(&hold);
        // A runtime that shuts down drops its tasks first, and then waits for blocking calls.
        let end = EndOnDrop(current.clone());
        let sentinel = self.runtime.spawn(async move {
            let _end = end;
            core::future::pending::<()>().await;
        });
        self.runtime.spawn_blocking(move || {
            let left = |until: Instant| until.saturating_duration_since(Instant::now());
            while let Ok(Some(extended)) = extensions.recv_timeout(left(until)) {
                until = until.max(extended);
            }
            sentinel.abort();
        });
        Some(hold)
    }
}

struct EndOnDrop(Weak<Extend>);

impl Drop for EndOnDrop {
    #[inline]
    fn drop(&mut self) {
        let _ = self.0.upgrade().map(|hold| hold.send(None));
    }
}
