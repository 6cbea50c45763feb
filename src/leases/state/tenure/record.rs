//! Reports what happens to leases to recordings.
//!
//! A recording has leases marked as a reader of [`ends`](crate::Leases::ends) does. What happens to marked leases is
//! reported, and the others do nothing for this.

use core::time::Duration;

use crate::key::Key;
use crate::leases::common::error::Cause;
use crate::leases::common::role::Mode;
use crate::leases::state::holder::Tenure;
use crate::monitor::recording::log::{EXPIRED, RELEASED, Record, Seat, What};

/// Reports something to each recording, with a number that no other request has at the same time.
fn emit<K: Key>(tenure: &Tenure<K>, report: &dyn Fn(&dyn Record<K>, usize)) {
    let leases = &tenure.holder.leases;
    if !leases.flags.is_recorded() || tenure.is_provisional() {
        return;
    }
    let number = core::ptr::from_ref(&**tenure).addr();
    for log in &leases.recordings.logs(&leases.flags) {
        report(&**log, number);
    }
}

/// Records that the request waits, or has its lease since the time that `from` returns. Default: now.
fn begin<K: Key>(tenure: &Tenure<K>, what: What, from: &dyn Fn() -> Option<Duration>) {
    emit(tenure, &|log, number| {
        log.begin(number, what, (tenure.key.clone(), tenure.holder.name.to_shared()), from());
    });
    // It may have ended before this was recorded.
    if tenure.cause().is_some() {
        end(tenure);
    }
}

/// Records that the request waits.
#[cold]
pub(crate) fn wait<K: Key>(tenure: &Tenure<K>) {
    begin(tenure, What::Wait, &|| None);
}

/// Records the lease, if it is held.
#[cold]
pub(crate) fn grant<K: Key>(tenure: &Tenure<K>) {
    if tenure.held().is_some() && tenure.holder.leases.flags.is_recorded() {
        lease(tenure);
    }
}

/// Records the lease, also if it has ended.
pub(crate) fn lease<K: Key>(tenure: &Tenure<K>) {
    if let Some(lease) = tenure.granted() {
        let rate = tenure.holder.leases.rate;
        let began = || tenure.began().map(|tick| rate.duration_floor(tick));
        let seat = match tenure.mode() {
            Mode::Plain => Seat::Plain,
            Mode::Permit { slot } => Seat::Permit(slot),
            Mode::Shared => Seat::Reader,
            Mode::Exclusive => Seat::Writer,
        };
        begin(tenure, What::Lease(lease.token(), seat), &began);
    }
}

/// Records that the lease was renewed.
#[cold]
pub(crate) fn renewal<K: Key>(tenure: &Tenure<K>) {
    emit(tenure, &|log, number| log.renew(number));
}

/// Records how the request or its lease ended, if it has.
#[cold]
pub(crate) fn end<K: Key>(tenure: &Tenure<K>) {
    let Some(cause) = tenure.cause() else { return };
    let how = match cause {
        Cause::Released if tenure.granted().is_none() => "gave up",
        Cause::Released => RELEASED,
        Cause::Expired => EXPIRED,
        Cause::Revoked => "revoked",
        Cause::Taken => "taken over",
        Cause::Unreachable => "unreachable",
        Cause::HolderEnded => "holder ended",
        Cause::Gone => "gone",
    };
    emit(tenure, &|log, number| log.end(number, how));
}
