//! The requests to a grantor, and their answers.
#![cfg_attr(
    not(feature = "testing"),
    allow(dead_code, reason = "the fault injection uses the rest")
)]

use core::fmt;
use core::task::Waker;
use core::time::Duration;
use std::task::Wake;

use super::listed::Listed;
use super::message::{Answer, Message, RequestId};
use super::pool::Pool;
use crate::id::Token;
use crate::payload::Payload;
use crate::sync::std_arc::Arc;

/// A request to a grantor. Respond by calling one of its methods. Dropping it means "unknown", and the client retries.
///
/// More variants may be added. Drop those that you do not know.
#[non_exhaustive]
pub enum Request<K> {
    /// Acquires a resource.
    Ask(Ask<K>),
    /// Renews a grant.
    Renew(Renew<K>),
    /// Releases a grant, or cancels a waiting request.
    Release(Release<K>),
    /// Revokes the grant of another holder.
    Revoke(Revoke<K>),
    /// Asks who holds a resource.
    Find(Find<K>),
    /// Lists the grants under a prefix. Sent only to a grantor that [lists](super::Grantor::lists).
    List(List<K>),
}

macro_rules! request {
    ($name:ident, $($field:ident),*) => {
        impl<K> $name<K> {
            /// Returns the resource.
            #[must_use]
            pub fn key(&self) -> &K {
                &self.message.key
            }
        }

        impl<K> $name<K> {
            fn map(&self, copy: &impl Fn(&Message<K>) -> Message<K>) -> Self {
                Self { message: copy(&self.message), $($field: self.$field.clone()),* }
            }
        }

        impl<K> fmt::Debug for $name<K> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let mut fields = f.debug_struct(stringify!($name));
                fields.field("id", &self.message.id)$(.field(stringify!($field), &self.$field))*;
                fields.finish_non_exhaustive()
            }
        }

        impl<K> From<$name<K>> for Request<K> {
            fn from(request: $name<K>) -> Self {
                Self::$name(request)
            }
        }
    };
}

/// A request to acquire a resource. If the resource is held, the request waits in FIFO order, unless it does not
/// [queue](Self::queues).
///
/// If the id already has a grant, respond with that grant.
pub struct Ask<K> {
    pub(crate) message: Message<K>,
    pub(crate) holder: Arc<str>,
    pub(crate) queues: bool,
    pub(crate) takes_over: bool,
    pub(crate) pins: bool,
    pub(crate) value: Option<Payload>,
    pub(crate) pool: Option<Pool>,
}

request!(Ask, holder, queues, takes_over, pins, value, pool);

impl<K> Ask<K> {
    /// Returns the id of the request, and of the grant that it gets.
    #[must_use]
    pub fn id(&self) -> RequestId {
        self.message.id
    }

    /// Returns the name of the holder. Others see it, and [`takes_over`](Self::takes_over) compares it.
    #[must_use]
    pub fn holder(&self) -> &str {
        &self.holder
    }

    /// Returns whether the request waits if the resource is held. If not, respond with [`held`](Self::held).
    #[must_use]
    pub fn queues(&self) -> bool {
        self.queues
    }

    /// Returns whether the request takes the resource over from a holder with the same name, even if others wait. The
    /// former holder learns of it with its next [renewal](Renew::taken). A grant that is [pinned](super#pins) or
    /// being revoked is not taken over.
    #[must_use]
    pub fn takes_over(&self) -> bool {
        self.takes_over
    }

    /// Returns whether the grant is [pinned](super#pins) from its start. A [pool's](Self::pool) never is.
    #[must_use]
    pub fn pins(&self) -> bool {
        self.pins
    }

    /// Returns the value to store atomically with the grant, unless the grant already has a higher version.
    #[must_use]
    pub fn value(&self) -> Option<&Payload> {
        self.value.as_ref()
    }

    /// Returns what the request wants of the pool whose gate is its key. Always `None`, unless the grantor supports
    /// [pools](super#pools).
    #[must_use]
    pub fn pool(&self) -> Option<Pool> {
        self.pool
    }

    /// Returns a waker that makes the holder renew its grant at once. Wake it when the grant is revoked or taken over,
    /// if your service sends notifications: the holder then learns of it before a third of the promise has passed.
    #[must_use]
    pub fn notice(&self) -> Waker
    where
        K: Send + Sync + 'static,
    {
        let mut message = self.message.copy_for(self.message.client.clone());
        message.needs_answer = false;
        Waker::from(Arc::new(NoticeWaker(message)))
    }

    /// Restarts the grant's timer. Call this before each statement for a request that has waited. Otherwise the time
    /// counts from the submission, and the holder needs another round trip.
    pub fn sending(&mut self) {
        self.message.mark_sent();
    }

