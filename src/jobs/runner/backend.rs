//! The traits that a queue implements to be served by a [`Runner`](super::Runner). Applications do not need them.

use core::any::Any;
use core::fmt;
use core::time::Duration;

pub use super::error_text::ErrorFormat;
use crate::jobs::next_error::NextError;
use crate::key::Key;
use crate::leases::{Lease, Reply};
use crate::sync::std_arc::Arc;

/// A source of jobs for [`Runner::new`](super::Runner::new). The runner drops it when it stops claiming.
pub trait Backend: Send + Sync + 'static {
    /// The key of a job.
    type Key: Key;
    /// The payload of a job.
    type Item: Send + Sync + 'static;
    /// The claim on a job.
    type Claim: BackendClaim;

    /// Waits for a job and claims it. The runner makes one concurrent call per idle worker. A backend that is always
    /// ready must yield to the executor regularly.
    ///
    /// # Errors
    ///
    /// With `until_empty`, returns [`NextError::Empty`] once no job is [left to wait for](super::Runner::until_empty). `Empty`,
    /// `Closed` and `WorkerEnded` stop the runner. It reports other errors and retries, unless it runs until empty.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future must neither lose a job nor count an attempt. If the executor is blocked during a shutdown,
    /// the sweeper's thread drops it.
    #[expect(clippy::type_complexity, reason = "implementers have to spell this type")]
    fn next(
        &self,
        until_empty: bool,
    ) -> impl Future<Output = Result<Delivery<Self::Key, Self::Item, Self::Claim>, NextError>> + Send;

    /// Receives a callback for attempts that fail without reaching a handler, such as that of an item that does not
    /// decode. The runner calls this once, before the first [`next`](Self::next).
    fn report_failures_to(&self, report: Report<Self::Key>) {
        drop(report);
    }

    /// Returns how the errors of handlers become text.
    fn error_format(&self) -> ErrorFormat {
        ErrorFormat::default()
    }
}

/// Takes the key of a job, the number of its failed attempt, and the error. It runs no user code and does not block.
pub type Report<K> = Box<dyn Fn(K, u32, String) + Send + Sync>;

/// A claim on a job. The runner either [ends](Self::end) it, or drops it after its lease was lost, which must count a
/// failed attempt unless the backend itself was unreachable. A revoked claim ends with [`Outcome::Return`].
///
/// The methods that borrow the claim run under a lock, and must not block.
pub trait BackendClaim: Send + 'static {
    /// The key type of the lease.
    type LeaseKey: Key;

    /// Returns the lease that the handler renews.
    fn lease(&mut self) -> &mut Lease<Self::LeaseKey>;

    /// Sets how long the job waits for its next attempt if the lease is lost.
    fn delay_if_lost(&mut self, delay: Duration);

    /// Marks the job as periodic, and says what a failure of this attempt means. The runner calls this whenever the handler
    /// asks for a repeat, and the last call counts. The default does nothing.
    ///
    /// With a `delay`, an [`Outcome::Retry`] or a lost lease gives this run up: the job [repeats](Self::repeat_with) after
    /// `delay` instead, but counts as failed. With `None`, or if the user has limited its attempts, it is retried as usual.
    ///
    /// The job stays periodic until a rerun replaces it. If it is removed during a run, it must not be retried, postponed or repeated.
    fn repeat_if_failed(&mut self, delay: Option<Duration>) {
        let _ = delay;
    }

    /// Returns whether the handler may have finished the job itself, in a database transaction for example. The end of
    /// the lease then does not indicate a hang, and the handler gets one more term to return.
    fn may_be_finished(&self) -> bool {
        false
    }

    /// Ends the claim. This must take effect even if the reply is dropped.
    ///
    /// If the executor has not called this 100 ms after a shutdown's deadline, the sweeper's thread does, and polls the
    /// reply. So neither should block, or rely on a current runtime. If the claim may be the last owner of other jobs, move
    /// that ownership into the reply, which the sweeper does not drop.
    ///
    /// # Errors
    ///
    /// The reply says why the outcome was not recorded, or may not have been.
    fn end(self, outcome: Outcome) -> Reply<Result<(), String>>;

    /// Finishes the job, and calls `publish` if that succeeds.
    ///
    /// # Errors
    ///
    /// The reply says why the job was not finished, or may not have been.
    fn finish_with(self, publish: Box<dyn FnOnce() + Send>) -> Reply<Result<(), String>>
    where
        Self: Sized,
    {
        let finished = self.end(Outcome::Finish);
        Reply::new(async { finished.await.map(|()| publish()) })
    }

    /// Counts the job as finished, but keeps it for another run after `delay`, with its attempts reset. A pending rerun
    /// takes the place of that run. Calls `publish` if this succeeds. The default buries the job, and fails.
    ///
    /// # Errors
    ///
    /// The reply says why that was not recorded, or may not have been.
    fn repeat_with(
        self,
        delay: Duration,
        publish: Box<dyn FnOnce() + Send>,
    ) -> Reply<Result<(), String>>
    where
        Self: Sized,
    {
        const UNSUPPORTED: &str = "this queue cannot repeat a job";
        drop((delay, publish));
        let buried = self.end(Outcome::Bury { error: UNSUPPORTED.into() });
        Reply::new(async { buried.await.and(Err(UNSUPPORTED.into())) })
    }

    /// Delivers the job again after a delay that its handler has chosen, without counting an attempt. The delay is
    /// never zero. If the user has limited the job's attempts, this is an [`Outcome::Retry`]. So is the default.
    ///
    /// # Errors
    ///
    /// The reply says why that was not recorded, or may not have been.
    fn postpone(self, delay: Duration, error: String) -> Reply<Result<(), String>>
    where
        Self: Sized,
    {
        self.end(Outcome::Retry { delay, error })
    }

    /// Moves the job behind the ready ones, without counting an attempt. The default is [`Outcome::Return`].
    ///
    /// # Errors
    ///
    /// The reply says why that was not recorded, or may not have been.
    fn requeue(self) -> Reply<Result<(), String>>
    where
        Self: Sized,
    {
        self.end(Outcome::Return)
    }

    /// Returns how long a stopping runner waits for the confirmation of an outcome that is sent now: until the claim
    /// has lapsed in the store. The default is no limit.
    fn confirmation_timeout(&self) -> Option<Duration> {
        None
    }
}

