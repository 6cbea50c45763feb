//! The errors with which a handler chooses the retry of its job.
//!
//! They may be wrapped in an error of any type, so they announce themselves when the runner displays that one.

use core::cell::Cell;
use core::error::Error;
use core::fmt::{self, Display};
use core::time::Duration;

use crate::sync::locals;

type BoxError = Box<dyn Error + Send + Sync>;

locals! {
    /// What the errors that this thread has displayed ask for.
    static ANNOUNCED: Cell<Retry> = Cell::new(Retry::AfterBackoff);
}

/// When a job is tried again.
#[derive(Clone, Copy)]
pub(super) enum Retry {
    AfterBackoff,
    After(Duration),
    Never,
}

impl Retry {
    /// Returns the result of `display`, and the retry that the errors which it has displayed ask for.
    pub(super) fn announced_during(display: impl FnOnce() -> String) -> (String, Self) {
        ANNOUNCED.with(|retry| retry.set(Self::AfterBackoff));
        (display(), ANNOUNCED.with(Cell::get))
    }
}

/// An error that a retry cannot fix. A handler that returns it gets its job buried (dead-lettered) at once.
///
/// It works through `?`, inside any error that displays it, such as `anyhow::Error`, and as a source of an error whose
/// [sources are followed](super::backend::ErrorFormat). It has no effect if the handler discards it, or converts it to a `String`.
///
/// # Example
///
/// ```
/// use leasehold::runner::{Job, Permanent};
///
/// fn send(job: Job<String>) -> Result<(), Box<dyn std::error::Error>> {
///     let (_, host) = job.item().split_once('@').ok_or(Permanent::new("not an email address"))?;
///     std::net::TcpStream::connect((host, 25))?; // This error is retried.
///     Ok(())
/// }
/// ```
#[derive(Debug)]
pub struct Permanent(BoxError);

impl Permanent {
    /// Wraps an error or a message, and keeps its text and its source.
    pub fn new(error: impl Into<BoxError>) -> Self {
        Self(error.into())
    }
}

impl Display for Permanent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        ANNOUNCED.with(|retry| retry.set(Retry::Never));
        self.0.fmt(f)
    }
}

impl Error for Permanent {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.0.source()
    }
}

/// An error that sets the delay before its job's next attempt. That replaces the [backoff](super::Runner::backoff) for
/// this attempt alone, without its jitter or bounds.
///
/// Like a [`Permanent`], it counts only if the handler returns it, alone or inside an error that displays it. It has no
/// effect once it is converted to a `String`.
///
/// It [postpones](crate::claims::Claim::postpone) the job, which uses no attempt unless `max_attempts` is
/// set. A permanent error, [`give_back`](super::Job::give_back), a revocation and a pending rerun each override the delay.
///
/// # Example
///
/// ```
/// use leasehold::runner::{Job, RetryIn};
/// use std::time::Duration;
/// # struct Response { retry_after: Option<Duration> }
/// # fn post(_url: &str) -> Response { Response { retry_after: None } }
///
/// fn notify(job: Job<String>) -> Result<(), Box<dyn std::error::Error>> {
///     if let Some(delay) = post(job.item()).retry_after {
///         return Err(RetryIn::new(delay, "rate limited").into());
///     }
///     Ok(())
/// }
/// ```
#[derive(Debug)]
#[doc(alias("retry_after", "retry_in"))]
pub struct RetryIn {
    delay: Duration,
    error: BoxError,
}

impl RetryIn {
    /// Wraps an error or a message, and keeps its text and its source.
    ///
    /// Any delay is valid. With zero, this is a plain error: it uses an attempt, and the job waits for the backoff.
    ///
    /// With [`Duration::MAX`], the job stays delayed until you remove or rerun it. The rest of its ordering group waits for
    /// it, and so do [`until_empty`](super::Runner::until_empty) and the workers of a closed in-process queue. So cap a delay
    /// that comes from a server that you do not trust.
    #[must_use = "return the error from the handler"]
    pub fn new(delay: Duration, error: impl Into<BoxError>) -> Self {
        Self { delay, error: error.into() }
    }
}

impl Display for RetryIn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A permanent error wins, and otherwise the outermost delay.
        if matches!(ANNOUNCED.with(Cell::get), Retry::AfterBackoff) {
            ANNOUNCED.with(|retry| retry.set(Retry::After(self.delay)));
        }
        self.error.fmt(f)
    }
}

impl Error for RetryIn {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.error.source()
    }
}
