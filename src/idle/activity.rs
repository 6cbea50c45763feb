//! Tells a task that polls its wait by itself from one that needs a probe.
//!
//! A probe can harm: it puts its task at the end of a queue, where the task's own timers and messages cannot reach it. So
//! an *active* task, which has polled by itself lately, gets none. Otherwise the task is *quiet*.

use crate::sync::atomic::{AtomicU64, Ordering};

/// How often per term the sweeper checks whether the active tasks have become quiet.
pub(super) const ROUNDS_PER_TERM: u64 = 8;
/// The value of a quiet task. It spares the sweeper a reading of the clock for each probe.
const QUIET: u64 = 0;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Activity {
    Active,
    Quiet,
}

/// Returns for how long a poll makes a task active: half a term, and a little more for a timer that is late.
pub(super) fn active_time(term: u64) -> u64 {
    term / 2 + term / 32 + 1
}

/// The tick at which a task becomes quiet, on the clock of its lease.
#[derive(Default)]
pub(super) struct ActiveUntil(AtomicU64);

impl ActiveUntil {
    /// Makes the task active from `now` on.
    pub(super) fn extend(&self, now: u64, term: u64) {
        // Relaxed: it publishes nothing. The maximum keeps a sweeper that was paused from undoing a later poll.
        self.0.fetch_max(now.saturating_add(active_time(term)), Ordering::Relaxed);
    }

    pub(super) fn activity(&self, now: impl FnOnce() -> u64) -> Activity {
        // Relaxed: a poll that this misses has come after the task was quiet, so it may be probed.
        let until = self.0.load(Ordering::Relaxed);
        if until == QUIET {
            return Activity::Quiet;
        }
        if now() < until {
            return Activity::Active;
        }
        // Relaxed, both: it fails only if the task has polled again.
        match self.0.compare_exchange(until, QUIET, Ordering::Relaxed, Ordering::Relaxed) {
            Ok(_) => Activity::Quiet,
            Err(_) => Activity::Active,
        }
    }
}
