//! The argument of a handler.

use core::any::Any;
use core::fmt;
use core::time::Duration;

use super::backend::Delivery;
use super::claim_cell::{AnyClaim, Publish};
use super::renew_until::RenewUntil;
use crate::id::Token;
use crate::leases::{Lost, Reply};
use crate::sync::std_arc::Arc;

/// One attempt at a job: its item of type `T`, its key, and the lease under which the handler runs.
///
/// The handler's result decides what happens to the job; dropping a `Job` does nothing. Clones refer to the same
/// attempt, so a helper thread can send the heartbeats.
///
/// # Example
///
/// ```
/// use leasehold::{Lost, runner::Job};
///
/// fn import(job: Job<Vec<String>>) -> Result<(), Lost> {
///     for row in job.item() {
///         let token = job.renew()?;
///         println!("attempt {} writes {row} with token {token}", job.attempt());
///     }
///     Ok(())
/// }
/// ```
pub struct Job<T, K = String>(pub(super) Arc<Delivery<K, T, Box<dyn AnyClaim>>>);

impl<T, K> Job<T, K> {
    /// Returns the item.
    #[must_use]
    pub fn item(&self) -> &T {
        &self.0.item
    }

    /// Returns the key under which the item was pushed.
    #[must_use]
    pub fn key(&self) -> &K {
        &self.0.key
    }

    /// Returns the number of this attempt, starting at 1.
    #[must_use]
    pub fn attempt(&self) -> u32 {
        self.0.attempt
    }

    /// Returns why the previous attempt failed.
    #[must_use]
    pub fn last_error(&self) -> Option<&str> {
        self.0.last_error.as_deref()
    }

    /// Makes the job run again, `delay` after the handler has returned `Ok`. That run has the same item, and its count of
    /// attempts starts again. This one counts as finished.
    ///
    /// Call this first, so that an outage does not end the job. A run that then fails, panics or hangs is retried as usual, but
    /// the job repeats instead if `delay` is shorter than the backoff, or after the twentieth failure. That repeat waits
    /// for at least a second, or the backoff if that is shorter. If `max_attempts` is set, the job is retried and buried as any other.
    ///
    /// A [rerun](crate::claims::PushOptions::rerun) that was pushed during this run takes the place of the repeat, so no update
    /// is lost. Once the job is [removed](crate::claims::Claims::remove), it is not retried, postponed or repeated.
    /// See [periodic jobs](crate::docs::claims#periodic-jobs).
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::runner::Job;
    /// use std::time::Duration;
    ///
    /// fn poll(job: Job<String>) -> std::io::Result<()> {
    ///     job.repeat_in(Duration::from_secs(60));
    ///     println!("{} bytes", std::fs::metadata(job.item())?.len());
    ///     Ok(())
    /// }
    /// ```
    #[doc(alias("periodic", "recurring", "reschedule"))]
    pub fn repeat_in(&self, delay: Duration) {
        self.claim().choose_repeat(delay, self.attempt());
    }

    /// Renews the lease for another term, and returns the fencing token. A handler that runs longer than the term
    /// calls this before each step.
    ///
    /// # Errors
    ///
    /// Returns [`Lost`] if the lease has expired or was revoked, or the shutdown deadline has passed. Stop working:
    /// another worker may have the job. At that deadline the runner releases the lease, so the cause is `Released`.
    #[doc(alias = "heartbeat")]
    pub fn renew(&self) -> Result<Token, Lost> {
        self.claim().renew(None)
    }

    /// Renews the lease, and keeps it valid for `limit`, or until the next [`renew`](Self::renew) or `renew_for`. A wait
    /// does not end the limit. Call this before a single step that may take longer than the term.
    ///
    /// # Errors
    ///
    /// Returns [`Lost`] if the lease has expired or was revoked, or the shutdown deadline has passed.
    pub fn renew_for(&self, limit: Duration) -> Result<Token, Lost> {
        self.claim().renew(Some(limit))
    }

