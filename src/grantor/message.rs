//! What all requests to a grantor have in common: an id, a resource, and the client that receives the answer.
#![cfg_attr(
    not(feature = "testing"),
    allow(dead_code, reason = "the fault injection uses the rest")
)]

use core::fmt;
use core::hash::BuildHasher;
use core::time::Duration;
use std::hash::RandomState;
use std::process;

use super::listed::Listed;
use crate::id::{HolderId, Token};
use crate::sync::std_arc::{Arc, Weak};
use crate::sync::std_atomic::{AtomicU64, Ordering};

/// A random 128-bit id for a request and its grant, unique across processes.
///
/// Store it with the grant, as a number or as text. It is the idempotency key by which a retried request finds its
/// grant.
///
/// # Example
///
/// ```
/// use leasehold::grantor::Ask;
///
/// /// Returns what a database stores.
/// fn column(ask: &Ask<String>) -> String {
///     ask.id().to_string() // 32 hexadecimal digits
/// }
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(u128);

impl RequestId {
    pub(crate) fn mint() -> Self {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        // Relaxed: no two calls may get the same number, and any read-modify-write ensures that.
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        // The keys are random. A process that was forked off has the same ones, and another number.
        let (keys, process) = (RandomState::new(), process::id());
        let half = |part: u8| u128::from(keys.hash_one((part, process, count)));
        Self(half(0) << 64 | half(1))
    }

    /// Returns the number.
    #[must_use]
    pub fn get(self) -> u128 {
        self.0
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RequestId({self})")
    }
}

/// Marks the request ids of one pattern instance: the two halves of each id XOR to this random number. So the instance
/// recognizes its own grants in a listing without remembering the requests that it has given up.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ScopeId(u64);

impl ScopeId {
    pub(crate) fn mint() -> Self {
        Self::of(RequestId::mint().0)
    }

    pub(crate) fn of(id: u128) -> Self {
        Self((id >> 64) as u64 ^ id as u64)
    }

    /// Returns the id of this scope that has the same lower half.
    pub(crate) fn mark(self, id: RequestId) -> RequestId {
        let low = id.0 as u64;
        RequestId(u128::from(low ^ self.0) << 64 | u128::from(low))
    }
}

/// An answer of a grantor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// The request was dropped.
    Unknown,
    Granted {
        token: Token,
        keeps: Duration,
        /// Of the pool whose gate was asked for.
        slot: Option<u16>,
    },
    /// The resource is held. This answers a request that does not wait.
    Held(Option<Arc<str>>),
    /// This holder has the resource. This answers a question for the holder.
    HeldBy(Arc<str>, Token),
    Failed(Arc<str>),
    Kept(Duration),
    /// The grace has `left` to go, of which `keeps` is promised.
    Revoked {
        left: Duration,
        keeps: Duration,
    },
    Taken,
    /// The grant is over.
    Over,
    /// There is no grant on the resource.
    NotHeld,
    Released,
    Listed(Arc<[Listed]>),
}

/// The side that sends requests to a grantor and receives its answers.
pub(crate) trait Client<K>: Send + Sync {
    /// Returns the present tick of the client's clock.
    fn now(&self) -> u64;

    /// Handles an answer. A message may be answered more than once, if it was duplicated on its way.
    fn receive(&self, message: &Message<K>, answer: Answer);

    /// Notes, for the metrics, that the request of a message waits in the grantor's queue.
    fn queued(&self, _message: &Message<K>) {}

    /// Returns whether a simulated process cannot reach the grantor about a message, as it is paused or partitioned.
    fn is_silent(&self, _message: &Message<K>) -> bool {
        false
    }

    /// Renews the grant of a message at once: it was revoked or taken over, and the answer says so.
    fn renew_now(&self, message: &Message<K>);
}

/// The part that all kinds of requests have. If it is dropped without an answer, the client receives
/// [`Answer::Unknown`].
pub(crate) struct Message<K> {
    /// Weak: requests wait with the grantor, and the client has the grantor.
    pub(crate) client: Weak<dyn Client<K>>,
    pub(crate) id: RequestId,
    pub(crate) key: Arc<K>,
    /// See [`Request::stored_key`](super::Request::stored_key).
    pub(crate) stored_key: Option<Arc<str>>,
    /// The id of the request for a lease in the client's own table. `None` for questions.
    pub(crate) sender: Option<HolderId>,
    /// Rises with each message of one request. Only the last one counts if there is no answer.
    pub(crate) number: u64,
    /// The tick of the client's clock at which this was sent. What the answer promises counts from here.
    pub(crate) sent: u64,
    /// There was no answer yet.
    pub(crate) needs_answer: bool,
}

impl<K> Message<K> {
    /// Passes the answer to the client.
    pub(crate) fn answer(mut self, answer: Answer) {
        self.needs_answer = false;
        self.deliver(answer);
    }

    /// Passes an answer to the client, and keeps the message.
    pub(crate) fn deliver(&self, answer: Answer) {
        if let Some(client) = self.client.upgrade() {
            client.receive(self, answer);
        }
    }

    /// Tells the client that the request waits in the grantor's queue.
    pub(crate) fn queued(&self) {
        if let Some(client) = self.client.upgrade() {
            client.queued(self);
        }
    }

    /// Returns a copy whose answer goes to another client.
    pub(crate) fn copy_for(&self, client: Weak<dyn Client<K>>) -> Self {
        let stored_key = self.stored_key.clone();
        Self { client, key: self.key.clone(), stored_key, needs_answer: true, ..*self }
    }

    /// Sets the time at which the message was sent to now.
    pub(crate) fn mark_sent(&mut self) {
        if let Some(client) = self.client.upgrade() {
            self.sent = client.now();
        }
    }
}

impl<K> Drop for Message<K> {
    fn drop(&mut self) {
        if self.needs_answer {
            self.deliver(Answer::Unknown);
        }
    }
}
