//! The lease, as its work has it: the work renews it before each step, and releases it by dropping it.

use core::fmt;
use core::future::{Future, poll_fn};
use core::mem::{DropGuard, ManuallyDrop};
use core::pin::pin;
use core::ptr;
use core::time::Duration;

use super::ended::Ended;
use super::wait::Waiting;
use super::watch::Watch;
use crate::id::Token;
use crate::key::Key;
use crate::leases::common::error::{Cause, Lost};
use crate::leases::fast_path::release;
use crate::leases::state::Tenure;
#[cfg(feature = "tracing")]
use crate::leases::state::tenure::trace;
use crate::sync::drop_when_done::DropWhenDone;
use crate::sync::panics;
use crate::sync::std_atomic::Ordering;

/// A held lock on a key. It is released on drop, and expires 1 to 9/8 terms (TTLs) after its last renewal.
///
/// Call [`renew`](Self::renew), the heartbeat, before each step of the work, and pass its token to the protected
/// resource. Use [`renew_for`](Self::renew_for) before a call that may outlast the term, and
/// [`renew_until`](Self::renew_until) to wait for an event. If the work hangs, the lease expires and the next waiter
/// takes over.
///
/// Renewing takes `&mut self`, so only the lease's owner can keep it alive. Give other threads and tasks a [`Watch`].
///
/// `let _ = …` releases a lease immediately, so write `let _lease = …`. The opt-in lint `let_underscore_drop` catches
/// this mistake. A lease leaked with [`core::mem::forget`] expires after its term.
///
/// # Example
///
/// ```
/// use leasehold::Fenced;
/// use leasehold::Leases;
/// use std::time::Duration;
///
/// let leases = Leases::new(); // Create one at startup.
/// let report = Fenced::new(Vec::new());
/// let me = leases.holder("worker 7", Duration::from_secs(30));
/// let mut lease = me.acquire("report").wait()?;
/// for part in ["one", "two"] {
///     report.write(lease.renew()?, |report| report.push(part))?; // The heartbeat. Fails if the lease was lost.
/// }
/// lease.release()?; // Or drop it.
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "a lease that is dropped at once is released at once"]
pub struct Lease<K: Key = String> {
    tenure: ManuallyDrop<Tenure<K>>,
}

impl<K: Key> Lease<K> {
    pub(in crate::leases) fn new(tenure: Tenure<K>) -> Self {
        Self { tenure: ManuallyDrop::new(tenure) }
    }

    #[inline(always)]
    pub(in crate::leases) fn with_token(self) -> (Self, Token) {
        let token = self.token();
        (self, token)
    }

    /// Undoes [`new`](Self::new).
    #[cfg(feature = "distributed")]
    pub(in crate::leases) fn into_tenure(self) -> Tenure<K> {
        // SAFETY: the lease is neither used nor dropped.
        unsafe { ManuallyDrop::take(&mut ManuallyDrop::new(self).tenure) }
    }

    #[inline]
    pub(in crate::leases) fn tenure(&self) -> &Tenure<K> {
        &self.tenure
    }

    /// Has the task probed in each later wait, as others rely on it without queueing for its key.
    #[cfg(feature = "patterns")]
    pub(crate) fn probe_always(&mut self) {
        self.tenure.probe_always();
    }

    /// Drops the task's waker after a wait whose event will not wake it any more.
    #[cfg(feature = "patterns")]
    pub(crate) fn forget_task(&mut self) {
        self.tenure.forget_task();
    }

    /// Renews the lease and returns its fencing token. The lease is then valid for at least one term, unless it is
    /// revoked or taken over or its holder is ended.
    ///
    /// # Errors
    ///
    /// [`Lost`] if the lease has ended or is being revoked. Stop the work; [`left`](Lost::left) is the time left to
    /// finish.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{Cause, Leases};
    /// use std::time::Duration;
    ///
    /// let me = Leases::new().holder("worker 7", Duration::from_secs(30));
    /// let mut lease = me.acquire("report").wait()?;
    /// assert_eq!(lease.renew()?, lease.token());
    /// me.end();
    /// assert_eq!(lease.renew().unwrap_err().cause, Cause::HolderEnded);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[inline]
    #[doc(alias("heartbeat", "keepalive"))]
    pub fn renew(&mut self) -> Result<Token, Lost> {
        self.tenure.renew()
    }

