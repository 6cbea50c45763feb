//! How a lease is renewed, checked and revoked.
//!
//! Before each step, the work renews its lease: it reads the deadline in the table, and writes a new one only if less
//! than a term is left.
//!
//! While the work makes a long call or waits for an event, another thread renews the lease, three times in a term.
//! There is one such thread for the process, and it runs no code of the user's that might delay it: see
//! [`renewals`](crate::holder::time::renewal_thread). If a table is swept by hand, [`LeaseTable::sweep`] does its work, and tests can move
//! the clock.
//!
//! [`LeaseTable::sweep`]: crate::table::LeaseTable::sweep

use core::time::Duration;

use super::Tenure;
use super::end_watch::waker;
use super::tenure_state::{HAS_CLEANUP, RENEWED_IN_BACKGROUND, REVOKED, cause_in};
use crate::error::Lost as TableLost;
use crate::error::RenewError;
use crate::holder::error::{Cause, Lost};
use crate::id::Token;
use crate::store::key::Key;
use crate::sync::atomic::Ordering;
use crate::sync::std_atomic::AtomicBool;

impl<K: Key> Tenure<K> {
    /// Renews the lease for the next step of the work, and ends the renewals in the background.
    #[inline]
    pub(crate) fn renew(&self) -> Result<Token, Lost> {
        if let Some(lease) = self.plainly_held() {
            if self.holder.table().renewable_for(lease) >= self.holder.terms.enough {
                return Ok(lease.token());
            }
        }
        self.renew_slow()
    }

    /// Ends the renewals in the background, if there are any, and moves the deadline if it is too near.
    #[cold]
    #[inline(never)]
    fn renew_slow(&self) -> Result<Token, Lost> {
        if self.state() & RENEWED_IN_BACKGROUND != 0 {
            self.set_renewed_until(0);
        }
        self.extend()
    }

    /// Moves the deadline, if needed, so that the lease is valid for a term at least.
    pub(crate) fn extend(&self) -> Result<Token, Lost> {
        if let Some(cause) = cause_in(self.state()) {
            return Err(self.lost(cause, Duration::ZERO));
        }
        let (lease, terms) = (self.lease(), &self.holder.terms);
        if self.holder.table().renewable_for(lease) >= terms.enough {
            return Ok(lease.token());
        }
        match self.renew_in_table(terms.granted) {
            Ok(()) => Ok(lease.token()),
            Err(RenewError::Closing { remaining }) => {
                self.note_revocation();
                Err(self.lost(Cause::Revoked, remaining))
            }
            Err(RenewError::Lost(lost)) => Err(self.end_as(lost)),
            Err(RenewError::TermZero | RenewError::TermTooLong { .. }) => {
                unreachable!("the lease was granted for this term")
            }
        }
    }

    /// Returns the token if the lease is valid.
    #[inline]
    pub(crate) fn check(&self) -> Result<Token, Lost> {
        if let Some(lease) = self.held() {
            if self.holder.table().valid_for(lease) > self.holder.terms.margin {
                return Ok(lease.token());
            }
        }
        self.left().map(|_| self.lease().token())
    }

    /// Returns for how many ticks the lease is valid for its holder. If it is over, this records the end.
    pub(crate) fn left(&self) -> Result<u64, Lost> {
        if let Some(cause) = cause_in(self.state()) {
            return Err(self.lost(cause, Duration::ZERO));
        }
        let checked = self.holder.table().check(self.lease(), self.holder.terms.margin);
        let valid = checked.map_err(|lost| self.end_as(lost))?;
        if valid.closing {
            self.note_revocation();
        }
        Ok(valid.remaining)
    }

    /// Returns how long the lease is valid for its holder; zero if it is over.
    pub(crate) fn remaining(&self) -> Duration {
        self.left()
            .map_or(Duration::ZERO, |ticks| self.holder.table().base().rate().duration_floor(ticks))
    }

    /// Records the end of a lease that the table reports as lost, and returns the error for it.
    fn end_as(&self, lost: TableLost) -> Lost {
        let cause = self.holder.table().cause(self.lease(), lost);
        // If it was over before, the first cause stays.
        let _ = self.end(cause);
        self.lost(cause_in(self.state()).unwrap_or(cause), Duration::ZERO)
    }

    /// Returns the error for a lease that is over, or ends after `left`.
    #[cold]
    pub(crate) fn lost(&self, cause: Cause, left: Duration) -> Lost {
        Lost::new(cause, left, &self.holder.name, self.lease().token())
    }

