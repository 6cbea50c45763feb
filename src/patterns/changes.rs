//! How a pattern shows its state to others: a snapshot first, and then every change, each with a number.
//!
//! Each watcher has a queue of its own. If a watcher is slow and its queue is full, the queue is emptied. The watcher
//! then keeps nothing until it receives again, and gets a new snapshot with the number of changes that it missed. So
//! a slow watcher costs the others only its snapshots, and no watcher applies a change to a state that does not fit it.
//!
//! By default, a queue has room for one change per entry of the state. With a fixed size, the changes that arrive while a
//! watcher processes a large snapshot would overflow it, and the watcher would get nothing but snapshots.
//!
//! [`Feed`] is plain data. It stands under the lock of the state that it shows, so that a snapshot and the changes
//! after it fit together. What runs code of the user's, such as a waker or the drop of a value, is collected in
//! [`Later`], and done when the lock is free.

use core::fmt;
use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll, Waker, ready};
use core::time::Duration;
use core::{iter, mem};
use std::collections::{BTreeMap, VecDeque};

use futures_core::Stream;

use crate::collections::shrink::Shrink;
use crate::sync::receive::{self, Budget, RecvTimeoutError};
use crate::sync::wake::wake_all;

/// How many changes a watcher may leave unread by default, however small the state is.
const SMALLEST_BUFFER: usize = 1024;

/// What is to be done when the lock is free, as it runs code of the user's. `T` is a change, and `E` an entry of the state.
///
/// Most calls remove at most one entry, and wake at most one watcher. Those need no allocation.
#[must_use = "it is to be run when the lock is free"]
pub(super) struct Later<T, E> {
    waker: Option<Waker>,
    removed: Option<E>,
    more: Option<Box<More<T, E>>>,
}

struct More<T, E> {
    wakers: Vec<Waker>,
    removed: Vec<E>,
    obsolete: Vec<T>,
}

impl<T, E> Later<T, E> {
    pub(super) fn new() -> Self {
        Self { waker: None, removed: None, more: None }
    }

    #[cold]
    fn more(&mut self) -> &mut More<T, E> {
        let empty = || More { wakers: Vec::new(), removed: Vec::new(), obsolete: Vec::new() };
        self.more.get_or_insert_with(|| Box::new(empty()))
    }

    /// Adds a waker to wake.
    pub(super) fn wake(&mut self, waker: Waker) {
        match self.waker {
            None => self.waker = Some(waker),
            Some(_) => self.more().wakers.push(waker),
        }
    }

    /// Adds an entry to drop.
    #[inline]
    pub(super) fn discard(&mut self, entry: E) {
        match self.removed {
            None => self.removed = Some(entry),
            Some(_) => self.more().removed.push(entry),
        }
    }

    /// Wakes, and then drops: a value that panics when it is dropped keeps no watcher waiting.
    #[inline(always)]
    pub(super) fn run(self) {
        match self {
            Self { waker: None, removed, more: None } => drop(removed),
            later => later.wake_and_drop(),
        }
    }

    #[inline(never)]
    fn wake_and_drop(mut self) {
        wake_all(self.waker);
        if let Some(more) = &mut self.more {
            wake_all(mem::take(&mut more.wakers));
        }
    }
}

/// The changes of a state, and its watchers.
pub(super) struct Feed<T> {
    /// The number of the last change.
    number: u64,
    /// Not a slab: each change would also visit the slots of all watchers that have left.
    readers: BTreeMap<u64, Reader<T>>,
    /// There are no more changes.
    is_over: bool,
}

pub(super) struct Reader<T> {
    /// Changes, with their numbers.
    unread: VecDeque<(u64, T)>,
    /// `None` if the limit follows the size of the state.
    max_unread: Option<usize>,
    /// The number of the change that it received last.
    seen: u64,
    /// Its queue was full. It gets a snapshot next, and what remains in the queue is obsolete.
    is_behind: bool,
    waker: Option<Waker>,
}

/// What a watcher receives next.
pub(super) enum Next<T> {
    Change(T),
    /// A snapshot of the present state, in place of the changes that it missed.
    Snapshot {
        missed: u64,
        /// The caller drops these when the lock is free.
        obsolete: VecDeque<(u64, T)>,
    },
    Nothing,
    Over,
}

impl<T> Feed<T> {
    pub(super) fn new() -> Self {
        Self { number: 0, readers: BTreeMap::new(), is_over: false }
    }

    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// Adds a change, which is made with its number for each watcher. `entries` is the size of the state after it.
    #[inline]
    pub(super) fn send<E>(
        &mut self,
        change: &dyn Fn(u64) -> T,
        entries: usize,
        later: &mut Later<T, E>,
    ) {
        self.number += 1;
        // A closed registry still follows other processes, but its watchers have been told that nothing follows.
        if !self.readers.is_empty() && !self.is_over {
            self.queue(change, entries, later);
        }
    }

