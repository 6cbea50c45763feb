//! Parks one thread, with a token of its own: user code on that thread may consume the token of `std::thread::park`.

use core::hint::spin_loop;
use core::time::Duration;
use std::task::Wake;
use std::time::Instant;

#[cfg(not(any(leasehold_loom, leasehold_shuttle)))]
use parking_lot::Condvar;

#[cfg(any(leasehold_loom, leasehold_shuttle))]
use crate::sync::model::sync::Condvar;
use crate::sync::std_arc::Arc;
use crate::sync::{Lock, time};

pub(crate) struct Parker {
    token: Lock<bool>,
    changed: Condvar,
}

impl Parker {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self { token: Lock::new(false), changed: Condvar::new() })
    }

    /// Blocks until the token is there, and consumes it, or until the deadline. A model has no time, and ignores that.
    pub(crate) fn park(&self, until: Option<Instant>) {
        let mut token = self.token.lock();
        while !*token {
            #[cfg(any(leasehold_loom, leasehold_shuttle))]
            {
                (token, _) = (self.changed.wait(token).expect("a panic ends a model"), until);
            }
            #[cfg(not(any(leasehold_loom, leasehold_shuttle)))]
            match until {
                Some(until) if self.changed.wait_until(&mut token, until).timed_out() => break,
                Some(_) => {}
                None => self.changed.wait(&mut token),
            }
        }
        *token = false;
    }

    pub(crate) fn unpark(&self) {
        *self.token.lock() = true;
        self.changed.notify_one();
    }

    /// Spins until the token is there, for at most `limit`. Returns whether it came. A model has no time to spin in.
    pub(crate) fn spin(&self, limit: Duration) -> bool {
        let end = time::now() + limit;
        while cfg!(not(any(leasehold_loom, leasehold_shuttle))) && time::now() < end {
            if *self.token.lock() {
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
