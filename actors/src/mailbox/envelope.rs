//! A message and the way back to its caller, in one allocation.
//!
//! The thread that takes an envelope out of its inbox decides its fate: it delivers, rejects or withdraws it. The message
//! stays in the envelope until its handler begins, so the caller can take it back after any rejection.

use std::future::poll_fn;
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Poll, Waker};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::Span;

use super::Epoch;
use super::activation::Instance;
use crate::actor::{Actor, Handler};
use crate::error::CallError;
use crate::failure::FailureKind;
use crate::panics::contain;
use crate::stats::Counters;

/// The method that has sent a message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Send,
    Call,
    CallIfRunning,
}

impl Kind {
    /// Returns the span for the handler of a message that is sent now.
    #[inline]
    fn span(self) -> Span {
        let sender = Span::current();
        if self != Self::Send || sender.is_none() {
            return sender;
        }
        span_following(&sender)
    }
}

/// Returns a new root span. A child would keep its cause alive, and a chain of one-way messages would nest without a bound.
fn span_following(cause: &Span) -> Span {
    let span = tracing::info_span!(target: "leasehold_actors", parent: None, "send");
    span.follows_from(cause);
    span
}

pub(crate) struct Envelope<M, R> {
    kind: Kind,
    /// For the handler, and for the report of its failure.
    span: Span,
    state: Mutex<State<M, R>>,
}

struct State<M, R> {
    message: Option<M>,
    /// The message must not begin after this, even if its call is not polled.
    deadline: Option<Instant>,
    /// A task of an earlier epoch must not begin the message, which has gone back to the inbox.
    earliest_epoch: Epoch,
    outcome: Outcome<R>,
}

enum Outcome<R> {
    /// With the waker of the caller.
    Pending(Option<Waker>),
    Ready(Result<R, CallError>),
    Taken,
}

impl<R> Outcome<R> {
    /// Takes the result of a call that is no longer pending.
    fn take(&mut self) -> Result<R, CallError> {
        let Self::Ready(result) = mem::replace(self, Self::Taken) else {
            panic!("a call was polled after it had completed");
        };
        result
    }
}

/// The result of [`Envelope::open`].
enum Opened<M> {
    Message(M),
    /// The deadline of its call has passed.
    Overdue,
    /// The caller has taken the message back, or the instance was ended while its task was paused.
    Gone,
}

impl<M, R> Envelope<M, R> {
    #[inline]
    pub(crate) fn new(kind: Kind, message: M) -> Arc<Self> {
        let state = State {
            message: Some(message),
            deadline: None,
            earliest_epoch: Epoch::FIRST,
            outcome: Outcome::Pending(None),
        };
        Arc::new(Self { kind, span: kind.span(), state: Mutex::new(state) })
    }

    pub(crate) fn set_deadline(&self, deadline: Instant) {
        self.state.lock().deadline = Some(deadline);
    }

    /// Takes the message back, unless it has begun.
    pub(crate) fn take_message(&self) -> Option<M> {
        self.state.lock().message.take()
    }

    #[inline]
    pub(crate) fn poll_outcome(this: &mut Arc<Self>, caller: &Waker) -> Poll<Result<R, CallError>> {
        // The actor has usually dropped a complete envelope before the caller runs, which then needs no lock.
        if Arc::strong_count(this) == 1 {
            let outcome = Arc::get_mut(this).map(|it| &mut it.state.get_mut().outcome);
            if let Some(outcome @ Outcome::Ready(_)) = outcome {
                return Poll::Ready(outcome.take());
            }
        }
        let mut state = this.state.lock();
        let Outcome::Pending(waker) = &mut state.outcome else {
            return Poll::Ready(state.outcome.take());
        };
        let former = waker.replace(caller.clone());
        // The former waker may own a task, so drop it outside the lock.
        drop(state);
        drop(former);
        Poll::Pending
    }

    /// Takes the message for its handler, if it may begin.
    fn open(&self, epoch: Epoch, counters: &Counters) -> Opened<M> {
        let mut state = self.state.lock();
        if epoch < state.earliest_epoch {
            return Opened::Gone;
        }
        if state.deadline.is_some_and(|deadline| deadline < Instant::now()) {
            counters.rejections.add(1);
            return Opened::Overdue;
        }
        state.message.take().map_or(Opened::Gone, Opened::Message)
    }

    /// Gives the caller its result, unless it has one already.
    pub(crate) fn complete(&self, result: Result<R, CallError>) {
        let mut state = self.state.lock();
        let Outcome::Pending(caller) = &mut state.outcome else { return };
        let caller = caller.take();
        state.outcome = Outcome::Ready(result);
        drop(state);
        if let Some(caller) = caller {
            contain(|| caller.wake());
        }
    }
}

/// Takes an instance back after a step that has succeeded.
pub(crate) type FinishStep<'a, A> = &'a mut (dyn FnMut(Box<Instance<A>>) + Send);

/// An envelope as its mailbox sees it, whatever the type of its message.
pub(crate) trait AnyEnvelope<A: Actor>: Send + Sync {
    fn kind(&self) -> Kind;

    fn span(&self) -> &Span;

    /// Runs the step that handles the message. If the lease is still valid afterwards, this calls `finish` and replies.
    fn deliver<'a>(
        &'a self,
        instance: Box<Instance<A>>,
        epoch: Epoch,
        finish: FinishStep<'a, A>,
    ) -> BoxFuture<'a, Result<(), FailureKind>>;

    /// Keeps the tasks before `epoch` from beginning the message. Returns `false` if it has begun already.
    fn recall(&self, epoch: Epoch) -> bool;

    /// Gives the caller an error, unless it has a result already.
    fn fail(&self, error: CallError);
}

pub(crate) type SharedEnvelope<A> = Arc<dyn AnyEnvelope<A>>;

impl<A: Handler<M>, M: Send + 'static> AnyEnvelope<A> for Envelope<M, A::Reply> {
    fn kind(&self) -> Kind {
        self.kind
    }

    fn span(&self) -> &Span {
        &self.span
    }

    fn deliver<'a>(
        &'a self,
        mut instance: Box<Instance<A>>,
        epoch: Epoch,
        finish: FinishStep<'a, A>,
    ) -> BoxFuture<'a, Result<(), FailureKind>> {
        Box::pin(async move {
            let Instance { actor, cx } = &mut *instance;
            let result = match self.open(epoch, &cx.actors().set.counters) {
                Opened::Message(message) => {
                    let mut handler = pin!(actor.handle(cx, message));
                    let reply =
                        poll_fn(|cx| self.span.in_scope(|| handler.as_mut().poll(cx))).await?;
                    // The reply to a one-way message is dropped within the term, in case its destructor hangs.
                    (self.kind != Kind::Send).then_some(Ok(reply))
                }
                Opened::Overdue => Some(Err(CallError::NotBegun)),
                Opened::Gone => None,
            };
            cx.end_step()?;

            // Reply last, so that the caller finds the instance idle, and can evict it.
            finish(instance);
            if let Some(result) = result {
                self.complete(result);
            }
            Ok(())
        })
    }

    fn recall(&self, epoch: Epoch) -> bool {
        let mut state = self.state.lock();
        state.earliest_epoch = epoch;
        state.message.is_some()
    }

    fn fail(&self, error: CallError) {
        self.complete(Err(error));
    }
}
