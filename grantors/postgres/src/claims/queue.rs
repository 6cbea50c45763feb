//! The queue.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use leasehold::table::LeaseTable;
use leasehold::{Leases, Reply, Unreachable};
use tokio::sync::mpsc::UnboundedSender;
use tokio_postgres::types::Type;
use tokio_postgres::{Row, Transaction};

use super::error::{PushError, QueueError};
use super::item::Item;
use super::worker::Worker;
use crate::connection::Connection;
use crate::driver::call::{CallError, Value, borrowed, call};
use crate::driver::event::Event;
use crate::driver::exchange::micros;
use crate::schema::Schema;

/// A queue of items with unique keys, which the workers of several programs claim. Clones are the same queue. Made by
/// [`Connect::claims`](crate::Connect::claims).
///
/// Items are text. Most programs store JSON, as `serde_json::to_string` writes it.
///
/// # Example
///
/// See [`claims`](crate::claims).
#[derive(Clone)]
pub struct Claims {
    leases: Leases<Item>,
    events: UnboundedSender<Event<Item>>,
    schema: Arc<Schema>,
    space: Arc<str>,
}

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
    max_attempts: u32,
}

impl Default for PushOptions {
    fn default() -> Self {
        Self::new()
    }
}

impl PushOptions {
    /// Returns the options of [`Claims::push`]: no delay, priority 0, and 5 attempts.
    #[must_use]
    pub const fn new() -> Self {
        Self { delay: Duration::ZERO, priority: 0, max_attempts: 5 }
    }

    /// Sets the time after which the item can be claimed (default: at once).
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

    /// Sets how often the item is tried (default: 5). When that many attempts have failed, the item is
    /// [buried](Claims::buried).
    #[must_use]
    pub const fn max_attempts(mut self, attempts: u32) -> Self {
        self.max_attempts = attempts;
        self
    }
}

/// An item that is not tried again. Returned by [`Claims::buried`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Buried {
    /// The key.
    pub key: String,
    /// The item.
    pub item: String,
    /// How many attempts have failed.
    pub attempts: u32,
    /// Why the last of them failed.
    pub last_error: Option<String>,
}

/// How many items a queue has, by what they wait for. Returned by [`Claims::stats`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Items that the next worker can claim.
    pub ready: u64,
    /// Items that workers have.
    pub claimed: u64,
    /// Items whose time has not come yet.
    pub delayed: u64,
    /// Items that are not tried again.
    pub buried: u64,
    /// For how long the oldest of the ready items has been ready. If this rises, there are too few workers.
    pub oldest: Option<Duration>,
}

const PUSH: &str = "SELECT {schema}.push($1, $2, $3, $4 * interval '1 microsecond', $5, $6)";

impl Claims {
    pub(crate) fn new(connection: Connection<Item>, schema: Schema, space: String) -> Self {
        let events = connection.events.clone();
        // No item comes again, so there is no use in keeping it.
        let table = LeaseTable::builder().retention(Duration::from_millis(1)).build();
        let leases = Leases::with_table(connection, table.expect("the retention is short enough"));
        Self { leases, events, schema: Arc::new(schema), space: space.into() }
    }

    /// Adds an item, which can be claimed at once, with the lowest priority. It is sent when this returns.
    ///
    /// Each item that is pushed like this has a transaction of its own. If there are many, push them [in one of
    /// yours](Self::push_in).
    ///
    /// # Errors
    ///
    /// The reply is [`PushError::Exists`] if there is an item with this key that is not finished yet.
    pub fn push(
        &self,
        key: impl Into<String>,
        item: impl Into<String>,
    ) -> Reply<Result<(), PushError>> {
        self.push_with(key, item, PushOptions::new())
    }

    /// Adds an item with a delay, a priority or a number of attempts of its own.
    ///
    /// # Errors
    ///
    /// As [`push`](Self::push).
    pub fn push_with(
        &self,
        key: impl Into<String>,
        item: impl Into<String>,
        options: PushOptions,
    ) -> Reply<Result<(), PushError>> {
        let values = self.new_item(key.into(), item.into(), options);
        let rows = self.call(PUSH, values);
        Reply::new(async { pushed(&rows.await?) })
    }

    /// Adds an item in a transaction of yours: it can be claimed if that is committed, and from then on.
    ///
    /// Another program that pushes the same key waits until the transaction is over.
    ///
    /// # Errors
    ///
    /// [`PushError`]. If the item [exists](PushError::Exists), the transaction can go on.
    ///
    /// # Example
    ///
    /// See [`claims`](crate::claims#transactions).
    pub async fn push_in(
        &self,
        transaction: &Transaction<'_>,
        key: impl Into<String>,
        item: impl Into<String>,
        options: PushOptions,
    ) -> Result<(), PushError> {
        let values = self.new_item(key.into(), item.into(), options);
        let rows = transaction.query_typed(&self.schema.fill(PUSH), &borrowed(&values)).await;
        pushed(&rows.map_err(PushError::Database)?)
    }

    /// Returns a new worker, whose claims last for one `term` after the work last renewed them. If your work makes one call
    /// that may take longer than `term`, use [`renew_for`](leasehold::Lease::renew_for). Otherwise another worker is given
    /// the same item.
    ///
    /// The name is for people.
    #[must_use]
    pub fn worker(&self, name: impl Into<Arc<str>>, term: Duration) -> Worker {
        Worker::new(self.leases.clone(), self.schema.clone(), name.into(), term)
    }

