//! Leases that heartbeats keep for several terms, on the real clock, against [`Heaps`].
//!
//! The result is the CPU time of the process per renewal, so it includes what the sweeper does for these leases.

use std::thread;
use std::time::{Duration, Instant};

use cpu_time::ProcessTime;
use leasehold::Leases;

use crate::heaps::Heaps;
use crate::leases::key;
use crate::measure::{Figure, Pace};
use crate::report::Report;

const TERM: Duration = Duration::from_millis(600);
const HEARTBEATS_PER_TERM: u32 = 3;
const TERMS: u32 = 4;

pub(crate) fn renewed(report: &mut Report, pace: Pace) {
    for count in [10_000, 100_000] {
        let name = format!("renewed_{count}/heaps");
        if !report.wants(&name) {
            continue;
        }
        let round = |_| Some((leases(count)?, heaps(count)?));
        let rounds: Option<(Vec<_>, Vec<_>)> =
            (0..pace.repetitions.div_ceil(7)).map(round).collect();
        match rounds {
            Some((ours, peer)) => report.times(&name, Figure::of(&ours, &peer)),
            None => println!("# {name}: skipped, because a heartbeat came too late"),
        }
    }
}

fn leases(count: usize) -> Option<f64> {
    let holder = Leases::<u64>::default().holder("worker", TERM);
    let acquire = |index| holder.acquire(key(index)).wait().expect("the key is free");
    let mut held = Vec::from_iter((0..count).map(acquire));
    cpu_nanos_each(count, || held.iter_mut().all(|lease| lease.renew().is_ok()))
}

/// The peer needs no thread: it sweeps once per heartbeat.
fn heaps(count: usize) -> Option<f64> {
    let heaps = Heaps::new(TERM);
    let held = Vec::from_iter((0..count).map(key).map(|key| (key, heaps.insert(key, (), TERM))));
    let renew = |(key, token): &(u64, u64)| {
        let renewed = heaps.with(key, |entry, deadline| {
            (entry.token == *token).then(|| entry.deadline = deadline)
        });
        renewed.flatten().is_some()
    };
    cpu_nanos_each(count, || held.iter().all(renew) && heaps.sweep() == 0)
}

/// Calls `renew_all` at each heartbeat. Returns `None` if it reports that a lease has expired.
fn cpu_nanos_each(count: usize, mut renew_all: impl FnMut() -> bool) -> Option<f64> {
    let heartbeats = TERMS * HEARTBEATS_PER_TERM;
    let start = Instant::now();
    let cpu = ProcessTime::now();
    for heartbeat in 0..heartbeats {
        if !renew_all() {
            return None;
        }
        let next = TERM * (heartbeat + 1) / HEARTBEATS_PER_TERM;
        thread::sleep(next.saturating_sub(start.elapsed()));
    }
    Some(cpu.elapsed().as_nanos() as f64 / f64::from(heartbeats) / count as f64)
}
