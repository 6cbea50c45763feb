//! The future of a call.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

use crate::error::CallError;
use crate::mailbox::AnyMailbox;
use crate::mailbox::envelope::Envelope;
use crate::time::{deadline, poll_budget};

/// A future for the reply to a message of type `M`, which has been sent. Created by [`Actors::call`](crate::Actors::call).
///
/// The actor wakes the calling task like any channel would. If that worker's thread then blocks, tokio may leave the
/// caller stuck behind it, although the reply has arrived.
///
/// # Cancel safety
///
/// Dropping it withdraws the message, unless that has begun.
// It borrows nothing and names no trait of an actor, or the compiler could not prove that tasks which await it are `Send`.
#[must_use = "dropping a call withdraws its message"]
pub struct Call<M, R> {
    envelope: Arc<Envelope<M, R>>,
    /// `None` if the envelope was rejected at once, or the call has completed.
    mailbox: Option<Arc<dyn AnyMailbox>>,
    limit: Limit,
}

/// The state of [`Call::max_wait`].
enum Limit {
    None,
    /// The timer is created by a poll, as only that is sure to run in a runtime.
    Set(Instant),
    Armed(Pin<Box<Sleep>>),
}

impl<M, R> Call<M, R> {
    pub(crate) fn accepted(envelope: Arc<Envelope<M, R>>, mailbox: Arc<dyn AnyMailbox>) -> Self {
        Self { envelope, mailbox: Some(mailbox), limit: Limit::None }
    }

    pub(crate) fn rejected(envelope: Arc<Envelope<M, R>>, error: CallError) -> Self {
        envelope.complete(Err(error));
        Self { envelope, mailbox: None, limit: Limit::None }
    }

    /// Withdraws the message if it has not begun within `limit`, and fails with [`CallError::NotBegun`].
    ///
    /// A message that has begun is bounded by the actor's lease instead. So unlike an outer timeout, this leaves no doubt
    /// about the effect, and an overloaded actor wastes no time on callers that are about to leave.
    ///
    /// This uses a timer of tokio, so the call must be polled in a runtime. A limit of over a year is cut to that.
    pub fn max_wait(mut self, limit: Duration) -> Self {
        let deadline = deadline(limit);
        self.envelope.set_deadline(deadline);
        self.limit = Limit::Set(deadline);
        self
    }

    /// Takes the message back, unless it has begun. After `(&mut call).await` has failed, this lets you retry or forward it.
    pub fn into_message(self) -> Option<M> {
        self.envelope.take_message()
    }

    /// Is ready once, when the limit has passed.
    fn poll_limit(&mut self, cx: &mut task::Context<'_>) -> Poll<()> {
        if let Limit::Set(deadline) = self.limit {
            self.limit = Limit::Armed(Box::pin(sleep_until(deadline)));
        }
        let Limit::Armed(timer) = &mut self.limit else { return Poll::Pending };
        ready!(timer.as_mut().poll(cx));
        self.limit = Limit::None;
        Poll::Ready(())
    }

    /// Removes the envelope from its mailbox if it is unread, and returns that mailbox.
    fn withdraw(&mut self) -> Option<Arc<dyn AnyMailbox>> {
        let address = Arc::as_ptr(&self.envelope).addr();
        self.mailbox.take_if(|mailbox| mailbox.withdraw(address))
    }
}

impl<M, R> Future for Call<M, R> {
    type Output = Result<R, CallError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<Self::Output> {
        if self.mailbox.is_none() {
            // Yield now and then, or a caller that retries at once would keep the actor from running.
            ready!(poll_budget(cx));
        }
        if let Poll::Ready(outcome) = Envelope::poll_outcome(&mut self.envelope, cx.waker()) {
            self.mailbox = None;
            return Poll::Ready(outcome);
        }
        ready!(self.poll_limit(cx));
        match self.withdraw() {
            Some(mailbox) => {
                mailbox.counters().rejections.add(1);
                Poll::Ready(Err(CallError::NotBegun))
            }
            // Another thread has taken the envelope, and will complete it.
            None => Poll::Pending,
        }
    }
}

impl<M, R> Drop for Call<M, R> {
    fn drop(&mut self) {
        self.withdraw();
    }
}

impl<M, R> fmt::Debug for Call<M, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call").finish_non_exhaustive()
    }
}
