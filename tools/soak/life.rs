//! One table, from its first lease to its last.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use async_executor::Executor;
use fastrand::Rng;
use leasehold::Leases;
use leasehold::clock::{Clock, ManualClock};
use leasehold::metrics::Stats;
use leasehold::table::{HolderId, Subscription};
use leasehold::testing::history::Recorder;

use crate::plan::{End, Plan, Table};
use crate::{history, holders};

/// For how long the sweeps of a table that is not used may find more to do.
const SWEEPS_MAX: Duration = Duration::from_secs(20);

/// The counts of all tables.
#[derive(Default)]
pub(crate) struct Totals {
    stats: Stats,
    recorded: u64,
    short_hand_overs: u64,
    short_hangs: u64,
}

impl Totals {
    pub(crate) fn add(&mut self, life: Self) {
        let (total, more) = (&mut self.stats, &life.stats);
        total.grants += more.grants;
        total.waits += more.waits;
        total.hand_overs += more.hand_overs;
        total.expirations += more.expirations;
        total.revocations += more.revocations;
        total.evictions += more.evictions;
        self.recorded += life.recorded;
        self.short_hand_overs += life.short_hand_overs;
        self.short_hangs += life.short_hangs;
    }

    pub(crate) fn has_reached_the_fast_path(&self) -> bool {
        self.short_hand_overs > 0 && self.short_hangs > 0
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Stats { grants, waits, hand_overs, expirations, revocations, evictions, .. } =
            self.stats;
        write!(f, "{grants} grants ({} in histories), {waits} waits, ", self.recorded)?;
        write!(f, "{hand_overs} hand-overs, {expirations} expirations, ")?;
        write!(f, "{revocations} revocations, {evictions} evictions; outside the table: ")?;
        write!(f, "{} hand-overs, {} hangs stopped", self.short_hand_overs, self.short_hangs)
    }
}

/// Makes a table as planned, uses it, and ends it.
pub(crate) fn live(plan: &Plan) -> Totals {
    let mut random = Rng::with_seed(!plan.seed);
    let clock = ManualClock::new();
    let heard = Arc::new(AtomicU64::new(0));
    let setup = plan.setup(&clock);
    let setup = if plan.has_listener {
        let heard = heard.clone();
        setup.listener(move |_| _ = heard.fetch_add(1, Relaxed))
    } else {
        setup
    };
    let table = setup.build().unwrap_or_else(|error| panic!("{error}"));
    let ends = plan.reads_ends.then(|| table.subscribe(100).expect("it has room"));
    if plan.retention.is_none() {
        start_probation(&table);
    }
    let totals = use_table(&table, &clock, plan, &mut random);
    if plan.end == End::Dropped {
        // A thread that sweeps the table may be the one that drops it.
        drop((table, ends));
    } else {
        settle(table, ends, &clock, plan, &heard);
    }
    wait_for_threads();
    totals
}

/// Grows a table until it evicts one-off keys. The clock stands still, so none is evicted for its age.
fn start_probation(table: &Table) {
    let holder = HolderId::mint();
    for key in u64::MAX - 4_000..u64::MAX {
        drop(table.try_acquire(&key, holder, Duration::from_secs(1)));
    }
    assert!(table.stats().evictions > 0, "one-off keys were retained");
}

