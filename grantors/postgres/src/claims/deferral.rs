//! Leaves the items that do not decode to other workers for a while.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

const MIN_DELAY: Duration = Duration::from_millis(100);
const MAX_DELAY: Duration = Duration::from_secs(10);
/// How long a key is remembered beyond the patience. Another process has probably finished it by then.
const MEMORY: Duration = Duration::from_secs(600);

pub(super) struct Deferral {
    patience: Duration,
    /// When each item first failed to decode, by the hash of its key and its text.
    seen: Mutex<HashMap<u64, Instant>>,
}

impl Deferral {
    pub(super) fn new(patience: Duration) -> Self {
        Self { patience, seen: Mutex::default() }
    }

    /// Returns when to deliver an item again, and whether this is its first deferral; or `None` if it is to be buried.
    pub(super) fn delay(&self, key: &str, text: &str) -> Option<(Duration, bool)> {
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        if seen.len() == seen.capacity() {
            seen.retain(|_, first| first.elapsed() < self.patience.saturating_add(MEMORY));
            let kept = seen.len();
            seen.reserve(kept);
        }
        let (item, now) = (seen.hasher().hash_one((key, text)), Instant::now());
        let is_first = !seen.contains_key(&item);
        let age = now - *seen.entry(item).or_insert(now);
        if age >= self.patience {
            seen.remove(&item);
            return None;
        }
        // Without jitter, the items would all be due together, and idle old workers would get them before busy new ones.
        let share = f64::from(seen.hasher().hash_one((item, now)) as u8) / 512.0;
        Some(((age / 4).clamp(MIN_DELAY, MAX_DELAY).mul_f64(0.5 + share), is_first))
    }
}
