//! One-off keys that all expire, on the real clock, against [`Heaps`] with a sweeper thread.
//!
//! Each run is a process of its own, so its CPU time and its peak memory include the background threads.

use std::hint::black_box;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, thread};

use bench_support::heaps::Heaps;
use cpu_time::ProcessTime;
use leasehold::Sessions;
use leasehold::table::{HolderId, LeaseTable};

use crate::lateness;
use crate::measure::{Figure, Pace, order};
use crate::memory::peak_kib;
use crate::report::Report;

/// Tells a child process what to measure: the indices of the load and the store, and the number of keys.
const CHILD: &str = "LEASEHOLD_LAPSE";
const LOADS: [Load; 2] = [Load::Steady, Load::Flood(64)];
/// The inserts per second of [`Load::Steady`].
const RATE: f64 = 400_000.0;
const INTERVAL: Duration = Duration::from_millis(1);

/// Returns a new key, whose upper half is its deadline. A table has no values that could carry it.
fn new_key(number: u64, ttl: Duration) -> u128 {
    u128::from(lateness::deadline(ttl)) << 64 | u128::from(fastrand::Rng::with_seed(number).u64(..))
}

fn deadline_of(key: u128) -> u64 {
    (key >> 64) as u64
}

/// A value of `WORDS` words that records how late it is dropped.
struct Value<const WORDS: usize>([u64; WORDS]);

impl<const WORDS: usize> Value<WORDS> {
    fn of(key: u128) -> Self {
        Self([deadline_of(key); WORDS])
    }
}

impl<const WORDS: usize> Drop for Value<WORDS> {
    fn drop(&mut self) {
        lateness::record(black_box(self.0)[0]);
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
        let insert = |number| insert(new_key(number, self.ttl()));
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
    /// A table with a listener, and the default retention.
    Table,
    /// The same, with a retention of half the TTL, and of a tenth.
    HalfRetention,
    TenthRetention,
    HeapsOfValues,
    HeapsOfHolders,
}

/// Our stores with their names in the cells, by the peer whose runs they share.
const CONTESTS: [(Store, &[(&str, Store)]); 2] = [
    (Store::HeapsOfValues, &[("sessions", Store::Dropped), ("sessions_received", Store::Received)]),
    (
        Store::HeapsOfHolders,
        &[
            ("table", Store::Table),
            ("table_half", Store::HalfRetention),
            ("table_tenth", Store::TenthRetention),
        ],
    ),
];

impl Store {
    const ALL: [Self; 7] = [
        Self::Dropped,
        Self::Received,
        Self::Table,
        Self::HalfRetention,
        Self::TenthRetention,
        Self::HeapsOfValues,
        Self::HeapsOfHolders,
    ];

    fn start(self, ttl: Duration) -> Insert {
        match self {
            Self::Dropped | Self::Received => {
                let sessions = Sessions::<u128, Value<4>>::new();
                if let Self::Received = self {
                    let mut expired = sessions.expired();
                    thread::spawn(move || expired.iter().for_each(drop));
                }
                Box::new(move |key| assert!(sessions.try_insert(key, Value::of(key), ttl).is_ok()))
            }
            Self::Table => start_table(ttl, None),
            Self::HalfRetention => start_table(ttl, Some(ttl / 2)),
            Self::TenthRetention => start_table(ttl, Some(ttl / 10)),
            Self::HeapsOfValues => start_heaps::<4>(ttl),
            Self::HeapsOfHolders => start_heaps::<1>(ttl),
        }
    }
}

fn start_table(ttl: Duration, retention: Option<Duration>) -> Insert {
    let mut builder = LeaseTable::<u128>::builder();
    if let Some(retention) = retention {
        builder = builder.retention(retention);
    }
    let table = builder.listener(|event| lateness::record(deadline_of(event.key))).build().unwrap();
    let holder = HolderId::mint();
    Box::new(move |key| _ = table.try_acquire(&key, holder, ttl).unwrap().into_grant())
}

fn start_heaps<const WORDS: usize>(ttl: Duration) -> Insert {
    let heaps = &*Box::leak(Box::new(Heaps::new(ttl)));
    thread::spawn(move || {
        loop {
            thread::sleep(INTERVAL);
            heaps.sweep();
        }
    });
    Box::new(move |key| _ = heaps.insert(key, Value::<WORDS>::of(key), ttl))
}

/// What a child prints: its CPU time per key, its peak memory, and two percentiles of the lateness.
const METRICS: [(&str, &str); 4] = [("cpu", "ns"), ("peak", "mib"), ("p50", "ns"), ("p99", "ns")];

pub(crate) fn lapses(report: &Report, pace: Pace) {
    if !cfg!(target_os = "linux") {
        return println!("# lapse_*: skipped, because the peak is read from /proc");
    }
    for load in 0..LOADS.len() {
        for (peer, ours) in CONTESTS {
            compare(report, pace, load, peer, ours);
        }
    }
}

/// Runs the selected stores and their peer in turn, under the load with this index.
fn compare(report: &Report, pace: Pace, load: usize, peer: Store, ours: &[(&str, Store)]) {
    let cell = |name: &str, metric: &str| format!("lapse_{name}_{}/{metric}", LOADS[load].name());
    let is_wanted = |name| METRICS.iter().any(|(metric, _)| report.wants(&cell(name, metric)));
    let (names, mut stores): (Vec<_>, Vec<_>) =
        ours.iter().copied().filter(|(name, _)| is_wanted(*name)).unzip();
    if names.is_empty() {
        return;
    }
    stores.push(peer);

    let mut runs = vec![Vec::new(); stores.len()];
    for round in 0..pace.long_rounds() {
        for side in order(stores.len(), round as u64) {
            runs[side].push(run_child(load, stores[side], LOADS[load].keys(pace)));
        }
    }
    let peer_runs = runs.pop().expect("the peer is the last side");
    for (name, our_runs) in names.iter().zip(&runs) {
        for (at, (metric, unit)) in METRICS.iter().enumerate() {
            let values = |runs: &[Vec<f64>]| Vec::from_iter(runs.iter().map(|run| run[at]));
            let figure = Figure::of(&values(our_runs), &values(&peer_runs));
            report.amounts(&cell(name, metric), unit, figure);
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
    while lateness::recorded() < keys {
        assert!(last_deadline.elapsed().as_secs() < 60, "expiries are missing");
        thread::sleep(INTERVAL);
    }
    let cpu = cpu.elapsed().as_nanos() / u128::from(keys);
    let [p50, p99] = [0.5, 0.99].map(lateness::quantile);
    println!("{cpu} {} {p50} {p99}", peak_kib() >> 10);
    std::process::exit(0);
}
