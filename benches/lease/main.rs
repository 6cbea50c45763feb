//! What a lease costs on this machine, beside the strongest peers: `cargo bench [-- FILTER]`.
//!
//! A side that begins with a capital letter is ours. `CONTRIBUTING.md` lists the groups and the baselines.

mod deadlines;

use std::env;
use std::hint::black_box;
use std::num::NonZero;
use std::thread::available_parallelism;
use std::time::Duration;

use bench_support::actors::Actors;
use bench_support::handover::{self, RELEASES};
use bench_support::heaps::Heaps;
use bench_support::held::Load;
use bench_support::leases::{self, TERM, key};
use bench_support::locks::Lock;
use bench_support::peers;
use bench_support::recurring::{Batch, Operation};
use bench_support::sessions::{self, Call, filled};
use bench_support::stores::{Dashmap, Maps, Store};
use bench_support::threads::{alone, together};
use bench_support::workload::BenchKey;
use criterion::measurement::WallTime;
use criterion::{
    AxisScale, BenchmarkGroup, BenchmarkId, Criterion, PlotConfiguration, SamplingMode, Throughput,
};
use leasehold::table::LeaseTable;
use leasehold::{Holder, Sessions};

type Group<'a> = BenchmarkGroup<'a, WallTime>;

fn main() {
    let criterion = &mut Criterion::default()
        .sample_size(20)
        .nresamples(10_000)
        .warm_up_time(Duration::from_millis(200))
        .measurement_time(Duration::from_millis(700))
        .configure_from_args();
    locks::<u64>(group(criterion, "grant_release"), FREE);
    locks::<String>(group(criterion, "grant_release_string"), FREE);
    check(group(criterion, "check"));
    deadlines::renew(group(criterion, "renew"), 100_000);
    deadlines::renew(group(criterion, "renew_cached"), 1_000);
    locks::<u64>(group(criterion, "contended_key"), CONTENDED);
    hand_over(group(criterion, "handover"));
    actor_message(group(criterion, "actor_message"));
    deadlines::expiry(group(criterion, "expiry"));
    session(group(criterion, "session_renew"), Call::Renew);
    session(group(criterion, "session_update"), Call::Touch);
    session(group(criterion, "session_replace"), Call::Replace);
    table::<u64>(group(criterion, "table"), Operation::GrantRelease, 65_536);
    table::<String>(group(criterion, "table_string"), Operation::GrantRelease, 65_536);
    table::<u64>(group(criterion, "table_takeover"), Operation::Takeover, 1_024);
    table::<u64>(group(criterion, "table_renew_by_key"), Operation::RenewByKey, 1_024);
    table::<u64>(group(criterion, "table_release_by_key"), Operation::GrantReleaseByKey, 1_024);
    held_keys(group(criterion, "held_keys"));
    threads(group(criterion, "threads"));
    criterion.final_summary();
}

fn group<'a>(criterion: &'a mut Criterion, name: &str) -> Group<'a> {
    let mut group = criterion.benchmark_group(name);
    // Short samples would mostly measure the start of threads, or caches that have gone cold.
    group.sampling_mode(SamplingMode::Flat);
    group
}

/// Adds a side. `start` runs only if the filter selects it, and returns a function that times so many operations.
fn side<T: FnMut(u64) -> Duration>(group: &mut Group<'_>, name: &str, start: impl Fn() -> T) {
    let mut time = None;
    group.bench_function(name, |bencher| bencher.iter_custom(time.get_or_insert_with(&start)));
}

/// Returns the time of `operations`, for a workload that can only run `size` of them at once.
fn in_batches(operations: u64, size: usize, mut batch: impl FnMut() -> Duration) -> Duration {
    // With `--profile-time`, criterion may ask for no operations.
    let batches = operations.div_ceil(size as u64).max(1);
    let total: Duration = (0..batches).map(|_| batch()).sum();
    total.mul_f64(operations as f64 / (batches * size as u64) as f64)
}

struct Locking {
    keys: usize,
    threads: usize,
    peers: [Lock; 2],
}

const FREE: Locking = Locking { keys: 256, threads: 1, peers: [Lock::Lockmap, Lock::Dashmap] };
const CONTENDED: Locking =
    Locking { keys: 1, threads: 2, peers: [Lock::Lockmap, Lock::LeakyDashmap] };

/// Each thread locks and unlocks the same keys in turn. Only `Leases` has a TTL and a fencing token.
fn locks<K: BenchKey>(mut group: Group<'_>, load: Locking) {
    let keys = &Vec::from_iter((0..load.keys).map(K::of));
    let ours = [("Leases", Lock::SharedHolder), ("KeyedLock", Lock::Plain)];
    let peers = load.peers.map(|peer| (peer.name(), peer));
    for (name, lock) in ours.into_iter().chain(peers) {
        side(&mut group, name, || {
            lock.assert_excludes(&keys[0]);
            let lock = lock.build(load.threads);
            move |operations| {
                let lock = &*lock;
                together(load.threads, operations, |thread| {
                    let mut in_turn = keys.iter().cycle();
                    move || lock.cycle(thread, in_turn.next().expect("a cycle has no end"))
                })
            }
        });
    }
}

