//! Requests that wait, with more threads and longer runs than loom can explore. The real code runs under shuttle's
//! random schedulers, with pages of two slots and stamps of two bits. Run with `RUSTFLAGS="--cfg leasehold_shuttle"`,
//! in release.
//!
//! - Two holders never have one resource at once, as a plain cell and the tokens show.
//! - First come, first served: if a holder sees requests that wait, they are granted after it in that order.
//! - All requests get on: a lost wake-up is a deadlock, which shuttle reports.
//! - In the end no waiter and no lease is left, and each resource can be acquired.

use std::collections::{BTreeMap, HashMap};
use std::future::Future;
use std::hash::{BuildHasher, Hasher};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::table::{HolderId, LeaseGuard, LeaseTable, Revoke, TryAcquireError};
use shuttle::rand::{Rng, thread_rng};
use shuttle::scheduler::{PctScheduler, RandomScheduler, Scheduler};
use shuttle::sync::atomic::{AtomicU64, Ordering};
use shuttle::thread::{self, Thread};

const TERM: Duration = Duration::from_millis(10);
const KEYS: u64 = 2;
/// Fixed, so that each run explores the same schedules.
const SEED: u64 = 0x1ea5e;

/// Keys are their own hashes, so that shuttle can repeat a run.
#[derive(Clone, Default)]
struct Identity(u64);

impl BuildHasher for Identity {
    type Hasher = Self;

    fn build_hasher(&self) -> Self {
        Self(0)
    }
}

impl Hasher for Identity {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("keys are u64")
    }

    fn write_u64(&mut self, key: u64) {
        self.0 = key;
    }
}

type Table = LeaseTable<u64, Identity, ManualClock>;
type Guard<'t> = LeaseGuard<'t, u64, Identity, ManualClock>;

fn table(clock: &ManualClock) -> Table {
    let builder = LeaseTable::builder().shards(1).retention(TERM * 1000).sweep_by_hand();
    builder.hasher(Identity::default()).clock(clock.clone()).build().unwrap()
}