/// What a backend does with a job when the runner ends its claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Remove the job.
    Finish,
    /// Count a failed attempt. Deliver the job again, or bury it if no attempts remain.
    Retry {
        /// The time until the next attempt. A handler can choose any value up to [`Duration::MAX`], so use saturating arithmetic.
        delay: Duration,
        /// Why this attempt failed.
        error: String,
    },
    /// Count a failed attempt and bury the job.
    Bury {
        /// Why this attempt failed.
        error: String,
    },
    /// Make the job ready at once, without counting an attempt.
    Return,
}

/// A claimed job, as [`Backend::next`] returns it.
#[must_use]
pub struct Delivery<K, T, C> {
    pub(super) key: K,
    pub(super) item: Arc<T>,
    pub(super) attempt: u32,
    pub(super) last_error: Option<Box<str>>,
    pub(super) context: Option<Arc<dyn Any + Send + Sync>>,
    pub(super) claim: C,
}

impl<K, T, C> Delivery<K, T, C> {
    /// Returns the delivery of a first attempt.
    pub fn new(key: K, item: Arc<T>, claim: C) -> Self {
        Self { key, item, attempt: 1, last_error: None, context: None, claim }
    }

    /// Sets the number of this attempt, starting at 1, and the error of the previous one.
    #[inline]
    pub fn attempt(self, attempt: u32, last_error: Option<&str>) -> Self {
        Self { attempt, last_error: last_error.map(Box::from), ..self }
    }

    /// Attaches a value that the backend's extension methods read with [`Job::context`](super::Job::context).
    pub fn context(self, context: Arc<dyn Any + Send + Sync>) -> Self {
        Self { context: Some(context), ..self }
    }

    #[inline]
    pub(super) fn map_claim<D>(self, map: impl FnOnce(C) -> D) -> Delivery<K, T, D> {
        let Self { key, item, attempt, last_error, context, claim } = self;
        Delivery { key, item, attempt, last_error, context, claim: map(claim) }
    }
}

impl<K, T, C> fmt::Debug for Delivery<K, T, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Delivery").field("attempt", &self.attempt).finish_non_exhaustive()
    }
}
