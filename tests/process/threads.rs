//! Every type works on every thread, and keeps nothing for threads that have ended.
#![cfg(all(target_os = "linux", not(leasehold_tiny)))]

use std::cell::RefCell;
use std::sync::{Arc, Barrier};
use std::thread;
use std::time::Duration;

use leasehold::reads::ReadLease;
use leasehold::table::{HolderId, LeaseTable};
use leasehold::{Ends, Flights, Holder, KeyedLock, KeyedRwLock, Leases, LockedMap, Sessions};

use super::rosters::resident_kib;
use crate::support::own_process;
use crate::support::schedules::{repeats, sized};

const TERM: Duration = Duration::from_secs(3600);

/// An instance of each type that keeps state per thread.
struct Instances {
    table: LeaseTable<u64>,
    leases: Leases<u64>,
    shared: Holder<u64>,
    lock: KeyedLock<u64>,
    rw_lock: KeyedRwLock<u64>,
    requests: LockedMap<u64, u64>,
    sessions: Sessions<u64, u64>,
    flights: Flights<u64, u64>,
    served: ReadLease<u64, u64>,
}

impl Instances {
    /// Also returns a receiver of the ends of `leases`, which keeps the last `capacity`.
    fn new(capacity: usize) -> (Arc<Self>, Ends<u64>) {
        let leases = Leases::default();
        let served = ReadLease::new();
        let lease = leases.holder("server", TERM).acquire(u64::MAX).wait().unwrap();
        served.serve(&lease, 7).unwrap();
        std::mem::forget(lease);
        let ends = leases.ends_bounded(capacity);
        let instances = Self {
            table: LeaseTable::new(),
            shared: leases.holder("shared", TERM),
            leases,
            lock: KeyedLock::new(),
            rw_lock: KeyedRwLock::new(),
            requests: LockedMap::new(),
            sessions: Sessions::new(),
            flights: Flights::with_term(TERM),
            served,
        };
        (Arc::new(instances), ends)
    }

    /// Makes a request of each kind, with a key that no other thread is using.
    fn use_all(&self, key: u64) {
        self.table.try_acquire(&key, HolderId::mint(), TERM).unwrap().release().unwrap();
        drop(self.leases.holder("own", TERM).acquire(key).if_free().wait().unwrap());
        drop(self.shared.acquire(key).if_free().wait().unwrap());
        drop(self.shared.permit(key, 2).wait().unwrap());
        drop(self.lock.try_lock(key).unwrap());
        drop(self.rw_lock.read(key).wait());
        *self.requests.lock(0).wait().get_or_insert(0) += 1;
        self.sessions.remove(&key, self.sessions.try_insert(key, 0, TERM).unwrap()).unwrap();
        let flight = self.flights.run(key, async |_| key).into_future();
        assert!(pollster::block_on(flight).is_ok());
        assert_eq!(self.served.read(|value| *value).unwrap().value, 7);
    }

    /// Asserts that `use_all` was called so often, and that the counters of all threads add up.
    fn assert_used(&self, calls: u64) {
        assert_eq!(*self.requests.lock(0).wait(), Some(calls));
        let stats = self.table.stats();
        assert_eq!([stats.grants, stats.releases], [calls; 2]);
    }
}

#[test]
fn threads_that_come_and_go_leave_nothing_behind() {
    own_process!();
    let (instances, _ends) = Instances::new(1);
    let come_and_go = |threads: u64| {
        for _ in 0..threads {
            let instances = instances.clone();
            thread::spawn(move || instances.use_all(1)).join().unwrap();
        }
    };
    come_and_go(1_000);
    let before = resident_kib();
    let threads = repeats(100_000) as u64;
    come_and_go(threads);
    // At full size, a cache line per thread would exceed this.
    assert!(resident_kib() < before + 1024, "{before} KiB, then {}", resident_kib());
    instances.assert_used(1_000 + threads);
}

#[test]
fn threads_with_high_numbers_use_every_type() {
    const THREADS: u64 = 600;
    own_process!();
    let (instances, mut ends) = Instances::new(usize::MAX);
    let all_alive = Barrier::new(THREADS as usize);
    thread::scope(|scope| {
        for key in 0..THREADS {
            let (instances, all_alive) = (&instances, &all_alive);
            scope.spawn(move || {
                instances.use_all(key);
                all_alive.wait();
                instances.use_all(key);
            });
        }
    });
    instances.assert_used(2 * THREADS);
    let mut received = vec![0; THREADS as usize];
    while let Some(end) = ends.try_recv() {
        received[end.key as usize] += 1;
    }
    // Two leases and a permit, twice.
    assert_eq!(received, [6; THREADS as usize]);
}

#[test]
fn threads_that_are_ending_use_every_type() {
    struct UseOnDrop(Arc<Instances>);
    impl Drop for UseOnDrop {
        fn drop(&mut self) {
            self.0.use_all(1);
        }
    }
    thread_local!(static LAST: RefCell<Option<UseOnDrop>> = const { RefCell::new(None) });

    own_process!();
    let (instances, _ends) = Instances::new(1);
    let use_and_end = || {
        let instances = instances.clone();
        let thread = thread::spawn(move || {
            // Destructors run in reverse order, so this one runs after the thread has given its number back.
            LAST.set(Some(UseOnDrop(instances.clone())));
            instances.use_all(1);
        });
        thread.join().unwrap();
    };
    (0..1_000).for_each(|_| use_and_end());
    let before = resident_kib();
    let threads = sized(400, 4_000);
    (0..threads).for_each(|_| use_and_end());
    // A holder that stayed behind as a spare would take about 500 bytes each time.
    assert!(resident_kib() < before + 1024, "{before} KiB, then {}", resident_kib());
    instances.assert_used(2 * (1_000 + threads));
}
