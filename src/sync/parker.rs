//! Parks one thread, with a token of its own: user code on that thread may consume the token of `std::thread::park`.

use std::task::Wake;
use std::time::Instant;

#[cfg(not(any(leasehold_loom, leasehold_shuttle)))]
use parking_lot::Condvar;

use crate::sync::Lock;
#[cfg(any(leasehold_loom, leasehold_shuttle))]
use crate::sync::model::sync::Condvar;
use crate::sync::std_arc::Arc;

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

    pub(crate) fn has_token(&self) -> bool {
        *self.token.lock()
    }
}

impl Wake for Parker {
    fn wake(self: Arc<Self>) {
        self.unpark();
    }
}
