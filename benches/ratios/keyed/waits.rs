//! What the guarded and the contended workloads share: a backlog of requests, and the times and waits of a run.

use std::hint::black_box;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use leasehold::clock::{Clock, QuantaClock};

use super::chart::Bar;
use crate::measure::{Figure, Pace, order, quantile};

static CLOCK: LazyLock<QuantaClock> = LazyLock::new(QuantaClock::new);

/// Returns the time in ticks of about a microsecond, at a lower cost than `Instant`.
pub(super) fn now() -> u64 {
    CLOCK.now()
}

/// Computes for about so many nanoseconds.
pub(super) fn spin(nanos: u32) {
    let mut state = 1_u64;
    for _ in 0..nanos / 2 {
        state = black_box(state).wrapping_mul(31);
    }
    black_box(state);
}

/// The requests of a run. All workers draw from it, so an unfair lock gains nothing by starving some of them.
pub(super) struct Backlog {
    keys: Arc<[u64]>,
    batch: usize,
    taken: AtomicUsize,
}

impl Backlog {
    pub(super) fn new(keys: &Arc<[u64]>, batch: usize) -> Self {
        Self { keys: keys.clone(), batch: batch.max(1), taken: AtomicUsize::new(0) }
    }

    pub(super) fn take(&self) -> Option<&[u64]> {
        // Relaxed: the batches only need to be disjoint.
        self.keys.chunks(self.batch).nth(self.taken.fetch_add(1, Ordering::Relaxed))
    }
}

/// The result of one run, in nanoseconds.
pub(super) struct Sample {
    /// The wall time over the requests of all workers.
    each: f64,
    wait_p999: f64,
}

impl Sample {
    /// Times a run that returns each worker's waits, in ticks.
    pub(super) fn of(run: impl FnOnce() -> Vec<Vec<u64>>) -> Self {
        let tick = CLOCK.rate().duration_floor(1_000_000).as_secs_f64() * 1e3;
        let start = Instant::now();
        let waits = run();
        let elapsed = start.elapsed().as_nanos() as f64;
        let mut waits: Vec<_> = waits.iter().flatten().map(|&ticks| ticks as f64 * tick).collect();
        Self { each: elapsed / waits.len() as f64, wait_p999: quantile(&mut waits, 0.999) }
    }
}

/// A lock's name, and a function that makes one run on a new lock.
pub(super) type Runner<'a> = (&'static str, &'a dyn Fn() -> Sample);

/// Runs all sides in turn, and compares each of `ours` with the fastest of the `peers`.
pub(super) fn compare(
    name: &str,
    ours: &[Runner<'_>],
    peers: &[Runner<'_>],
    pace: Pace,
) -> Vec<Bar> {
    let sides = [ours, peers].concat();
    let (mut each, mut waits) = (vec![Vec::new(); sides.len()], vec![Vec::new(); sides.len()]);
    for round in 0..pace.medium_rounds() {
        for side in order(sides.len(), round as u64) {
            let sample = sides[side].1();
            each[side].push(sample.each);
            waits[side].push(sample.wait_p999);
        }
    }
    let median = |rounds: &Vec<f64>| quantile(&mut rounds.clone(), 0.5);
    let show = |side: usize| {
        let (nanos, micros) = (median(&each[side]), median(&waits[side]) / 1e3);
        format!("{} {nanos:.0} ({micros:.0})", sides[side].0)
    };
    let all: Vec<_> = (0..sides.len()).map(show).collect();
    println!("# {name}, ns (p99.9 wait, µs): {}", all.join(", "));
    let by_time = |a: &usize, b: &usize| median(&each[*a]).total_cmp(&median(&each[*b]));
    let best = (ours.len()..sides.len()).min_by(by_time).expect("there are peers");
    let bar = |side: usize| Bar {
        label: sides[side].0.into(),
        figure: Figure::of(&each[side], &each[best]),
        peer: sides[best].0,
        waits: Some([median(&waits[side]), median(&waits[best])]),
    };
    (0..ours.len()).map(bar).collect()
}
