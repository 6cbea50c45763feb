//! One session, as a closure sees it.

use core::cell::Cell;
use core::fmt;
use core::ops::{Deref, DerefMut};
use core::time::Duration;

use super::error::SessionError;
use super::shared::Shared;
use super::token::SessionToken;
use super::values::Loan;
use crate::engine::bound::Wanted;
use crate::engine::by_key::Known;
use crate::store::key::Key;
use crate::store::word::Cause;

/// Exclusive access to a session, for the closure of [`Sessions::with`](super::Sessions::with) or
/// [`list`](super::Sessions::list). It dereferences to the value; write `|mut session|` to change that.
///
/// No other caller can read, change or remove the value meanwhile. The session can still be renewed, and can expire: its
/// value is then delivered when the closure has returned.
pub struct Session<'a, K: Key, V: Send + 'static> {
    shared: &'a Shared<K, V>,
    lease: Known,
    /// The parts of a loan. The caller of the closure owns that, so leaking a `Session` leaks nothing.
    value: &'a mut Option<V>,
    is_removed: &'a Cell<bool>,
}

impl<'a, K: Key, V: Send + 'static> Session<'a, K, V> {
    #[inline]
    pub(super) fn new(
        shared: &'a Shared<K, V>,
        lease: Known,
        loan: &'a mut Loan<'_, K, V>,
    ) -> Self {
        Self { shared, lease, value: &mut loan.value, is_removed: &loan.is_removed }
    }

    /// Returns the session's token.
    #[must_use]
    pub fn token(&self) -> SessionToken {
        self.shared.token(self.lease)
    }

    /// Returns the time until the session expires: zero if it has, and [`Duration::MAX`] if it never will.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.shared.duration(self.shared.ticks_left(self.lease, Wanted::Any).unwrap_or(0))
    }

    /// Sets the deadline to `ttl` from now, as [`Sessions::renew`](super::Sessions::renew) does.
    ///
    /// # Errors
    ///
    /// [`SessionError::Expired`] if the session expired while the closure ran.
    pub fn renew(&self, ttl: Duration) -> Result<(), SessionError> {
        let renewed =
            self.shared.table.renew_bound(self.lease, Wanted::Any, self.shared.ticks(ttl));
        renewed.map_err(|_| SessionError::Expired)
    }

    /// Ends the session, and returns its value.
    ///
    /// # Errors
    ///
    /// [`SessionError::Expired`] if the session expired while the closure ran. The value is delivered as an expiry.
    pub fn remove(self) -> Result<V, SessionError> {
        self.end(Cause::Released)
    }

    #[inline]
    pub(super) fn end(self, cause: Cause) -> Result<V, SessionError> {
        let ended = || {
            self.is_removed.set(true);
            // Before the next waiter is woken, which needs the room.
            self.shared.capacity.release(1);
        };
        let is_ended = self.shared.table.end_bound(self.lease, cause, &ended);
        self.value.take_if(|_| is_ended).ok_or(SessionError::Expired)
    }
}

impl<K: Key, V: Send + 'static> Deref for Session<'_, K, V> {
    type Target = V;

    fn deref(&self) -> &V {
        self.value.as_ref().expect("only `end` takes the value")
    }
}

impl<K: Key, V: Send + 'static> DerefMut for Session<'_, K, V> {
    fn deref_mut(&mut self) -> &mut V {
        self.value.as_mut().expect("only `end` takes the value")
    }
}

impl<K: Key, V: fmt::Debug + Send + 'static> fmt::Debug for Session<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("token", &self.token()).field("value", &**self).finish()
    }
}
