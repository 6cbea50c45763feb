//! The queue, as programs use it: adding items, and looking after those that no worker has finished.

use core::fmt;
use core::hash::BuildHasher;
use core::time::Duration;

use super::backend::next_job;
use super::entry::{Entry, Failures, Item};
use super::error::PushError;
use super::item::{PushOptions, Stats, Unfinished};
use super::line::Tickets;
use super::push::{Push, try_push};
use super::shared::{Owner, Shared};
use super::state::State;
use super::worker::Worker;
use crate::clock::{Clock, QuantaClock};
use crate::jobs::runner::Runner;
use crate::key::Key;
use crate::key::into_key::IntoKey;
use crate::leases::{Leases, Reply};
use crate::monitor::queue::QueueMetrics;
use crate::sync::std_arc::Arc;
use crate::table::lease_table::LeaseTable;
use crate::timers::standalone;

/// An in-memory job queue whose items have unique keys. Clones share the queue.
///
/// | For | Use |
/// |---|---|
/// | string keys | `Claims::new()` |
/// | other keys | `Claims::<u64, Job>::default()` |
/// | claims that the rest of the program can see and [revoke](Leases::revoke_all) | `Claims::from(leases)`. An item whose key another holder has is delayed and tried again |
/// | a manual clock in tests | `Claims::from(leases)`, with [leases on that clock](Leases::builder) |
///
/// When the last clone is dropped, the queue is [closed](Self::close), but its periodic jobs keep repeating.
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

impl<K: Key, T> Clone for Claims<K, T> {
    fn clone(&self) -> Self {
        Self { owner: self.owner.clone() }
    }
}

impl<T: Send + Sync + 'static> Claims<String, T> {
    /// Creates an empty queue with string keys.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }
}

impl<K: Key, T: Send + Sync + 'static> Default for Claims<K, T> {
    fn default() -> Self {
        Leases::unshared(standalone(QuantaClock::new())).into()
    }
}

/// Creates a queue that uses a table's clock and sweeps, for tests with a manual clock. Its claims are not stored in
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
        Leases::unshared(table.engine().clone()).into()
    }
}

/// Creates a queue whose claims are leases of `leases`, so the rest of the program can see and revoke them. Closing the
/// leases stops the workers, and leaves the items for [`drain`](Claims::drain).
///
/// # Panics
///
/// Panics if the leases are remote.
impl<K: Key, T: Send + Sync + 'static> From<Leases<K>> for Claims<K, T> {
    fn from(leases: Leases<K>) -> Self {
        leases.assert_of_this_process();
        Self { owner: Arc::new(Owner(Shared::new(leases))) }
    }
}

