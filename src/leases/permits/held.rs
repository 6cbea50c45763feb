//! Permits and shared leases: a [`Lease`] each, with a token type that fits only the right fence.

use core::fmt;
use core::future::Future;
use core::pin::pin;
use core::time::Duration;

use super::fenced::SlotToken;
use crate::fence::SharedToken;
use crate::id::Token;
use crate::key::Key;
use crate::leases::api::ended::Ended;
use crate::leases::api::lease::Lease;
use crate::leases::common::error::Lost;

/// One of a limited number of leases on a key. It expires a term after its last renewal, and is released on drop.
/// Created by [`Holder::permit`](crate::Holder::permit).
#[must_use = "a permit that is dropped at once is released at once"]
pub struct Permit<K: Key = String> {
    pub(super) lease: Lease<K>,
}

impl<K: Key> Permit<K> {
    /// Returns the slot: a number below the requested limit that no other valid permit of the key has.
    #[inline]
    #[must_use]
    pub fn slot(&self) -> usize {
        self.lease.tenure().lease().slot().into()
    }

    /// Returns the fencing token, for [`FencedSlots::write`](super::FencedSlots::write).
    #[inline]
    #[must_use]
    pub fn token(&self) -> SlotToken {
        SlotToken { slot: self.slot(), token: self.lease.token() }
    }
}

/// A reader's lease on a key. It expires a term after its own last renewal, and is released on drop.
/// Created by [`RwHolder::shared`](crate::RwHolder::shared).
#[must_use = "a lease that is dropped at once is released at once"]
pub struct SharedLease<K: Key = String> {
    pub(super) lease: Lease<K>,
    /// Comparable with the writers' tokens. Remotely, that of `lease` is not.
    pub(super) token: Token,
}

impl<K: Key> SharedLease<K> {
    /// Returns the fencing token, for [`Fenced::read_shared`](crate::Fenced::read_shared).
    #[inline]
    #[must_use]
    pub fn token(&self) -> SharedToken {
        SharedToken(self.token)
    }
}

macro_rules! lease_methods {
    ($name:ident, $token:ident) => {
        impl<K: Key> $name<K> {
            /// Renews for another term and returns the token, like [`Lease::renew`].
            ///
            /// # Errors
            ///
            /// [`Lost`] if it has ended or is being revoked.
            #[inline]
            pub fn renew(&mut self) -> Result<$token, Lost> {
                self.lease.renew().map(|_| self.token())
            }

            /// Keeps the lease during one long call, like [`Lease::renew_for`].
            ///
            /// # Errors
            ///
            /// [`Lost`] if it has ended or is being revoked.
            pub fn renew_for(&mut self, limit: Duration) -> Result<$token, Lost> {
                self.lease.renew_for(limit).map(|_| self.token())
            }

            /// Keeps the lease while waiting for an event, like [`Lease::renew_until`].
            ///
            /// # Errors
            ///
            /// [`Lost`] as soon as it ends or is revoked.
            ///
            /// # Cancel safety
            ///
            /// This is cancel safe if the event is.
            pub fn renew_until<F: Future>(
                &mut self,
                event: F,
            ) -> impl Future<Output = Result<F::Output, Lost>> {
                self.lease.renew_until(event)
            }

            /// Returns the token without renewing, like [`Lease::check`].
            ///
            /// # Errors
            ///
            /// [`Lost`] if it has ended.
            #[inline]
            pub fn check(&self) -> Result<$token, Lost> {
                self.lease.check().map(|_| self.token())
            }

            /// Runs the work and cancels it if the lease ends, like [`Lease::run`].
            ///
            /// # Errors
            ///
            /// [`Lost`] if the work was cancelled.
            ///
            /// # Cancel safety
            ///
            /// Dropping the future drops the work, but does not release the lease.
            pub async fn run<T>(
                &mut self,
                work: impl AsyncFnOnce(&mut Self) -> T,
            ) -> Result<T, Lost> {
                self.ended().unless_over(pin!(work(self))).await
            }

            /// Returns a future for the end, like [`Lease::ended`].
            pub fn ended(&self) -> Ended<K> {
                self.lease.ended()
            }

            /// Returns the key.
            #[must_use]
            pub fn key(&self) -> &K {
                self.lease.key()
            }

            /// Returns how long it stays valid without a renewal.
            #[must_use]
            pub fn remaining(&self) -> Duration {
                self.lease.remaining()
            }

            /// Returns the underlying lease, for [`Lease::watch`] or a backend's `guard`. For fencing, use
            /// [`token`](Self::token) rather than that lease's token.
            pub fn as_lease(&self) -> &Lease<K> {
                &self.lease
            }

            /// Releases it and reports whether it was valid to the end, like [`Lease::release`].
            ///
            /// # Errors
            ///
            /// [`Lost`] if it had already ended.
            pub fn release(self) -> Result<(), Lost> {
                self.lease.release()
            }
        }

        impl<K: Key> fmt::Debug for $name<K> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.lease.tenure().fmt_as(stringify!($name), f)
            }
        }
    };
}

lease_methods!(Permit, SlotToken);
lease_methods!(SharedLease, SharedToken);
