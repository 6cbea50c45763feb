//! `Leases` and other keyed locks under criterion: `cargo bench --bench keyed`. The locks are those of `ratios`.

use std::time::Duration;

use bench_support::locks::Lock;
use bench_support::workload::{BenchKey, Mix};
use criterion::{Criterion, Throughput, criterion_group, criterion_main};

fn blocking(criterion: &mut Criterion) {
    for mix in [Mix::Hot, Mix::Once, Mix::Zipf] {
        for threads in [1, 2] {
            compare::<u64>(criterion, mix, threads);
            compare::<String>(criterion, mix, threads);
        }
    }
}

fn compare<K: BenchKey>(criterion: &mut Criterion, mix: Mix, threads: usize) {
    let mut group = criterion.benchmark_group(mix.name::<K>(threads));
    group.throughput(Throughput::Elements(threads as u64));
    for lock in Lock::OURS.into_iter().chain(Lock::PEERS) {
        let subject = lock.build::<K>(threads);
        group.bench_function(lock.name(), |bencher| {
            bencher.iter_custom(|operations| mix.time(&*subject, threads, operations));
        });
    }
    group.finish();
}

criterion_group! {
    name = benches;
    config = Criterion::default()
        .sample_size(20)
        .warm_up_time(Duration::from_millis(300))
        .measurement_time(Duration::from_secs(1));
    targets = blocking
}
criterion_main!(benches);