    /// Queues the last change for each watcher.
    #[inline(never)]
    fn queue<E>(&mut self, change: &dyn Fn(u64) -> T, entries: usize, later: &mut Later<T, E>) {
        // The first snapshot takes a place too.
        let default_limit = SMALLEST_BUFFER.max(entries + 1);
        for reader in self.readers.values_mut() {
            reader.is_behind |= reader.unread.len() >= reader.max_unread.unwrap_or(default_limit);
            if reader.is_behind {
                // A queue that has grown with the state is emptied in batches, so that no change pays for all of it.
                let batch = reader.max_unread.unwrap_or(0).max(SMALLEST_BUFFER);
                let obsolete = reader.unread.drain(..batch.min(reader.unread.len()));
                for (_, change) in obsolete {
                    later.more().obsolete.push(change);
                }
                reader.unread.shrink_if_sparse();
            } else {
                reader.unread.push_back((self.number, change(self.number)));
            }
            if let Some(waker) = reader.waker.take() {
                later.wake(waker);
            }
        }
    }

    /// Closes the feed: there are no more changes. Watchers still receive what they have not read.
    pub(super) fn close<E>(&mut self, later: &mut Later<T, E>) {
        self.is_over = true;
        for waker in self.readers.values_mut().filter_map(|reader| reader.waker.take()) {
            later.wake(waker);
        }
    }

    /// Adds a watcher, which receives a snapshot of the present state first.
    pub(super) fn watch(&mut self, snapshot: T) -> u64 {
        let id = self.readers.last_key_value().map_or(0, |(last, _)| last + 1);
        let reader = Reader {
            unread: VecDeque::from([(self.number, snapshot)]),
            max_unread: None,
            seen: self.number,
            is_behind: false,
            waker: None,
        };
        self.readers.insert(id, reader);
        id
    }

    fn reader(&mut self, id: u64) -> &mut Reader<T> {
        self.readers.get_mut(&id).expect("the watcher has not left")
    }

    pub(super) fn set_max_unread(&mut self, reader: u64, changes: usize) {
        self.reader(reader).max_unread = Some(changes);
    }

    /// Returns what a watcher receives next.
    pub(super) fn next(&mut self, reader: u64) -> Next<T> {
        let latest = self.number;
        let reader = self.reader(reader);
        if reader.is_behind {
            reader.is_behind = false;
            let missed = latest - reader.seen;
            reader.seen = latest;
            return Next::Snapshot { missed, obsolete: mem::take(&mut reader.unread) };
        }
        if let Some((number, change)) = reader.unread.pop_front() {
            reader.seen = number;
            reader.unread.shrink_if_sparse();
            return Next::Change(change);
        }
        if self.is_over { Next::Over } else { Next::Nothing }
    }

    /// Stores the waker of a watcher, which is woken at the next change. Returns the waker that this one replaces.
    pub(super) fn wake_next(&mut self, reader: u64, waker: Waker) -> Option<Waker> {
        self.reader(reader).waker.replace(waker)
    }

    /// Removes a watcher. The caller drops it when the lock is free.
    pub(super) fn leave(&mut self, reader: u64) -> Option<Reader<T>> {
        self.readers.remove(&reader)
    }
}

/// Where a watcher receives from.
pub(super) trait Source<T>: Send + Sync {
    /// Returns the next change. If there is none yet, the waker is woken at the next one.
    fn poll_change(&mut self, waker: Option<&Waker>) -> Poll<Option<T>>;

    /// Sets how many changes may wait to be received.
    fn set_max_unread(&mut self, changes: usize);
}

/// An ordered stream of changes to an election or a registry.
///
/// In a thread, call [`recv`](Self::recv) or [`iter`](Self::iter). In a task, call [`recv_async`](Self::recv_async) or
/// use it as a [`Stream`]. `None` means that the stream has ended.
///
/// No change waits for a slow receiver. If its [buffer](Self::max_unread) overflows, the changes are replaced by a
/// snapshot that says how many it missed. A registry clones that snapshot under its lock, which delays its changes.
///
/// # Example
///
/// ```
/// use leasehold::registry::{Event, Registry};
/// use std::time::Duration;
///
/// let registry = Registry::new();
/// let mut changes = registry.watch();
/// let entry = registry.provider("node 1", Duration::from_secs(5)).register("mail", 25).wait()?;
/// drop(entry);
/// drop(registry);
/// let events: Vec<_> = changes.iter().map(|change| change.event).collect();
/// assert!(matches!(&events[..], [Event::Snapshot { .. }, Event::Set(_), Event::Removed(..)]));
/// # Ok::<(), leasehold::AcquireError>(())
/// ```
pub struct Changes<T> {
    source: Box<dyn Source<T>>,
    budget: Budget,
}

