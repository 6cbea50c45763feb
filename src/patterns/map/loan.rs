//! Exclusive access to one value, without a lock that other keys need.
//!
//! A caller *borrows* a value: under the stripe's lock it moves the value out and leaves its ticket in the slot. It runs
//! the user's closure without a lock, and then moves the value back. Unlike a mutex guard, such a [`Loan`] can be
//! cancelled: [`evict`] removes the slot, and the borrower finds out when it returns.
//!
//! A lease already excludes other writers, so loans collide only with readers and with late writers. A caller that finds
//! a value lent retries for [`SPIN`], and then queues. A returned value goes straight to the first queued thread, so
//! nobody starves. The spin outlasts a wake-up, so these hand-overs do not form a convoy.

use core::borrow::Borrow;
use core::hash::Hash;
use core::num::NonZeroU64;
use core::time::Duration;
use std::collections::HashMap;
use std::collections::hash_map::Entry;

use crate::store::hasher::DefaultHashBuilder;
use crate::sync::{Lock, thread, time};

/// Models have no time to spin in.
const SPIN: Duration =
    Duration::from_micros(if cfg!(any(leasehold_loom, leasehold_shuttle)) { 0 } else { 200 });
/// A stripe shrinks only if it has room for more entries than this.
const KEPT_CAPACITY: usize = 16;

/// Identifies a loan within its stripe.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Ticket(NonZeroU64);

/// The loan that has kept a value for too long.
pub(super) struct Overdue(pub(super) Ticket);

struct Slot<V> {
    /// `None` while the borrower has it.
    value: Option<V>,
    borrower: Option<Ticket>,
    /// Whether the key had a value, or was poisoned, when the last loan ended.
    is_listed: bool,
    is_poisoned: bool,
    /// A waiter has timed out on this loan, so others need not wait.
    is_overdue: bool,
}

/// A parked thread. Its key's slot is lent to another ticket, and is not overdue.
struct Waiter<K> {
    key: K,
    ticket: Ticket,
    thread: thread::Thread,
}

/// The values of some keys.
pub(super) struct Stripe<K, V> {
    slots: HashMap<K, Slot<V>, DefaultHashBuilder>,
    /// In arrival order, for all keys. There is at most one per thread.
    waiters: Vec<Waiter<K>>,
    tickets: u64,
    listed: usize,
}

impl<K, V> Default for Stripe<K, V> {
    fn default() -> Self {
        Self { slots: HashMap::default(), waiters: Vec::new(), tickets: 0, listed: 0 }
    }
}

enum Attempt<V> {
    Lent { value: Option<V>, is_poisoned: bool },
    Absent,
    Busy(Ticket),
    Overdue(Ticket),
}

impl<K: Hash + Eq + Clone, V> Stripe<K, V> {
    pub(super) fn len(&self) -> usize {
        self.listed
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &K> {
        self.slots.iter().filter(|(_, slot)| slot.is_listed).map(|(key, _)| key)
    }

    pub(super) fn contains<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.slots.get(key).is_some_and(|slot| slot.is_listed)
    }

    #[inline]
    fn ticket(&mut self) -> Ticket {
        self.tickets += 1;
        Ticket(NonZeroU64::MIN.saturating_add(self.tickets))
    }

    #[inline]
    fn lend<Q: Hash + Eq + ?Sized>(&mut self, key: &Q, ticket: Ticket) -> Attempt<V>
    where
        K: Borrow<Q>,
    {
        let Some(slot) = self.slots.get_mut(key) else { return Attempt::Absent };
        match *slot.borrower.get_or_insert(ticket) {
            // It was free, or was handed over to this ticket.
            own if own == ticket => {
                Attempt::Lent { value: slot.value.take(), is_poisoned: slot.is_poisoned }
            }
            other if slot.is_overdue => Attempt::Overdue(other),
            other => Attempt::Busy(other),
        }
    }

