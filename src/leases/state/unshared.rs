//! Leases on resources that nothing else can want, such as the items of a queue, which offers each of them to one
//! worker at a time.
//!
//! Such a lease excludes no other request, so it needs no place in the table where another request would find it. Its
//! state is a number in its own grant: its deadline, or how it ended. A grant searches for no key, and millions of
//! keys that never come again leave nothing behind.
//!
//! The caller sees to it that a resource is granted again only when [`excludes_for`](Keeper::excludes_for) has
//! returned 0 for the lease before. From then on that lease cannot be renewed.
#![cfg_attr(not(feature = "jobs"), allow(dead_code, reason = "the job queue uses the rest"))]

use core::time::Duration;

use super::grant::{Apart, Grant, Keeper, NotRenewed, UnsharedGrant};
use super::loss_alarm::{AlarmNumber, LossAlarms};
use crate::id::Token;
use crate::leases::common::deadline::{Deadline, Epoch, Until};
use crate::leases::common::error::Cause;
use crate::sync::std_arc::Arc;
use crate::table::store::handle::Valid;
use crate::timers::Timebase;

/// The keeper of leases that nothing else can want. They need no request, so there is no backend beside it.
pub(crate) struct Unshared {
    time: Arc<dyn Timebase>,
    epoch: Epoch,
    /// Why a lease has ended when its deadline has passed.
    expiry: Cause,
    pub(crate) alarms: Arc<LossAlarms>,
}

impl Unshared {
    pub(crate) fn new(time: Arc<dyn Timebase>, expiry: Cause) -> Arc<Self> {
        Arc::new(Self { epoch: Epoch(time.now()), time, expiry, alarms: LossAlarms::new() })
    }

    /// Grants a lease for `term` ticks from the tick `from` on.
    #[inline]
    pub(crate) fn grant(&self, token: Token, from: u64, term: u64) -> Grant {
        let deadline = Deadline::new(Until::at(self.epoch.time(from) + term));
        Grant::Apart(Apart::Unshared(UnsharedGrant { token, deadline, alarm: AlarmNumber::none() }))
    }

    /// Returns the deadline of a lease as a tick of the clock.
    #[inline]
    pub(super) fn deadline(&self, lease: &Grant) -> u64 {
        self.epoch.0.saturating_add(lease.unshared().load().time())
    }

    #[inline]
    fn now(&self) -> u64 {
        self.epoch.time(self.time.now())
    }

    fn cause(&self, lease: &Grant) -> Cause {
        if lease.unshared().load().time() == 0 { Cause::Released } else { self.expiry }
    }
}

impl Keeper for Unshared {
    fn peek(&self, lease: &Grant) -> Valid {
        lease.unshared().load().left_at(self.now())
    }

    fn excludes_for(&self, lease: &Grant) -> u64 {
        lease.unshared().excludes_for(self.now())
    }

    fn check(&self, lease: &Grant, ahead: u64) -> Result<Valid, Cause> {
        let now = self.now();
        let until = lease.unshared().check(now, ahead).ok_or_else(|| self.cause(lease))?;
        Ok(until.left_at(now + ahead))
    }

    fn renew(&self, lease: &Grant, term: u64, ahead: u64) -> Result<(), NotRenewed> {
        let now = self.now();
        match lease.unshared().renew(now, ahead, term) {
            None => Err(NotRenewed::Lost(self.cause(lease))),
            Some(until) if until.is_closing() => Err(NotRenewed::Revoked(
                self.time.rate().duration_floor(until.time() - now - ahead),
            )),
            Some(_) => Ok(()),
        }
    }

    fn set_term(&self, lease: &Grant, term: u64, ahead: u64) -> bool {
        lease.unshared().set(self.now(), ahead, term).is_some()
    }

    fn revoke(&self, lease: &Grant, grace: Duration, ahead: u64) -> bool {
        lease.unshared().revoke(self.now(), ahead, self.time.ticks_at_most(grace)).is_some()
    }

    fn release(&self, lease: &Grant) {
        lease.unshared().release();
    }
}
