//! Exclusive access to one value, without a lock that other keys need.
//!
//! A caller *borrows* a value: under the stripe's lock it moves the value out and leaves its ticket in the slot. It runs
//! the user's closure without a lock, and then moves the value back. Unlike a mutex guard, such a [`Loan`] can be
//! cancelled: [`Place::evict`] removes the slot, and the borrower finds out when it returns.
//!
//! A lease already excludes other writers, so loans collide only with readers and with late writers. A caller that finds
//! a value lent retries during a [`Spin`], and then queues. A returned value goes straight to the first queued thread, so
//! nobody starves. The spin lets the queue drain, so these hand-overs do not form a lasting convoy.
//!
//! A caller compares keys only while it neither has a loan nor is queued for one. Otherwise it finds its slot by ticket,
//! so a key that panics cannot strand a value.

use core::borrow::Borrow;
use core::num::NonZeroU64;
use core::time::Duration;

use crate::collections::split_table::SplitTable;
use crate::sync::convoy::{Backoff, Sleeper, Spin, record_turn, relax};
use crate::sync::{Lock, LockGuard, thread, time};

/// Identifies a loan within its stripe.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Ticket(NonZeroU64);

/// The loan that has outlasted a caller's [`Patience`].
pub(super) struct Busy(pub(super) Ticket);

/// How long a caller waits for each earlier loan, and what happens then.
#[derive(Clone, Copy)]
pub(super) enum Patience {
    /// Only this caller gives up.
    GiveUp(Duration),
    /// The loan counts as hung, so all callers give up until it ends.
    DeclareHung(Duration),
}

struct Slot<K, V> {
    key: K,
    /// `None` while the borrower has it.
    value: Option<V>,
    borrower: Option<Ticket>,
    /// Whether the key had a value, or was poisoned, when the last loan ended.
    is_listed: bool,
    is_poisoned: bool,
    is_hung: bool,
}

impl<K, V> Slot<K, V> {
    #[inline]
    fn lend(&mut self, ticket: Ticket) -> Attempt<V> {
        match *self.borrower.get_or_insert(ticket) {
            // It was free, or was handed over to this ticket.
            own if own == ticket => {
                Attempt::Lent { value: self.value.take(), is_poisoned: self.is_poisoned }
            }
            other if self.is_hung => Attempt::Hung(other),
            other => Attempt::Busy(other),
        }
    }
}

/// Returns a test for the slot that is lent to a ticket.
#[inline]
fn lent_to<K, V>(ticket: Ticket) -> impl Fn(&Slot<K, V>) -> bool {
    move |slot| slot.borrower == Some(ticket)
}

/// A parked thread.
struct Waiter {
    ticket: Ticket,
    /// The current loan of its key, which is not hung.
    behind: Ticket,
    thread: thread::Thread,
}

/// The values of some keys.
#[repr(C)]
pub(super) struct Stripe<K, V> {
    /// Twice their number. It comes first, as every call writes it and the lock, which should share a cache line.
    tickets: u64,
    slots: SplitTable<Slot<K, V>>,
    /// In arrival order, for all keys. There is at most one per thread.
    waiters: Vec<Waiter>,
    listed: usize,
}

impl<K, V> Default for Stripe<K, V> {
    fn default() -> Self {
        Self { tickets: 0, slots: SplitTable::default(), waiters: Vec::new(), listed: 0 }
    }
}

enum Attempt<V> {
    Lent { value: Option<V>, is_poisoned: bool },
    Absent,
    Busy(Ticket),
    Hung(Ticket),
}

impl<K, V> Stripe<K, V> {
    pub(super) fn len(&self) -> usize {
        self.listed
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &K> {
        self.slots.values().filter(|slot| slot.is_listed).map(|slot| &slot.key)
    }

    #[inline]
    fn ticket(&mut self) -> Ticket {
        self.tickets += 2;
        Ticket(NonZeroU64::MIN | self.tickets)
    }

    /// Marks a loan as hung, and wakes its waiters without the value.
    fn declare_hung(&mut self, hash: u64, loan: Ticket) {
        let (_, slot) = self.slots.find_mut(hash, lent_to(loan)).expect("the slot is lent");
        slot.is_hung = true;
        self.waiters.retain(|waiter| {
            if waiter.behind == loan {
                waiter.thread.unpark();
            }
            waiter.behind != loan
        });
    }
}

/// A key with its hash and its stripe.
pub(super) struct Place<'a, K, V, Q: ?Sized = K> {
    pub(super) stripe: &'a Lock<Stripe<K, V>>,
    pub(super) hash: u64,
    pub(super) key: &'a Q,
}

