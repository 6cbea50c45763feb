//! One-off keys that all expire, on the real clock, against [`Heaps`] with a sweeper thread.
//!
//! Each run is a process of its own, so its CPU time and its peak memory include the background threads.

use std::hint::black_box;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{env, thread};

use bench_support::heaps::Heaps;
use cpu_time::ProcessTime;
use leasehold::Sessions;
use leasehold::table::{HolderId, LeaseTable};

use crate::measure::{Figure, Pace};
use crate::memory::peak_kib;
use crate::report::Report;

/// Tells a child process what to measure: the indices of the load and the store, and the number of keys.
const CHILD: &str = "LEASEHOLD_LAPSE";
const LOADS: [Load; 2] = [Load::Steady, Load::Flood(64)];
/// The inserts per second of [`Load::Steady`].
const RATE: f64 = 400_000.0;
const INTERVAL: Duration = Duration::from_millis(1);

/// The number of expiries that were reported, or whose values were dropped.
static EXPIRED: AtomicU64 = AtomicU64::new(0);

fn count_expiry() {
    // Relaxed: it publishes nothing.
    EXPIRED.fetch_add(1, Ordering::Relaxed);
}

/// A value of `WORDS` words that counts its drop.
struct Value<const WORDS: usize>([u64; WORDS]);

impl<const WORDS: usize> Drop for Value<WORDS> {
    fn drop(&mut self) {
        black_box(self.0);
        count_expiry();
    }
}

#[derive(Clone, Copy)]
enum Load {
    Steady,
    /// So many threads insert as fast as they can.
    Flood(u64),
}

impl Load {
    fn name(self) -> String {
        match self {
            Self::Steady => "steady".into(),
            Self::Flood(threads) => format!("flood_t{threads}"),
        }
    }

    fn ttl(self) -> Duration {
        match self {
            Self::Steady => Duration::from_secs(1),
            Self::Flood(_) => Duration::from_millis(100),
        }
    }

    fn keys(self, pace: Pace) -> u64 {
        match self {
            Self::Steady => (pace.one_off_keys / 10).max(2 * RATE as u64),
            Self::Flood(_) => (pace.one_off_keys / 10).max(1_000_000),
        }
    }

    fn run(self, keys: u64, insert: &Insert) {
        let insert = |number| insert(fastrand::Rng::with_seed(number).u128(..));
        match self {
            Self::Steady => {
                let began = Instant::now();
                let mut done = 0;
                while done < keys {
                    thread::sleep(2 * INTERVAL);
                    let due = keys.min((began.elapsed().as_secs_f64() * RATE) as u64);
                    (done..due).for_each(insert);
                    done = due;
                }
            }
            Self::Flood(threads) => thread::scope(|scope| {
                for first in 0..threads {
                    scope.spawn(move || (first..keys).step_by(threads as usize).for_each(insert));
                }
            }),
        }
    }
}

type Insert = Box<dyn Fn(u128) + Sync>;

#[derive(Clone, Copy)]
enum Store {
    /// `Sessions` without a receiver.
    Dropped,
    Received,
    /// A table with a listener, and a retention of a tenth of the TTL.
    Listener,
    HeapsOfValues,
    HeapsOfHolders,
}

impl Store {
    const ALL: [Self; 5] =
        [Self::Dropped, Self::Received, Self::Listener, Self::HeapsOfValues, Self::HeapsOfHolders];

    fn start(self, ttl: Duration) -> Insert {
        match self {
            Self::Dropped | Self::Received => {
                let sessions = Sessions::<u128, Value<4>>::new();
                if let Self::Received = self {
                    let mut expired = sessions.expired();
                    thread::spawn(move || expired.iter().for_each(drop));
                }
                Box::new(move |key| assert!(sessions.try_insert(key, Value([0; 4]), ttl).is_ok()))
            }
            Self::Listener => {
                let builder = LeaseTable::<u128>::builder().retention(ttl / 10);
                let table = builder.listener(|_| count_expiry()).build().unwrap();
                let holder = HolderId::mint();
                Box::new(move |key| _ = table.try_acquire(&key, holder, ttl).unwrap().into_grant())
            }
            Self::HeapsOfValues => start_heaps::<4>(ttl),
            Self::HeapsOfHolders => start_heaps::<1>(ttl),
        }
    }
}

fn start_heaps<const WORDS: usize>(ttl: Duration) -> Insert {
    let heaps = &*Box::leak(Box::new(Heaps::new(ttl)));
    thread::spawn(move || {
        loop {
            thread::sleep(INTERVAL);
            heaps.sweep();
        }
    });
    Box::new(move |key| _ = heaps.insert(key, Value([0; WORDS]), ttl))
}

/// What a child prints: its CPU time per key, its peak memory, and how late its last expiry was.
const METRICS: [(&str, &str); 3] = [("cpu", "ns"), ("peak", "mib"), ("late", "ms")];

pub(crate) fn lapses(report: &Report, pace: Pace) {
    if !cfg!(target_os = "linux") {
        return println!("# lapse_*: skipped, because the peak is read from /proc");
    }
    for (index, load) in LOADS.into_iter().enumerate() {
        for (name, ours, peer) in [
            ("dropped", Store::Dropped, Store::HeapsOfValues),
            ("received", Store::Received, Store::HeapsOfValues),
            ("listener", Store::Listener, Store::HeapsOfHolders),
        ] {
            let cell = |metric| format!("lapse_{}_{name}/{metric}", load.name());
            if !METRICS.iter().any(|(metric, _)| report.wants(&cell(metric))) {
                continue;
            }
            let round = |_| [ours, peer].map(|store| run_child(index, store, load.keys(pace)));
            let rounds = Vec::from_iter((0..pace.long_rounds()).map(round));
            for (at, (metric, unit)) in METRICS.iter().enumerate() {
                let side = |side: usize| Vec::from_iter(rounds.iter().map(|round| round[side][at]));
                report.amounts(&cell(metric), unit, Figure::of(&side(0), &side(1)));
            }
        }
    }
}

fn run_child(load: usize, store: Store, keys: u64) -> Vec<f64> {
    let mut child = Command::new(env::current_exe().unwrap());
    let output = child.env(CHILD, format!("{load} {} {keys}", store as usize)).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let results = String::from_utf8(output.stdout).unwrap();
    results.split_whitespace().map(|result| result.parse().unwrap()).collect()
}

/// In a child process of [`lapses`], prints the [`METRICS`] and exits.
pub(crate) fn run_if_child() {
    let Ok(order) = env::var(CHILD) else { return };
    let numbers: Vec<u64> = order.split(' ').map(|number| number.parse().unwrap()).collect();
    let [load, store, keys] = numbers[..] else { panic!("{CHILD} is not `LOAD STORE KEYS`") };
    let load = LOADS[load as usize];
    let insert = Store::ALL[store as usize].start(load.ttl());

    let cpu = ProcessTime::now();
    load.run(keys, &insert);
    let last_deadline = Instant::now() + load.ttl();
    // Relaxed: as in `count_expiry`.
    while EXPIRED.load(Ordering::Relaxed) < keys {
        assert!(last_deadline.elapsed().as_secs() < 60, "expiries are missing");
        thread::sleep(INTERVAL);
    }
    let late = last_deadline.elapsed().div_duration_f64(Duration::from_millis(1));
    // The loop above polls, so it resolves only milliseconds. A baseline near zero would make the ratio arbitrary.
    let late = late.round().max(1.0);
    println!("{} {} {late}", cpu.elapsed().as_nanos() / u128::from(keys), peak_kib() >> 10);
    std::process::exit(0);
}
