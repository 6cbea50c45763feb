//! The latency of a request for a free key, on CPUs that have more busy threads than they can run.
//!
//! Two threads per CPU only compute. A neighbour acquires and releases other keys without a pause, and so is often
//! preempted inside a request. The measured thread wakes regularly, and times a few requests one by one. Every key is
//! new, so no request waits for a holder.
//!
//! A stall counts as one request however long it lasts, which favours a side that stalls. The measured thread can also
//! be preempted itself: the side without a lock shows what that and the timer cost.

use std::hint::black_box;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bench_support::stores::{Dashmap, Store};
use crossbeam_utils::CachePadded;
use foldhash::fast::RandomState;
use leasehold::table::LeaseTable;
use leasehold::{Holder, KeyedLock};
use lockmap::LockMap;

use crate::measure::{Pace, order, quantile};
use crate::report::Report;

const BUSY_THREADS_PER_CPU: usize = 2;
/// The shards of both peers: what `dashmap` would choose on 256 CPUs. More shards make a stall rarer, but not shorter.
const SHARDS: usize = 1_024;
/// The length of one side's round. At nice 19, the neighbour runs only about once in that time.
const ROUND: Duration = Duration::from_millis(300);
const PAUSE: Duration = Duration::from_micros(100);
/// The number of requests between two pauses.
const BURST: usize = 16;

/// The priority of the neighbour.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Priority {
    Equal,
    Nice19,
}

impl Priority {
    /// Only Linux has a nice value for each thread.
    pub(crate) const ALL: &[Self] =
        if cfg!(target_os = "linux") { &[Self::Equal, Self::Nice19] } else { &[Self::Equal] };

    fn name(self) -> &'static str {
        match self {
            Self::Equal => "equal",
            Self::Nice19 => "nice",
        }
    }

    /// Gives the calling thread this priority.
    fn adopt(self) {
        #[cfg(target_os = "linux")]
        if self == Self::Nice19 {
            use std::ffi::c_int;

            // SAFETY: this is the signature of nice(2), which accepts any increment.
            unsafe extern "C" {
                safe fn nice(increment: c_int) -> c_int;
            }
            // The range is from -20 to 19, and the result is clamped to it.
            assert_eq!(nice(39), 19, "cannot lower the thread's priority");
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subject {
    Leases,
    Lock,
    Table,
    Dashmap,
    Lockmap,
    NoLock,
}

/// Acquires and releases a key.
type Request = Box<dyn Fn(u64) + Sync>;

impl Subject {
    const ALL: [Self; 6] =
        [Self::Leases, Self::Lock, Self::Table, Self::Dashmap, Self::Lockmap, Self::NoLock];

    fn name(self) -> &'static str {
        match self {
            Self::Leases => "leases",
            Self::Lock => "lock",
            Self::Table => "table",
            Self::Dashmap => "dashmap",
            Self::Lockmap => "lockmap",
            Self::NoLock => "none",
        }
    }

    fn build(self) -> Request {
        fn of_store(store: impl Store<u64> + 'static) -> Request {
            Box::new(move |key| store.release(store.grant(key)))
        }
        match self {
            Self::Leases => of_store(Holder::open()),
            Self::Table => of_store(LeaseTable::open()),
            Self::Dashmap => of_store(Dashmap::with_shards(SHARDS)),
            Self::Lock => {
                let lock = KeyedLock::<u64>::new();
                Box::new(move |key| drop(lock.lock(key).wait()))
            }
            Self::Lockmap => {
                let hasher = RandomState::default();
                let map: LockMap<u64, (), _> =
                    LockMap::with_capacity_and_shard_amount_and_hasher(0, SHARDS, hasher);
                Box::new(move |key| drop(map.entry(key)))
            }
            Self::NoLock => Box::new(|key| _ = black_box(key)),
        }
    }
}

pub(crate) fn tail(report: &Report, pace: Pace) {
    for &priority in Priority::ALL {
        scenario(report, pace, priority);
    }
}

pub(crate) fn cell(priority: Priority, subject: Subject) -> String {
    format!("tail_{}_{}", priority.name(), subject.name())
}

fn scenario(report: &Report, pace: Pace, priority: Priority) {
    let cells = Subject::ALL.map(|subject| cell(priority, subject));
    if !cells.iter().any(|cell| report.wants(cell)) {
        return;
    }
    let requests = Subject::ALL.map(Subject::build);
    // The warm-up also starts the sweeper, which would inherit the priority of the neighbour if that started it.
    for request in &requests {
        (0..100_000).for_each(|_| request(fastrand::u64(..)));
    }
    let mut samples = Subject::ALL.map(|_| Vec::new());
    for number in 0..pace.repetitions * 2 / 3 {
        for side in order(requests.len(), number as u64) {
            round(&*requests[side], &*requests[side], priority, &mut samples[side]);
        }
    }
    for (cell, nanos) in cells.iter().zip(&mut samples) {
        report_latencies(report, cell, nanos);
    }
}

/// Prints a cell with the percentiles and the stalls of these samples.
pub(crate) fn report_latencies(report: &Report, cell: &str, nanos: &mut [f64]) {
    let [p50, p999, max] = [0.5, 0.999, 1.0].map(|share| quantile(nanos, share));
    let stalls = nanos.iter().filter(|&&nanos| nanos > 1e6).count();
    let latencies = format!("p50_ns {p50} p999_ns {p999} max_ns {max}");
    report.cell(cell, &format!("{latencies} over_1ms {stalls} requests {}", nanos.len()));
}

/// Adds the nanoseconds of each `request` of the measured thread, which is the calling one, to `samples`. Each call of
/// `request` or `neighbour` gets a random number.
pub(crate) fn round(
    request: &dyn Fn(u64),
    neighbour: &(dyn Fn(u64) + Sync),
    priority: Priority,
    samples: &mut Vec<f64>,
) {
    /// Stops the other threads, also if a request panics.
    struct StopOnDrop<'a>(&'a AtomicBool);

    impl Drop for StopOnDrop<'_> {
        fn drop(&mut self) {
            // Relaxed: the flag publishes nothing.
            self.0.store(true, Ordering::Relaxed);
        }
    }

    let stop = CachePadded::new(AtomicBool::new(false));
    // Relaxed: as above.
    let goes_on = || !stop.load(Ordering::Relaxed);
    let cpus = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        for _ in 0..BUSY_THREADS_PER_CPU * cpus {
            scope.spawn(|| while black_box(goes_on()) {});
        }
        scope.spawn(|| {
            priority.adopt();
            while goes_on() {
                neighbour(fastrand::u64(..));
            }
        });
        let began = Instant::now();
        while began.elapsed() < ROUND {
            thread::sleep(PAUSE);
            for _ in 0..BURST {
                let key = fastrand::u64(..);
                let start = Instant::now();
                request(key);
                samples.push(start.elapsed().as_nanos() as f64);
            }
        }
    });
}
