//! An insert that waits in the table's queue.

use core::fmt;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;

use super::error::{InsertError, TryInsertError};
use super::shared::{NotOpened, Shared};
use super::token::SessionToken;
use crate::engine::bound::{NotBound, OPENING, Wanted};
use crate::engine::by_key::Known;
use crate::engine::wait::GrantedOrQueued;
use crate::error::TryAcquireError;
use crate::store::handle::Handle;
use crate::store::hash::Hash;
use crate::store::key::Key;
use crate::sync::block_on::block_until;
use crate::sync::panics;
use crate::time::Timeout;
use crate::waiting::queues::{MaxWaiters, Ticket};
use crate::waiting::waiters::NotGranted;

/// How long a key stays reserved at most for an insert that is not polled.
const TURN_MAX: Duration = Duration::from_secs(10);

/// Starts a session if its key is free.
#[inline]
pub(super) fn try_insert<K: Key, V: Send + 'static>(
    shared: &Shared<K, V>,
    key: &K,
    value: V,
    ttl: Duration,
) -> Result<SessionToken, TryInsertError<V>> {
    let (table, ticks, mut value) = (&*shared.table, shared.ticks(ttl), Some(value));
    let hash = table.locate_new(key);
    // Without a sweeper, calls still find expired sessions. The next insert tries to start it again.
    shared.ensure_sweeper();
    loop {
        let mut take = || value.take().expect("a failed insert has its value");
        match table.acquire_pinned(hash, key, OPENING, shared.opening_ticks(ticks), None) {
            Ok(lease) => match shared.open(Known { hash, token: lease.token() }, &mut value, ticks)
            {
                Ok(token) => return Ok(token),
                Err(NotOpened::Overtaken) => {}
                Err(NotOpened::Full) => {
                    let value = value.expect("a failed insert has its value");
                    return Err(TryInsertError::Full { value });
                }
            },
            // A grant does not read far deadlines, so this lookup may still end the session.
            Err(TryAcquireError::Held(_)) => {
                if let Ok(left) | Err(NotBound::Opening(left)) =
                    shared.ticks_left((hash, key), Wanted::Any)
                {
                    let remaining = shared.duration(left);
                    return Err(TryInsertError::Held { value: take(), remaining });
                }
            }
            Err(_) => return Err(TryInsertError::Crowded { value: take() }),
        }
    }
}

/// An insert that waits for its key. Created by [`Sessions::insert`](super::Sessions::insert). Await it, or call
/// [`wait`](Self::wait).
///
/// # Cancel safety
///
/// Dropping it leaves the queue and drops the value. The session starts only in the poll that returns its token.
#[must_use = "an insert does nothing unless you await it or call `wait`"]
pub struct Insert<'a, K: Key, V: Send + 'static> {
    shared: &'a Shared<K, V>,
    key: K,
    hash: Hash,
    /// `None` once the insert has finished.
    value: Option<V>,
    ticks: u64,
    timeout: Timeout,
    ticket: Option<Ticket>,
}

type Inserted<V> = Result<SessionToken, InsertError<V>>;