    /// Renews the lease, and keeps it valid during one long call: for `limit`, or until the next [`renew`](Self::renew)
    /// or [`renew_until`](Self::renew_until). If the call hangs, the lease ends at most 1.25 terms after the limit.
    ///
    /// [`Duration::MAX`] means no limit, which disables hang detection until the next renewal. That suits a thread or an
    /// actor framework that waits for its next message. In a task, prefer [`renew_until`](Self::renew_until).
    ///
    /// # Errors
    ///
    /// [`Lost`] if the lease has ended or is being revoked. Stop the work; [`left`](Lost::left) is the time left to
    /// finish.
    ///
    /// # Example
    ///
    /// ```no_run
    /// use leasehold::Leases;
    /// use std::{thread, time::Duration};
    ///
    /// let me = Leases::new().holder("worker 7", Duration::from_secs(2));
    /// let mut lease = me.acquire("report").wait()?;
    /// lease.renew_for(Duration::from_secs(20))?;
    /// thread::sleep(Duration::from_secs(3)); // One call, longer than the term.
    /// lease.renew()?; // Ends the limit, so hangs are detected again.
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn renew_for(&mut self, limit: Duration) -> Result<Token, Lost> {
        self.tenure.renew_for(self.tenure.holder.leases.rate.ticks_floor(limit))
    }

    /// Awaits `event`, and keeps the lease valid while it is pending. When this returns, the lease is valid for at least
    /// one term, in which to handle the event.
    ///
    /// Once this future is woken, it must be polled within a term, or the lease can be lost. Its event wakes it, and so do
    /// the [probes](crate::docs::holding#idle-leases) that find a blocked executor. If a backlog of tasks or the consumer of
    /// a `FuturesUnordered` can delay that poll, use [`renew_for`](Self::renew_for), which needs none.
    ///
    /// There is no time limit, so use this to wait for a message or another lease, not to run work.
    ///
    /// # Errors
    ///
    /// [`Lost`] as soon as the lease ends or is revoked; [`left`](Lost::left) is the time left to finish. The event is
    /// then dropped before it completes, so a cancel-safe receive loses no message.
    ///
    /// # Cancel safety
    ///
    /// This is cancel safe if `event` is. If the future was polled, the lease stays valid for one term after cancellation.
    /// `select!` may never poll it, so call [`renew`](Self::renew) in the other branches. A pending future that is leaked
    /// counts as a task that no longer runs: once it is woken, the lease is lost.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use std::time::Duration;
    ///
    /// # let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    /// # runtime.block_on(async {
    /// let me = Leases::new().holder("worker 7", Duration::from_secs(30));
    /// let mut lease = me.acquire("account").await?;
    /// let (sender, mut inbox) = tokio::sync::mpsc::channel(8);
    /// # sender.send(100).await.unwrap();
    /// # drop(sender);
    /// while let Some(amount) = lease.renew_until(inbox.recv()).await? {
    ///     println!("{amount}, under token {}", lease.token());
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn renew_until<F: Future>(
        &mut self,
        event: F,
    ) -> impl Future<Output = Result<F::Output, Lost>> {
        // SAFETY: the result borrows the lease mutably.
        DropWhenDone::new(unsafe { Waiting::new(self.tenure(), event) })
    }

    /// Returns the token if the lease is valid, without renewing it. A revoked lease is still valid during its grace
    /// period, so that the holder can write its last results.
    ///
    /// The lease can expire right after the check, so the protected resource must still check the token.
    ///
    /// # Errors
    ///
    /// [`Lost`] if the lease has ended.
    #[inline]
    pub fn check(&self) -> Result<Token, Lost> {
        self.tenure.check()
    }

    /// Returns a handle with which other threads and tasks can check the lease, but not renew it.
    #[must_use]
    pub fn watch(&self) -> Watch<K> {
        Watch::new(Tenure::clone(&self.tenure))
    }

