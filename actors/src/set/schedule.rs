//! What the task of a mailbox does between two steps: it parks the instance until there is work, and chooses the next step.

use std::pin::{Pin, pin};
use std::task::{self, Poll};

use leasehold::Lost;
use parking_lot::MutexGuard;
use tokio::task::coop;
use tokio::time::{Instant, Sleep};

use super::Set;
use crate::actor::{Actor, StopReason};
use crate::failure::Step;
use crate::mailbox::State;
use crate::mailbox::letter::SharedLetter;
use crate::mailbox::life::{Activity, Instance};
use crate::panics::contain;
use crate::time::{after, poll_budget};

/// The next step of an instance.
pub(super) enum Work<A: Actor> {
    Letter(SharedLetter<A>),
    Timer,
    Stop(StopReason),
    /// Only renew the lease.
    Heartbeat,
}

/// What goes first if a letter and the timer are both due. They take turns, so that neither starves the other.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Turn {
    Letter,
    Timer,
}

/// What a task remembers from one step to the next.
pub(super) struct Schedule<'a, A: Actor> {
    set: &'a Set<A>,
    /// Rings for the instance's timer, idle timeout and heartbeat.
    alarm: Pin<&'a mut Sleep>,
    turn: Turn,
}

impl<'a, A: Actor> Schedule<'a, A> {
    pub(super) fn new(set: &'a Set<A>, alarm: Pin<&'a mut Sleep>) -> Self {
        Self { set, alarm, turn: Turn::Letter }
    }

    /// Replies to the last letter. Then starts the term of the next step, or parks the instance.
    ///
    /// `held` has the instance after a step and when this is ready, and is empty while that is parked.
    pub(super) fn poll_work(
        &mut self,
        mut state: MutexGuard<'_, State<A>>,
        held: &mut Option<Box<Instance<A>>>,
        cx: &mut task::Context<'_>,
    ) -> Poll<Result<(), Lost>> {
        // 1. Take the instance back if it is parked, and record the end of its last step.
        if held.is_none() {
            *held = state.life.unpark();
        }
        let plan = held.as_mut().expect("an instance is held or parked").cx.plan();
        if state.life.step != Step::Start || !state.inbox.has_letter() {
            state.life.step = Step::Waiting;
        }
        if plan.wants_stop {
            state.life.stop.get_or_insert(StopReason::Requested);
        }
        let has_work = state.inbox.has_letter()
            || state.will_stop()
            || self.set.is_closed()
            || self.poll_alarm(plan.timer, state.last_arrival, cx).is_ready();
        let handled = state.life.current.take();

        // 2. Park the instance, unless it has work and may continue.
        if !has_work {
            state.life.waker.get_or_insert_with(|| cx.waker().clone());
            state.life.activity = Activity::Asleep { parked: held.take().expect("it is held") };
        } else if poll_budget(cx).is_pending() {
            state.life.activity = Activity::Due { since: Instant::now(), parked: held.take() };
        }
        drop(state);

        // 3. Reply only now, so that the caller finds the instance idle, and can evict it.
        if let Some(letter) = handled {
            contain(|| letter.reply());
            if let Some(instance) = held {
                // If the caller has left, the reply is dropped below. Detect a hang there. Step 4 reports a lost lease.
                _ = instance.cx.begin_step();
            }
            contain(|| drop(letter));
        }

        // 4. Give the next step a whole term.
        match held {
            Some(instance) => Poll::Ready(instance.cx.begin_step()),
            None => Poll::Pending,
        }
    }

    /// Sets the alarm of an instance without letters. Is ready if its timer, idle timeout or heartbeat is due.
    fn poll_alarm(
        &mut self,
        timer: Option<Instant>,
        last_arrival: Instant,
        cx: &mut task::Context<'_>,
    ) -> Poll<()> {
        let settings = &self.set.settings;
        let mut deadline = timer.unwrap_or_else(|| last_arrival + settings.idle_timeout);
        if let Some(period) = settings.heartbeat {
            deadline = deadline.min(after(period));
        }

        // An alarm that is too early stays until it rings. So most messages move no timer.
        let has_rung = self.alarm.is_elapsed();
        if !has_rung && self.alarm.deadline() <= deadline {
            return Poll::Pending;
        }
        self.alarm.as_mut().reset(deadline);

        // Without a budget, tokio would defer the task while its mailbox is not due, so nothing could relieve it.
        let rings_at_once = pin!(coop::unconstrained(&mut self.alarm)).poll(cx).is_ready();
        // tokio rounds a deadline up to a millisecond.
        let has_passed = deadline <= Instant::now();
        let must_beat = has_rung && settings.heartbeat.is_some();
        if rings_at_once || has_passed || must_beat { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Chooses the next step, and records it in the mailbox.
    pub(super) fn choose(&mut self, state: &mut State<A>, timer: Option<Instant>) -> Work<A> {
        if let Some(reason) = reason_to_stop(self.set, state, timer) {
            state.life.step = Step::Stop;
            return Work::Stop(reason);
        }
        let may_run_timer = self.turn == Turn::Timer || !state.inbox.has_letter();
        if may_run_timer && timer.is_some_and(|due| due <= Instant::now()) {
            self.turn = Turn::Letter;
            state.life.step = Step::Timer;
            return Work::Timer;
        }
        if let Some(letter) = state.inbox.remove(0) {
            self.turn = Turn::Timer;
            state.life.step = Step::Message;
            state.life.current = Some(letter.clone());
            return Work::Letter(letter);
        }
        // The letter that was due may have been withdrawn.
        state.life.step = Step::Waiting;
        Work::Heartbeat
    }
}

fn reason_to_stop<A: Actor>(
    set: &Set<A>,
    state: &State<A>,
    timer: Option<Instant>,
) -> Option<StopReason> {
    let has_letter = state.inbox.has_letter();
    if has_letter && state.life.step == Step::Start {
        // Each instance handles a letter first, or one that stops in `start` would be restarted without end.
        None
    } else if state.life.stop.is_some() {
        state.life.stop
    } else if state.inbox.is_stop_next() {
        Some(StopReason::Requested)
    } else if has_letter {
        None
    } else if set.is_closed() {
        Some(StopReason::Shutdown)
    } else if timer.is_none() && state.last_arrival.elapsed() >= set.settings.idle_timeout {
        Some(StopReason::Idle)
    } else {
        None
    }
}
