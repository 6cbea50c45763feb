//! The queue, as programs use it: adding items, and looking after those that no worker has finished.

use core::fmt;
use core::hash::BuildHasher;
use core::time::Duration;

use super::error::PushError;
use super::item::{PushOptions, Stats, Unfinished};
use super::shared::Shared;
use super::state::{Entry, Failures, Item, State};
use super::worker::Worker;
use crate::clock::Clock;
use crate::holder::{Leases, Reply};
use crate::store::into_key::IntoKey;
use crate::store::key::Key;
use crate::sync::std_arc::Arc;
use crate::table::lease_table::LeaseTable;

/// How many attempts an item has, unless the user says otherwise.
const MAX_ATTEMPTS: u32 = 5;

/// A queue of items of type `T` with unique keys, which workers claim. Clones are the same queue.
///
/// | to have | write |
/// |---|---|
/// | text keys | `Claims::new()` |
/// | other keys | `Claims::<u64, Job>::default()` |
/// | leases that other parts of the program see, and can [revoke](Leases::revoke_all) | `Claims::from(leases)`. A key that another holder has is skipped |
/// | a clock that tests move | `Claims::from(table)`, with a [`LeaseTable`] |
///
/// When the last clone is dropped, the queue is [closed](Self::close).
///
/// # Example
///
/// ```
/// use leasehold::claims::Claims;
/// use std::time::Duration;
///
/// let jobs = Claims::new();
/// jobs.push("report", "draw it")?;
/// let me = jobs.worker("worker 7", Duration::from_secs(30));
/// me.next().wait()?.finish()?;
/// assert_eq!(jobs.stats().ready, 0);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[doc(alias("job queue", "work queue", "visibility timeout", "dead letter"))]
pub struct Claims<K: Key, T> {
    owner: Arc<Owner<K, T>>,
}

/// Closes the queue when no handle is left that could push an item.
struct Owner<K: Key, T>(Arc<Shared<K, T>>);

impl<K: Key, T> Drop for Owner<K, T> {
    fn drop(&mut self) {
        self.0.change(State::close);
    }
}

impl<K: Key, T> Clone for Claims<K, T> {
    fn clone(&self) -> Self {
        Self { owner: self.owner.clone() }
    }
}

impl<T: Send + Sync + 'static> Claims<String, T> {
    /// Returns an empty queue with text keys.
    ///
    /// # Example
    ///
    /// See [`Claims`].
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }
}

impl<K: Key, T: Send + Sync + 'static> Default for Claims<K, T> {
    fn default() -> Self {
        LeaseTable::<K>::new().into()
    }
}

/// Uses the clock and the sweeps of a table, for tests that move the time by hand. The leases of the claims are not in
/// the table.
///
/// # Example
///
/// ```
/// use leasehold::claims::Claims;
/// use leasehold::clock::ManualClock;
/// use leasehold::table::LeaseTable;
/// use std::time::Duration;
///
/// let clock = ManualClock::new();
/// let table = LeaseTable::<String>::builder().clock(clock.clone()).sweep_by_hand().build()?;
/// let jobs = Claims::from(table);
/// jobs.push("report", ())?;
/// let term = Duration::from_secs(30);
/// let hangs = jobs.worker("worker 7", term).next().wait()?;
/// clock.advance(term * 2);
/// assert_eq!(jobs.worker("worker 8", term).next().wait()?.attempt(), 2);
/// assert!(hangs.finish().is_err());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
impl<K: Key, T, S, C> From<LeaseTable<K, S, C>> for Claims<K, T>
where
    T: Send + Sync + 'static,
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    fn from(table: LeaseTable<K, S, C>) -> Self {
        Leases::unshared(&table).into()
    }
}

/// Has the workers hold these leases, so that other parts of the program see them.
///
/// # Panics
///
/// If a grantor elsewhere grants the leases.
impl<K: Key, T: Send + Sync + 'static> From<Leases<K>> for Claims<K, T> {
    fn from(leases: Leases<K>) -> Self {
        leases.assert_of_this_process();
        Self { owner: Arc::new(Owner(Shared::new(leases, MAX_ATTEMPTS))) }
    }
}

