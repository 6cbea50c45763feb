//! Drains a set within a grace period.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::Set;
use super::handover::{End, Rejected};
use crate::actor::Actor;
use crate::error::{CallError, ShutdownError};
use crate::failure::FailureKind;
use crate::mailbox::Mailbox;
use crate::time::deadline;

impl<A: Actor> Set<A> {
    pub(crate) async fn shutdown(
        self: &Arc<Self>,
        grace: Duration,
    ) -> Result<(), ShutdownError<A::Key>> {
        let before = *self.stats_before_shutdown.get_or_init(|| self.stats());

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
        for mailbox in self.directory.all() {
            self.end_if(&mailbox, |_| true, &End::Failed(FailureKind::Cancelled));
        }
        self.holder.end();

        // 4. Report what was lost. Clone the keys outside the lock.
        let recorded = self.shutdown_failures.lock().clone();
        let mut failures = Vec::with_capacity(recorded.len());
        for (mailbox, fault) in recorded {
            failures.push(fault.with_key(mailbox.key.clone()));
        }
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
