//! Measures a cell: short rounds of each side in turn, of which the one with the median ratio counts.
//!
//! So a disturbance, such as a changed clock rate or another process, affects all sides alike. The ratio is taken
//! within a round, where the disturbance matters least.

use std::panic::Location;
use std::time::{Duration, Instant};

use bench_support::threads::{Late, alone};

/// How long and how often to measure.
#[derive(Clone, Copy)]
pub(crate) struct Pace {
    /// The time for each side of a cell, in all rounds together. On a busy machine there are fewer rounds.
    pub(crate) side: Duration,
    /// The time that the first side should take in one round.
    pub(crate) part: Duration,
    /// The number of repetitions of measurements that need a new table each time.
    pub(crate) repetitions: usize,
    /// The number of one-off keys after which memory is measured.
    pub(crate) one_off_keys: u64,
    /// The number of keys in a burst.
    pub(crate) burst_keys: u64,
    /// How often each entry of an aged store is replaced before the timing starts.
    pub(crate) turnovers: u64,
    /// The number of requests that are replayed from the start of a trace.
    pub(crate) replayed: usize,
    /// The number of requests in one run of a guarded workload, and of a contended one.
    pub(crate) guarded: usize,
    pub(crate) contended: usize,
    /// The number of requests by each thread in one round with many held keys.
    pub(crate) held: u64,
    /// How long a million idle leases are observed.
    pub(crate) endurance: Duration,
    /// The time after which a group of cells counts as hung.
    pub(crate) timeout: Duration,
}

impl Pace {
    pub(crate) const FULL: Self = Self {
        side: Duration::from_millis(3500),
        part: Duration::from_millis(3),
        repetitions: 21,
        one_off_keys: 30_000_000,
        burst_keys: 1_000_000,
        turnovers: 128,
        replayed: 600_000,
        guarded: 200_000,
        contended: 60_000,
        held: 60_000,
        endurance: Duration::from_secs(10),
        timeout: Duration::from_secs(1200),
    };
    /// Fits the headline cases into two minutes.
    pub(crate) const HEADLINE: Self = Self { replayed: 150_000, contended: 40_000, ..Self::FULL };
    /// Fits all published cells into about a quarter of an hour. A side gets some 50 rounds: the state of the host
    /// decides more than further rounds would, so the time goes into repeated runs.
    pub(crate) const PUBLISHED: Self = Self {
        side: Duration::from_millis(150),
        repetitions: 15,
        one_off_keys: 10_000_000,
        turnovers: 32,
        replayed: 150_000,
        contended: 20_000,
        held: 30_000,
        timeout: Duration::from_secs(360),
        ..Self::FULL
    };
    pub(crate) const QUICK: Self = Self {
        side: Duration::from_millis(110),
        part: Duration::from_millis(2),
        repetitions: 3,
        one_off_keys: 3_000_000,
        burst_keys: 50_000,
        turnovers: 4,
        replayed: 60_000,
        guarded: 20_000,
        contended: 6_000,
        held: 15_000,
        endurance: Duration::from_secs(3),
        ..Self::FULL
    };

    /// With fewer rounds a median would say little.
    const ROUNDS_MIN: u64 = 10;

    /// Returns the number of rounds for a cell with many sides, each of which runs a fixed workload.
    pub(crate) fn medium_rounds(self) -> usize {
        (self.repetitions / 3).min(5)
    }

    /// Returns the number of rounds for a cell whose rounds take a second or more.
    pub(crate) fn long_rounds(self) -> usize {
        self.repetitions.div_ceil(7)
    }
}

/// Repeats a round that was late, as the machine may have stalled, and says so. Panics after three in a row.
#[track_caller]
pub(crate) fn on_time<T>(round: impl Fn() -> Result<T, Late>) -> T {
    for _ in 0..3 {
        match round() {
            Ok(result) => return result,
            Err(Late) => println!("# discarded a late round at {}", Location::caller()),
        }
    }
    panic!("three rounds in a row were late");
}

/// One side's part of one round. The number seeds the keys, so that all sides draw the same ones.
#[derive(Clone, Copy)]
pub(crate) struct Round {
    pub(crate) number: u64,
    /// The number of operations of each thread.
    pub(crate) operations: u64,
}

/// One side of a comparison: its name, and a function that does its part of a round and returns how long that took.
pub(crate) struct Side<'a> {
    pub(crate) name: &'static str,
    part: Box<dyn FnMut(Round) -> Duration + 'a>,
}

impl<'a> Side<'a> {
    pub(crate) fn new(name: &'static str, part: impl FnMut(Round) -> Duration + 'a) -> Self {
        Self { name, part: Box::new(part) }
    }

    /// Returns a side that repeats one operation on this thread.
    pub(crate) fn repeat(name: &'static str, mut operation: impl FnMut() + 'a) -> Self {
        Self::new(name, move |round| alone(round.operations, &mut operation))
    }

