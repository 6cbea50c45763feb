//! Leaves the items that do not decode to other workers for a while, and ends a batch when no others are left.
//!
//! The database stores when an item first failed to decode, and buries it whichever process meets it last. A process keeps
//! that time too: it grows the delays, and the stored one restarts whenever another worker drops or postpones the item.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;
use tokio_postgres::types::Type;

use super::driver::{Handle, Statement, Value};
use crate::logging::warn_always;
use crate::planner::Planning;

/// Longer than a rolling upgrade, even one that waits for a night.
const PATIENCE: Duration = Duration::from_hours(24);
/// The longest patience that a batch sits out.
const BATCH_PATIENCE: Duration = Duration::from_mins(1);
const MIN_DELAY: Duration = Duration::from_millis(100);
const MAX_DELAY: Duration = Duration::from_secs(10);
/// How long an item is remembered after it should have come back. Another process has probably finished it by then.
const MEMORY: Duration = Duration::from_mins(10);
/// So many items are remembered for longer, as jobs of a higher priority can hold one back.
const ALWAYS_REMEMBERED: usize = 10_000;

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
    /// That was the last check, and no request has started to repeat it.
    is_drained: bool,
    /// How many items the last warning has reported.
    reported: usize,
}

struct Seen {
    first: Instant,
    last: Instant,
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
    ///
    /// `lag` is how long the item was ready before this claim.
    pub(super) fn delay(
        &self,
        key: &str,
        text: &str,
        lag: Duration,
        now: Instant,
    ) -> Option<(Duration, bool)> {
        let mut state = self.state();
        let item = state.id(key, text);
        let seen = &mut state.seen;
        if seen.len() == seen.capacity() && seen.len() > ALWAYS_REMEMBERED {
            // A deferred item comes back behind the backlog, as this one has.
            let memory = MEMORY + lag.min(PATIENCE);
            seen.retain(|_, it| now - it.last < memory);
            seen.reserve(seen.len());
        }
        let is_first = !seen.contains_key(&item);
        let entry = seen.entry(item).or_insert(Seen { first: now, last: now, bytes: text.len() });
        entry.last = now;
        let age = now - entry.first;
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
        let (deferral, handle) = (self.clone(), driver.clone());
        driver.spawn(async move {
            handle.sleep(pause).await;
            deferral.clone().check(handle).await;
            deferral.state().is_checking = false;
        });
    }

    /// Starts a check at once if the last one has succeeded. That one came too early to count for a new request.
    pub(super) fn check_again(self: &Arc<Self>, driver: &Arc<Handle>) -> Option<JoinHandle<()>> {
        let was_drained = std::mem::take(&mut self.state().is_drained);
        was_drained.then(|| driver.spawn(self.clone().check(driver.clone())))
    }

    async fn check(self: Arc<Self>, driver: Arc<Handle>) {
        let began = Instant::now();
        let left = self.count_if_alone(&driver).await;
        let mut state = self.state();
        state.check_time = began.elapsed();
        state.is_drained = left.is_some();
        let Some(left) = left else { return };
        // The warning comes before the end of the batch, on which the program may exit.
        if std::mem::replace(&mut state.reported, left) != left {
            let space = &driver.space;
            let warning =
                format!("queue {space:?} ends a batch without {left} jobs that it cannot decode");
            warn_always(&warning, || ());
        }
        state.drained_at = state.drained_at.max(Some(began));
        drop(state);
        driver.interrupt();
    }

    /// Returns how many deferred items the queue has, if there are any, and a batch has no other items to wait for.
    async fn count_if_alone(&self, driver: &Handle) -> Option<usize> {
        let written = driver.written_if_idle()?;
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
        let statement = Statement { sql, values, planning: Planning::ByIndex, bytes, change: None };
        let rows = driver.call(statement).await.ok()?;
        // A handler may have pushed a job behind the query, and finished its own ahead of it.
        if driver.written_if_idle() != Some(written) {
            return None;
        }
        let state = self.state();
        for row in &rows {
            state.seen.get(&state.id(row.try_get(0).ok()?, row.try_get(1).ok()?))?;
        }
        Some(rows.len()).filter(|left| *left > 0)
    }
}

#[test]
fn items_that_others_have_finished_are_forgotten_and_one_that_returns_is_buried() {
    let deferral = Deferral::default();
    let start = Instant::now();
    for minute in 0..24 * 60 {
        let now = start + Duration::from_secs(minute * 60);
        assert!(deferral.delay("garbage", "", Duration::ZERO, now).is_some());
        for number in 0..100 {
            deferral.delay(&format!("{minute} {number}"), "", Duration::ZERO, now);
        }
        assert!(deferral.state().seen.len() < 4 * ALWAYS_REMEMBERED);
    }
    assert_eq!(deferral.delay("garbage", "", Duration::ZERO, start + PATIENCE), None);
}

#[test]
fn items_that_wait_behind_a_long_backlog_are_remembered() {
    const ITEMS: u32 = 40_000;
    let deferral = Deferral::default();
    let start = Instant::now();
    // All are pushed at the start, and a slow worker meets each twice.
    for turn in 0..2 * ITEMS {
        let lag = MIN_DELAY * turn.min(ITEMS);
        let now = start + MIN_DELAY * turn;
        let (_, is_first) = deferral.delay(&(turn % ITEMS).to_string(), "", lag, now).unwrap();
        assert_eq!(is_first, turn < ITEMS, "{turn}");
    }
}
