//! Decides when a grown index returns to its first level. Any decision is safe.
//!
//! A *survey* is a series of samples that moves once across all levels. It restarts whenever it meets too many keys, and
//! the index returns when it completes. A larger top takes more samples, so the index stays there between waves of keys.

use super::level::{IS_SMALL, LINES, Level};
use super::upkeep::Upkeep;
use crate::sync::std_atomic::{AtomicUsize as Hint, Ordering};

/// One in so many grants on the top takes a sample.
pub(super) const GRANTS_PER_SAMPLE: usize = if IS_SMALL { 2 } else { 2048 };
/// A sample reads so many lines of the top, and the same fraction of each other level.
const LINES_PER_SAMPLE: usize = if IS_SMALL { LINES[1].div_ceil(2) } else { 256 };
/// Limits a survey to about half a million grants.
const MAX_SAMPLES: usize = if IS_SMALL { 2 } else { 256 };
/// The index returns with up to about so many keys: half of those that make it grow.
pub(super) const FEW_KEYS: usize = LINES[0];
/// By so many keys may consecutive samples exceed their share of [`FEW_KEYS`] by chance.
const TOLERANCE: usize = if IS_SMALL { 1 } else { 16 };

#[derive(Default)]
pub(super) struct Survey {
    /// The number of the next sample.
    next: Hint,
    /// The keys that recent samples have found beyond their share: a leaky bucket.
    excess: Hint,
}

impl Survey {
    /// Takes the next sample of some levels, from the first to the top. Returns whether that completes the survey.
    pub(super) fn sample(&self, levels: &[&Level], _: &Upkeep<'_>) -> bool {
        let top_lines = LINES[levels.len() - 1];
        let samples = MAX_SAMPLES.min(top_lines / LINES_PER_SAMPLE);
        // Spreading the lines makes a survey touch every page, so that no recheck takes hundreds of page faults.
        let stride = top_lines / samples / LINES_PER_SAMPLE;
        let share = FEW_KEYS * LINES_PER_SAMPLE / top_lines;

        // Relaxed, both: the upkeep flag orders all accesses.
        let number = self.next.load(Ordering::Relaxed);
        let mut keys = self.excess.load(Ordering::Relaxed);
        for level in levels {
            let window = level.lines.len() / samples;
            for step in 0..window.div_ceil(stride) {
                keys += level.lines[number * window + step * stride].keys();
                if keys > share + TOLERANCE {
                    // Stop at once, so that a busy index pays for few lines.
                    self.continue_at(0, 0);
                    return false;
                }
            }
        }
        if number + 1 < samples {
            self.continue_at(number + 1, keys.saturating_sub(share));
            return false;
        }
        self.continue_at(0, 0);
        true
    }

    fn continue_at(&self, next: usize, excess: usize) {
        // Relaxed, both: as in `sample`.
        self.next.store(next, Ordering::Relaxed);
        self.excess.store(excess, Ordering::Relaxed);
    }
}
