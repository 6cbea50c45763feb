//! Single calls on `Leases` and on `LeaseTable`, on one thread, each beside a read of the clock.

use std::hint::black_box;

use leasehold::Holder;
use leasehold::table::LeaseTable;

use crate::cells::{pair, read_clock};
use crate::leases::key;
use crate::measure::Pace;
use crate::report::Report;
use crate::stores::Store;

/// The number of keys that are used in turn. With a single lease, most renewals would fall into the same tick of the
/// clock as the one before, and store nothing.
const KEYS: usize = 256;

pub(crate) fn calls(report: &mut Report, pace: Pace) {
    cells::<Holder<u64>>(report, pace, "leases", |lease| lease.check().is_ok());
    cells::<LeaseTable<u64>>(report, pace, "table", |lease| lease.check().is_ok());
}

fn cells<S: Store<u64>>(
    report: &mut Report,
    pace: Pace,
    name: &str,
    check: impl Fn(&S::Held<'_>) -> bool,
) {
    let cell = |call| format!("calls_{name}_{call}/clock");
    let store = S::open();
    let cycle = |key| store.release(black_box(store.grant(key)));
    let mut index = 0;
    let mut next = || {
        index = (index + 1) % KEYS;
        index
    };
    pair(report, pace, &cell("recurring"), || cycle(key(next())), read_clock());

    let mut random = fastrand::Rng::with_seed(0);
    pair(report, pace, &cell("new"), || cycle(random.u64(..)), read_clock());

    let mut held = Vec::from_iter((0..KEYS).map(|index| store.grant(key(index))));
    pair(report, pace, &cell("renew"), || store.renew(&mut held[next()]), read_clock());
    pair(report, pace, &cell("check"), || assert!(check(&held[next()])), read_clock());
}
