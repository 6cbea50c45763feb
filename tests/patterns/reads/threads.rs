//! Readers and holders on real threads.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use leasehold::Leases;
use leasehold::reads::ReadLease;

use crate::support::schedules::repeats;
use crate::support::threads::spawn_in;

const ROUNDS: u64 = 2_000;

/// Holders follow each other, and each begins with a write. No read returns a value that was out of date before the
/// read began.
#[test]
fn no_read_is_older_than_the_last_write_before_it() {
    let (leases, written, is_over) =
        (Leases::<u64>::default(), AtomicU64::new(0), AtomicBool::new(false));
    let value = ReadLease::new();
    thread::scope(|scope| {
        for _ in 0..3 {
            spawn_in(scope, || {
                while !is_over.load(SeqCst) {
                    let before = written.load(SeqCst);
                    if let Ok(answer) = value.read(|value| *value) {
                        assert!(answer.value >= before);
                    }
                }
            });
        }
        let holder = leases.holder("ann", Duration::from_secs(30));
        for number in 1..=repeats(ROUNDS) {
            let lease = holder.acquire(1).wait().unwrap();
            written.store(number, SeqCst);
            value.serve(&lease, number).unwrap();
        }
        is_over.store(true, SeqCst);
    });
}

/// After a revocation, no thread is in a section.
#[test]
fn a_revocation_is_over_when_no_reader_is_inside() {
    let (leases, inside, is_over) =
        (Leases::<u64>::default(), AtomicU64::new(0), AtomicBool::new(false));
    let value = ReadLease::new();
    thread::scope(|scope| {
        for _ in 0..3 {
            spawn_in(scope, || {
                while !is_over.load(SeqCst) {
                    if let Ok(reading) = value.enter() {
                        inside.fetch_add(1, SeqCst);
                        assert!(*reading > 0);
                        inside.fetch_sub(1, SeqCst);
                    }
                }
            });
        }
        let holder = leases.holder("ann", Duration::from_secs(30));
        for number in 1..=repeats(ROUNDS) {
            let lease = holder.acquire(1).wait().unwrap();
            value.serve(&lease, number).unwrap();
            value.revoke(Duration::ZERO).wait();
            assert_eq!(inside.load(SeqCst), 0);
        }
        is_over.store(true, SeqCst);
    });
}
