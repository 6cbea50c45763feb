//! An item that a worker has claimed.

use std::fmt;
use std::future::ready;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use leasehold::{Lease, Leases, Reply, Watch};
use tokio_postgres::Transaction;

use super::error::EndError;
use super::item::{Content, Item, Outcome};
use crate::guard::Guard;
use crate::schema::Schema;

/// An item that a worker has claimed, with its lease. Made by [`Worker::next`](super::Worker::next).
///
/// It is used as the [`Lease`] that it has: the work calls [`renew`](Lease::renew) before each step, which takes no message
/// to the database. Work that hangs for a term loses the claim, and the item goes to another worker. From then on the
/// methods here fail, and change nothing.
///
/// [`guard`](crate::guard()) takes a claim, too: transactions before the last one can be checked by it.
///
/// If a claim is dropped, the item is ready again at once, and no attempt is counted. So give errors to
/// [`retry_in`](Self::retry_in): an item that always fails would come back without end.
///
/// # Example
///
/// ```no_run
/// # async fn example(me: leasehold_postgres::claims::Worker) -> Result<(), Box<dyn std::error::Error>> {
/// let mut job = me.next().await?;
/// for part in job.item().split(' ') {
///     job.renew()?; // Before each step: another term, or stop.
///     println!("{part}");
/// }
/// job.finish().await?;
/// # Ok(())
/// # }
/// ```
#[must_use = "an item whose claim is dropped goes to the next worker"]
pub struct Claim {
    // Dropped first, as it decides what the end of the lease means.
    hold: Hold,
    lease: Lease<Item>,
    content: Arc<Content>,
    place: Place,
}

/// What a claim needs of its queue.
#[derive(Clone)]
pub(super) struct Place {
    /// Keeps the connection until the end of the claim has arrived.
    pub(super) _leases: Leases<Item>,
    pub(super) schema: Arc<Schema>,
}

impl Claim {
    pub(super) fn new(lease: Lease<Item>, place: Place) -> Self {
        let content = lease.key().content(lease.token());
        let content = content.expect("the database has named the item before the lease began");
        // If the lease ends while the worker has it, the attempt has failed.
        let lost = Outcome::Failed(Duration::ZERO, "the worker lost its lease".into());
        lease.key().set_outcome(lease.token(), lost);
        let (watch, was_panicking) = (lease.watch(), thread::panicking());
        let hold = Hold { watch, was_panicking, is_settled: false };
        Self { hold, lease, content, place }
    }

    /// Returns the key of the item.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.content.key
    }

    /// Returns the item. This is a reference of its own, so that the work can renew the lease while it reads the item.
    #[must_use]
    pub fn item(&self) -> Arc<str> {
        self.content.value.clone()
    }

    /// Returns the number of this attempt: 1, and one more after each that failed.
    #[must_use]
    pub fn attempt(&self) -> u32 {
        self.content.attempt
    }

    /// Returns why the last attempt failed: the error that its worker gave, or how that worker was lost.
    #[must_use]
    pub fn last_error(&self) -> Option<&str> {
        self.content.last_error.as_deref()
    }

    /// Finishes the item: it leaves the queue, and its key can be pushed again. The message is sent when this returns.
    ///
    /// If the database cannot be reached, the reply waits for it.
    ///
    /// # Errors
    ///
    /// [`EndError`]: drop the result, as another worker does the same work.
    pub fn finish(self) -> Reply<Result<(), EndError>> {
        self.end(Outcome::Finished)
    }

    /// Finishes the item in a transaction of yours, if the claim is the current one. If the transaction is rolled back, the
    /// worker still has the claim.
    ///
    /// Keep the claim until the transaction is committed. Then drop it.
    ///
    /// A transaction with the isolation level `REPEATABLE READ` or `SERIALIZABLE` fails if the claim was renewed since it
    /// began. Run it again, as after other conflicts.
    ///
    /// # Errors
    ///
    /// [`GuardError`](crate::GuardError): roll the transaction back. Another worker does the same work.
    ///
    /// # Example
    ///
    /// See [`claims`](crate::claims#transactions).
    pub fn finish_in<'a>(&'a self, transaction: &'a Transaction<'a>) -> Guard<'a, Item> {
        Guard::new(transaction, &self.lease, "finish").schema(self.place.schema.name())
    }

    /// Ends a failed attempt. The item can be claimed again after `delay`, and its next worker sees the error. If this was
    /// the last attempt, the item is [buried](super::Claims::buried).
    ///
    /// # Errors
    ///
    /// [`EndError`]. The item is with another worker, or goes to one.
    pub fn retry_in(
        self,
        delay: Duration,
        error: impl fmt::Display,
    ) -> Reply<Result<(), EndError>> {
        self.end(Outcome::Failed(delay, error.to_string()))
    }

    /// Ends the last attempt: the item makes no sense, and is not tried again. It stays in the queue, and can be
    /// [listed](super::Claims::buried), [made ready again](super::Claims::unbury) and [removed](super::Claims::remove).
    ///
    /// # Errors
    ///
    /// [`EndError`]. The item is with another worker, or goes to one.
    pub fn bury(self, reason: impl fmt::Display) -> Reply<Result<(), EndError>> {
        self.end(Outcome::Buried(reason.to_string()))
    }

    fn end(self, outcome: Outcome) -> Reply<Result<(), EndError>> {
        let Self { lease, place, mut hold, .. } = self;
        let token = lease.token();
        if let Err(lost) = lease.check() {
            return Reply::new(ready(Err(EndError::Lost(lost))));
        }
        let Some(answer) = lease.key().settle(token, outcome, lease.remaining()) else {
            // Its end was sent since the check.
            return Reply::new(ready(Err(EndError::Over { token })));
        };
        // The end of the lease is the message.
        hold.is_settled = true;
        drop(lease);
        Reply::new(async move {
            let ended = answer.await;
            drop(place);
            ended.unwrap_or(Err(EndError::Unknown { token }))
        })
    }
}

impl Deref for Claim {
    type Target = Lease<Item>;

    fn deref(&self) -> &Lease<Item> {
        &self.lease
    }
}

impl DerefMut for Claim {
    fn deref_mut(&mut self) -> &mut Lease<Item> {
        &mut self.lease
    }
}

impl fmt::Debug for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Claim")
            .field("lease", &self.lease)
            .field("attempt", &self.attempt())
            .finish_non_exhaustive()
    }
}

/// Gives the item back if the claim is dropped.
struct Hold {
    watch: Watch<Item>,
    /// The thread was panicking when it claimed the item, so a panic says nothing about the work.
    was_panicking: bool,
    /// The worker has said what becomes of the item.
    is_settled: bool,
}

impl Drop for Hold {
    fn drop(&mut self) {
        if self.is_settled {
            return;
        }
        let outcome = if !self.was_panicking && thread::panicking() {
            Outcome::Failed(Duration::ZERO, "the worker panicked".into())
        } else {
            Outcome::Returned
        };
        if let Ok(token) = self.watch.check() {
            self.watch.key().set_outcome(token, outcome);
        }
    }
}
