//! Runs the destructors of values that no caller owns, on a [shared crew](shared_crews).
//!
//! The owners of such values are served round-robin, in short turns. An owner queues its next turn before it runs a
//! destructor. So if its destructors block or fall behind, the crew finds a waiting task and adds a thread.
//!
//! More threads than CPUs help only if the destructors sleep. Otherwise they would take the CPUs from the program.
#![cfg_attr(
    not(all(feature = "jobs", feature = "sessions")),
    allow(dead_code, reason = "the runner and `Sessions` each use a part")
)]

use core::cell::{Cell, OnceCell};
use core::task::Waker;
use core::time::Duration;
use std::time::Instant;

use super::processors::processors;
use super::{log, shared_crews};
use crate::sync::std_arc::{Arc, Weak};
use crate::sync::wake::waker_fn;

/// How long a turn starts new destructors.
const TURN: Duration = Duration::from_millis(5);
/// If a turn runs out after this many destructors, they are taken to compute rather than sleep. They have taken at most 0.7 ms on average.
const CPU_BOUND: u64 = 15;
/// For how long such a turn keeps further threads from joining. It exceeds a turn, so that a computing backlog keeps renewing it.
const CPU_BOUND_DELAY: Duration = Duration::from_millis(25);

/// An owner of values that are to be dropped.
pub(crate) trait Backlog: Send + Sync {
    /// Drops values until the turn is over. If more are waiting, it [schedules](schedule) itself before it runs a
    /// destructor. Several turns may run at once.
    fn drop_some(self: Arc<Self>, turn: &Turn);
}

/// The time that a [`Backlog`] has.
#[derive(Default)]
pub(crate) struct Turn {
    checks: Cell<u64>,
    /// Set by the first check, so that a thread that was preempted still drops a value.
    end: OnceCell<Instant>,
    has_run_out: Cell<bool>,
}

impl Turn {
    /// Returns whether to stop. Only checks 1, 2, 4, 8 and so on read the clock, and every 64th.
    #[inline]
    pub(crate) fn is_over(&self) -> bool {
        let check = self.checks.get() + 1;
        if check.is_power_of_two() || check.is_multiple_of(64) {
            let now = Instant::now();
            if now >= *self.end.get_or_init(|| now + TURN) {
                self.has_run_out.set(true);
                return true;
            }
        }
        self.checks.set(check);
        false
    }

    /// Returns whether another thread would only compete for the CPUs, if each has one already.
    fn was_cpu_bound(&self) -> bool {
        self.has_run_out.get() && self.checks.get() >= CPU_BOUND
    }
}

/// Queues a turn for a backlog, unless one is queued.
pub(crate) fn schedule(backlog: Arc<dyn Backlog>) {
    let crew = &shared_crews::get().destructors;
    let owner = Arc::as_ptr(&backlog).addr();
    crew.push_once(owner, Box::new(move || run_turn(backlog)));
    crew.staff();
}

/// Returns a waker that calls `act` on `target`, unless that was dropped.
///
/// The other owners may go during the call. A background thread then passes the value to `dispose` on the crew.
pub(crate) fn weak_waker<T: Send + Sync + 'static>(
    target: Weak<T>,
    act: impl Fn(&Arc<T>) + Send + Sync + 'static,
    dispose: fn(T),
) -> Waker {
    waker_fn(move || {
        let Some(target) = target.upgrade() else { return };
        act(&target);
        if let Some(orphan) = Arc::into_inner(target).filter(|_| log::is_background_thread()) {
            delegate(Box::new(move || dispose(orphan)));
        }
    })
}

/// Has the crew run a closure that drops values.
pub(crate) fn delegate(dispose: Box<dyn FnOnce() + Send>) {
    let crew = &shared_crews::get().destructors;
    crew.push(dispose);
    crew.staff();
}

fn run_turn(backlog: Arc<dyn Backlog>) {
    let turn = Turn::default();
    backlog.drop_some(&turn);
    let crew = &shared_crews::get().destructors;
    if turn.was_cpu_bound() && crew.running() >= processors() {
        crew.join_after(CPU_BOUND_DELAY);
    }
}
