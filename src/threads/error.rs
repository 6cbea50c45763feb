//! The error of the types that own threads. Both `runner` and `pool` export it.

use core::error::Error;
use core::fmt;
use std::io;

use crate::sync::std_arc::Arc;

/// Why a runner or a [`Pool`](crate::Pool) did not start, or why a runner stopped early. Jobs that it did not finish stay
/// in the queue.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RunError {
    /// A setting is invalid. The text says which.
    Invalid(Arc<str>),
    /// The first thread could not be spawned, or the queue failed while running
    /// [until empty](crate::runner::Runner::until_empty). The text has the cause.
    Failed(Arc<str>),
    /// The executor dropped one of the runner's tasks.
    Cancelled,
}

impl fmt::Display for RunError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid(reason) => write!(f, "invalid setting: {reason}"),
            Self::Failed(reason) => f.write_str(reason),
            Self::Cancelled => f.write_str(
                "a task of the job runner was dropped: keep the executor running, and detach spawned tasks",
            ),
        }
    }
}

impl Error for RunError {}

impl From<RunError> for io::Error {
    fn from(error: RunError) -> Self {
        let is_invalid = matches!(error, RunError::Invalid(_));
        Self::new(
            if is_invalid { io::ErrorKind::InvalidInput } else { io::ErrorKind::Other },
            error,
        )
    }
}
