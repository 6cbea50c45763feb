//! How an instance ends.
//!
//! Its own task, the supervisor and a shutdown can race to end it. The first to lock the mailbox advances the epoch and
//! replaces the activation, so the others no longer find the instance that they mean.

use std::mem;
use std::sync::Arc;

use tokio::sync::oneshot;
use tracing::subscriber::NoSubscriber;

use super::Set;
use super::handover::{End, Handover, Rejected, drop_reason};
use crate::actor::Actor;
use crate::error::CallError;
use crate::failure::{FailureKind, Fault, Step};
use crate::mailbox::activation::{Activation, Turn};
use crate::mailbox::envelope::SharedEnvelope;
use crate::mailbox::inbox::StopOutcome;
use crate::mailbox::{Action, Mailbox, State};
use crate::panics::contain;

/// An instance that has left its mailbox, and all who must be told once the locks are released.
struct Ended<A: Actor> {
    activation: Activation<A>,
    /// The step that it was in.
    step: Step,
    outcome: StopOutcome,
    /// The message in whose span a failure is reported.
    culprit: Option<SharedEnvelope<A>>,
    handover: Handover<A>,
    stop_requests: Vec<oneshot::Sender<StopOutcome>>,
}

impl<A: Actor> Set<A> {
    /// Ends the instance of a mailbox if `is_meant`. Then starts a successor, or removes the mailbox.
    pub(super) fn end_if(
        self: &Arc<Self>,
        mailbox: &Arc<Mailbox<A>>,
        is_meant: impl FnOnce(&State<A>) -> bool,
        end: &End,
    ) {
        // 1. Take the instance out. Its task can change nothing from now on.
        let mut stripe = self.directory.stripe(mailbox.hash);
        let mut state = mailbox.state.lock();
        if state.is_removed || !is_meant(&state) {
            return;
        }
        let ended = self.take_out(&mut state, mailbox.hash, end);
        let has_successor = state.inbox.has_message() || state.timer.is_some();

        // 2. Record the losses under the locks, so that a shutdown finds either them or the instance.
        self.counters.lost_messages.add(ended.handover.rejected.one_way_count());
        self.counters.lost_timers.add(ended.handover.dropped_timer.is_some().into());
        if let StopOutcome::Failed(fault) = &ended.outcome {
            self.record_failure(mailbox, fault, has_successor);
        }

        // 3. Keep the mailbox and the slot for a successor, or give both up.
        let mut action = Action::None;
        let mut waiter = None;
        if has_successor {
            action = match ended.handover.backoff {
                Some(delay) => state.back_off(delay),
                None => state.schedule_start(&self.watchdog),
            };
        } else {
            stripe.remove(mailbox);
            state.is_removed = true;
            waiter = self.give_up_slot(&ended.activation, end);
        }
        drop(state);
        drop(stripe);

        // 4. Cancel the step, and start the successor or the waiter.
        if let Some(task) = &ended.activation.task {
            task.abort.abort();
        }
        self.perform(mailbox, action);
        if let Some(waiter) = &waiter {
            self.give_slot(waiter);
        }

        // 5. Tell those who wait. This runs the user's code, so it comes last.
        self.announce(mailbox, ended);
        contain(|| drop(waiter));

        // 6. Let a shutdown finish.
        if !has_successor {
            self.count_removed_mailbox();
        }
    }

    /// Replaces the activation, and leaves in the mailbox only what a successor inherits.
    fn take_out(&self, state: &mut State<A>, hash: u64, end: &End) -> Ended<A> {
        // 1. A stop on purpose ends the timer.
        if state.will_stop() {
            state.timer = None;
            if let Some(streaks) = &mut state.streaks {
                streaks.forget_timer();
            }
        }
        let epoch = state.advance_epoch();
        let mut activation = mem::replace(&mut state.activation, Activation::new());

        // 2. A message that was chosen and has not begun is unread again. A failure settles all requests to stop.
        let unbegun = activation.current.take_if(|envelope| envelope.recall(epoch));
        let step = if unbegun.is_some() { Step::Waiting } else { activation.step };
        let outcome = outcome_of(end, step);
        let mut stop_requests = state.inbox.settle_stop_requests(&outcome);
        if let Some(envelope) = unbegun {
            state.inbox.put_back(envelope);
        }
        if step == Step::Message {
            // Or a backlog of messages that all fail would starve the timer.
            state.activation.turn = Turn::Timer;
        }

        // 3. Remove what is given up. That can settle further requests.
        let culprit = match step {
            Step::Start => state.inbox.iter().next().cloned(),
            _ => activation.current.clone(),
        };
        let handover = self.hand_over(state, hash, step, end);
        stop_requests.append(&mut state.inbox.settle_stop_requests(&outcome));
        Ended { activation, step, outcome, culprit, handover, stop_requests }
    }

