//! Deadlines on tokio's clock, and cooperative yielding.

use std::task::{self, Poll};
use std::time::Duration;

use tokio::task::coop;
use tokio::time::Instant;

/// The upper bound of every delay, so that adding one to an `Instant` cannot overflow.
pub(crate) const LONGEST: Duration = Duration::from_secs(30 * 365 * 86_400);

/// Returns the instant that is `delay` from now.
pub(crate) fn after(delay: Duration) -> Instant {
    Instant::now() + delay.min(LONGEST)
}

/// Spends a unit of the task's budget, and yields if none is left.
pub(crate) fn poll_budget(cx: &mut task::Context<'_>) -> Poll<()> {
    let Poll::Ready(budget) = coop::poll_proceed(cx) else {
        // tokio would defer the task to this worker, which may block next. A task that wakes itself can be stolen.
        cx.waker().wake_by_ref();
        return Poll::Pending;
    };
    budget.made_progress();
    Poll::Ready(())
}
