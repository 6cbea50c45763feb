//! A submitted closure, its lease and its result, in one allocation.
//!
//! ```text
//!  Queued ──start──▶ Running ──▶ Ended ──settle──▶ the caller sees the outcome
//!     └──────────────────────────▲
//! ```
//!
//! Each step is taken once, under the task's lock. So a closure starts at most once, and
//! of a result and an expiry only the first counts. Settling is a step of its own because the pool frees the closure's
//! key and capacity in between.
//!
//! The thread that ends a task clears its [`Payload`], unless that is a result for which the caller waits. Dropping a task
//! therefore runs no user code.

use core::any::Any;
use core::mem;
use core::task::{Poll, Waker};

use super::error::PoolError;
use super::failures::Failures;
use crate::leases::Cause;
use crate::sync::std_arc::Arc;
use crate::sync::stop_signal::StopSignal;
use crate::sync::wake::wake_all;
use crate::sync::{Lock, Mutex, panics};

/// The target of the events. Subscribers filter by it, so it does not follow the module's path.
#[cfg(feature = "tracing")]
const TARGET: &str = "leasehold::patterns::pool::task";

pub(super) type TaskRef = Arc<Task<dyn Payload>>;

pub(super) struct Task<P: ?Sized> {
    /// The hash of its key.
    pub(super) key: Option<u64>,
    /// The ticks for which its lease is valid after a renewal.
    pub(super) validity: u64,
    #[cfg(feature = "tracing")]
    site: &'static core::panic::Location<'static>,
    state: Lock<State>,
    pub(super) payload: P,
}

struct State {
    stage: Stage,
    is_settled: bool,
    caller: Caller,
    /// The tick at which the caller's timeout passes. A task that is not polled then cannot cancel the closure itself.
    timeout: u64,
    renewed_at: u64,
    /// The ticks of the last `renew_for`.
    extension: u64,
    notice: Notice,
}

enum Stage {
    Queued,
    Running,
    Ended(Result<(), PoolError>),
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Caller {
    Waiting,
    Detached,
    /// It has left, or the closure was told that its timeout has passed. It gets no result.
    Cancelled,
}

/// How a task that is being settled has ended.
pub(super) enum Ending {
    Returned,
    Failed,
    /// Settling has failed it before its start, so its closure remains to be [dropped](Task::clear).
    Discarded,
}

/// The notifications that a task is settled. Delivering them runs user code.
#[derive(Default)]
#[must_use]
pub(super) struct Notice {
    waker: Option<Waker>,
    stop: Option<Arc<StopSignal>>,
    #[cfg(feature = "tokio")]
    hold: Option<super::paused::ClockHold>,
}

impl Notice {
    #[cfg(feature = "tokio")]
    #[inline]
    pub(super) fn holding(hold: Option<super::paused::ClockHold>) -> Self {
        Self { hold, ..Self::default() }
    }

    /// Returns whether delivering it runs user code.
    #[inline]
    pub(super) fn has_recipient(&self) -> bool {
        self.waker.is_some() || self.stop.is_some()
    }

    /// Drops the hold last, or a paused clock could jump before the caller has run.
    #[inline]
    pub(super) fn deliver(self) {
        wake_all(self.waker);
        self.stop.iter().for_each(|stop| stop.raise());
    }
}

impl<P> Task<P> {
    #[track_caller]
    pub(super) fn new(key: Option<u64>, validity: u64, notice: Notice, payload: P) -> Self {
        let state = Lock::new(State {
            stage: Stage::Queued,
            is_settled: false,
            caller: Caller::Waiting,
            timeout: u64::MAX,
            renewed_at: 0,
            extension: 0,
            notice,
        });
        Self {
            key,
            validity,
            #[cfg(feature = "tracing")]
            site: core::panic::Location::caller(),
            state,
            payload,
        }
    }
}

impl State {
    /// Returns the tick at which the lease expires. One that is found expired stays so if the clock steps back.
    #[inline]
    fn check(&mut self, now: u64, validity: u64) -> Result<u64, Cause> {
        let expiry = self.renewed_at.saturating_add(self.extension).saturating_add(validity);
        match self.stage {
            Stage::Ended(Err(PoolError::Hung)) => Err(Cause::Expired),
            Stage::Ended(_) => Err(Cause::Released),
            _ if now < expiry => Ok(expiry),
            _ => {
                self.stage = Stage::Ended(Err(PoolError::Hung));
                Err(Cause::Expired)
            }
        }
    }

