//! The guard: a lease that is released when it is dropped.

use core::hash::BuildHasher;
use core::mem::ManuallyDrop;
use core::time::Duration;
use core::{fmt, ptr};

use crate::clock::{Clock, QuantaClock};
use crate::error::{Lost, RenewError};
use crate::id::{HolderId, Token};
use crate::key::Key;
use crate::key::hasher::DefaultHashBuilder;
use crate::table::engine::state::Engine;
use crate::table::grant::Grant;
use crate::table::store::handle::{Handle, Valid};

/// The state of a lease. Returned by [`LeaseGuard::status`].
///
/// # Example
///
/// ```
/// use leasehold::table::{HolderId, LeaseTable, Status};
/// use std::time::Duration;
///
/// let table: LeaseTable<u64> = LeaseTable::new();
/// let lease = table.try_acquire(&1, HolderId::mint(), Duration::from_secs(5))?;
/// let Status::Held { remaining } = lease.status() else { panic!() };
/// assert!(remaining <= Duration::from_secs(5));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The lease is valid.
    Held {
        /// The time until its deadline, rounded down.
        remaining: Duration,
    },
    /// The lease is valid, but is being revoked. Its holder should finish and release it.
    Closing {
        /// The time until its end, rounded down.
        remaining: Duration,
    },
    /// The lease has ended.
    Lost(Lost),
}

/// A lease that is released when it is dropped. It borrows its table or [`Resource`](crate::table::Resource).
///
/// If the guard is leaked ([`core::mem::forget`]), the lease expires at its deadline. Dropping an expired guard does
/// not affect the next holder's lease.
///
/// The guard is `Sync`, so threads can share it. But renew from the work itself: a heartbeat thread would keep the lease
/// of a hung worker.
///
/// The methods are lock-free and never block, with three exceptions:
///
/// - If a request [waits](crate::docs::holding#waiting-for-a-lease) for the resource, releasing or dropping the guard
///   takes the lock of the shard's queues, and wakes the next waiter.
/// - Ending a lease that is older than the table's first subscription takes a short lock too.
/// - Reporting the end to a subscription or a listener can
///   [spin behind a preempted thread](crate::docs::guide#what-is-lock-free).
///
/// # Example
///
/// ```
/// use leasehold::clock::ManualClock;
/// use leasehold::table::{HolderId, LeaseTable};
/// use std::time::Duration;
///
/// let clock = ManualClock::new();
/// let table = LeaseTable::<u64>::builder().clock(clock.clone()).build()?;
/// let term = Duration::from_secs(5);
/// let lease = table.try_acquire(&1, HolderId::mint(), term)?;
/// std::mem::forget(lease); // As if its holder had crashed.
/// clock.advance(term);
/// clock.advance_ticks(1);
/// assert!(table.try_acquire(&1, HolderId::mint(), term).is_ok());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "a lease that is dropped at once is released at once"]
pub struct LeaseGuard<'t, K: Key, S: BuildHasher = DefaultHashBuilder, C: Clock = QuantaClock> {
    engine: &'t Engine<K, S, C>,
    handle: Handle,
}

impl<'t, K: Key, S: BuildHasher, C: Clock> LeaseGuard<'t, K, S, C> {
    /// Makes the check by which `Leases` confirms a token, for a model.
    #[cfg(leasehold_loom)]
    #[doc(hidden)]
    pub fn is_unchanged(&self) -> bool {
        self.engine.is_unchanged(&self.handle)
    }

    #[inline]
    pub(crate) fn new(engine: &'t Engine<K, S, C>, handle: Handle) -> Self {
        Self { engine, handle }
    }
}

impl<'t, K: Key, S: BuildHasher, C: Clock> LeaseGuard<'t, K, S, C> {
    #[inline(always)]
    fn into_parts(self) -> (&'t Engine<K, S, C>, Handle) {
        let this = ManuallyDrop::new(self);
        // SAFETY: `this` is not used again, nor dropped, so the handle is taken out once.
        (this.engine, unsafe { ptr::read(&raw const this.handle) })
    }

    /// Converts the guard into a plain value, without releasing the lease.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::table::{HolderId, LeaseTable};
    /// use std::time::Duration;
    ///
    /// let table: LeaseTable<u64> = LeaseTable::new();
    /// let lease = table.try_acquire(&1, HolderId::mint(), Duration::from_secs(5))?;
    /// let grant = lease.into_grant();
    /// assert_eq!(table.check(grant), Ok(grant.token())); // It was not released.
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[inline]
    pub fn into_grant(self) -> Grant {
        let (engine, handle) = self.into_parts();
        Grant::new(engine.id, handle.id())
    }
}