    /// Returns the items that are not tried again, in the order of their keys: a worker
    /// [buried](super::Claim::bury) them, or all their [attempts](PushOptions::max_attempts) have failed. They keep their
    /// keys.
    ///
    /// # Errors
    ///
    /// [`QueueError`].
    ///
    /// # Example
    ///
    /// ```no_run
    /// # async fn example(mails: leasehold_postgres::claims::Claims) -> Result<(), Box<dyn std::error::Error>> {
    /// for dead in mails.buried().await? {
    ///     println!("{} failed {} times: {:?}", dead.key, dead.attempts, dead.last_error);
    ///     mails.unbury(dead.key).await?; // Or `remove` it.
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn buried(&self) -> Reply<Result<Vec<Buried>, QueueError>> {
        self.query("SELECT * FROM {schema}.buried($1)", vec![], |rows| {
            let buried = rows.iter().map(|row| {
                let (key, item, last_error) = (row.try_get(0)?, row.try_get(1)?, row.try_get(3)?);
                let attempts: i32 = row.try_get(2)?;
                Ok(Buried { key, item, attempts: attempts.unsigned_abs(), last_error })
            });
            buried.collect()
        })
    }

    /// Makes a buried item ready again, with all its attempts. Returns whether there was one with this key.
    ///
    /// # Errors
    ///
    /// [`QueueError`].
    pub fn unbury(&self, key: impl Into<String>) -> Reply<Result<bool, QueueError>> {
        let key: Value = (Box::new(key.into()), Type::TEXT);
        self.query("SELECT {schema}.unbury($1, $2)", vec![key], |rows| rows[0].try_get(0))
    }

    /// Removes an item that is ready, delayed or buried, and returns it. Returns `None` if there is none, or if a worker has
    /// it.
    ///
    /// # Errors
    ///
    /// [`QueueError`].
    pub fn remove(&self, key: impl Into<String>) -> Reply<Result<Option<String>, QueueError>> {
        let key: Value = (Box::new(key.into()), Type::TEXT);
        self.query("SELECT {schema}.remove($1, $2)", vec![key], |rows| rows[0].try_get(0))
    }

    /// Returns how many items there are, by what they wait for. The database counts them one by one: if there are millions,
    /// this takes longer than a statement may, and fails.
    ///
    /// # Errors
    ///
    /// [`QueueError`].
    pub fn stats(&self) -> Reply<Result<Stats, QueueError>> {
        self.query("SELECT * FROM {schema}.figures($1)", vec![], |rows| {
            let count = |column| rows[0].try_get(column).map(i64::unsigned_abs);
            let oldest = rows[0].try_get::<_, Option<i64>>(4)?;
            let oldest = oldest.map(|micros| Duration::from_micros(micros.unsigned_abs()));
            let (ready, claimed, delayed, buried) = (count(0)?, count(1)?, count(2)?, count(3)?);
            Ok(Stats { ready, claimed, delayed, buried, oldest })
        })
    }

    /// Ends the queue for this program: its workers are given no more items, and their requests fail. The reply is ready
    /// when all its claims are over, and the database knows.
    ///
    /// # Errors
    ///
    /// The reply is [`Unreachable`] if the database does not answer. Items that were not finished go to other workers when
    /// the last promise is over.
    pub fn close(&self) -> Reply<Result<(), Unreachable>> {
        self.leases.close()
    }

    fn new_item(&self, key: String, item: String, options: PushOptions) -> Vec<Value> {
        let PushOptions { delay, priority, max_attempts } = options;
        let max_attempts = i32::try_from(max_attempts.max(1)).unwrap_or(i32::MAX);
        vec![
            (Box::new(self.space.to_string()), Type::TEXT),
            (Box::new(key), Type::TEXT),
            (Box::new(item), Type::TEXT),
            (Box::new(micros(delay)), Type::INT8),
            (Box::new(i32::from(priority)), Type::INT4),
            (Box::new(max_attempts), Type::INT4),
        ]
    }

    fn call(&self, statement: &str, values: Vec<Value>) -> Reply<Result<Vec<Row>, CallError>> {
        call(|call| drop(self.events.send(Event::Call(call))), self.schema.fill(statement), values)
    }

    /// Calls a function whose first argument is the name of the queue, and reads its rows.
    fn query<T: 'static>(
        &self,
        statement: &str,
        more: Vec<Value>,
        read: fn(&[Row]) -> Result<T, tokio_postgres::Error>,
    ) -> Reply<Result<T, QueueError>> {
        let mut values: Vec<Value> = vec![(Box::new(self.space.to_string()), Type::TEXT)];
        values.extend(more);
        let rows = self.call(statement, values);
        Reply::new(async move { read(&rows.await?).map_err(QueueError::Database) })
    }
}

fn pushed(rows: &[Row]) -> Result<(), PushError> {
    let is_new = rows[0].try_get(0).map_err(PushError::Database)?;
    if is_new { Ok(()) } else { Err(PushError::Exists) }
}

impl fmt::Debug for Claims {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Claims").field("name_space", &self.space).finish_non_exhaustive()
    }
}