impl<'a, K: Key, V: Send + 'static> Insert<'a, K, V> {
    pub(super) fn new(shared: &'a Shared<K, V>, key: K, value: V, ttl: Duration) -> Self {
        let (hash, ticks) = (shared.table.locate(&key).0, shared.ticks(ttl));
        Self {
            shared,
            key,
            hash,
            value: Some(value),
            ticks,
            timeout: Timeout::default(),
            ticket: None,
        }
    }

    /// Limits the wait (default: no limit). A task measures it on the clock of the sessions, and a thread on the system's.
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.timeout.limit = Some(limit);
        self
    }

    /// Blocks the thread until the session has started, and returns its token.
    ///
    /// # Errors
    ///
    /// [`InsertError`], with the value: the timeout has passed, or there is no room.
    pub fn wait(mut self) -> Result<SessionToken, InsertError<V>> {
        let deadline = self.timeout.take_deadline();
        block_until(Pin::new(&mut self), deadline).unwrap_or_else(|| self.give_up())
    }

    fn take_value(&mut self) -> V {
        self.value.take().expect("an `Insert` was polled after it had finished")
    }

    /// Returns the lease once it is granted, or `None` if the request must ask again.
    fn poll_lease(&mut self, cx: &Context<'_>) -> Poll<Result<Option<Handle>, InsertError<V>>> {
        let Self { shared, hash, .. } = *self;
        let Some(ticket) = self.ticket else {
            let has_sweeper = shared.ensure_sweeper();
            let turn = shared.opening_ticks(self.ticks.min(shared.ticks(TURN_MAX)));
            let (request, any) = ((OPENING, turn), MaxWaiters::UNBOUNDED);
            return Poll::Ready(
                match shared.table.grant_or_queue(hash, request, &self.key, any, cx.waker()) {
                    Ok(GrantedOrQueued::Granted(lease)) => Ok(Some(lease)),
                    Ok(GrantedOrQueued::Queued(ticket)) => {
                        self.ticket = Some(ticket);
                        if has_sweeper {
                            Ok(None)
                        } else {
                            Err(InsertError::NoSweeper { value: self.take_value() })
                        }
                    }
                    Err(_) => Err(InsertError::Crowded { value: self.take_value() }),
                },
            );
        };
        // If the session ahead has expired, this hands its key over without waiting for the sweeper.
        _ = shared.ticks_left((hash, &self.key), Wanted::Any);
        match shared.table.poll_outcome(hash, ticket, cx.waker()) {
            Err(NotGranted::Waiting) => Poll::Pending,
            outcome => {
                self.ticket = None;
                Poll::Ready(Ok(outcome.ok()))
            }
        }
    }

    /// Starts the session. Returns `None` if the lease has ended before this request ran.
    fn open(&mut self, lease: &Handle) -> Option<Inserted<V>> {
        let lease = Known { hash: self.hash, token: lease.token() };
        match self.shared.open(lease, &mut self.value, self.ticks) {
            Ok(token) => Some(Ok(token)),
            Err(NotOpened::Full) => Some(Err(InsertError::Full { value: self.take_value() })),
            Err(NotOpened::Overtaken) => None,
        }
    }

    /// Leaves the queue, and returns the lease if it was handed over before.
    fn leave(&mut self) -> Option<Handle> {
        self.shared.table.leave(self.hash, self.ticket.take()?).ok()
    }

    fn give_up(&mut self) -> Inserted<V> {
        let opened = self.leave().and_then(|lease| self.open(&lease));
        opened.unwrap_or_else(|| Err(InsertError::TimedOut { value: self.take_value() }))
    }

    fn cancel(&mut self) {
        if let Some(lease) = self.leave() {
            self.shared.table.end_opening(Known { hash: self.hash, token: lease.token() });
        }
    }
}

// Nothing in it is pinned.
impl<K: Key, V: Send + 'static> Unpin for Insert<'_, K, V> {}

impl<K: Key, V: Send + 'static> Future for Insert<'_, K, V> {
    type Output = Result<SessionToken, InsertError<V>>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        assert!(this.value.is_some(), "an `Insert` was polled after it had finished");
        let done = loop {
            match this.poll_lease(cx) {
                Poll::Pending => {
                    core::task::ready!(this.timeout.poll(&this.shared.time, cx));
                    break this.give_up();
                }
                Poll::Ready(Ok(lease)) => match lease.and_then(|lease| this.open(&lease)) {
                    Some(done) => break done,
                    None => continue,
                },
                Poll::Ready(Err(error)) => {
                    this.cancel();
                    break Err(error);
                }
            }
        };
        this.timeout = Timeout::default();
        Poll::Ready(done)
    }
}

impl<K: Key, V: Send + 'static> Drop for Insert<'_, K, V> {
    fn drop(&mut self) {
        panics::in_drop(|| self.cancel());
    }
}

impl<K: Key + fmt::Debug, V: Send + 'static> fmt::Debug for Insert<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Insert").field("key", &self.key).finish_non_exhaustive()
    }
}
