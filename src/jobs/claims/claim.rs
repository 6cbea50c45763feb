//! An item that a worker has claimed, and the ways in which the claim ends.

use core::fmt;
use core::ops::{Deref, DerefMut};
use core::time::Duration;
use std::thread;

use super::entry::{ClaimId, Failures, Item, Outcome};
use super::shared::WorkerState;
use crate::id::Token;
use crate::jobs::runner::backend::ErrorFormat;
use crate::key::Key;
use crate::leases::{Cause, Lease, Lost};
use crate::sync::std_arc::Arc;

/// A claimed item and its lease. Returned by [`Worker::next`](super::Worker::next).
///
/// It dereferences to its [`Lease`], so call [`renew`](Lease::renew) before each step. If the worker hangs for a term,
/// the claim expires and the item goes to another worker. Ending an expired claim fails and changes nothing.
///
/// | The worker | The item | Counts an attempt |
/// |---|---|---|
/// | calls [`finish`](Self::finish) | is removed | |
/// | calls [`repeat_in`](Self::repeat_in) | runs again after the delay | |
/// | calls [`retry_in`](Self::retry_in) | is ready after the delay | yes |
/// | calls [`postpone`](Self::postpone) | is ready after the delay | only if that is zero, or `max_attempts` is set |
/// | calls [`bury`](Self::bury) | becomes a dead letter | yes |
/// | drops the claim | is ready at once; from the fourth drop in a row, after 10 ms doubling to 1 s | no |
/// | panics | is ready at once | yes |
/// | hangs, or leaks the claim | is ready when the lease expires | yes |
///
/// A returned item queues behind the ready items of its priority. After too many failed attempts it is
/// [buried](super::Claims::buried).
///
/// An early return with `?` drops the claim, and so never buries the job. Pass errors to `retry_in` instead.
///
/// A panic counts an attempt for every claim that it drops. So one bad job in `for_each_concurrent` can bury its
/// neighbours, as can a panic in the root future of a single-threaded runtime. Use the runner, or a task per job.
///
/// # Example
///
/// ```
/// use leasehold::claims::Claims;
/// use std::time::Duration;
///
/// let jobs = Claims::new();
/// jobs.push("report", "one\ntwo")?;
/// let mut job = jobs.worker("worker 7", Duration::from_secs(30)).next().wait()?;
/// for _line in job.item().lines() {
///     job.renew()?; // The heartbeat. Fails if the claim was lost.
/// }
/// job.finish()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "an item whose claim is dropped goes to the next worker"]
pub struct Claim<K: Key, T> {
    // The lease is dropped first, so that the next worker can have it.
    lease: Lease<K>,
    hold: Hold<K, T>,
}

impl<K: Key, T> Claim<K, T> {
    #[inline]
    pub(super) fn new(lease: Lease<K>, hold: Hold<K, T>) -> Self {
        Self { lease, hold }
    }

    /// Returns the item. The `Arc` does not borrow the claim, so you can renew while you use the item.
    #[must_use]
    pub fn item(&self) -> Arc<T> {
        self.hold.item.value.clone()
    }

