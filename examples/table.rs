//! Threads own partitions in a `LeaseTable`, and a supervisor reassigns those of a worker that fails.
//!
//! One worker panics. Another hangs, and resumes after it was replaced. Each record must still be stored exactly once.
//! `cargo test --example table` runs the supervisor beside other users of the table, and with workers that start slowly or fail to.
//!
//! # Pausing a partition
//!
//! Other code can share the table. To pause a partition, hold its lease yourself:
//!
//! 1. Revoke the lease with `Revoke::Now`, ignoring `NotHeld`, and acquire the key. If that returns `Held`, the supervisor
//!    has reassigned it first, so repeat this step. With `Revoke::After`, the worker would release the lease itself, which
//!    counts as a failure.
//! 2. Call `write` with your token, to fence off the old worker.
//! 3. Renew your lease for as long as the pause should last. When it ends, the supervisor assigns the partition again.
//!
//! # Retiring a partition
//!
//! Set a flag for it in `Shared`. At each poll, let the supervisor revoke flagged partitions, and not assign them. The
//! worker that loses the lease is replaced at most once. It can still finish the write in progress.
//!
//! # Shutting down
//!
//! 1. Set `stop`, or call `table.close()`, which also rejects new leases. The supervisor returns and drops its senders, so
//!    each worker finishes its round and releases its leases.
//! 2. Wait until `table.is_empty()`, which a hung worker delays until its leases expire. If other code holds leases, wait
//!    only for those of the workers. Do not join the workers or run them in `thread::scope`, as a hung one never returns.
//! 3. Fence off a hung worker, which has no successor now: call `write` on each log with the token
//!    `Token::new(u64::MAX).unwrap()`. The log then rejects every lease. To keep it writable, leave the table open, acquire
//!    the partition, and use that token instead.

#[cfg(test)]
#[path = "table/tests.rs"]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};
use std::thread;
use std::time::{Duration, Instant};

use leasehold::Fenced;
use leasehold::table::TryAcquireError::{Closed, Full, Held};
use leasehold::table::{
    Causes, EndCause, Grant, HolderId, LeaseGuard, LeaseTable, Lost, Subscription,
};

type Error = Box<dyn std::error::Error + Send + Sync>;

const WORKERS: usize = 4;
const PARTITIONS: usize = 8;
/// Must cover a whole round over a worker's partitions, plus your longest pause.
const TERM: Duration = Duration::from_millis(500);
/// Must also cover a worker's startup, and the opening of all its partitions, including those that it gets later.
const FIRST_TERM: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(10);
/// The delay before a worker's first successor starts. It doubles with each restart in a row.
const BACKOFF: Duration = Duration::from_millis(100);
/// A worker that has lasted this long ends a series of restarts.
const STABLE: Duration = Duration::from_secs(60);
/// How many revocations the supervisor can buffer between two polls.
const REVOCATIONS: usize = 1024;

struct Shared {
    table: LeaseTable<usize>,
    /// One for each partition, as tokens of different keys are not comparable.
    ///
    /// A log returns `StaleToken` only once a successor has called `write`. Until then, an expired lease can still write.
    /// `read` takes no token and fences nobody off, so it is for observers.
    logs: Vec<Fenced<Vec<String>>>,
    stop: AtomicBool,
    /// How often in a row a failed worker is replaced, before the supervisor gives up on its partitions.
    max_restarts: u32,
}

impl Shared {
    fn new(partitions: usize) -> Self {
        let logs = (0..partitions).map(|_| Fenced::new(Vec::new())).collect();
        // The supervisor needs no other events, and reporting releases would slow them down.
        let table = LeaseTable::builder().events(Causes::of(EndCause::Revoked));
        let table = table.build().expect("the settings are valid");
        Self { table, logs, stop: AtomicBool::new(false), max_restarts: 10 }
    }

    fn is_stopping(&self) -> bool {
        self.stop.load(Relaxed) || self.table.is_closed()
    }
}

