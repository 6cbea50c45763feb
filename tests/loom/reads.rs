//! Loom models of read leases: the real code, under every schedule that loom explores within its bound on preemptions.
//! Run with `RUSTFLAGS="--cfg leasehold_loom"`, in release.

use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::reads::ReadLease;
use leasehold::table::LeaseTable;
use leasehold::{Holder, Leases};
use loom::sync::Arc;
use loom::sync::atomic::{
    AtomicU64,
    Ordering::{Acquire, Relaxed, Release},
};
use loom::thread;

use crate::support::{Identity, explore};

const TERM: Duration = Duration::from_millis(8);

fn holders() -> [Holder<u64>; 2] {
    let table = LeaseTable::builder().shards(1).hasher(Identity).clock(ManualClock::new());
    let leases = Leases::from(table.sweep_by_hand().build().unwrap());
    ["ann", "bob"].map(|name| leases.holder(name, TERM))
}

/// A reader enters while the lease is revoked. When the revocation is complete, the reader has left or was refused.
#[test]
fn a_reader_against_a_revocation() {
    explore(2, &["read", "refused"], |outcomes| {
        let [ann, _] = holders();
        let lease = ann.acquire(1).wait().unwrap();
        let value = ReadLease::new();
        value.serve(&lease, 7).unwrap();
        let inside = Arc::new(AtomicU64::new(0));
        let reader = thread::spawn({
            let (value, inside) = (value.clone(), inside.clone());
            move || {
                let reading = value.enter().ok();
                if reading.is_some() {
                    inside.fetch_add(1, Relaxed);
                    inside.fetch_add(1, Relaxed);
                }
                reading.is_some()
            }
        });
        value.revoke(Duration::ZERO).wait();
        // An exchange finds the last value. Loom does not see by what the reader's end is ordered before this: the
        // count of an `Arc`.
        let seen = inside.fetch_add(0, Relaxed);
        let has_read = reader.join().unwrap();
        assert_eq!(seen, if has_read { 2 } else { 0 });
        outcomes.reach(if has_read { "read" } else { "refused" });
    });
}

/// The next holder writes, and serves its value. A read that returns the old value has begun before the write.
#[test]
fn a_read_against_the_next_holder() {
    explore(3, &["old", "new", "refused"], |outcomes| {
        let [ann, bob] = holders();
        let lease = ann.acquire(1).wait().unwrap();
        let value = ReadLease::new();
        value.serve(&lease, 1).unwrap();
        let written = Arc::new(AtomicU64::new(1));
        let reader = thread::spawn({
            let (value, written) = (value.clone(), written.clone());
            move || {
                let before = written.load(Acquire);
                let read = value.read(|value| *value).ok().map(|answer| answer.value);
                assert!(read.is_none_or(|value| value >= before));
                read
            }
        });
        drop(lease);
        let lease = bob.acquire(1).wait().unwrap();
        written.store(2, Release);
        value.serve(&lease, 2).unwrap();
        outcomes.reach(match reader.join().unwrap() {
            Some(1) => "old",
            Some(_) => "new",
            None => "refused",
        });
    });
}

/// A former holder serves its value late, while the next holder serves its own: that one stays.
#[test]
fn a_late_value_against_that_of_the_next_holder() {
    explore(3, &["refused", "in time"], |outcomes| {
        let [ann, bob] = holders();
        let old = Arc::new(ann.acquire(1).wait().unwrap());
        let value = ReadLease::new();
        let late = thread::spawn({
            let (value, old) = (value.clone(), old.clone());
            move || value.serve(&old, 1).is_ok()
        });
        ann.end();
        let new = bob.acquire(1).wait().unwrap();
        value.serve(&new, 2).unwrap();
        let served = late.join().unwrap();
        assert_eq!(value.read(|value| *value).unwrap().value, 2);
        outcomes.reach(if served { "in time" } else { "refused" });
    });
}

/// The holder serves a new value while its lease is revoked: that does not keep the revocation waiting.
#[test]
fn a_new_value_against_a_revocation() {
    explore(2, &["served", "refused"], |outcomes| {
        let [ann, _] = holders();
        let lease = ann.acquire(1).wait().unwrap();
        let value = ReadLease::new();
        value.serve(&lease, 1).unwrap();
        let revoked = thread::spawn({
            let value = value.clone();
            move || value.revoke(Duration::ZERO).wait()
        });
        let served = value.serve(&lease, 2).is_ok();
        revoked.join().unwrap();
        assert!(value.read(|value| *value).is_err());
        outcomes.reach(if served { "served" } else { "refused" });
    });
}