    /// Returns the number of this attempt, starting at 1.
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
    /// drop(me.next().wait()?); // Given back.
    /// me.next().wait()?.retry_in(Duration::ZERO, "no connection")?;
    /// let job = me.next().wait()?;
    /// assert_eq!((job.attempt(), job.last_error()), (2, Some("no connection")));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn attempt(&self) -> u32 {
        self.hold.item.attempts(self.hold.failures.as_deref()).saturating_add(1)
    }

    /// Returns why the previous attempt failed: its worker's error, or how that worker lost its claim.
    #[must_use]
    pub fn last_error(&self) -> Option<&str> {
        self.hold.failures.as_ref()?.last_error.as_deref()
    }

    /// Finishes (acknowledges) the item. It leaves the queue, and its key can be pushed again.
    ///
    /// This succeeds at most once per item, so a result published afterwards is never a duplicate. To also keep the
    /// results of one key in order, use [`finish_with`](Self::finish_with).
    ///
    /// # Errors
    ///
    /// [`Lost`] if the claim had already ended. Discard the result, because another worker redoes the work.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::claims::Claims;
    /// use std::{thread, time::Duration};
    ///
    /// let jobs = Claims::new();
    /// jobs.push("report", ())?;
    /// let slow = jobs.worker("slow", Duration::from_millis(20)).next().wait()?;
    /// let next = jobs.worker("next", Duration::from_secs(30)).next().wait()?; // Waits until the lease expires.
    /// assert!(slow.finish().is_err());
    /// next.finish()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn finish(self) -> Result<(), Lost> {
        let Self { hold, lease } = self;
        let token = lease.token();
        // If this fails, the drop of `hold` reports the lost attempt.
        lease.release()?;
        hold.finish(token)
    }

    /// Calls `hand_on` to publish the result, then finishes the item. Returns what `hand_on` returns.
    ///
    /// `hand_on` runs only if this claim is current. Until it returns, no other worker gets the item and the key cannot
    /// be pushed again, however long that takes. Keep it short: if it outlasts the term, the metrics count an overrun.
    /// If it panics, the attempt fails and the item is retried.
    ///
    /// # Errors
    ///
    /// [`Lost`] if the claim had already ended. `hand_on` was not called.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::claims::Claims;
    /// use std::{sync::mpsc, time::Duration};
    ///
    /// let (results, received) = mpsc::channel();
    /// let squares = Claims::<u64, u64>::default();
    /// squares.push(1, 12)?;
    /// let job = squares.worker("worker 7", Duration::from_secs(30)).next().wait()?;
    /// let square = job.item().pow(2);
    /// job.finish_with(|| results.send(square))??;
    /// assert_eq!(received.recv()?, 144);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn finish_with<R>(self, hand_on: impl FnOnce() -> R) -> Result<R, Lost> {
        let (hold, token, result) = self.publish(hand_on)?;
        hold.finish(token).map(|()| result)
    }

    /// Finishes this run, and schedules another after `delay`, with the same item. Its count of attempts starts again.
    ///
    /// A [rerun](super::PushOptions::rerun) that was pushed during this run takes its place, so no update is lost.
    ///
    /// Until a rerun replaces it, the item is periodic: after [`remove`](super::Claims::remove) or
    /// [`close`](super::Claims::close), it is not retried, postponed or repeated.
    /// See [periodic jobs](crate::docs::claims#periodic-jobs).
    ///
    /// # Errors
    ///
    /// [`Lost`] if the claim had already ended. The item goes, or has gone, to another worker.
    pub fn repeat_in(self, delay: Duration) -> Result<(), Lost> {
        self.end(Outcome::Repeated(delay))
    }

    /// Fails this attempt and schedules a retry after `delay`. The next worker sees `error`.
    ///
    /// If this was the last attempt, the item is buried: see [`max_attempts`](super::Claims::max_attempts).
    ///
    /// # Errors
    ///
    /// [`Lost`] if the claim had already ended. The item goes, or has gone, to another worker.
    pub fn retry_in(self, delay: Duration, error: impl fmt::Display) -> Result<(), Lost> {
        self.end(Outcome::Failed(ErrorFormat::default().describe(&error).into(), delay))
    }

    /// Delivers the item again after `delay` without using an attempt, as for a rate limit. The next worker sees `reason`
    /// as the [last error](Self::last_error).
    ///
    /// The item keeps its [age](super::Stats::oldest), and its group and a batch wait for it. If `delay` is zero or
    /// [`max_attempts`](super::Claims::max_attempts) is set, this does what [`retry_in`](Self::retry_in) does.
    ///
    /// # Errors
    ///
    /// [`Lost`] if the claim had already ended. The item goes, or has gone, to another worker.
    #[doc(alias("snooze", "defer"))]
    pub fn postpone(self, delay: Duration, reason: impl fmt::Display) -> Result<(), Lost> {
        self.end(Outcome::Postponed(ErrorFormat::default().describe(&reason).into(), delay))
    }

    /// Buries (dead-letters) the item, so that it is not retried. It stays in the queue, where you can
    /// [list](super::Claims::buried), [requeue](super::Claims::unbury) or [remove](super::Claims::remove) it.
    ///
    /// # Errors
    ///
    /// [`Lost`] if the claim had already ended. The item goes, or has gone, to another worker.
    pub fn bury(self, reason: impl fmt::Display) -> Result<(), Lost> {
        self.end(Outcome::Buried(ErrorFormat::default().describe(&reason).into()))
    }

    pub(super) fn id(&self) -> ClaimId {
        self.hold.id
    }

    pub(super) fn worker(&self) -> &Arc<WorkerState<K, T>> {
        &self.hold.worker
    }

    /// Sets the retry delay that applies if the lease is lost.
    pub(super) fn delay_if_lost(&self, delay: Duration) {
        self.hold.worker.shared.change(|state| state.delay_if_lost(self.hold.id, delay));
    }

    /// Marks the item as periodic. With a `delay`, it repeats after that if this attempt fails.
    pub(super) fn repeat_if_failed(&self, delay: Option<Duration>) {
        self.hold.worker.shared.change(|state| state.repeat_if_failed(self.hold.id, delay));
    }

    /// Does what [`finish_with`](Self::finish_with) does, and repeats the item.
    pub(super) fn repeat_with(self, delay: Duration, hand_on: impl FnOnce()) -> Result<(), Lost> {
        let (hold, token, ()) = self.publish(hand_on)?;
        hold.end(Outcome::Repeated(delay), token)
    }

    /// Calls `hand_on` while no other worker can get the item, and releases the lease. The caller ends the hold.
    fn publish<R>(self, hand_on: impl FnOnce() -> R) -> Result<(Hold<K, T>, Token, R), Lost> {
        // In this order, so that the lease is dropped first, also if `hand_on` panics.
        let Self { hold, lease } = self;
        let token = lease.check()?;
        if !hold.keep() {
            return Err(hold.lost(token));
        }
        let result = hand_on();
        drop(lease);
        Ok((hold, token, result))
    }

    /// Releases the lease, and then ends the claim with an outcome.
    pub(super) fn end(self, outcome: Outcome) -> Result<(), Lost> {
        let Self { hold, lease } = self;
        let token = lease.token();
        lease.release()?;
        hold.end(outcome, token)
    }
}

