//! Actors that start on demand: `leasehold-actors`, against other actor systems and plain channels.
//!
//! Each actor adds up its messages. [`Counters`] is what a side implements, and [`Executor`] runs its callers.

pub(crate) mod calls;
mod executor;
pub(crate) mod idle;
mod ours;
mod peers;
pub(crate) mod scaling;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bench_support::leases::{Keys, key};

use self::executor::Executor;
use crate::measure::{Pace, Round, Side};

/// The number of calling tasks. Each awaits one reply at a time.
const CALLERS: usize = 64;
/// Longer than any run, so that no actor stops.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Actors that each add up their messages.
trait Counters: Send + Sync + 'static {
    /// Starts the actor if needed, and returns its new sum.
    fn add(&self, id: u64, amount: u64) -> impl Future<Output = u64> + Send;
}

/// A side's actors, and the threads that run them and their callers.
struct System<C> {
    counters: Arc<C>,
    executor: Executor,
}

impl<C: Counters> System<C> {
    /// Creates the actors' directory on a tokio runtime of its own, so that no side has the timers of another.
    fn on_tokio(threads: usize, create: impl FnOnce() -> C) -> Self {
        let runtime = executor::runtime(threads);
        let counters = Arc::new(runtime.block_on(async { create() }));
        Self { counters, executor: Executor::Tokio(runtime) }
    }

    /// Starts the actors of the first `count` keys, one after another, with a call each.
    fn start(&self, count: usize) {
        let counters = self.counters.clone();
        self.executor.run(vec![async move {
            for index in 0..count {
                assert_eq!(counters.add(key(index), 1).await, 1, "the actor is new");
            }
        }]);
    }

    /// Returns the wall time of so many calls by all tasks together, to random ones of the first `count` actors.
    fn time_calls(&self, count: usize, seed: u64, calls: u64) -> Duration {
        let task = |caller| {
            let counters = self.counters.clone();
            let mut ids = Keys::new(0..count, seed, caller);
            async move {
                for _ in (caller as u64..calls).step_by(CALLERS) {
                    assert!(counters.add(ids.draw(), 1).await > 1, "an actor keeps its state");
                }
            }
        };
        let tasks = Vec::from_iter((0..CALLERS).map(task));
        let start = Instant::now();
        self.executor.run(tasks);
        start.elapsed()
    }

    /// Returns a side whose tasks call random ones of the first `count` actors, which must be running.
    fn into_side(self, name: &'static str, count: usize) -> Side<'static> {
        Side::new(name, move |Round { number, operations }| {
            // The other sides have filled the caches. This reaches most actors.
            self.time_calls(count, 2 * number, 2 * count as u64);
            self.time_calls(count, 2 * number + 1, operations * self.executor.threads() as u64)
        })
    }
}

/// Returns the pace for rounds of thousands of calls. They are long, so the shorter paces would leave too few.
fn of_long_rounds(pace: Pace) -> Pace {
    Pace { side: (pace.side * 8).min(Duration::from_millis(1_500)), ..pace }
}
