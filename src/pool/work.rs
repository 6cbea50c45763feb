//! The argument of a closure.

use core::fmt;
use core::time::Duration;

use super::state::{Phase, Shared};
use super::task::TaskRef;
use crate::id::Token;
use crate::leases::{Lost, Reply};
use crate::sync::std_arc::Arc;

/// The lease under which a closure runs. Clones refer to the same lease, so a helper thread can renew it.
///
/// # Example
///
/// ```
/// use leasehold::{Lost, Pool};
/// use std::time::Duration;
///
/// let pool = Pool::new(2, Duration::from_secs(30))?;
/// let import = pool.run(|work| {
///     for row in ["one", "two"] {
///         let token = work.renew()?; // A heartbeat before each step.
///         println!("writing {row} with token {token}");
///     }
///     Ok::<_, Lost>(2)
/// });
/// assert_eq!(import.wait()??, 2);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Work {
    pub(super) task: TaskRef,
    pub(super) pool: Arc<Shared>,
    pub(super) token: Token,
}

impl Work {
    /// Renews the lease for another term, and returns the fencing token. A closure that runs longer than the term calls
    /// this before each step.
    ///
    /// # Errors
    ///
    /// Returns [`Lost`] if the lease has expired, or the shutdown deadline has passed. Stop working: the caller has an
    /// error, and the key's next closure may be running.
    #[doc(alias = "heartbeat")]
    #[inline]
    pub fn renew(&self) -> Result<Token, Lost> {
        self.check_and_extend(Some(0))
    }

    /// Renews the lease for `limit` and another term, or until the next
    /// [`renew`](Self::renew). Call this before a single step that may take longer than the term.
    ///
    /// # Errors
    ///
    /// Returns [`Lost`] if the lease has expired, or the shutdown deadline has passed.
    #[inline]
    pub fn renew_for(&self, limit: Duration) -> Result<Token, Lost> {
        self.check_and_extend(Some(self.pool.clock.rate().ticks_floor(limit)))
    }

    /// Returns the fencing token if the lease is still valid, without renewing it.
    ///
    /// # Errors
    ///
    /// Returns [`Lost`] if the lease has ended.
    #[inline]
    pub fn check(&self) -> Result<Token, Lost> {
        self.check_and_extend(None)
    }

    /// Returns the fencing token, which is larger than that of every earlier closure with the same key.
    #[must_use]
    #[inline]
    pub fn token(&self) -> Token {
        self.token
    }

    /// Returns whether nobody will read the result: the caller has timed out or left, or the lease has ended.
    ///
    /// Once this has returned `true`, the closure can return a partial result: its caller gets an error instead. A clone
    /// that outlives the closure always returns `true`, which does not affect the result.
    #[must_use]
    #[inline]
    pub fn is_cancelled(&self) -> bool {
        self.task.is_cancelled(self.pool.clock.now())
    }

    /// Returns whether the closure should stop: the pool is [shutting down](super::Pool::shutdown), or the lease has
    /// ended. During the grace the lease stays valid, so the closure can save its progress and return a result.
    #[must_use]
    #[inline]
    pub fn is_stopping(&self) -> bool {
        let phase = self.pool.state.lock().phase;
        matches!(phase, Phase::ShuttingDown(_)) || self.check().is_err()
    }

    /// Returns a future that is ready once the closure [should stop](Self::is_stopping). It does not renew the lease.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Pool;
    /// use std::time::Duration;
    ///
    /// let pool = Pool::new(1, Duration::from_secs(30))?;
    /// let poller = pool.run(|work| {
    ///     while work.stopping().wait_timeout(Duration::from_secs(5)).is_none() && work.renew().is_ok() {
    ///         println!("polling");
    ///     }
    /// });
    /// pool.shutdown(Duration::from_secs(60)).wait();
    /// assert_eq!(poller.wait(), Ok(()));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use = "await it, or call `wait`"]
    #[inline]
    pub fn stopping(&self) -> Reply<()> {
        // In this order: a shutdown or an end that the check misses finds the signal.
        let signal = self.task.stop_signal();
        if self.is_stopping() {
            signal.raise();
        }
        Reply::new(async move { signal.raised().await })
    }

    #[inline]
    fn check_and_extend(&self, extension: Option<u64>) -> Result<Token, Lost> {
        let checked = self.task.check(self.pool.clock.now(), extension);
        checked.map_err(|cause| Lost::new(cause, Duration::ZERO, "pool".into(), self.token))?;
        Ok(self.token)
    }
}

impl fmt::Debug for Work {
    #[inline]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Work").field("token", &self.token()).finish_non_exhaustive()
    }
}