impl<K: Key, T> Deref for Claim<K, T> {
    type Target = Lease<K>;

    fn deref(&self) -> &Lease<K> {
        &self.lease
    }
}

impl<K: Key, T> DerefMut for Claim<K, T> {
    fn deref_mut(&mut self) -> &mut Lease<K> {
        &mut self.lease
    }
}

impl<K: Key, T> fmt::Debug for Claim<K, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Claim")
            .field("lease", &self.lease)
            .field("attempt", &self.attempt())
            .finish_non_exhaustive()
    }
}

/// A worker's hold on an item. If it is dropped, the item goes back to the queue.
pub(super) struct Hold<K: Key, T> {
    pub(super) worker: Arc<WorkerState<K, T>>,
    /// None if the queue knows how the claim has ended.
    pub(super) id: ClaimId,
    pub(super) item: Arc<Item<K, T>>,
    pub(super) failures: Option<Arc<Failures>>,
}

impl<K: Key, T> Hold<K, T> {
    /// Keeps the item from other workers until the claim is ended, also if the lease is over before. `false`: the queue
    /// has ended it.
    fn keep(&self) -> bool {
        self.worker.shared.change(|state| state.start_publishing(self.id)).is_some()
    }

    /// Finishes the item, after the lease with this token was released.
    fn finish(mut self, token: Token) -> Result<(), Lost> {
        if self.item.options.group.is_some() {
            // Reads the clock, as the group's next item is ready from now on.
            self.worker.shared.change_now(|_| ());
        }
        let mut state = self.worker.shared.lock();
        if state.has_rerun(self.id) {
            drop(state);
            // The rerun is ready from now on, and the usual path does not read the clock.
            return self.end(Outcome::Finished, token);
        }
        let finished = state.finish(self.id);
        self.worker.shared.unlock(state);
        self.id = ClaimId::NONE;
        // The key and the item are dropped at the end.
        if finished.is_some() { Ok(()) } else { Err(self.lost(token)) }
    }

    /// Ends the claim and keeps its entry.
    fn end(mut self, outcome: Outcome, token: Token) -> Result<(), Lost> {
        self.give_back(outcome).then_some(()).ok_or_else(|| self.lost(token))
    }

    /// Gives the item back to the queue. Returns whether the claim was the current one.
    pub(super) fn give_back(&mut self, outcome: Outcome) -> bool {
        let ended = self.worker.shared.change_now(|state| state.end(self.id, outcome));
        self.id = ClaimId::NONE;
        ended.map(drop).is_some()
    }

    /// Returns the error for a claim that the queue had ended, although its lease was valid to the end: a thread that
    /// looked for lost claims came between the release of the lease and the end of the claim.
    fn lost(&self, token: Token) -> Lost {
        Lost::new(Cause::Expired, Duration::ZERO, self.worker.name.clone(), token)
    }

    /// Ends a claim that its worker has not ended.
    #[cold]
    fn abandon(&self) {
        let is_panicking = thread::panicking();
        let id = self.id;
        let ended = self.worker.shared.change_now(|state| {
            let outcome = match state.cause(id) {
                // The key's `Clone` or `Hash` panicked. At the front it would do so for every worker.
                None if is_panicking => Outcome::Dropped,
                None => Outcome::NotClaimed,
                Some((Cause::Released, false)) if is_panicking => {
                    Outcome::Crashed("the worker panicked".into())
                }
                Some((Cause::Released, _)) => Outcome::Dropped,
                // The worker lost its lease before. It may still keep others out for a moment.
                Some(_) => {
                    state.check_now(id);
                    return None;
                }
            };
            state.end(id, outcome)
        });
        if ended.is_none() {
            self.worker.shared.end_lost_claims();
        }
    }
}

impl<K: Key, T> Drop for Hold<K, T> {
    #[inline]
    fn drop(&mut self) {
        if !self.id.is_none() {
            self.abandon();
        }
    }
}
