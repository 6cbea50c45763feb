//! The signal that asks a handler or a closure to stop, or tells that all have.

use core::future::poll_fn;
use core::task::{Poll, Waker};

use crate::sync::Lock;
use crate::sync::wake::wake_all;
use crate::sync::waker_set::Wakers;

/// A flag that is raised once, and the tasks that wait for it.
pub(crate) struct StopSignal(Lock<(bool, Wakers)>);

impl StopSignal {
    pub(crate) fn new() -> Self {
        Self(Lock::new((false, Wakers::default())))
    }

    pub(crate) fn raise(&self) {
        let mut state = self.0.lock();
        state.0 = true;
        // Every job raises its signal, and few have a waiter.
        if !state.1.is_empty() {
            let wakers = state.1.take();
            drop(state);
            wake_all(wakers);
        }
    }

    /// Raises the flag, and leaves waking the tasks to the caller.
    pub(crate) fn raise_quietly(&self) -> Vec<Waker> {
        let mut state = self.0.lock();
        state.0 = true;
        state.1.take()
    }

    #[cfg(feature = "jobs")]
    pub(crate) fn is_raised(&self) -> bool {
        self.0.lock().0
    }

    pub(crate) async fn raised(&self) {
        let mut waiter = Waiter { signal: self, index: None };
        poll_fn(|cx| {
            let waker = cx.waker().clone();
            let mut state = self.0.lock();
            let (is_raised, _replaced) = (state.0, state.1.keep(&mut waiter.index, waker));
            drop(state);
            if is_raised { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

/// Removes the waker of a wait that is cancelled, so that a `select!` loop does not accumulate them.
struct Waiter<'a> {
    signal: &'a StopSignal,
    index: Option<usize>,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let waker = self.signal.0.lock().1.leave(&mut self.index);
        drop(waker);
    }
}
