//! An item that a worker has claimed.

use std::fmt;
use std::future::ready;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use leasehold::runner::backend::ErrorFormat;
use leasehold::{Holder, Lease, Reply, Watch};
use tokio::sync::oneshot;
use tokio::task::unconstrained;
use tokio_postgres::Transaction;

use super::driver::Handle;
use super::error::EndError;
use super::item::{Item, Outcome, storable};
use crate::check::{Check, Guard};

/// Follows the sources of the driver's errors, whose own text is only "db error".
// SAFETY: the type has no lifetimes.
pub(super) const ERROR_FORMAT: ErrorFormat =
    unsafe { ErrorFormat::with_sources_of::<tokio_postgres::Error>() };

/// An item that a worker has claimed, with its lease. Made by [`Worker::next`](super::Worker::next).
///
/// It is used as the [`Lease`] that it has: the work calls [`renew`](Lease::renew) before each step, which takes no message
/// to the database. Work that hangs for a term loses the claim, and the item goes to another worker. From then on the
/// methods here fail, and change nothing.
///
/// [`guard`](crate::guard()) takes a claim, too: transactions before the last one can be checked by it.
///
/// Dropping a claim counts no attempt and moves the item to the back, with a delay of up to 1 s if that keeps happening. So
/// pass errors to [`retry_in`](Self::retry_in), or use a [runner](super::Claims::runner), which does.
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
pub struct Claim<T: ?Sized = str> {
    // Dropped first, as it decides what the end of the lease means.
    _hold: Hold,
    lease: Lease<Item>,
    item: Arc<T>,
    holder: Holder<Item>,
    pub(super) driver: Arc<Handle>,
}

impl<T: ?Sized> Claim<T> {
    /// Returns the claim, unless the lease has already ended or `decode` ends it.
    pub(super) fn new(
        lease: Lease<Item>,
        holder: Holder<Item>,
        worker: Arc<str>,
        driver: Arc<Handle>,
        decode: impl FnOnce(&Item) -> Result<Arc<T>, Outcome>,
    ) -> Option<Self> {
        let watch = Arc::new(lease.watch());
        lease.key().set_owner(worker, &watch);
        lease.key().set_outcome(Outcome::Lost(Duration::ZERO, None), None).then_some(())?;
        let item = decode(lease.key()).map_err(|end| lease.key().set_outcome(end, None)).ok()?;
        let hold = Hold { watch, was_panicking: thread::panicking() };
        Some(Self { _hold: hold, lease, item, holder, driver })
    }

    /// Sets how long the item waits for its next attempt if the lease is lost.
    pub(super) fn delay_if_lost(&self, delay: Duration) {
        self.lease.key().set_outcome(Outcome::Lost(delay, None), None);
    }

    /// Returns the key of the item.
    #[must_use]
    pub fn key(&self) -> &str {
        self.lease.key().key()
    }

    /// Returns the item. This is a reference of its own, so that the work can renew the lease while it reads the item.
    #[must_use]
    pub fn item(&self) -> Arc<T> {
        self.item.clone()
    }

    /// Returns the number of this attempt: 1, and one more after each that failed.
    #[must_use]
    pub fn attempt(&self) -> u32 {
        self.lease.key().grant().attempt
    }

    /// Returns why the last attempt failed: the error that its worker gave, or how that worker was lost.
    #[must_use]
    pub fn last_error(&self) -> Option<&str> {
        self.lease.key().content().get()?.last_error.as_deref()
    }

    /// Finishes the item: it leaves the queue, and its key can be pushed again. The message is sent when this returns.
    ///
    /// If the database cannot be reached, the reply waits for it.
    ///
    /// # Errors
    ///
    /// [`EndError`]: drop the result, as another worker does the same work.
    ///
    /// # Cancel safety
    ///
    /// The call ends the claim. Dropping the reply loses only the confirmation.
    pub fn finish(self) -> Reply<Result<(), EndError>> {
        self.end(Outcome::Finished)
    }

    /// Finishes this run, and keeps the item for another one after `delay`, with no failed attempts. A
    /// [rerun](super::PushOptions::rerun) that was pushed during the run replaces it, with its own item and delay.
    ///
    /// A delay saturates at 1,000 years. [`finish_in`](Self::finish_in) removes the item, so fence the transactions of a
    /// periodic job with [`guard`](crate::guard()).
    ///
    /// # Errors
    ///
    /// As [`finish`](Self::finish).
    ///
    /// # Cancel safety
    ///
    /// The call ends the claim. Dropping the reply loses only the confirmation.
    pub fn repeat_in(self, delay: Duration) -> Reply<Result<(), EndError>> {
        self.end(Outcome::Repeated(delay))
    }

