//! How an instance ends.
//!
//! Its own task, the supervisor and a shutdown can race to end it. The first to lock the mailbox advances the epoch and
//! replaces the activation, so the others no longer find the instance that they mean.

use std::sync::Arc;

use super::Set;
use super::handover::End;
use crate::actor::Actor;
use crate::error::CallError;
use crate::failure::{Failure, FailureKind, Step};
use crate::mailbox::activation::Activation;
use crate::mailbox::{Action, Mailbox, State};
use crate::panics::contain;

impl<A: Actor> Set<A> {
    /// Ends the instance of a mailbox if `is_meant`. Then starts a successor, or removes the mailbox.
    #[expect(clippy::too_many_lines, reason = "the order of the steps is the protocol")]
    pub(super) fn end_if(
        self: &Arc<Self>,
        mailbox: &Arc<Mailbox<A>>,
        is_meant: impl FnOnce(&State<A>) -> bool,
        end: &End,
    ) {
        let mut stripe = self.directory.stripe(mailbox.hash);
        let mut state = mailbox.state.lock();
        if state.is_removed || !is_meant(&state) {
            return;
        }

        // 1. Take the instance out. A failure first voids all requests to stop, so they do not end the timer.
        let mut stop_requests = match end {
            End::Failed(_) => state.inbox.take_stop_requests(usize::MAX),
            _ => Vec::new(),
        };
        let ended = state.end_activation();
        let step = ended.step;
        let result = match end {
            End::Stopped => Ok(true),
            End::Elsewhere(_) | End::Unneeded => Ok(false),
            End::Failed(kind) => Err(Failure { key: (), step, kind: kind.clone() }),
        };
        // A failure is reported in the span of this message.
        let culprit = match step {
            Step::Start => state.inbox.iter().next().cloned(),
            _ => ended.current.clone(),
        };

        // 2. Remove what no successor inherits. A request to stop that still has messages ahead of it waits for the successor.
        let handover = self.hand_over(&mut state, mailbox.hash, step, end);
        stop_requests.append(&mut state.inbox.take_stop_requests(0));
        let has_successor = state.inbox.has_message() || state.timer.is_some();

        // 3. Record the losses under the locks, so that a shutdown finds either them or the instance.
        self.counters.lost_messages.add(handover.rejected.one_way_count());
        self.counters.lost_timers.add(handover.dropped_timer.is_some().into());
        if let Err(failure) = &result {
            self.counters.failures.add(1);
            // A start that is retried has lost nothing yet.
            let is_retried = step == Step::Start && has_successor;
            if self.is_closed() && !is_retried {
                self.shutdown_failures.lock().push(failure.clone().with_key(mailbox.clone()));
            }
        }

        // 4. Keep the mailbox and the slot for a successor, or give both up.
        let mut action = Action::None;
        let mut waiter = None;
        if has_successor {
            action = match handover.backoff {
                Some(delay) => state.back_off(delay),
                None => state.schedule_start(&self.watchdog),
            };
        } else {
            stripe.remove(mailbox);
            state.is_removed = true;
            waiter = self.give_up_slot(&ended, end);
        }
        drop(state);
        drop(stripe);

        // 5. Cancel the step, and start the successor or the waiter.
        if let Some(task) = &ended.task {
            task.abort.abort();
        }
        self.perform(mailbox, action);
        if let Some(waiter) = &waiter {
            self.give_slot(waiter);
        }

        // 6. Report what has failed or was dropped, and tell those who wait. This runs the user's code, so it comes last.
        if let End::Failed(kind) = end {
            contain(|| {
                let _entered = culprit.as_ref().map(|envelope| envelope.span().enter());
                self.report(mailbox, step, kind.clone());
            });
            if let Some(current) = &ended.current {
                current.fail(CallError::Failed(kind.clone()));
            }
        }
        contain(|| drop(culprit));
        self.reject(mailbox, step, handover.rejected);
        if let Some(reason) = handover.dropped_timer {
            self.report(mailbox, step, FailureKind::TimerDropped { reason });
        }
        contain(|| drop(ended));
        for request in stop_requests {
            contain(|| _ = request.send(result.clone()));
        }
        contain(|| drop(waiter));

        // 7. Let a shutdown finish.
        if !has_successor {
            self.count_removed_mailbox();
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

    fn count_removed_mailbox(&self) {
        self.mailbox_count.send_if_modified(|count| {
            *count -= 1;
            *count == 0
        });
    }
}
