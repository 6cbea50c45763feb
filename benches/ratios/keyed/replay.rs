//! Replays access traces as lock requests, with several in flight and beside long-held keys.
//!
//! No request waits: each key belongs to one thread, and a request for a key that is still locked is left out.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fs, io, thread};

use super::chart::Row;
use super::locks::{Lock, Script};
use super::workload::{BenchKey, Mix};
use super::{against_best, cell_name, is_selected};
use crate::leases::key;
use crate::measure::{Figure, Pace, order};
use crate::report::Report;
use crate::threads::Gate;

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
struct Shape {
    threads: usize,
    /// The number of keys that each thread keeps locked.
    in_flight: usize,
    /// The number of other keys that stay locked throughout.
    long_held: usize,
}

const LONG_HELD: Shape = Shape { threads: 1, in_flight: 1, long_held: 10_000 };

/// Returns one row for each scenario: the geometric mean over the traces, key types and numbers of requests in flight.
pub(super) fn traces(report: &mut Report, pace: Pace, traces: &[Trace]) -> Vec<Row> {
    let on = |threads| [1, 256].map(|in_flight| Shape { threads, in_flight, long_held: 0 });
    let scenarios = [
        ("t1", "Access traces, 1 thread", &on(1)[..]),
        ("t2", "Access traces, 2 threads", &on(2)),
        ("long_held", "Access traces beside 10,000 held keys", &[LONG_HELD]),
    ];
    let mut rows = Vec::new();
    for (scenario, label, shapes) in scenarios {
        let workload = format!("keyed_traces_{scenario}");
        if traces.is_empty() || !is_selected(report, &workload) {
            continue;
        }
        let mut parts = Vec::new();
        for trace in traces {
            for &shape in shapes {
                let name = format!("{workload}_{}_flight{}", trace.name, shape.in_flight);
                parts.push(compare::<u64>(report, pace, &name, trace, shape));
                parts.push(compare::<String>(report, pace, &name, trace, shape));
            }
        }
        rows.push(summarise(report, &workload, label, &parts));
    }
    rows
}

/// Replays the Zipf mix beside long-held keys, which needs no file.
pub(super) fn long_held(report: &mut Report, pace: Pace) -> Option<Row> {
    let workload = "keyed_long_held";
    if !is_selected(report, workload) {
        return None;
    }
    let trace = Trace { name: "zipf".into(), keys: Mix::Zipf.keys(0, 1, pace.replayed as u64 / 2) };
    let parts = [
        compare::<u64>(report, pace, workload, &trace, LONG_HELD),
        compare::<String>(report, pace, workload, &trace, LONG_HELD),
    ];
    Some(summarise(report, workload, "Zipf keys beside 10,000 held keys", &parts))
}

fn compare<K: BenchKey>(
    report: &mut Report,
    pace: Pace,
    name: &str,
    trace: &Trace,
    shape: Shape,
) -> Row {
    let scripts = trace.scripts::<K>(shape);
    let locks = [&Lock::OURS[..], &Lock::PEERS].concat();
    let mut nanos = vec![Vec::new(); locks.len()];
    for round in 0..pace.repetitions.min(5) {
        for side in order(locks.len(), round as u64) {
            nanos[side].push(nanos_per_request(locks[side], &scripts));
        }
    }
    let workload = format!("{name}_{}", K::NAME.to_lowercase());
    against_best(report, &workload, String::new(), &locks, &nanos)
}

/// Replays the scripts on a new lock, one thread each, so that the time includes the lock's growth.
fn nanos_per_request<K: BenchKey>(lock: Lock, scripts: &[Script<K>]) -> f64 {
    let (lock, gate) = (&*lock.build(scripts.len()), &Gate::new(scripts.len()));
    let time: Duration = thread::scope(|scope| {
        let spawn = |(thread, script)| scope.spawn(move || lock.replay(thread, script, gate));
        let threads: Vec<_> = scripts.iter().enumerate().map(spawn).collect();
        threads.into_iter().map(|thread| thread.join().expect("a measured thread")).sum()
    });
    let requests: usize = scripts.iter().map(|script| script.requests.len()).sum();
    time.as_nanos() as f64 / requests as f64
}

/// Returns the geometric mean of the parts, each of which was compared with its own fastest peer.
fn summarise(report: &mut Report, workload: &str, label: &str, parts: &[Row]) -> Row {
    let mean = |value: &dyn Fn(&Row) -> f64| {
        (parts.iter().map(|part| value(part).ln()).sum::<f64>() / parts.len() as f64).exp()
    };
    let reference = mean(&|part| part.peer_nanos);
    let ratios = std::array::from_fn(|side| {
        let ratio = mean(&|part| part.ratios[side].expect("every side was measured"));
        let figure = Figure { ours: ratio * reference, reference, ratio };
        report.times(&cell_name(workload, Lock::OURS[side]), figure);
        Some(ratio)
    });
    let is_unanimous = parts.iter().all(|part| part.peer == parts[0].peer);
    let peer = if is_unanimous { parts[0].peer } else { "varies" };
    Row { label: label.into(), ratios, peer, peer_nanos: reference }
}