/// Receives leases from the supervisor, and appends records to the logs of their partitions.
///
/// The work itself renews, as a heartbeat thread would keep the leases of a hung worker. So renew idle partitions too, and
/// give every wait a timeout.
///
/// Open a connection of your own in `start_up`, and not one from a pool. A hung worker never returns its connection, so its
/// successor would wait in the pool while its first term runs. If a round must wait in a queue, first renew all its leases
/// for longer than that wait's timeout.
fn work(shared: &Shared, inbox: &Receiver<(usize, Grant)>) -> Result<(), Error> {
    start_up(shared); // Your setup, such as opening a connection.
    let mut owned = Vec::new(); // A return or a panic drops the guards, which releases the leases.
    loop {
        match inbox.try_recv() {
            Ok((partition, grant)) => {
                let Ok(lease) = LeaseGuard::from_grant(&shared.table, grant) else { continue };
                open(shared, partition); // Your setup of a partition, such as opening its file.
                owned.push((partition, lease));
                continue;
            }
            Err(TryRecvError::Disconnected) => return Ok(()), // Replaced, or shut down.
            Err(TryRecvError::Empty) => thread::sleep(POLL),
        }
        for (partition, lease) in &owned {
            // The heartbeat. Unlike `renew`, it also shortens the first term, or an early hang would be detected late.
            // Do not shorten it when the grant arrives: nothing renews a lease while the worker opens other partitions.
            shared.table.set_term(partition, lease.token(), TERM)?;
            let log = &shared.logs[*partition];
            // Read with `write`, so that the previous owner is fenced off before the read.
            let offset = log.write(lease.token(), |log| log.len())?;
            let record = fetch(*partition, offset); // Your work, which may hang or panic.

            // A successor repeats the step in progress. So store a result and its offset in one `write`, and fence or
            // deduplicate other side effects.
            //
            // Do no work in the closure. It holds a lock, so a hang there blocks every successor, and a panic leaves the
            // value half changed.
            log.write(lease.token(), |log| log.push(record))?;
        }
    }
}

struct Worker {
    id: HolderId,
    sender: Sender<(usize, Grant)>,
    grants: Vec<Grant>,
    /// How many of its predecessors have failed in a row.
    restarts: u32,
    /// The end of its backoff.
    ready_at: Instant,
    /// The table has reported that one of its leases was revoked.
    is_revoked: bool,
}

impl Worker {
    fn spawn(shared: Arc<Shared>) -> Self {
        Self::spawn_at(shared, Instant::now(), 0)
    }

    fn spawn_at(shared: Arc<Shared>, ready_at: Instant, restarts: u32) -> Self {
        let id = HolderId::mint();
        // Unbounded: the full inbox of a hung worker would block the supervisor in `send`.
        let (sender, inbox) = mpsc::channel();
        thread::spawn(move || {
            // Back off before the startup, so that it succeeds if an outage ends meanwhile.
            while Instant::now() < ready_at {
                if shared.is_stopping() {
                    return;
                }
                thread::sleep(POLL);
            }
            if let Err(error) = work(&shared, &inbox) {
                eprintln!("worker {id} stopped: {error}");
            }
        });
        Self { id, sender, grants: Vec::new(), restarts, ready_at, is_revoked: false }
    }

    /// Releases this worker's leases, and returns its successor, or `None` after too many restarts in a row.
    fn replace(&self, shared: &Arc<Shared>, now: Instant) -> Option<Self> {
        let mut is_revoked = self.is_revoked;
        for grant in &self.grants {
            // The event of a revocation may still be on its way.
            is_revoked |= matches!(shared.table.check(*grant), Err(Lost::Revoked));
            _ = shared.table.release(*grant); // Never ends another holder's lease.
        }
        if is_revoked {
            // The worker has not failed, so this neither counts nor backs off.
            return Some(Self::spawn_at(shared.clone(), self.ready_at, self.restarts));
        }
        let restarts = if now < self.ready_at + STABLE { self.restarts } else { 0 };
        if restarts == shared.max_restarts {
            eprintln!("giving up on worker {} after {restarts} restarts", self.id); // Your alert.
            return None;
        }
        let ready_at = now + BACKOFF * 2_u32.pow(restarts);
        Some(Self::spawn_at(shared.clone(), ready_at, restarts + 1))
    }

    fn assign(&mut self, shared: &Shared, partition: usize) -> Result<(), Error> {
        let grant = match shared.table.try_acquire(&partition, self.id, FIRST_TERM) {
            Ok(lease) => lease.into_grant(),
            Err(Held(_) | Full { .. } | Closed) => return Ok(()), // Left to the next poll.
            Err(error) => return Err(error.into()),
        };
        self.grants.push(grant);
        _ = self.sender.send((partition, grant)); // If the worker is dead, the lease expires.
        Ok(())
    }
}

/// Marks the workers whose leases were revoked.
///
/// `check` is not enough: once other code has acquired the key, it returns `GrantedAgain` after a revocation and after a
/// failure alike. If an event is dropped or late, its revocation counts as a failure, so the limit on restarts still holds.
fn note_revocations(events: &mut Subscription<usize>, workers: &mut [Option<Worker>]) {
    while let Some(event) = events.try_recv() {
        for worker in workers.iter_mut().flatten() {
            worker.is_revoked |=
                event.cause == EndCause::Revoked && event.holder == Some(worker.id);
        }
    }
}

