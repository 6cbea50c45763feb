//! The argument of a handler.

use core::any::Any;
use core::fmt;
use core::time::Duration;

use super::backend::Delivery;
use super::claim_cell::AnyClaim;
use crate::holder::Lost;
use crate::id::Token;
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

    /// Marks this attempt's failure as permanent, and returns `error` unchanged. If the handler then returns an error,
    /// the job is buried instead of retried.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::runner::Job;
    ///
    /// fn send(job: Job<String>) -> Result<(), &'static str> {
    ///     if !job.item().contains('@') {
    ///         return Err(job.permanent("not an email address"));
    ///     }
    ///     Ok(())
    /// }
    /// ```
    #[must_use = "return the error from the handler"]
    pub fn permanent<E>(&self, error: E) -> E {
        self.claim().mark_permanent();
        error
    }

    /// Renews the lease for another term, and returns the fencing token. A handler that runs longer than the term
    /// calls this before each step.
    ///
    /// # Errors
    ///
    /// Returns [`Lost`] if the lease has expired or was revoked, or the shutdown deadline has passed. Stop working:
    /// another worker may have the job.
    #[doc(alias = "heartbeat")]
    pub fn renew(&self) -> Result<Token, Lost> {
        self.claim().renew(None)
    }

    /// Renews the lease, and keeps renewing it in the background for up to `limit` or until the next
    /// [`renew`](Self::renew). Call this before a single step that may take longer than the term.
    ///
    /// # Errors
    ///
    /// Returns [`Lost`] if the lease has expired or was revoked, or the shutdown deadline has passed.
    pub fn renew_for(&self, limit: Duration) -> Result<Token, Lost> {
        self.claim().renew(Some(limit))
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
