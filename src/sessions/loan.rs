//! A thread's turn with the value of a session.

use core::cell::Cell as Flag;

use super::outbox::Outbox;
use super::values::{Cell, Values};
use crate::engine::bound::Place;
use crate::sync::std_arc::Arc;

/// Exclusive access to a borrowed cell. Dropping the loan gives the cell back, also if a closure panics.
pub(super) struct Loan<'a, K: Send + 'static, V: Send + 'static> {
    outbox: &'a Arc<Outbox<K, V>>,
    terms: Terms<'a, K, V>,
}

/// All of a loan but the access to its value.
pub(super) struct Terms<'a, K, V> {
    pub(super) place: Place<K>,
    values: &'a Values<V>,
    cell: Cell<'a, V>,
    is_removed: Flag<bool>,
}

impl<K, V> Terms<'_, K, V> {
    /// Records that the borrower has just ended the lease, and so owns the cell. Its waiters need not wait for the closure.
    #[inline]
    pub(super) fn set_removed(&self) {
        self.is_removed.set(true);
        self.values.waiters().wake(self.cell.id, self.cell.state().end());
    }
}

impl<'a, K: Send + 'static, V: Send + 'static> Loan<'a, K, V> {
    /// Wraps a cell of the outbox's values.
    ///
    /// # Safety
    ///
    /// The calling thread has borrowed the cell for the lease in `place`, and has no other loan of it.
    #[inline(always)]
    pub(super) unsafe fn new(
        outbox: &'a Arc<Outbox<K, V>>,
        cell: Cell<'a, V>,
        place: Place<K>,
    ) -> Self {
        let terms = Terms { place, values: &outbox.values, cell, is_removed: Flag::new(false) };
        Self { outbox, terms }
    }

    /// Drops the loan. Unlike the drop glue, this is inlined if the session lives and nobody waits.
    #[inline(always)]
    pub(super) fn end(self) {
        let Terms { place, cell, .. } = self.terms;
        if !self.terms.is_removed.get() && cell.state().try_give_back(place.lease.token) {
            core::mem::forget(self);
        }
    }

    #[inline(always)]
    pub(super) fn terms(&self) -> &Terms<'a, K, V> {
        &self.terms
    }

    #[inline(always)]
    pub(super) fn value(&mut self) -> &mut Option<V> {
        self.split().0
    }

    #[inline(always)]
    pub(super) fn split(&mut self) -> (&mut Option<V>, &Terms<'a, K, V>) {
        // SAFETY: the cell is borrowed until the loan is dropped, and the result borrows the loan mutably.
        (unsafe { self.terms.cell.value() }, &self.terms)
    }
}

impl<K: Send + 'static, V: Send + 'static> Drop for Loan<'_, K, V> {
    #[inline(always)]
    fn drop(&mut self) {
        let Terms { place, values, cell, .. } = self.terms;
        if self.terms.is_removed.get() {
            // SAFETY: the borrower has ended the lease, so no other thread does anything with the cell.
            drop(unsafe { values.free(cell.id) });
            return;
        }
        let before = cell.state().give_back(place.lease.token);
        if before.has_ended() {
            // The session expired under the closure.
            self.outbox.publish_held_back(cell.id);
        } else {
            values.waiters().wake(cell.id, before);
        }
    }
}
