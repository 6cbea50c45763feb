//! Frees the entries that a burst of waiters has left, and measures the queues.
//!
//! A stripe frees all entries with its last waiter. So this matters only for one whose queues never empty.

use super::Queues;
use crate::threads::wait_budget::WaitBudget;

impl Queues {
    /// Frees the unused entries behind the last waiter of each stripe. Skips a stripe that stays locked.
    #[inline]
    pub(crate) fn shrink(&self, budget: &WaitBudget) {
        for stripe in self.0.iter() {
            if let Some(mut stripe) = budget.wait_for_requests(|| stripe.try_lock()) {
                stripe.waiters.store.shrink();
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
            bytes += stripe.waiters.store.bytes() + size_of_val(&*stripe.queues) + shelved;
        }
        bytes
    }
}
