//! Reports what happens to leases to recordings.
//!
//! A recording has leases marked as a reader of [`ends`](crate::Leases::ends) does. What happens to marked leases is
//! reported, and the others do nothing for this.

use core::time::Duration;

use crate::holder::common::error::Cause;
use crate::holder::common::role::Mode;
use crate::holder::state::holder::Tenure;
use crate::monitor::recording::log::{EXPIRED, RELEASED, Record, Seat, What};
use crate::store::key::Key;

impl<K: Key> Tenure<K> {
    /// Reports something to each recording, with a number that no other request has at the same time.
    fn record(&self, report: impl Fn(&dyn Record<K>, usize)) {
        let leases = &self.holder.leases;
        if !leases.flags.is_recorded() || self.is_provisional() {
            return;
        }
        let number = core::ptr::from_ref(&**self).addr();
        let logs = leases.recordings.logs(&leases.flags);
        logs.iter().for_each(|log| report(&**log, number));
    }

    /// Records that the request waits, or has its lease since the time that `from` returns. Default: now.
    fn record_begin(&self, what: What, from: impl Fn() -> Option<Duration>) {
        self.record(|log, number| {
            log.begin(number, what, (self.key.clone(), self.holder.name.to_shared()), from());
        });
        // It may have ended before this was recorded.
        if self.cause().is_some() {
            self.record_end();
        }
    }

    /// Records that the request waits.
    #[cold]
    pub(crate) fn record_wait(&self) {
        self.record_begin(What::Wait, || None);
    }

    /// Records the lease, if it is held.
    #[cold]
    pub(crate) fn record_grant(&self) {
        if self.held().is_some() && self.holder.leases.flags.is_recorded() {
            self.record_lease();
        }
    }

    /// Records the lease, also if it has ended.
    pub(crate) fn record_lease(&self) {
        if let Some(lease) = self.granted() {
            let rate = self.holder.leases.rate;
            let began = || self.began().map(|tick| rate.duration_floor(tick));
            let seat = match self.mode() {
                Mode::Plain => Seat::Plain,
                Mode::Permit { slot } => Seat::Permit(slot),
                Mode::Shared => Seat::Reader,
                Mode::Exclusive => Seat::Writer,
            };
            self.record_begin(What::Lease(lease.token(), seat), began);
        }
    }

    /// Records that the lease was renewed.
    #[cold]
    pub(crate) fn record_renewal(&self) {
        self.record(|log, number| log.renew(number));
    }

    /// Records how the request or its lease ended, if it has.
    #[cold]
    pub(crate) fn record_end(&self) {
        let Some(cause) = self.cause() else { return };
        let how = match cause {
            Cause::Released if self.granted().is_none() => "gave up",
            Cause::Released => RELEASED,
            Cause::Expired => EXPIRED,
            Cause::Revoked => "revoked",
            Cause::Taken => "taken over",
            Cause::Unreachable => "unreachable",
            Cause::HolderEnded => "holder ended",
            Cause::Gone => "gone",
        };
        self.record(|log, number| log.end(number, how));
    }
}
