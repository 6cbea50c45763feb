//! The options and the limits of a push.

use std::time::Duration;

use super::driver::Operation;
use super::error::PushError;
use crate::driver::exchange::micros;
use crate::limits::{MAX_KEY, check_text};

/// The size of the largest item that can be pushed, in bytes: 16 MiB.
pub const MAX_ITEM: usize = 16 << 20;
/// The most items that [`next_batch`](super::Worker::next_batch) returns.
pub const MAX_BATCH: usize = 10_000;
const MAX_DELAY: Duration = Duration::from_hours(1_000 * 366 * 24);

// A claim's id counts the claims of one statement in 16 bits.
const _: () = assert!(MAX_BATCH < 1 << 16);

/// When an item is to be worked on, before which others, and how often.
///
/// # Example
///
/// ```
/// use leasehold_postgres::claims::PushOptions;
/// use std::time::Duration;
///
/// const URGENT: PushOptions = PushOptions::new().priority(9);
/// const TOMORROW: PushOptions = PushOptions::new().delay(Duration::from_secs(86_400)).max_attempts(1);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PushOptions {
    delay: Duration,
    priority: u8,
    max_attempts: Option<u32>,
    rerun: bool,
}

impl Default for PushOptions {
    fn default() -> Self {
        Self::new()
    }
}

impl PushOptions {
    /// Returns the options of [`Claims::push`](super::Claims::push): no delay, priority 0, and the default attempts.
    #[must_use]
    pub const fn new() -> Self {
        Self { delay: Duration::ZERO, priority: 0, max_attempts: None, rerun: false }
    }

    /// Sets the time after which the item can be claimed (default: at once). A push rejects more than 1,000 years.
    #[must_use]
    pub const fn delay(mut self, delay: Duration) -> Self {
        self.delay = delay;
        self
    }

    /// Sets the priority (default: 0, the lowest). An item is claimed before all items with a lower priority, and after
    /// those with the same priority that were ready before it.
    #[must_use]
    pub const fn priority(mut self, priority: u8) -> Self {
        self.priority = priority;
        self
    }

    /// Sets how often the item is tried (default: 20, which last about 7 hours with a runner's default backoff). When that
    /// many attempts have failed, the item is [buried](super::Claims::buried). 0 means 1.
    ///
    /// A limit that you set is strict, even one of 20: [`postpone`](super::Claim::postpone) uses an attempt, a periodic job
    /// is buried like any other, and [`until_empty`](super::Next::until_empty) waits for every attempt.
    #[must_use]
    pub const fn max_attempts(mut self, attempts: u32) -> Self {
        self.max_attempts = Some(attempts);
        self
    }

    /// Makes sure that the key is processed with this item, instead of failing with [`PushError::Exists`] or
    /// [`PushError::Buried`].
    ///
    /// If the push sees the key claimed, this item replaces the running one after that claim ends. A ready, delayed or
    /// buried item is replaced when the push commits, and a ready one keeps its place unless the priority or a delay
    /// moves it. An item that another transaction has locked is replaced after that transaction ends. The latest item wins,
    /// and starts with no failed attempts. To run a job again with its own item, use [`repeat_in`](super::Claim::repeat_in).
    #[must_use]
    pub const fn rerun(mut self) -> Self {
        self.rerun = true;
        self
    }
}

/// A push that is within the limits. The SQL function `check_push` enforces them for other clients.
pub(super) struct Push {
    /// Takes the name of the queue, and then the other fields.
    pub(super) sql: &'static str,
    pub(super) operation: Operation,
    pub(super) key: String,
    pub(super) item: String,
    pub(super) delay_us: i64,
    pub(super) priority: i32,
    pub(super) max_attempts: Option<i32>,
}

impl Push {
    pub(super) fn new(key: String, item: String, options: PushOptions) -> Result<Self, PushError> {
        let PushOptions { delay, priority, max_attempts, rerun } = options;
        check_text("key", &key, MAX_KEY).map_err(PushError::Invalid)?;
        check_text("item", &item, MAX_ITEM).map_err(PushError::Invalid)?;
        if delay > MAX_DELAY {
            return Err(PushError::Invalid(format!(
                "the delay is {delay:?}, and the limit is 1000 years"
            )));
        }
        let sql = if rerun {
            "SELECT CASE WHEN {schema}.rerun($1, $2, $3, $4 * interval '1 microsecond', $5, $6) THEN text 'pushed' END"
        } else {
            "SELECT {schema}.try_push($1, $2, $3, $4 * interval '1 microsecond', $5, $6)"
        };
        let max_attempts = max_attempts.map(|it| i32::try_from(it.max(1)).unwrap_or(i32::MAX));
        Ok(Self {
            sql,
            operation: if rerun { Operation::Rerun } else { Operation::Push },
            key,
            item,
            delay_us: micros(delay),
            priority: priority.into(),
            max_attempts,
        })
    }

    /// Interprets what [`sql`](Self::sql) has returned.
    pub(super) fn result(answer: &str) -> Result<(), PushError> {
        match answer {
            "pushed" => Ok(()),
            "buried" => Err(PushError::Buried),
            _ => Err(PushError::Exists),
        }
    }
}