    /// Records that the lease is being revoked, and wakes the futures that wait for its end or for an event.
    pub(crate) fn note_revocation(&self) {
        // Relaxed: all changes of the state have one order. So a future that does not find this has marked the state
        // before, and is woken.
        let state = self.state.fetch_or(REVOKED, Ordering::Relaxed);
        if state & REVOKED == 0 && state & HAS_CLEANUP != 0 {
            self.wake_watchers();
        }
    }

    /// Revokes this lease, and no later one on the resource. `false`: it is over.
    pub(crate) fn revoke(&self, grace: Duration) -> bool {
        let (table, terms, lease) = (self.holder.table(), &self.holder.terms, self.lease());
        // The table ends the lease later by the margin, so that the holder has all of the grace.
        let granted = grace.saturating_add(terms.margin_time);
        // Makes the lease long enough. If it is over or being revoked already, it stays as it is.
        self.keep_began();
        table.extend_for_grace(lease, granted, terms.margin);
        let is_revoked = table.revoke_own(lease, &self.key, granted);
        if is_revoked {
            #[cfg(feature = "tracing")]
            self.trace_revocation(grace);
            self.note_revocation();
            self.report_end();
        }
        is_revoked
    }

    /// Returns whether the lease is being revoked, or was.
    pub(crate) fn is_revoked(&self) -> bool {
        self.state() & REVOKED != 0
    }

    // ---- renewals in the background ------------------------------------------------------------

    /// Renews the lease in the background until `limit` has passed.
    pub(crate) fn renew_in_background(&self, limit: Duration) {
        let table = self.holder.table();
        let limit = table.base().rate().ticks_floor(limit);
        self.set_renewed_until(table.base().now().saturating_add(limit));
        self.schedule_renewal();
    }

    /// Limits the renewals in the background to one more, after which the lease is valid for another term. Does nothing
    /// if the wait for the event is over: by now the lease may be renewed for a long call.
    pub(crate) fn renew_once_more(&self, is_over: &AtomicBool) {
        let soon = self.holder.table().base().now().saturating_add(self.holder.terms.third);
        let mut extras = self.extras().lock();
        // Relaxed: it is set before the lock is taken for the renewals of a later call.
        if !is_over.load(Ordering::Relaxed) {
            extras.renewed_until = extras.renewed_until.min(soon.saturating_add(1));
        }
    }

    /// Sets the tick until which the lease is renewed in the background. 0 ends these renewals.
    fn set_renewed_until(&self, tick: u64) {
        let mut extras = self.extras().lock();
        extras.renewed_until = tick;
        // Relaxed, both: the lock has the tick, and the bit releases nothing else.
        if tick > 0 {
            self.state.fetch_or(RENEWED_IN_BACKGROUND, Ordering::Relaxed);
        } else {
            self.state.fetch_and(!RENEWED_IN_BACKGROUND, Ordering::Relaxed);
        }
    }

    /// Sets the timer for the next renewal in the background, a third of the term from now, unless there is one.
    fn schedule_renewal(&self) {
        let mut extras = self.extras().lock();
        if extras.renewal.timer().is_some_and(|renewal| !renewal.will_fire()) {
            extras.renewal.clear();
        }
        let Some(reserved) = extras.renewal.reserve(()) else { return };
        drop(extras);
        let table = self.holder.table();
        let renewal =
            table.base().renew_after(self.holder.terms.third, waker(self, Self::run_renewal));
        let mut extras = self.extras().lock();
        // It is not needed if the lease has ended.
        let unneeded = if self.mark_cleanup() {
            extras.renewal.keep(reserved, renewal)
        } else {
            Some(renewal)
        };
        drop(extras);
        if let Some(renewal) = unneeded {
            table.base().cancel_renewal(renewal);
        }
    }

    /// Renews the lease when the timer fires, if that is still wanted. This wakes no future, as that runs code of the
    /// user's, which could keep this thread from renewing other leases. The sweeper does that.
    fn run_renewal(&self) {
        let (table, terms) = (self.holder.table(), &self.holder.terms);
        let now = table.base().now();
        let mut extras = self.extras().lock();
        extras.renewal.clear();
        let is_wanted = extras.renewed_until > now && cause_in(self.state()).is_none();
        self.unmark_if_clean(&extras);
        drop(extras);
        if !is_wanted {
            return;
        }
        let lease = self.lease();
        if table.renewable_for(lease) >= terms.enough || self.renew_in_table(terms.granted).is_ok()
        {
            self.schedule_renewal();
        } else {
            self.schedule_check(now);
        }
    }
}
