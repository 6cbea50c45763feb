//! The time of a request in a large pool, over that in a pool of two.
//!
//! Every thread of the pool has used the instance. Scattered pairs of them then work in turn, so that the result does
//! not depend on the number of CPUs.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};
use std::{hint, thread};

use bench_support::cpus::pin;

use super::kinds::{KINDS, Request, key};
use crate::measure::{Figure, Pace};
use crate::report::Report;

const THREADS: usize = 512;
/// The number of pairs that are timed, and the number of requests by each of their threads.
const PAIRS: usize = 24;
const TIMED: u64 = 30_000;
/// The number of requests that each thread has made before.
const WARM_UP: u64 = 64;

pub(crate) fn time_in_pools(report: &Report, pace: Pace) {
    let cell = |kind: &str| format!("large_pool_{kind}_{THREADS}/two");
    let mut figures = Vec::new();
    for (kind, create) in KINDS {
        if !report.wants(&cell(kind)) && !report.wants(&cell("worst")) {
            continue;
        }
        let round = |_| (mean_nanos(&create(), THREADS), mean_nanos(&create(), 2));
        let (large, small): (Vec<_>, Vec<_>) = (0..pace.long_rounds()).map(round).unzip();
        let figure = Figure::of(&large, &small);
        report.times(&cell(kind), figure);
        figures.push(figure);
    }
    if let Some(worst) = figures.into_iter().max_by(|a, b| a.ratio.total_cmp(&b.ratio)) {
        report.times(&cell("worst"), worst);
    }
}

/// One thread's part of a pair's work.
struct Order {
    /// 0 or 1. It selects the keys, so that all pools use the same ones.
    seat: usize,
    requests: u64,
}

/// Returns the mean time of a request in a pool with an even number of threads.
fn mean_nanos(request: &Request, size: usize) -> f64 {
    let arrived = &AtomicUsize::new(0);
    let (done, times) = mpsc::channel();
    thread::scope(|scope| {
        let pool = Vec::from_iter((0..size).map(|_| {
            let (sender, orders) = mpsc::channel();
            let done = done.clone();
            scope.spawn(move || work(request, &orders, arrived, &done));
            sender
        }));
        let run = |pair: [usize; 2], requests| {
            for (seat, thread) in pair.into_iter().enumerate() {
                pool[thread].send(Order { seat, requests }).unwrap();
            }
            times.recv().unwrap().max(times.recv().unwrap())
        };
        run([0, 1], TIMED);
        for first in (0..size).step_by(2) {
            run([first, first + 1], WARM_UP);
        }
        let mut random = fastrand::Rng::with_seed(1);
        let timed = (0..PAIRS).map(|pair| {
            let first = pair * size / PAIRS;
            run([first, (first + random.usize(1..size)) % size], TIMED)
        });
        timed.sum::<Duration>().as_nanos() as f64 / (PAIRS as f64 * TIMED as f64)
    })
}

fn work(
    request: &Request,
    orders: &Receiver<Order>,
    arrived: &AtomicUsize,
    done: &Sender<Duration>,
) {
    for Order { seat, requests } in orders {
        let _pinned = pin(seat, 2);
        // Relaxed, both: the count only makes the two threads start together.
        let both = (arrived.fetch_add(1, Ordering::Relaxed) | 1) + 1;
        while arrived.load(Ordering::Relaxed) < both {
            // A timed pair spins, so that the scheduler puts it on two CPUs even if pinning has failed.
            if requests == TIMED { hint::spin_loop() } else { thread::yield_now() }
        }
        let began = Instant::now();
        for index in 0..requests {
            request(key(seat, index));
        }
        done.send(began.elapsed()).unwrap();
    }
}
