//! Expiry: the cost of sweeps and of reported ends.

use std::hint::black_box;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use leasehold::clock::ManualClock;
use leasehold::table::{Grant, LeaseTable};

use crate::cells::read_clock;
use crate::leases::{Keys, TERM, holder, key};
use crate::measure::{Figure, Pace, Round, Side, quantile};
use crate::report::Report;

/// The number of leases that are swept.
pub(crate) const LEASES: usize = 1_000_000;
/// The terms are scattered between zero and this.
pub(crate) const SPAN: Duration = Duration::from_secs(10);
/// The step of the clock between two sweeps.
pub(crate) const STEP: Duration = Duration::from_millis(1);
const BUDGET: usize = 256;

pub(crate) type Table = LeaseTable<u64, leasehold::table::DefaultHashBuilder, ManualClock>;

/// Sweeps until nothing is due, and returns how long that took.
pub(crate) fn sweep(table: &Table) -> Duration {
    let start = Instant::now();
    while table.sweep(BUDGET).expect("no other thread sweeps").more {}
    start.elapsed()
}

/// Returns a term between zero and the span, the same in every run.
pub(crate) fn term(index: usize) -> Duration {
    let micros = SPAN.as_micros() as u64;
    Duration::from_micros(1 + key(index).rotate_left(17) % micros)
}

