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
use crate::time::{after, poll_budget};

/// The next step of an instance.
pub(super) enum Work<A: Actor> {
    Letter(SharedLetter<A>),
    Timer,
    Stop(StopReason),
    /// Only renew the lease. This is also what remains if a letter was withdrawn.
    Heartbeat,
}

/// What goes first if a letter and the timer are both due. They take turns, so that neither starves the other.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    Letter,
    Timer,
}

/// Replies to the last letter. Is ready if the instance may have work, and otherwise parks it.
///
/// `held` has the instance after a step and when this is ready, and is empty while that is parked.
pub(super) fn poll_work<A: Actor>(
    set: &Set<A>,
    mut state: MutexGuard<'_, State<A>>,
    held: &mut Option<Box<Instance<A>>>,
    alarm: Pin<&mut Sleep>,
    cx: &mut task::Context<'_>,
) -> Poll<Result<(), Lost>> {
    // 1. Take the instance back if it is parked, and record the end of its last step.
    if held.is_none() {
        *held = state.life.unpark();
    }
    let plan = held.as_ref().expect("an instance is held or parked").plan;
    if state.life.step != Step::Start || !state.inbox.has_letter() {
        state.life.step = Step::Waiting;
    }
    if plan.wants_stop {
        state.life.stop.get_or_insert(StopReason::Requested);
    }

    // 2. Park the instance, unless it has work and may continue.
    let has_work = state.inbox.has_letter()
        || state.will_stop()
        || set.is_closed()
        || poll_alarm(set, plan.timer, state.last_arrival, alarm, cx).is_ready();
    if !has_work {
        let parked = held.take().expect("it was just held");
        state.life.activity = Activity::Asleep { parked, waker: cx.waker().clone() };
    } else if poll_budget(cx).is_pending() {
        state.life.activity = Activity::Due { since: Instant::now(), parked: held.take() };
    }

    // 3. Reply only now, so that the caller finds the instance idle, and can evict it.
    let handled = state.life.current.take();
    drop(state);
    if let Some(letter) = &handled {
        letter.reply();
    }

    // 4. Start the term of the next step. It also covers the drop of a reply whose caller has left.
    let Some(instance) = held else { return Poll::Pending };
    Poll::Ready(instance.cx.renew().map(drop))
}

/// Sets the alarm of an instance without letters. Is ready if its timer, idle timeout or heartbeat is due.
fn poll_alarm<A: Actor>(
    set: &Set<A>,
    timer: Option<Instant>,
    last_arrival: Instant,
    mut alarm: Pin<&mut Sleep>,
    cx: &mut task::Context<'_>,
) -> Poll<()> {
    let mut deadline = timer.unwrap_or_else(|| last_arrival + set.settings.idle_timeout);
    let has_rung = alarm.is_elapsed();
    if let Some(period) = set.settings.heartbeat {
        deadline = deadline.min(after(period));
    }

    // An alarm that is too early stays until it rings. So most messages move no timer.
    if !has_rung && alarm.deadline() <= deadline {
        return Poll::Pending;
    }
    alarm.as_mut().reset(deadline);

    // Without a budget, tokio would defer the task while its mailbox is not due, so nothing could relieve it.
    let rings_at_once = pin!(coop::unconstrained(alarm)).poll(cx).is_ready();
    // tokio rounds a deadline up to a millisecond.
    let has_passed = deadline <= Instant::now();
    let must_beat = has_rung && set.settings.heartbeat.is_some();
    if rings_at_once || has_passed || must_beat { Poll::Ready(()) } else { Poll::Pending }
}

/// Chooses the next step, and records it in the mailbox.
pub(super) fn choose<A: Actor>(
    set: &Set<A>,
    state: &mut State<A>,
    timer: Option<Instant>,
    turn: Turn,
) -> Work<A> {
    if let Some(reason) = reason_to_stop(set, state, timer) {
        state.life.step = Step::Stop;
        return Work::Stop(reason);
    }
    let may_run_timer = turn == Turn::Timer || !state.inbox.has_letter();
    if may_run_timer && timer.is_some_and(|due| due <= Instant::now()) {
        state.life.step = Step::Timer;
        return Work::Timer;
    }
    if let Some(letter) = state.inbox.remove(0) {
        state.life.step = Step::Message;
        state.life.current = Some(letter.clone());
        return Work::Letter(letter);
    }
    state.life.step = Step::Waiting;
    Work::Heartbeat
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
