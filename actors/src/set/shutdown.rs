//! Drains a set within a grace period, or cancels it when its runtime is dropped.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::Set;
use super::handover::{End, Rejected};
use crate::actor::Actor;
use crate::error::{CallError, ShutdownError};
use crate::failure::{Failure, FailureKind};
use crate::mailbox::Mailbox;
use crate::panics::contain;
use crate::time::deadline;

impl<A: Actor> Set<A> {
    pub(crate) async fn shutdown(
        self: &Arc<Self>,
        grace: Duration,
    ) -> Result<(), ShutdownError<A::Key>> {
        // 1. Accept no more messages. Each instance handles those that it has, and then stops.
        let end = deadline(grace);
        self.grace.begin(end);
        self.close();
        for mailbox in self.directory.all() {
            let action = mailbox.state.lock().wake_urgently(&self.watchdog);
            self.perform(&mailbox, action);
        }
        let now = Instant::now();
        self.wait_until_empty(now + (end - now) / 2).await;

        // 2. Reject the unread messages and end the waits of the steps, which leaves time for `on_stop`.
        for mailbox in self.directory.all() {
            self.reject_unread(&mailbox);
        }
        self.grace.begin_second_half();
        self.wait_until_empty(end).await;

        // 3. Cancel the remaining instances, and end the leases of those that block their threads.
        self.cancel_all();
        self.holder.end();
        self.losses_since_close()
    }

    /// Cancels all instances, as the runtime is being dropped. Of its tasks, the first to get here does that.
    pub(super) fn abandon(self: &Arc<Self>) {
        // Close first, or a message from `on_failure` would spawn a task that is dropped at once, and so on.
        self.close();
        // Relaxed: the flag publishes nothing. The losses are recorded under the locks that `cancel_all` takes.
        if self.is_abandoned.swap(true, Relaxed) {
            return;
        }
        self.cancel_all();
        if self.settings.on_failure.is_none() {
            contain(|| self.losses_since_close().unwrap_or_else(|lost| self.log_abandonment(lost)));
        }
    }

    fn cancel_all(self: &Arc<Self>) {
        for mailbox in self.directory.all() {
            self.end_if(&mailbox, |_| true, &End::Failed(FailureKind::Cancelled));
        }
    }

    fn losses_since_close(&self) -> Result<(), ShutdownError<A::Key>> {
        // Clone the keys outside the lock.
        let recorded = self.shutdown_failures.lock().clone();
        let mut failures = Vec::with_capacity(recorded.len());
        for Failure { key: mailbox, step, kind } in recorded {
            failures.push(Failure { key: mailbox.key.clone(), step, kind });
        }
        let before = self.stats_before_close.get().expect("the set is closed");
        let after = self.stats();
        let lost_messages = after.lost_messages - before.lost_messages;
        let lost_timers = after.lost_timers - before.lost_timers;
        if failures.is_empty() && lost_messages == 0 && lost_timers == 0 {
            return Ok(());
        }
        Err(ShutdownError { failures, lost_messages, lost_timers })
    }

    fn reject_unread(self: &Arc<Self>, mailbox: &Arc<Mailbox<A>>) {
        let mut state = mailbox.state.lock();
        let rejected = Rejected { envelopes: state.inbox.take_all(), error: CallError::Closed };
        self.counters.lost_messages.add(rejected.one_way_count());
        let step = state.activation.step;
        // A backoff has nothing left to wait for.
        let action = state.wake(&self.watchdog);
        drop(state);
        self.perform(mailbox, action);
        self.reject(mailbox, step, rejected);
    }

    /// Waits until no mailbox is left, or until `deadline`.
    async fn wait_until_empty(&self, deadline: Instant) {
        let mut count = self.mailbox_count.subscribe();
        _ = timeout_at(deadline, count.wait_for(|count| *count == 0)).await;
    }
}