    /// Queues the calling thread for a slot that is lent, unless it is queued already.
    fn enqueue<Q: Hash + Eq + ?Sized>(&mut self, key: &Q, ticket: Ticket)
    where
        K: Borrow<Q>,
    {
        if self.waiters.iter().all(|waiter| waiter.ticket != ticket) {
            let key = self.slots.get_key_value(key).expect("the slot is lent").0.clone();
            self.waiters.push(Waiter { key, ticket, thread: thread::current() });
        }
    }

    /// Wakes all waiters of a key, without the value.
    fn dismiss<Q: Eq + ?Sized>(&mut self, key: &Q)
    where
        K: Borrow<Q>,
    {
        self.waiters.retain(|waiter| {
            let stays = waiter.key.borrow() != key;
            if !stays {
                waiter.thread.unpark();
            }
            stays
        });
    }

    /// Removes a slot. The caller drops the result after unlocking.
    fn remove<Q: Hash + Eq + ?Sized>(&mut self, key: &Q) -> Option<(K, Slot<V>)>
    where
        K: Borrow<Q>,
    {
        let removed = self.slots.remove_entry(key)?;
        self.listed -= usize::from(removed.1.is_listed);
        if self.slots.capacity() > KEPT_CAPACITY.max(8 * self.slots.len()) {
            self.slots.shrink_to(2 * self.slots.len());
        }
        Some(removed)
    }
}

/// A value that is out of its slot. Dropping the loan returns it, with the current `is_poisoned`.
pub(super) struct Loan<'a, K: Hash + Eq + Clone + Borrow<Q>, V, Q: Hash + Eq + ?Sized = K> {
    pub(super) value: Option<V>,
    pub(super) is_poisoned: bool,
    stripe: &'a Lock<Stripe<K, V>>,
    key: &'a Q,
    /// `None` once the value was returned.
    ticket: Option<Ticket>,
}

impl<'a, K: Hash + Eq + Clone, V> Loan<'a, K, V> {
    /// Borrows a key's value. If there is none, an unlisted slot reserves the key.
    #[inline]
    pub(super) fn take_or_reserve(
        stripe: &'a Lock<Stripe<K, V>>,
        key: &'a K,
        max_wait: Duration,
    ) -> Result<Self, Overdue> {
        loop {
            if let Some(loan) = Self::take(stripe, key, max_wait)? {
                return Ok(loan);
            }
            let owned = key.clone();
            let mut locked = stripe.lock();
            let ticket = Some(locked.ticket());
            if let Entry::Vacant(entry) = locked.slots.entry(owned) {
                let (is_listed, is_poisoned, is_overdue) = (false, false, false);
                entry.insert(Slot {
                    value: None,
                    borrower: ticket,
                    is_listed,
                    is_poisoned,
                    is_overdue,
                });
                return Ok(Self { value: None, is_poisoned, stripe, key, ticket });
            }
        }
    }
}

impl<'a, K: Hash + Eq + Clone + Borrow<Q>, V, Q: Hash + Eq + ?Sized> Loan<'a, K, V, Q> {
    /// Borrows a key's value, or returns `None` if the key has no slot. Waits up to `max_wait` for each earlier loan.
    #[inline]
    pub(super) fn take(
        stripe: &'a Lock<Stripe<K, V>>,
        key: &'a Q,
        max_wait: Duration,
    ) -> Result<Option<Self>, Overdue> {
        let mut locked = stripe.lock();
        let ticket = locked.ticket();
        let mut attempt = locked.lend(key, ticket);
        drop(locked);
        if let Attempt::Busy(_) = attempt {
            attempt = Self::wait(stripe, key, ticket, max_wait);
        }
        match attempt {
            Attempt::Lent { value, is_poisoned } => {
                Ok(Some(Self { value, is_poisoned, stripe, key, ticket: Some(ticket) }))
            }
            Attempt::Absent => Ok(None),
            Attempt::Busy(other) | Attempt::Overdue(other) => Err(Overdue(other)),
        }
    }