    /// Returns a future that completes when the lease ends. A thread can [wait](Ended::wait) for it.
    pub fn ended(&self) -> Ended<K> {
        Ended::new(Tenure::clone(&self.tenure))
    }

    /// Returns the fencing token, which is larger than that of every earlier lease on the key. The protected resource
    /// should reject tokens below the highest that it has seen, as [`Fenced`](crate::Fenced) does.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use std::time::Duration;
    ///
    /// let me = Leases::new().holder("ann", Duration::from_secs(5));
    /// let first = me.acquire("report").wait()?.token();
    /// assert!(me.acquire("report").wait()?.token() > first);
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    #[inline]
    #[must_use]
    pub fn token(&self) -> Token {
        self.tenure.lease().token()
    }

    /// Returns the key.
    #[must_use]
    pub fn key(&self) -> &K {
        &self.tenure.key
    }

    /// Returns how long the lease stays valid without a renewal, or zero if it has ended. Unless the lease is being
    /// revoked, this is at most 9/8 of the term, even during a long call or a wait.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use std::time::Duration;
    ///
    /// let lease = Leases::new().holder("ann", Duration::from_secs(8)).acquire("report").wait()?;
    /// assert!(lease.remaining() > Duration::from_secs(8));
    /// assert!(lease.remaining() <= Duration::from_secs(9));
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.tenure.remaining()
    }

    /// Runs `work`, and cancels it as soon as the lease ends. The work must renew the lease itself. After a revocation,
    /// it can continue through the grace period.
    ///
    /// If the lease ends during the work's last poll, its result is still returned. Use [`release`](Self::release) to
    /// learn whether the lease was valid to the end.
    ///
    /// # Lifetime errors in spawned tasks
    ///
    /// With keys or values such as `&'static str` and `Arc<dyn Trait>`, a
    /// [compiler bug](https://github.com/rust-lang/rust/issues/110338) rejects two uses:
    ///
    /// - `run` with an async closure: "implementation of `AsyncFnOnce` is not general enough".
    /// - A request passed directly to `join!`, `try_join!` or `join_all`: "implementation of `Send` is not general enough"
    ///   (or of `Hash`), or "higher-ranked lifetime error".
    ///
    /// Call `FutureExt::boxed` on that future, or pass it through this function, as in `join!(sendable(a), sendable(b))`:
    ///
    /// ```
    /// fn sendable<T>(future: impl Future<Output = T> + Send) -> impl Future<Output = T> + Send {
    ///     future
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// [`Lost`] if the lease ended and the work was cancelled.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the work, but does not release the lease.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use std::time::Duration;
    ///
    /// # let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    /// # runtime.block_on(async {
    /// let me = Leases::new().holder("worker 7", Duration::from_secs(30));
    /// let mut lease = me.acquire("report").await?;
    /// let parts = lease
    ///     .run(async |lease| {
    ///         let mut parts = 0;
    ///         while parts < 3 && lease.renew().is_ok() {
    ///             parts += 1; // A step.
    ///             # tokio::task::yield_now().await;
    ///         }
    ///         parts
    ///     })
    ///     .await?;
    /// assert_eq!(parts, 3);
    /// lease.release()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub async fn run<T>(&mut self, work: impl AsyncFnOnce(&mut Self) -> T) -> Result<T, Lost> {
        // As `unless_over`, without moving the work into one more future.
        let mut ended = self.ended();
        self.tenure.check()?;
        let mut work = pin!(work(self));
        poll_fn(|cx| ended.poll_work(work.as_mut(), cx)).await
    }

    /// Releases the lease. Unlike dropping it, this reports whether it was valid to the end.
    ///
    /// # Errors
    ///
    /// [`Lost`] if the lease had already ended. Another holder may have started the same work.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{Cause, Leases};
    /// use std::{thread, time::Duration};
    ///
    /// let me = Leases::new().holder("worker 7", Duration::from_millis(20));
    /// let lease = me.acquire("report").wait()?;
    /// thread::sleep(Duration::from_millis(100)); // A call that takes five terms, without `renew_for`.
    /// assert_eq!(lease.release().unwrap_err().cause, Cause::Expired);
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    #[inline]
    pub fn release(self) -> Result<(), Lost> {
        // Not dropped while the key is, which may panic.
        let this = ManuallyDrop::new(self);
        // SAFETY: `this` is not used again after `true`.
        if unsafe { release::try_release(&this.tenure) } {
            return Ok(());
        }
        // If ending the lease panics, its destructor tries again.
        let this = ManuallyDrop::into_inner(this);
        if let Some(at) = this.tenure.try_end_unwatched() {
            // SAFETY: the lease is neither used nor dropped after this.
            unsafe { ManuallyDrop::new(this).leave_after(|tenure| tenure.release_at(at)) };
            return Ok(());
        }
        #[cfg(feature = "tracing")]
        let _after_release = crate::threads::log::Postpone::new();
        let result = match give_up(&this.tenure) {
            Cause::Released => Ok(()),
            cause => Err(this.tenure.lost(cause, Duration::ZERO)),
        };
        // This passes the release on to the table.
        drop(this);
        result
    }
}

