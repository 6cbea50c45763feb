//! The grace period of a shutdown, as the steps that are under way see it.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout};

/// A wait in the second half still takes this long, so that a loop which repeats it does not spin.
const LAST_WAIT: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(crate) struct Grace(watch::Sender<Progress>);

#[derive(Default)]
struct Progress {
    /// `None` before a shutdown.
    end: Option<Instant>,
    is_half_over: bool,
}

impl Grace {
    /// Begins the period, or prolongs that of an earlier shutdown.
    pub(crate) fn begin(&self, end: Instant) {
        self.0.send_modify(|progress| progress.end = progress.end.max(Some(end)));
    }

    pub(crate) fn begin_second_half(&self) {
        self.0.send_modify(|progress| progress.is_half_over = true);
    }

    pub(crate) fn end(&self) -> Option<Instant> {
        self.0.borrow().end
    }

    /// Calls `notice` if the period has begun, and whenever its end moves.
    pub(crate) async fn follow_end(&self, notice: impl Fn()) -> Infallible {
        let mut progress = self.0.subscribe();
        let mut known = None;
        loop {
            _ = progress.wait_for(|progress| progress.end != known).await;
            known = self.end();
            notice();
        }
    }

    /// Times out in the second half.
    pub(crate) async fn time_out_at_half(&self) -> Elapsed {
        _ = self.0.subscribe().wait_for(|progress| progress.is_half_over).await;
        // Only tokio can create this error.
        let Err(elapsed) = timeout(LAST_WAIT, pending::<Infallible>()).await;
        elapsed
    }
}