/// Checks one of 256 held leases.
fn check(mut group: Group<'_>) {
    fn checks<S: Store<u64>>(group: &mut Group<'_>) {
        let store = S::open();
        let held = Vec::from_iter((0..256).map(|index| store.grant(key(index))));
        let mut in_turn = held.iter().cycle();
        let mut check = || store.check(black_box(in_turn.next().expect("a cycle has no end")));
        group.bench_function(S::NAME, |bencher| bencher.iter(&mut check));
    }
    checks::<Holder<u64>>(&mut group);
    checks::<Dashmap<u64>>(&mut group);
    checks::<Maps<u64>>(&mut group);
}

/// The median time from a release until the queued thread resumes.
fn hand_over(mut group: Group<'_>) {
    let rounds: [fn() -> Duration; 2] = [handover::of_lease, handover::of_mutex];
    for (name, median) in ["Leases", "parking_lot"].into_iter().zip(rounds) {
        let round = || median() * RELEASES as u32;
        side(&mut group, name, || |count| in_batches(count, RELEASES, round));
    }
}

/// Sends a message to one of 1,000 actors, which then waits again.
fn actor_message(mut group: Group<'_>) {
    let spawners = [Actors::with_leases, Actors::with_timeouts];
    for (name, spawn) in ["Leases", "tokio_timeout"].into_iter().zip(spawners) {
        let mut actors = None;
        group.bench_function(name, |bencher| {
            let actors = actors.get_or_insert_with(|| spawn(1_000, TERM));
            let mut send = || actors.send().expect("no actor loses its lease");
            bencher
                .iter_custom(|count| in_batches(count, Actors::MESSAGES, || alone(1, &mut send)));
        });
        if let Some(actors) = actors {
            actors.stop().expect("the actors wait between messages");
        }
    }
}

/// Makes a call on one of 100,000 sessions, each of which has been replaced many times.
fn session(mut group: Group<'_>, call: Call) {
    fn start(store: impl sessions::Store<u64>, call: Call) -> impl Fn(u64) -> Duration {
        // An unoptimised run only checks that the benchmark works.
        let turnovers = if cfg!(debug_assertions) { 0 } else { 32 };
        let time = filled(store, 100_000, turnovers, |number| key(number as usize));
        move |operations| time(call, 1, operations)
    }
    side(&mut group, "Sessions", || start(Sessions::new(), call));
    side(&mut group, "heaps", || start(Heaps::new(sessions::TTL), call));
    side(&mut group, "moka", || start(sessions::moka(sessions::TTL), call));
}

/// Runs an operation on one of `count` recurring keys, for which each side has room.
fn table<K: BenchKey>(mut group: Group<'_>, operation: Operation, count: usize) {
    fn add<K: BenchKey, L: leases::Leases<K>>(
        group: &mut Group<'_>,
        operation: Operation,
        count: usize,
    ) {
        side(group, L::NAME, || {
            let keys = K::first(count);
            let leases = L::filled(&keys);
            move |operations| {
                let batch = Batch { keys: &keys, threads: 1, seed: fastrand::u64(..), operations };
                batch.time(&leases, operation)
            }
        });
    }
    add::<K, LeaseTable<K>>(&mut group, operation, count);
    add::<K, peers::Dashmap<K>>(&mut group, operation, count);
    add::<K, peers::Scc<K>>(&mut group, operation, count);
    add::<K, peers::Papaya<K>>(&mut group, operation, count);
    add::<K, peers::Mutex64<K>>(&mut group, operation, count);
}

/// Sweeps the number of held keys, on one thread.
fn held_keys(mut group: Group<'_>) {
    group.plot_config(PlotConfiguration::default().summary_scale(AxisScale::Logarithmic));
    for count in [10, 100, 1_000, 10_000, 100_000, 1_000_000] {
        let load = Load { count, threads: 1, max_warm_up: WARM_UP };
        point::<Holder<u64>>(&mut group, count, load);
        point::<LeaseTable<u64>>(&mut group, count, load);
        point::<Dashmap<u64>>(&mut group, count, load);
        point::<Maps<u64>>(&mut group, count, load);
    }
}

/// Sweeps the number of threads, which share 10,000 held keys, up to `LEASEHOLD_THREADS` or the number of cores. The
/// time is that of one request by each thread, so perfect scaling is a level line.
fn threads(mut group: Group<'_>) {
    let most = match env::var("LEASEHOLD_THREADS") {
        Ok(text) => text.parse().expect("LEASEHOLD_THREADS must be a positive number"),
        Err(_) => available_parallelism().unwrap_or(NonZero::<usize>::MIN),
    };
    let powers = (0..).map(|power| 1 << power).take_while(|&threads| threads < most.get());
    for threads in powers.chain([most.get()]) {
        let load = Load { count: threads.max(10_000), threads, max_warm_up: WARM_UP };
        group.throughput(Throughput::Elements(threads as u64));
        point::<Holder<u64>>(&mut group, threads, load);
        point::<Dashmap<u64>>(&mut group, threads, load);
        point::<Maps<u64>>(&mut group, threads, load);
    }
}

/// The most requests before a point of a sweep is timed. A debug build only tests that it runs.
const WARM_UP: usize = if cfg!(debug_assertions) { 0 } else { 1_000_000 };

/// Adds a point to the line of a store. A request grants a new key, checks a held lease, and releases another.
fn point<S: Store<u64>>(group: &mut Group<'_>, x: usize, load: Load) {
    let store = S::open();
    let mut time = None;
    group.bench_function(BenchmarkId::new(S::NAME, x), |bencher| {
        bencher.iter_custom(time.get_or_insert_with(|| load.start(&store)));
    });
}