impl<K: Key> Drop for Lease<K> {
    #[inline]
    fn drop(&mut self) {
        // SAFETY: the field is not used again after `true` or `drop_slow`, and is never dropped.
        unsafe {
            if !release::try_release(&self.tenure) {
                self.drop_slow();
            }
        }
    }
}

impl<K: Key> Lease<K> {
    /// Does the work of `drop` for a lease that is not indexed, or that another thread knows.
    ///
    /// # Safety
    ///
    /// As for [`leave_after`](Self::leave_after).
    #[inline(never)]
    pub(in crate::leases) unsafe fn drop_slow(&mut self) {
        let release = |tenure: &Tenure<K>| match tenure.try_end_unwatched() {
            Some(at) => tenure.release_at(at),
            None if tenure.try_end_reclaimed() => count_overrun(tenure),
            None => release_slow(tenure),
        };
        // SAFETY: by the contract.
        panics::in_drop(|| unsafe { self.leave_after(release) });
    }

    /// Calls `release`, and then drops the reference to the tenure, also if that call panics.
    ///
    /// # Safety
    ///
    /// The lease is neither used nor dropped again.
    #[cfg_attr(not(debug_assertions), inline(always))]
    unsafe fn leave_after(&mut self, release: impl FnOnce(&Tenure<K>)) {
        let tenure = self.tenure();
        // SAFETY: by the contract, and either the guard calls this or the last step does.
        let leave = || unsafe { ptr::read(tenure) }.leave();
        let on_panic = DropGuard::new((), |()| {
            tenure.abandon();
            panics::catch(leave);
        });
        release(tenure);
        DropGuard::dismiss(on_panic);
        leave();
    }
}

/// Ends a lease as released, unless it has ended before. Returns the cause of its end.
fn give_up<K: Key>(tenure: &Tenure<K>) -> Cause {
    if let Some(cause) = tenure.loss() {
        return cause;
    }
    match tenure.end(Cause::Released) {
        Ok(()) => Cause::Released,
        // Another thread has ended it since the check.
        Err(cause) => cause,
    }
}

/// Releases a lease that is watched, has moved in the table, or has ended.
#[inline(never)]
fn release_slow<K: Key>(tenure: &Tenure<K>) {
    #[cfg(feature = "tracing")]
    let _after_release = crate::threads::log::Postpone::new();
    // Also if the code of a key panics, which a reader of ends is sent.
    let release = DropGuard::new((), |()| tenure.release());
    if give_up(tenure) == Cause::Expired && !tenure.is_provisional() {
        count_overrun(tenure);
    }
    drop(release);
    #[cfg(feature = "tracing")]
    trace::indexed_expiry(tenure);
}

/// Records that the work has given up its lease only after that had expired.
#[inline]
fn count_overrun<K: Key>(tenure: &Tenure<K>) {
    // Relaxed: a metric, on which nothing rests.
    tenure.holder.leases.overruns.fetch_add(1, Ordering::Relaxed);
    #[cfg(feature = "tracing")]
    trace::emit(tenure, trace::Event::Overrun);
}

impl<K: Key> fmt::Debug for Lease<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.tenure.fmt_as("Lease", f)
    }
}