    /// Finishes the item in a transaction of yours, if the claim is the current one. If the transaction is rolled back, the
    /// worker still has the claim.
    ///
    /// Keep the claim until the transaction is committed. Then drop it.
    ///
    /// Under `REPEATABLE READ` or `SERIALIZABLE`, call this first in the transaction. Otherwise it fails if the claim has
    /// been renewed since the transaction's snapshot, which happens every few seconds.
    ///
    /// # Errors
    ///
    /// [`GuardError`](crate::GuardError): roll the transaction back. Another worker does the same work.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped after its first poll, the transaction may have finished the item. Roll it back.
    ///
    /// # Example
    ///
    /// See [`claims`](crate::claims#transactions).
    pub fn finish_in<'a>(&'a self, transaction: &'a Transaction<'a>) -> Guard<'a, Item> {
        Guard { transaction, check: finishing(self.guarding()) }
    }

    /// Finishes the item in an sqlx transaction, like [`finish_in`](Self::finish_in).
    ///
    /// # Errors
    ///
    /// [`GuardError`](crate::GuardError): roll the transaction back.
    ///
    /// # Cancel safety
    ///
    /// As [`finish_in`](Self::finish_in).
    #[cfg(feature = "sqlx")]
    pub async fn finish_in_sqlx(
        &self,
        transaction: &mut sqlx::PgTransaction<'_>,
    ) -> Result<(), crate::GuardError> {
        finishing(self.guarding()).run_sqlx(transaction).await
    }

    /// Ends a failed attempt. The item can be claimed again after `delay`, and its next worker sees the error. If this was
    /// the last attempt, the item is [buried](super::Claims::buried).
    ///
    /// The attempt does not count if the database was down or read-only meanwhile.
    ///
    /// So that a failure is always recorded, a delay saturates at 1,000 years and an error is cut at 64 KiB.
    ///
    /// # Errors
    ///
    /// [`EndError`]. The item is with another worker, or goes to one.
    ///
    /// # Cancel safety
    ///
    /// The call ends the claim. Dropping the reply loses only the confirmation.
    pub fn retry_in(
        self,
        delay: Duration,
        error: impl fmt::Display,
    ) -> Reply<Result<(), EndError>> {
        self.end(Outcome::Failed(delay, storable(&ERROR_FORMAT.describe(&error))))
    }

    /// Makes the item ready again after `delay`, without using an attempt. Call it if the item cannot run yet, for example
    /// because of a rate limit. The item keeps its age, and its next worker sees `reason` as the last error.
    ///
    /// If `delay` is zero, or the item has a [limit of its own](super::PushOptions::max_attempts), this is
    /// [`retry_in`](Self::retry_in).
    ///
    /// # Errors
    ///
    /// [`EndError`]. The item is with another worker, or goes to one.
    ///
    /// # Cancel safety
    ///
    /// The call ends the claim. Dropping the reply loses only the confirmation.
    #[doc(alias = "snooze")]
    pub fn postpone(
        self,
        delay: Duration,
        reason: impl fmt::Display,
    ) -> Reply<Result<(), EndError>> {
        if delay.is_zero() {
            return self.retry_in(delay, reason);
        }
        self.end(Outcome::Postponed(delay, storable(&ERROR_FORMAT.describe(&reason))))
    }

    /// Ends the last attempt: the item makes no sense, and is not tried again. It stays in the queue, and can be
    /// [listed](super::Claims::buried), [made ready again](super::Claims::unbury) and [removed](super::Claims::remove).
    ///
    /// # Errors
    ///
    /// [`EndError`]. The item is with another worker, or goes to one.
    ///
    /// # Cancel safety
    ///
    /// The call ends the claim. Dropping the reply loses only the confirmation.
    pub fn bury(self, reason: impl fmt::Display) -> Reply<Result<(), EndError>> {
        self.end(Outcome::Buried(storable(&ERROR_FORMAT.describe(&reason))))
    }

    pub(super) fn guarding(&self) -> Check<Item> {
        Check { claim: Some(self.lease.key().claim_id()), ..Check::new(&self.lease) }
    }

    pub(super) fn end(self, outcome: Outcome) -> Reply<Result<(), EndError>> {
        let (token, (caller, ended)) = (self.lease.token(), oneshot::channel());
        if let Err(lost) = self.lease.check() {
            return Reply::new(ready(Err(EndError::Lost(lost))));
        }
        if !self.lease.key().set_outcome(outcome, Some(caller)) {
            // It has ended since the check.
            return Reply::new(ready(Err(EndError::Over { token })));
        }
        // Dropping the lease sends the outcome.
        let holder = self.holder.clone();
        Reply::new(async move {
            let _keeps_the_driver = holder;
            unconstrained(ended).await.unwrap_or(Err(EndError::Unknown { token }))
        })
    }
}

/// Makes the check of a claim finish its item too.
pub(super) fn finishing(guarding: Check<Item>) -> Check<Item> {
    Check { function: "finish", on_success: Item::mark_finished_in_transaction, ..guarding }
}

impl<T: ?Sized> Deref for Claim<T> {
    type Target = Lease<Item>;

    fn deref(&self) -> &Lease<Item> {
        &self.lease
    }
}

impl<T: ?Sized> DerefMut for Claim<T> {
    fn deref_mut(&mut self) -> &mut Lease<Item> {
        &mut self.lease
    }
}

impl<T: ?Sized> fmt::Debug for Claim<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Claim")
            .field("lease", &self.lease)
            .field("attempt", &self.attempt())
            .finish_non_exhaustive()
    }
}

/// Gives the item back if the claim is dropped.
struct Hold {
    watch: Arc<Watch<Item>>,
    /// The thread was panicking when it claimed the item, so a panic says nothing about the work.
    was_panicking: bool,
}

impl Drop for Hold {
    fn drop(&mut self) {
        let outcome = if !self.was_panicking && thread::panicking() {
            Outcome::Lost(Duration::ZERO, Some("the worker panicked"))
        } else {
            Outcome::Dropped
        };
        match self.watch.check() {
            // This has no effect if the worker has chosen an outcome.
            Ok(_) => _ = self.watch.key().set_outcome(outcome, None),
            Err(lost) => self.watch.key().set_cause(lost.cause),
        }
    }
}