/// Waits until the threads of the table have ended, as they do when it is dropped. Only Linux shows them.
fn wait_for_threads() {
    // The main thread, the one that watches it, and those that all tables share.
    const LASTING: usize = 5;
    let begun = Instant::now();
    while std::fs::read_dir("/proc/self/task").is_ok_and(|tasks| tasks.count() > LASTING) {
        assert!(begun.elapsed() < SWEEPS_MAX, "the table was dropped, and its thread goes on");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Has all threads and tasks use the table until they are done.
fn use_table(table: &Table, clock: &ManualClock, plan: &Plan, random: &mut Rng) -> Totals {
    let ticks = clock.clone();
    let recorder = Recorder::new(move || ticks.now());
    // Holders have keys of their own, so their indexed leases need not exclude the table's. Its reports would miss them.
    let is_fast = !plan.has_listener && !plan.reads_ends && random.u32(..8) > 0;
    let queue = Leases::from(table.clone());
    let leases = if is_fast { Leases::with_private_table(table) } else { queue.clone() };
    let (tokens, fast_path) = (holders::Tokens::new(plan), &holders::FastPath::default());
    let since = history::Since::default();
    let is_over = AtomicBool::new(false);
    let executor = Executor::new();
    let holder = |random| {
        let hung = Vec::new();
        holders::Worker { leases: &leases, table, fast_path, plan, tokens: &tokens, random, hung }
    };
    let tasks: Vec<_> =
        (0..plan.tasks).map(|_| executor.spawn(holder(random.fork()).run())).collect();
    std::thread::scope(|threads| {
        let time = random.fork();
        let mover = threads.spawn(|| move_time(table, clock, plan, time, &is_over));
        let workers: Vec<_> = (0..plan.threads)
            .map(|number| {
                let shared = (table, &queue, plan, &since);
                let worker = history::Worker::new(shared, random.fork(), recorder.log(), number);
                threads.spawn(|| worker.run())
            })
            .collect();
        let by_holder = holder(random.fork());
        let waiter = threads.spawn(|| pollster::block_on(by_holder.run()));
        pollster::block_on(executor.run(async {
            for task in tasks {
                task.await;
            }
        }));
        workers.into_iter().chain([waiter]).for_each(|thread| thread.join().expect("no panic"));
        is_over.store(true, Relaxed);
        mover.join().expect("no panic");
    });
    let events = recorder.take();
    Totals {
        stats: table.stats(),
        recorded: if plan.steps_back { 0 } else { history::check(events, &since).granted },
        short_hand_overs: fast_path.hand_overs.load(Relaxed),
        short_hangs: fast_path.hangs.load(Relaxed),
    }
}

/// Moves the clock, and sweeps, until all others are done.
fn move_time(
    table: &Table,
    clock: &ManualClock,
    plan: &Plan,
    mut random: Rng,
    is_over: &AtomicBool,
) {
    // The number of rounds until the clock has caught up after a large step back.
    let mut behind = 0;
    while !is_over.load(Relaxed) {
        clock.advance_ticks(random.u64(..2 + plan.term_max / 4));
        if behind > 0 {
            behind -= 1;
            if behind == 0 {
                clock.advance(plan.jump);
            }
        } else if random.u32(..300) == 0 {
            // A step back can extend a lease by a whole jump, which only a jump forward ends in time.
            if plan.steps_back && random.bool() {
                clock.step_back(plan.jump);
                behind = 1 + random.u64(..50);
            } else {
                clock.advance(plan.jump);
            }
        }
        if plan.steps_back && random.u32(..10) == 0 {
            clock.step_back_ticks(1 + random.u64(..1 + plan.term_max / 4));
        }
        // Waiters depend on sweeps, and the sweeper's thread goes by the system's clock.
        let _ = table.sweep(random.choice([1, 3, 1000]).unwrap());
        std::thread::yield_now();
    }
    if behind > 0 {
        clock.advance(plan.jump);
    }
}

/// Lets all leases end, and checks that each has ended once and was reported once.
fn settle(
    table: Table,
    ends: Option<Subscription<u64>>,
    clock: &ManualClock,
    plan: &Plan,
    heard: &AtomicU64,
) {
    if plan.end == End::Closed {
        table.close();
    }
    // After a jump, leases may be reserved for some seconds. That shows only when a sweep has found the jump.
    for _ in 0..3 {
        clock.advance(Duration::from_secs(3600));
        sweep_all(&table, plan);
    }
    let (waiting, held): (_, Vec<_>) = (table.waiting(), table.iter().collect());
    assert!(waiting.is_empty() && held.is_empty(), "waiting: {waiting:?}, held: {held:?}");
    let stats = table.stats();
    let ended = stats.releases + stats.expirations + stats.revocations + stats.takeovers;
    assert_eq!(stats.grants, ended, "{stats:?}");
    if let Some(mut ends) = ends {
        let mut reported = ends.lost();
        while ends.try_recv().is_some() {
            reported += 1;
        }
        assert_eq!(reported, ended, "reported to the subscription: {stats:?}");
    }
    if plan.has_listener {
        assert_eq!(heard.load(Relaxed), ended, "reported to the listener: {stats:?}");
    }
}

/// Sweeps until there is nothing left to do. The clock stands still, so the sweeps must end.
fn sweep_all(table: &Table, plan: &Plan) {
    let (begun, mut sweeps) = (Instant::now(), 0_u64);
    loop {
        match table.sweep(1000) {
            Ok(swept) if !swept.more => return,
            Ok(_) => {}
            // The sweeper's thread is sweeping.
            Err(_) => std::thread::yield_now(),
        }
        sweeps += 1;
        let last = table.sweep(1);
        assert!(begun.elapsed() < SWEEPS_MAX, "a sweep does not end: {sweeps}, {last:?}, {plan:?}");
    }
}