    #[inline]
    fn renew(&mut self, now: u64, extension: u64) {
        // `now` may be stale, as it is read before the lock.
        (self.renewed_at, self.extension) = (self.renewed_at.max(now), extension);
    }
}

// ---- the worker's side ------------------------------------------------------------------------------

impl Task<dyn Payload> {
    /// Starts the lease. Returns `false` if the caller has left or timed out, or the pool has failed the task.
    #[inline]
    pub(super) fn start(&self, now: u64) -> bool {
        let mut state = self.state.lock();
        let starts = matches!(state.stage, Stage::Queued) && now < state.timeout;
        if starts {
            state.stage = Stage::Running;
            state.renew(now, 0);
        }
        starts
    }

    /// Checks the lease, and renews it if there is an `extension`.
    #[inline]
    pub(super) fn check(&self, now: u64, extension: Option<u64>) -> Result<(), Cause> {
        let mut state = self.state.lock();
        state.check(now, self.validity)?;
        extension.into_iter().for_each(|extension| state.renew(now, extension));
        Ok(())
    }

    /// Ends a closure that has returned or panicked. If nobody will read the result, this drops it under the lease.
    #[inline]
    pub(super) fn finish(&self, now: u64, outcome: Result<(), PoolError>) {
        let mut state = self.state.lock();
        if state.check(now, self.validity).is_err() || state.caller != Caller::Waiting {
            state.renew(now, 0);
            drop(state);
            self.clear();
            state = self.state.lock();
        }
        if matches!(state.stage, Stage::Running) {
            state.stage = Stage::Ended(outcome);
        }
    }

    #[inline]
    pub(super) fn is_cancelled(&self, now: u64) -> bool {
        let mut state = self.state.lock();
        if now >= state.timeout && matches!(state.stage, Stage::Running) {
            // The closure may now return half a result, before its caller is polled and finds the timeout.
            state.caller = Caller::Cancelled;
        }
        state.caller == Caller::Cancelled || state.check(now, self.validity).is_err()
    }

    /// Returns the signal that is raised when the task is settled. One that is created later is not raised.
    #[inline]
    pub(super) fn stop_signal(&self) -> Arc<StopSignal> {
        self.state.lock().notice.stop.get_or_insert_with(|| Arc::new(StopSignal::new())).clone()
    }

    /// Drops the closure or the result.
    #[inline]
    pub(super) fn clear(&self) {
        panics::catch(|| self.payload.clear());
    }
}

// ---- the pool's side --------------------------------------------------------------------------------

impl Task<dyn Payload> {
    /// Returns the tick at which to check a task that has a thread again, or `None` if it is hung.
    #[inline]
    pub(super) fn expiry(&self, now: u64) -> Option<u64> {
        let mut state = self.state.lock();
        if matches!(state.stage, Stage::Queued) {
            // The thread is about to start it, and may have read the clock long ago. No lease may expire earlier
            // than the tick that this returns.
            state.renew(now, 0);
        }
        match state.check(now, self.validity) {
            Err(Cause::Expired) => None,
            checked => Some(checked.unwrap_or(u64::MAX)),
        }
    }

