//! A message and the way back to its caller, in one allocation.
//!
//! The thread that takes a letter out of its inbox decides its fate: it delivers, rejects or withdraws it. The message
//! stays in the letter until its handler begins, so the caller can take it back after any rejection.

use std::sync::Arc;
use std::task::{Poll, Waker};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{Instrument, Span};

use crate::actor::{Actor, Handler};
use crate::context::Context;
use crate::error::CallError;
use crate::failure::FailureKind;
use crate::stats::Counters;

/// The method that has sent a letter.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Send,
    Call,
    CallIfRunning,
}

pub(crate) struct Letter<M, R> {
    kind: Kind,
    /// The sender's span, for the handler and for the report of its failure.
    span: Span,
    state: Mutex<State<M, R>>,
}

struct State<M, R> {
    message: Option<M>,
    /// The message must not begin after this, even if its call is not polled.
    deadline: Option<Instant>,
    /// The first outcome stands. The caller gets it only once the letter is complete.
    outcome: Option<Result<R, CallError>>,
    is_complete: bool,
    caller: Option<Waker>,
}

impl<M, R> State<M, R> {
    fn take_outcome(&mut self) -> Option<Result<R, CallError>> {
        self.is_complete
            .then(|| self.outcome.take().expect("a call was polled after it had completed"))
    }
}

impl<M, R> Letter<M, R> {
    pub(crate) fn new(kind: Kind, message: M) -> Arc<Self> {
        let state = State {
            message: Some(message),
            deadline: None,
            outcome: None,
            is_complete: false,
            caller: None,
        };
        Arc::new(Self { kind, span: Span::current(), state: Mutex::new(state) })
    }

    pub(crate) fn set_deadline(&self, deadline: Instant) {
        self.state.lock().deadline = Some(deadline);
    }

    /// Takes the message back, unless it has begun.
    pub(crate) fn take_message(&self) -> Option<M> {
        self.state.lock().message.take()
    }

    pub(crate) fn poll_outcome(this: &mut Arc<Self>, caller: &Waker) -> Poll<Result<R, CallError>> {
        // The actor has usually dropped a complete letter before the caller runs, which then needs no lock.
        if Arc::strong_count(this) == 1 {
            if let Some(outcome) =
                Arc::get_mut(this).and_then(|it| it.state.get_mut().take_outcome())
            {
                return Poll::Ready(outcome);
            }
        }
        let mut state = this.state.lock();
        if let Some(outcome) = state.take_outcome() {
            return Poll::Ready(outcome);
        }
        let former = state.caller.replace(caller.clone());
        // The former waker may own a task, so drop it outside the lock.
        drop(state);
        drop(former);
        Poll::Pending
    }

    /// Returns the message for its handler, or `None` if it must not begin.
    fn begin(&self, counters: &Counters) -> Option<M> {
        let mut state = self.state.lock();
        if state.is_complete {
            // The instance was ended while its task was paused, and the caller knows.
            return None;
        }
        if state.deadline.is_some_and(|deadline| deadline < Instant::now()) {
            counters.rejections.add_one();
            state.outcome = Some(Err(CallError::NotBegun));
            return None;
        }
        state.message.take()
    }

    /// Keeps the reply for the caller, unless that has been told of a failure.
    fn keep_reply(&self, reply: R) {
        let mut state = self.state.lock();
        if !state.is_complete {
            state.outcome = Some(Ok(reply));
        }
    }

    /// Wakes the caller. It gets `error`, unless the letter has an outcome already.
    pub(crate) fn complete(&self, error: Option<CallError>) {
        let mut state = self.state.lock();
        state.is_complete = true;
        if state.outcome.is_none() {
            state.outcome = error.map(Err);
        }
        let caller = state.caller.take();
        drop(state);
        if let Some(caller) = caller {
            caller.wake();
        }
    }
}

/// A letter as its mailbox sees it, whatever the type of its message.
pub(crate) trait AnyLetter<A: Actor>: Send + Sync {
    fn kind(&self) -> Kind;

    fn span(&self) -> &Span;

    /// Runs the step that handles the message, and keeps the reply if the lease is still valid afterwards.
    fn deliver<'a>(
        &'a self,
        actor: &'a mut A,
        cx: &'a mut Context<A>,
    ) -> BoxFuture<'a, Result<(), FailureKind>>;

    /// Gives the caller the outcome of [`deliver`](Self::deliver).
    fn reply(&self);

    /// Gives the caller an error, unless `deliver` has left an outcome. Counts a one-way message that has not begun.
    fn fail(&self, error: CallError, counters: &Counters);
}

pub(crate) type SharedLetter<A> = Arc<dyn AnyLetter<A>>;

impl<A: Handler<M>, M: Send + 'static> AnyLetter<A> for Letter<M, A::Reply> {
    fn kind(&self) -> Kind {
        self.kind
    }

    fn span(&self) -> &Span {
        &self.span
    }

    fn deliver<'a>(
        &'a self,
        actor: &'a mut A,
        cx: &'a mut Context<A>,
    ) -> BoxFuture<'a, Result<(), FailureKind>> {
        Box::pin(async move {
            let Some(message) = self.begin(&cx.actors().set.counters) else {
                return Ok(cx.end_step()?);
            };
            let reply = actor.handle(cx, message).instrument(self.span.clone()).await?;
            if self.kind == Kind::Send {
                // Drop it within the term, in case its destructor hangs.
                drop(reply);
                return Ok(cx.end_step()?);
            }
            cx.end_step()?;
            self.keep_reply(reply);
            Ok(())
        })
    }

    fn reply(&self) {
        self.complete(None);
    }

    fn fail(&self, error: CallError, counters: &Counters) {
        self.complete(Some(error));
        // A complete letter cannot begin any more, so this is final.
        if self.kind == Kind::Send && self.state.lock().message.is_some() {
            counters.lost_messages.add_one();
        }
    }
}