    /// Reports that the resource is held and the request now waits for it. This is not a response, and may be repeated.
    /// Without it, the request is missing from the wait [metrics](crate::metrics::Stats).
    pub fn queued(&self) {
        self.message.queued();
    }

    /// Responds that the request was granted, and is valid for `keeps` from when the request was sent. See
    /// [`Timing::keeps`](super::Timing::keeps).
    pub fn granted(self, token: Token, keeps: Duration) {
        self.message.answer(Answer::Granted { token, keeps, slot: None });
    }

    /// Responds like [`granted`](Self::granted) that a permit or a reader was granted a slot of its [pool](Self::pool).
    /// Later requests about the grant have the [slot's key](Pool::slot_key).
    pub fn granted_slot(self, slot: u16, token: Token, keeps: Duration) {
        self.message.answer(Answer::Granted { token, keeps, slot: Some(slot) });
    }

    /// Responds to a request that does not queue that the resource is held.
    pub fn held(self, by: Option<&str>) {
        self.message.answer(Answer::Held(by.map(Arc::from)));
    }

    /// Responds with a permanent failure. `reason` should say what is wrong and how to fix it.
    pub fn failed(self, reason: &str) {
        self.message.answer(Answer::Failed(reason.into()));
    }
}

/// The waker of [`Ask::notice`], with a copy of the request.
struct NoticeWaker<K>(Message<K>);

impl<K: Send + Sync> Wake for NoticeWaker<K> {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if let Some(client) = self.0.client.upgrade() {
            client.renew_now(&self.0);
        }
    }
}

/// A request to renew a grant for another promise.
pub struct Renew<K> {
    pub(crate) message: Message<K>,
    pub(crate) token: Token,
    pub(crate) pins: bool,
    pub(crate) value: Option<Payload>,
}

request!(Renew, token, pins, value);

impl<K> Renew<K> {
    /// Returns the id of the grant.
    #[must_use]
    pub fn id(&self) -> RequestId {
        self.message.id
    }

    /// Returns the token of the grant.
    #[must_use]
    pub fn token(&self) -> Token {
        self.token
    }

    /// Returns whether to [pin](super#pins) the grant before responding with [`kept`](Self::kept). `false` leaves a pin in
    /// place.
    ///
    /// If the id's grant has another [token](Self::token), respond with [`taken`](Self::taken) instead: a late copy of the
    /// [`Ask`] was granted after a takeover, so another holder had the resource in between.
    #[must_use]
    pub fn pins(&self) -> bool {
        self.pins
    }

    /// Returns a new value for the grant. Unless the grant has a higher version, store it before responding with
    /// [`kept`](Self::kept) or [`draining`](Self::draining). `None` leaves the stored value unchanged.
    #[must_use]
    pub fn value(&self) -> Option<&Payload> {
        self.value.as_ref()
    }

    /// Responds that the grant was renewed for `keeps`, counted from when the request was sent.
    pub fn kept(self, keeps: Duration) {
        self.message.answer(Answer::Kept(keeps));
    }

    /// Responds that the grant was revoked, and its holder must finish within `left`, but that the resource is kept
    /// only for `keeps`, as after [`kept`](Self::kept). The holder keeps renewing until the grace ends, so its crash
    /// frees the resource after one promise. Both times count from when the request was sent.
    ///
    /// A grantor that reserves the resource for the whole grace period passes `left` for both.
    pub fn draining(self, left: Duration, keeps: Duration) {
        self.message.answer(Answer::Revoked { left, keeps: keeps.min(left) });
    }

    /// Responds that a holder with the same name has [taken over](Ask::takes_over) the resource.
    pub fn taken(self) {
        self.message.answer(Answer::Taken);
    }

    /// Responds that there is no such grant, because it has expired or was released.
    pub fn over(self) {
        self.message.answer(Answer::Over);
    }
}

/// A request to release the grant, or cancel the waiting request, with this id. The resource passes to the next waiter.
pub struct Release<K> {
    pub(crate) message: Message<K>,
}

request!(Release,);

impl<K> Release<K> {
    /// Returns the id of the grant or of the request.
    #[must_use]
    pub fn id(&self) -> RequestId {
        self.message.id
    }

    /// Responds that nothing with this id remains, or ever existed.
    pub fn released(self) {
        self.message.answer(Answer::Released);
    }
}

/// A request to revoke a grant. The grantor rejects its renewals, and responds when it has ended.
///
/// A second revocation can shorten the grace period, but not extend it.
pub struct Revoke<K> {
    pub(crate) message: Message<K>,
    pub(crate) token: Token,
    pub(crate) grace: Duration,
}

