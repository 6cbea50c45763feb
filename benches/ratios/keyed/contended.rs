//! Requests that wait: all workers draw from the same keys, which are those of the traces, or 64, four or one.

use std::sync::Arc;
use std::thread;

use bench_support::cpus::pin;
use bench_support::leases::key;
use bench_support::locks::{Lock, keyed_lock};
use lockable::LockPool;
use tokio::runtime::Runtime;

use super::chart::Bar;
use super::replay::Trace;
use super::tasks::{self, Guard, Mutexes, Ours, TASKS, Work};
use super::waits::{Backlog, Runner, Sample, compare, now, spin};
use crate::measure::Pace;
use crate::report::Report;

/// The number of requests that a worker takes from the backlog at once.
const BATCH: usize = 16;

#[derive(Clone, Copy)]
enum Workers {
    /// So many threads, which work for so many nanoseconds with a key, and for as long between two.
    Threads(usize, u32),
    /// Tasks on two threads, and the name of what they do.
    Tasks(&'static str, Guard, Work),
}

const THREADS: &[Workers] = &[
    Workers::Threads(2, 200),
    Workers::Threads(2, 2_000),
    Workers::Threads(16, 200),
    Workers::Threads(16, 2_000),
];
const ASYNC: &[Workers] = &[
    Workers::Tasks("yield", Guard::None, Work::Yield),
    Workers::Tasks("work200", Guard::None, Work::Spin(200)),
    Workers::Tasks("timeout", Guard::Timeout, Work::Yield),
];

impl Workers {
    fn name(self) -> String {
        match self {
            Self::Threads(count, nanos) => format!("{count}_work{nanos}"),
            Self::Tasks(name, ..) => format!("{TASKS}_{name}"),
        }
    }

    /// Returns the results of `Leases` and of `KeyedLock`.
    fn measure(self, name: &str, keys: &Arc<[u64]>, runtime: &Runtime, pace: Pace) -> Vec<Bar> {
        let backlog = || Backlog::new(keys, BATCH);
        match self {
            Self::Threads(count, nanos) => {
                let locks = [
                    Lock::SharedHolder,
                    Lock::Plain,
                    Lock::Lockmap,
                    Lock::Lockable,
                    Lock::LeakyDashmap,
                ];
                let runs = locks.map(|lock| move || threads(lock, count, nanos, &backlog()));
                let names = ["leases", "lock", "lockmap", "lockable", "dashmap"];
                let sides: Vec<Runner<'_>> =
                    names.into_iter().zip(&runs).map(|(name, run)| (name, run as _)).collect();
                compare(name, &sides[..2], &sides[2..], pace)
            }
            Self::Tasks(_, guard, work) => {
                let ours = || tasks::run(runtime, backlog(), Ours::new(false), (guard, work));
                let plain =
                    || tasks::run(runtime, backlog(), keyed_lock::<u64>(false), (guard, work));
                let dashmap = || tasks::run(runtime, backlog(), Mutexes::new(false), (guard, work));
                let lockable = || tasks::run(runtime, backlog(), LockPool::new(), (guard, work));
                compare(
                    name,
                    &[("leases", &ours), ("lock", &plain)],
                    &[("dashmap", &dashmap), ("lockable", &lockable)],
                    pace,
                )
            }
        }
    }
}

fn threads(lock: Lock, count: usize, nanos: u32, backlog: &Backlog) -> Sample {
    let lock = lock.build::<u64>(count);
    let work = |thread| {
        let _pinned = pin(thread, count);
        let mut waits = Vec::new();
        while let Some(batch) = backlog.take() {
            for key in batch {
                let asked = now();
                lock.hold(thread, key, &mut || {
                    waits.push(now().saturating_sub(asked));
                    spin(nanos);
                });
                spin(nanos);
            }
        }
        waits
    };
    Sample::of(|| {
        thread::scope(|scope| {
            let threads: Vec<_> =
                (0..count).map(|thread| scope.spawn(move || work(thread))).collect();
            threads.into_iter().map(|thread| thread.join().expect("a measured thread")).collect()
        })
    })
}

/// Returns the geometric mean and the worst case, for tasks and for threads.
pub(crate) fn contended(report: &Report, pace: Pace, traces: &[Trace]) -> Vec<Bar> {
    let among = |count| (0..pace.contended).map(|index| (key(index) >> 33) % count).collect();
    let key_sets: [(_, Arc<[u64]>); 4] = [
        ("trace", Trace::sample(traces, pace.contended)),
        ("keys64", among(64)),
        ("keys4", among(4)),
        ("key1", among(1)),
    ];
    let runtime = tasks::runtime(2);
    let mut bars = Vec::new();
    for (kind, title, all) in [("tasks", "Tasks", ASYNC), ("threads", "Threads", THREADS)] {
        let summaries = ["mean", "worst", "mean_lock", "worst_lock"]
            .map(|it| format!("contended_{kind}_{it}/best"));
        let mut leases = Vec::new();
        let mut locks = Vec::new();
        for (set, keys) in &key_sets {
            for workers in all {
                let name = format!("contended_{set}_{kind}{}", workers.name());
                let cells = [format!("{name}/best"), format!("{name}_lock/best")];
                if cells.iter().chain(&summaries).any(|cell| report.wants(cell)) {
                    let mut ours = workers.measure(&name, keys, &runtime, pace);
                    for (bar, cell) in ours.iter().zip(&cells) {
                        bar.report(report, cell);
                    }
                    locks.extend(ours.pop());
                    leases.extend(ours.pop());
                }
            }
        }
        if summaries.iter().any(|cell| report.wants(cell)) {
            let leases = mean_and_worst(title, leases);
            let locks = mean_and_worst(title, locks);
            for (bar, cell) in leases.iter().chain(&locks).zip(&summaries) {
                bar.report(report, cell);
            }
            bars.extend(leases);
        }
    }
    bars
}

fn mean_and_worst(title: &str, parts: Vec<Bar>) -> [Bar; 2] {
    let mean = Bar::mean(format!("{title}, mean of {} workloads", parts.len()), &parts);
    let worst = parts.into_iter().max_by(|a, b| a.figure.ratio.total_cmp(&b.figure.ratio));
    let label = format!("{title}, the worst of them");
    [mean, Bar { label, ..worst.expect("there are workloads") }]
}
