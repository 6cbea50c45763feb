//! `Leases` in the index and in a shared table, and the probes of idle leases.

use std::thread;

use async_executor::LocalExecutor;
use fastrand::Rng;
use leasehold::table::LeaseTable;
use leasehold::{AcquireError, Holder, Lease, Leases};
use pollster::block_on;

use super::ledger::{Ledger, Note};
use super::{CALLS, KEYS, TERM, on_three_threads};

/// A lease whose every use is checked against the other grants of its key.
struct Checked<'a> {
    lease: Lease,
    ledger: &'a Ledger,
    note: &'a Note,
}

impl<'a> Checked<'a> {
    /// Returns `None` if the key was not free in time.
    fn new(granted: Result<Lease, AcquireError>, ledger: &'a Ledger) -> Option<Self> {
        let lease = match granted {
            Ok(lease) => lease,
            Err(AcquireError::Held { .. } | AcquireError::TimedOut) => return None,
            Err(error) => panic!("{error}"),
        };
        // First, as any further call might order the threads.
        let note = ledger.take_over(lease.token().get());
        ledger.newest.grant(lease.token().get(), || lease.check().is_ok());
        Some(Self { lease, ledger, note })
    }

    fn call(&mut self, is_valid: impl FnOnce(&mut Lease) -> bool) -> bool {
        self.ledger.newest.check(self.lease.token().get(), || is_valid(&mut self.lease))
    }

    /// Loses the lease, and leaves the others time to take the key over.
    fn hang(&mut self) {
        self.lease.ended().wait();
        thread::sleep(TERM / 4);
        assert!(!self.call(|lease| lease.renew().is_ok()), "an ended lease was renewed");
    }

    fn release(self) {
        let Self { lease, ledger, note } = self;
        let token = lease.token().get();
        ledger.newest.check(token, || note.release(token, || lease.release().is_ok()));
    }
}

/// Requests random keys, and uses each lease in a random way.
fn make_calls(leases: &Leases, ledgers: &[Ledger], random: &mut Rng) {
    let holder = leases.holder("worker", TERM);
    let hangs_from = random.usize(..CALLS / 2);
    let mut has_hung = false;
    for call in 0..CALLS {
        let key = random.usize(..ledgers.len());
        let request = holder.acquire(KEYS[key]);
        let granted = match random.u8(..10) {
            0 => {
                // This grace shortens no deadline. A holder may see an older one, as nothing orders it after the revoker.
                drop(leases.revoke(KEYS[key], 2 * TERM));
                continue;
            }
            1 | 2 => request.if_free().wait(),
            3 => request.timeout(TERM / 8).wait(),
            4..=6 => block_on(request.timeout(3 * TERM)),
            _ => request.timeout(3 * TERM).wait(),
        };
        let Some(mut held) = Checked::new(granted, &ledgers[key]) else { continue };
        if call >= hangs_from && !has_hung {
            has_hung = true;
            held.hang();
        }
        for _ in 0..random.u8(..3) {
            // Lets the others queue.
            thread::sleep(TERM / 200);
            match random.u8(..3) {
                0 => held.call(|lease| lease.check().is_ok()),
                1 => held.call(|lease| lease.renew().is_ok()),
                _ => held.call(|lease| lease.renew_for(TERM / 2).is_ok()),
            };
        }
        if random.u8(..5) > 0 {
            held.release();
        }
    }
}

/// Has three threads compete for two keys, the first of which begins with a holder that hangs.
fn compete(leases_of_thread: [&Leases; 3]) {
    let ledgers = [(); 2].map(|()| Ledger::default());
    let granted = leases_of_thread[0].holder("hung", TERM).acquire(KEYS[0]).wait();
    let mut hung = Checked::new(granted, &ledgers[0]).unwrap();
    on_three_threads(&|number, random| make_calls(leases_of_thread[number], &ledgers, random));
    hung.hang();
}

#[test]
fn in_an_empty_index() {
    compete([&Leases::new(); 3]);
}

/// The first level of the index has 28 cells under `cfg(miri)`. So the keys meet full lines, and a second level.
#[test]
fn in_a_crowded_index() {
    let leases = Leases::new();
    let holder = leases.holder("crowd", crate::TERM);
    let crowd = Vec::from_iter((0..32).map(|key| holder.acquire(key.to_string()).wait().unwrap()));
    compete([&leases; 3]);
    assert!(crowd.iter().all(|lease| lease.check().is_ok()));
}

/// A fourth thread makes the index grow and return, so the keys are held and wanted on different levels.
#[test]
fn in_an_index_that_returns_and_grows_again() {
    let leases = Leases::new();
    let holder = leases.holder("crowd", crate::TERM);
    let grant = |key: u32| holder.acquire(key.to_string()).wait().unwrap();
    let is_on_top = || support::growth::active_level(&leases) > 0;
    let grow_and_return = || {
        let mut crowd = Vec::new();
        let has_grown = (0..1_000).any(|key| {
            crowd.push(grant(key));
            key % 8 == 0 && is_on_top()
        });
        assert!(has_grown);
        thread::sleep(TERM / 2);

        drop(crowd);
        let has_returned = (0..1_000).any(|key| {
            drop(grant(key));
            !is_on_top()
        });
        assert!(has_returned);
        thread::sleep(TERM / 2);
    };
    thread::scope(|scope| {
        scope.spawn(|| (0..3).for_each(|_| grow_and_return()));
        compete([&leases; 3]);
    });
}

#[test]
fn in_a_shared_table() {
    let table = LeaseTable::<String>::builder().small().build().unwrap();
    let [first, second] = [(); 2].map(|()| Leases::from(table.clone()));
    compete([&first, &first, &second]);
}

/// Holds a key again and again, and waits meanwhile for a request that times out.
async fn wait_under_key(holder: &Holder, key: &str, ledger: &Ledger, mut random: Rng) {
    for _ in 0..4 {
        let granted = holder.acquire(key).timeout(3 * TERM).await;
        let Some(mut held) = Checked::new(granted, ledger) else { continue };
        let event = holder.acquire("never free").timeout(TERM * random.u32(1..10) / 4);
        let is_kept = held.lease.renew_until(event).await.is_ok();
        let is_valid = held.call(|lease| lease.renew().is_ok());
        assert!(is_kept || !is_valid, "a lease was renewed after its wait had lost it");
        held.release();
    }
}

/// One thread has a task for each key, and the other two want those keys. So the tasks are probed, until their thread blocks.
#[test]
fn in_a_line_of_probes() {
    let leases = Leases::new();
    let ledgers = KEYS.map(|_| Ledger::default());
    let _never_free = leases.holder("owner", crate::TERM).acquire("never free").wait().unwrap();
    let holder = leases.holder("actor", TERM);
    on_three_threads(&|number, random| {
        if number > 0 {
            return make_calls(&leases, &ledgers, random);
        }
        let executor = LocalExecutor::new();
        let spawn =
            |(key, ledger)| executor.spawn(wait_under_key(&holder, key, ledger, random.fork()));
        let tasks = Vec::from_iter(KEYS.into_iter().zip(&ledgers).map(spawn));
        block_on(executor.run(async {
            let healthy = holder.acquire("never free").timeout(TERM * random.u32(1..4));
            assert_eq!(healthy.await.unwrap_err(), AcquireError::TimedOut);
            thread::sleep(3 * TERM);
            for task in tasks {
                task.await;
            }
        }));
    });
}
