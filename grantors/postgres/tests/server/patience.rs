//! Tests that go by the system's clock, on machines that may be too slow for them.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep, spawn};
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;

use crate::support::server;

/// Runs a test whose times are parts of a promise. If it fails and the machine was too slow for it, this says nothing about
/// leases, and the test runs again with a longer promise.
pub(crate) fn patiently(mut promise: Duration, test: impl Fn(Duration)) {
    for is_last in [false, false, false, false, true] {
        let watch = Watch::start(promise / 200);
        let result = catch_unwind(AssertUnwindSafe(|| test(promise)));
        let slowest = watch.stop();
        let Err(panic) = result else { return };
        // The shortest time on which a test relies.
        if is_last || slowest < promise / 50 {
            resume_unwind(panic);
        }
        promise *= 2;
        eprintln!("a short statement took {slowest:?}: again with a promise of {promise:?}");
    }
}

/// Does the same with a task.
pub(crate) fn patiently_await<F: Future<Output = ()>>(
    promise: Duration,
    test: impl Fn(Duration) -> F,
) {
    patiently(promise, |promise| Runtime::new().unwrap().block_on(test(promise)));
}

/// Measures how long short statements take, while a test runs.
struct Watch {
    is_over: Arc<AtomicBool>,
    thread: JoinHandle<Duration>,
}

impl Watch {
    fn start(pause: Duration) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let stop = is_over.clone();
        let runtime = Runtime::new().unwrap();
        let client = runtime.block_on(server().client());
        // As a grant does, the statement waits until the disk has what it wrote.
        let statement =
            "SET synchronous_commit = on; SELECT pg_logical_emit_message(true, 'watch', '')";
        // From one answer to the next, so that no pause is missed.
        let mut last = Instant::now();
        let thread = spawn(move || {
            let mut slowest = Duration::ZERO;
            loop {
                sleep(pause);
                runtime.block_on(client.batch_execute(statement)).unwrap();
                slowest = slowest.max(last.elapsed());
                last = Instant::now();
                // Relaxed: nothing else is shared.
                if stop.load(Ordering::Relaxed) {
                    return slowest;
                }
            }
        });
        Self { is_over, thread }
    }

    /// Returns the longest time.
    fn stop(self) -> Duration {
        // Relaxed: as above.
        self.is_over.store(true, Ordering::Relaxed);
        self.thread.join().unwrap()
    }
}
