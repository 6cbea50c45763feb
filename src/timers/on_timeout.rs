//! What a sweep does when a timeout has passed.
//!
//! A timeout limits the wait for an offer, and not for the poll. The task may be late, or never run again. So the sweep
//! *withdraws* a request that is still queued, and leaves one that has an offer to collect that.

use core::task::Waker;

use crate::stalled::Place;
use crate::sync::panics;
use crate::sync::std_arc::Arc;
use crate::sync::wake::WakeOnDrop;

/// The owner of some wait queues.
pub(crate) trait Withdraw: Send + Sync {
    /// Takes a request out of its queue, and wakes it. Does nothing if the request has left that place, as by an offer.
    fn withdraw(&self, place: Place);
}

/// Creating one allocates nothing.
#[allow(missing_debug_implementations, private_interfaces, reason = "only a sealed trait names it")]
pub enum OnTimeout {
    Wake(Waker),
    /// The queue has the task's waker.
    Withdraw(Arc<dyn Withdraw>, Place),
}

impl OnTimeout {
    /// Runs the user's code, so the caller holds no lock.
    pub(crate) fn run(self) {
        match self {
            Self::Wake(waker) => drop(WakeOnDrop::new(waker)),
            Self::Withdraw(owner, place) => _ = panics::catch(move || owner.withdraw(place)),
        }
    }
}
