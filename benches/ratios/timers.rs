//! Timers: the total cost of a lease that ends by itself (a grant, two renewals, an expiration, a report of it),
//! against a timer without a lease that is set, reset twice and fired.

use std::future::poll_fn;
use std::hint::black_box;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::{Duration, Instant};

use bench_support::leases::{holder, key};
use leasehold::clock::ManualClock;
use leasehold::table::{DefaultHashBuilder, LeaseTable};
use tokio_util::time::DelayQueue;

use crate::measure::{Figure, Pace};
use crate::report::Report;

/// The time between a grant and a renewal, and between two renewals.
const PAUSE: Duration = Duration::from_secs(1);
/// The terms are scattered between zero and this.
const SPAN: Duration = Duration::from_secs(10);
/// The step of the clock between two sweeps.
const STEP: Duration = Duration::from_millis(1);
const BUDGET: usize = 256;

type Table = LeaseTable<u64, DefaultHashBuilder, ManualClock>;

pub(crate) fn timers(report: &Report, pace: Pace) {
    let name = "timers_whole/delayqueue";
    if !report.wants(name) {
        return;
    }
    let leases = if pace.repetitions < 7 { 200_000 } else { 1_000_000 };
    let round = |_| (table(leases), delay_queue(leases));
    let (ours, queue): (Vec<_>, Vec<_>) = (0..pace.long_rounds()).map(round).unzip();
    report.times(name, Figure::of(&ours, &queue));
}

/// Adds up the time that operations take.
struct Watch {
    spent: Duration,
    each: f64,
}

impl Watch {
    fn new(things: usize) -> Self {
        Self { spent: Duration::ZERO, each: things as f64 }
    }

    fn time<R>(&mut self, act: impl FnOnce() -> R) -> R {
        let start = Instant::now();
        let done = act();
        self.spent += start.elapsed();
        done
    }

    fn nanos_each(&self) -> f64 {
        self.spent.as_nanos() as f64 / self.each
    }
}

/// Sweeps until nothing is due, and returns how long that took.
fn sweep(table: &Table) -> Duration {
    let start = Instant::now();
    while table.sweep(BUDGET).expect("no other thread sweeps").more {}
    start.elapsed()
}

/// Returns a term between zero and the span, the same in every run.
fn term(index: usize) -> Duration {
    let micros = SPAN.as_micros() as u64;
    Duration::from_micros(1 + key(index).rotate_left(17) % micros)
}

/// Returns a table and the number of ends that its listener has received.
fn table_with_listener() -> (Table, ManualClock, Arc<AtomicU64>) {
    let (clock, received) = (ManualClock::new(), Arc::new(AtomicU64::new(0)));
    let counter = received.clone();
    let table = LeaseTable::builder()
        .clock(clock.clone())
        .sweep_by_hand()
        .listener(move |ended| {
            black_box(ended);
            // Relaxed: it only counts.
            counter.fetch_add(1, Ordering::Relaxed);
        })
        .build()
        .expect("the default settings");
    (table, clock, received)
}

/// Returns a delay that is longer than two pauses, so that no timer fires before it was reset twice.
fn delay(index: usize) -> Duration {
    term(index) + 3 * PAUSE
}

fn steps() -> u128 {
    (SPAN + 3 * PAUSE).as_nanos() / STEP.as_nanos() + 2
}

/// Returns the cost of a grant, two renewals and the sweeps.
fn table(leases: usize) -> f64 {
    let (table, clock, received) = table_with_listener();
    let mut watch = Watch::new(leases);
    let grant =
        |index| table.try_acquire(&key(index), holder(0), delay(index)).expect("it is free");
    let held: Vec<_> = watch.time(|| (0..leases).map(grant).collect());
    for _ in 0..2 {
        clock.advance(PAUSE);
        watch.time(|| {
            for (index, lease) in held.iter().enumerate() {
                lease.renew(delay(index)).expect("it is held");
            }
        });
    }
    held.into_iter().for_each(std::mem::forget);
    for _ in 0..steps() {
        clock.advance(STEP);
        watch.spent += sweep(&table);
    }
    assert_eq!(table.stats().renewals, 2 * leases as u64);
    assert_eq!(received.load(Ordering::Relaxed), leases as u64, "an event for each");
    watch.nanos_each()
}

/// With a mutex, as threads would share it. The time of tokio's own clock is not counted.
fn delay_queue(timers: usize) -> f64 {
    let paused = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime");
    paused.block_on(async {
        let mut watch = Watch::new(timers);
        let queue = Mutex::new(DelayQueue::new());
        let insert = |index| queue.lock().expect("no panics").insert(key(index), delay(index));
        let keys: Vec<_> = watch.time(|| (0..timers).map(insert).collect());
        for _ in 0..2 {
            tokio::time::advance(PAUSE).await;
            watch.time(|| {
                for (index, key) in keys.iter().enumerate() {
                    queue.lock().expect("no panics").reset(key, delay(index));
                }
            });
        }
        let mut fired = 0;
        for _ in 0..steps() {
            tokio::time::advance(STEP).await;
            fired += poll_fn(|cx| {
                let mut fired = 0;
                watch.time(|| {
                    while let Poll::Ready(Some(expired)) =
                        queue.lock().expect("no panics").poll_expired(cx)
                    {
                        black_box(expired.into_inner());
                        fired += 1;
                    }
                });
                Poll::Ready(fired)
            })
            .await;
        }
        assert_eq!(fired, timers, "each fired");
        watch.nanos_each()
    })
}