impl<T: 'static> Changes<T> {
    pub(super) fn new(source: impl Source<T> + 'static) -> Self {
        Self { source: Box::new(source), budget: Budget::timed() }
    }

    /// Returns the changes as another type.
    pub(super) fn map<U: 'static>(self, to: fn(T) -> U) -> Changes<U> {
        Changes::new(Mapped(self, to))
    }
}

impl<T> Changes<T> {
    /// Sets how many unread changes are buffered. With zero, the receiver always gets the newest state and the number of
    /// changes that it missed.
    ///
    /// The default is 1024 or the number of entries, whichever is larger, so that a receiver can catch up after a large snapshot.
    /// A limit that is set here does not grow.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::registry::{Event, Registry};
    /// use std::time::Duration;
    ///
    /// let registry = Registry::new();
    /// let mut changes = registry.watch().max_unread(0);
    /// let node = registry.provider("node 1", Duration::from_secs(5));
    /// let entries = [node.register("mail", 25).wait()?, node.register("web", 80).wait()?];
    /// match changes.recv().unwrap().event {
    ///     Event::Snapshot { entries, missed } => assert_eq!((entries.len(), missed), (2, 2)),
    ///     other => panic!("{other:?}"),
    /// }
    /// # drop(entries);
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    #[must_use]
    pub fn max_unread(mut self, changes: usize) -> Self {
        self.source.set_max_unread(changes);
        self
    }

    /// Blocks the thread until the next change. Returns `None` once the stream has ended.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::leadership::Election;
    ///
    /// let election = Election::<()>::new();
    /// let mut changes = election.observe();
    /// assert!(changes.recv().unwrap().leader.is_none()); // At first there is no leader.
    /// drop(election);
    /// assert!(changes.recv().is_none()); // And there can be none.
    /// ```
    pub fn recv(&mut self) -> Option<T> {
        receive::recv(poll_fn(|cx| self.poll_recv(cx)))
    }

    /// Blocks the thread until the next change, or until `timeout` has elapsed on the system clock.
    ///
    /// # Errors
    ///
    /// - [`RecvTimeoutError::Timeout`] if there was no change in that time.
    /// - [`RecvTimeoutError::Closed`] if there are no more changes.
    pub fn recv_timeout(&mut self, timeout: Duration) -> Result<T, RecvTimeoutError> {
        receive::recv_timeout(poll_fn(|cx| self.poll_recv(cx)), timeout)
    }

    /// Waits for the next change, on any executor. Returns `None` once the stream has ended.
    ///
    /// While it works off a backlog, it yields to the executor after 1 to 100 ms, and after at least 16 changes. The receivers of
    /// a busy thread together get up to half of its time. A turn of over 1 ms has at most 2,048 items.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, no change is lost.
    pub async fn recv_async(&mut self) -> Option<T> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Returns the next buffered change, without waiting.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::leadership::Election;
    ///
    /// let election = Election::<()>::new();
    /// let mut changes = election.observe();
    /// assert!(changes.try_recv().is_some());
    /// assert!(changes.try_recv().is_none());
    /// ```
    pub fn try_recv(&mut self) -> Option<T> {
        match self.source.poll_change(None) {
            Poll::Ready(change) => change,
            Poll::Pending => None,
        }
    }

    /// Returns a blocking iterator over the changes, which ends when the stream does.
    pub fn iter(&mut self) -> impl Iterator<Item = T> {
        iter::from_fn(|| self.recv())
    }

    fn poll_recv(&mut self, cx: &Context<'_>) -> Poll<Option<T>> {
        self.source.poll_change(Some(cx.waker()))
    }
}

impl<T> Stream for Changes<T> {
    type Item = T;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        let this = self.get_mut();
        ready!(this.budget.spend(cx));
        let next = this.poll_recv(cx);
        this.budget.refill_unless_item(next)
    }
}

impl<T> fmt::Debug for Changes<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Changes").finish_non_exhaustive()
    }
}

struct Mapped<T, U>(Changes<T>, fn(T) -> U);

impl<T, U> Source<U> for Mapped<T, U> {
    fn poll_change(&mut self, waker: Option<&Waker>) -> Poll<Option<U>> {
        self.0.source.poll_change(waker).map(|change| change.map(self.1))
    }

    fn set_max_unread(&mut self, changes: usize) {
        self.0.source.set_max_unread(changes);
    }
}
