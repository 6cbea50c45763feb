//! Backpressure without blocking: threads that cause events faster than one consumer takes them yield their CPU.
//!
//! Any number of threads can end leases, but a listener or a receiver is one thread. With a fair share of the CPUs it
//! falls behind, and its queue grows without a bound. Blocking the producers would let a stuck consumer stop them. So:
//!
//! - The [`Pressure`] rises with the backlog. Under pressure a producer yields once per [`BATCH`] events, which lets a
//!   preempted consumer run.
//! - With idle cores a yield returns at once. So the producer repeats it until its batch has taken a minimum time, which
//!   doubles with each step of pressure. The backlog settles where the two rates meet.
//! - Half of what the consumer takes becomes an *allowance*, which producers use without yielding. So a backlog that is
//!   draining, as after a mass expiry, slows nobody.
//! - Each yield spends a *credit*, and only the consumer's [`Progress`] restores them. So a stuck or slow consumer costs
//!   all producers together [`CREDITS`] yields, once.
//!
//! All state here is a hint: a lost update changes only how often a thread yields. Models do not see it.

use core::cell::Cell;
use core::time::Duration;
use std::time::Instant;

use crate::sync::std_atomic::{AtomicU32, AtomicUsize, Ordering};
use crate::sync::thread;

/// Models have no time, and WebAssembly may have no clock.
const IS_ENABLED: bool = !cfg!(any(leasehold_loom, leasehold_shuttle, target_family = "wasm"));

/// The queued events that make one step of pressure.
const BACKLOG_STEP: usize = 8192;
/// The lag of the sweeper that makes one step of pressure.
pub(crate) const LAG_STEP: Duration = Duration::from_millis(10);
/// The number of events between two pauses of a producer.
pub(crate) const BATCH: u32 = 16;
/// The minimum time of a batch at the highest pressure. A producer that takes longer anyway never yields.
const BATCH_TIME_MAX: Duration = Duration::from_micros(1 << Pressure::MAX.0);
/// The yields that producers make without seeing progress. They take a millisecond or two on an idle core.
const CREDITS: u32 = 4096;
/// The events that producers can save up.
const ALLOWANCE_MAX: u32 = 4096;
/// For how long a producer yields without seeing progress. On a busy core each yield can take a time slice.
const PATIENCE: Duration = Duration::from_millis(100);

/// How far a consumer is behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Pressure(pub(crate) u8);

impl Pressure {
    pub(crate) const NONE: Self = Self(0);
    const MAX: Self = Self(11);

    #[inline]
    pub(crate) fn of_backlog(events: usize) -> Self {
        Self((events / BACKLOG_STEP).min(Self::MAX.0.into()) as u8)
    }

    pub(crate) fn of_lag(lag: Duration) -> Self {
        Self((lag.as_millis() / LAG_STEP.as_millis()).min(Self::MAX.0.into()) as u8)
    }

    fn batch_time(self) -> Duration {
        Duration::from_micros(1 << self.0)
    }
}

/// What a producer remembers of its last pause.
#[derive(Clone, Copy)]
struct Producer {
    resumed_at: Instant,
    /// The consumer's [`Backpressure::refills`] at that time.
    refills: u32,
    /// For how long it has yielded since that number changed.
    yielded: Duration,
}

std::thread_local! {
    static EVENTS: Cell<u32> = const { Cell::new(0) };
    static PRODUCER: Cell<Option<Producer>> = const { Cell::new(None) };
}

/// Counts an event of the calling thread, and returns whether it completes a batch.
#[inline]
pub(crate) fn completes_batch() -> bool {
    IS_ENABLED
        && EVENTS
            .try_with(|events| events.replace((events.get() + 1) % BATCH) == 0)
            .unwrap_or(false)
}

/// Returns the time, for [`Progress::set_busy_since`], unless backpressure is disabled.
#[inline]
pub(crate) fn now() -> Option<Instant> {
    IS_ENABLED.then(Instant::now)
}

/// Returns a number that no other living thread has.
fn this_thread() -> usize {
    EVENTS.try_with(|events| events.as_ptr().addr()).unwrap_or(0)
}

/// What one consumer shares with its producers.
pub(crate) struct Backpressure {
    allowance: AtomicU32,
    credits: AtomicU32,
    /// How often the credits were restored.
    refills: AtomicU32,
    /// The thread that consumed last. It may be a producer too, and gains nothing by yielding to itself.
    consumer: AtomicUsize,
}

impl Backpressure {
    pub(crate) fn new() -> Self {
        Self {
            allowance: 0.into(),
            credits: CREDITS.into(),
            refills: 0.into(),
            consumer: usize::MAX.into(),
        }
    }

    /// Yields as the pressure demands, after a batch of `events`.
    pub(crate) fn pause(&self, pressure: Pressure, events: u32) {
        if IS_ENABLED && pressure > Pressure::NONE {
            self.pause_with(pressure, events, &Instant::now, &thread::yield_now);
        }
    }