    /// Shows the caller the outcome, which is `error` unless the task has ended. An error is counted in `failures`.
    #[inline]
    pub(super) fn settle(&self, error: PoolError, failures: &mut Failures) -> (Notice, Ending) {
        let mut state = self.state.lock();
        let is_unstarted = matches!(state.stage, Stage::Queued);
        match (&state.stage, error) {
            (Stage::Ended(_), _) => {}
            (Stage::Queued, PoolError::Interrupted) => {
                state.stage = Stage::Ended(Err(PoolError::Closed));
            }
            (_, error) => state.stage = Stage::Ended(Err(error)),
        }
        state.is_settled = true;
        let mut ending = Ending::Returned;
        if let Stage::Ended(Err(error)) = &state.stage {
            ending = if is_unstarted { Ending::Discarded } else { Ending::Failed };
            failures.count(error);
            if state.caller == Caller::Detached {
                failures.add_unreported(error);
            }
            // Queue the warning under the lock: a caller that sees the error may exit the process at once.
            #[cfg(feature = "tracing")]
            if !matches!(error, PoolError::Panicked(_) | PoolError::TimedOut) {
                let site = self.site;
                let error = error.clone();
                crate::threads::log::enqueue(Box::new(move || {
                    tracing::warn!(target: TARGET, %site, %error, "the pool has given up on a closure");
                }));
            }
        }
        (mem::take(&mut state.notice), ending)
    }
}

// ---- the caller's side ------------------------------------------------------------------------------

impl Task<dyn Payload> {
    /// Returns the outcome if the task is settled. After `Ok`, the payload is the result.
    #[inline]
    pub(super) fn poll(&self, waker: &Waker, timeout: u64) -> Poll<Result<(), PoolError>> {
        let mut own = None;
        loop {
            let mut state = self.state.lock();
            if let (Stage::Ended(outcome), true) = (&state.stage, state.is_settled) {
                return Poll::Ready(match outcome {
                    // `finish` has dropped the result.
                    Ok(()) if state.caller == Caller::Cancelled => Err(PoolError::TimedOut),
                    _ => outcome.clone(),
                });
            }
            if own.is_some() {
                mem::swap(&mut state.notice.waker, &mut own);
                state.timeout = timeout;
                return Poll::Pending;
            }
            // Cloning a waker is user code, and so is dropping the one that it replaces.
            drop(state);
            own = Some(waker.clone());
        }
    }

    /// Records that the caller has left. `dequeue` is called if that cancels the closure before its start.
    ///
    /// Returns whether the task was already settled without a result.
    pub(super) fn leave(&self, caller: Caller, dequeue: impl FnOnce()) -> bool {
        let mut state = self.state.lock();
        (state.caller, state.timeout) = (caller, u64::MAX);
        let waker = state.notice.waker.take();
        #[cfg(feature = "tokio")]
        state.notice.hold.take_if(|_| caller == Caller::Cancelled);
        let has_result = matches!(state.stage, Stage::Ended(Ok(())));
        let has_failed = state.is_settled && !has_result;
        let cancels = caller == Caller::Cancelled && matches!(state.stage, Stage::Queued);
        if cancels {
            state.stage = Stage::Ended(Err(PoolError::TimedOut));
        }
        drop(state);
        if cancels {
            dequeue();
        }
        if cancels || has_result {
            self.clear();
        }
        panics::catch(|| drop(waker));
        has_failed
    }

    /// Has the error of a task reported that was settled before its caller detached it.
    #[inline]
    pub(super) fn report_to(&self, failures: &mut Failures) {
        if let Stage::Ended(Err(error)) = &self.state.lock().stage {
            failures.add_unreported(error);
        }
    }
}

// ---- the closure and its result ---------------------------------------------------------------------

/// A [`Slot`] of any type. The task's stage gives one thread at a time the right to call it.
pub(super) trait Payload: Send + Sync {
    /// Calls the closure, and stores its result.
    fn run(&self, argument: &dyn Any);

    /// Moves the result into an `Option` of its type.
    fn take_result(&self, into: &mut dyn Any);

    fn clear(&self);
}

pub(super) struct Slot<F, R>(Mutex<Content<F, R>>);

enum Content<F, R> {
    Closure(F),
    Result(R),
    Empty,
}

impl<F: FnOnce(&dyn Any) -> R, R> Slot<F, R> {
    pub(super) fn new(closure: F) -> Self {
        Self(Mutex::new(Content::Closure(closure)))
    }

    fn take(&self) -> Content<F, R> {
        mem::replace(&mut self.0.lock(), Content::Empty)
    }
}

impl<F: FnOnce(&dyn Any) -> R + Send, R: Send + 'static> Payload for Slot<F, R> {
    fn run(&self, argument: &dyn Any) {
        if let Content::Closure(closure) = self.take() {
            let result = closure(argument);
            *self.0.lock() = Content::Result(result);
        }
    }

    fn take_result(&self, into: &mut dyn Any) {
        if let (Content::Result(result), Some(into)) = (self.take(), into.downcast_mut()) {
            *into = Some::<R>(result);
        }
    }

    fn clear(&self) {
        drop(self.take());
    }
}
