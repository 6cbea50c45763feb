//! Threads that wait for a future.

use core::future::Future;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use std::task::Wake;
use std::time::Instant;

use crate::sync::std_arc::Arc;
use crate::sync::{Mutex, thread, time};

/// Wakes a parked thread.
pub(super) struct Unpark {
    thread: thread::Thread,
    /// Whether it was woken since the last poll began.
    is_woken: Mutex<bool>,
}

impl Unpark {
    /// Returns one for the calling thread.
    pub(super) fn new() -> Self {
        Self { thread: thread::current(), is_woken: Mutex::new(false) }
    }

    pub(super) fn unpark(&self) {
        *self.is_woken.lock() = true;
        self.thread.unpark();
    }
}

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.unpark();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.unpark();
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
    future: Pin<&mut F>,
    until: Option<Instant>,
) -> Option<F::Output> {
    let unpark = Arc::new(Unpark::new());
    poll_and_park(future, (&unpark.clone().into(), &unpark), until, || ())
}

/// Polls a future with a waker that calls `unpark`, and calls `before_park` whenever it is pending.
pub(super) fn poll_and_park<F: Future + ?Sized>(
    mut future: Pin<&mut F>,
    (waker, unpark): (&Waker, &Unpark),
    until: Option<Instant>,
    before_park: impl Fn(),
) -> Option<F::Output> {
    let mut cx = Context::from_waker(waker);
    loop {
        *unpark.is_woken.lock() = false;
        if let Poll::Ready(output) = future.as_mut().poll(&mut cx) {
            return Some(output);
        }
        // The future may park this thread too, for example in a `std` channel, and so consume the wake-up.
        if *unpark.is_woken.lock() {
            unpark.thread.unpark();
        }
        before_park();
        match until {
            None => thread::park(),
            Some(until) if until <= time::now() => return None,
            Some(until) => time::park_until(until),
        }
    }
}
