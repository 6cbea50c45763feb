//! `Leases` in the index and in a shared table, and the probes of idle leases.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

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

/// One thread has a task for each key, and blocks after a while. The other two request and revoke those keys.
#[test]
fn in_short_waits() {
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

/// Under Miri, the usual term is too short for the sweeper to send a probe.
const PROBED_TERM: Duration = Duration::from_secs(1);

/// Awaits a future, and sets `is_probed` if its task is woken before it is ready.
async fn note_probes<F: Future>(wait: F, is_probed: &Cell<bool>) -> F::Output {
    let mut wait = pin!(wait);
    let mut is_first = true;
    poll_fn(|cx| {
        let poll = wait.as_mut().poll(cx);
        if poll.is_pending() && !is_first {
            is_probed.set(true);
        }
        is_first = false;
        poll
    })
    .await
}

/// An idle actor for each key on one thread, and standbys for all keys on the others.
struct Line {
    holder: Holder,
    ledgers: [Ledger; KEYS.len()],
    started_actors: AtomicUsize,
    probed_actors: AtomicUsize,
}

impl Line {
    /// Runs a new line, and returns whether each actor was probed.
    fn probes_every_actor() -> bool {
        let leases = Leases::new();
        let _never_free = leases.holder("owner", crate::TERM).acquire("never free").wait().unwrap();
        let line = Self {
            holder: leases.holder("actor", PROBED_TERM),
            ledgers: Default::default(),
            started_actors: AtomicUsize::new(0),
            probed_actors: AtomicUsize::new(0),
        };
        on_three_threads(&|number, random| match number {
            0 => line.run_actors(random),
            _ => line.run_standbys(),
        });
        line.probed_actors.into_inner() == KEYS.len()
    }

    async fn sleep(&self, time: Duration) {
        let request = self.holder.acquire("never free").timeout(time);
        assert_eq!(request.await.unwrap_err(), AcquireError::TimedOut);
    }

    async fn acquire(&self, key: usize) -> Checked<'_> {
        Checked::new(self.holder.acquire(KEYS[key]).await, &self.ledgers[key]).unwrap()
    }

    async fn actor(&self, key: usize, idle_time: Duration, is_probed: &Cell<bool>) {
        let mut held = self.acquire(key).await;
        self.started_actors.fetch_add(1, Relaxed);
        let wait = held.lease.renew_until(self.sleep(idle_time));
        let is_kept = note_probes(wait, is_probed).await.is_ok();
        let is_valid = held.call(|lease| lease.renew().is_ok());
        assert!(is_kept || !is_valid, "a lease was renewed after its wait had lost it");
        held.release();
    }

    fn run_actors(&self, random: &mut Rng) {
        let is_probed = KEYS.map(|_| Cell::new(false));
        let probed = || is_probed.iter().filter(|it| it.get()).count();
        let executor = LocalExecutor::new();
        let spawn = |key| {
            let idle_time = PROBED_TERM * random.u32(6..=8);
            executor.spawn(self.actor(key, idle_time, &is_probed[key]))
        };
        let tasks = Vec::from_iter((0..KEYS.len()).map(spawn));
        block_on(executor.run(async {
            // The executor is healthy, so a scout passes probes on to the other tasks.
            while probed() < KEYS.len() && !tasks.iter().any(|task| task.is_finished()) {
                self.sleep(PROBED_TERM * random.u32(4..12) / 8).await;
            }
            self.probed_actors.store(probed(), Relaxed);

            // It blocks until the sweeper floods the line, and resumes around the last strikes.
            thread::sleep(PROBED_TERM * random.u32(16..=24) / 8);
            for task in tasks {
                task.await;
            }
        }));
    }

    fn run_standbys(&self) {
        while self.started_actors.load(Relaxed) < KEYS.len() {
            thread::sleep(PROBED_TERM / 8);
        }
        let executor = LocalExecutor::new();
        let spawn = |key| executor.spawn(async move { self.acquire(key).await.release() });
        for task in Vec::from_iter((0..KEYS.len()).map(spawn)) {
            block_on(executor.run(task));
        }
    }
}

#[test]
fn in_a_line_of_probes() {
    // On an overloaded machine, an actor can lose its lease before it sees a probe.
    assert!((0..4).any(|_| Line::probes_every_actor()), "some actor was never probed");
}
