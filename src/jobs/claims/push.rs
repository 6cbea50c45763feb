//! Adding an item, and waiting for capacity.

use core::fmt;
use core::pin::{Pin, pin};
use core::task::{Context, Poll, Waker};
use core::time::Duration;

use super::entry::Item;
use super::error::PushError;
use super::item::PushOptions;
use super::line::{Place, Tickets};
use super::shared::{Owner, Shared};
use super::state::Rejected;
use crate::key::Key;
use crate::sync::block_on::block_until;
use crate::sync::std_arc::Arc;
use crate::timers::Timeout;

/// Tries to add an item. With a waker, the producer waits if the queue is full. Without one, it stops waiting.
pub(super) fn try_push<K: Key, T>(
    shared: &Shared<K, T>,
    (key, value): (K, T),
    options: PushOptions,
    tickets: &mut Tickets,
    mut waker: Option<Waker>,
) -> Result<(), (K, PushError<T>)> {
    if options.term.is_some_and(|term| shared.leases.check_term(term).is_err()) {
        return Err((key, PushError::InvalidTerm(value)));
    }
    let hash = shared.hash(&key);
    let mut lease_key = shared.leases.is_unshared().then(|| key.clone());
    let new = Arc::new(Item { key, value: Arc::new(value), options });
    let pushed = shared.change_key(&new.key, hash, |state, existing| {
        let pushed = state.push(&new, hash, existing, &mut lease_key, tickets);
        let replaced = match (pushed, waker.take()) {
            (Err(Rejected::Full), Some(waker)) => state.wait_for_room(None, tickets, waker),
            (Err(Rejected::GroupFull(group)), Some(waker)) => {
                state.wait_for_room(Some(group), tickets, waker)
            }
            (_, unused) => {
                waker = unused;
                state.leave_producers(tickets)
            }
        };
        (pushed, replaced)
    });
    // Now, because a destructor that panics during the return would leak the result.
    drop(lease_key);
    pushed.0.map_err(|rejected| {
        let Item { key, value, .. } = Arc::into_inner(new).expect("the queue did not keep it");
        let value = Arc::into_inner(value).expect("the queue did not keep it");
        let error = match rejected {
            Rejected::Closed => PushError::Closed(value),
            Rejected::Exists => PushError::Exists(value),
            Rejected::Buried => PushError::Buried(value),
            Rejected::Full => PushError::Full(value),
            Rejected::GroupFull(_) => PushError::GroupFull(value),
        };
        (key, error)
    })
}

/// A push that waits while the queue or the item's group is full: await it in a task, or [wait](Self::wait) for it in a thread. Created by
/// [`Claims::push_waiting`](super::Claims::push_waiting).
///
/// Waiting producers are given capacity in FIFO order, and later pushes cannot take it from them.
///
/// # Cancel safety
///
/// If it is dropped before it completes, the item is dropped and was not pushed. Use [`timeout`](Self::timeout) to get
/// the item back.
///
/// As with a fair lock, a push that stays alive but is no longer polled keeps its room once its turn has come, even
/// beyond its timeout. So a loop over `buffer_unordered` pushes can deadlock if its body waits for another push. Spawn the
/// pushes instead.
///
/// # Panics
///
/// Panics if it is polled after it has completed.
#[must_use = "the item is pushed only when this is awaited or waited for"]
pub struct Push<K: Key, T> {
    queue: Arc<Owner<K, T>>,
    item: Option<(K, T)>,
    options: PushOptions,
    tickets: Tickets,
    timeout: Timeout,
}

impl<K: Key, T> Push<K, T> {
    pub(super) fn new(queue: Arc<Owner<K, T>>, key: K, item: T) -> Self {
        let (item, options) = (Some((key, item)), PushOptions::new());
        Self { queue, item, options, tickets: Tickets::default(), timeout: Timeout::default() }
    }

    /// Sets the options of the item. A delay counts from when the item enters the queue.
    pub fn options(mut self, options: PushOptions) -> Self {
        if options.group != self.options.group && !self.tickets.is_empty() {
            drop(self.queue.0.change(|state| state.leave_producers(&mut self.tickets)));
        }
        self.options = options;
        self
    }

    /// Sets the longest time to wait (default: no limit), after which the push fails with [`PushError::Full`] or
    /// [`PushError::GroupFull`]. Room that was reserved in time is used even by a later poll.
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.timeout.limit = Some(limit);
        self
    }

    /// Blocks until the item is in the queue.
    ///
    /// # Errors
    ///
    /// Returns the item in a [`PushError`] if its key is taken, its term is invalid, the queue is closed, or the timeout
    /// passes.
    pub fn wait(mut self) -> Result<(), PushError<T>> {
        let until = self.timeout.take_deadline();
        block_until(pin!(&mut self), until).unwrap_or_else(|| self.give_up())
    }

    fn try_push(&mut self, waker: Option<Waker>) -> Result<(), (K, PushError<T>)> {
        let item = self.item.take().expect("a push was polled after it completed");
        try_push(&self.queue.0, item, self.options, &mut self.tickets, waker)
    }

    /// Tries one last time, and leaves the wait queue.
    fn give_up(&mut self) -> Result<(), PushError<T>> {
        self.try_push(None).map_err(|(_, error)| error)
    }
}

// The item is moved, never pinned.
impl<K: Key, T> Unpin for Push<K, T> {}

impl<K: Key, T> Future for Push<K, T> {
    type Output = Result<(), PushError<T>>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        match this.try_push(Some(cx.waker().clone())) {
            Err((key, PushError::Full(item) | PushError::GroupFull(item))) => {
                this.item = Some((key, item));
            }
            done => return Poll::Ready(done.map_err(|(_, error)| error)),
        }
        let shared = &this.queue.0;
        let withdrawal = || Some(shared.withdrawal(Place::Producer(this.tickets)));
        this.timeout.poll_queued(shared.leases.timebase(), cx, withdrawal).map(|()| this.give_up())
    }
}

impl<K: Key, T> Drop for Push<K, T> {
    fn drop(&mut self) {
        if !self.tickets.is_empty() {
            drop(self.queue.0.change(|state| state.leave_producers(&mut self.tickets)));
        }
    }
}

impl<K: Key, T> fmt::Debug for Push<K, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Push").field("options", &self.options).finish_non_exhaustive()
    }
}
