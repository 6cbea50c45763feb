//! Constructors fit into a small stack, and so does what an instance builds on first use.

use std::thread;

use leasehold::claims::Claims;
use leasehold::clock::ManualClock;
use leasehold::grantor::Timing;
use leasehold::leadership::Election;
use leasehold::reads::ReadLease;
use leasehold::registry::Registry;
use leasehold::shards::Shards;
use leasehold::table::LeaseTable;
use leasehold::testing::store::Store;
use leasehold::{
    Flights, KeyedLock, KeyedRwLock, LeasedMap, Leases, LockedMap, Pool, RwLeases, Sessions,
};

use crate::support::{TERM, Task, own_process};

const STACK: usize = 32 << 10;

fn leases() -> Leases<u64> {
    Leases::default()
}

const CONSTRUCTORS: &[(&str, fn())] = &[
    ("Leases", || drop(leases())),
    ("Leases::builder", || drop(Leases::<u64>::builder().clock(ManualClock::new()).build())),
    ("Leases::on", || drop(Leases::<String>::on(Store::new().connect(Timing::new(TERM).unwrap())))),
    ("RwLeases::on", || {
        drop(RwLeases::<String>::on(Store::new().connect(Timing::new(TERM).unwrap())));
    }),
    ("build_rw", || drop(Leases::<u64>::builder().clock(ManualClock::new()).build_rw())),
    ("Holder", || drop(leases().holder("ann", TERM))),
    ("Ends", || drop(leases().ends())),
    ("LeaseTable", || drop(LeaseTable::<u64>::new())),
    ("Sessions", || drop(Sessions::<u64, u64>::new())),
    ("Pool", || drop(Pool::new(1, TERM))),
    ("Flights::new", || drop(Flights::<u64, u64>::new(&leases(), "ann", TERM))),
    ("Flights::with_term", || drop(Flights::<u64, u64>::with_term(TERM))),
    ("LeasedMap::new", || drop(LeasedMap::<u64, u64>::new(&leases()))),
    ("LeasedMap::default", || drop(LeasedMap::<u64, u64>::default())),
    ("Claims", || drop(Claims::<u64, u64>::default().runner("ann", TERM))),
    ("Registry", || drop(Registry::<u64, u64>::default())),
    ("Election", || drop(Election::<()>::new())),
    ("ReadLease", || drop(ReadLease::<u64>::new())),
    ("Shards", || drop(Shards::new(16))),
    // The rest is built by the first request that needs it.
    ("KeyedLock", || drop(KeyedLock::<u64>::new().lock(1).wait())),
    ("KeyedRwLock", || drop(KeyedRwLock::<u64>::new().read(1).wait())),
    ("LockedMap", || drop(LockedMap::<u64, u64>::new().lock(1).wait())),
    ("permits", || drop(leases().holder("ann", TERM).permit(1, 1).wait())),
    ("RwLeases", || drop(RwLeases::<u64>::default().holder("ann", TERM).shared(1).wait())),
    ("wait queues", || {
        let holder = leases().holder("ann", TERM);
        let _lease = holder.acquire(1).wait();
        Task::waiting(holder.acquire(1));
    }),
];

/// An overflow aborts the process, and names the thread. A process of its own also has no larger stack to reuse.
#[test]
fn every_constructor_fits_into_32_kib() {
    own_process!();
    for &(name, construct) in CONSTRUCTORS {
        let thread = thread::Builder::new().name(name.into()).stack_size(STACK);
        thread.spawn(construct).unwrap().join().unwrap();
    }
}
