//! What a sweep does when a [timeout](crate::wait_queue#timeouts) has passed.

use core::task::Waker;

use crate::sync::panics;
use crate::sync::std_arc::Arc;
use crate::sync::wake::WakeOnDrop;
use crate::wait_queue::Place;

/// The owner of some wait queues.
pub(crate) trait Withdraw: Send + Sync {
    /// Takes a request out of its queue, and wakes it. Does nothing if the request has left that place, as by an offer.
    /// `request` is a number by which the owner finds the rest of the request.
    fn withdraw(&self, place: Place, request: usize);
}

/// Creating one allocates nothing.
#[allow(
    missing_debug_implementations,
    private_interfaces,
    unreachable_pub,
    reason = "only a sealed trait names it"
)]
pub enum OnTimeout {
    Wake(Waker),
    /// The queue has the task's waker.
    Withdraw {
        owner: Arc<dyn Withdraw>,
        place: Place,
        request: usize,
    },
}

impl OnTimeout {
    /// Runs the user's code, so the caller holds no lock.
    pub(crate) fn run(self) {
        match self {
            Self::Wake(waker) => drop(WakeOnDrop::new(waker)),
            Self::Withdraw { owner, place, request } => {
                _ = panics::catch(move || owner.withdraw(place, request));
            }
        }
    }
}
