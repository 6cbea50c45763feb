//! A thread that acts from outside a multi-thread runtime, where tokio's scheduler would leave tasks waiting.
//!
//! - **A blocked worker.** At most one parked worker waits for tokio's timers and sockets. If an event wakes that one, and
//!   its task then blocks, the others sleep on (tokio issue 4730). All healthy steps would expire. So on each *tick* the
//!   thread spawns an empty task. That wakes another worker, which takes over the timers and sockets when it parks again.
//! - **A starved global queue.** Timers wake idle actors in bursts, which overflow a worker's queue into the global one. A
//!   worker rarely polls that while it has tasks of its own, such as callers and the actors that they start. So actors would
//!   start faster than they stop, and the supervisor would wait behind them all. A task that the thread spawns joins the
//!   global queue. So a start takes its turn there by waiting for such a task.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::task::Waker;
use std::thread;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use tokio::runtime::{Handle, RuntimeFlavor, RuntimeMetrics};

use crate::time::{LONGEST, suspend};

const TICKS_PER_TERM: u32 = 4;

/// tokio's timers are no finer than this.
const PERIOD_MIN: Duration = Duration::from_millis(1);

/// A start takes its turn in the global queue once that has more tasks than this. A worker's own queue holds 256.
const BACKLOG_MAX: usize = 1_024;

pub(crate) struct Watchdog {
    /// It publishes no other memory, so its operations are relaxed.
    ticks: Arc<AtomicU64>,
    metrics: RuntimeMetrics,
    /// The tasks to wake, at most one per start. Dropping it ends the thread.
    /// `None` on a current-thread runtime, which has one worker and no overflow.
    wakers: Option<mpsc::Sender<Waker>>,
}

/// A count of ticks. It tells a sender the time without a clock read.
#[derive(Clone, Copy)]
pub(crate) struct Stamp(u64);

impl Watchdog {
    /// Starts the thread, if the runtime needs one.
    #[track_caller]
    pub(crate) fn new(runtime: &Handle, term: Duration) -> Self {
        let mut watchdog = Self { ticks: Arc::default(), metrics: runtime.metrics(), wakers: None };
        if runtime.runtime_flavor() == RuntimeFlavor::CurrentThread {
            return watchdog;
        }

        let (sender, wakers) = mpsc::channel();
        let period = (term / TICKS_PER_TERM).clamp(PERIOD_MIN, LONGEST);
        let runtime = runtime.clone();
        let ticks = watchdog.ticks.clone();
        thread::Builder::new()
            .name("leasehold-actors".into())
            .spawn(move || run(&runtime, period, &ticks, &wakers))
            .expect("the thread of a set of actors could not be spawned");
        watchdog.wakers = Some(sender);
        watchdog
    }

    #[inline]
    pub(crate) fn stamp(&self) -> Stamp {
        Stamp(self.ticks.load(Relaxed))
    }

    /// Returns whether about a term has passed since `stamp`. Without a thread, no task can be stuck, and none does.
    #[inline]
    pub(crate) fn is_a_term_old(&self, stamp: Stamp) -> bool {
        self.stamp().0 >= stamp.0 + u64::from(TICKS_PER_TERM)
    }

    /// If a task that is spawned now would overtake a long global queue, returns a future that waits for its turn in that.
    pub(crate) fn wait_for_backlog(&self) -> Option<BoxFuture<'static, ()>> {
        let wakers = self.wakers.as_ref()?;
        // What is spawned outside a task joins the global queue anyway.
        if self.metrics.global_queue_depth() <= BACKLOG_MAX || tokio::task::try_id().is_none() {
            return None;
        }
        let wakers = wakers.clone();
        Some(Box::pin(suspend(move |cx| {
            if let Err(unsent) = wakers.send(cx.waker().clone()) {
                unsent.0.wake();
            }
        })))
    }
}

fn run(runtime: &Handle, period: Duration, ticks: &AtomicU64, wakers: &mpsc::Receiver<Waker>) {
    loop {
        let next_tick = Instant::now() + period;
        while let Some(left) = next_tick.checked_duration_since(Instant::now()) {
            match wakers.recv_timeout(left) {
                // A direct wake could come while the task is still being polled, and its worker would then keep it.
                Ok(waker) => drop(runtime.spawn(async move { waker.wake() })),
                Err(RecvTimeoutError::Timeout) => break,
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
        ticks.fetch_add(1, Relaxed);
        runtime.spawn(async {});
    }
}
