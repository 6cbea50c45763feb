//! Blocks a thread until it is granted a lease, without forming a lock convoy.
//!
//! FIFO hand-over grants a lease to a thread that may be asleep. While that thread wakes up, all others that want the
//! key queue behind it and fall asleep too, so from then on every grant costs a context switch. Unfair locks escape
//! by barging. Here no request passes one that is queued, and three things drain the queue instead:
//!
//! - A thread that finds a plain lease held [waits outside the queue](Spin) first.
//! - A waiter spins for less than a wake-up would take, and only then parks.
//! - A thread that has just woken up, and already hands over to another sleeper, is part of a convoy. It yields its CPU
//!   once, so that the new holder runs before this thread can queue again.
//!
//! These only affect scheduling. Wake-ups rely on `park` and `unpark` alone.

use core::cell::Cell;
use core::hint::spin_loop;
use core::pin::Pin;
use core::time::Duration;
use std::task::Wake;
use std::time::Instant;

use crate::sync::block_on::{Unpark, poll_and_park};
use crate::sync::std_arc::Arc;
use crate::sync::std_atomic::{AtomicBool, Ordering};
use crate::sync::{locals, time};

/// Models have no time to spin in.
const SPIN: Duration =
    Duration::from_micros(if cfg!(any(leasehold_loom, leasehold_shuttle)) { 0 } else { 2 });
/// A lease that is held for longer than this costs more than its hand-over, and gains little from a yield.
const SHORT_HOLD: Duration = SPIN.saturating_mul(10);

/// The rounds in which a thread spins, each twice as long as the one before, and then those in which it yields.
const SPINS: u32 = 5;
const YIELDS: u32 = 25;
/// A thread begins no further round after this time. `Acquire::wait` documents it.
const OUTSIDE_MAX: Duration = Duration::from_micros(200);

/// Whether a thread that finds its key held waits outside the queue first.
#[derive(Clone, Copy)]
pub(crate) enum Backoff {
    Always,
    Never,
}

/// The wait of a thread before it queues.
pub(crate) struct Spin {
    rounds: u32,
    limit: Duration,
    /// The time of the first yield. The spins before take about a microsecond.
    began: Option<Instant>,
}

impl Spin {
    /// Returns a wait that also ends with the request's timeout.
    pub(crate) fn new(backoff: Backoff, timeout: Option<Duration>) -> Self {
        let waits = match backoff {
            Backoff::Always => true,
            Backoff::Never => false,
        };
        // Models have no time to spin in.
        let rounds = if waits && !SPIN.is_zero() { 0 } else { SPINS + YIELDS };
        Self { rounds, limit: timeout.map_or(OUTSIDE_MAX, |it| it.min(OUTSIDE_MAX)), began: None }
    }

    /// Waits for one round. Returns `false` at once if it is time to queue.
    pub(crate) fn pause(&mut self) -> bool {
        if self.rounds < SPINS {
            relax(self.rounds + 1);
        } else if self.rounds < SPINS + YIELDS
            && self.began.is_none_or(|_| self.elapsed() < self.limit)
        {
            self.began.get_or_insert_with(time::now);
            std::thread::yield_now();
        } else {
            return false;
        }
        self.rounds += 1;
        true
    }

    /// Returns whether no round is left.
    pub(crate) fn has_ended(&self) -> bool {
        self.rounds == SPINS + YIELDS
    }

    /// Returns whether the next round gives up the CPU.
    pub(crate) fn yields(&self) -> bool {
        self.rounds >= SPINS
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.began.map_or(Duration::ZERO, |began| time::now().saturating_duration_since(began))
    }
}

/// Spins `2^round - 1` times.
pub(crate) fn relax(round: u32) {
    (1..1u32 << round).for_each(|_| spin_loop());
}

locals! {
    /// When this thread last woke up from waiting for a lease.
    static WOKE_AT: Cell<Option<Instant>> = Cell::new(None);
}

struct Waiter {
    thread: Unpark,
    /// Cleared by the first of the two: the waker, or the thread when it is about to park.
    may_spin: AtomicBool,
}

impl Waiter {
    /// Spins until the first wake-up, or for [`SPIN`]. Returns whether the time ran out.
    fn spin(&self) -> bool {
        let end = time::now() + SPIN;
        // Relaxed: a hint.
        while self.may_spin.load(Ordering::Relaxed) && time::now() < end {
            spin_loop();
        }
        self.stop_spinning()
    }

    fn stop_spinning(&self) -> bool {
        // Relaxed: a hint.
        self.may_spin.swap(false, Ordering::Relaxed)
    }
}

impl Wake for Waiter {
    fn wake(self: Arc<Self>) {
        // First, so that `park` returns at once after the spin.
        self.thread.unpark();
        let was_parked = !self.stop_spinning();
        if was_parked && WOKE_AT.with(Cell::take).is_some_and(|at| time::now() < at + SHORT_HOLD) {
            std::thread::yield_now();
        }
    }
}

/// Blocks until a request for a lease is ready. Returns `None` at the deadline.
pub(crate) fn block_for_lease<F: Future + ?Sized>(
    request: Pin<&mut F>,
    until: Option<Instant>,
) -> Option<F::Output> {
    let waiter = Arc::new(Waiter { thread: Unpark::new(), may_spin: AtomicBool::new(true) });
    let has_parked = Cell::new(false);
    let spin = || has_parked.set(has_parked.get() || waiter.spin());
    let output = poll_and_park(request, (&waiter.clone().into(), &waiter.thread), until, spin);
    WOKE_AT.with(|at| at.set(has_parked.get().then(time::now)));
    output
}
