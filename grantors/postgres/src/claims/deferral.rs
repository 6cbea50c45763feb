//! Leaves the items that do not decode to other workers for a while, and ends a batch when no others are left.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio_postgres::types::Type;

use super::driver::{Handle, Statement, Value};
use crate::logging::warn_always;
use crate::planner::Planning;

/// Longer than a rolling upgrade, even one that waits for a night.
const PATIENCE: Duration = Duration::from_secs(24 * 3_600);
/// The longest patience that a batch sits out.
const BATCH_PATIENCE: Duration = Duration::from_secs(60);
const MIN_DELAY: Duration = Duration::from_millis(100);
const MAX_DELAY: Duration = Duration::from_secs(10);
/// How long a key is remembered beyond the patience. Another process has probably finished it by then.
const MEMORY: Duration = Duration::from_secs(600);

pub(super) struct Deferral {
    pub(super) patience: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The items that failed to decode, by the hash of their key and their text.
    seen: HashMap<u64, Seen>,
    is_checking: bool,
    /// How long the last check took.
    check_time: Duration,
    /// When the last check began that found no other items.
    drained_at: Option<Instant>,
    /// How many items the last warning has reported.
    reported: usize,
}

struct Seen {
    first: Instant,
    bytes: usize,
}

impl State {
    fn id(&self, key: &str, text: &str) -> u64 {
        self.seen.hasher().hash_one((key, text))
    }
}

impl Default for Deferral {
    fn default() -> Self {
        Self::new(PATIENCE)
    }
}

impl Deferral {
    pub(super) fn new(patience: Duration) -> Self {
        Self { patience, state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns when to deliver an item again, and whether this is its first deferral; or `None` if it is to be buried.
    pub(super) fn delay(&self, key: &str, text: &str) -> Option<(Duration, bool)> {
        let mut state = self.state();
        let item = state.id(key, text);
        let seen = &mut state.seen;
        if seen.len() == seen.capacity() {
            seen.retain(|_, it| it.first.elapsed() < self.patience.saturating_add(MEMORY));
            seen.reserve(seen.len());
        }
        let now = Instant::now();
        let is_first = !seen.contains_key(&item);
        let age = now - seen.entry(item).or_insert(Seen { first: now, bytes: text.len() }).first;
        if age >= self.patience {
            seen.remove(&item);
            return None;
        }
        // Without jitter, the items would all be due together, and idle old workers would get them before busy new ones.
        let share = f64::from(seen.hasher().hash_one((item, now)) as u8) / 512.0;
        Some(((age / 4).clamp(MIN_DELAY, MAX_DELAY).mul_f64(0.5 + share), is_first))
    }

    /// Returns when the queue was last known to hold nothing for a batch but deferred items.
    pub(super) fn drained_at(&self) -> Option<Instant> {
        self.state().drained_at
    }

    /// Starts a check for [`drained_at`](Self::drained_at), and wakes the requests if it succeeds.
    ///
    /// A batch calls this after each deferral. Deferred items keep coming back, so a check follows its last job.
    pub(super) fn check_soon(self: &Arc<Self>, driver: &Arc<Handle>) {
        let mut state = self.state();
        if self.patience <= BATCH_PATIENCE || state.is_checking || state.seen.is_empty() {
            return;
        }
        state.is_checking = true;
        // The pause lets the caller ask again first, and leaves the call connection mostly to pushes.
        let pause = MIN_DELAY.max(state.check_time * 4);
        drop(state);
        driver.spawn(self.clone().check(driver.clone(), pause));
    }

    async fn check(self: Arc<Self>, driver: Arc<Handle>, pause: Duration) {
        driver.sleep(pause).await;
        let began = Instant::now();
        let left = self.count_if_alone(&driver).await;
        let mut state = self.state();
        state.is_checking = false;
        state.check_time = began.elapsed();
        let Some(left) = left else { return };
        // The warning comes before the end of the batch, on which the program may exit.
        if std::mem::replace(&mut state.reported, left) != left {
            let space = &driver.space;
            let warning =
                format!("queue {space:?} ends a batch without {left} jobs that it cannot decode");
            warn_always(&warning, || ());
        }
        state.drained_at = Some(began);
        drop(state);
        driver.interrupt();
    }

    /// Returns how many deferred items the queue has, if there are any, and a batch has no other items to wait for.
    async fn count_if_alone(&self, driver: &Handle) -> Option<usize> {
        if driver.has_writes() {
            return None;
        }
        let (count, bytes) = {
            let seen = &self.state().seen;
            // The database's encoding may need more bytes than UTF-8.
            (seen.len(), seen.values().map(|it| it.bytes * 2).sum::<usize>())
        };
        let values: Vec<Value> = vec![
            (Box::new(driver.space.clone()), Type::TEXT),
            (Box::new(count as i64), Type::INT8),
            (Box::new(bytes as i64), Type::INT8),
        ];
        let sql = driver.schema.fill(include_str!("remaining.sql"));
        let statement =
            Statement { sql, values, planning: Planning::ByIndex, bytes, is_write: false };
        let rows = driver.call(statement).await.ok()?;
        let state = self.state();
        for row in &rows {
            state.seen.get(&state.id(row.try_get(0).ok()?, row.try_get(1).ok()?))?;
        }
        Some(rows.len()).filter(|left| *left > 0)
    }
}
