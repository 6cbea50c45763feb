//! The clock is real, so an overloaded machine can expire any short lease. Each test therefore waits for progress, and
//! tolerates further restarts. A lease that must not expire lasts an hour.

use std::sync::{Mutex, OnceLock};
use std::thread::JoinHandle;

use leasehold::Token;
use leasehold::table::{Revoke, TableId};

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

type Startup = Arc<dyn Fn() + Send + Sync>;

/// What the workers of each table do first. The last entry for a table applies.
static STARTUPS: Mutex<Vec<(TableId, Startup)>> = Mutex::new(Vec::new());

pub(super) fn start_up(shared: &Shared) {
    let entry = STARTUPS.lock().unwrap().iter().rfind(|(id, _)| *id == shared.table.id()).cloned();
    if let Some((_, startup)) = entry {
        startup();
    }
}

/// The table whose partitions are slow to open.
static SLOW_TO_OPEN: OnceLock<TableId> = OnceLock::new();

/// The tables whose partition 0 cannot be opened.
static FAILS_TO_OPEN: Mutex<Vec<TableId>> = Mutex::new(Vec::new());

pub(super) fn open(shared: &Shared, partition: usize) {
    if partition == 0 && FAILS_TO_OPEN.lock().unwrap().contains(&shared.table.id()) {
        std::panic::resume_unwind(Box::new("a panic that prints nothing"));
    }
    if SLOW_TO_OPEN.get() == Some(&shared.table.id()) {
        thread::sleep(Duration::from_millis(300));
    }
}

fn new_shared() -> Arc<Shared> {
    with_partitions(PARTITIONS)
}

/// Returns a new state, and turns off the faults that `main` shows.
fn with_partitions(partitions: usize) -> Arc<Shared> {
    HAS_HUNG.store(true, Relaxed);
    HAS_PANICKED.store(true, Relaxed);
    Arc::new(Shared::new(partitions))
}

struct Service {
    shared: Arc<Shared>,
    supervisor: JoinHandle<Result<(), Error>>,
}

impl Service {
    fn with_startup(startup: impl Fn() + Send + Sync + 'static) -> Self {
        let shared = new_shared();
        STARTUPS.lock().unwrap().push((shared.table.id(), Arc::new(startup)));
        Self::start(shared)
    }

    fn start(shared: Arc<Shared>) -> Self {
        let supervisor = thread::spawn({
            let shared = shared.clone();
            move || supervise(&shared)
        });
        Self { shared, supervisor }
    }

    fn running() -> Self {
        let service = Self::with_startup(|| {});
        service.expect_progress(0..PARTITIONS);
        service
    }

    /// Starts workers that hang before they read their grants, which last an hour. They panic when the returned sender
    /// is dropped. Their successors are healthy.
    fn with_hung_workers() -> (Self, Sender<()>) {
        let (hang, resume) = mpsc::channel();
        let resume = Mutex::new(resume);
        let (has_started, starts) = mpsc::channel();
        let service = Self::with_startup(move || {
            _ = has_started.send(());
            _ = resume.lock().unwrap().recv();
            std::panic::resume_unwind(Box::new("a panic that prints nothing"));
        });
        assert_eq!(starts.iter().take(WORKERS).count(), WORKERS);

        let table = &service.shared.table;
        let extend = |key| table.renew_by_key(&key, table.inspect(&key)?.token, HOUR).ok();
        wait_until("all grants are extended", || (0..PARTITIONS).all(|key| extend(key).is_some()));
        STARTUPS.lock().unwrap().push((table.id(), Arc::new(|| {})));
        (service, hang)
    }

    /// Waits until each of these partitions has stored more records.
    fn expect_progress(&self, partitions: impl IntoIterator<Item = usize>) {
        for partition in partitions {
            let len = || self.shared.logs[partition].read(Vec::len);
            // The first record may be a late write of the previous owner.
            let target = len() + 2;
            wait_until(&format!("partition {partition} makes progress"), || {
                assert!(!self.supervisor.is_finished(), "the supervisor has ended");
                len() >= target
            });
        }
    }

