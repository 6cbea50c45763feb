//! Threads that wait for a future.

use core::future::{Future, poll_fn};
use core::pin::{Pin, pin};
use core::task::{Context, Poll, Waker};
use std::task::Wake;
use std::time::Instant;

use crate::sync::std_arc::Arc;
use crate::sync::{Mutex, thread, time};

/// Wakes a parked thread.
struct Unpark {
    thread: thread::Thread,
    /// Whether it was woken since the last poll began.
    is_woken: Mutex<bool>,
}

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        *self.is_woken.lock() = true;
        self.thread.unpark();
    }
}

/// Parks the thread until the future is ready.
pub(crate) fn block_on<F: Future + ?Sized>(mut future: Pin<&mut F>) -> F::Output {
    loop {
        if let Some(output) = block_until(future.as_mut(), None) {
            return output;
        }
    }
}

/// Parks the thread until the future is ready. Returns `None` if the time was over before.
pub(crate) fn block_until<F: Future + ?Sized>(
    mut future: Pin<&mut F>,
    until: Option<Instant>,
) -> Option<F::Output> {
    let unpark = Arc::new(Unpark { thread: thread::current(), is_woken: Mutex::new(false) });
    let future = poll_fn(|cx| {
        *unpark.is_woken.lock() = false;
        let polled = future.as_mut().poll(cx);
        // The future may park this thread too, for example in a `std` channel, and so consume the wake-up.
        if polled.is_pending() && *unpark.is_woken.lock() {
            unpark.thread.unpark();
        }
        polled
    });
    poll_and_park(pin!(future), &unpark.clone().into(), until, || ())
}

/// Polls a future with a waker that unparks the calling thread, and calls `before_park` whenever it is pending.
pub(super) fn poll_and_park<F: Future + ?Sized>(
    mut future: Pin<&mut F>,
    waker: &Waker,
    until: Option<Instant>,
    before_park: impl Fn(),
) -> Option<F::Output> {
    let mut cx = Context::from_waker(waker);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut cx) {
            return Some(output);
        }
        before_park();
        match until {
            None => thread::park(),
            Some(until) if until <= time::now() => return None,
            Some(until) => time::park_until(until),
        }
    }
}