impl<'a, K: Eq + Clone, V> Place<'a, K, V> {
    /// Borrows the key's value. If there is none, an unlisted slot reserves the key.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn take_or_reserve(&self, patience: Patience) -> Result<Loan<'a, K, V>, Busy> {
        // In an unoptimised build, each `?` and each temporary is another copy of the value on the stack. So the work is
        // split into functions whose frames are not live at the same time.
        loop {
            match self.take(patience) {
                Ok(Some(loan)) => return Ok(loan),
                Ok(None) => {}
                Err(busy) => return Err(busy),
            }
            if let Some((hint, ticket)) = self.reserve() {
                return Ok(self.empty_loan(hint, ticket));
            }
        }
    }

    /// Adds a lent slot without a value, unless the key has a slot by now. Returns its hint and its borrower.
    #[inline(never)]
    fn reserve(&self) -> Option<(usize, Ticket)> {
        let key = self.key.clone();
        let mut locked = self.stripe.lock();
        if self.slot(&mut locked).is_some() {
            return None;
        }
        let ticket = locked.ticket();
        let slot = Slot {
            key,
            value: None,
            borrower: Some(ticket),
            is_listed: false,
            is_poisoned: false,
            is_hung: false,
        };
        Some((locked.slots.insert(self.hash, slot), ticket))
    }

    #[inline]
    fn empty_loan(&self, hint: usize, ticket: Ticket) -> Loan<'a, K, V> {
        let Self { stripe, hash, .. } = *self;
        Loan { value: None, is_poisoned: false, stripe, hash, hint, ticket: Some(ticket) }
    }
}

