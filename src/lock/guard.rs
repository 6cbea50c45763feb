//! The guards. Each wraps one kind of lease.

use core::convert::identity;
use core::fmt;
use core::task::{Context, Poll};
use core::time::Duration;

use super::inner::Inner;
use super::request::{Limits, Locked};
use super::time::Time;
use crate::id::Token;
use crate::key::Key;
use crate::key::sited::Sited;
use crate::leases::permits::{AcquireLock, SharedToken};
use crate::leases::{Acquire, AcquireError, Holder, LockLease};
use crate::sync::convoy::Backoff;
use crate::timers::OnTimeout;

/// The guard of one key. Other crates can neither name nor implement this.
pub trait Single: Send + Locked<Lock = Inner<<Self as Single>::Key>> {
    /// The user's key.
    type Key: Key;

    /// Returns the request for its lease.
    fn request(holder: &Holder<Sited<Self::Key>>, key: Sited<Self::Key>) -> Self::Pending;

    /// Like [`Locked::wait`]. If the fast path fails, `remaining` returns what is left of the timeout.
    fn wait_within(
        pending: Self::Pending,
        remaining: impl FnOnce(Duration) -> Duration,
    ) -> Result<Self, AcquireError>;
}

macro_rules! guard {
    ($(#[$doc:meta])* $name:ident, $token:ident = $wrap:expr, $method:ident -> $pending:ident) => {
        $(#[$doc])*
        ///
        /// Dropping it unlocks the key, also during a panic: there is no poisoning. It does not borrow the lock, and can
        /// move to another thread or be held across `.await`. If it is leaked, the key stays locked.
        #[must_use = "the key is unlocked as soon as the guard is dropped"]
        pub struct $name<K: Key = String>(LockLease<Sited<K>>);

        impl<K: Key> $name<K> {
            /// Returns the key.
            #[must_use]
            pub fn key(&self) -> &K {
                &self.0.key().key
            }

            /// Returns the [fencing token](crate::docs::guide#fencing), which is larger than those of all guards that
            /// released the key before this one acquired it.
            #[must_use]
            pub fn token(&self) -> $token {
                $wrap(self.0.token())
            }
        }

        impl<K: Key + fmt::Debug> fmt::Debug for $name<K> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let mut fields = f.debug_struct(stringify!($name));
                fields.field("key", self.key()).field("token", &self.token()).finish()
            }
        }

        impl<K: Key> Single for $name<K> {
            type Key = K;

            #[inline(always)]
            fn request(holder: &Holder<Sited<K>>, key: Sited<K>) -> Self::Pending {
                holder.$method(key)
            }

            #[inline(always)]
            fn wait_within(
                pending: Self::Pending,
                remaining: impl FnOnce(Duration) -> Duration,
            ) -> Result<Self, AcquireError> {
                pending.wait_for_lock(remaining).map(Self)
            }
        }

        // SAFETY: `Inner` is `Sync` for every key.
        unsafe impl<K: Key> Locked for $name<K> {
            type Lock = Inner<K>;
            type Pending = $pending<Sited<K>>;

            fn time(lock: &Inner<K>) -> &Time {
                &lock.time
            }

            #[inline(always)]
            fn limit(pending: &mut Self::Pending, limits: Limits) {
                pending.set_limits(limits.timeout, limits.max_waiters);
            }

            #[inline(always)]
            fn set_backoff(pending: &mut Self::Pending, backoff: Backoff) {
                pending.set_backoff(backoff);
            }

            #[inline(always)]
            fn withdrawal(pending: &Self::Pending) -> Option<OnTimeout> {
                pending.withdrawal()
            }

            #[inline(always)]
            fn wait(_: &Inner<K>, pending: Self::Pending) -> Result<Self, AcquireError> {
                Self::wait_within(pending, identity)
            }

            #[inline(always)]
            fn poll(
                _: &Inner<K>,
                pending: &mut Self::Pending,
                cx: &mut Context<'_>,
            ) -> Poll<Result<Self, AcquireError>> {
                pending.poll_for_lock(cx).map_ok(Self)
            }
        }
    };
}

guard! {
    /// Exclusive access to a key of a [`KeyedLock`](super::KeyedLock).
    Guard, Token = identity, acquire -> Acquire
}

guard! {
    /// Shared access to a key of a [`KeyedRwLock`](super::KeyedRwLock).
    ReadGuard, SharedToken = SharedToken, read_lock -> AcquireLock
}

guard! {
    /// Exclusive access to a key of a [`KeyedRwLock`](super::KeyedRwLock).
    WriteGuard, Token = identity, write_lock -> AcquireLock
}

impl<K: Key> WriteGuard<K> {
    /// Turns this into a read guard, without letting a writer in between. The readers at the head of the queue get the key
    /// too, and those behind a waiting writer keep waiting.
    ///
    /// The guard keeps its token, and [reports](crate::docs::lock#reports) keep its call site and its age.
    ///
    /// # Example
    ///
    /// ```
    /// let tables: leasehold::KeyedRwLock = leasehold::KeyedRwLock::new();
    /// let writer = tables.write("users").wait();
    /// let _reader = writer.downgrade();
    /// assert!(tables.try_read("users").is_some());
    /// assert!(tables.try_write("users").is_none());
    /// ```
    pub fn downgrade(self) -> ReadGuard<K> {
        self.0.downgrade();
        ReadGuard(self.0)
    }
}
