//! Connects the queue to the runner, and gives handlers access to transactions.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use leasehold::claims::NextError;
use leasehold::runner::Job;
use leasehold::runner::backend::{self, Backend, BackendClaim, Delivery, ErrorFormat, Report};
use leasehold::{Lease, Reply};
use tokio_postgres::Transaction;
use tokio_postgres::types::Type;

use super::claim::{Claim, ERROR_FORMAT, finishing};
use super::driver::{Statement, Value};
use super::error::EndError;
use super::item::{Item, Outcome};
use super::worker::Worker;
use crate::check::{Check, GuardError};
use crate::planner::Planning;

const NOT_COMMITTED: &str =
    "the handler returned Ok without committing the transaction of `finish_in`";
const NOT_REPEATED: &str = "`finish_in` has removed the job, so it cannot repeat: fence the transaction with `guard` instead";
const CLOSED_EARLY: &str = "the queue is closed: run `until_empty` before calling `close`";

pub(super) struct Source<T>(pub(super) Worker<T>);

impl<T: Send + Sync + 'static> Backend for Source<T> {
    type Key = String;
    type Item = T;
    type Claim = Running<T>;

    async fn next(&self, until_empty: bool) -> Result<Delivery<String, T, Running<T>>, NextError> {
        let next = self.0.next();
        let claim = match if until_empty { next.until_empty() } else { next }.await {
            // The runner would report success for a backlog that nobody has looked at.
            Err(NextError::Closed) if until_empty && !self.0.driver.has_been_asked() => {
                return Err(NextError::Failed(CLOSED_EARLY.into()));
            }
            claim => claim?,
        };
        let (attempt, error) = (claim.attempt(), claim.last_error().map(str::to_owned));
        let check = Arc::new(claim.guarding());
        let delivery = Delivery::new(
            claim.key().into(),
            claim.item(),
            Running { claim, backoff: Duration::ZERO },
        );
        Ok(delivery.attempt(attempt, error.as_deref()).context(check))
    }

    fn report_failures_to(&self, report: Report<String>) {
        self.0.reporter.attach(report);
    }

    fn error_format(&self) -> ErrorFormat {
        ERROR_FORMAT
    }
}

pub(super) struct Running<T> {
    claim: Claim<T>,
    backoff: Duration,
}

impl<T: Send + Sync + 'static> BackendClaim for Running<T> {
    type LeaseKey = Item;

    fn lease(&mut self) -> &mut Lease<Item> {
        &mut self.claim
    }

    fn delay_if_lost(&mut self, delay: Duration) {
        self.backoff = delay;
        self.claim.delay_if_lost(delay);
    }

    fn repeat_if_failed(&mut self, delay: Option<Duration>) {
        Lease::key(&self.claim).set_repeat_if_failed(delay);
    }

    fn may_be_finished(&self) -> bool {
        Lease::key(&self.claim).may_be_finished()
    }

    fn repeat_with(
        self,
        delay: Duration,
        publish: Box<dyn FnOnce() + Send>,
    ) -> Reply<Result<(), String>> {
        if self.may_be_finished() {
            // This fails unless the handler's transaction has committed.
            let finished = self.finish_with(publish);
            return Reply::new(async { finished.await.and(Err(NOT_REPEATED.into())) });
        }
        let repeated = self.claim.repeat_in(delay);
        Reply::new(async { repeated.await.map(|()| publish()).map_err(|error| error.to_string()) })
    }

    fn postpone(self, delay: Duration, error: String) -> Reply<Result<(), String>> {
        let ended = self.claim.postpone(delay, error);
        Reply::new(async { ended.await.map_err(|error| error.to_string()) })
    }

    fn requeue(self) -> Reply<Result<(), String>> {
        let ended = self.claim.end(Outcome::Dropped);
        Reply::new(async { ended.await.map_err(|error| error.to_string()) })
    }

    fn confirmation_timeout(&self) -> Option<Duration> {
        let timing = self.claim.driver.timing;
        // A claim that has already lapsed may still need a query, to learn whether its transaction has committed.
        Some((Lease::key(&self.claim).remaining() + timing.margin()).max(timing.attempt()))
    }

    fn end(self, outcome: backend::Outcome) -> Reply<Result<(), String>> {
        let may_be_gone = outcome == backend::Outcome::Finish && self.may_be_finished();
        let (item, driver) = (Lease::key(&self.claim).clone(), self.claim.driver.clone());
        let ended = match outcome {
            // If the handler's transaction has committed, the item is gone and this has no effect.
            backend::Outcome::Finish if may_be_gone => {
                self.claim.end(Outcome::Lost(self.backoff, Some(NOT_COMMITTED)))
            }
            backend::Outcome::Finish => self.claim.finish(),
            backend::Outcome::Retry { delay, error } => self.claim.retry_in(delay, error),
            backend::Outcome::Bury { error } => self.claim.bury(error),
            backend::Outcome::Return => self.claim.end(Outcome::Restored),
        };
        Reply::new(async move {
            match ended.await {
                // The lease was valid, so only the handler's transaction can have ended the claim.
                Err(EndError::Over { .. }) if may_be_gone => Ok(()),
                Ok(()) if may_be_gone && !item.is_in_doubt() => Err(NOT_COMMITTED.into()),
                // The lease ran out first, or the response was lost. If the transaction was rolled back, the item still
                // counts this attempt.
                ended if may_be_gone => {
                    let values: Vec<Value> = vec![
                        (Box::new(driver.space.clone()), Type::TEXT),
                        (Box::new(item.to_string()), Type::TEXT),
                        (Box::new(i64::from(item.grant().attempt)), Type::INT8),
                    ];
                    let statement = Statement {
                        sql: driver.schema.fill(include_str!("has_attempt.sql")),
                        values,
                        planning: Planning::ByIndex,
                        bytes: 0,
                        change: None,
                    };
                    let rows = driver.call(statement).await;
                    if rows.is_ok_and(|rows| rows.is_empty()) {
                        Ok(())
                    } else {
                        Err(ended.map_or_else(|error| error.to_string(), |()| NOT_COMMITTED.into()))
                    }
                }
                ended => ended.map_err(|error| error.to_string()),
            }
        })
    }
}

