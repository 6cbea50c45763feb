//! Leases that last for several terms on the real clock, and what a burst of leases leaves behind.
//!
//! Renewals and expiries are measured in the CPU time of the process, so they include the background threads, and caches that have
//! gone cold between two heartbeats.

use std::time::Duration;
use std::{fs, process, thread};

use bench_support::heaps::Heaps;
use bench_support::leases::{TERM, shuffled};
use bench_support::stores::Store;
use bench_support::threads::Late;
use cpu_time::ProcessTime;
use leasehold::{Holder, Leases};

use crate::cells::pair;
use crate::measure::{Figure, Pace, on_time};
use crate::report::Report;

/// The number of heartbeats before the timing starts, and during it. A TTL has three.
const WARM_UP: usize = 6;
const TIMED: usize = 12;
/// How often a run lets all its leases expire while it is timed. One such pass comes before.
const PASSES: usize = 2;
const BURST: usize = 200_000;
/// The leases of the burst that are never released.
const STAYING: usize = 20;
/// The untimed requests after the burst, within which the index returns to its first level.
const SETTLING: u64 = 1_000_000;

pub(crate) fn lasting(report: &Report, pace: Pace) {
    after_burst(report, pace);
    for count in [3_000, 100_000] {
        renewals(report, pace, count);
        expiries(report, pace, count);
    }
}

fn renewals(report: &Report, pace: Pace, count: usize) {
    let name = format!("beats_{count}/heaps");
    if report.wants(&name) {
        let round = |_| (on_time(|| heartbeats(count)), on_time(|| heartbeats_in_heaps(count)));
        let (ours, peer): (Vec<_>, Vec<_>) = (0..pace.long_rounds()).map(round).unzip();
        report.times(&name, Figure::of(&ours, &peer));
    }
}

/// Returns a TTL that leaves time to renew so many leases, which all fall due together.
fn ttl(count: usize) -> Duration {
    Duration::from_micros(8 * count as u64).max(Duration::from_millis(300))
}

fn heartbeats(count: usize) -> Result<f64, Late> {
    let holder = Leases::default().holder("worker", ttl(count));
    let mut held = shuffled(count, |key| holder.grant(key));
    let nanos = cpu_nanos_each(count, || held.iter_mut().all(|lease| lease.renew().is_ok()))?;
    let moved = holder.leases().stats().renewals as usize;
    assert_eq!(moved, count * (WARM_UP + TIMED), "each heartbeat moves a deadline");
    Ok(nanos)
}

/// The peer needs no thread: it sweeps once per heartbeat.
fn heartbeats_in_heaps(count: usize) -> Result<f64, Late> {
    // As for `Leases`, a key becomes free after 1.25 TTLs.
    let lifetime = ttl(count) * 5 / 4;
    let heaps = Heaps::new(lifetime);
    let held = shuffled(count, |key| (key, heaps.insert(key, (), lifetime)));
    let renew = |(key, token): &(u64, u64)| heaps.move_deadline(key, *token);
    cpu_nanos_each(count, || held.iter().all(renew) && heaps.sweep() == 0)
}

/// Returns the CPU time per lease and heartbeat. `renew_all` returns whether all leases were still valid.
fn cpu_nanos_each(count: usize, mut renew_all: impl FnMut() -> bool) -> Result<f64, Late> {
    let mut beat = |_| {
        // Never less, not even after a late heartbeat: an early renewal would only check.
        thread::sleep(ttl(count) / 3);
        Late::unless(renew_all())
    };
    (0..WARM_UP).try_for_each(&mut beat)?;
    let cpu = ProcessTime::now();
    (0..TIMED).try_for_each(&mut beat)?;
    Ok(cpu.elapsed().as_nanos() as f64 / (TIMED * count) as f64)
}

fn expiries(report: &Report, pace: Pace, count: usize) {
    let name = format!("expiry_{count}/heaps");
    if report.wants(&name) {
        let round = |_| (grants_that_expire(count), entries_that_expire(count));
        let (ours, peer): (Vec<_>, Vec<_>) = (0..pace.long_rounds()).map(round).unzip();
        report.times(&name, Figure::of(&ours, &peer));
    }
}

/// The sweeper frees the keys, and then their hung holder drops its leases.
fn grants_that_expire(count: usize) -> f64 {
    let holder = Leases::default().holder("worker", ttl(count) / 2);
    let mut hung = Vec::new();
    let nanos = cpu_nanos_per_expiry(count, || {
        hung.extend((0..count).map(|_| holder.grant(fastrand::u64(..))));
        thread::sleep(ttl(count));
        hung.clear();
    });
    let expired = holder.leases().stats().expirations as usize;
    assert_eq!(expired, count * (1 + PASSES), "each lease expires");
    nanos
}

fn entries_that_expire(count: usize) -> f64 {
    let lifetime = ttl(count) / 2;
    let heaps = Heaps::new(lifetime);
    cpu_nanos_per_expiry(count, || {
        for _ in 0..count {
            heaps.insert(fastrand::u64(..), (), lifetime);
        }
        thread::sleep(ttl(count));
        assert_eq!(heaps.sweep(), count, "each entry expires");
    })
}

fn cpu_nanos_per_expiry(count: usize, mut pass: impl FnMut()) -> f64 {
    pass();
    let cpu = ProcessTime::now();
    (0..PASSES).for_each(|_| pass());
    cpu.elapsed().as_nanos() as f64 / (PASSES * count) as f64
}

/// Measures requests for new keys on an instance that once held [`BURST`] leases.
fn after_burst(report: &Report, pace: Pace) {
    let time = format!("after_{BURST}/fresh");
    let wake_ups = format!("wake_ups_{BURST}/grown");
    if !report.wants(&time) && !report.wants(&wake_ups) {
        return;
    }
    let fresh = Leases::default().holder("worker", TERM);
    let grown = Leases::default();
    let burst = grown.holder("burst", TERM);
    let mut staying = shuffled(BURST, |key| burst.grant(key));
    staying.truncate(STAYING);
    (0..SETTLING).for_each(|_| drop(burst.grant(fastrand::u64(..))));

    let requests = |holder: Holder<u64>| {
        let mut random = fastrand::Rng::with_seed(0);
        move || drop(holder.grant(random.u64(..)))
    };
    pair(report, pace, &time, requests(grown.holder("worker", TERM)), requests(fresh));
    if cfg!(target_os = "linux") && report.wants(&wake_ups) {
        let request = requests(grown.holder("worker", Duration::from_millis(500)));
        report.amount(&wake_ups, "per_request", wake_ups_each(request));
    }
}

/// Returns how often background threads wake per request, at about 500 requests a second.
fn wake_ups_each(mut request: impl FnMut()) -> f64 {
    const REQUESTS: u32 = 500;
    let mut light_traffic = || {
        for _ in 0..REQUESTS {
            request();
            thread::sleep(Duration::from_millis(2));
        }
    };
    light_traffic();
    let before = sleeps_of_background_threads();
    light_traffic();
    (sleeps_of_background_threads() - before) / f64::from(REQUESTS)
}

/// Returns the voluntary context switches of all threads but the main one.
fn sleeps_of_background_threads() -> f64 {
    let main = process::id().to_string();
    let threads = fs::read_dir("/proc/self/task").expect("this is Linux").flatten();
    let sleeps = |status: String| -> f64 {
        let count = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
        count.and_then(|count| count.trim().parse().ok()).expect("Linux counts them")
    };
    threads
        .filter(|thread| thread.file_name() != *main)
        .filter_map(|thread| fs::read_to_string(thread.path().join("status")).ok())
        .map(sleeps)
        .sum()
}
