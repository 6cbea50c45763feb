//! Single operations on one thread: `cargo bench --bench lease`.
//!
//! `clock` and `floor` are the least that the operations can cost. The other maps of `ratios` are measured beside the
//! operations that they have, too.

mod floor;

use std::time::Duration;

use bench_support::leases::{Keys, Leases, TERM, holder, key};
use bench_support::peers::{Dashmap, Mutex64, Papaya, Scc};
use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, Criterion, criterion_group, criterion_main};
use leasehold::clock::{Clock, QuantaClock};
use leasehold::table::LeaseTable;

use floor::Floor;

/// Through a lease or a resolved resource, so that no key is looked up.
fn handles(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("handle");
    let clock = QuantaClock::default();
    group.bench_function("clock", |bencher| bencher.iter(|| clock.now()));
    let mut floor = Floor::default();
    group.bench_function("floor", |bencher| bencher.iter(|| floor.pass()));

    let table = LeaseTable::<u64>::new();
    let lease = table.try_acquire(&key(0), holder(0), TERM).expect("a new table");
    group.bench_function("check", |bencher| bencher.iter(|| lease.check()));
    group.bench_function("renew", |bencher| bencher.iter(|| lease.renew(TERM)));

    let resource = table.resource(&key(1)).expect("a new table");
    group.bench_function("grant_release_resource", |bencher| {
        bencher.iter(|| resource.try_acquire(holder(0), TERM).map(|lease| lease.token()));
    });
    group.finish();
}

/// By key, of a key that is held and of one that is free.
fn inspect(criterion: &mut Criterion) {
    let table = LeaseTable::<u64>::with_room(16);
    table.hold(16, holder(0));
    let mut keys = Keys::new(0..16, 0, 0);
    criterion.bench_function("inspect", |bencher| bencher.iter(|| table.inspect(&keys.draw())));
}

/// By key, with few keys and with many.
fn grant_release(criterion: &mut Criterion) {
    for keys in [16, 1_000_000] {
        let mut group = criterion.benchmark_group(format!("grant_release/{keys}"));
        grants::<LeaseTable<u64>>(&mut group, keys);
        grants::<Dashmap>(&mut group, keys);
        grants::<Scc>(&mut group, keys);
        grants::<Papaya>(&mut group, keys);
        grants::<Mutex64>(&mut group, keys);
        group.finish();
    }
}

fn grants<L: Leases>(group: &mut BenchmarkGroup<'_, WallTime>, keys: usize) {
    group.bench_function(L::NAME, |bencher| {
        let leases = L::with_room(keys);
        leases.fill(keys);
        let mut keys = Keys::new(0..keys, 0, 0);
        bencher.iter(|| leases.grant_and_release(keys.draw(), holder(0)));
    });
}

/// By key, with keys that another holder has.
fn refusal(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("refusal/16");
    refusals::<LeaseTable<u64>>(&mut group);
    refusals::<Dashmap>(&mut group);
    group.finish();
}

fn refusals<L: Leases>(group: &mut BenchmarkGroup<'_, WallTime>) {
    group.bench_function(L::NAME, |bencher| {
        let leases = L::with_room(16);
        leases.hold(16, holder(1));
        let mut keys = Keys::new(0..16, 0, 0);
        bencher.iter(|| leases.grant_and_release(keys.draw(), holder(0)));
    });
}

criterion_group! {
    name = benches;
    config = Criterion::default()
        .warm_up_time(Duration::from_secs(1))
        .measurement_time(Duration::from_secs(2));
    targets = handles, inspect, grant_release, refusal
}
criterion_main!(benches);