    /// Reports what has failed or was dropped, and completes the calls and the requests to stop. The caller holds no lock.
    fn announce(&self, mailbox: &Mailbox<A>, ended: Ended<A>) {
        let Ended { activation, step, outcome, culprit, handover, stop_requests } = ended;
        if let StopOutcome::Failed(fault) = &outcome {
            self.report(mailbox, fault, culprit.as_ref());
            if let Some(current) = &activation.current {
                current.fail(CallError::Failed(fault.kind.clone()));
            }
        }
        contain(|| drop(culprit));
        self.reject(mailbox, step, handover.rejected);
        if let Some(reason) = handover.dropped_timer {
            self.report(mailbox, &Fault { step, kind: FailureKind::TimerDropped { reason } }, None);
        }
        contain(|| drop(activation));
        for request in stop_requests {
            contain(|| _ = request.send(outcome.clone()));
        }
    }

    /// Gives up the slot of an instance, if it has one. Returns the waiter to which the caller must give it.
    fn give_up_slot(&self, ended: &Activation<A>, end: &End) -> Option<Arc<Mailbox<A>>> {
        if !ended.has_slot() {
            return None;
        }
        if let Some(own_waiter) = ended.evicted_by.and_then(|ticket| self.slots.dequeue(ticket)) {
            return Some(own_waiter);
        }
        if matches!(end, End::Failed(FailureKind::Cancelled)) {
            // If the runtime is gone, each waiter is cancelled as it starts. Passing the slot on would recurse through all.
            self.slots.free();
            return None;
        }
        self.slots.pass_on()
    }

    /// Reports the one-way messages among `rejected`, and gives the callers of the others their error.
    pub(super) fn reject(&self, mailbox: &Mailbox<A>, step: Step, rejected: Rejected<A>) {
        let count = rejected.one_way_count();
        let Rejected { envelopes, error } = rejected;
        if count > 0 {
            let kind = FailureKind::MessagesDropped { count, reason: drop_reason(&error) };
            self.report(mailbox, &Fault { step, kind }, None);
        }
        for envelope in envelopes {
            envelope.fail(error.clone());
            contain(|| drop(envelope));
        }
    }

    fn record_failure(&self, mailbox: &Arc<Mailbox<A>>, fault: &Fault, has_successor: bool) {
        self.counters.failures.add(1);
        // A start that is retried has lost nothing yet.
        let is_retried = fault.step == Step::Start && has_successor;
        if self.is_closed() && !is_retried {
            self.shutdown_failures.lock().push((mailbox.clone(), fault.clone()));
        }
    }

    /// Calls the hook or logs, in the span of the message that has caused the failure.
    fn report(&self, mailbox: &Mailbox<A>, fault: &Fault, culprit: Option<&SharedEnvelope<A>>) {
        contain(|| {
            let _entered = culprit.map(|envelope| envelope.span().enter());
            if let Some(hook) = &self.settings.on_failure {
                return hook(&fault.clone().with_key(mailbox.key.clone()));
            }
            let name = &*self.settings.name;
            tracing::warn!(
                target: "leasehold_actors",
                actors = name,
                key = ?mailbox.key,
                step = ?fault.step,
                "{}",
                fault.kind,
            );
            // A program that ends without a shutdown cancels every idle instance.
            let is_routine =
                matches!(fault.kind, FailureKind::Cancelled) && fault.step == Step::Waiting;
            if !is_routine && tracing::dispatcher::get_default(|it| it.is::<NoSubscriber>()) {
                leasehold::__log::print(format!(
                    "{name}: {}",
                    fault.clone().with_key(&mailbox.key)
                ));
            }
        });
    }

    fn count_removed_mailbox(&self) {
        self.mailbox_count.send_if_modified(|count| {
            *count -= 1;
            *count == 0
        });
    }
}

fn outcome_of(end: &End, step: Step) -> StopOutcome {
    match end {
        End::Stopped => StopOutcome::Stopped,
        End::Elsewhere(_) | End::Unneeded => StopOutcome::NotStarted,
        End::Failed(kind) => StopOutcome::Failed(Fault { step, kind: kind.clone() }),
    }
}
