//! What happens to a mailbox between two steps: the last one is recorded, and the next one chosen or the instance parked.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use tokio::time::Instant;

use super::Set;
use crate::actor::{Actor, StopReason};
use crate::context::Then;
use crate::failure::Step;
use crate::mailbox::State;
use crate::mailbox::activation::{Instance, Status, Turn};
use crate::mailbox::envelope::SharedEnvelope;
use crate::time::poll_budget;

/// A task yields between two steps once it has run for this long. tokio's budget allows 128 steps however long they take,
/// and a busy worker polls its timers and sockets only after 61 tasks.
const TIME_SLICE: Duration = Duration::from_micros(200);

/// The next step of an instance.
pub(super) enum Work<A: Actor> {
    Message(SharedEnvelope<A>),
    Timer,
    Stop(StopReason),
    /// Only renew the lease.
    Heartbeat,
}

/// Where an instance is after a step.
pub(super) enum Rest<A: Actor> {
    /// It has more work, so its task keeps it. The step ended at this time.
    Busy(Box<Instance<A>>, Instant),
    /// It is parked. Its task must run again at this time, unless it is woken before.
    Idle(Instant),
}

/// For how long a task may run without yielding.
#[derive(Default)]
pub(super) struct TimeSlice {
    /// `None` until a step has ended with more work waiting, so that a single message costs no clock read here.
    end: Option<Instant>,
}

impl TimeSlice {
    pub(super) fn starting_now() -> Self {
        Self { end: Some(Instant::now() + TIME_SLICE) }
    }

    /// Spends a unit of tokio's budget on a step that has ended at `now`. Returns whether the task must yield.
    pub(super) fn spend(&mut self, now: Instant) -> impl Future<Output = bool> {
        let is_over = now >= *self.end.get_or_insert_with(|| now + TIME_SLICE);
        poll_fn(move |cx| Poll::Ready(is_over || poll_budget(cx).is_pending()))
    }
}

impl<A: Actor> Set<A> {
    /// Records that a step has succeeded at `now`, and parks the instance unless it has more work.
    #[inline]
    pub(super) fn finish_step(
        &self,
        state: &mut State<A>,
        mut instance: Box<Instance<A>>,
        now: Instant,
    ) -> Rest<A> {
        // 1. What the step has asked for takes effect.
        let plan = instance.cx.plan();
        state.timer = plan.timer;
        if plan.wants_stop {
            state.activation.stop.get_or_insert(StopReason::Requested);
        }

        // 2. Record its end. The task has a reference to the current envelope, so this drops no reply.
        let step = state.activation.step;
        state.activation.step = Step::Waiting;
        state.activation.current = None;
        if step == Step::Message {
            state.idle_since = now;
        }
        if let Some(streaks) = &mut state.streaks {
            streaks.record_success(step, plan.timer.is_some());
            // Failed messages no longer count once the inbox is empty, or has other work.
            if !state.inbox.has_message() || state.inbox.has_urgent_message() {
                streaks.forget_messages();
            }
            if streaks.is_empty() {
                state.streaks = None;
            }
        }

        // 3. Continue, or park.
        let has_work = state.inbox.has_message() || state.will_stop() || self.is_closed();
        // A lease that has kept its term must not be parked, even if the expected message was withdrawn.
        if has_work || plan.then == Then::Continue {
            return Rest::Busy(instance, now);
        }
        self.park_until_due(state, instance, now)
    }

    /// Parks an instance without messages, unless its timer or idle timeout is due.
    #[inline]
    pub(super) fn park_until_due(
        &self,
        state: &mut State<A>,
        instance: Box<Instance<A>>,
        now: Instant,
    ) -> Rest<A> {
        let mut due = state.timer.unwrap_or_else(|| state.idle_since + self.settings.idle_timeout);
        if due <= now {
            return Rest::Busy(instance, now);
        }
        if let Some(period) = self.settings.heartbeat {
            due = due.min(now + period);
        }
        state.activation.is_fresh = false;
        state.activation.park(instance, Status::Idle);
        Rest::Idle(due)
    }

    /// Chooses the next step, and records it in the mailbox. Returns `None` if nothing is due.
    #[inline]
    pub(super) fn choose(&self, state: &mut State<A>) -> Option<Work<A>> {
        if let Some(reason) = self.reason_to_stop(state) {
            state.activation.step = Step::Stop;
            return Some(Work::Stop(reason));
        }
        let may_run_timer = state.activation.turn == Turn::Timer || !state.inbox.has_message();
        if may_run_timer && state.timer.is_some_and(|due| due <= Instant::now()) {
            state.activation.turn = Turn::Message;
            state.activation.step = Step::Timer;
            return Some(Work::Timer);
        }
        if let Some(envelope) = state.inbox.remove(0) {
            state.activation.turn = Turn::Timer;
            state.activation.step = Step::Message;
            state.activation.is_fresh = false;
            state.activation.current = Some(envelope.clone());
            return Some(Work::Message(envelope));
        }
        None
    }

    #[inline]
    fn reason_to_stop(&self, state: &State<A>) -> Option<StopReason> {
        let has_message = state.inbox.has_message();
        let is_stop_next = state.inbox.is_stop_next();
        if has_message && state.activation.is_fresh && !is_stop_next {
            // Each instance consumes a message or a request, or one that stops in `start` would be restarted without end.
            None
        } else if state.activation.stop.is_some() {
            state.activation.stop
        } else if is_stop_next {
            Some(StopReason::Requested)
        } else if has_message {
            None
        } else if self.is_closed() {
            Some(StopReason::Shutdown)
        } else if state.timer.is_none() && state.idle_since.elapsed() >= self.settings.idle_timeout
        {
            Some(StopReason::Idle)
        } else {
            None
        }
    }
}