impl<K: Key, T: Send + Sync + 'static> Claims<K, T> {
    /// Sets how often an item is tried (default: 5). When that many attempts have failed, the item is
    /// [buried](Self::buried).
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::claims::Claims;
    /// use std::time::Duration;
    ///
    /// let jobs = Claims::new().max_attempts(1);
    /// jobs.push("report", ())?;
    /// let me = jobs.worker("worker 7", Duration::from_secs(30));
    /// me.next().wait()?.retry_in(Duration::from_secs(1), "no connection")?;
    /// assert_eq!(jobs.stats().buried, 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use = "this returns the queue"]
    pub fn max_attempts(self, attempts: u32) -> Self {
        self.shared().change(|state| state.max_attempts = attempts);
        self
    }

    /// Adds an item, which can be claimed at once, with the lowest priority.
    ///
    /// # Errors
    ///
    /// [`PushError`], with the item: there is an item with this key that is not finished yet, or the queue is closed.
    ///
    /// # Example
    ///
    /// See [`Claims`].
    pub fn push(&self, key: impl IntoKey<K>, item: T) -> Result<(), PushError<T>> {
        self.push_with(key, item, PushOptions::new())
    }

    /// Adds an item with a delay, a priority or a term of its own.
    ///
    /// # Errors
    ///
    /// [`PushError`], with the item: there is an item with this key that is not finished yet, or the queue is closed.
    ///
    /// # Example
    ///
    /// See [`PushOptions`].
    pub fn push_with(
        &self,
        key: impl IntoKey<K>,
        item: T,
        options: PushOptions,
    ) -> Result<(), PushError<T>> {
        let key = key.into_key();
        let hash = self.shared().hash(&key);
        let mut lease_key = self.shared().leases.is_unshared().then(|| key.clone());
        let new = Arc::new(Item { key, hash, value: Arc::new(item), options });
        // Keys are compared when the lock is free. Those whose hashes are equal are found under the lock, and the item
        // is added if all of them were compared.
        let mut compared: Vec<Arc<Item<K, T>>> = Vec::new();
        loop {
            let alike = self.shared().change_now(|state| {
                if state.is_closed() {
                    return None;
                }
                let mut alike = state.alike(hash);
                alike.retain(|item| !compared.iter().any(|other| Arc::ptr_eq(item, other)));
                if alike.is_empty() {
                    state.insert(new.clone(), lease_key.take());
                }
                Some(alike)
            });
            match alike {
                None => return Err(PushError::Closed(into_value(new))),
                Some(alike) if alike.is_empty() => return Ok(()),
                Some(alike) if alike.iter().any(|item| item.key == new.key) => {
                    return Err(PushError::Exists(into_value(new)));
                }
                Some(alike) => compared.extend(alike),
            }
        }
    }

    /// Returns a new worker, whose claims last for one `term` after the work last renewed them. If your work makes one
    /// call that may take longer than `term`, use [`renew_for`](crate::Lease::renew_for). Otherwise another worker is
    /// given the same item.
    ///
    /// The name is for people.
    ///
    /// # Example
    ///
    /// See [`Worker`].
    #[must_use]
    pub fn worker(&self, name: impl Into<Arc<str>>, term: Duration) -> Worker<K, T> {
        Worker::new(self.shared().clone(), name.into(), term)
    }

    /// Returns the items that are not tried again, those first that were buried first: a worker
    /// [buried](super::Claim::bury) them, or all their [attempts](Self::max_attempts) have failed. They keep their
    /// keys.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::claims::Claims;
    /// use std::time::Duration;
    ///
    /// let jobs = Claims::new();
    /// jobs.push("report", ())?;
    /// let me = jobs.worker("worker 7", Duration::from_secs(30));
    /// me.next().wait()?.bury("there is no such report")?;
    ///
    /// for dead in jobs.buried() {
    ///     println!("{} failed {} times: {:?}", dead.key, dead.attempts, dead.last_error);
    ///     jobs.unbury(dead.key); // Or `remove` it.
    /// }
    /// assert_eq!(me.next().wait()?.attempt(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn buried(&self) -> Vec<Unfinished<K, T>> {
        let buried = self.shared().change(|state| {
            let copy = |entry: &Entry<K, T>| (entry.item.clone(), entry.failures.clone());
            state.buried().map(copy).collect::<Vec<_>>()
        });
        buried.into_iter().map(|(item, failures)| unfinished(&item, failures)).collect()
    }

    /// Makes a buried item ready again. Its failed attempts count from zero. Returns whether there was one with this key.
    ///
    /// # Example
    ///
    /// See [`buried`](Self::buried).
    pub fn unbury(&self, key: impl IntoKey<K>) -> bool {
        let found = self.shared().find(&key.into_key());
        found.is_some_and(|item| self.shared().change_now(|state| state.unbury(&item)))
    }

    /// Removes an item that is ready, delayed or buried, and returns it. Returns `None` if there is none, or if a
    /// worker has it.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::claims::Claims;
    ///
    /// let jobs = Claims::new();
    /// jobs.push("report", 7)?;
    /// assert_eq!(jobs.remove("report").as_deref(), Some(&7));
    /// assert_eq!(jobs.remove("report"), None);
    /// # Ok::<(), leasehold::claims::PushError<u32>>(())
    /// ```
    pub fn remove(&self, key: impl IntoKey<K>) -> Option<Arc<T>> {
        let item = self.shared().find(&key.into_key())?;
        let removed = self.shared().change(|state| state.remove_unclaimed(&item));
        removed.map(|_| item.value.clone())
    }

    /// Returns how many items there are, by what they wait for.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::claims::Claims;
    /// use std::time::Duration;
    ///
    /// let jobs = Claims::new();
    /// jobs.push("one", ())?;
    /// jobs.push("two", ())?;
    /// let job = jobs.worker("worker 7", Duration::from_secs(30)).next().wait()?;
    /// assert_eq!((jobs.stats().ready, jobs.stats().claimed), (1, 1));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.shared().end_lost_claims();
        self.shared().change_now(|state| state.stats())
    }

    /// Closes the queue: it takes no more items. Workers go on until all are finished or buried. From then on their
    /// requests fail with [`NextError::Closed`](super::NextError::Closed).
    ///
    /// # Example
    ///
    /// See [`Worker`].
    pub fn close(&self) {
        self.shared().change(State::close);
    }

    /// Shuts the queue down: it takes no more items, and gives none to workers. Those that have items can finish them.
    /// The reply is ready when no item is claimed any more, and has the items that are left, for the next start of the
    /// program. Buried items stay [where they are](Self::buried).
    ///
    /// A worker that stops early drops its claim. The item is then among those that are left, and no attempt was
    /// counted. To stop a worker that goes on, [end](Worker::end) it.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::claims::Claims;
    /// use std::time::Duration;
    ///
    /// let jobs = Claims::new();
    /// jobs.push("one", 1)?;
    /// jobs.push("two", 2)?;
    /// let job = jobs.worker("worker 7", Duration::from_secs(30)).next().wait()?;
    /// let left = jobs.drain();
    /// job.finish()?;
    /// assert_eq!(left.wait()[0].key, "two");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn drain(&self) -> Reply<Vec<Unfinished<K, T>>> {
        self.shared().change_now(State::drain);
        let rest = self.shared().clone().rest();
        Reply::new(async {
            let rest = rest.await.into_iter();
            rest.map(|entry| unfinished(&entry.item, entry.failures)).collect()
        })
    }

    fn shared(&self) -> &Arc<Shared<K, T>> {
        &self.owner.0
    }
}

/// Returns an item that no worker has finished, as users see it.
fn unfinished<K: Key, T>(item: &Item<K, T>, failures: Option<Arc<Failures>>) -> Unfinished<K, T> {
    Unfinished {
        key: item.key.clone(),
        item: item.value.clone(),
        attempts: failures.as_ref().map_or(0, |failures| failures.count),
        last_error: failures.map(|failures| failures.last_error.clone()),
    }
}

/// Returns the value of an item that was not added.
fn into_value<K, T>(item: Arc<Item<K, T>>) -> T {
    let value = Arc::into_inner(item).map(|item| item.value);
    value.and_then(Arc::into_inner).expect("no other thread has seen it")
}

impl<K: Key, T> fmt::Debug for Claims<K, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Claims")
            .field("stats", &self.owner.0.change(|state| state.stats()))
            .finish()
    }
}