request!(Revoke, token, grace);

impl<K> Revoke<K> {
    /// Returns the id of the request. If it is retried, the newest message gets the response.
    #[must_use]
    pub fn id(&self) -> RequestId {
        self.message.id
    }

    /// Returns the token of the grant to revoke. Later grants of the resource are not affected.
    #[must_use]
    pub fn token(&self) -> Token {
        self.token
    }

    /// Returns the grace period, counted from when the holder can learn of the revocation.
    #[must_use]
    pub fn grace(&self) -> Duration {
        self.grace
    }

    /// Responds that the grant has ended: the holder released it, or both the grace period and the promise have
    /// elapsed.
    pub fn over(self) {
        self.message.answer(Answer::Over);
    }
}

/// A query for the current holder of a resource.
pub struct Find<K> {
    pub(crate) message: Message<K>,
}

request!(Find,);

impl<K> Find<K> {
    /// Responds with the name of the holder, and the token of its grant.
    pub fn held(self, by: &str, token: Token) {
        self.message.answer(Answer::HeldBy(by.into(), token));
    }

    /// Responds that the resource is not held.
    pub fn not_held(self) {
        self.message.answer(Answer::NotHeld);
    }
}

/// Lists the live grants of all processes whose keys start with [`key`](Self::key). The prefix is literal text, and may
/// be empty.
pub struct List<K> {
    pub(crate) message: Message<K>,
    pub(crate) notice: Option<Waker>,
}

request!(List, notice);

impl<K> List<K> {
    /// Returns a waker that makes the process list again, if it is watching the prefix.
    ///
    /// Register it before taking the snapshot. Wake it once, when a grant with a value begins, changes its value or is
    /// released under the prefix; drop it if that has not happened within a promise. Waking does not block.
    ///
    /// This only reduces latency: the process also polls, so a notice may be lost or spurious.
    #[must_use]
    pub fn notice(&self) -> Option<Waker> {
        self.notice.clone()
    }

    /// Responds with the grants, in any order. Include those that have no value or are being revoked. Exclude waiting
    /// requests, and grants that were released or have expired.
    pub fn listed(self, grants: Vec<Listed>) {
        self.message.answer(Answer::Listed(grants.into()));
    }
}

impl<K> Request<K> {
    /// Returns the resource.
    #[must_use]
    pub fn key(&self) -> &K {
        &self.message().key
    }

    /// Returns the text that identifies the resource instead of [`key`](Self::key), if there is one. Only grantors that
    /// implement [`key_text`](super::Grantor::key_text) receive such requests.
    #[must_use]
    pub fn stored_key(&self) -> Option<&str> {
        self.message().stored_key.as_deref()
    }

    /// Returns the id. All requests about one grant share an id, except that revocations and queries have their own. A
    /// retry has the same id, and the newest message gets the response.
    #[must_use]
    pub fn id(&self) -> RequestId {
        self.message().id
    }

    /// Returns the part that all requests have.
    pub(crate) fn message(&self) -> &Message<K> {
        match self {
            Self::Ask(Ask { message, .. })
            | Self::Renew(Renew { message, .. })
            | Self::Release(Release { message })
            | Self::Revoke(Revoke { message, .. })
            | Self::List(List { message, .. })
            | Self::Find(Find { message }) => message,
        }
    }
}

impl<K> Request<K> {
    /// Drops the request without an answer, so that the client does not notice.
    pub(crate) fn silence(mut self) {
        match &mut self {
            Self::Ask(Ask { message, .. })
            | Self::Renew(Renew { message, .. })
            | Self::Release(Release { message })
            | Self::Revoke(Revoke { message, .. })
            | Self::List(List { message, .. })
            | Self::Find(Find { message }) => message.needs_answer = false,
        }
    }

    /// Returns a copy of the request, whose message is made by a function.
    pub(crate) fn map(&self, copy: impl Fn(&Message<K>) -> Message<K>) -> Self {
        match self {
            Self::Ask(it) => it.map(&copy).into(),
            Self::Renew(it) => it.map(&copy).into(),
            Self::Release(it) => it.map(&copy).into(),
            Self::Revoke(it) => it.map(&copy).into(),
            Self::Find(it) => it.map(&copy).into(),
            Self::List(it) => it.map(&copy).into(),
        }
    }
}

impl<K> fmt::Debug for Request<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ask(it) => it.fmt(f),
            Self::Renew(it) => it.fmt(f),
            Self::Release(it) => it.fmt(f),
            Self::Revoke(it) => it.fmt(f),
            Self::Find(it) => it.fmt(f),
            Self::List(it) => it.fmt(f),
        }
    }
}
