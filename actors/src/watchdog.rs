//! A thread that keeps a multi-thread runtime going while one of its workers is blocked.
//!
//! At most one parked worker waits for tokio's timers and sockets. If an event wakes that one, and its task then blocks,
//! the others sleep on (tokio issue 4730). All healthy steps would expire. A spawn from outside the runtime wakes another
//! worker, which takes over the timers and sockets when it parks again. No task can do that, as its own timer is stuck too.
//!
//! The thread also keeps a coarse clock, so that a sender can note when it has woken a task without reading a real one.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use tokio::runtime::{Handle, RuntimeFlavor};

const TICKS_PER_TERM: u32 = 4;

/// tokio's timers are no finer than this.
const PERIOD_MIN: Duration = Duration::from_millis(1);

pub(crate) struct Watchdog {
    clock: Arc<CoarseClock>,
    term: Duration,
    /// Dropping it ends the thread. `None` on a current-thread runtime, which has no other worker to wake.
    stop: Option<mpsc::Sender<()>>,
}

/// A reading of the coarse clock, in microseconds. It is never later than the real time.
#[derive(Clone, Copy)]
pub(crate) struct Stamp(u64);

struct CoarseClock {
    origin: Instant,
    /// It publishes no other memory, so its operations are relaxed.
    micros: AtomicU64,
}

impl CoarseClock {
    fn advance_to(&self, elapsed: Duration) {
        self.micros.fetch_max(elapsed.as_micros() as u64, Relaxed);
    }
}

impl Watchdog {
    /// Starts the thread, if the runtime needs one.
    #[track_caller]
    pub(crate) fn new(runtime: &Handle, term: Duration) -> Self {
        let clock = Arc::new(CoarseClock { origin: Instant::now(), micros: AtomicU64::new(0) });
        if runtime.runtime_flavor() == RuntimeFlavor::CurrentThread {
            return Self { clock, term, stop: None };
        }

        let (stop, stopped) = mpsc::channel();
        let period = (term / TICKS_PER_TERM).max(PERIOD_MIN);
        let runtime = runtime.clone();
        let ticked = clock.clone();
        let tick = move || {
            while stopped.recv_timeout(period) == Err(RecvTimeoutError::Timeout) {
                ticked.advance_to(ticked.origin.elapsed());
                runtime.spawn(async {});
            }
        };
        let thread = thread::Builder::new().name("leasehold-actors".into());
        thread.spawn(tick).expect("the thread of a set of actors could not be spawned");
        Self { clock, term, stop: Some(stop) }
    }

    pub(crate) fn stamp(&self) -> Stamp {
        Stamp(self.clock.micros.load(Relaxed))
    }

    /// Returns whether a task that was woken at `stamp` may have been stuck behind a blocked worker for a term.
    pub(crate) fn is_a_term_old(&self, stamp: Stamp) -> bool {
        if self.stop.is_none() {
            return false;
        }
        let now = self.clock.origin.elapsed();
        if now.saturating_sub(Duration::from_micros(stamp.0)) < self.term {
            return false;
        }
        // The thread may be late, and the next stamp must not be as old.
        self.clock.advance_to(now);
        true
    }
}
