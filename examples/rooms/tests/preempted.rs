//! A caller that is preempted in one of its readings of the clock, while other tasks run.

use std::future::Future;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use leasehold::Leases;
use leasehold::clock::ManualClock;
use support::pausing::{Pausing, has_paused, pause_at};
use tokio::runtime::Builder;
use tokio::time::sleep;

use super::puppet::*;
use crate::on_demand::{Actors, CallError};

struct Outcome {
    result: Result<Reply, CallError>,
    was_applied_in_pause: bool,
    actors: Puppets,
}

/// Makes a first call, with the id 0, once for each reading in its first poll. `pause` runs in that reading.
fn preempt_each_reading(
    pause: impl AsyncFn(&Puppets, &ManualClock) + Copy + 'static,
) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    for reading in 0.. {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = Rc::new(runtime.unwrap());
        let _context = runtime.enter();
        let clock = ManualClock::new();
        let leases = Leases::builder().clock(Pausing(clock.clone())).sweep_by_hand().build();
        let actors: Puppets = Actors::new(leases.into(), Script::new(), SETTINGS);

        pause_at(reading, {
            let runtime = runtime.clone();
            let actors = actors.clone();
            move || runtime.block_on(pause(&actors, &clock))
        });
        let mut call = pin!(call(&actors, 1, 0, Step::Succeed));
        let polled = call.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        if !has_paused() {
            break;
        }
        let was_applied_in_pause = actors.shared.count(Event::Applied(0)) > 0;
        let result = match polled {
            Poll::Ready(result) => result,
            Poll::Pending => runtime.block_on(call),
        };
        runtime.block_on(settle());
        outcomes.push(Outcome { result, was_applied_in_pause, actors: actors.clone() });
    }
    outcomes
}

#[test]
fn a_reply_counts_although_it_arrives_just_before_the_end_is_seen() {
    let outcomes = preempt_each_reading(async |_, _| sleep(IDLE * 2).await);
    assert!(outcomes.iter().any(|outcome| outcome.was_applied_in_pause));
    for outcome in outcomes {
        assert_eq!(outcome.result.unwrap(), Reply::Count(1));
    }
}

#[test]
fn a_caller_that_pauses_for_two_terms_starts_no_second_instance() {
    let outcomes = preempt_each_reading(async |actors, clock| {
        clock.advance(TERM * 2);
        assert!(call(actors, 1, 1, Step::Succeed).await.is_ok());
    });
    assert!(outcomes.iter().any(|outcome| matches!(outcome.result, Err(CallError::NotStarted))));
    for Outcome { result, actors, .. } in outcomes {
        assert!(matches!(result, Ok(_) | Err(CallError::NotStarted)), "{result:?}");
        assert_eq!(actors.shared.count(Event::Began(0)), usize::from(result.is_ok()));
        assert_eq!(actors.shared.count(Event::Starting), 1);
    }
}

#[test]
fn a_call_that_races_with_a_shutdown_is_handled_or_closed() {
    let outcomes = preempt_each_reading(async |actors, _| _ = actors.shut_down(TERM).await);
    assert!(outcomes.iter().any(|outcome| matches!(outcome.result, Err(CallError::Closed))));
    for Outcome { result, actors, .. } in outcomes {
        // `NotStarted`: the grace has ended before the caller spawned the task.
        let is_rejected = matches!(result, Err(CallError::Closed | CallError::NotStarted));
        assert!(result.is_ok() || is_rejected, "{result:?}");
        assert_eq!(actors.shared.saved(1), u64::from(result.is_ok()));
    }
}