/// Transactions for the handler of a [runner](super::Claims::runner).
///
/// # Errors
///
/// Every method returns a [`GuardError`] if the claim has ended. Return it from the handler, which rolls the transaction
/// back. A job of an in-process queue is unknown to the database, so it always gets [`GuardError::Over`].
///
/// # Cancel safety
///
/// If the future of any method is dropped after its first poll, its statement may still run. Roll the transaction
/// back.
///
/// # Example
///
/// See [`claims`](crate::claims#transactions).
pub trait JobExt: sealed::Sealed {
    /// Finishes the job if the transaction commits, like [`Claim::finish_in`].
    fn finish_in(
        &self,
        transaction: &Transaction<'_>,
    ) -> impl Future<Output = Result<(), GuardError>> + Send;

    /// Fences the transaction without finishing the job, like [`guard`](crate::guard()).
    fn guard(
        &self,
        transaction: &Transaction<'_>,
    ) -> impl Future<Output = Result<(), GuardError>> + Send;

    /// Does what [`finish_in`](Self::finish_in) does, in an sqlx transaction.
    #[cfg(feature = "sqlx")]
    fn finish_in_sqlx(
        &self,
        transaction: &mut sqlx::PgTransaction<'_>,
    ) -> impl Future<Output = Result<(), GuardError>> + Send;

    /// Does what [`guard`](Self::guard) does, in an sqlx transaction.
    #[cfg(feature = "sqlx")]
    fn guard_sqlx(
        &self,
        transaction: &mut sqlx::PgTransaction<'_>,
    ) -> impl Future<Output = Result<(), GuardError>> + Send;
}

impl<T: Send + Sync> JobExt for Job<T> {
    async fn finish_in(&self, transaction: &Transaction<'_>) -> Result<(), GuardError> {
        finishing(guarding(self)?).run(transaction).await
    }

    async fn guard(&self, transaction: &Transaction<'_>) -> Result<(), GuardError> {
        guarding(self)?.run(transaction).await
    }

    #[cfg(feature = "sqlx")]
    async fn finish_in_sqlx(
        &self,
        transaction: &mut sqlx::PgTransaction<'_>,
    ) -> Result<(), GuardError> {
        finishing(guarding(self)?).run_sqlx(transaction).await
    }

    #[cfg(feature = "sqlx")]
    async fn guard_sqlx(
        &self,
        transaction: &mut sqlx::PgTransaction<'_>,
    ) -> Result<(), GuardError> {
        guarding(self)?.run_sqlx(transaction).await
    }
}

fn guarding<T>(job: &Job<T>) -> Result<Check<Item>, GuardError> {
    job.context().cloned().ok_or_else(|| GuardError::Over { token: job.token() })
}

mod sealed {
    pub trait Sealed {}

    impl<T> Sealed for super::Job<T> {}
}
