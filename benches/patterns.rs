//! The cost of one operation of each pattern at two sizes. Fails if ten times the size makes it four times as slow.

use std::hint::black_box;
use std::process::ExitCode;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use leasehold::Leases;
use leasehold::clock::ManualClock;
use leasehold::reads::ReadLease;
use leasehold::registry::{Registration, Registry};
use leasehold::shards::Shards;
use leasehold::table::LeaseTable;

const TERM: Duration = Duration::from_secs(8);
const STEP: Duration = Duration::from_micros(100);

/// Returns leases, and a function that advances their clock.
fn leases() -> (Leases<u64>, impl Fn(Duration)) {
    let clock = ManualClock::new();
    let table =
        LeaseTable::builder().shards(1).clock(clock.clone()).sweep_by_hand().build().unwrap();
    (table.clone().into(), move |time| {
        clock.advance(time);
        while table.sweep(1_000).unwrap().more {}
    })
}

fn register(registry: &Registry<u64, u32>, key: u32) -> Registration<u64, u32> {
    registry.provider("node", TERM).register(u64::from(key), key).wait().unwrap()
}

fn mean<T>(count: u32, mut operation: impl FnMut(u32) -> T) -> Duration {
    let start = Instant::now();
    (0..count).for_each(|number| drop(black_box(operation(number))));
    start.elapsed() / count
}

fn registering(size: u32) -> Duration {
    let registry = Registry::from(leases().0);
    let _held: Vec<_> = (0..size).map(|key| register(&registry, key)).collect();
    mean(1_000, |_| register(&registry, size))
}

fn set_after_watchers_left(size: u32) -> Duration {
    let registry = Registry::from(leases().0);
    let _last = (0..size).map(|_| registry.watch()).collect::<Vec<_>>().pop();
    let entry = register(&registry, 0);
    mean(1_000, |value| entry.set(value))
}

fn snapshot_after_entries_left(size: u32) -> Duration {
    let registry = Registry::from(leases().0);
    let _last = (0..size).map(|key| register(&registry, key)).collect::<Vec<_>>().pop();
    mean(1_000, |_| registry.entries())
}

fn expiring_in_turn(size: u32) -> Duration {
    let (leases, pass) = leases();
    let registry = Registry::from(leases);
    let held: Vec<_> =
        (0..size).inspect(|_| pass(STEP)).map(|key| register(&registry, key)).collect();
    pass(held[0].remaining() - STEP);
    let each = mean(size, |_| pass(STEP));
    assert!(held.iter().all(|entry| entry.check().is_err()));
    each
}

fn moving_a_shard(size: u32) -> Duration {
    let shards = Shards::with_leases(size.into(), leases().0).even();
    let [mut old, mut new] = ["old", "new"].map(|name| shards.member(name, TERM));
    let mut held: Vec<_> = old.iter().take(size as usize).collect();
    let start = Instant::now();
    assert!(new.recv_timeout(Duration::ZERO).is_err());
    held.retain_mut(|shard| shard.renew().is_ok());
    held.extend(new.iter().take(size as usize / 2));
    start.elapsed() / (size / 2)
}

fn serve_after_drains_left(size: u32) -> Duration {
    let (value, holder) = (ReadLease::new(), leases().0.holder("node", TERM));
    let former = holder.acquire(0).wait().unwrap();
    value.serve(&former, 0).unwrap();
    let reading = value.enter().unwrap();
    drop(former);
    let lease = holder.acquire(0).wait().unwrap();
    let mut drains: Vec<_> = (0..size).map(|_| Box::pin(value.drain(&lease))).collect();
    let mut cx = Context::from_waker(Waker::noop());
    assert!(drains.iter_mut().all(|drain| drain.as_mut().poll(&mut cx).is_pending()));
    drop((drains, reading));
    mean(1_000, |number| value.serve(&lease, number))
}

fn getting(size: u32) -> Duration {
    let registry = Registry::from(leases().0);
    let _held: Vec<_> = (0..size).map(|key| register(&registry, key)).collect();
    mean(size, |key| registry.get(&u64::from(key)).unwrap())
}

fn snapshot_per_entry(size: u32) -> Duration {
    let registry = Registry::from(leases().0);
    let _held: Vec<_> = (0..size).map(|key| register(&registry, key)).collect();
    mean(10, |_| registry.entries()) / size
}

fn reading(count: u32) -> Duration {
    let lease = leases().0.holder("node", TERM).acquire(0).wait().unwrap();
    let value = ReadLease::new();
    value.serve(&lease, 7).unwrap();
    mean(count, |_| value.read(|number| *number).unwrap())
}

fn stats_per_lease(size: u32) -> Duration {
    let leases = leases().0;
    let holder = leases.holder("node", TERM);
    let _held: Vec<_> =
        (0..size.into()).map(|key: u64| holder.acquire(key).wait().unwrap()).collect();
    mean(10, |_| leases.stats()) / size
}

fn recorded_lease(size: u32) -> Duration {
    let leases = leases().0;
    let (holder, _recording) = (leases.holder("node", TERM), leases.record(size as usize));
    mean(size, |_| holder.acquire(0).wait().unwrap())
}

fn main() -> ExitCode {
    let is_smoke_test = std::env::args().any(|arg| arg == "--test");
    let sizes = if is_smoke_test { [10, 100] } else { [1_500, 15_000] };
    let mut scales = true;
    let mut measure = |name: &str, run: fn(u32) -> Duration| {
        let [small, large] = sizes.map(|size| (0..5).map(|_| run(size)).min().unwrap());
        println!("{name:36} {small:>10.1?} {large:>10.1?}");
        scales &= large < small * 4;
    };
    println!("{:36} {:>10} {:>10}", "n", sizes[0], sizes[1]);
    measure("register and remove, n entries", registering);
    measure("set, after n watchers left", set_after_watchers_left);
    measure("entries, after n entries left", snapshot_after_entries_left);
    measure("one of n entries expires", expiring_in_turn);
    measure("one of n shards moves", moving_a_shard);
    measure("serve, after n drains left", serve_after_drains_left);
    measure("get, n entries", getting);
    measure("entries, for each of n", snapshot_per_entry);
    measure("one of n reads", reading);
    measure("stats, for each of n leases", stats_per_lease);
    measure("a lease in a recording of n", recorded_lease);
    if scales || is_smoke_test { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
