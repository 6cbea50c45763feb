//! Why an instance has ended without finishing `on_stop`, and what a key has given up.

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use leasehold::{Cause, Lost};

/// An error that ends an instance without `on_stop`, so its unsaved state is lost. Put business errors into the reply
/// instead.
pub type Fatal = Box<dyn Error + Send + Sync>;

/// The end of an instance that has not finished `on_stop`. Its unsaved state is lost.
///
/// [`on_failure`](crate::Builder::on_failure) also receives one when a key drops
/// [one-way messages](FailureKind::MessagesDropped) or its [timer](FailureKind::TimerDropped).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Failure<K> {
    /// The actor's key.
    pub key: K,
    /// Where it failed.
    pub step: Step,
    /// How it failed.
    pub kind: FailureKind,
}

impl Failure<()> {
    /// Adds the key. A failure is recorded without it, as a key must not be cloned under a lock.
    pub(crate) fn with_key<K>(self, key: K) -> Failure<K> {
        Failure { key, step: self.step, kind: self.kind }
    }
}

impl<K: fmt::Debug> fmt::Display for Failure<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "actor {:?} failed in {:?}: {}", self.key, self.step, self.kind)
    }
}

impl<K: fmt::Debug> Error for Failure<K> {}

/// The method that an instance is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// Acquiring the lease, or `start`.
    Start,
    /// `handle`.
    Message,
    /// `on_timer`.
    Timer,
    /// `on_stop`.
    Stop,
    /// None of them: it waits for a message.
    Waiting,
}

/// What has ended an instance, or what its key has dropped.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum FailureKind {
    /// The step returned an error.
    Error(Arc<dyn Error + Send + Sync>),
    /// The step panicked with this message.
    Panic(Arc<str>),
    /// The lease ended. With `Cause::Expired`, the step took longer than a term.
    Lost(Cause),
    /// The grace period of a shutdown passed, or the runtime was dropped.
    Cancelled,
    /// One-way messages were accepted, and will never be handled. Only `on_failure` receives this.
    #[non_exhaustive]
    MessagesDropped {
        /// How many.
        count: u64,
        /// Why.
        reason: DropReason,
    },
    /// The timer will never run, and no `on_stop` has run instead. Only `on_failure` receives this.
    #[non_exhaustive]
    TimerDropped {
        /// Why.
        reason: DropReason,
    },
}

/// Why a key has dropped one-way messages or its timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DropReason {
    /// `start` or `on_timer` has failed for as long as it is retried.
    KeptFailing,
    /// Another process got the key before a successor did.
    Elsewhere,
    /// The set was shut down, or the runtime was dropped.
    Shutdown,
}

impl fmt::Display for DropReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::KeptFailing => "the actor kept failing",
            Self::Elsewhere => "the actor has moved to another process",
            Self::Shutdown => "the actors were shut down",
        })
    }
}

impl From<Fatal> for FailureKind {
    fn from(error: Fatal) -> Self {
        match error.downcast::<Lost>() {
            Ok(lost) => Self::Lost(lost.cause),
            Err(other) => Self::Error(other.into()),
        }
    }
}

impl From<Lost> for FailureKind {
    fn from(lost: Lost) -> Self {
        Self::Lost(lost.cause)
    }
}

/// Shows an error with all of its sources.
impl fmt::Display for FailureKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Error(error) => {
                write!(f, "{error}")?;
                for source in std::iter::successors(error.source(), |&source| source.source()) {
                    write!(f, ": {source}")?;
                }
                Ok(())
            }
            Self::Panic(message) => write!(f, "it panicked: {message}"),
            Self::Lost(cause) => write!(f, "it lost its lease, as {cause}"),
            Self::Cancelled => f.write_str("it was cancelled by a shutdown"),
            Self::MessagesDropped { count, reason } => {
                write!(f, "{count} one-way messages were dropped, as {reason}")
            }
            Self::TimerDropped { reason } => write!(f, "its timer was dropped, as {reason}"),
        }
    }
}
