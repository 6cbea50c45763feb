//! The time for which a shrinker waits for requests that are in the middle of a step.

use core::time::Duration;
use std::time::Instant;

use crate::sync::IS_MODEL;

/// A running request takes its step in well under a nap. All naps together outlast a few time slices, for one that was
/// preempted. A model does not wait: its other schedules cover the requests that have moved on.
const NAPS: u32 = if IS_MODEL { 0 } else { 200 };
const NAP: Duration = Duration::from_micros(250);
/// Naps take longer on busy CPUs, as do the requests. An attempt can be slow too, so the whole wait has this limit.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// One budget for several waits, so that many stalled requests delay a call no longer than one.
pub(crate) struct Patience {
    naps_left: u32,
    first_nap: Option<Instant>,
}

impl Patience {
    #[inline]
    pub(crate) fn new() -> Self {
        Self { naps_left: NAPS, first_nap: None }
    }

    /// Repeats an attempt until it succeeds. Returns `None` if the budget runs out first.
    #[inline]
    pub(crate) fn wait_for<T>(&mut self, mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
        loop {
            if let Some(result) = attempt() {
                return Some(result);
            }
            self.naps_left = self.naps_left.checked_sub(1)?;
            if self.first_nap.get_or_insert_with(Instant::now).elapsed() > WAIT_MAX {
                return None;
            }
            std::thread::sleep(NAP);
        }
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use core::cell::Cell;

    use super::*;

    #[test]
    fn all_waits_share_one_budget() {
        let mut patience = Patience::new();
        let attempts = Cell::new(0);
        let fail = || {
            attempts.set(attempts.get() + 1);
            None::<()>
        };
        for _ in 0..3 {
            assert_eq!(patience.wait_for(fail), None);
        }
        assert!((3..=NAPS + 3).contains(&attempts.get()));
        assert_eq!(patience.wait_for(|| Some(())), Some(()));
    }
}
