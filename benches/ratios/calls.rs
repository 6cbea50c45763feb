//! Single calls on `Leases` and on `LeaseTable`, on one thread. All take turns with a read of the clock in the same rounds,
//! so that their times are comparable. So does a bare CAS, whose cost differs widely between CPUs.

use std::hint::black_box;
use std::sync::atomic::{AtomicU64, Ordering};

use bench_support::leases::{TERM, key};
use bench_support::stores::Store;
use leasehold::Holder;
use leasehold::table::LeaseTable;

use crate::cells::read_clock;
use crate::measure::{Figure, Pace, Side, rounds};
use crate::report::Report;

/// The number of keys that are used in turn. With a single lease, most renewals would fall into the same tick of the
/// clock as the one before, and store nothing.
const KEYS: usize = 256;

pub(crate) fn calls(report: &Report, pace: Pace) {
    // Each side has a store of its own, so that none finds the keys of another.
    let [recurring, new, check, renew] = [(); 4].map(|()| Holder::open());
    let [table_recurring, table_new, table_check, table_renew] =
        [(); 4].map(|()| LeaseTable::open());
    let mut held = hold_all(&renew);
    let guards = hold_all(&table_renew);
    let youngest = table_renew.grant(key(KEYS));

    let mut sides = vec![
        recurring_keys("calls_leases_recurring/clock", &recurring),
        new_keys("calls_leases_new/clock", &new),
        checks("calls_leases_check/clock", &check),
        // A `Lease` with more than a term left keeps its deadline. See `lasting.rs` for real heartbeats.
        on_each("calls_leases_renew/clock", |index| assert!(held[index].renew().is_ok())),
        recurring_keys("calls_table_recurring/clock", &table_recurring),
        new_keys("calls_table_new/clock", &table_new),
        checks("calls_table_check/clock", &table_check),
        on_each("calls_table_renew/clock", |index| assert!(guards[index].renew(TERM).is_ok())),
        uncontended_cas("calls_cas/clock"),
    ];
    if !sides.iter().any(|side| report.wants(side.name)) {
        return;
    }
    sides.push(Side::repeat("clock", read_clock()));
    let mut nanos = rounds(&mut sides, pace);
    let clock = nanos.pop().expect("it is the last side");

    assert_eq!(renew.leases().stats().renewals, 0, "no deadline has moved");
    let unrenewed = youngest.remaining();
    assert!(guards.iter().all(|lease| lease.remaining() > unrenewed), "each deadline has moved");
    for (side, nanos) in sides.iter().zip(&nanos) {
        report.times(side.name, Figure::scaled(nanos, &clock));
    }
}

/// Returns a side that passes the indices of the keys to `call` in turn.
fn on_each<'a>(name: &'static str, mut call: impl FnMut(usize) + 'a) -> Side<'a> {
    let mut index = 0;
    Side::repeat(name, move || {
        index = (index + 1) % KEYS;
        call(index);
    })
}

fn hold_all<S: Store<u64>>(store: &S) -> Vec<S::Held<'_>> {
    (0..KEYS).map(|index| store.grant(key(index))).collect()
}

fn recurring_keys<'a>(name: &'static str, store: &'a impl Store<u64>) -> Side<'a> {
    on_each(name, |index| store.release(store.grant(key(index))))
}

fn new_keys<'a>(name: &'static str, store: &'a impl Store<u64>) -> Side<'a> {
    let mut random = fastrand::Rng::with_seed(0);
    Side::repeat(name, move || store.release(store.grant(random.u64(..))))
}

fn checks<'a>(name: &'static str, store: &'a impl Store<u64>) -> Side<'a> {
    let held = hold_all(store);
    on_each(name, move |index| store.check(&held[index]))
}

/// Returns a side that increments a word with a CAS. No other thread uses the word, so it stays in the L1 cache.
fn uncontended_cas(name: &'static str) -> Side<'static> {
    let word = AtomicU64::new(0);
    let mut count = 0;
    Side::repeat(name, move || {
        let word = black_box(&word);
        // AcqRel: as in a grant. Relaxed on failure: it never fails.
        let swapped = word.compare_exchange(count, count + 1, Ordering::AcqRel, Ordering::Relaxed);
        assert!(swapped.is_ok());
        count += 1;
    })
}