impl<'a, K: Borrow<Q>, V, Q: Eq + ?Sized> Place<'a, K, V, Q> {
    #[inline]
    fn slot<'s>(&self, locked: &'s mut Stripe<K, V>) -> Option<&'s mut Slot<K, V>> {
        Some(locked.slots.find_mut(self.hash, |slot| slot.key.borrow() == self.key)?.1)
    }

    pub(super) fn is_listed(&self) -> bool {
        self.slot(&mut self.stripe.lock()).is_some_and(|slot| slot.is_listed)
    }

    #[inline]
    fn lend(&self, locked: &mut Stripe<K, V>, ticket: Ticket) -> Attempt<V> {
        self.slot(locked).map_or(Attempt::Absent, |slot| slot.lend(ticket))
    }

    /// Borrows the key's value, or returns `None` if the key has no slot.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn take(&self, patience: Patience) -> Result<Option<Loan<'a, K, V>>, Busy> {
        let mut locked = self.stripe.lock();
        let ticket = locked.ticket();
        let has_key = |slot: &Slot<K, V>| slot.key.borrow() == self.key;
        let Some((hint, slot)) = locked.slots.find_mut(self.hash, has_key) else { return Ok(None) };
        let (value, is_poisoned);
        match slot.borrower {
            None => {
                slot.borrower = Some(ticket);
                value = slot.value.take();
                is_poisoned = slot.is_poisoned;
                drop(locked);
            }
            Some(other) if slot.is_hung => return Err(Busy(other)),
            Some(_) => {
                drop(locked);
                match self.contend(ticket, patience) {
                    Attempt::Lent { value: returned, is_poisoned: was_poisoned } => {
                        value = returned;
                        is_poisoned = was_poisoned;
                    }
                    Attempt::Absent => return Ok(None),
                    Attempt::Busy(other) | Attempt::Hung(other) => return Err(Busy(other)),
                }
            }
        }
        let Self { stripe, hash, .. } = *self;
        Ok(Some(Loan { value, is_poisoned, stripe, hash, hint, ticket: Some(ticket) }))
    }

    /// Retries without queueing for a moment, and then waits in the queue.
    #[cold]
    fn contend(&self, ticket: Ticket, patience: Patience) -> Attempt<V> {
        let (Patience::GiveUp(limit) | Patience::DeclareHung(limit)) = patience;
        let mut spin = Spin::new(Backoff::Always, Some(limit));
        while spin.pause(&|| Some(self.hash as u32)) {
            // The borrower needs the stripe's lock to return the value, so leave that free for most of the time.
            relax(4);
            match self.lend(&mut self.stripe.lock(), ticket) {
                Attempt::Busy(_) => {}
                done => return done,
            }
        }

        let queued_at = time::now();
        let _sleeper = spin.key().map(Sleeper::new);
        let attempt = self.wait(ticket, patience);
        if let Some(key) = spin.key() {
            // In a convoy, the stripe still has waiters. They may want other keys, but this is only a hint.
            let has_waiters = !self.stripe.lock().waiters.is_empty();
            record_turn(has_waiters.then_some(key), queued_at);
        }
        // The caller may be a task whose executor parks this thread too, and whose wake-up the wait has consumed.
        thread::current().unpark();
        attempt
    }

    #[cold]
    fn wait(&self, ticket: Ticket, patience: Patience) -> Attempt<V> {
        let (Patience::GiveUp(limit) | Patience::DeclareHung(limit)) = patience;
        // The loan that is in the way, and until when it may be.
        let mut awaited = None;
        loop {
            let now = time::now();
            let mut locked = self.stripe.lock();
            let queued = locked.waiters.iter().position(|waiter| waiter.ticket == ticket);
            let behind = match queued {
                Some(at) => locked.waiters[at].behind,
                None => {
                    let handed = locked.slots.find_mut(self.hash, lent_to(ticket));
                    let handed = handed.map(|(_, slot)| slot.lend(ticket));
                    match handed.unwrap_or_else(|| self.lend(&mut locked, ticket)) {
                        Attempt::Busy(other) => other,
                        done => return done,
                    }
                }
            };
            awaited.take_if(|(earlier, _)| *earlier != behind);
            let until = awaited.get_or_insert((behind, now.checked_add(limit))).1;
            if until.is_some_and(|until| until <= now) {
                locked.waiters.retain(|waiter| waiter.ticket != ticket);
                if let Patience::DeclareHung(_) = patience {
                    locked.declare_hung(self.hash, behind);
                }
                return Attempt::Busy(behind);
            }
            if queued.is_none() {
                locked.waiters.push(Waiter { ticket, behind, thread: thread::current() });
            }
            drop(locked);
            until.map_or_else(thread::park, time::park_until);
        }
    }

    /// Removes the key's slot if it is still lent to a hung loan. Returns the value, in case the borrower has not taken
    /// it yet.
    pub(super) fn evict(&self, hung: Ticket) -> Option<Option<V>> {
        let mut locked = self.stripe.lock();
        // A hung loan has no waiters to wake.
        let slot = locked.slots.take(self.hash, lent_to(hung))?;
        locked.listed -= usize::from(slot.is_listed);
        drop(locked);
        Some(slot.value)
    }
}

/// A value that is out of its slot. Dropping the loan returns it, with the current `is_poisoned`.
pub(super) struct Loan<'a, K, V> {
    pub(super) value: Option<V>,
    pub(super) is_poisoned: bool,
    stripe: &'a Lock<Stripe<K, V>>,
    hash: u64,
    /// Where the slot was first seen. It may have moved since, or have been replaced while the borrower waited.
    hint: usize,
    /// `None` once the value was returned.
    ticket: Option<Ticket>,
}

