//! The values of the sessions, in slabs. A session's slot in the table has the id of its value.
//!
//! A closure must not block other keys, so it runs without a lock: its caller *borrows* the value by moving it out of the
//! slab, and moves it back afterwards. Other callers for that key wait. If the session expires meanwhile, the thread that
//! finds that leaves the expiry with the loan, and the borrower posts it. So the sweeper never waits for a closure.
//!
//! A cell is freed under its stripe's lock, and only after the CAS that ends its lease. A thread that holds the lock and
//! still finds the lease in the table therefore knows that the cell is that lease's.

use core::cell::Cell;
use core::mem;

use crossbeam_utils::CachePadded;
use slab::Slab;

use super::outbox::{Expired, Outbox, discard};
use super::token::SessionToken;
use crate::id::HolderId;
use crate::store::hash::Hash;
use crate::sync::pin::Pinned;
use crate::sync::std_arc::Arc;
use crate::sync::thread::{self, Thread};
use crate::sync::wake::{WakeOnDrop, wake_all};
use crate::sync::{Lock, locals};

const STRIPES: u64 = if cfg!(any(leasehold_loom, leasehold_shuttle)) { 2 } else { 64 };

type PaddedStripe<K, V> = CachePadded<Lock<Stripe<K, V>>>;

pub(super) struct Values<K, V> {
    stripes: Box<[PaddedStripe<K, V>]>,
    pub(super) outbox: Arc<Outbox<K, V>>,
}

struct Stripe<K, V> {
    /// `None` while the value is lent.
    cells: Slab<Option<V>>,
    /// One for each closure that is running.
    loans: Vec<Lent<K>>,
}

struct Lent<K> {
    cell: usize,
    /// See [`this_thread`].
    borrower: usize,
    waiters: Vec<Thread>,
    expiry: Option<(K, SessionToken)>,
}

/// Returns a number that no other living thread has.
fn this_thread() -> usize {
    locals! {
        static MARK: u8 = 0;
    }
    MARK.with(|mark| core::ptr::from_ref(mark).addr())
}

impl<K, V> Stripe<K, V> {
    fn loan_of(&self, cell: usize) -> usize {
        self.loans.iter().position(|lent| lent.cell == cell).expect("an empty cell is lent")
    }
}

/// Why a value was not lent.
pub(super) enum NotLent {
    /// The lease may have ended.
    Changed,
    /// Another thread has it.
    Busy,
    /// The calling thread has it.
    Reentrant,
}

impl<K, V> Values<K, V> {
    pub(super) fn new() -> Self {
        let stripe = |_| Lock::new(Stripe { cells: Slab::new(), loans: Vec::new() }).into();
        Self { stripes: (0..STRIPES).map(stripe).collect(), outbox: Outbox::new() }
    }

    /// Returns the stripe and the cell of an id. Ids start at [`STRIPES`], above the holder of unbound leases.
    #[inline]
    fn place(&self, id: HolderId) -> (&Lock<Stripe<K, V>>, usize) {
        (&self.stripes[(id.get() % STRIPES) as usize], (id.get() / STRIPES - 1) as usize)
    }

    /// Stores a value, and returns its id.
    #[inline]
    pub(super) fn put(&self, hash: Hash, value: V) -> HolderId {
        let stripe = (hash.bits() >> 32) % STRIPES;
        let cell = self.stripes[stripe as usize].lock().cells.insert(Some(value));
        HolderId::from_bits((cell as u64 + 1) * STRIPES + stripe).expect("fewer than 2^45 sessions")
    }

    /// Takes back a value whose lease was never bound.
    pub(super) fn take_back(&self, id: HolderId) -> Option<V> {
        let (stripe, cell) = self.place(id);
        stripe.lock().cells.remove(cell)
    }

    /// Drops all values on the calling thread, and ends the stream of expiries.
    pub(super) fn close(&self) {
        let cells = self.stripes.iter().map(|stripe| mem::take(&mut stripe.lock().cells));
        let cells: Vec<_> = cells.collect();
        let mut mail = self.outbox.mail.lock();
        mail.is_closed = true;
        let (readers, unread) = (mail.wakers.take(), mail.take_unread());
        drop(mail);
        wake_all(readers);
        discard(unread);
        discard(cells.into_iter().flatten());
    }
}

impl<K: Send + 'static, V: Send + 'static> Values<K, V> {
    /// Lends a value if `is_current` still finds its lease. If the value is busy and `will_park` is set, the calling
    /// thread is unparked when the loan or the session ends.
    #[inline]
    pub(super) fn lend(
        &self,
        id: HolderId,
        is_current: impl FnOnce() -> bool,
        will_park: bool,
    ) -> Result<Loan<'_, K, V>, NotLent> {
        let (stripe, cell) = self.place(id);
        let borrower = this_thread();
        let mut stripe = stripe.lock();
        if !is_current() {
            return Err(NotLent::Changed);
        }
        if let value @ Some(_) = stripe.cells[cell].take() {
            stripe.loans.push(Lent { cell, borrower, waiters: Vec::new(), expiry: None });
            return Ok(Loan { values: self, id, value, is_removed: Cell::new(false) });
        }
        let at = stripe.loan_of(cell);
        if stripe.loans[at].borrower == borrower {
            return Err(NotLent::Reentrant);
        }
        stripe.loans[at].waiters.extend(will_park.then(thread::current));
        Err(NotLent::Busy)
    }

    /// Posts the value of a session that has expired, or leaves that to its borrower.
    pub(super) fn expire(&self, id: HolderId, key: K, token: SessionToken, pinned: &Pinned) {
        let (stripe, cell) = self.place(id);
        let mut stripe = stripe.lock();
        match stripe.cells.get_mut(cell).map(Option::take) {
            Some(Some(value)) => {
                stripe.cells.remove(cell);
                // Under the stripe's lock, so that nothing is posted after `close`.
                let posted = self.outbox.post(Expired { key, token, value });
                drop(stripe);
                for reader in self.outbox.finish(posted) {
                    pinned.wake_later(WakeOnDrop::new(reader));
                }
            }
            Some(None) => {
                let at = stripe.loan_of(cell);
                stripe.loans[at].expiry = Some((key, token));
                let waiters = mem::take(&mut stripe.loans[at].waiters);
                drop(stripe);
                waiters.iter().for_each(Thread::unpark);
            }
            // `close` has taken the value.
            None => {
                drop(stripe);
                discard([key]);
            }
        }
    }
}

/// A value that is out of its cell. Dropping the loan puts it back, also if a closure panics.
pub(super) struct Loan<'a, K: Send + 'static, V: Send + 'static> {
    values: &'a Values<K, V>,
    id: HolderId,
    pub(super) value: Option<V>,
    /// Set once the borrower has ended the lease, and so owns the value.
    pub(super) is_removed: Cell<bool>,
}

impl<K: Send + 'static, V: Send + 'static> Drop for Loan<'_, K, V> {
    #[inline]
    fn drop(&mut self) {
        let (stripe, cell) = self.values.place(self.id);
        let mut stripe = stripe.lock();
        let at = stripe.loan_of(cell);
        let Lent { waiters, expiry, .. } = stripe.loans.swap_remove(at);
        if self.is_removed.get() || expiry.is_some() {
            stripe.cells.remove(cell);
        } else {
            stripe.cells[cell] = self.value.take();
        }
        drop(stripe);
        waiters.iter().for_each(Thread::unpark);
        if let Some((key, token)) = expiry {
            let value = self.value.take().expect("only a removal takes the value");
            let outbox = &self.values.outbox;
            wake_all(outbox.finish(outbox.post(Expired { key, token, value })));
        }
    }
}
