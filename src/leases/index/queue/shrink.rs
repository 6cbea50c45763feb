//! Frees the entries that a burst of waiters has left, and measures the queues.
//!
//! A stripe frees all entries with its last waiter. So this matters only for one whose queues never empty.

use super::{KEPT_WAITERS, NO_WAITER, Queues, Stage, Waiters, to_u32};
use crate::threads::wait_budget::WaitBudget;

impl Queues {
    /// Frees the unused entries behind the last waiter of each stripe. Skips a stripe that stays locked.
    #[inline]
    pub(crate) fn shrink(&self, budget: &WaitBudget) {
        for stripe in self.0.iter() {
            if let Some(mut stripe) = budget.wait_for_requests(|| stripe.try_lock()) {
                stripe.waiters.free_tail();
            }
        }
    }

    /// Returns about how much memory the queues use.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        let mut bytes = size_of_val(&**self.0);
        for stripe in self.0.iter() {
            let stripe = stripe.lock();
            let shelved = stripe.shelf.as_ref().map_or(0, |shelf| shelf.bytes());
            bytes += size_of_val(&*stripe.waiters.entries) + size_of_val(&*stripe.queues) + shelved;
        }
        bytes
    }
}

impl Waiters {
    /// Frees the entries behind the highest ticket, if most are unused. Tickets never change, so the others stay.
    #[inline]
    fn free_tail(&mut self) {
        let room = KEPT_WAITERS.max(4 * self.used as usize);
        if self.entries.len() <= room {
            return;
        }
        let last = self.entries.iter().rposition(|entry| entry.stage != Stage::Free);
        let len = last.map_or(0, |last| last + 1);
        // Nothing can go, and the next waiter gets a low ticket already.
        if len == self.entries.len() && (self.free as usize) < room {
            return;
        }
        // A free entry has no waker to drop.
        self.entries.truncate(len);
        self.entries.shrink_to_fit();

        // New waiters get the lowest tickets, so that the next call can free more.
        self.free = NO_WAITER;
        for (ticket, entry) in self.entries.iter_mut().enumerate().rev() {
            if entry.stage == Stage::Free {
                entry.next = self.free;
                self.free = to_u32(ticket);
            }
        }
    }
}