    /// Does a part of a round, and returns the nanoseconds for each operation. With several threads that is wall time ×
    /// threads ÷ the operations of all threads. So a side that scales perfectly has the same figure on one thread and
    /// on two.
    pub(crate) fn nanos_each(&mut self, round: Round) -> f64 {
        // Threads × operations of each are the operations of all, so the threads cancel out.
        (self.part)(round).as_nanos() as f64 / round.operations as f64
    }
}

/// The result of a comparison between the first side and another one: the round whose ratio is the median.
#[derive(Clone, Copy)]
pub(crate) struct Figure {
    pub(crate) ours: f64,
    pub(crate) reference: f64,
    pub(crate) ratio: f64,
}

impl Figure {
    /// Selects that round from the values of the two sides, and the upper one if two are in the middle.
    pub(crate) fn of(ours: &[f64], reference: &[f64]) -> Self {
        let round =
            |(&ours, &reference): (&f64, &f64)| Self { ours, reference, ratio: ours / reference };
        let mut rounds = Vec::from_iter(ours.iter().zip(reference).map(round));
        rounds.sort_by(|a, b| a.ratio.total_cmp(&b.ratio));
        rounds[rounds.len() / 2]
    }

    /// Like [`of`](Self::of), but scales both times so that the reference has its median. So the times of all sides that
    /// share the rounds and the reference are comparable, even if the machine's speed has varied.
    pub(crate) fn scaled(ours: &[f64], reference: &[f64]) -> Self {
        let ratio = Self::of(ours, reference).ratio;
        let reference = quantile(&mut reference.to_vec(), 0.5);
        Self { ours: ratio * reference, reference, ratio }
    }

    /// Returns the geometric mean of several workloads.
    pub(crate) fn mean(parts: &[Self]) -> Self {
        Self {
            ours: geometric_mean(parts.iter().map(|part| part.ours)),
            reference: geometric_mean(parts.iter().map(|part| part.reference)),
            ratio: geometric_mean(parts.iter().map(|part| part.ratio)),
        }
    }
}

pub(crate) fn geometric_mean(values: impl ExactSizeIterator<Item = f64>) -> f64 {
    let count = values.len() as f64;
    (values.map(f64::ln).sum::<f64>() / count).exp()
}

/// Measures all sides and compares the first with each of the others, in their order.
pub(crate) fn compare(mut sides: Vec<Side<'_>>, pace: Pace) -> Vec<(&'static str, Figure)> {
    let nanos = rounds(&mut sides, pace);
    let others = sides.iter().zip(&nanos).skip(1);
    others.map(|(side, reference)| (side.name, Figure::of(&nanos[0], reference))).collect()
}

/// Returns the name and the figure of the side that compares best with the first.
pub(crate) fn strongest(figures: &[(&'static str, Figure)]) -> (&'static str, Figure) {
    *figures.iter().max_by(|(_, a), (_, b)| a.ratio.total_cmp(&b.ratio)).expect("there are peers")
}

/// Returns the nanoseconds per operation of each side in each round.
pub(crate) fn rounds(sides: &mut [Side<'_>], pace: Pace) -> Vec<Vec<f64>> {
    let operations = calibrate(&mut sides[0], pace.part);
    rounds_of(sides, operations, pace)
}

/// Does the same as [`rounds`], with a given number of operations in a round.
pub(crate) fn rounds_of(sides: &mut [Side<'_>], operations: u64, pace: Pace) -> Vec<Vec<f64>> {
    let mut nanos = vec![Vec::new(); sides.len()];
    let (start, budget) = (Instant::now(), pace.side * sides.len() as u32);
    let mut number = 0;
    while number < Pace::ROUNDS_MIN || start.elapsed() < budget {
        for side in order(sides.len(), number) {
            nanos[side].push(sides[side].nanos_each(Round { number, operations }));
        }
        number += 1;
    }
    nanos
}

/// Returns the order of the sides in a round. The order is reversed in every other round, and after two rounds it
/// begins one side later. So no side is always first, or always after the same other side.
pub(crate) fn order(sides: usize, round: u64) -> impl Iterator<Item = usize> {
    let first = (round / 2) as usize;
    (0..sides).map(move |place| {
        let place = if round.is_multiple_of(2) { place } else { sides - 1 - place };
        (first + place) % sides
    })
}

/// Returns how many operations of a side take about `part`.
fn calibrate(side: &mut Side<'_>, part: Duration) -> u64 {
    let part = part.as_nanos() as f64;
    let mut operations = 256;
    loop {
        // The fastest of three, because one preemption would make every round far too short.
        let tries = (0..3).map(|_| side.nanos_each(Round { number: 0, operations }));
        let each = tries.fold(f64::MAX, f64::min);
        if each * operations as f64 > part / 2.0 {
            return ((part / each) as u64).max(1);
        }
        operations *= 2;
    }
}

/// Returns the value below which a share `q` of all values is, and reorders the values. With 0.5 it is the median, and
/// the upper one if two are in the middle.
pub(crate) fn quantile(values: &mut [f64], q: f64) -> f64 {
    let rank = ((values.len() as f64 * q) as usize).min(values.len() - 1);
    *values.select_nth_unstable_by(rank, f64::total_cmp).1
}
