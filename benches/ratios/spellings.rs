//! Other forms of a fast call, each against the plain form: on one thread, with 16 free keys.

use std::hint::black_box;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use leasehold::table::LeaseTable;
use leasehold::{KeyedLock, KeyedRwLock};

use crate::leases::{TERM, holder};
use crate::measure::{Pace, Side, compare};
use crate::report::Report;

pub(crate) fn spellings(report: &mut Report, pace: Pace) {
    let mut cell = |name: &str, sides: [Side<'_>; 2]| {
        let name = format!("spelling_{name}");
        if report.wants(&name) {
            report.times(&name, compare(sides.into(), pace)[0].1);
        }
    };

    let lock = KeyedLock::<u64>::new();
    let plain = || side(|key| lock.lock(key).wait());
    cell("try_lock/lock", [side(|key| lock.try_lock(key).unwrap()), plain()]);
    cell("timeout/lock", [side(|key| lock.lock(key).timeout(TERM).wait().unwrap()), plain()]);
    cell("await_timeout/lock", [side(|key| ready(lock.lock(key).timeout(TERM)).unwrap()), plain()]);

    let lock = KeyedRwLock::<u64>::new();
    let plain = side(|key| lock.read(key).wait());
    cell("try_read/read", [side(|key| lock.try_read(key).unwrap()), plain]);

    let table = LeaseTable::<u64>::new();
    let acquire = |key| table.try_acquire(&key, holder(0), TERM).unwrap();
    let by_grant = side(|key| table.release(black_box(acquire(key).into_grant())).unwrap());
    cell("release_by_grant/guard", [by_grant, side(acquire)]);

    let guard = acquire(100);
    let grant = acquire(101).into_grant();
    let by_grant = side(|_| table.renew(black_box(grant), TERM).unwrap());
    cell("renew_by_grant/guard", [by_grant, side(|_| black_box(&guard).renew(TERM).unwrap())]);
    let by_grant = side(|_| table.check(black_box(grant)).unwrap());
    cell("check_by_grant/guard", [by_grant, side(|_| black_box(&guard).check().unwrap())]);
}

/// Makes a call for each key in turn, and drops its result.
fn side<'a, T>(call: impl Fn(u64) -> T + 'a) -> Side<'a> {
    let mut key = 0;
    Side::repeat("call", move || {
        key = (key + 1) % 16;
        drop(black_box(call(key)));
    })
}

#[inline(always)]
fn ready<F: Future>(request: F) -> F::Output {
    match pin!(request).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => unreachable!("the key is free"),
    }
}
