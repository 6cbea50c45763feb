//! Sorts wanted relays into [lines](super::line), and has the sweeper check each of those when it is due.
//!
//! Only sweepers take the locks, and they run no user code under them: a line is taken out of the map for its check.

use core::time::Duration;
use std::collections::HashMap;

use super::backlog::Backlog;
use super::line::{Arrival, Line};
use super::relay::{Executor, Relay};
#[cfg(feature = "tracing")]
use super::warning::{Flood, FloodWarnings};
use crate::clock::StdClock;
use crate::collections::shrink::Shrink;
use crate::sync::std_arc::{Arc, Weak};
use crate::sync::wake::weak_waker;
use crate::sync::{Lock, Mutex, panics};
use crate::threads::fork::PerProcess;
use crate::timers::{Timebase, Timer, standalone};

/// The lines of all leases that follow the system's time. An executor has one pace, however many `Leases` it serves.
static SHARED: PerProcess<Mutex<Weak<Lines>>> = PerProcess::new();

pub(super) struct Lines {
    time: Arc<dyn Timebase>,
    slots: Lock<HashMap<LineId, Slot>>,
    /// By the number of the thread. Those are reused, which bounds this.
    backlogs: Mutex<HashMap<u32, Weak<Backlog>>>,
    #[cfg(feature = "tracing")]
    warnings: FloodWarnings,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct LineId {
    executor: Executor,
    /// Terms within a factor of two share a line, so that jittered TTLs do not each get a scout.
    term_log: u32,
}

struct Slot {
    /// `None` during a check.
    line: Option<Line>,
    /// The members that the next check admits, each with its term.
    arrivals: Vec<(Arrival, u64)>,
    timer: Timer,
}

impl Lines {
    /// Returns the lines for relays whose terms pass on a timebase.
    pub(super) fn for_clock(time: &Arc<dyn Timebase>) -> Arc<Self> {
        let new = |time| {
            Arc::new(Self {
                time,
                slots: Lock::new(HashMap::new()),
                backlogs: Mutex::default(),
                #[cfg(feature = "tracing")]
                warnings: FloodWarnings::default(),
            })
        };
        if !time.driver().is_system_time_on_shared_thread() {
            return new(time.clone());
        }
        let mut shared = SHARED.get_or_init(Mutex::default).lock();
        shared.upgrade().unwrap_or_else(|| {
            let lines = new(standalone(StdClock::new()));
            *shared = Arc::downgrade(&lines);
            lines
        })
    }

    /// Starts the sweeper for the timers that a parent process has set. The next request for a lease reports a failure.
    pub(super) fn start_sweeper(&self) {
        let _ = self.time.clone().start_sweeper();
    }

    /// Returns the backlog that all lines of a thread share, as their probes mostly wait in one queue.
    fn backlog_of(&self, thread: u32) -> Arc<Backlog> {
        let mut backlogs = self.backlogs.lock();
        let known = backlogs.entry(thread).or_default();
        known.upgrade().unwrap_or_else(|| {
            let backlog = Arc::default();
            *known = Arc::downgrade(&backlog);
            backlog
        })
    }

    /// Adds a relay whose task counts as active.
    pub(super) fn join(self: &Arc<Self>, relay: &Arc<Relay>, term: Duration) {
        let term = self.time.rate().ticks_floor(term).max(1);
        self.add(relay.executor(), Arrival::Active(Arc::downgrade(relay)), term);
    }

    fn add(self: &Arc<Self>, executor: Executor, arrival: Arrival, term: u64) {
        let id = LineId { executor, term_log: term.ilog2() };
        let mut slots = self.slots.lock();
        let slot = slots.entry(id).or_insert_with(|| Slot {
            line: Some(Line::new(executor, self.backlog_of(executor.thread))),
            arrivals: Vec::new(),
            timer: Timer::default(),
        });
        slot.arrivals.push((arrival, term));
        self.check_at(id, slot, 0);
    }

    fn check_at(self: &Arc<Self>, id: LineId, slot: &mut Slot, tick: u64) {
        let on_timer = || weak_waker(Arc::downgrade(self), move |lines| lines.check(id));
        slot.timer.set(&self.time, tick, on_timer);
    }

    fn check(self: &Arc<Self>, id: LineId) {
        // 1. Take the line out. If another sweeper has it, that one sets the timer again.
        let mut slots = self.slots.lock();
        let Some(slot) = slots.get_mut(&id) else { return };
        slot.timer.clear();
        let Some(mut line) = slot.line.take() else { return };
        let arrivals = core::mem::take(&mut slot.arrivals);
        drop(slots);

        // 2. Check it.
        let now = panics::catch(|| self.time.now()).unwrap_or(line.checked_at());
        for (arrival, term) in arrivals {
            line.admit(arrival, term, now);
        }
        let next = line.check(now);
        for (executor, arrival) in line.take_migrants() {
            self.add(executor, arrival, line.term());
        }
        #[cfg(feature = "tracing")]
        if let Some(leases) = line.take_flooded() {
            let flood =
                Flood { thread: id.executor.thread, leases, term: line.term(), ended_at: now };
            self.warnings.emit(&flood, self.time.rate());
        }

        // 3. Put it back, unless it has nothing left.
        let mut slots = self.slots.lock();
        let slot = slots.get_mut(&id).expect("only the sweeper that has the line removes its slot");
        match if slot.arrivals.is_empty() { next } else { Some(0) } {
            Some(tick) => {
                slot.line = Some(line);
                self.check_at(id, slot, tick);
            }
            None => {
                slots.remove(&id);
                slots.shrink_if_sparse();
            }
        }
    }
}