    #[cold]
    fn pause_with(
        &self,
        pressure: Pressure,
        events: u32,
        now: &dyn Fn() -> Instant,
        yield_now: &dyn Fn(),
    ) {
        // Relaxed, all: a stale value changes only how often a thread yields.
        let credits = self.credits.load(Ordering::Relaxed);
        let consumer = self.consumer.load(Ordering::Relaxed);
        let refills = self.refills.load(Ordering::Relaxed);
        if credits == 0 || consumer == this_thread() {
            return;
        }
        let Ok(last) = PRODUCER.try_with(Cell::get) else { return };
        let began = now();
        let mut next = Producer { resumed_at: began, refills, yielded: Duration::ZERO };
        // A thread with few events has not caused the backlog.
        if let Some(last) = last.filter(|last| began < last.resumed_at + BATCH_TIME_MAX) {
            if last.refills == refills {
                next.yielded = last.yielded;
            }
            if next.yielded >= PATIENCE {
                // Relaxed: a hint. The consumer is stuck, so the other producers stop yielding too.
                self.credits.store(0, Ordering::Relaxed);
            }
            while !try_spend(&self.allowance, events) && try_spend(&self.credits, 1) {
                yield_now();
                next.resumed_at = now();
                if next.resumed_at >= last.resumed_at + pressure.batch_time() {
                    break;
                }
            }
            next.yielded += next.resumed_at - began;
        }
        PRODUCER.set(Some(next));
    }

    /// Restores the credits, and adds the allowance for so many consumed events. Without pressure both stay full.
    fn refill(&self, events: u32) {
        let add = |left: u32| (left < ALLOWANCE_MAX).then(|| ALLOWANCE_MAX.min(left + events / 2));
        // Relaxed, both: a hint.
        _ = self.allowance.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
        // Relaxed: a hint.
        if self.credits.load(Ordering::Relaxed) < CREDITS {
            // Relaxed, all: a stale value changes only how often a thread yields.
            self.refills.fetch_add(1, Ordering::Relaxed);
            self.consumer.store(this_thread(), Ordering::Relaxed);
            self.credits.store(CREDITS, Ordering::Relaxed);
        }
    }
}

fn try_spend(budget: &AtomicU32, amount: u32) -> bool {
    let spend = |left: u32| left.checked_sub(amount);
    // Relaxed, both: a hint.
    budget.try_update(Ordering::Relaxed, Ordering::Relaxed, spend).is_ok()
}

/// Counts the events that a consumer has taken, and restores the credits for them.
#[derive(Default)]
pub(crate) struct Progress {
    events: u32,
    since: Option<Instant>,
    /// The time that the consumer has taken beyond [`EVENT_TIME_MAX`](Self::EVENT_TIME_MAX) per event, and not made up.
    overdraft: Duration,
    /// Since when the consumer is known to have had events to take.
    busy_since: Option<Instant>,
}

impl Progress {
    /// The number of events between two readings of the clock.
    const WINDOW: u32 = 64;
    /// A listener or receiver that takes longer per event is slow, and producers do not adapt to it.
    const EVENT_TIME_MAX: Duration = Duration::from_micros(10);
    /// The most that counts of a gap in which the consumer may have been idle. About 2,000 quick events make it up.
    const OVERDRAFT_MAX: Duration = Duration::from_millis(20);

    /// Notes since when the events that the consumer takes next have been waiting.
    #[inline]
    pub(crate) fn set_busy_since(&mut self, since: Option<Instant>) {
        self.busy_since = since;
    }

    /// Notes that a sweep begins, whose work has been due for `lag`, unless an earlier sweep has left older work.
    pub(crate) fn begin_sweep(&mut self, lag: Duration) {
        self.busy_since = self.busy_since.or_else(|| now()?.checked_sub(lag));
    }

    /// Counts events of a sweeper, a listener or a receiver.
    #[inline]
    pub(crate) fn record(&mut self, events: u32, backpressure: &Backpressure) {
        self.events = self.events.saturating_add(events);
        if IS_ENABLED && self.events >= Self::WINDOW {
            self.end_window(Instant::now(), backpressure);
        }
    }

    /// Counts a destructor that has returned, however long it took. Producers adapt to slow destructors too, as a program
    /// cannot see their backlog.
    #[cfg(feature = "sessions")]
    #[inline]
    pub(crate) fn record_destructor(&mut self, backpressure: &Backpressure) {
        self.events += 1;
        if self.events >= BATCH {
            self.events = 0;
            backpressure.refill(BATCH);
        }
    }

    fn end_window(&mut self, now: Instant, backpressure: &Backpressure) {
        let events = core::mem::take(&mut self.events);
        let Some(since) = self.since.replace(now) else { return };
        // The excess carries over, so that a slow consumer does not look fast within each of its batches.
        let taken = self.overdraft + (now - since);
        let overdraft = taken.saturating_sub(Self::EVENT_TIME_MAX * events);
        // The consumer was not idle while events waited, so that time counts in full.
        let busy = self.busy_since.map_or(Duration::ZERO, |since| now - since);
        self.overdraft = overdraft.min(busy.max(Self::OVERDRAFT_MAX));
        if overdraft.is_zero() {
            backpressure.refill(events);
        }
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
pub(crate) mod tests;
