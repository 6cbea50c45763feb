//! Runs the destructors of values that no caller owns, on a [shared crew](shared_crews).
//!
//! The owners of such values are served round-robin, in short turns. An owner queues its next turn before it runs a
//! destructor. So if its destructors block or fall behind, the crew finds a waiting task and adds a thread.

use core::cell::{Cell, OnceCell};
use core::time::Duration;
use std::collections::HashSet;
use std::time::Instant;

use foldhash::fast::FixedState;

use super::crew::Watcher;
use super::fork::PerProcess;
use super::shared_crews;
use crate::sync::std_arc::Arc;
use crate::sync::std_lock::StdMutex;

/// How long a turn starts new destructors.
const TURN: Duration = Duration::from_millis(5);

/// The addresses of the backlogs that have a turn queued.
static QUEUED: PerProcess<StdMutex<HashSet<usize, FixedState>>> = PerProcess::new();

/// An owner of values that are to be dropped.
pub(crate) trait Backlog: Send + Sync {
    /// Drops values until the turn is over. If more are waiting, it [schedules](schedule) itself before it runs a
    /// destructor. Several turns may run at once.
    fn drop_some(self: Arc<Self>, turn: Turn);
}

/// The time that a [`Backlog`] has.
#[derive(Default)]
pub(crate) struct Turn {
    checks: Cell<u64>,
    /// Set by the first check, so that a thread that was preempted still drops a value.
    end: OnceCell<Instant>,
}

impl Turn {
    /// Returns whether to stop. Only checks 1, 2, 4, 8 and so on read the clock, and every 64th.
    #[inline]
    pub(crate) fn is_over(&self) -> bool {
        let check = self.checks.get() + 1;
        if check.is_power_of_two() || check % 64 == 0 {
            let now = Instant::now();
            if now >= *self.end.get_or_init(|| now + TURN) {
                return true;
            }
        }
        self.checks.set(check);
        false
    }
}

/// Queues a turn for a backlog, unless one is queued.
pub(crate) fn schedule(backlog: Arc<dyn Backlog>) {
    let crew = &shared_crews::get().destructors;
    let queued = QUEUED.get_or_init(StdMutex::default);
    let address = Arc::as_ptr(&backlog).addr();
    if queued.lock().insert(address) {
        let turn = move || {
            queued.lock().remove(&address);
            backlog.drop_some(Turn::default());
        };
        // Sessions that are swept manually have no thread that could watch.
        crew.push(Box::new(turn), Watcher::Standby);
    }
    crew.staff();
}
