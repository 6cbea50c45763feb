//! Parks one thread, with a token of its own: user code on that thread may consume the token of `std::thread::park`.
//!
//! It uses the primitives of `std`. Those of `parking_lot` list sleeping threads in a process-wide table, and a forked
//! child would follow that list into the stacks of threads that it does not have.
#![cfg_attr(not(feature = "pool"), allow(dead_code, reason = "only the pool spins"))]

use core::hint::spin_loop;
use core::mem;
use core::time::Duration;
use std::sync::PoisonError;
#[cfg(not(any(leasehold_loom, leasehold_shuttle)))]
use std::sync::{Condvar, Mutex, MutexGuard};
use std::task::Wake;
use std::time::Instant;

#[cfg(any(leasehold_loom, leasehold_shuttle))]
use crate::sync::model::sync::{Condvar, Mutex, MutexGuard};
use crate::sync::std_arc::Arc;
use crate::sync::{IS_MODEL, time};

pub(crate) struct Parker {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    Empty,
    /// The thread sleeps. Only then does a wake-up need a system call.
    Parked,
    /// The token is there.
    Notified,
}

impl Parker {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self { state: Mutex::new(State::Empty), changed: Condvar::new() })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Blocks until the token is there, and consumes it, or until the deadline. A model has no time, and ignores that.
    pub(crate) fn park(&self, until: Option<Instant>) {
        let mut state = self.lock();
        while *state != State::Notified {
            *state = State::Parked;
            state = match until {
                Some(until) if !IS_MODEL => {
                    let Some(left) = until.checked_duration_since(time::now()) else { break };
                    self.changed.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0
                }
                _ => self.changed.wait(state).unwrap_or_else(PoisonError::into_inner),
            };
        }
        *state = State::Empty;
    }

    pub(crate) fn unpark(&self) {
        let previous = mem::replace(&mut *self.lock(), State::Notified);
        if previous == State::Parked {
            self.changed.notify_one();
        }
    }

    /// Spins until the token is there, for at most `limit`. Returns whether it came. A model has no time to spin in.
    pub(crate) fn spin(&self, limit: Duration) -> bool {
        let end = time::now() + limit;
        while !IS_MODEL && time::now() < end {
            if *self.lock() == State::Notified {
                return true;
            }
            (0..8).for_each(|_| spin_loop());
        }
        false
    }
}

impl Wake for Parker {
    fn wake(self: Arc<Self>) {
        self.unpark();
    }
}
