//! What a successor inherits of a key's messages and timer, what is given up, and when that successor starts.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::Set;
use crate::actor::Actor;
use crate::error::CallError;
use crate::failure::{DropReason, FailureKind, Step};
use crate::mailbox::State;
use crate::mailbox::envelope::{Kind, SharedEnvelope};
use crate::mailbox::retry::{RETRY_LIMIT, backoff, wait_for_timer};

/// How an instance ends.
pub(super) enum End {
    /// It has finished `on_stop`.
    Stopped,
    Failed(FailureKind),
    /// It never started, as the process with this address holds the key.
    Elsewhere(Arc<str>),
    /// It never started, as it had no message, and would have stopped at once.
    Unneeded,
}

/// Messages that have left the inbox unread.
pub(super) struct Rejected<A: Actor> {
    pub(super) envelopes: Vec<SharedEnvelope<A>>,
    /// What their callers get.
    pub(super) error: CallError,
}

impl<A: Actor> Rejected<A> {
    pub(super) fn one_way_count(&self) -> u64 {
        self.envelopes.iter().filter(|envelope| envelope.kind() == Kind::Send).count() as u64
    }
}

/// What does not pass to a successor, and how long one must wait.
pub(super) struct Handover<A: Actor> {
    pub(super) rejected: Rejected<A>,
    /// Why the timer was dropped, if it was.
    pub(super) dropped_timer: Option<DropReason>,
    /// `None` if a successor starts at once.
    pub(super) backoff: Option<Duration>,
}

impl<A: Actor> Set<A> {
    /// Removes the messages and the timer that no successor gets, after an instance has ended in `step`.
    pub(super) fn hand_over(
        &self,
        state: &mut State<A>,
        hash: u64,
        step: Step,
        end: &End,
    ) -> Handover<A> {
        let mut handover = match end {
            End::Failed(FailureKind::Cancelled) => give_up_all(state, CallError::Closed),
            End::Elsewhere(address) => {
                give_up_all(state, CallError::Elsewhere { address: address.clone() })
            }
            End::Failed(kind) => self.retry(state, hash, step, kind),
            End::Stopped | End::Unneeded => {
                Handover { rejected: take_orphans(state), dropped_timer: None, backoff: None }
            }
        };
        // A closed set starts no successor for a timer alone.
        if self.is_closed() && !state.inbox.has_message() && state.timer.take().is_some() {
            handover.dropped_timer = Some(DropReason::Shutdown);
        }
        handover
    }

    /// Keeps the timer and the unread messages after a failure, unless they have been retried for too long.
    fn retry(
        &self,
        state: &mut State<A>,
        hash: u64,
        step: Step,
        kind: &FailureKind,
    ) -> Handover<A> {
        let now = Instant::now();
        let streaks = state.streaks.get_or_insert_default();
        let failing_for = streaks.record_failure(step, state.timer, now);
        let newest_send_wait = streaks.newest_send_wait(now);
        let delay = self.backoff(failing_for, hash, now);

        // 1. The timer. If it has failed itself, it waits even if a message starts the successor earlier.
        let mut dropped_timer = None;
        if failing_for >= RETRY_LIMIT || state.timer.is_none() {
            dropped_timer = state.timer.take().map(|_| DropReason::KeptFailing);
            streaks.forget_timer();
        } else if step == Step::Timer {
            state.timer = Some(now + delay);
        }

        // 2. After a later step, the successor gets the unread messages.
        if step != Step::Start {
            let rejected = take_orphans(state);
            let backoff = self.delay_of_successor(state, hash, step, now);
            return Handover { rejected, dropped_timer, backoff };
        }

        // 3. After a failed start, callers decide for themselves whether to retry. One-way messages wait as long as the newest.
        // In a full set, they keep the key's slot no longer than an idle instance would.
        let is_idle = failing_for >= self.settings.idle_timeout && state.timer.is_none();
        let is_full = self.slots.taken() >= self.settings.max_actors;
        let gives_up = newest_send_wait >= RETRY_LIMIT || (is_idle && is_full);
        let envelopes = if gives_up { state.inbox.take_all() } else { state.inbox.take_calls() };
        let rejected = Rejected { envelopes, error: CallError::StartFailed(kind.clone()) };
        Handover { rejected, dropped_timer, backoff: Some(delay) }
    }

    /// Returns how long a successor waits after a step other than `start` has failed, or `None` if it starts at once.
    fn delay_of_successor(
        &self,
        state: &mut State<A>,
        hash: u64,
        step: Step,
        now: Instant,
    ) -> Option<Duration> {
        let streaks = state.streaks.get_or_insert_default();
        // The timer needs no successor before it is due.
        let for_timer = state.timer.map(|due| wait_for_timer(due - now, hash));
        if !state.inbox.has_message() {
            streaks.forget_messages();
            return for_timer;
        }

        // Unread messages need one at once, unless restarts have sent them all, and replace each that fails.
        if step != Step::Message {
            return None;
        }
        if state.inbox.has_urgent_message() {
            streaks.forget_messages();
            return None;
        }
        let failing_for = streaks.extend_messages(state.inbox.len(), now)?;
        Some(self.backoff(failing_for, hash, now).min(for_timer.unwrap_or(Duration::MAX)))
    }

    fn backoff(&self, failing_for: Duration, hash: u64, now: Instant) -> Duration {
        // A shutdown has no time for more than the shortest backoff. If its future is dropped, the set outlives the grace.
        let is_in_grace = self.grace.end().is_some_and(|end| now <= end);
        backoff(if is_in_grace { Duration::ZERO } else { failing_for }, hash)
    }
}

fn give_up_all<A: Actor>(state: &mut State<A>, error: CallError) -> Handover<A> {
    let dropped_timer = state.timer.take().map(|_| drop_reason(&error));
    let rejected = Rejected { envelopes: state.inbox.take_all(), error };
    Handover { rejected, dropped_timer, backoff: None }
}

/// Removes the oldest messages, as long as they are of the kind that starts no instance.
fn take_orphans<A: Actor>(state: &mut State<A>) -> Rejected<A> {
    let count = state.inbox.iter().take_while(|it| it.kind() == Kind::CallIfRunning).count();
    Rejected { envelopes: state.inbox.take_oldest(count), error: CallError::NotRunning }
}

/// Returns why a one-way message is dropped when a call gets `error`.
pub(super) fn drop_reason(error: &CallError) -> DropReason {
    match error {
        CallError::Closed => DropReason::Shutdown,
        CallError::Elsewhere { .. } => DropReason::Elsewhere,
        _ => DropReason::KeptFailing,
    }
}