impl<K, V> Loan<'_, K, V> {
    /// Returns whether the slot was evicted.
    pub(super) fn is_cancelled(&self) -> bool {
        let Some(ticket) = self.ticket else { return true };
        self.stripe.lock().slots.find_again(self.hash, self.hint, lent_to(ticket)).is_none()
    }

    /// Returns the value to its slot. Returns `false`, and keeps the value, if the slot was evicted.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn give_back(&mut self) -> bool {
        let Some(ticket) = self.ticket.take() else { return false };
        let mut locked = self.stripe.lock();
        let Stripe { slots, waiters, listed, .. } = &mut *locked;
        let Some(slot) = slots.find_again(self.hash, self.hint, lent_to(ticket)) else {
            return false;
        };
        let is_listed = self.value.is_some() || self.is_poisoned;
        if is_listed != slot.is_listed {
            *listed = if is_listed { *listed + 1 } else { *listed - 1 };
        }
        slot.value = self.value.take();
        (slot.is_listed, slot.is_poisoned, slot.is_hung) = (is_listed, self.is_poisoned, false);
        if is_listed && waiters.is_empty() {
            slot.borrower = None;
        } else {
            end_loan(locked, self.hash, self.hint, ticket);
        }
        true
    }

    /// Keeps the drop so small that it is inlined, and vanishes after a [`give_back`](Self::give_back).
    #[inline(never)]
    fn give_back_in_drop(&mut self) {
        self.give_back();
    }
}

/// Lends a slot whose value was returned to the first waiter. If there is none, frees the slot, or removes it if it is unlisted.
#[inline(never)]
fn end_loan<K, V>(mut locked: LockGuard<'_, Stripe<K, V>>, hash: u64, hint: usize, ticket: Ticket) {
    let Stripe { slots, waiters, .. } = &mut *locked;
    let slot = slots.find_again(hash, hint, lent_to(ticket)).expect("the caller has found it");
    if let Some(first) = waiters.iter().position(|waiter| waiter.behind == ticket) {
        let next = waiters.remove(first);
        slot.borrower = Some(next.ticket);
        for waiter in waiters.iter_mut().filter(|waiter| waiter.behind == ticket) {
            waiter.behind = next.ticket;
        }
        drop(locked);
        next.thread.unpark();
    } else if slot.is_listed {
        slot.borrower = None;
    } else {
        let _removed = slots.take(hash, lent_to(ticket));
        drop(locked);
    }
}

impl<K, V> Drop for Loan<'_, K, V> {
    #[inline]
    fn drop(&mut self) {
        if self.ticket.is_some() {
            self.give_back_in_drop();
        }
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn a_loan_finds_its_slot_after_the_table_has_grown_and_shrunk() {
        let stripe = &Lock::new(Stripe::<u64, u64>::default());
        let keys = Vec::from_iter(0..2_000_u64);
        let borrow = |at: usize| {
            let hash = keys[at].wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let place = Place { stripe, hash, key: &keys[at] };
            place.take_or_reserve(Patience::GiveUp(Duration::ZERO)).ok().unwrap()
        };
        // All are lent at once, so most slots move while their loans are out.
        let mut loans = Vec::from_iter((0..keys.len()).map(borrow));
        // The others return no value, which removes their slots.
        loans.truncate(100);
        for (mut loan, key) in loans.into_iter().zip(&keys) {
            assert!(!loan.is_cancelled());
            loan.value = Some(*key);
            assert!(loan.give_back());
        }
        assert_eq!(stripe.lock().len(), 100);
        assert_eq!(stripe.lock().slots.values().count(), 100);
        assert!((0..100).all(|at| borrow(at).value == Some(keys[at])));
    }

    #[test]
    fn a_returned_value_goes_to_the_first_waiter_and_not_to_a_newcomer() {
        let stripe = &Lock::new(Stripe::<u8, u8>::default());
        let place = Place { stripe, hash: 0, key: &1 };
        let mut loan = place.take_or_reserve(Patience::GiveUp(Duration::ZERO)).ok().unwrap();
        loan.value = Some(7);
        let [first, second, newcomer] = [(); 3].map(|()| stripe.lock().ticket());
        let waiter =
            |ticket| Waiter { ticket, behind: loan.ticket.unwrap(), thread: thread::current() };
        stripe.lock().waiters.extend([first, second].map(waiter));
        drop(loan);
        let retry = |ticket| place.wait(ticket, Patience::GiveUp(Duration::ZERO));
        for other in [newcomer, second] {
            assert!(matches!(retry(other), Attempt::Busy(by) if by == first));
        }
        assert!(matches!(retry(first), Attempt::Lent { value: Some(7), .. }));
        assert!(stripe.lock().waiters.is_empty());
    }
}