    /// Waits for an event, such as a permit or a message, and keeps the lease valid while it is pending. The returned
    /// future resolves to `Result<F::Output, Lost>`.
    ///
    /// This future is [probed](crate::docs::holding#idle-leases), and must be polled within a term of each wake-up. So a
    /// blocked executor loses the job, unless another wait or an unexpired limit keeps it.
    ///
    /// There is no limit, so use [`renew_for`](Self::renew_for) for work that may hang. When this returns, the lease is
    /// valid for another term. A shutdown does not interrupt the wait before its deadline; see
    /// [`stopping`](Self::stopping).
    ///
    /// # Errors
    ///
    /// Returns [`Lost`] as soon as the lease ends or is revoked, without polling the event again.
    ///
    /// # Cancel safety
    ///
    /// This is cancel safe if the event is.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::runner::Job;
    /// use tokio::sync::Semaphore;
    ///
    /// static GPUS: Semaphore = Semaphore::const_new(2);
    ///
    /// async fn render(job: Job<String>) -> Result<(), Box<dyn std::error::Error>> {
    ///     let _gpu = job.renew_until(GPUS.acquire()).await??;
    ///     println!("rendering {}", job.item());
    ///     Ok(())
    /// }
    /// ```
    // Behind `impl Future`, rustc would resolve `F::IntoFuture` without lifetimes: see `sync::proven`.
    pub fn renew_until<F: IntoFuture>(&self, event: F) -> RenewUntil<'_, Self, F::IntoFuture> {
        RenewUntil::new(self.claim(), event.into_future())
    }

    /// Returns whether the handler should stop: the runner is [shutting down](super::Running::shutdown), or the lease
    /// was revoked or has ended. It is also true once the handler has returned.
    ///
    /// During the grace of a shutdown the lease stays valid and [`renew`](Self::renew) succeeds, so the handler can
    /// save its progress and [give the job back](Self::give_back).
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{Lost, runner::Job};
    ///
    /// fn import(job: Job<Vec<String>>) -> Result<(), Lost> {
    ///     for row in job.item() {
    ///         if job.is_stopping() {
    ///             println!("checkpoint before {row}");
    ///             job.give_back();
    ///             break;
    ///         }
    ///         job.renew()?;
    ///     }
    ///     Ok(())
    /// }
    /// ```
    #[must_use]
    #[doc(alias = "is_cancelled")]
    pub fn is_stopping(&self) -> bool {
        self.claim().stop_signal().is_raised() || self.check().is_err() || self.claim().is_revoked()
    }

    /// Returns a future that is ready once the handler [should stop](Self::is_stopping). A thread can wait for it with
    /// [`Reply::wait_timeout`]. It does not renew the lease.
    ///
    /// # Cancel safety
    ///
    /// This is cancel safe.
    #[must_use = "await it, or call `wait`"]
    #[doc(alias = "cancelled")]
    pub fn stopping(&self) -> Reply<()>
    where
        T: Send + Sync + 'static,
        K: Send + Sync + 'static,
    {
        let job = self.clone();
        Reply::new(async move { job.claim().stop_signal().raised().await })
    }

    /// Makes the job go back to the queue when the handler returns, with `Ok` or `Err`, and counts no attempt. A panic
    /// or a hang still counts. This overrides a permanent error, and discards the [`on_finish`](Self::on_finish) callbacks.
    ///
    /// If the handler was [asked to stop](Self::is_stopping), the job keeps its place. Otherwise it goes behind the
    /// ready jobs, from the fourth time in a row after a delay of 10 ms that doubles up to 1 s.
    #[doc(alias("nack", "release", "requeue"))]
    pub fn give_back(&self) {
        self.claim().choose(&mut |choices| choices.gives_back = true);
    }

    /// Calls `publish` if this attempt is the one that finishes the job, after the handler has returned `Ok`. A slow
    /// attempt and its retry never both publish. Several callbacks run in the order of their registration.
    ///
    /// Keep `publish` short: it runs on the worker's thread or task, and is never cancelled. It cannot register
    /// further callbacks. If one of several panics and the job is retried, those before it have run and will run again.
    ///
    /// | Queue | `publish` runs | If it panics |
    /// |---|---|---|
    /// | in process | while the key is still reserved | the job is retried |
    /// | PostgreSQL | once the finish is committed; not if the process dies first | the job stays finished |
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::claims::Claims;
    /// use std::{sync::mpsc, time::Duration};
    ///
    /// let (squares, (results, received)) = (Claims::<u64, u64>::default(), mpsc::channel());
    /// squares.push(1, 12)?;
    /// let runner = squares.runner("squarer", Duration::from_secs(30)).until_empty();
    /// let running = runner.spawn_threads(move |job| {
    ///     let (square, results) = (job.item().checked_pow(2).ok_or("overflow")?, results.clone());
    ///     job.on_finish(move || _ = results.send(square));
    ///     Ok::<(), &str>(())
    /// })?;
    /// assert_eq!(received.recv()?, 144);
    /// # running.wait()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias = "finish_with")]
    pub fn on_finish(&self, publish: impl FnOnce() + Send + 'static) {
        let mut publish: Option<Publish> = Some(Box::new(publish));
        self.claim().choose(&mut |choices| choices.on_finish.extend(publish.take()));
    }

    /// Returns the fencing token if the lease is still valid, without renewing it.
    ///
    /// # Errors
    ///
    /// Returns [`Lost`] if the lease has ended.
    pub fn check(&self) -> Result<Token, Lost> {
        self.claim().check()
    }

    /// Returns the fencing token, which is larger than that of every earlier attempt at this key.
    #[must_use]
    pub fn token(&self) -> Token {
        self.claim().token()
    }

    /// Returns the value that the backend attached with [`Delivery::context`], if it has type `X`.
    #[must_use]
    pub fn context<X: Any>(&self) -> Option<&X> {
        self.0.context.as_deref()?.downcast_ref()
    }

    pub(super) fn claim(&self) -> &dyn AnyClaim {
        &*self.0.claim
    }
}

impl<T, K> Clone for Job<T, K> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T, K: fmt::Debug> fmt::Debug for Job<T, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Job")
            .field("key", self.key())
            .field("attempt", &self.attempt())
            .field("token", &self.token())
            .finish_non_exhaustive()
    }
}
