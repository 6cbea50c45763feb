//! Checks and renewals of a held lease.
//!
//! Before each step, the work renews its lease: it reads the deadline, and writes a new one only if less than a term is
//! left. A check that finds the lease expired ends it.

use core::time::Duration;

use super::marks::{HAS_NOTES, REPORTS_END, cause_in};
use crate::holder::common::error::{Cause, Lost};
use crate::holder::state::grant::NotRenewed;
use crate::holder::state::holder::Tenure;
use crate::id::Token;
use crate::store::key::Key;
use crate::sync::atomic::Ordering;

impl<K: Key> Tenure<K> {
    /// Returns the token if the lease is valid.
    #[inline]
    pub(crate) fn check(&self) -> Result<Token, Lost> {
        if let Some(lease) = self.held() {
            if self.holder.keeper().valid_for(lease) > self.holder.terms.margin {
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
        let checked = self.holder.keeper().check(self.lease(), self.holder.terms.margin);
        let valid = checked.map_err(|cause| self.end_as(cause))?;
        if valid.closing {
            self.note_revocation();
        }
        Ok(valid.remaining)
    }

    /// Returns how long the lease is valid for its holder; zero if it is over.
    pub(crate) fn remaining(&self) -> Duration {
        self.left().map_or(Duration::ZERO, |ticks| self.holder.time().rate().duration_floor(ticks))
    }

    /// Renews the lease for the next step of the work, and ends the renewals in the background.
    #[inline]
    pub(crate) fn renew(&self) -> Result<Token, Lost> {
        if let Some(lease) = self.plainly_held() {
            if self.holder.keeper().renewable_for(lease) >= self.holder.terms.enough {
                return Ok(lease.token());
            }
        }
        self.renew_slow()
    }

    /// Ends the renewals in the background, if there are any, and moves the deadline if it is too near.
    #[cold]
    #[inline(never)]
    fn renew_slow(&self) -> Result<Token, Lost> {
        self.stop_renewing();
        self.extend()
    }

    /// Moves the deadline, if needed, so that the lease is valid for a term at least.
    pub(crate) fn extend(&self) -> Result<Token, Lost> {
        if let Some(cause) = cause_in(self.state()) {
            return Err(self.lost(cause, Duration::ZERO));
        }
        let lease = self.lease();
        if self.has_whole_term() {
            return Ok(lease.token());
        }
        match self.move_deadline() {
            Ok(()) => Ok(lease.token()),
            Err(NotRenewed::Revoked(remaining)) => {
                self.note_revocation();
                Err(self.lost(Cause::Revoked, remaining))
            }
            Err(NotRenewed::Lost(cause)) => Err(self.end_as(cause)),
        }
    }

    /// Returns whether the lease needs no renewal.
    pub(super) fn has_whole_term(&self) -> bool {
        let (lease, keeper) = (self.lease(), self.holder.keeper());
        let left = match keeper.renewable_for(lease) {
            // The lease may have moved to or within the table, which must not decide whether it is renewed.
            0 if lease.token_in_table().is_some() => {
                keeper.check(lease, 0).ok().filter(|it| !it.closing).map_or(0, |it| it.remaining)
            }
            left => left,
        };
        left >= self.holder.terms.enough
    }

    /// Moves the deadline to the granted term from now.
    pub(crate) fn move_deadline(&self) -> Result<(), NotRenewed> {
        self.keep_began();
        let terms = &self.holder.terms;
        self.holder.keeper().renew(self.lease(), terms.granted_ticks, terms.margin)?;
        if self.state() & REPORTS_END != 0 {
            self.record_renewal();
        }
        Ok(())
    }

    /// Saves the time of the grant. It is derived from the first deadline, so call this before the deadline changes.
    pub(crate) fn keep_began(&self) {
        // Relaxed, both: as in `began`.
        if self.notes().began.load(Ordering::Relaxed) == 0 {
            let began = self.began().map_or(0, |began| began + 1);
            self.use_notes().began.store(began, Ordering::Relaxed);
        }
    }

    /// Records the end of a lease that its keeper reports as lost, and returns the error for it.
    fn end_as(&self, cause: Cause) -> Lost {
        // If it was over before, the first cause stays.
        let _ = self.end(cause);
        self.lost(cause_in(self.state()).unwrap_or(cause), Duration::ZERO)
    }

    /// Returns the error for a lease that is over, or ends after `left`.
    #[cold]
    pub(crate) fn lost(&self, cause: Cause, left: Duration) -> Lost {
        Lost::new(cause, left, self.holder.name.to_shared(), self.lease().token())
    }

    /// Returns the tick at which the lease was granted. `None`: it was not granted, or is over.
    pub(crate) fn began(&self) -> Option<u64> {
        // Relaxed: a figure, on which nothing rests.
        if let Some(began) = self.notes().began.load(Ordering::Relaxed).checked_sub(1) {
            return Some(began);
        }
        let (lease, keeper) = (self.granted()?, self.holder.keeper());
        lease.as_remote().map(|remote| remote.began).or_else(|| {
            let remaining = match keeper.valid_for(lease) {
                0 => keeper.check(lease, 0).ok()?.remaining,
                remaining => remaining,
            };
            Some(
                (self.holder.time().now() + remaining)
                    .saturating_sub(self.holder.terms.granted_ticks),
            )
        })
    }

    /// Returns whether the deadline was moved, or was about to be.
    pub(super) fn was_renewed(&self) -> bool {
        // Relaxed: as in `began`.
        self.state() & HAS_NOTES != 0 && self.notes().began.load(Ordering::Relaxed) != 0
    }
}
