//! The unread letters of a key, and the requests to stop that stand between them.

use std::collections::VecDeque;
use std::mem;

use tokio::sync::oneshot;

use super::letter::SharedLetter;
use crate::actor::Actor;
use crate::failure::Failure;

/// An empty inbox keeps room for this many letters, and frees the rest after a burst.
const SPARE_CAPACITY: usize = 16;

/// What [`Actors::stop`](crate::Actors::stop) returns, without the key.
pub(crate) type StopOutcome = Result<bool, Failure<()>>;

pub(crate) struct Inbox<A: Actor> {
    /// The oldest letter. Most inboxes never have a second, so this saves an allocation and a cache miss.
    first: Option<SharedLetter<A>>,
    /// The letters behind `first`.
    rest: VecDeque<SharedLetter<A>>,
    /// The oldest comes first.
    stop_requests: Vec<StopRequest>,
}

struct StopRequest {
    /// How many of the unread letters were sent before it.
    letters_ahead: usize,
    outcome: oneshot::Sender<StopOutcome>,
}

impl<A: Actor> Inbox<A> {
    pub(crate) fn new() -> Self {
        Self { first: None, rest: VecDeque::new(), stop_requests: Vec::new() }
    }

    pub(crate) fn has_letter(&self) -> bool {
        self.first.is_some()
    }

    pub(crate) fn len(&self) -> usize {
        usize::from(self.has_letter()) + self.rest.len()
    }

    pub(crate) fn letters(&self) -> impl Iterator<Item = &SharedLetter<A>> {
        self.first.iter().chain(&self.rest)
    }

    pub(crate) fn push(&mut self, letter: SharedLetter<A>) {
        match self.first {
            None => self.first = Some(letter),
            Some(_) => self.rest.push_back(letter),
        }
    }

    /// Removes the letter at `index`. Every letter leaves through this, so that the requests to stop keep their positions.
    pub(crate) fn remove(&mut self, index: usize) -> Option<SharedLetter<A>> {
        let letter = match index {
            0 => mem::replace(&mut self.first, self.rest.pop_front()),
            _ => self.rest.remove(index - 1),
        };
        for request in &mut self.stop_requests {
            if index < request.letters_ahead {
                request.letters_ahead -= 1;
            }
        }
        if self.rest.is_empty() && self.rest.capacity() > SPARE_CAPACITY {
            self.rest.shrink_to(SPARE_CAPACITY);
        }
        letter
    }

    /// Removes up to `count` of the oldest letters.
    pub(crate) fn take_oldest(&mut self, count: usize) -> Vec<SharedLetter<A>> {
        (0..count).map_while(|_| self.remove(0)).collect()
    }

    /// Queues a request to stop behind the present letters.
    pub(crate) fn request_stop(&mut self) -> oneshot::Receiver<StopOutcome> {
        let (outcome, receiver) = oneshot::channel();
        self.stop_requests.push(StopRequest { letters_ahead: self.len(), outcome });
        receiver
    }

    pub(crate) fn has_stop_request(&self) -> bool {
        !self.stop_requests.is_empty()
    }

    /// Returns whether a request to stop comes before all letters.
    pub(crate) fn is_stop_next(&self) -> bool {
        self.stop_requests.first().is_some_and(|request| request.letters_ahead == 0)
    }

    /// Removes the requests to stop that are settled when an instance ends with `outcome`.
    ///
    /// All learn of a failure. After a clean stop, a request with letters ahead of it waits for the successor.
    pub(crate) fn settle_stop_requests(
        &mut self,
        outcome: &StopOutcome,
    ) -> Vec<oneshot::Sender<StopOutcome>> {
        let settled = match outcome {
            Ok(_) => self.stop_requests.partition_point(|request| request.letters_ahead == 0),
            Err(_) => self.stop_requests.len(),
        };
        self.stop_requests.drain(..settled).map(|request| request.outcome).collect()
    }
}
