//! Loom models of leased maps and single flight. Both use plain locks, so these look for lost wake-ups and late writes.

use std::pin::Pin;
use std::task::{Context, Waker};
use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::table::LeaseTable;
use leasehold::{Flights, LeasedMap, Leases};
use loom::thread;

use crate::support::{Identity, TERM, explore};

fn leases() -> Leases<u64> {
    let table = LeaseTable::builder().shards(1).hasher(Identity).clock(ManualClock::new());
    Leases::from(table.sweep_by_hand().build().unwrap())
}

/// A holder writes while it is ended and its successor removes the key. The key stays absent.
#[test]
fn a_late_update_against_a_removal() {
    explore(3, &["in time", "refused"], |outcomes| {
        let leases = leases();
        let map = LeasedMap::new(&leases).max_wait(Duration::MAX);
        let ann = leases.holder("ann", TERM);
        let (old, shared) = (ann.acquire(1).wait().unwrap(), map.clone());
        let late = thread::spawn(move || shared.insert(&old, 1).is_ok());
        ann.end();
        let removed = map.remove(&leases.holder("bob", TERM).acquire(1).wait().unwrap()).unwrap();
        let has_written = late.join().unwrap();
        assert_eq!((removed.is_some(), map.get(&1), map.len()), (has_written, Ok(None), 0));
        outcomes.reach(if has_written { "in time" } else { "refused" });
    });
}

/// A leader is dropped while two followers join. They all finish, and nothing is left.
#[test]
fn followers_against_a_dropped_leader() {
    explore(2, &["one fill", "two fills"], |outcomes| {
        let leases = leases();
        let flights = Flights::new(&leases, "fetcher", TERM);
        let mut leader = Box::pin(flights.run(1, async |_| std::future::pending().await));
        assert!(Pin::new(&mut leader).poll(&mut Context::from_waker(Waker::noop())).is_pending());
        let shared = flights.clone();
        let other = thread::spawn(move || shared.run(1, async |_| 1).wait().unwrap());
        drop(leader);
        let own = flights.run(1, async |_| 2).wait().unwrap();
        let results = (other.join().unwrap(), own);
        assert_ne!(results, (2, 1));
        assert!(
            flights.is_empty() && leases.holder("ann", TERM).acquire(1).if_free().wait().is_ok()
        );
        outcomes.reach(if results.0 == results.1 { "one fill" } else { "two fills" });
    });
}
