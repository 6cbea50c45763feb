//! Blocks a thread until it is granted a lease, without forming a lock convoy.
//!
//! FIFO hand-over grants a lease to a thread that may be asleep. While that thread wakes up, all others that want the
//! key queue behind it and fall asleep too, so from then on every grant costs a context switch. Unfair locks escape
//! by barging. Here the order stays, and two things drain the queue instead:
//!
//! - A waiter spins for less than a wake-up would take, and only then parks.
//! - A thread that has just woken up, and already hands over to another sleeper, is part of a convoy. It yields its CPU
//!   once, so that the new holder runs before this thread can queue again.
//!
//! Both only affect scheduling. Wake-ups rely on `park` and `unpark` alone.

use core::cell::Cell;
use core::hint::spin_loop;
use core::pin::Pin;
use core::time::Duration;
use std::task::Wake;
use std::time::Instant;

use crate::sync::block_on::poll_and_park;
use crate::sync::std_arc::Arc;
use crate::sync::std_atomic::{AtomicBool, Ordering};
use crate::sync::{locals, thread, time};

/// Models have no time to spin in.
const SPIN: Duration =
    Duration::from_micros(if cfg!(any(leasehold_loom, leasehold_shuttle)) { 0 } else { 2 });
/// A lease that is held for longer than this costs more than its hand-over, and gains little from a yield.
const SHORT_HOLD: Duration = SPIN.saturating_mul(10);

locals! {
    /// When this thread last woke up from waiting for a lease.
    static WOKE_AT: Cell<Option<Instant>> = Cell::new(None);
}

struct Waiter {
    thread: thread::Thread,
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
    let waiter = Arc::new(Waiter { thread: thread::current(), may_spin: AtomicBool::new(true) });
    let has_parked = Cell::new(false);
    let spin = || has_parked.set(has_parked.get() || waiter.spin());
    let output = poll_and_park(request, &waiter.clone().into(), until, spin);
    WOKE_AT.with(|at| at.set(has_parked.get().then(time::now)));
    output
}
