//! Keys, messages and hooks that normalise, panic, or use the set.

use std::cell::Cell;
use std::panic::resume_unwind;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::task::{self, Wake, Waker};

use leasehold_actors::{
    Actors, Call, CallError, Cause, Context, FailureKind, Fatal, Handler, Step,
};
use tokio::time::{Duration, sleep, timeout};

use crate::harness::{
    Act, LeaseClock, Name, Probe, TERM, World, assert_matches, build, builder, ms, paused, probes,
    secs,
};

#[test]
fn a_hang_ends_under_a_key_that_is_normalised() {
    paused(async {
        let actors = probes();
        let hung = actors.call("Ann", Act::Hang).await;
        assert_matches!(hung, Err(CallError::Failed(FailureKind::Lost(Cause::Expired))));
    });
}

#[test]
fn all_spellings_of_a_normalised_key_reach_one_actor() {
    paused(async {
        // No spelling needs a slot of its own.
        let actors = build(builder().max_actors(1));
        for (count, key) in (1..).zip(["Ann", "ann", "ANN", "Ann"]) {
            assert_eq!(actors.call(key, Act::Nothing).await.unwrap(), count);
        }
        assert_eq!(actors.keys(), [Name::of("ann")]);
        assert_eq!((actors.stats().starts, actors.stats().evictions), (1, 0));
    });
}

#[test]
fn the_drop_of_a_key_can_use_the_set() {
    paused(async {
        let actors = build(builder().max_actors(1));
        let drops = Rc::new(Cell::new(0));
        let (set, counted) = (actors.clone(), drops.clone());
        Name::on_drop(Some(Box::new(move |key| {
            // Between them, these take every lock of the set.
            drop(set.keys());
            drop(set.call_if_running(key, Act::Nothing));
            counted.set(counted.get() + 1);
        })));

        // A mailbox ends in each possible way.
        actors.call("Normalised", Act::Stop).await.unwrap();
        sleep(TERM).await;
        for fault in [Act::Fail, Act::Panic, Act::Hang] {
            actors.call("failed", fault).await.unwrap_err();
        }
        actors.call("evicted", Act::Nothing).await.unwrap();
        actors.send("idle", Act::Sleep(ms(100))).unwrap();
        actors.send("rejected", Act::Nothing).unwrap_err();
        sleep(secs(200)).await;
        actors.send("cancelled", Act::Wait(secs(60))).unwrap();
        actors.shutdown(secs(1)).await.unwrap_err();
        sleep(TERM).await;

        Name::on_drop(None);
        assert!(drops.get() >= 6, "{}", drops.get());
    });
}

#[test]
fn a_panic_in_the_clone_of_a_key_leaves_no_caller_waiting() {
    paused(async {
        // Each clone from the first failure to the successor's reply panics once.
        for clones in 0.. {
            let actors = build(builder().max_actors(1));
            let arm = Act::run(move |_| _ = Name::panic_after_clones(Some(clones)));
            let failing = actors.call("a", arm.then(Act::Fail));
            let unread = actors.call("a", Act::Nothing);

            assert_matches!(timeout(10 * TERM, failing).await, Ok(Err(CallError::Failed(_))));
            let unread = timeout(10 * TERM, unread).await;
            assert_matches!(unread, Ok(Ok(1) | Err(CallError::StartFailed(_))));
            let is_past_the_last_clone = Name::panic_after_clones(None);
            assert_matches!(actors.call("b", Act::Nothing).await, Ok(1));
            actors.shutdown(secs(10)).await.unwrap();
            if is_past_the_last_clone {
                return assert!(clones > 0);
            }
        }
    });
}

struct PanicsOnDrop;

impl Drop for PanicsOnDrop {
    fn drop(&mut self) {
        resume_unwind(Box::new("the message's drop"));
    }
}

fn message_that_panics_on_drop() -> Act {
    let payload = PanicsOnDrop;
    Act::run(move |_| {
        let _captured = &payload;
    })
}

#[test]
fn a_panic_in_the_drop_of_a_message_leaves_no_caller_of_a_failed_start_waiting() {
    paused(async {
        // The messages wait for no second start.
        let actors = build(builder().max_actors(1).idle_timeout(Duration::ZERO));
        actors.shared().script("a", Step::Start, Act::Fail);
        actors.send("a", message_that_panics_on_drop()).unwrap();
        actors.send("a", message_that_panics_on_drop()).unwrap();
        let call = actors.call("a", Act::Nothing);
        let stopped = actors.stop("a");

        assert_matches!(call.await, Err(CallError::StartFailed(_)));
        assert_eq!(stopped.await.unwrap_err().step, Step::Start);
        assert_eq!(actors.stats().lost_messages, 2);
    });
}

