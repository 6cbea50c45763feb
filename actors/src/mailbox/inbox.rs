//! The unread messages of a key, and the requests to stop that stand between them.

use std::collections::VecDeque;
use std::mem;

use tokio::sync::oneshot;

use super::envelope::{Kind, SharedEnvelope};
use super::retry::Sender;
use crate::actor::Actor;
use crate::failure::Failure;

/// An empty inbox keeps room for this many messages, and frees the rest after a burst.
const SPARE_CAPACITY: usize = 16;

/// What [`Actors::stop`](crate::Actors::stop) returns, without the key.
pub(crate) type StopResult = Result<bool, Failure<()>>;

pub(crate) struct Inbox<A: Actor> {
    /// The oldest message. Most inboxes never have a second, so this saves an allocation and a cache miss.
    first: Option<SharedEnvelope<A>>,
    /// The messages behind `first`.
    rest: VecDeque<SharedEnvelope<A>>,
    /// So many of the oldest messages are known to be one-way. So a failed start does not scan the backlog again.
    known_sends: usize,
    /// How many messages restarts have sent since the last one from any other sender. They leave last, so a removal need
    /// not update this, and it can exceed the length.
    newest_from_restarts: usize,
    /// The oldest comes first.
    stop_requests: Vec<StopRequest>,
}

struct StopRequest {
    /// How many of the unread messages were sent before it.
    messages_ahead: usize,
    result: oneshot::Sender<StopResult>,
}

impl<A: Actor> Inbox<A> {
    pub(crate) fn new() -> Self {
        Self {
            first: None,
            rest: VecDeque::new(),
            known_sends: 0,
            newest_from_restarts: 0,
            stop_requests: Vec::new(),
        }
    }

    pub(crate) fn has_message(&self) -> bool {
        self.first.is_some()
    }

    pub(crate) fn len(&self) -> usize {
        usize::from(self.has_message()) + self.rest.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &SharedEnvelope<A>> {
        self.first.iter().chain(&self.rest)
    }

    #[inline]
    pub(crate) fn push(&mut self, envelope: SharedEnvelope<A>, sender: Sender) {
        self.newest_from_restarts =
            if sender == Sender::Restart { self.newest_from_restarts + 1 } else { 0 };
        self.append(envelope);
    }

    #[inline]
    fn append(&mut self, envelope: SharedEnvelope<A>) {
        match self.first {
            None => self.first = Some(envelope),
            Some(_) => self.rest.push_back(envelope),
        }
    }

    /// Returns a message that has not begun to the front. There must be no request to stop.
    pub(crate) fn put_back(&mut self, envelope: SharedEnvelope<A>) {
        debug_assert!(!self.has_stop_request());
        // It counts as urgent, whoever has sent it.
        self.newest_from_restarts = self.newest_from_restarts.min(self.len());
        if let Some(second) = self.first.replace(envelope) {
            self.rest.push_front(second);
        }
        self.known_sends = 0;
    }

    /// Removes the message at `index`. Every message leaves through this, so that the positions stay right.
    #[inline]
    pub(crate) fn remove(&mut self, index: usize) -> Option<SharedEnvelope<A>> {
        let envelope = match index {
            0 => mem::replace(&mut self.first, self.rest.pop_front()),
            _ => self.rest.remove(index - 1),
        };
        if index < self.known_sends {
            self.known_sends -= 1;
        }
        for request in &mut self.stop_requests {
            if index < request.messages_ahead {
                request.messages_ahead -= 1;
            }
        }
        if self.rest.capacity() > SPARE_CAPACITY && self.rest.is_empty() {
            self.rest.shrink_to(SPARE_CAPACITY);
        }
        envelope
    }

    /// Removes up to `count` of the oldest messages.
    pub(crate) fn take_oldest(&mut self, count: usize) -> Vec<SharedEnvelope<A>> {
        (0..count).map_while(|_| self.remove(0)).collect()
    }

    pub(crate) fn take_all(&mut self) -> Vec<SharedEnvelope<A>> {
        self.take_oldest(self.len())
    }

    /// Returns whether a message that no restart has sent may be unread. Those that were ahead of a call count even if
    /// the call has left early.
    pub(crate) fn has_urgent_message(&self) -> bool {
        self.len() > self.newest_from_restarts
    }

    /// Removes the messages that have a caller. There must be no request to stop.
    pub(crate) fn take_calls(&mut self) -> Vec<SharedEnvelope<A>> {
        debug_assert!(!self.has_stop_request());
        let unknown = self.known_sends..self.len();
        let newest_first = Vec::from_iter(unknown.rev().filter_map(|index| self.remove(index)));
        let mut calls = Vec::new();
        for envelope in newest_first.into_iter().rev() {
            match envelope.kind() {
                Kind::Send => self.append(envelope),
                Kind::Call | Kind::CallIfRunning => calls.push(envelope),
            }
        }
        self.known_sends = self.len();
        calls
    }

    /// Queues a request to stop behind the present messages.
    pub(crate) fn request_stop(&mut self) -> oneshot::Receiver<StopResult> {
        let (result, receiver) = oneshot::channel();
        self.stop_requests.push(StopRequest { messages_ahead: self.len(), result });
        receiver
    }

    pub(crate) fn has_stop_request(&self) -> bool {
        !self.stop_requests.is_empty()
    }

    /// Returns whether a request to stop comes before all messages.
    pub(crate) fn is_stop_next(&self) -> bool {
        self.stop_requests.first().is_some_and(|request| request.messages_ahead == 0)
    }

    /// Removes the requests to stop that have at most `ahead` messages ahead of them.
    pub(crate) fn take_stop_requests(&mut self, ahead: usize) -> Vec<oneshot::Sender<StopResult>> {
        let count = self.stop_requests.partition_point(|request| request.messages_ahead <= ahead);
        self.stop_requests.drain(..count).map(|request| request.result).collect()
    }
}
