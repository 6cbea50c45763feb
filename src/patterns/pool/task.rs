//! A submitted closure and its result, shared by the caller and the pool.
//!
//! A thread [executes](Task::execute) the closure and leaves its result in the slot. The caller sees it only once the
//! task is [settled](Task::settle), which happens once, when its claim ends. So the lease decides between the result and
//! `Hung`, and a closure that returns late changes nothing.
//!
//! Closures, results and wakers are user code. They are called and dropped when the slot's lock is free.

use core::task::{Context, Poll, Waker};
use core::time::Duration;
use core::{fmt, mem};
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::error::PoolError;
use super::paused::ClockHold;
use crate::holder::{Lost, wake_all};
use crate::id::Token;
use crate::patterns::runner::Job;
use crate::sync::std_arc::Arc;
use crate::sync::{Lock, panics};

/// The lease under which a closure runs. Clones refer to the same lease, so a helper thread can renew it.
///
/// # Example
///
/// ```
/// use leasehold::{Lost, Pool};
/// use std::time::Duration;
///
/// let pool = Pool::new(2, Duration::from_secs(30))?;
/// let import = pool.run(|work| {
///     for row in ["one", "two"] {
///         let token = work.renew()?; // A heartbeat before each step.
///         println!("writing {row} with token {token}");
///     }
///     Ok::<_, Lost>(2)
/// });
/// assert_eq!(import.wait()??, 2);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Work(pub(super) Job<AnyTask, u64>);

impl Work {
    /// Renews the lease for another term, and returns the fencing token. A closure that runs longer than the term calls
    /// this before each step.
    ///
    /// # Errors
    ///
    /// Returns [`Lost`] if the lease has expired, or the shutdown deadline has passed. Stop working: the caller has an
    /// error, and the key's next closure may be running.
    #[doc(alias = "heartbeat")]
    #[inline]
    pub fn renew(&self) -> Result<Token, Lost> {
        self.0.renew()
    }

    /// Renews the lease, and keeps renewing it in the background for up to `limit` or until the next
    /// [`renew`](Self::renew). Call this before a single step that may take longer than the term.
    ///
    /// # Errors
    ///
    /// Returns [`Lost`] if the lease has expired, or the shutdown deadline has passed.
    #[inline]
    pub fn renew_for(&self, limit: Duration) -> Result<Token, Lost> {
        self.0.renew_for(limit)
    }

    /// Returns the fencing token if the lease is still valid, without renewing it.
    ///
    /// # Errors
    ///
    /// Returns [`Lost`] if the lease has ended.
    #[inline]
    pub fn check(&self) -> Result<Token, Lost> {
        self.0.check()
    }

    /// Returns the fencing token, which is larger than that of every earlier closure with the same key.
    #[must_use]
    #[inline]
    pub fn token(&self) -> Token {
        self.0.token()
    }

    /// Returns whether nobody will read the result: the caller has timed out or left, or the lease has ended.
    #[must_use]
    #[inline]
    pub fn is_cancelled(&self) -> bool {
        self.0.item().is_cancelled(&|| self.0.now()) || self.check().is_err()
    }
}

impl fmt::Debug for Work {
    #[inline]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Work").field("token", &self.token()).finish_non_exhaustive()
    }
}

pub(super) type AnyTask = Arc<dyn Task>;

/// The number of threads that are still in a closure whose task is settled. It is locked after a slot, and before the queue.
pub(super) type HungThreads = Lock<usize>;

/// A [`Slot`] of any result type.
pub(super) trait Task: Send + Sync {
    /// Runs the closure, unless the task is cancelled, timed out or settled.
    fn execute(&self, work: &Work, hung: &HungThreads);

    /// Gives the caller an error, or else the closure's result.
    fn settle(&self, error: Option<PoolError>, hung: &HungThreads);

    /// Returns whether the caller has left or timed out. `now` reads the clock.
    fn is_cancelled(&self, now: &dyn Fn() -> u64) -> bool;

    fn is_queued(&self) -> bool;
}

type Closure<R> = Box<dyn FnOnce(&Work) -> R + Send>;

pub(super) struct Slot<R>(Lock<State<R>>);

struct State<R> {
    stage: Stage<R>,
    is_cancelled: bool,
    /// The tick at which the caller's timeout passes. A task that is not polled then cannot cancel the closure itself.
    timeout: u64,
    waker: Option<Waker>,
    hold: Option<ClockHold>,
    #[cfg(feature = "tracing")]
    site: &'static core::panic::Location<'static>,
}

enum Stage<R> {
    Queued(Closure<R>),
    Running,
    /// The result waits for the claim to end.
    Returned(Result<R, PoolError>),
    /// `None` if the caller has taken the outcome, or does not want it.
    Settled(Option<Result<R, PoolError>>),
}