/// Returns a table and the number of ends that its listener has received.
pub(crate) fn table_with_listener() -> (Table, ManualClock, Arc<AtomicU64>) {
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

/// Each of a million leases expires, at scattered times, and is reported to the listener.
pub(crate) fn expirations(report: &mut Report, pace: Pace) {
    let name = "sweep_per_expiration/clock";
    if !report.wants(name) {
        return;
    }
    let (mut ours, mut clock) = (Vec::new(), Vec::new());
    let mut read = Side::repeat("clock", read_clock());
    for _ in 0..pace.repetitions.clamp(2, 7) {
        ours.push(expire_all());
        clock.push(read.nanos_each(Round { number: 0, operations: 100_000 }));
    }
    let ours = vec![undisturbed(&ours) / LEASES as f64; clock.len()];
    report.times(name, Figure::of(&ours, &clock));
}

/// Returns the sum of the medians of all steps. Each repetition takes the same steps, so an interruption of one
/// repetition does not count.
fn undisturbed(repetitions: &[Vec<f64>]) -> f64 {
    let step =
        |index| quantile(&mut repetitions.iter().map(|all| all[index]).collect::<Vec<_>>(), 0.5);
    (0..repetitions[0].len()).map(step).sum()
}

/// Returns how long each sweep took, in nanoseconds.
fn expire_all() -> Vec<f64> {
    let (table, clock, received) = table_with_listener();
    for index in 0..LEASES {
        let lease = table.try_acquire(&key(index), holder(0), term(index)).expect("a new key");
        std::mem::forget(lease);
    }
    let steps = SPAN.as_nanos() / STEP.as_nanos() + 2;
    let swept = (0..steps).map(|_| {
        clock.advance(STEP);
        sweep(&table).as_nanos() as f64
    });
    let swept = swept.collect();
    assert_eq!(received.load(Ordering::Relaxed), LEASES as u64, "an event for each");
    swept
}

/// Each of a million leases is renewed after a third of its term, and none expires. Measures the share of the time that
/// sweeps take.
pub(crate) fn steady(report: &mut Report, pace: Pace) {
    let name = "sweep_steady";
    if !report.wants(name) {
        return;
    }
    let (table, clock, received) = table_with_listener();
    let grants: Vec<Grant> = (0..LEASES)
        .map(|index| {
            // Spread over the time between two renewals, like leases that are granted one by one.
            if index % (LEASES / THIRDS) == 0 {
                clock.advance(SPAN / 3 / THIRDS as u32);
            }
            table.try_acquire(&key(index), holder(0), SPAN).expect("a new key").into_grant()
        })
        .collect();
    let leases: Vec<_> = grants
        .into_iter()
        .map(|grant| leasehold::table::LeaseGuard::from_grant(&table, grant).expect("it is held"))
        .collect();
    let third = || {
        let parts = leases.chunks(LEASES / THIRDS).map(|part| {
            clock.advance(SPAN / 3 / THIRDS as u32);
            part.iter().for_each(|lease| lease.renew(SPAN).expect("it is held"));
            sweep(&table).as_nanos() as f64
        });
        parts.collect::<Vec<_>>()
    };
    // The first terms differ from the later ones.
    drop([0; 6].map(|_| third()));
    // Two terms each: a sweep visits each page in every second third, so an odd number of thirds would not repeat.
    let spans = (0..pace.repetitions.min(7)).map(|_| [0; 6].map(|_| third()).concat());
    let nanos = undisturbed(&spans.collect::<Vec<_>>());
    assert_eq!(received.load(Ordering::Relaxed), 0, "none expired");
    report.amount(name, "share", nanos / (2 * SPAN).as_nanos() as f64);
}

/// The number of steps in a third of a term. In each step, one part of the leases is renewed.
const THIRDS: usize = 1_000;

/// The keys that are granted while others expire.
const GRANTED: std::ops::Range<usize> = LEASES..LEASES + 65_536;

/// Compares the slow grants while a million leases expire within a second, and a thread sweeps them, with the slow
/// grants while no lease expires.
pub(crate) fn grants_while_sweeping(report: &mut Report, pace: Pace) {
    let name = "grant_while_sweeping/grant";
    if !report.wants(name) {
        return;
    }
    let (mut busy, mut calm) = (Vec::new(), Vec::new());
    for _ in 0..pace.repetitions.div_ceil(4) {
        let (without, with) = slow_grants();
        calm.push(without);
        busy.push(with);
    }
    report.times(name, Figure::of(&busy, &calm));
}

/// For how long grants are measured before the first lease expires, at least.
const CALM: Duration = Duration::from_millis(500);
/// The time between the end of that measurement and the first expiration.
const MARGIN: Duration = Duration::from_millis(50);

/// Returns the 99th percentile of grants in nanoseconds: before the first lease expires, and while all of them do.
fn slow_grants() -> (f64, f64) {
    let received = Arc::new(AtomicU64::new(0));
    let counter = received.clone();
    let table = LeaseTable::<u64>::builder()
        .sweeper(leasehold::table::Sweeper::new())
        .listener(move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
        })
        .events(leasehold::table::Causes::of(leasehold::table::EndCause::Expired))
        .retention(TERM)
        .build()
        .expect("settings that agree");
    // Inserts the keys first, because that takes longer than to grant them again.
    let start = Instant::now();
    (0..GRANTED.end).for_each(|index| drop(table.try_acquire(&key(index), holder(1), TERM)));
    let first_expiration = start.elapsed() * 2 + CALM + MARGIN;
    for index in 0..LEASES {
        // On a machine that is interrupted for long, some leases expire earlier.
        let left = (first_expiration + term(index) / 10).saturating_sub(start.elapsed());
        let lease = table.try_acquire(&key(index), holder(0), left.max(Duration::from_millis(1)));
        std::mem::forget(lease.expect("a known key, which is free"));
    }
    let mut nanos = Vec::with_capacity(16 << 20);
    let mut until = |end| {
        grant_until(&table, start + end, &mut nanos);
        quantile(&mut nanos, 0.99)
    };
    let calm = until(first_expiration - MARGIN);
    let busy = until(first_expiration + Duration::from_secs(1));
    // Relaxed: it only counts.
    assert_ne!(received.load(Ordering::Relaxed), 0, "none expired");
    (calm, busy)
}

/// Grants and releases until `end`, and collects how long each grant took, in nanoseconds.
fn grant_until(table: &LeaseTable<u64>, end: Instant, nanos: &mut Vec<f64>) {
    nanos.clear();
    let mut keys = Keys::new(GRANTED, 1, 0);
    loop {
        let before = Instant::now();
        // A quantile needs one, also if the machine stalled until then.
        if before > end && !nanos.is_empty() {
            break;
        }
        let lease = table.try_acquire(&keys.draw(), holder(1), TERM).expect("it is free");
        nanos.push(before.elapsed().as_nanos() as f64);
        drop(lease);
    }
}
