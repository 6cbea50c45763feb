//! The signal that asks a handler to stop.

use core::future::poll_fn;
use core::task::Poll;

use crate::holder::{Wakers, wake_all};
use crate::sync::Lock;

/// A flag that is raised once, and the tasks that wait for it.
pub(super) struct StopSignal(Lock<(bool, Wakers)>);

impl StopSignal {
    pub(super) fn new() -> Self {
        Self(Lock::new((false, Wakers::default())))
    }

    pub(super) fn raise(&self) {
        let mut state = self.0.lock();
        state.0 = true;
        if state.1.is_empty() {
            return;
        }
        let wakers = state.1.take();
        drop(state);
        wake_all(wakers);
    }

    pub(super) fn is_raised(&self) -> bool {
        self.0.lock().0
    }

    pub(super) async fn raised(&self) {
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