    fn stop(self) {
        self.shared.stop.store(true, Relaxed);
        self.expect_end();
    }

    /// Waits for all threads, and checks that each record was stored once.
    fn expect_end(self) {
        wait_until("all threads have ended", || Arc::strong_count(&self.shared) == 1);
        self.supervisor.join().unwrap().unwrap();
        for log in &self.shared.logs {
            for (offset, record) in log.read(Vec::clone).into_iter().enumerate() {
                assert_eq!(record, format!("record {offset}"));
            }
        }
    }
}

fn pause(table: &LeaseTable<usize>, partition: usize) -> LeaseGuard<'_, usize> {
    loop {
        _ = table.revoke(&partition, Revoke::Now);
        // The supervisor can win this race.
        if let Ok(lease) = table.try_acquire(&partition, HolderId::mint(), HOUR) {
            return lease;
        }
    }
}

#[test]
fn an_operator_can_hold_a_partition_and_return_it() {
    let service = Service::running();
    let table = &service.shared.table;
    let lease = pause(table, 0);
    service.expect_progress(1..PARTITIONS);
    lease.release().expect("the supervisor leaves this lease alone");
    service.expect_progress(0..PARTITIONS);
    service.stop();
}

#[test]
fn other_code_can_lease_keys_that_are_not_partitions() {
    let service = Service::running();
    for key in PARTITIONS..PARTITIONS * 10 {
        drop(service.shared.table.try_acquire(&key, HolderId::mint(), HOUR).unwrap());
    }
    service.expect_progress(0..PARTITIONS);
    service.stop();
}

#[test]
fn a_worker_can_take_more_than_a_term_to_start() {
    let service = Service::with_startup(|| thread::sleep(TERM + TERM / 4));
    service.expect_progress(0..PARTITIONS);
    service.stop();
}

/// Each worker opens four partitions, which takes more than two terms, and less than the first term.
#[test]
fn a_worker_can_take_more_than_a_term_to_open_its_partitions() {
    let partitions = 4 * WORKERS;
    let shared = with_partitions(partitions);
    SLOW_TO_OPEN.set(shared.table.id()).unwrap();
    let service = Service::start(shared);
    service.expect_progress(0..partitions);
    service.stop();
}

#[test]
fn there_can_be_64_partitions() {
    let service = Service::start(with_partitions(64));
    service.expect_progress(0..64);
    service.stop();
}

#[test]
fn closing_the_table_ends_the_supervisor_and_the_workers() {
    let service = Service::running();
    service.shared.table.close();
    service.expect_end();
}

#[test]
fn the_highest_token_fences_off_a_worker_of_a_closed_table() {
    let shared = new_shared();
    let lease = shared.table.try_acquire(&0, HolderId::mint(), HOUR).unwrap();
    shared.table.close();
    shared.logs[0].write(Token::new(u64::MAX).unwrap(), |_| {}).unwrap();
    assert!(shared.logs[0].write(lease.token(), |_| {}).is_err());
}

#[test]
fn a_worker_skips_a_revoked_grant_and_shortens_the_first_term_of_the_next() {
    let shared = new_shared();
    let worker = Worker::spawn(shared.clone());
    let revoked = shared.table.try_acquire(&1, worker.id, HOUR).unwrap().into_grant();
    shared.table.revoke(&1, Revoke::Now).unwrap();
    worker.sender.send((1, revoked)).unwrap();
    let grant = shared.table.try_acquire(&0, worker.id, HOUR).unwrap().into_grant();
    worker.sender.send((0, grant)).unwrap();
    wait_until("a hang would be detected within a term", || {
        shared.table.inspect(&0).is_none_or(|lease| lease.remaining <= TERM)
    });
}

#[test]
fn a_failed_startup_is_retried_but_not_at_once() {
    let begun = Instant::now();
    let (has_started, starts) = mpsc::channel();
    let service = Service::with_startup(move || {
        _ = has_started.send(());
        std::panic::resume_unwind(Box::new("a panic that prints nothing"));
    });
    for _ in 0..=WORKERS {
        starts.recv_timeout(TERM * 120).expect("a worker starts");
    }
    // Load can only make this later.
    assert!(begun.elapsed() > FIRST_TERM / 2, "the restart came at once");
    service.stop();
}