/// Polls the table, and assigns each partition that nobody holds.
///
/// If that partition's worker has lost any lease, this first releases that worker's other leases and replaces it. A hang
/// stops all renewals of a worker, so the partition that expires need not be the one that hung. A worker that fails during
/// its startup is replaced when its first term ends.
///
/// The restarts are limited, as the startup can hang every time, or a record can always fail. Such a record also stalls the
/// worker's other partitions, and each hang leaks a thread. At the limit, that worker's partitions stay unassigned, and the
/// other workers continue. Once none is left, this returns an error. A replacement after `Revoke::Now` does not count, and
/// has no backoff.
fn supervise(shared: &Arc<Shared>) -> Result<(), Error> {
    let mut revocations = shared.table.subscribe(REVOCATIONS)?;
    let mut workers = Vec::from_iter((0..WORKERS).map(|_| Some(Worker::spawn(shared.clone()))));
    while !shared.is_stopping() {
        for partition in 0..shared.logs.len() {
            let is_held = shared.table.inspect(&partition).is_some();
            // After `inspect`, so that this finds the revocation that has freed the partition.
            note_revocations(&mut revocations, &mut workers);
            if is_held {
                continue;
            }
            let slot = &mut workers[partition % WORKERS];
            let Some(worker) = slot else { continue };
            if worker.grants.iter().any(|grant| shared.table.check(*grant).is_err()) {
                eprintln!("replacing worker {}, which has lost a lease", worker.id);
                *slot = worker.replace(shared, Instant::now());
                if workers.iter().take(shared.logs.len()).all(Option::is_none) {
                    return Err("the workers of all partitions have failed".into());
                }
            } else if Instant::now() >= worker.ready_at {
                worker.assign(shared, partition)?;
            }
        }
        thread::sleep(POLL);
    }
    Ok(())
}

fn start_up(_shared: &Shared) {
    #[cfg(test)]
    tests::start_up(_shared);
}

fn open(_shared: &Shared, _partition: usize) {
    #[cfg(test)]
    tests::open(_shared, _partition);
}

/// The offset at which partition 0 hangs and partition 1 panics, once each.
const FAULT_AT: usize = 5;
static HAS_HUNG: AtomicBool = AtomicBool::new(false);
static HAS_PANICKED: AtomicBool = AtomicBool::new(false);
static MAY_RESUME: AtomicBool = AtomicBool::new(false);

fn fetch(partition: usize, offset: usize) -> String {
    match (partition, offset) {
        (0, FAULT_AT) if !HAS_HUNG.swap(true, Relaxed) => {
            while !MAY_RESUME.load(Relaxed) {
                thread::sleep(POLL);
            }
        }
        (1, FAULT_AT) if !HAS_PANICKED.swap(true, Relaxed) => {
            std::panic::resume_unwind(Box::new("a panic that prints nothing"));
        }
        _ => {}
    }
    format!("record {offset}")
}

fn wait_until(what: &str, is_done: impl Fn() -> bool) {
    let start = Instant::now();
    while !is_done() {
        assert!(start.elapsed() < TERM * 120, "timed out waiting until {what}");
        thread::sleep(POLL);
    }
}

fn main() -> Result<(), Error> {
    let shared = Arc::new(Shared::new(PARTITIONS));
    let supervisor = thread::spawn({
        let shared = shared.clone();
        move || supervise(&shared)
    });

    let has_recovered = |log: &Fenced<Vec<String>>| log.read(Vec::len) > FAULT_AT * 4;
    wait_until("all partitions have recovered", || {
        supervisor.is_finished() || shared.logs.iter().all(has_recovered)
    });
    shared.stop.store(true, Relaxed);
    supervisor.join().expect("the supervisor does not panic")?;

    // The hung worker now tries to store a record that its successor has stored already.
    MAY_RESUME.store(true, Relaxed);
    wait_until("all workers have ended", || Arc::strong_count(&shared) == 1);

    assert!(shared.table.stats().expirations > 0, "the hang was not counted");
    for log in &shared.logs {
        assert!(has_recovered(log));
        for (offset, record) in log.read(Vec::clone).into_iter().enumerate() {
            assert_eq!(record, format!("record {offset}"));
        }
    }
    println!("after a panic, a hang and a late write, each record is stored exactly once");
    Ok(())
}
