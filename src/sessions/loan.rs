//! A thread's turn with the value of a session.

use core::cell::Cell as Flag;

use super::outbox::Outbox;
use super::values::Cell;
use crate::sync::std_arc::Arc;
use crate::table::engine::find::Known;

/// A cell that the calling thread has borrowed. It must become a [`Loan`] before any code that can panic runs.
///
/// It has no destructor, so that the fast paths can keep it in registers.
#[must_use]
pub(super) struct Borrowed<'a, V> {
    cell: Cell<'a, V>,
    lease: Known,
}

impl<'a, V> Borrowed<'a, V> {
    /// Borrows the cell of a lease, if it is idle and still belongs to that lease.
    #[inline(always)]
    pub(super) fn try_new(cell: Cell<'a, V>, lease: Known) -> Option<Self> {
        cell.state().try_borrow(lease.token).then_some(Self { cell, lease })
    }

    /// Wraps a cell that was offered as borrowed, or handed over.
    ///
    /// # Safety
    ///
    /// The cell is the lease's. The calling thread is its borrower, and has no loan of it.
    pub(super) unsafe fn new_unchecked(cell: Cell<'a, V>, lease: Known) -> Self {
        Self { cell, lease }
    }

    #[inline(always)]
    pub(super) fn has_value(&self) -> bool {
        // SAFETY: the cell is borrowed, and there is no loan that could have a reference to the value.
        unsafe { self.cell.value() }.is_some()
    }
}

/// Exclusive access to a borrowed cell. Dropping the loan gives the cell back, also if a closure panics.
pub(super) struct Loan<'a, K: Send + 'static, V: Send + 'static> {
    terms: Terms<'a, K, V>,
}

/// All of a loan but the access to its value.
pub(super) struct Terms<'a, K, V> {
    pub(super) lease: Known,
    outbox: &'a Arc<Outbox<K, V>>,
    cell: Cell<'a, V>,
    is_removed: Flag<bool>,
}

impl<K, V> Terms<'_, K, V> {
    /// Records that the borrower has just ended the lease, and so owns the cell. Its waiters need not wait for the closure.
    #[inline]
    pub(super) fn set_removed(&self) {
        self.is_removed.set(true);
        self.outbox.values.end(self.cell);
    }
}

impl<'a, K: Send + 'static, V: Send + 'static> Loan<'a, K, V> {
    /// Begins a turn with a cell of the outbox's values.
    #[inline(always)]
    pub(super) fn new(outbox: &'a Arc<Outbox<K, V>>, borrowed: Borrowed<'a, V>) -> Self {
        let Borrowed { cell, lease } = borrowed;
        Self { terms: Terms { lease, outbox, cell, is_removed: Flag::new(false) } }
    }

    /// Like [`new`](Self::new), for a borrower that has just ended the lease.
    #[inline(always)]
    pub(super) fn of_removed(outbox: &'a Arc<Outbox<K, V>>, borrowed: Borrowed<'a, V>) -> Self {
        let Borrowed { cell, lease } = borrowed;
        outbox.values.end(cell);
        Self { terms: Terms { lease, outbox, cell, is_removed: Flag::new(true) } }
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

    /// Ends a loan whose session has ended, or whose value another thread waits for.
    #[inline(never)]
    fn end_slow(&mut self) {
        let Terms { lease, outbox, cell, .. } = self.terms;
        if self.terms.is_removed.get() {
            // SAFETY: the borrower has ended the lease, so no other thread does anything with the cell.
            drop(unsafe { outbox.values.free(cell.id) });
            return;
        }
        if !outbox.values.waiters().pass_on(cell.id, cell.state(), lease.token) {
            // The session expired under the closure, and its expiry has waited for the value.
            outbox.publish_held_back(cell.id);
        }
    }
}

impl<K: Send + 'static, V: Send + 'static> Drop for Loan<'_, K, V> {
    #[inline(always)]
    fn drop(&mut self) {
        let Terms { lease, cell, .. } = self.terms;
        if self.terms.is_removed.get() || !cell.state().try_give_back(lease.token) {
            self.end_slow();
        }
    }
}
