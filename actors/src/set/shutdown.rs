//! Drains a set within a grace period.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::Set;
use super::end::End;
use crate::actor::Actor;
use crate::error::{CallError, ShutdownError};
use crate::failure::FailureKind;

impl<A: Actor> Set<A> {
    pub(crate) async fn shutdown(
        self: &Arc<Self>,
        grace: Duration,
    ) -> Result<(), ShutdownError<A::Key>> {
        let lost_messages = &self.counters.lost_messages;
        let lost_before = *self.lost_before_shutdown.get_or_init(|| lost_messages.get());

        // 1. Accept no more letters. Each instance handles those that it has, and then stops.
        self.close();
        for mailbox in self.directory.all() {
            let nudge = mailbox.state.lock().wake(Instant::now(), Duration::ZERO);
            self.nudge(&mailbox, nudge);
        }
        self.wait_until_empty(grace / 2).await;

        // 2. Reject the unread letters, which leaves time for `on_stop`.
        for mailbox in self.directory.all() {
            let unread = mailbox.state.lock().inbox.take_oldest(usize::MAX);
            self.reject(unread, &CallError::Closed);
        }
        self.wait_until_empty(grace / 2).await;

        // 3. Cancel the remaining instances, and end the leases of those that block their threads.
        for mailbox in self.directory.all() {
            self.end_if(&mailbox, |_| true, End::Failed(FailureKind::Cancelled));
        }
        self.holder.end();

        // 4. Report what was lost. Clone the keys outside the lock.
        let recorded = self.shutdown_failures.lock().clone();
        let mut failures = Vec::with_capacity(recorded.len());
        for (mailbox, failure) in recorded {
            failures.push(failure.with_key(mailbox.key.clone()));
        }
        let lost_messages = lost_messages.get() - lost_before;
        if failures.is_empty() && lost_messages == 0 {
            return Ok(());
        }
        Err(ShutdownError { failures, lost_messages })
    }

    /// Waits until no mailbox is left, for up to `limit`.
    async fn wait_until_empty(&self, limit: Duration) {
        let mut count = self.mailbox_count.subscribe();
        _ = timeout(limit, count.wait_for(|count| *count == 0)).await;
    }
}