#[test]
fn the_supervisor_backs_off_and_gives_up_only_on_the_worker_that_always_fails() {
    let shared = Arc::new(Shared { max_restarts: 3, ..Shared::new(2) });
    FAILS_TO_OPEN.lock().unwrap().push(shared.table.id());
    // Partition 1 is paused meanwhile, so all further grants are of partition 0.
    let pause = shared.table.try_acquire(&1, HolderId::mint(), HOUR).unwrap().into_grant();
    let begun = Instant::now();
    let service = Service::start(shared);
    let table = &service.shared.table;
    let attempts = || table.stats().grants - 1;
    wait_until("the last restart", || attempts() >= 4);
    // Load can only make this later.
    assert!(begun.elapsed() >= BACKOFF * (1 + 2 + 4), "the restarts came at once");
    thread::sleep(BACKOFF * 16); // Twice the next backoff.
    assert_eq!(attempts(), 4);

    table.release(pause).unwrap();
    service.expect_progress([1]);
    service.stop();
}

#[test]
fn a_successor_starts_only_after_its_backoff() {
    let shared = new_shared();
    let (has_started, starts) = mpsc::channel();
    let startup = move || _ = has_started.send(Instant::now());
    STARTUPS.lock().unwrap().push((shared.table.id(), Arc::new(startup)));
    let mut worker = Worker::spawn(shared.clone());
    starts.recv_timeout(TERM * 120).expect("the first worker starts");

    worker.restarts = 3;
    let successor = worker.replace(&shared, Instant::now()).unwrap();
    let started_at = starts.recv_timeout(TERM * 120).expect("its successor starts");
    assert!(started_at >= successor.ready_at, "it started before its backoff");
}

#[test]
fn a_shutdown_does_not_wait_for_a_backoff() {
    let shared = new_shared();
    let worker = Worker::spawn(shared.clone());
    drop((worker.replace(&shared, Instant::now() + HOUR), worker));
    shared.stop.store(true, Relaxed);
    wait_until("all threads have ended", || Arc::strong_count(&shared) == 1);
}

/// Other code gets the key after each failure, before the supervisor can see how the worker's lease has ended.
#[test]
fn the_limit_holds_if_other_code_acquires_the_key_of_a_failed_worker() {
    let shared = Arc::new(Shared { max_restarts: 2, ..Shared::new(1) });
    let table = &shared.table;
    let mut slot = Some(Worker::spawn(shared.clone()));
    for _ in 0..=shared.max_restarts {
        let mut worker = slot.expect("the limit is not reached yet");
        let failed = table.try_acquire(&0, worker.id, HOUR).unwrap().into_grant();
        worker.grants.push(failed);
        table.release(failed).unwrap();
        let _other = table.try_acquire(&0, HolderId::mint(), HOUR).unwrap();
        slot = worker.replace(&shared, Instant::now());
    }
    assert!(slot.is_none(), "the worker is restarted beyond the limit");
}

#[test]
fn the_supervisor_fails_once_no_worker_is_left() {
    let shared = Arc::new(Shared { max_restarts: 1, ..Shared::new(1) });
    FAILS_TO_OPEN.lock().unwrap().push(shared.table.id());
    let service = Service::start(shared);
    wait_until("the supervisor returns", || service.supervisor.is_finished());
    assert!(service.supervisor.join().unwrap().is_err());
}

