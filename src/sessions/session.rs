//! One session, as a closure sees it.

use core::fmt;
use core::ops::{Deref, DerefMut};
use core::time::Duration;

use super::error::SessionError;
use super::loan::{Loan, Terms};
use super::shared::Shared;
use super::token::SessionToken;
use crate::key::Key;
use crate::table::engine::sessions::Wanted;
use crate::table::engine::sessions::fast_path::Place;
use crate::table::store::word::Cause;

/// Exclusive access to a session, for the closure of [`Sessions::with`](super::Sessions::with) or
/// [`list`](super::Sessions::list). It dereferences to the value; write `|mut session|` to change that.
///
/// No other caller can read, change or remove the value meanwhile. The session can still be renewed, and can expire: its
/// value is then delivered when the closure has returned.
pub struct Session<'a, K: Key, V: Send + 'static> {
    shared: &'a Shared<K, V>,
    /// The parts of a loan. The caller of the closure owns that, so leaking a `Session` leaks nothing.
    value: &'a mut Option<V>,
    terms: &'a Terms<'a, K, V>,
    /// The slot, if the fast path found it.
    place: Option<Place<'a, K>>,
}

impl<'a, K: Key, V: Send + 'static> Session<'a, K, V> {
    #[inline]
    pub(super) fn new(
        shared: &'a Shared<K, V>,
        loan: &'a mut Loan<'_, K, V>,
        place: Option<Place<'a, K>>,
    ) -> Self {
        let (value, terms) = loan.split();
        Self { shared, value, terms, place }
    }

    /// Returns the session's token.
    #[must_use]
    pub fn token(&self) -> SessionToken {
        self.shared.token(self.terms.lease.token)
    }

    /// Returns the time until the session expires: zero if it has, and [`Duration::MAX`] if it never will.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        let left = self.shared.table.ticks_left(self.terms.lease, Wanted::Session);
        self.shared.duration(left.unwrap_or(0))
    }

    /// Sets the deadline to `ttl` from now, as [`Sessions::renew`](super::Sessions::renew) does.
    ///
    /// # Errors
    ///
    /// [`SessionError::Expired`] if the session expired while the closure ran.
    #[inline]
    pub fn renew(&self, ttl: Duration) -> Result<(), SessionError> {
        let table = &self.shared.table;
        let ticks = self.shared.ticks(ttl);
        let lease = self.terms.lease;
        if self.place.as_ref().is_some_and(|it| table.extend_in_place(it, lease.token, ticks)) {
            return Ok(());
        }
        table.renew(lease, Wanted::Session, ticks).map_err(|_| SessionError::Expired)
    }

    /// Ends the session, and returns its value.
    ///
    /// # Errors
    ///
    /// [`SessionError::Expired`] if the session expired while the closure ran. The value is delivered as an expiry.
    pub fn remove(self) -> Result<V, SessionError> {
        let Self { shared, terms, .. } = self;
        let is_ended = shared.table.end(terms.lease, Cause::Released, &|| terms.set_removed());
        self.value.take_if(|_| is_ended).ok_or(SessionError::Expired)
    }
}

impl<K: Key, V: Send + 'static> Deref for Session<'_, K, V> {
    type Target = V;

    fn deref(&self) -> &V {
        self.value.as_ref().expect("only `remove` takes the value")
    }
}

impl<K: Key, V: Send + 'static> DerefMut for Session<'_, K, V> {
    fn deref_mut(&mut self) -> &mut V {
        self.value.as_mut().expect("only `remove` takes the value")
    }
}

impl<K: Key, V: fmt::Debug + Send + 'static> fmt::Debug for Session<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("token", &self.token()).field("value", &**self).finish()
    }
}
