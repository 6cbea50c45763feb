//! A worker of a queue: it requests items, and can end all its claims.

use core::fmt;
use core::time::Duration;

use super::next::{Next, NextBatch};
use super::shared::{Shared, WorkerState};
use super::state::State;
use crate::key::Key;
use crate::leases::Watch;
use crate::sync::std_arc::Arc;
use crate::sync::std_atomic::{AtomicBool, Ordering};

/// A consumer that claims items, singly or in batches, with one default term (TTL). Created by
/// [`Claims::worker`](super::Claims::worker).
///
/// Clones are the same worker. Dropping a worker does not end its claims; [`end`](Self::end) does.
///
/// # Example
///
/// ```
/// use leasehold::claims::Claims;
/// use std::thread;
/// use std::time::Duration;
///
/// let jobs = Claims::<u64, u64>::default();
/// for number in 1..=100 {
///     jobs.push(number, number)?;
/// }
/// jobs.close(); // There will be no more.
/// let done: u32 = thread::scope(|scope| {
///     let pool = [1, 2, 3].map(|number| {
///         let me = jobs.worker(format!("worker {number}"), Duration::from_secs(30));
///         scope.spawn(move || {
///             let mut done = 0;
///             while let Ok(job) = me.next().wait() {
///                 done += u32::from(job.finish().is_ok());
///             }
///             done
///         })
///     });
///     pool.into_iter().map(|worker| worker.join().unwrap()).sum()
/// });
/// assert_eq!(done, 100);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Worker<K: Key, T> {
    state: Arc<WorkerState<K, T>>,
}

impl<K: Key, T> Clone for Worker<K, T> {
    fn clone(&self) -> Self {
        Self { state: self.state.clone() }
    }
}

impl<K: Key, T> Worker<K, T> {
    pub(super) fn new(
        shared: Arc<Shared<K, T>>,
        name: Arc<str>,
        term: Duration,
        is_runner: bool,
    ) -> Self {
        let holder = shared.leases.job_holder(name.clone(), term);
        let number = shared.change(State::number);
        let (term_ticks, is_ended) =
            (shared.leases.rate().ticks_floor(term), AtomicBool::new(false));
        let state =
            WorkerState { shared, holder, name, term, term_ticks, number, is_runner, is_ended };
        Self { state: Arc::new(state) }
    }

    /// Returns a request for the next item: await it, or [wait](Next::wait) for it. Items with the highest priority
    /// come first, and among them those that were ready first. If no item is ready, the request waits.
    ///
    /// When a claim of this worker expires, its pending requests go to the back of the line. So the item goes to another
    /// worker if one waits.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::claims::Claims;
    /// use std::time::Duration;
    ///
    /// # let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    /// # runtime.block_on(async {
    /// let jobs = Claims::new();
    /// jobs.push("report", 7)?;
    /// let me = jobs.worker("worker 7", Duration::from_secs(30));
    /// let job = me.next().await?;
    /// assert_eq!((job.key().as_str(), *job.item()), ("report", 7));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn next(&self) -> Next<K, T> {
        Next::new(self.state.clone())
    }

    /// Returns a request for between one and `max` items. It waits for the first, then adds those that are ready.
    ///
    /// Each item has its own lease, so renew all of them while you work through the batch.
    ///
    /// One bad item cannot take the others down. An item that has failed an attempt, or was dropped four times in a row,
    /// is delivered alone. A panic or a hang counts an attempt for the whole batch, but buries none of it: even with
    /// `max_attempts(1)` each item then runs once alone.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::claims::Claims;
    /// use std::time::Duration;
    ///
    /// let rows = Claims::new();
    /// for row in ["one", "two", "three"] {
    ///     rows.push(row, ())?;
    /// }
    /// let me = rows.worker("worker 7", Duration::from_secs(30));
    /// let batch = me.next_batch(100).wait()?;
    /// assert_eq!(batch.len(), 3);
    /// for row in batch {
    ///     row.finish()?;
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn next_batch(&self, max: usize) -> NextBatch<K, T> {
        NextBatch::new(self.state.clone(), max)
    }

    /// Ends the worker permanently. Its waiting and future requests fail. Each of its claims counts as a failed
    /// attempt, and the items go to other workers immediately.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::claims::{Claims, NextError};
    /// use std::time::Duration;
    ///
    /// let jobs = Claims::new();
    /// jobs.push("report", ())?;
    /// let (ann, bob) = (jobs.worker("ann", Duration::from_secs(30)), jobs.worker("bob", Duration::from_secs(30)));
    /// let job = ann.next().wait()?;
    /// ann.end();
    /// assert!(job.finish().is_err());
    /// assert_eq!(ann.next().wait().unwrap_err(), NextError::WorkerEnded);
    /// bob.next().wait()?.finish()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn end(&self) {
        let WorkerState { shared, holder, number, is_ended, .. } = &*self.state;
        let own = shared.change(|state| {
            // Relaxed: it is read and written under the lock of the queue.
            is_ended.store(true, Ordering::Relaxed);
            state.end_worker(*number)
        });
        holder.end();
        // Also those for which the holder is not asked: that of an item with a term of its own is another one.
        own.iter().for_each(Watch::end_for_holder);
        shared.change_now(|state| state.check_worker(*number));
        shared.end_lost_claims();
    }

    /// Returns the worker's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.state.name
    }
}

impl<K: Key, T> fmt::Debug for Worker<K, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker").field("name", &self.name()).finish_non_exhaustive()
    }
}
