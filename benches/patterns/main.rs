//! The cost of the public operations at sizes n and 10 n: `cargo bench --bench patterns --all-features -- [SUBSTRING]`.
//!
//! Fails if ten times the size makes an operation four times as slow, and a hundred times the size does so again. That
//! catches n². It passes n log n in total, and a single step where the load outgrows a cache or the index.

mod leases;
mod overload;
mod patterns;

use std::hint::black_box;
use std::pin::Pin;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use leasehold::clock::ManualClock;
use leasehold::table::LeaseTable;
use leasehold::{Key, Leases};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

const TERM: Duration = Duration::from_secs(8);
const GROWTH_MAX: u32 = 4;

/// Returns leases, and a function that advances their clock.
fn leases<K: Key>() -> (Leases<K>, impl Fn(Duration)) {
    let clock = ManualClock::new();
    let table =
        LeaseTable::builder().shards(1).clock(clock.clone()).sweep_by_hand().build().unwrap();
    (Leases::with_private_table(&table), move |time| {
        clock.advance(time);
        while table.sweep(1_000).unwrap().more {}
    })
}

fn mean<T>(count: u32, mut operation: impl FnMut(u32) -> T) -> Duration {
    let start = Instant::now();
    (0..count).for_each(|number| drop(black_box(operation(number))));
    start.elapsed() / count
}

/// Polls a request that has to wait.
fn queued<F: Future + Unpin>(mut request: F) -> F {
    assert!(Pin::new(&mut request).poll(&mut Context::from_waker(Waker::noop())).is_pending());
    request
}

/// Enables every event, so that the library does all the work for it.
struct Everything;

static HAS_EVENTS: AtomicBool = AtomicBool::new(false);

impl Subscriber for Everything {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }
    fn event(&self, _: &Event<'_>) {
        HAS_EVENTS.store(true, Ordering::Relaxed);
    }
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

struct Run {
    sizes: [u32; 2],
    only: String,
    is_smoke_test: bool,
    too_slow: Vec<String>,
}

impl Run {
    fn measure(&mut self, name: &str, time: impl Fn(u32) -> Duration) {
        if !name.contains(&self.only) || self.compare(name, self.sizes, &time) || self.is_smoke_test
        {
            return;
        }
        if !self.compare("  at ten times these sizes", self.sizes.map(|size| 10 * size), &time) {
            self.too_slow.push(name.to_owned());
        }
    }

    /// Prints the best of several runs at each size, and returns whether the operation scales. Noise only adds time, so
    /// a result that fails gets more runs.
    fn compare(&self, name: &str, sizes: [u32; 2], time: &dyn Fn(u32) -> Duration) -> bool {
        let (start, mut best) = (Instant::now(), sizes.map(time));
        let scales = |[small, large]: [Duration; 2]| large <= small * GROWTH_MAX;
        for run in 1..if self.is_smoke_test { 1 } else { 10 } {
            let secs = start.elapsed().as_secs();
            if scales(best) && (run >= 3 || secs >= 1) || secs >= 30 {
                break;
            }
            best = [0, 1].map(|size| best[size].min(time(sizes[size])));
        }
        println!("{name:64} {:>10.1?} {:>10.1?}", best[0], best[1]);
        scales(best)
    }
}

fn main() -> ExitCode {
    tracing::subscriber::set_global_default(Everything).unwrap();
    let is_smoke_test = std::env::args().any(|arg| arg == "--test");
    let only = std::env::args().skip(1).find(|arg| !arg.starts_with('-')).unwrap_or_default();
    let sizes = if is_smoke_test { [10, 100] } else { [1_500, 15_000] };
    let mut run = Run { sizes, only, is_smoke_test, too_slow: Vec::new() };
    println!("{:64} {:>10} {:>10}", "n", sizes[0], sizes[1]);
    leases::measure(&mut run);
    patterns::CASES.iter().for_each(|(name, time)| run.measure(name, time));
    overload::CASES.iter().for_each(|(name, time)| run.measure(name, time));
    if !HAS_EVENTS.load(Ordering::Relaxed) {
        println!(
            "No tracing event was emitted. To measure with them, pass --all-features to Cargo."
        );
    }
    run.too_slow.iter().for_each(|name| println!("TOO SLOW: {name}"));
    if run.too_slow.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