impl<K: Key, S: BuildHasher, C: Clock> LeaseGuard<'_, K, S, C> {
    /// Returns the fencing token. Pass it to whatever the lease protects.
    #[inline]
    #[must_use]
    pub fn token(&self) -> Token {
        self.handle.token()
    }

    /// Returns the holder of the lease.
    #[inline]
    #[must_use]
    pub fn holder(&self) -> HolderId {
        self.handle.holder()
    }

    /// Returns a clone of the resource's key. Returns `None` if the lease ended so long ago that the table has evicted
    /// the resource.
    #[must_use]
    pub fn key(&self) -> Option<K> {
        self.engine.key_of(&self.handle)
    }

    /// Returns how long the lease stays valid, or zero if it has ended.
    ///
    /// The time is rounded down to whole ticks, so it is never an overestimate. Leave a margin when you schedule work
    /// by it.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::clock::ManualClock;
    /// use leasehold::table::{HolderId, LeaseTable};
    /// use std::time::Duration;
    ///
    /// let clock = ManualClock::new();
    /// let table = LeaseTable::<u64>::builder().clock(clock.clone()).build()?;
    /// let term = Duration::from_secs(5);
    /// let lease = table.try_acquire(&1, HolderId::mint(), term)?;
    /// clock.advance(Duration::from_secs(4));
    /// assert_eq!(lease.remaining(), Duration::from_secs(1));
    /// clock.advance(Duration::from_secs(4));
    /// assert_eq!(lease.remaining(), Duration::ZERO);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.engine.remaining(&self.handle)
    }

    /// Checks whether the lease is valid, and returns its token. A lease that was reported as lost stays lost, even if
    /// the clock steps back.
    ///
    /// The lease can expire right after the check, so pass the token to the protected resource.
    ///
    /// # Errors
    ///
    /// [`Lost`] says how the lease ended.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::clock::ManualClock;
    /// use leasehold::table::{HolderId, LeaseTable, Lost};
    /// use std::time::Duration;
    ///
    /// let clock = ManualClock::new();
    /// let table = LeaseTable::<u64>::builder().clock(clock.clone()).build()?;
    /// let term = Duration::from_secs(5);
    /// let lease = table.try_acquire(&1, HolderId::mint(), term)?;
    /// assert_eq!(lease.check(), Ok(lease.token()));
    /// clock.advance(term);
    /// assert_eq!(lease.check(), Err(Lost::Expired));
    /// clock.step_back(term);
    /// assert_eq!(lease.check(), Err(Lost::Expired)); // For good.
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[inline]
    pub fn check(&self) -> Result<Token, Lost> {
        self.engine.check(&self.handle).map(|_| self.handle.token())
    }

    /// Returns whether the lease is valid, for how long, and whether it is being revoked.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::table::{HolderId, LeaseTable, Lost, Revoke, Status};
    /// use std::time::Duration;
    ///
    /// let table: LeaseTable<u64> = LeaseTable::new();
    /// let lease = table.try_acquire(&1, HolderId::mint(), Duration::from_secs(5))?;
    /// assert!(matches!(lease.status(), Status::Held { .. }));
    /// table.revoke(&1, Revoke::After(Duration::from_secs(1)))?;
    /// assert!(matches!(lease.status(), Status::Closing { .. }));
    /// table.revoke(&1, Revoke::Now)?;
    /// assert_eq!(lease.status(), Status::Lost(Lost::Revoked));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn status(&self) -> Status {
        match self.engine.check(&self.handle) {
            Ok(Valid { remaining, closing }) => {
                let remaining = self.engine.duration(remaining);
                if closing { Status::Closing { remaining } } else { Status::Held { remaining } }
            }
            Err(lost) => Status::Lost(lost),
        }
    }

    /// Moves the deadline to `term` from now. The token stays the same. A renewal never shortens a lease: if more than
    /// `term` is left, the deadline does not change.
    ///
    /// Renew when a third of the term has passed. That leaves time for two more attempts.
    ///
    /// # Errors
    ///
    /// - [`RenewError::TermZero`], [`RenewError::TermTooLong`]: the term is not allowed. The lease did not change.
    /// - [`RenewError::Closing`]: the lease is being revoked. It is valid for a while, but cannot be renewed.
    /// - [`RenewError::Lost`]: the lease has ended. An expired lease cannot be renewed, even if no other holder has
    ///   requested the resource.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::clock::ManualClock;
    /// use leasehold::table::{HolderId, LeaseTable};
    /// use std::time::Duration;
    ///
    /// let clock = ManualClock::new();
    /// let table = LeaseTable::<u64>::builder().clock(clock.clone()).build()?;
    /// let term = Duration::from_secs(5);
    /// let lease = table.try_acquire(&1, HolderId::mint(), term)?;
    /// clock.advance(Duration::from_secs(4));
    /// lease.renew(term)?;
    /// assert_eq!(lease.remaining(), term);
    /// lease.renew(term / 2)?; // Nothing moves.
    /// assert_eq!(lease.remaining(), term);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[inline]
    pub fn renew(&self, term: Duration) -> Result<(), RenewError> {
        self.engine.renew(&self.handle, term)
    }

    /// Ends the lease now.
    ///
    /// This does not read the clock. `Ok` proves that no other holder was granted the resource since this lease was
    /// granted, even if its term has elapsed.
    ///
    /// # Errors
    ///
    /// [`Lost`] if the lease had ended before. Then nothing changes.
    // Always: only then does the handle stay in registers between a grant and its release.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn release(self) -> Result<(), Lost> {
        // Apart, so that there is no guard to be dropped, in memory, if anything panics.
        let (engine, handle) = self.into_parts();
        engine.release(&handle)
    }
}

impl<K: Key, S: BuildHasher, C: Clock> fmt::Debug for LeaseGuard<'_, K, S, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaseGuard")
            .field("token", &self.token())
            .field("holder", &self.holder())
            .field("status", &self.status())
            .finish_non_exhaustive()
    }
}

impl<K: Key, S: BuildHasher, C: Clock> Drop for LeaseGuard<'_, K, S, C> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn drop(&mut self) {
        // Lost already: then there is nothing to release.
        let _ = self.engine.release(&self.handle);
    }
}
