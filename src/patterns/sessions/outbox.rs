//! The queue of expired sessions, and what becomes of them if nobody reads it.
//!
//! The thread that finds an expiry is often the shared sweeper, or is busy with another key. It must not run a value's
//! destructor. So without a reader, values are dropped in a [`Pool`], which replaces a thread whose destructor blocks.

use core::mem;
use core::task::Waker;
use core::time::Duration;
use std::collections::VecDeque;

use super::token::SessionToken;
use crate::pool::Pool;
use crate::sync::Lock;
use crate::sync::panics::catch;
use crate::sync::std_arc::{Arc, Weak};
use crate::sync::waker_set::Wakers;

/// How long one destructor may delay the others.
const DROP_TERM: Duration = Duration::from_millis(250);
/// An empty queue keeps room for this many sessions.
const KEPT_CAPACITY: usize = 1024;

/// A session that has expired, with its value. Received from [`Expiries`](super::Expiries).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Expired<K, V> {
    /// The key. It may have a new session already.
    pub key: K,
    /// The token of the session that expired.
    pub token: SessionToken,
    /// The value, with every update.
    pub value: V,
}

pub(super) struct Outbox<K, V> {
    pub(super) mail: Lock<Mail<K, V>>,
    /// Created for the first value that has no reader.
    droppers: Lock<Option<Pool>>,
}

pub(super) struct Mail<K, V> {
    queue: VecDeque<Expired<K, V>>,
    pub(super) wakers: Wakers,
    pub(super) readers: usize,
    /// Whether the last `Sessions` was dropped. Nothing is posted after that.
    pub(super) is_closed: bool,
    /// Whether a [`DropTurn`] is queued in the pool.
    has_turn: bool,
}

impl<K, V> Mail<K, V> {
    pub(super) fn has_next(&self) -> bool {
        !self.queue.is_empty()
    }

    pub(super) fn pop(&mut self) -> Option<Expired<K, V>> {
        let next = self.queue.pop_front();
        if self.queue.is_empty() {
            self.queue.shrink_to(KEPT_CAPACITY);
        }
        next
    }

    /// Takes what nobody will read, for the caller to [discard] when the lock is free.
    pub(super) fn take_unread(&mut self) -> VecDeque<Expired<K, V>> {
        if self.readers == 0 { mem::take(&mut self.queue) } else { VecDeque::new() }
    }
}

/// Drops each item, even if another one's destructor panics.
pub(super) fn discard<T>(items: impl IntoIterator<Item = T>) {
    items.into_iter().for_each(|item| _ = catch(|| drop(item)));
}

/// What a thread that has posted an expiry does once it holds no lock.
#[must_use]
pub(super) enum Posted<K, V> {
    Wake(Vec<Waker>),
    /// Nobody reads, and the value has no destructor.
    Discard(Expired<K, V>),
    StartDropping,
}

impl<K, V> Outbox<K, V> {
    pub(super) fn new() -> Arc<Self> {
        let (queue, wakers) = Default::default();
        let mail = Mail { queue, wakers, readers: 0, is_closed: false, has_turn: false };
        Arc::new(Self { mail: Lock::new(mail), droppers: Lock::new(None) })
    }
}

impl<K: Send + 'static, V: Send + 'static> Outbox<K, V> {
    /// Queues an expiry, without running any user code.
    pub(super) fn post(&self, expired: Expired<K, V>) -> Posted<K, V> {
        let mut mail = self.mail.lock();
        if mail.readers == 0 && !mem::needs_drop::<V>() {
            return Posted::Discard(expired);
        }
        mail.queue.push_back(expired);
        if mail.readers == 0 && !mem::replace(&mut mail.has_turn, true) {
            return Posted::StartDropping;
        }
        Posted::Wake(mail.wakers.take())
    }

    /// Finishes a [`post`](Self::post), and returns the readers to wake.
    pub(super) fn finish(self: &Arc<Self>, posted: Posted<K, V>) -> Vec<Waker> {
        match posted {
            Posted::Wake(wakers) => return wakers,
            Posted::Discard(expired) => discard([expired]),
            Posted::StartDropping => self.queue_turn(),
        }
        Vec::new()
    }

    /// Queues a turn of dropping. If the system has no thread for it, the next expiry tries again.
    #[cold]
    fn queue_turn(self: &Arc<Self>) {
        let turn = DropTurn(Arc::downgrade(self));
        let mut droppers = self.droppers.lock();
        if droppers.is_none() {
            *droppers = Pool::new(1, DROP_TERM).ok();
        }
        let Some(pool) = droppers.clone() else { return };
        drop(droppers);
        _ = pool.run(move |work| turn.run(&|| work.renew().is_ok())).detach();
    }
}

/// A closure's right to drop unread values. It owns none, so it can itself be dropped on any thread.
struct DropTurn<K, V>(Weak<Outbox<K, V>>);

impl<K: Send + 'static, V: Send + 'static> DropTurn<K, V> {
    fn run(self, renew: &dyn Fn() -> bool) {
        let Some(outbox) = self.0.upgrade() else { return };
        drop(self);
        while renew() {
            let mut mail = outbox.mail.lock();
            let Some(next) = (mail.readers == 0).then(|| mail.pop()).flatten() else { return };
            // If this destructor blocks, the pool starts the next turn on another thread.
            let needs_turn = !mail.queue.is_empty() && !mem::replace(&mut mail.has_turn, true);
            drop(mail);
            if needs_turn {
                outbox.queue_turn();
            }
            discard([next]);
        }
        // This thread was too slow, and was replaced. The values that it has left need a turn.
        if !mem::replace(&mut outbox.mail.lock().has_turn, true) {
            outbox.queue_turn();
        }
    }
}

impl<K, V> Drop for DropTurn<K, V> {
    fn drop(&mut self) {
        if let Some(outbox) = self.0.upgrade() {
            outbox.mail.lock().has_turn = false;
        }
    }
}
