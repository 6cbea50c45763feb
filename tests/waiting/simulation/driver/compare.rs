//! Compares a table with its model.

use super::super::model::Stand;
use super::{Simulation, micros};
use crate::support::ends::sweep_all;
use crate::support::table::{TERM_MAX, TICK, holder};

impl Simulation<'_> {
    /// Compares everything that can be read without changing it.
    pub(crate) fn compare(&mut self) {
        for key in 0..self.settings.keys {
            let info = self.table.inspect(&(key as u64));
            let lease = self.model.valid(key);
            let seen = info.map(|info| (info.holder, info.remaining, info.closing));
            let expected = lease.map(|lease| {
                let left = micros(lease.deadline - self.model.now);
                (Some(holder(lease.holder)), left, lease.stand == Stand::Closing)
            });
            assert_eq!(seen, expected, "resource {key}");
            if let (Some(info), Some(lease)) = (info, lease) {
                self.saw(key, lease.grant, info.token);
            }
            let waiters = self.table.waiters(&(key as u64));
            let queue = &self.model.resources[key].queue;
            let now = self.model.now;
            let expected = queue.iter().map(|wish| {
                (holder(wish.holder), micros(now.saturating_sub(wish.since)), micros(wish.ticks))
            });
            let seen = waiters.iter().map(|waiter| (waiter.holder, waiter.waited, waiter.term));
            assert!(seen.eq(expected), "resource {key}: {waiters:?}, not {queue:?}");
        }
        for waiting in &self.waiting {
            let expected = self.model.futures[waiting.number].wakes;
            assert_eq!(waiting.wakes(), expected, "wakes of future {}", waiting.number);
            for (count, so_far) in &waiting.earlier {
                assert_eq!(count.get(), *so_far, "a replaced waker was woken");
            }
        }
    }

    /// Compares the report of waiters.
    pub(super) fn report(&self) {
        let seen = self.table.waiting();
        let mut waited = 0;
        for (key, resource) in self.model.resources.iter().enumerate() {
            let found = seen.iter().find(|it| it.key == key as u64);
            let by = resource.lease.map(|lease| holder(lease.holder));
            let expected = (!resource.queue.is_empty()).then_some((by, resource.queue.len()));
            assert_eq!(found.map(|it| (it.holder, it.waiters.len())), expected, "{seen:?}");
            waited += usize::from(expected.is_some());
        }
        assert_eq!(seen.len(), waited, "{seen:?}");
    }

    /// Drops everything, and checks that nothing is left behind.
    pub(crate) fn finish(mut self) {
        let stats = self.table.stats();
        assert_eq!((stats.waits, stats.hand_overs), (self.model.waits, self.model.hand_overs));
        assert_eq!(stats.grants, self.model.grants + self.churned);
        // Leases and requests that are dropped now leave nothing behind.
        self.guards.clear();
        self.waiting.clear();
        for key in 0..self.settings.keys as u64 {
            assert!(self.table.waiters(&key).is_empty());
        }
        self.clock.set(self.latest);
        self.clock.advance(TERM_MAX + TICK);
        sweep_all(self.table, 2);
        assert!(self.table.is_empty() && self.table.waiting().is_empty());
    }
}