/// Runs a model many times, with both schedulers.
fn explore(runs: usize, model: impl Fn() + Send + Sync + 'static) {
    let model = Arc::new(model);
    let schedulers: [Box<dyn Scheduler + Send>; 2] = [
        Box::new(RandomScheduler::new_from_seed(SEED, runs)),
        Box::new(PctScheduler::new_from_seed(SEED, 4, runs)),
    ];
    for scheduler in schedulers {
        let mut config = shuttle::Config::new();
        config.silence_warnings = true;
        let model = model.clone();
        shuttle::Runner::new(scheduler, config).run(move || model());
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

fn poll<F: Future + Unpin>(task: &mut F) -> Poll<F::Output> {
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    Pin::new(task).poll(&mut Context::from_waker(&waker))
}

fn block_on<F: Future + Unpin>(mut task: F) -> F::Output {
    loop {
        if let Poll::Ready(done) = poll(&mut task) {
            return done;
        }
        thread::park();
    }
}

/// The results of a run's threads.
#[derive(Default)]
struct Findings {
    /// The holder of each grant, by key and token.
    grants: BTreeMap<(u64, u64), u64>,
    /// The holders that a lease's holder saw waiting, with the key and the token of the lease.
    seen: Vec<(u64, u64, Vec<u64>)>,
    /// Whether a request had to go to the end of a queue, because there was no slot to move the queue to.
    asked_again: bool,
}

impl Findings {
    fn grant(&mut self, key: u64, lease: &Guard<'_>) {
        let known = self.grants.insert((key, lease.token().get()), lease.holder().get());
        assert!(known.is_none(), "one token, granted twice");
    }

    /// Checks that requests were granted in their order. Only possible if none has left the queue.
    fn assert_in_order(&self) {
        if self.asked_again {
            return;
        }
        for (key, token, waiters) in &self.seen {
            let after = self.grants.range((*key, token + 1)..(*key + 1, 0));
            let granted: Vec<u64> = after.map(|(_, holder)| *holder).take(waiters.len()).collect();
            assert_eq!(granted, *waiters, "after token {token} of {key}");
        }
    }
}

struct Run {
    table: Table,
    clock: ManualClock,
    findings: Mutex<Findings>,
    /// The holder that works with each resource, by key.
    inside: [AtomicU64; KEYS as usize + 1],
    running: AtomicU64,
}

impl Run {
    fn new(threads: u64) -> Arc<Self> {
        let clock = ManualClock::new();
        let inside = [const { 0 }; KEYS as usize + 1].map(AtomicU64::new);
        let (table, findings) = (table(&clock), Mutex::default());
        Arc::new(Self { table, clock, findings, inside, running: AtomicU64::new(threads) })
    }

    fn note(&self, key: u64, lease: &Guard<'_>) {
        self.findings.lock().unwrap().grant(key, lease);
    }

    /// Works under a lease that does not expire, and notes which requests wait.
    fn work(&self, key: u64, lease: &Guard<'_>) {
        self.note(key, lease);
        let inside = &self.inside[key as usize];
        let holder = lease.holder().get();
        assert_eq!(inside.swap(holder, Ordering::Relaxed), 0, "only one holder at a time");
        let waiters = self.table.waiters(&key);
        let waiters: Vec<u64> = waiters.iter().map(|waiter| waiter.holder.get()).collect();
        let entry = (key, lease.token().get(), waiters);
        self.findings.lock().unwrap().seen.push(entry);
        assert!(lease.check().is_ok());
        assert_eq!(inside.swap(0, Ordering::Relaxed), holder, "only one holder at a time");
    }

    /// Grows the table, so that pages are replaced.
    fn grow(&self, key: u64) {
        drop(self.table.try_acquire(&key, HolderId::mint(), TERM).unwrap());
    }

    fn assert_over(&self) {
        assert!(self.table.waiting().is_empty(), "no request waits");
        assert!(self.table.is_empty(), "no lease is held");
        for key in 1..=KEYS {
            drop(self.table.try_acquire(&key, HolderId::mint(), TERM).expect("it is free"));
        }
    }
}

fn spawn(run: &Arc<Run>, act: impl FnOnce(&Run) + Send + 'static) -> thread::JoinHandle<()> {
    let run = run.clone();
    thread::spawn(move || {
        act(&run);
        run.running.fetch_sub(1, Ordering::Relaxed);
    })
}

/// Threads and tasks wait for two resources and never give up, while the table grows. Each resource has one holder at a
/// time, and requests are granted in their order.
#[test]
fn all_requests_stay() {
    explore(2000, || {
        let run = Run::new(5);
        let mut threads: Vec<_> = (0..4)
            .map(|_| {
                spawn(&run, move |run| {
                    for _ in 0..3 {
                        let (key, holder) = (thread_rng().gen_range(1..=KEYS), HolderId::mint());
                        let mut request = run.table.queued(&key, holder, TERM);
                        let lease = block_on(&mut request).unwrap();
                        run.findings.lock().unwrap().asked_again |= request.has_asked_again();
                        run.work(key, &lease);
                        lease.release().unwrap();
                    }
                })
            })
            .collect();
        threads.push(spawn(&run, |run| (10..14).for_each(|key| run.grow(key))));
        threads.into_iter().for_each(|thread| thread.join().unwrap());
        run.findings.lock().unwrap().assert_in_order();
        run.assert_over();
    });
}

/// Some requests are dropped while they wait. Others want both resources.
#[test]
fn some_requests_are_dropped() {
    explore(2000, || {
        let run = Run::new(5);
        let threads = (0..5).map(|n| {
            spawn(&run, move |run| {
                for _ in 0..2 {
                    let (key, holder) = (thread_rng().gen_range(1..=KEYS), HolderId::mint());
                    match n {
                        0 | 1 => {
                            let mut task = run.table.queued(&key, holder, TERM);
                            for _ in 0..thread_rng().gen_range(1..4) {
                                if let Poll::Ready(lease) = poll(&mut task) {
                                    run.work(key, &lease.unwrap());
                                    break;
                                }
                                thread::yield_now();
                            }
                        }
                        2 | 3 => {
                            let both = [1, 2];
                            let leases = both
                                .map(|key| block_on(run.table.queued(&key, holder, TERM)).unwrap());
                            both.iter().zip(&leases).for_each(|(key, lease)| run.work(*key, lease));
                        }
                        _ => {
                            let lease = block_on(run.table.queued(&key, holder, TERM)).unwrap();
                            run.work(key, &lease);
                        }
                    }
                }
            })
        });
        let threads: Vec<_> = threads.collect();
        threads.into_iter().for_each(|thread| thread.join().unwrap());
        run.assert_over();
    });
}

/// Leases are revoked and expire meanwhile. Two are never valid at once, and all requests are granted.
#[test]
fn leases_end_early() {
    explore(1500, || {
        let run = Run::new(4);
        let mut threads: Vec<_> = (0..4)
            .map(|_| {
                spawn(&run, move |run| {
                    for _ in 0..2 {
                        let (key, holder) = (thread_rng().gen_range(1..=KEYS), HolderId::mint());
                        let lease = block_on(run.table.queued(&key, holder, TERM));
                        let lease = lease.unwrap();
                        run.note(key, &lease);
                        // Later holders store larger tokens, and then this lease must be over.
                        let newest = &run.inside[key as usize];
                        newest.fetch_max(lease.token().get(), Ordering::Relaxed);
                        let _ = lease.renew(TERM);
                        let over = newest.load(Ordering::Relaxed) > lease.token().get();
                        assert!(!over || lease.check().is_err(), "two holders");
                        match thread_rng().gen_range(0..3) {
                            // Left to expire, like the lease of a crashed worker.
                            0 => drop(lease.into_grant()),
                            1 => drop(run.table.revoke(&key, Revoke::After(TERM / 2))),
                            _ => drop(lease),
                        }
                    }
                })
            })
            .collect();
        let ticker = run.clone();
        threads.push(thread::spawn(move || {
            while ticker.running.load(Ordering::Relaxed) > 0 {
                ticker.clock.advance(TERM / 4);
                let _ = ticker.table.sweep(4).unwrap();
                if thread_rng().gen_bool(0.1) {
                    let _ = ticker.table.revoke(&1, Revoke::Now);
                }
                thread::yield_now();
            }
        }));
        threads.into_iter().for_each(|thread| thread.join().unwrap());
        run.clock.advance(TERM * 2);
        while run.table.sweep(4).unwrap().more {}
        let tokens = &run.findings.lock().unwrap().grants;
        let by_holder: HashMap<_, _> = tokens.iter().map(|(at, holder)| (holder, at)).collect();
        assert_eq!(by_holder.len(), tokens.len(), "each is granted once");
        run.assert_over();
    });
}

/// The table is closed in the middle of the run. All requests return, with a lease or with the error.
#[test]
fn the_table_is_closed() {
    explore(1500, || {
        let run = Run::new(4);
        let mut threads: Vec<_> = (0..4)
            .map(|_| {
                spawn(&run, move |run| {
                    for _ in 0..2 {
                        let (key, holder) = (thread_rng().gen_range(1..=KEYS), HolderId::mint());
                        let lease = block_on(run.table.queued(&key, holder, TERM));
                        match lease {
                            Ok(lease) if lease.check().is_ok() => run.work(key, &lease),
                            // It was granted while the table was closed, and is over.
                            Ok(_) => {}
                            Err(error) => assert_eq!(error, TryAcquireError::Closed),
                        }
                    }
                })
            })
            .collect();
        let closer = run.clone();
        threads.push(thread::spawn(move || closer.table.close()));
        threads.into_iter().for_each(|thread| thread.join().unwrap());
        assert!(run.table.waiting().is_empty() && run.table.is_empty());
    });
}