#[test]
fn a_revocation_neither_counts_nor_backs_off() {
    for is_paused in [false, true] {
        let shared = new_shared();
        let table = &shared.table;
        let mut revocations = table.subscribe(REVOCATIONS).unwrap();
        let mut worker = Worker::spawn(shared.clone());
        worker.restarts = shared.max_restarts;
        let grant = |key| table.try_acquire(&key, worker.id, HOUR).unwrap().into_grant();
        worker.grants = vec![grant(0), grant(WORKERS)];
        table.revoke(&0, Revoke::Now).unwrap();
        let _pause = is_paused.then(|| table.try_acquire(&0, HolderId::mint(), HOUR).unwrap());

        let mut workers = [Some(worker)];
        if is_paused {
            note_revocations(&mut revocations, &mut workers);
        }
        let worker = workers[0].as_ref().unwrap();
        let successor = worker.replace(&shared, Instant::now()).expect("the worker is replaced");
        assert_eq!((successor.restarts, successor.ready_at), (worker.restarts, worker.ready_at));
        assert!(table.inspect(&WORKERS).is_none());
    }
}

#[test]
fn there_can_be_more_revocations_than_restarts() {
    let service = Service::running();
    for _ in 0..=service.shared.max_restarts {
        _ = service.shared.table.revoke(&0, Revoke::Now);
        service.expect_progress([0, WORKERS]);
    }
    service.stop();
}

#[test]
fn there_can_be_more_pauses_than_restarts() {
    let service = Service::running();
    for _ in 0..=service.shared.max_restarts {
        let lease = pause(&service.shared.table, 0);
        service.expect_progress([WORKERS]);
        drop(lease);
        service.expect_progress([0]);
    }
    service.stop();
}

#[test]
fn the_backoff_doubles_until_a_worker_is_stable() {
    let shared = new_shared();
    let mut worker = Worker::spawn(shared.clone());
    for (lasted, factor) in [(POLL, 1), (POLL, 2), (POLL, 4), (STABLE, 1), (POLL, 2)] {
        let failed_at = worker.ready_at + lasted;
        worker = worker.replace(&shared, failed_at).unwrap();
        assert_eq!(worker.ready_at - failed_at, BACKOFF * factor);
    }
}

#[test]
fn an_assignment_skips_a_full_table() {
    let table = LeaseTable::builder().max_capacity(1).build().unwrap();
    let shared = Arc::new(Shared { table, ..Shared::new(PARTITIONS) });
    let mut worker = Worker::spawn(shared.clone());
    let _lease = shared.table.try_acquire(&PARTITIONS, HolderId::mint(), HOUR).unwrap();
    worker.assign(&shared, 0).unwrap();
    assert!(worker.grants.is_empty());
}

#[test]
fn the_unread_grants_of_a_replaced_worker_need_not_expire() {
    let (service, hang) = Service::with_hung_workers();
    _ = service.shared.table.revoke(&0, Revoke::Now);
    service.expect_progress((0..PARTITIONS).step_by(WORKERS));
    drop(hang);
    service.stop();
}

/// The worker loses partition 0, which is never free. Partition 4 becomes free, and was never its own.
#[test]
fn a_free_partition_does_not_go_to_a_worker_that_has_lost_another() {
    let shared = new_shared();
    let table = &shared.table;
    let other = table.try_acquire(&WORKERS, HolderId::mint(), HOUR).unwrap();
    let service = Service::start(shared.clone());
    // A reacquisition replaces the worker's lease in one step.
    let paused = loop {
        let owner = table.inspect(&0).and_then(|lease| lease.holder);
        match owner.map(|owner| table.reacquire(&0, owner, HOUR)) {
            Some(Ok(lease)) => break lease,
            _ => thread::sleep(POLL),
        }
    };
    drop(other);
    wait_until("the free partition is assigned", || {
        let owner = table.inspect(&WORKERS).and_then(|lease| lease.holder);
        assert_ne!(owner, Some(paused.holder()));
        owner.is_some()
    });
    drop(paused);
    drop(shared);
    service.stop();
}

/// Both can happen between the supervisor's `inspect` and its request.
#[test]
fn an_assignment_skips_a_held_key_and_a_closed_table() {
    let shared = new_shared();
    let mut worker = Worker::spawn(shared.clone());
    let _lease = shared.table.try_acquire(&0, HolderId::mint(), HOUR).unwrap();
    worker.assign(&shared, 0).unwrap();
    shared.table.close();
    worker.assign(&shared, 1).unwrap();
    assert!(worker.grants.is_empty());
}
