//! One request between other work that has evicted the lock from the core's caches, as in a service.

use std::hint::black_box;
use std::time::Instant;

use bench_support::locks::{Lock, Subject};
use bench_support::workload::BenchKey;

use super::{against_best, is_selected};
use crate::measure::{Pace, order, quantile};
use crate::report::Report;

/// The memory that the other work writes: several times a typical L2 cache.
const OTHER_WORK: usize = 4 << 20;
const CACHE_LINE: usize = 64;
const REQUESTS_PER_ROUND: usize = 500;

pub(crate) fn cold(report: &Report, pace: Pace) {
    let workload = "keyed_cold";
    if !is_selected(report, workload) {
        return;
    }
    let locks = [&Lock::OURS[..], &Lock::PEERS].concat();
    let subjects: Vec<_> = locks.iter().map(|lock| lock.build::<String>(1)).collect();
    let mut memory = vec![0; OTHER_WORK];
    let mut nanos = vec![Vec::new(); locks.len()];
    for round in 0..pace.medium_rounds() {
        // The last side has no lock, and measures the timer and the copy of the key that every lock is given.
        let mut samples = vec![Vec::new(); locks.len() + 1];
        for request in round * REQUESTS_PER_ROUND..(round + 1) * REQUESTS_PER_ROUND {
            for side in order(samples.len(), request as u64) {
                let lock = subjects.get(side).map(Box::as_ref);
                samples[side].push(latency(lock, request, &mut memory));
            }
        }
        let medians: Vec<_> = samples.iter_mut().map(|side| quantile(side, 0.5)).collect();
        for (rounds, median) in nanos.iter_mut().zip(&medians) {
            rounds.push(median - medians[locks.len()]);
        }
    }
    against_best(report, workload, &locks, &nanos);
}

fn latency(lock: Option<&dyn Subject<String>>, request: usize, memory: &mut [u8]) -> f64 {
    for byte in black_box(memory).iter_mut().step_by(CACHE_LINE) {
        *byte = byte.wrapping_add(1);
    }
    let key = black_box(String::of(request));
    let start = Instant::now();
    match lock {
        Some(lock) => lock.cycle(0, &key),
        None => drop(black_box(key.clone())),
    }
    start.elapsed().as_nanos() as f64
}
