//! Renewals by a timer, three times per term, for [long calls and waits](super::idle) that have no distant deadline.
//!
//! The work marks its lease, and stores the limit in its [plan](crate::leases::common::renewal_plan). The timer fires on the
//! renewal thread, which runs no waker of the user's and drops no key. If the table is swept by hand, the sweeps do its work.

use super::storage::weak_callback;
use super::word::Interest;
use crate::key::Key;
use crate::leases::state::holder::Tenure;
use crate::sync::wake::waker_on_drop;
use crate::timers::Reading;

impl<K: Key> Tenure<K> {
    /// Renews the lease in the background until `limit` ticks have passed.
    #[inline(never)]
    pub(super) fn renew_in_background(&self, limit: u64) {
        let now = Reading::new(self.holder.time());
        self.plan().set_limit(now.tick.saturating_add(limit));
        self.state.add_interest(Interest::Idle);
        self.set_renewal_timer(now);
    }

    /// Sets the timer for a renewal within a third of the term.
    fn set_renewal_timer(&self, now: Reading) {
        let tick = now.tick.saturating_add(self.holder.terms.third);
        let on_timer = || weak_callback(self, Self::serve_timer);
        let time = &self.holder.leases.time;
        self.set_timer(&mut |locked| locked.renewal.set_renewal(time, now, tick, &on_timer));
    }

    fn serve_timer(self) {
        self.renew_if_wanted();
        // The lease may have been dropped meanwhile. Its key's `Drop` may block, so leave that to the sweeper.
        if let Some(last) = self.drop_unless_last() {
            let time = last.holder.leases.time.clone();
            time.wake_at(0, waker_on_drop(move || drop(last)));
        }
    }

    fn renew_if_wanted(&self) {
        let now = Reading::new(self.holder.time());
        let is_wanted = self.remove_locked(|locked| {
            locked.renewal.clear();
            // A request that this misses takes the lock later, and sets the timer again.
            let state = self.state();
            state.is_held() && state.is_idle() && self.plan().limit() > now.tick
        });
        if !is_wanted {
            return;
        }
        if self.has_whole_term() || self.move_deadline().is_ok() {
            self.set_renewal_timer(now);
        } else {
            // The lease is lost or revoked. The sweeper tells the watchers.
            self.schedule_check(now.tick);
        }
    }
}
