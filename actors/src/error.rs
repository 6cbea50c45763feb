//! The errors of a call, a one-way message and a shutdown.

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::failure::{Failure, FailureKind};

/// Why a message has no reply. Only after [`Failed`](Self::Failed) may it have taken effect.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum CallError {
    /// The instance failed while it handled this message.
    Failed(FailureKind),
    /// The instance failed while it started, or got no lease.
    StartFailed(FailureKind),
    /// The message had not begun within [`Call::max_wait`](crate::Call::max_wait).
    NotBegun,
    /// The actor's mailbox is full.
    MailboxFull,
    /// `max_actors` are running, and no idle one without a timer was found.
    TooManyActors,
    /// [`call_if_running`](crate::Actors::call_if_running) found no instance, or that ended before the message began.
    NotRunning,
    /// Another process runs the actor.
    #[non_exhaustive]
    Elsewhere {
        /// What that process has passed to [`Builder::distributed`](crate::Builder::distributed).
        address: Arc<str>,
    },
    /// [`send`](crate::Actors::send) found no instance in this process of a [distributed](crate::Builder::distributed) set.
    /// Use [`call`](crate::Actors::call), which starts the actor or returns the address of its process.
    NotLocal,
    /// A shutdown has begun, or the runtime was dropped.
    Closed,
}

impl CallError {
    /// Returns whether the handler had begun. Otherwise the message can safely be sent again.
    #[must_use]
    pub fn may_have_taken_effect(&self) -> bool {
        matches!(self, Self::Failed(_))
    }
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(kind) => write!(
                f,
                "the actor failed during the message, which may have taken effect: {kind}"
            ),
            Self::StartFailed(kind) => write!(f, "the actor could not start: {kind}"),
            Self::NotBegun => f.write_str("the actor did not begin the message in time"),
            Self::MailboxFull => f.write_str("the actor's mailbox is full"),
            Self::TooManyActors => f.write_str("too many actors are busy"),
            Self::NotRunning => f.write_str("the actor is not running"),
            Self::Elsewhere { address } => write!(f, "the actor runs on {address}"),
            Self::NotLocal => f.write_str(
                "the actor does not run in this process: use `call`, which starts it or returns its address",
            ),
            Self::Closed => f.write_str("the actors are shutting down"),
        }
    }
}

impl Error for CallError {}

/// A one-way message that [`Actors::send`](crate::Actors::send) has rejected.
pub struct SendError<M> {
    /// The lock makes the error `Sync`, which `?` needs, even if the message is not.
    message: Mutex<M>,
    /// Why it was rejected.
    pub error: CallError,
}

impl<M> SendError<M> {
    pub(crate) fn new(message: M, error: CallError) -> Self {
        Self { message: Mutex::new(message), error }
    }

    /// Returns the message.
    pub fn into_message(self) -> M {
        self.message.into_inner()
    }
}

impl<M> fmt::Debug for SendError<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SendError").field("error", &self.error).finish_non_exhaustive()
    }
}

impl<M> fmt::Display for SendError<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)
    }
}

impl<M> Error for SendError<M> {}

/// What was lost during [`Actors::shutdown`](crate::Actors::shutdown).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ShutdownError<K> {
    /// The instances that did not finish `on_stop`.
    pub failures: Vec<Failure<K>>,
    /// The one-way messages that were dropped unread.
    pub lost_messages: u64,
    /// The timers of keys that did not get to `on_stop`.
    pub lost_timers: u64,
}

impl<K: fmt::Debug> fmt::Display for ShutdownError<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} actors did not stop cleanly", self.failures.len())?;
        write!(
            f,
            ", and {} messages and {} timers were lost",
            self.lost_messages, self.lost_timers
        )?;
        if let Some(first) = self.failures.first() {
            write!(f, "; {first}")?;
        }
        Ok(())
    }
}

impl<K: fmt::Debug> Error for ShutdownError<K> {}