#[test]
fn a_panic_in_the_drop_of_a_message_does_not_end_a_shutdown() {
    paused(async {
        let actors = probes();
        actors.send("a", Act::Attempt(Box::new(Act::Hang))).unwrap();
        actors.send("a", message_that_panics_on_drop()).unwrap();
        let call = actors.call("a", Act::Nothing);

        assert_eq!(actors.shutdown(secs(10)).await.unwrap_err().lost_messages, 1);
        assert_matches!(call.await, Err(CallError::Closed));
        assert_eq!(actors.shared().saved("a"), 1);
    });
}

#[test]
fn a_panic_in_on_failure_leaves_no_caller_waiting() {
    paused(async {
        let panic = |_: &_| resume_unwind(Box::new("the hook"));
        let actors = builder().on_failure(panic).build(World::default());
        for fault in [Act::Hang, Act::Fail, Act::Hang] {
            assert_matches!(actors.call("a", fault).await, Err(CallError::Failed(_)));
        }
        assert_matches!(actors.call("a", Act::Nothing).await, Ok(1));
    });
}

#[test]
fn a_panic_whose_payload_panics_on_drop_fails_only_its_instance() {
    paused(async {
        let actors = probes();
        let failed = actors.call("a", Act::run(|_| resume_unwind(Box::new(PanicsOnDrop)))).await;
        assert_matches!(failed, Err(CallError::Failed(FailureKind::Panic(_))));
        assert_matches!(actors.call("b", Act::Nothing).await, Ok(1));
    });
}

struct PanicsOnWake;

impl Wake for PanicsOnWake {
    fn wake(self: Arc<Self>) {
        resume_unwind(Box::new("the caller's waker"));
    }
}

#[test]
fn a_panic_in_the_waker_of_a_caller_costs_the_actor_nothing() {
    paused(async {
        let actors = probes();
        let waker = Waker::from(Arc::new(PanicsOnWake));
        let mut first = actors.call("a", Act::Nothing);
        assert!(Pin::new(&mut first).poll(&mut task::Context::from_waker(&waker)).is_pending());
        assert_matches!(actors.call("a", Act::Nothing).await, Ok(2));
        assert_matches!(first.await, Ok(1));
    });
}

/// Drops a call when it is woken.
struct Withdraws(Mutex<Option<Call<Act, u32>>>);

impl Wake for Withdraws {
    fn wake(self: Arc<Self>) {
        drop(self.0.lock().unwrap().take());
    }
}

#[test]
fn a_message_stays_unread_while_the_waker_of_the_previous_caller_runs() {
    paused(async {
        let actors = probes();
        let mut first = actors.call("a", Act::Nothing);
        let second = actors.call("a", Act::Nothing);
        let waker = Waker::from(Arc::new(Withdraws(Mutex::new(Some(second)))));
        assert!(Pin::new(&mut first).poll(&mut task::Context::from_waker(&waker)).is_pending());
        assert_matches!(actors.call("a", Act::Nothing).await, Ok(2));
    });
}

/// A message that is its own reply, and whose drop takes this long on the clock of the leases.
struct SlowDrop(Arc<LeaseClock>, Duration);

impl Drop for SlowDrop {
    fn drop(&mut self) {
        self.0.pass(self.1);
    }
}

impl Handler<SlowDrop> for Probe {
    type Reply = SlowDrop;

    async fn handle(&mut self, _: &Context<Self>, message: SlowDrop) -> Result<SlowDrop, Fatal> {
        sleep(ms(10)).await;
        Ok(message)
    }
}

#[test]
fn the_drop_of_an_abandoned_reply_has_a_term_of_its_own() {
    paused(async {
        let term = ms(100);
        for (time, failures) in [(ms(80), 0), (ms(200), 1)] {
            let clock = Arc::new(LeaseClock::new());
            let actors = build(Actors::builder("probes", term).leases(clock.leases.clone()));
            let abandoned = actors.call("a", SlowDrop(clock.clone(), time));
            let next = actors.call("a", Act::run(move |_| clock.pass(ms(80))));
            sleep(ms(1)).await;
            drop(abandoned);

            assert_matches!(next.await, Ok(1));
            assert_eq!(actors.stats().failures, failures);
        }
    });
}