impl<K: Key, T: Send + Sync + 'static> Claims<K, T> {
    /// Sets how many attempts may fail before an item is [buried](Self::buried) (default: 20, which a runner's
    /// backoff spreads over about seven hours). Every item is tried at least once, so both 0 and 1 mean no retries.
    ///
    /// A limit that you set is strict, even if it is 20: a postponement counts, a periodic job can be buried, and a batch
    /// waits for every attempt. See [failures and retries](crate::docs::claims#failures-and-retries).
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
        self.shared().change_current(|state| state.set_max_attempts(attempts));
        self
    }

    /// Sets how many items may be ready, delayed or claimed (default: no limit). At the limit [`push`](Self::push) fails
    /// and [`push_waiting`](Self::push_waiting) waits.
    ///
    /// Buried items do not count, so bad items cannot block the queue. [`unbury`](Self::unbury) ignores the limit. A capacity
    /// above 10,000 also lets the queue keep as many [dead letters](Self::buried).
    ///
    /// # Panics
    ///
    /// Panics if `items` is zero.
    #[must_use = "this returns the queue"]
    #[doc(alias("backpressure", "bounded", "capacity"))]
    #[track_caller]
    pub fn max_capacity(self, items: usize) -> Self {
        assert!(items > 0, "the capacity of a queue must be at least 1");
        self.shared().change(|state| state.set_capacity(items));
        self
    }

    /// Sets how many items each [ordering group](PushOptions::group) may have (default: no limit), so that a stuck group
    /// cannot use up the [capacity](Self::max_capacity) of the queue.
    ///
    /// At the limit, [`push_with`](Self::push_with) fails with [`PushError::GroupFull`]. A
    /// [`push_waiting`](Self::push_waiting) waits, and delays no push to another group. If one producer serves several
    /// groups, it should not wait. Buried items do not count, and [`unbury`](Self::unbury) ignores the limit, as does a
    /// rerun that moves a running item to another group.
    ///
    /// # Panics
    ///
    /// Panics if `items` is zero.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::claims::{Claims, PushError, PushOptions};
    ///
    /// let jobs = Claims::new().max_capacity(100).max_group_capacity(1);
    /// let of = |account| PushOptions::new().group(account);
    /// jobs.push_with("open", (), of("ann"))?;
    /// assert_eq!(jobs.push_with("deposit", (), of("ann")), Err(PushError::GroupFull(())));
    /// jobs.push_with("close", (), of("bob"))?;
    /// # Ok::<(), PushError<()>>(())
    /// ```
    #[must_use = "this returns the queue"]
    #[track_caller]
    pub fn max_group_capacity(self, items: usize) -> Self {
        assert!(items > 0, "the capacity of a group must be at least 1");
        self.shared().change(|state| state.set_group_capacity(items));
        self
    }

    /// Adds an item, which can be claimed at once, with the lowest priority.
    ///
    /// # Errors
    ///
    /// Returns the item in a [`PushError`] if an unfinished item has this key, or the queue is full or closed.
    pub fn push(&self, key: impl IntoKey<K>, item: T) -> Result<(), PushError<T>> {
        self.push_with(key, item, PushOptions::new())
    }

    /// Adds an item with options, such as a delay or a priority.
    ///
    /// # Errors
    ///
    /// Returns the item in a [`PushError`] if an unfinished item has this key and this is no
    /// [rerun](PushOptions::rerun), the term is invalid, its group is full, or the queue is full or closed.
    pub fn push_with(
        &self,
        key: impl IntoKey<K>,
        item: T,
        options: PushOptions,
    ) -> Result<(), PushError<T>> {
        try_push(self.shared(), (key.into_key(), item), options, &mut Tickets::default(), None)
            .map_err(|(_, error)| error)
    }

    /// Returns a push that waits while the queue is [full](Self::max_capacity): await it, or [wait](Push::wait) for it.
    ///
    /// A running job occupies capacity, so handlers that wait to push to their own queue can deadlock.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::claims::{Claims, PushError};
    /// use std::{thread, time::Duration};
    ///
    /// let jobs = Claims::new().max_capacity(1);
    /// jobs.push("one", 1)?;
    /// assert_eq!(jobs.push("two", 2), Err(PushError::Full(2)));
    ///
    /// let job = jobs.worker("worker 7", Duration::from_secs(30)).next().wait()?;
    /// thread::spawn(|| job.finish());
    /// jobs.push_waiting("two", 2).wait()?; // In a task: `.await?`
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn push_waiting(&self, key: impl IntoKey<K>, item: T) -> Push<K, T> {
        Push::new(self.owner.clone(), key.into_key(), item)
    }

    /// Returns a [`Runner`], which calls a handler for each item and takes care of retries, hung jobs and shutdown.
    ///
    /// A handler that neither returns nor [renews](crate::runner::Job::renew) within `term` counts as hung. The name
    /// appears in errors and traces. The runner does not keep the queue open.
    pub fn runner(&self, name: impl Into<Arc<str>>, term: Duration) -> Runner<T, K> {
        let worker = Worker::new(self.shared().clone(), name.into(), term, true);
        Runner::in_process(move |options| next_job(&worker, options), &self.shared().leases, term)
    }

    /// Creates a worker whose claims expire one `term` (the TTL) after their last renewal. Before a call that may take
    /// longer than `term`, use [`renew_for`](crate::Lease::renew_for), or another worker gets the same item.
    ///
    /// The name is only a label, and need not be unique.
    #[must_use]
    pub fn worker(&self, name: impl Into<Arc<str>>, term: Duration) -> Worker<K, T> {
        Worker::new(self.shared().clone(), name.into(), term, false)
    }

    /// Returns the dead letters, in the order in which they were buried. These are items that a worker
    /// [buried](super::Claim::bury) or that used all their [attempts](Self::max_attempts). Their keys stay reserved.
    ///
    /// The queue keeps 10,000 more than the largest backlog that it had at a burial, or as many as its
    /// [capacity](Self::max_capacity) if that is set and larger. It discards the oldest beyond that, and logs and
    /// [counts](QueueMetrics::discarded) each.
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
        self.buried_page(None, usize::MAX)
    }

    /// Returns up to `limit` of the [buried](Self::buried) items that follow `after`, the last item of the previous page.
    /// An empty page is the end. Items may be removed or unburied between pages.
    ///
    /// # Example
    ///
    /// ```
    /// # let jobs = leasehold::claims::Claims::<String, ()>::new();
    /// let mut page = jobs.buried_page(None, 100);
    /// while !page.is_empty() {
    ///     println!("{page:?}");
    ///     page = jobs.buried_page(page.last(), 100);
    /// }
    /// ```
    #[must_use]
    pub fn buried_page(
        &self,
        after: Option<&Unfinished<K, T>>,
        limit: usize,
    ) -> Vec<Unfinished<K, T>> {
        let page: Vec<_> = self.shared().change_current(|state| {
            let copy = |it: &Entry<K, T>| (it.item.clone(), it.failures.clone(), it.place);
            state.buried_after(after.map_or(0, |last| last.place)).take(limit).map(copy).collect()
        });
        page.into_iter().map(|(item, failures, place)| unfinished(&item, failures, place)).collect()
    }

    /// Requeues a buried item and resets its attempts. Returns `false` if no buried item has this key.
    pub fn unbury(&self, key: impl IntoKey<K>) -> bool {
        let (shared, key) = (self.shared(), key.into_key());
        shared
            .change_key(&key, shared.hash(&key), |state, id| id.is_some_and(|id| state.unbury(id)))
    }

    /// Removes an item that is ready, delayed or buried, and returns it. Returns `None` if there is none, or if it is
    /// claimed.
    ///
    /// A claimed item that is [periodic](crate::docs::claims#periodic-jobs) does not run again, even if its claim is dropped, but can
    /// still be buried. Any other keeps its retries. A pending [rerun](super::PushOptions::rerun) still runs, under the same rule.
    ///
    /// A later push of the key undoes the removal, even one that fails with [`Exists`](PushError::Exists).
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
    /// # Ok::<(), leasehold::claims::PushError<i32>>(())
    /// ```
    pub fn remove(&self, key: impl IntoKey<K>) -> Option<Arc<T>> {
        let (shared, key) = (self.shared(), key.into_key());
        let removed =
            shared.change_key(&key, shared.hash(&key), |state, id| state.remove_unclaimed(id?));
        removed.map(|entry| entry.item.value.clone())
    }

    /// Returns the number of items in each state.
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
        self.shared().change_current(|state| state.stats())
    }

    /// Returns the [stats](Self::stats) together with the totals of finished jobs, retries and dead letters.
    #[must_use]
    pub fn metrics(&self) -> QueueMetrics {
        self.shared().change_current(|state| state.metrics())
    }

    /// Closes the queue to new items. Workers continue until every item is finished or buried, and then their requests
    /// fail with [`NextError::Closed`](super::NextError::Closed). They wait for delayed items, and for retries as a
    /// [batch](crate::docs::claims#failures-and-retries) does.
    ///
    /// They do not wait for a periodic item. It is set aside instead of its next run, whether that is a repeat or a retry,
    /// or follows a postponement or a dropped claim. That includes one that you have just [unburied](Self::unbury), which does not
    /// run first. Its group continues without it, and [`drain`](Self::drain) returns it last, even behind later items of that group.
    ///
    /// To finish a backlog in a way that also works on PostgreSQL, use [`until_empty`](super::Next::until_empty).
    pub fn close(&self) {
        self.shared().change_now(State::close);
    }

    /// Shuts the queue down: it neither accepts nor delivers items, but current claims can finish. The reply completes
    /// when no item is claimed, and returns the remaining items so that you can persist them. [Buried](Self::buried)
    /// items stay in the queue.
    ///
    /// To restore the items, push them in this order, each with its delay, priority and attempts. Give them their term and
    /// their group as you did at first.
    ///
    /// To stop early, a worker drops its claim. That item is returned with the others, and no attempt is counted. To
    /// force a worker to give up its claims, [end](Worker::end) it.
    ///
    /// # Cancel safety
    ///
    /// The queue shuts down even if the reply is dropped. The items leave it only in the poll that returns them, so another
    /// call of `drain` gets them.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::claims::{Claims, PushOptions};
    /// use std::time::Duration;
    ///
    /// let jobs = Claims::new();
    /// jobs.push_with("reminder", 1, PushOptions::new().delay(Duration::from_secs(3600)))?;
    /// let saved = jobs.drain().wait();
    ///
    /// let restarted = Claims::new();
    /// for job in saved {
    ///     let options = PushOptions::new().delay(job.delay).priority(job.priority).failed_attempts(job.attempts);
    ///     restarted.push_with(job.key, *job.item, options)?;
    /// }
    /// assert_eq!(restarted.stats().delayed, 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn drain(&self) -> Reply<Vec<Unfinished<K, T>>> {
        self.shared().change_now(State::drain);
        let shared = self.shared().clone();
        let rest = shared.clone().rest();
        Reply::new(async move {
            let rest = rest.await;
            let now = shared.leases.now();
            let with_delay = |entry: Entry<K, T>| Unfinished {
                delay: shared.leases.rate().duration_ceil(entry.ready_at().saturating_sub(now)),
                ..unfinished(&entry.item, entry.failures, entry.place)
            };
            rest.into_iter().map(with_delay).collect()
        })
    }

    fn shared(&self) -> &Arc<Shared<K, T>> {
        &self.owner.0
    }
}

/// Returns an item that no worker has finished, as users see it.
fn unfinished<K: Key, T>(
    item: &Item<K, T>,
    failures: Option<Arc<Failures>>,
    place: u64,
) -> Unfinished<K, T> {
    Unfinished {
        key: item.key.clone(),
        item: item.value.clone(),
        attempts: item.attempts(failures.as_deref()),
        last_error: failures.and_then(|failures| failures.last_error.clone()),
        delay: Duration::ZERO,
        priority: item.options.priority,
        place,
    }
}

impl<K: Key, T> fmt::Debug for Claims<K, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Claims")
            .field("stats", &self.owner.0.change_current(|state| state.stats()))
            .finish()
    }
}