    #[cold]
    fn wait(stripe: &Lock<Stripe<K, V>>, key: &Q, ticket: Ticket, max: Duration) -> Attempt<V> {
        let spin_end = time::now() + SPIN;
        while time::now() < spin_end {
            std::thread::yield_now();
            match stripe.lock().lend(key, ticket) {
                Attempt::Busy(_) => {}
                done => return done,
            }
        }
        // The loan that is in the way, and until when it may be.
        let mut awaited = None;
        let attempt = loop {
            let now = time::now();
            let mut locked = stripe.lock();
            let other = match locked.lend(key, ticket) {
                Attempt::Busy(other) => other,
                done => break done,
            };
            awaited.take_if(|(earlier, _)| *earlier != other);
            let until = awaited.get_or_insert((other, now.checked_add(max))).1;
            if until.is_some_and(|until| until <= now) {
                locked.slots.get_mut(key).expect("the slot is lent").is_overdue = true;
                locked.dismiss(key);
                break Attempt::Overdue(other);
            }
            locked.enqueue(key, ticket);
            drop(locked);
            until.map_or_else(thread::park, time::park_until);
        };
        // The caller may be a task whose executor parks this thread too, and whose wake-up the wait has consumed.
        thread::current().unpark();
        attempt
    }

    /// Returns whether the slot was evicted.
    pub(super) fn is_cancelled(&self) -> bool {
        self.stripe.lock().slots.get(self.key).is_none_or(|slot| slot.borrower != self.ticket)
    }

    /// Returns the value to its slot. Returns `false`, and keeps the value, if the slot was evicted.
    #[inline]
    pub(super) fn give_back(&mut self) -> bool {
        let Some(ticket) = self.ticket.take() else { return false };
        let mut locked = self.stripe.lock();
        let Stripe { slots, waiters, listed, .. } = &mut *locked;
        let Some(slot) = slots.get_mut(self.key).filter(|slot| slot.borrower == Some(ticket))
        else {
            return false;
        };
        let is_listed = self.value.is_some() || self.is_poisoned;
        *listed = *listed + usize::from(is_listed) - usize::from(slot.is_listed);
        slot.value = self.value.take();
        (slot.borrower, slot.is_overdue) = (None, false);
        (slot.is_listed, slot.is_poisoned) = (is_listed, self.is_poisoned);
        if let Some(first) = waiters.iter().position(|waiter| waiter.key.borrow() == self.key) {
            let waiter = waiters.remove(first);
            slot.borrower = Some(waiter.ticket);
            drop(locked);
            waiter.thread.unpark();
        } else if !is_listed {
            let _removed = locked.remove(self.key);
            drop(locked);
        }
        true
    }
}

impl<K: Hash + Eq + Clone + Borrow<Q>, V, Q: Hash + Eq + ?Sized> Drop for Loan<'_, K, V, Q> {
    #[inline]
    fn drop(&mut self) {
        if self.ticket.is_some() {
            self.give_back();
        }
    }
}

/// Removes a key's slot if it is still lent to `ticket`. Returns the value, in case the borrower has not taken it yet.
pub(super) fn evict<K: Hash + Eq + Clone, V>(
    stripe: &Lock<Stripe<K, V>>,
    key: &K,
    ticket: Ticket,
) -> Option<Option<V>> {
    let mut locked = stripe.lock();
    locked.slots.get(key).filter(|slot| slot.borrower == Some(ticket))?;
    // An overdue slot has no waiters to wake.
    let removed = locked.remove(key);
    drop(locked);
    removed.map(|(_, slot)| slot.value)
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn a_returned_value_goes_to_the_first_waiter_and_not_to_a_newcomer() {
        let stripe = Lock::new(Stripe::<u8, u8>::default());
        let mut loan = Loan::take_or_reserve(&stripe, &1, Duration::ZERO).ok().unwrap();
        loan.value = Some(7);
        let [first, second, newcomer] = [(); 3].map(|()| stripe.lock().ticket());
        [first, second].into_iter().for_each(|ticket| stripe.lock().enqueue(&1, ticket));
        drop(loan);
        for other in [newcomer, second] {
            assert!(matches!(stripe.lock().lend(&1, other), Attempt::Busy(by) if by == first));
        }
        assert!(matches!(stripe.lock().lend(&1, first), Attempt::Lent { value: Some(7), .. }));
    }
}
