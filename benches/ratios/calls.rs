//! Single calls on `Leases` and on `LeaseTable`, on one thread, each beside a read of the clock.

use std::hint::black_box;

use bench_support::leases::{TERM, key};
use bench_support::stores::Store;
use leasehold::Holder;
use leasehold::table::LeaseTable;

use crate::cells::{pair, read_clock};
use crate::measure::Pace;
use crate::report::Report;

/// The number of keys that are used in turn. With a single lease, most renewals would fall into the same tick of the
/// clock as the one before, and store nothing.
const KEYS: usize = 256;

pub(crate) fn calls(report: &Report, pace: Pace) {
    cells::<Holder<u64>>(report, pace, "leases");
    cells::<LeaseTable<u64>>(report, pace, "table");
    renewal_that_only_checks(report, pace);
    renewal_in_table(report, pace);
}

/// Returns a function that cycles through the indices of the keys.
fn in_turn() -> impl FnMut() -> usize {
    let mut index = 0;
    move || {
        index = (index + 1) % KEYS;
        index
    }
}

fn hold_all<S: Store<u64>>(store: &S) -> Vec<S::Held<'_>> {
    (0..KEYS).map(|index| store.grant(key(index))).collect()
}

fn cells<S: Store<u64>>(report: &Report, pace: Pace, name: &str) {
    let cell = |call| format!("calls_{name}_{call}/clock");
    let store = S::open();
    let cycle = |key| store.release(black_box(store.grant(key)));
    let mut next = in_turn();
    pair(report, pace, &cell("recurring"), || cycle(key(next())), read_clock());

    let mut random = fastrand::Rng::with_seed(0);
    pair(report, pace, &cell("new"), || cycle(random.u64(..)), read_clock());

    let held = hold_all(&store);
    pair(report, pace, &cell("check"), || store.check(&held[next()]), read_clock());
}

/// A `Lease` with more than a term left keeps its deadline. See [`lasting`](crate::lasting) for real heartbeats.
fn renewal_that_only_checks(report: &Report, pace: Pace) {
    let holder = Holder::open();
    let mut held = hold_all(&holder);
    let mut next = in_turn();
    let renew = || assert!(held[next()].renew().is_ok());
    pair(report, pace, "calls_leases_renew/clock", renew, read_clock());
    assert_eq!(holder.leases().stats().renewals, 0, "no deadline has moved");
}

fn renewal_in_table(report: &Report, pace: Pace) {
    let name = "calls_table_renew/clock";
    if !report.wants(name) {
        return;
    }
    let table = LeaseTable::open();
    let held = hold_all(&table);
    let youngest = table.grant(key(KEYS));
    let mut next = in_turn();
    pair(report, pace, name, || assert!(held[next()].renew(TERM).is_ok()), read_clock());
    let unrenewed = youngest.remaining();
    assert!(held.iter().all(|lease| lease.remaining() > unrenewed), "each deadline has moved");
}