impl<R> Slot<R> {
    #[track_caller]
    pub(super) fn new(closure: Closure<R>, hold: Option<ClockHold>) -> Self {
        Self(Lock::new(State {
            stage: Stage::Queued(closure),
            is_cancelled: false,
            timeout: u64::MAX,
            waker: None,
            hold,
            #[cfg(feature = "tracing")]
            site: core::panic::Location::caller(),
        }))
    }

    /// Takes the outcome if the task is settled. `timeout` is the tick until which the caller waits.
    pub(super) fn poll(&self, cx: &Context<'_>, timeout: u64) -> Poll<Result<R, PoolError>> {
        let mut waker = Some(cx.waker().clone());
        let mut state = self.0.lock();
        if let Stage::Settled(outcome) = &mut state.stage {
            return Poll::Ready(outcome.take().expect("the caller polls until it has the outcome"));
        }
        mem::swap(&mut state.waker, &mut waker);
        state.timeout = timeout;
        Poll::Pending
    }

    pub(super) fn forget_timeout(&self) {
        self.0.lock().timeout = u64::MAX;
    }

    pub(super) fn has_failed(&self, error: &PoolError) -> bool {
        matches!(&self.0.lock().stage, Stage::Settled(Some(Err(own))) if own == error)
    }

    /// Tells the pool that the caller has left. Returns the closure if it had not started.
    pub(super) fn cancel(&self) -> Option<Closure<R>> {
        let mut state = self.0.lock();
        state.is_cancelled = true;
        let unused = (state.waker.take(), state.hold.take());
        let closure = state.take_closure(Stage::Settled(None));
        drop(state);
        drop(unused);
        closure
    }
}

impl<R> State<R> {
    /// Takes the closure and enters the next stage, if the task is queued.
    fn take_closure(&mut self, next: Stage<R>) -> Option<Closure<R>> {
        match mem::replace(&mut self.stage, next) {
            Stage::Queued(closure) => Some(closure),
            other => {
                self.stage = other;
                None
            }
        }
    }
}

impl<R: Send> Task for Slot<R> {
    fn execute(&self, work: &Work, hung: &HungThreads) {
        let (closure, timeout) = {
            let mut state = self.0.lock();
            (state.take_closure(Stage::Running), state.timeout)
        };
        let Some(closure) = closure else { return };
        let run = || {
            let is_wanted = timeout == u64::MAX || work.0.now() < timeout;
            is_wanted.then(|| closure(work)).ok_or(PoolError::TimedOut)
        };
        let result = catch_unwind(AssertUnwindSafe(run))
            .unwrap_or_else(|payload| Err(PoolError::Panicked(panics::message(payload).into())));
        // The queue may have delivered the task again, and that claim must not pass a late result on.
        let result = if work.check().is_ok() {
            result
        } else {
            panics::catch(|| drop(result));
            Err(PoolError::Hung)
        };
        let mut state = self.0.lock();
        if matches!(state.stage, Stage::Running) {
            state.stage = Stage::Returned(result);
            return;
        }
        drop(state);
        // The thread is hung until this destructor has returned, too.
        panics::catch(|| drop(result));
        *hung.lock() -= 1;
    }

    fn settle(&self, error: Option<PoolError>, hung: &HungThreads) {
        let mut state = self.0.lock();
        let (outcome, unused) = match (mem::replace(&mut state.stage, Stage::Running), error) {
            (Stage::Settled(outcome), _) => (outcome, None),
            (Stage::Returned(result), None) => (Some(result), None),
            // The deadline has not interrupted what had not started.
            (queued @ Stage::Queued(_), Some(PoolError::Interrupted)) => {
                (Some(Err(PoolError::Closed)), Some(queued))
            }
            (stage, error) => {
                *hung.lock() += usize::from(matches!(stage, Stage::Running));
                (Some(Err(error.unwrap_or(PoolError::Hung))), Some(stage))
            }
        };
        #[cfg(feature = "tracing")]
        let warning = match (&outcome, &unused) {
            (Some(Err(error)), Some(_)) => Some((error.clone(), state.site)),
            _ => None,
        };
        state.stage = Stage::Settled(outcome);
        let (waker, hold) = (state.waker.take(), state.hold.take());
        drop(state);
        #[cfg(feature = "tracing")]
        if let Some((error, site)) = warning {
            let warn = move || tracing::warn!(%site, %error, "the pool has given up on a closure");
            crate::sync::log::emit(Box::new(warn));
        }
        // In this order, or a paused clock could jump before the caller has run.
        wake_all(waker);
        drop(hold);
        panics::catch(|| drop(unused));
    }

    fn is_cancelled(&self, now: &dyn Fn() -> u64) -> bool {
        let State { is_cancelled, timeout, .. } = *self.0.lock();
        is_cancelled || timeout < u64::MAX && now() >= timeout
    }

    fn is_queued(&self) -> bool {
        matches!(self.0.lock().stage, Stage::Queued(_))
    }
}
