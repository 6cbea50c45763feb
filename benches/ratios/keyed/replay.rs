//! Replays access traces as lock requests, with several in flight and beside long-held keys.
//!
//! No request waits: each key belongs to one thread, and a request for a key that is still locked is left out.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io, thread};

use bench_support::cpus::pin;
use bench_support::leases::key;
use bench_support::locks::{Lock, Script};
use bench_support::threads::Gate;
use bench_support::workload::{BenchKey, zipf};

use super::chart::Bar;
use super::{Row, against_best, cell_name, is_selected};
use crate::measure::{Pace, order};
use crate::report::Report;

/// The keys that an application accessed, in order.
pub(crate) struct Trace {
    name: String,
    keys: Vec<u64>,
}

impl Trace {
    /// Reads the first `limit` big-endian keys of a file.
    pub(crate) fn read(file: &Path, key_bytes: usize, limit: usize) -> Result<Self, String> {
        if !(1..=8).contains(&key_bytes) {
            return Err(format!("a key has 1 to 8 bytes, not {key_bytes}"));
        }
        let is_compressed = file.extension().is_some_and(|it| it == "xz");
        let bytes = if is_compressed { decompress(file) } else { fs::read(file) };
        let bytes = bytes.map_err(|error| format!("cannot read {}: {error}", file.display()))?;
        if bytes.is_empty() || bytes.len() % key_bytes != 0 {
            return Err(format!("{} is not a sequence of {key_bytes}-byte keys", file.display()));
        }
        let number = |bytes: &[u8]| bytes.iter().fold(0, |high, &low| high << 8 | u64::from(low));
        Ok(Self {
            name: file.file_stem().unwrap_or_default().to_string_lossy().into_owned(),
            keys: bytes.chunks(key_bytes).take(limit).map(number).collect(),
        })
    }

    /// Returns a synthetic trace, for runs without files.
    pub(crate) fn zipf(length: usize) -> Self {
        Self { name: "zipf".into(), keys: zipf(length) }
    }

    /// Returns `length` keys: equal parts from the start of each trace, which repeats if it is too short.
    pub(super) fn sample(traces: &[Self], length: usize) -> Arc<[u64]> {
        let parts = traces.iter().flat_map(|it| it.keys.iter().cycle().take(length / traces.len()));
        parts.copied().collect()
    }

    fn scripts<K: BenchKey>(&self, shape: Shape) -> Vec<Script<K>> {
        let Shape { threads, in_flight, long_held } = shape;
        let used: HashSet<_> = self.keys.iter().collect();
        let mut unused = (0..=u64::MAX).rev().filter(|key| !used.contains(key)).map(K::from_number);
        let script = |_| {
            let long_held = unused.by_ref().take(long_held / threads).collect();
            Script { long_held, requests: Vec::new(), in_flight }
        };
        let mut scripts: Vec<_> = (0..threads).map(script).collect();
        let mut free_from = HashMap::new();
        for &number in &self.keys {
            let requests = &mut scripts[(key(number as usize) >> 32) as usize % threads].requests;
            let free_from = free_from.entry(number).or_insert(0);
            if *free_from <= requests.len() {
                *free_from = requests.len() + in_flight;
                requests.push(K::from_number(number));
            }
        }
        scripts
    }
}

fn decompress(file: &Path) -> io::Result<Vec<u8>> {
    let mut xz = Command::new("xz");
    xz.arg("-dc").stdin(fs::File::open(file)?).stderr(Stdio::inherit());
    let output = xz.output().map_err(|error| io::Error::other(format!("xz: {error}")))?;
    output.status.success().then_some(output.stdout).ok_or_else(|| io::Error::other("xz failed"))
}

#[derive(Clone, Copy)]
pub(super) struct Shape {
    threads: usize,
    /// The number of keys that each thread keeps locked.
    in_flight: usize,
    /// The number of other keys that stay locked throughout.
    long_held: usize,
}

const fn on(threads: usize, in_flight: usize) -> Shape {
    Shape { threads, in_flight, long_held: 0 }
}

type Scenario = (&'static str, &'static [Shape]);

pub(super) const SCENARIOS: [Scenario; 3] = [
    ("t1", &[on(1, 1), on(1, 256)]),
    ("t2", &[on(2, 1), on(2, 256)]),
    ("long_held", &[Shape { long_held: 10_000, ..on(1, 1) }]),
];

pub(crate) fn scenarios(report: &Report, pace: Pace, all: &[Trace]) {
    for scenario in SCENARIOS {
        traces(report, pace, all, scenario);
    }
}

/// Returns the geometric mean over the traces, key types and shapes, if the scenario is selected.
pub(super) fn traces(
    report: &Report,
    pace: Pace,
    traces: &[Trace],
    (scenario, shapes): Scenario,
) -> Option<Row> {
    let workload = format!("keyed_traces_{scenario}");
    let typical = format!("keyed_typical_{scenario}");
    if !is_selected(report, &workload) && !is_selected(report, &typical) {
        return None;
    }
    let mut parts = [const { Vec::new() }; Lock::OURS.len()];
    for trace in traces {
        for &shape in shapes {
            let name = format!("{workload}_{}_flight{}", trace.name, shape.in_flight);
            for compare in [compare::<u64>, compare::<String>] {
                let row = compare(report, pace, &name, trace, shape);
                parts.iter_mut().zip(row).for_each(|(bars, bar)| bars.push(bar));
            }
        }
    }
    // A mean has no single peer, so the overview quotes the first workload: integer keys, with one request in flight.
    for (bars, lock) in parts.iter().zip(Lock::OURS) {
        report.times_and_peer(&cell_name(&typical, lock), bars[0].figure, bars[0].peer);
    }
    let means = parts.map(|bars| Bar::mean(workload.clone(), &bars));
    for (mean, lock) in means.iter().zip(Lock::OURS) {
        mean.report(report, &cell_name(&workload, lock));
    }
    Some(means)
}

fn compare<K: BenchKey>(
    report: &Report,
    pace: Pace,
    name: &str,
    trace: &Trace,
    shape: Shape,
) -> Row {
    let scripts = trace.scripts::<K>(shape);
    let locks = [&Lock::OURS[..], &Lock::PEERS].concat();
    let mut nanos = vec![Vec::new(); locks.len()];
    for round in 0..pace.medium_rounds() {
        for side in order(locks.len(), round as u64) {
            nanos[side].push(nanos_per_request(locks[side], &scripts));
        }
    }
    let workload = format!("{name}_{}", K::NAME.to_lowercase());
    against_best(report, &workload, &locks, &nanos)
}

/// Replays the scripts on a new lock, one thread each, so that the time includes the lock's growth.
fn nanos_per_request<K: BenchKey>(lock: Lock, scripts: &[Script<K>]) -> f64 {
    let (lock, gate) = (&*lock.build(scripts.len()), &Gate::new(scripts.len()));
    let replay = |thread, script| {
        let _pinned = pin(thread, scripts.len());
        lock.replay(thread, script, gate)
    };
    let time: Duration = thread::scope(|scope| {
        let spawn = |(thread, script)| scope.spawn(move || replay(thread, script));
        let threads: Vec<_> = scripts.iter().enumerate().map(spawn).collect();
        threads.into_iter().map(|thread| thread.join().expect("a measured thread")).sum()
    });
    let requests: usize = scripts.iter().map(|script| script.requests.len()).sum();
    time.as_nanos() as f64 / requests as f64
}
