//! Threads that wait for a future.

use core::cell::Cell;
use core::future::Future;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use std::task::Wake;
use std::time::Instant;

use crate::sync::std_arc::Arc;
use crate::sync::{Mutex, locals, thread, time};

/// Wakes a parked thread.
pub(super) struct Unpark {
    thread: thread::Thread,
    /// Whether it was woken since the thread last resumed.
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

locals! {
    /// The waker of the last call of [`block_until_with_spare`]. A nested call finds none.
    static SPARE: Cell<Option<(Waker, Arc<Unpark>)>> = Cell::new(None);
}

/// Like [`block_until`], for a future that is often ready at once. It reuses the waker of the thread's last call.
#[cfg(feature = "values")]
#[inline]
pub(crate) fn block_until_with_spare<F: Future + ?Sized>(
    future: Pin<&mut F>,
    until: Option<Instant>,
) -> Option<F::Output> {
    let (waker, unpark) = SPARE.try_with(Cell::take).ok().flatten().unwrap_or_else(|| {
        let unpark = Arc::new(Unpark::new());
        (unpark.clone().into(), unpark)
    });
    let output = poll_and_park(future, (&waker, &unpark), until, || ());
    // A clone that is left could wake a later call, or have the lock of `unpark` while this thread forks.
    if Arc::strong_count(&unpark) == 2 {
        _ = SPARE.try_with(|spare| spare.set(Some((waker, unpark))));
    }
    output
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
        *unpark.is_woken.lock() = false;
    }
}
