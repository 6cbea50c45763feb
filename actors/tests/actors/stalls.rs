//! Blocked workers and long backlogs of the executor.
//!
//! A test occupies all workers but one, so that it knows where the tasks are queued. It moves the leases' clock only while
//! all workers are blocked, so that no healthy step is under way.

use std::future::poll_fn;
use std::sync::Once;
use std::task::Poll;
use std::thread;
use std::time::Duration;

use leasehold_actors::{Actors, CallError, Cause, FailureKind};

use crate::harness::{
    Act, Gate, LeaseClock, Probe, Threads, World, assert_matches, build, ms, paused,
};

const TERM: Duration = ms(10);

fn set_on(threads: &Threads) -> (Actors<Probe>, LeaseClock) {
    let clock = LeaseClock::new();
    let builder = Actors::builder("probes", TERM).idle_timeout(Duration::MAX);
    (threads.enter(|| build(builder.leases(clock.leases.clone()))), clock)
}

fn send_to(key: &'static str, act: Act) -> Act {
    Act::run(move |cx| cx.actors().send(key, act.clone()).unwrap())
}

#[test]
fn healthy_actors_keep_their_state_while_the_only_worker_blocks() {
    let threads = Threads::new(1);
    let (actors, clock) = set_on(&threads);
    let keys = Vec::from_iter((0..50).map(|number| number.to_string()));
    for key in &keys {
        threads.wait(actors.call(key.as_str(), Act::Nothing)).unwrap();
    }

    let gate = Gate::default();
    let blocker = actors.call("blocker", Act::Block(gate.clone()));
    gate.wait_for_arrival();
    let calls = Vec::from_iter(keys.iter().map(|key| actors.call(key.as_str(), Act::Nothing)));
    clock.pass(3 * TERM);
    gate.open();

    for call in calls {
        assert_matches!(threads.wait(call), Ok(2));
    }
    let blocker = threads.wait(blocker);
    assert_matches!(blocker, Err(CallError::Failed(FailureKind::Lost(Cause::Expired))));
    assert_eq!((actors.stats().starts, actors.stats().failures), (51, 1));
}

/// Lets an actor yield to another one, which blocks their worker. A second worker becomes free after `stall`.
fn assert_a_yielded_actor_goes_on(stall: Duration) {
    let threads = Threads::new(2);
    let (actors, clock) = set_on(&threads);
    let spare = threads.occupy_a_worker();
    let busy = threads.occupy_a_worker();

    // The backlog uses up the task's budget, so it yields to the blocker.
    let gate = Gate::default();
    actors.send("a", send_to("blocker", Act::Block(gate.clone()))).unwrap();
    for number in 0..1_000 {
        actors.send("a", Act::Note(number)).unwrap();
    }
    let last = actors.call("a", Act::Nothing);
    busy.open();
    gate.wait_for_arrival();
    assert!(actors.shared().notes("a").len() < 1_000, "the actor has never yielded");

    clock.pass(stall);
    spare.open();
    assert_matches!(threads.wait(last), Ok(1_002));
    gate.open();
}

#[test]
fn an_actor_that_has_yielded_keeps_its_state_while_its_worker_blocks_for_three_terms() {
    assert_a_yielded_actor_goes_on(3 * TERM);
}

#[test]
fn an_actor_that_has_used_up_its_budget_goes_on_before_its_blocker_expires() {
    assert_a_yielded_actor_goes_on(Duration::ZERO);
}

#[test]
fn an_actor_that_a_blocking_handler_has_woken_is_taken_over_with_its_state() {
    let threads = Threads::new(2);
    let (actors, clock) = set_on(&threads);
    let spare = threads.occupy_a_worker();
    threads.wait(actors.call("a", Act::Nothing)).unwrap();

    // The woken task is in the blocked worker's LIFO slot, from which no other worker steals.
    let (handled, mut received) = tokio::sync::mpsc::unbounded_channel();
    let wake = send_to("a", Act::run(move |_| handled.send(()).unwrap()));
    let gate = Gate::default();
    actors.send("blocker", wake.then(Act::Block(gate.clone()))).unwrap();
    gate.wait_for_arrival();

    clock.pass(3 * TERM);
    spare.open();
    assert_eq!(threads.wait(received.recv()), Some(()));
    assert_matches!(threads.wait(actors.call("a", Act::Nothing)), Ok(3));

    // The stuck task finds that it was replaced.
    gate.open();
    threads.wait(actors.stop("a")).unwrap();
    assert_eq!(actors.shared().saved("a"), 3);
}

#[test]
fn an_actor_that_another_blocking_task_has_woken_is_taken_over_at_its_next_message() {
    let threads = Threads::new(2);
    let (actors, clock) = set_on(&threads);
    let spare = threads.occupy_a_worker();
    threads.wait(actors.call("a", Act::Nothing)).unwrap();

    // No lease expires here, so the supervisor learns of nothing.
    let gate = Gate::default();
    let (sender, inside) = (actors.clone(), gate.clone());
    threads.workers().spawn(async move {
        sender.send("a", Act::Nothing).unwrap();
        inside.block();
    });
    gate.wait_for_arrival();

    clock.pass(3 * TERM);
    spare.open();
    // The set's thread counts the terms. On an overloaded machine, it may not have seen one pass yet.
    let count = threads.wait(async {
        loop {
            if let Ok(count) = actors.call("a", Act::Nothing).max_wait(10 * TERM).await {
                break count;
            }
        }
    });
    assert_eq!(count, 3);
    gate.open();
}

#[test]
fn a_handler_that_blocks_its_thread_is_replaced_meanwhile() {
    let threads = Threads::new(2);
    let (actors, clock) = set_on(&threads);
    let spare = threads.occupy_a_worker();
    let gate = Gate::default();
    let blocked = actors.call("a", Act::Block(gate.clone()));
    let unread = actors.call("a", Act::Nothing);
    gate.wait_for_arrival();

    clock.pass(3 * TERM);
    spare.open();
    let blocked = threads.wait(blocked);
    assert_matches!(blocked, Err(CallError::Failed(FailureKind::Lost(Cause::Expired))));
    assert_matches!(threads.wait(unread), Ok(1));

    // Only the old instance's worker is free, so that instance has returned before the next call.
    let spare = threads.occupy_a_worker();
    gate.open();
    threads.occupy_a_worker().open();
    spare.open();
    assert_matches!(threads.wait(actors.call("a", Act::Nothing)), Ok(2));
    assert_eq!((actors.stats().failures, actors.stats().running), (1, 1));
}

#[test]
fn a_shutdown_ends_the_lease_of_a_handler_that_blocks_its_thread() {
    let threads = Threads::new(1);
    let (actors, clock) = set_on(&threads);
    let gate = Gate::default();
    let blocked = actors.call("a", Act::Block(gate.clone()));
    gate.wait_for_arrival();

    threads.wait(actors.shutdown(Duration::ZERO)).unwrap_err();
    assert_matches!(threads.wait(blocked), Err(CallError::Failed(FailureKind::Cancelled)));
    assert_eq!(clock.leases.holdings(), []);
    gate.open();
}

#[test]
fn the_supervisor_goes_on_when_it_has_yielded_and_its_worker_blocks() {
    let threads = Threads::new(2);
    let clock = LeaseClock::new();
    let gate = Gate::default();
    // The first report queues a blocking task on the supervisor's worker. The others use up the supervisor's budget.
    let (first, inside) = (Once::new(), gate.clone());
    let block_next = move |_: &_| {
        let inside = inside.clone();
        first.call_once(|| drop(tokio::spawn(async move { inside.block() })));
    };
    let builder = Actors::<Probe>::builder("probes", TERM).leases(clock.leases.clone());
    let actors = threads.enter(|| builder.on_failure(block_next).build(World::default()));

    let (begun, mut received) = tokio::sync::mpsc::unbounded_channel();
    let hang = Act::run(move |_| begun.send(()).unwrap()).then(Act::Hang);
    let calls =
        Vec::from_iter((0..5_000).map(|key| actors.call(key.to_string().as_str(), hang.clone())));
    for _ in &calls {
        threads.wait(received.recv());
    }

    let spare = threads.occupy_a_worker();
    let busy = threads.occupy_a_worker();
    // An expiry would also make the supervisor reschedule mailboxes, for which it wakes itself.
    let _revoked = clock.leases.revoke_all(Duration::ZERO);
    clock.pass(TERM / 2);
    busy.open();
    gate.wait_for_arrival();
    spare.open();
    for call in calls {
        assert_matches!(threads.wait(call), Err(CallError::Failed(FailureKind::Lost(_))));
    }
    gate.open();
}

/// Goes to the back of the worker's queue. `yield_now` would wait until that is empty.
async fn requeue() {
    let mut has_yielded = false;
    poll_fn(|cx| {
        if has_yielded {
            return Poll::Ready(());
        }
        has_yielded = true;
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[test]
fn takeovers_do_not_starve_an_actor_behind_a_backlog_of_over_a_term() {
    // One thread has no LIFO slot, so each task of the actor is queued behind the other senders.
    let threads = Threads::new(1);
    threads.wait(async {
        let builder = Actors::builder("probes", TERM).leases(LeaseClock::new().leases);
        let actors = build(builder);
        actors.call("a", Act::Nothing).await.unwrap();

        let senders = [(); 3].map(|()| {
            let actors = actors.clone();
            tokio::spawn(async move {
                for round in 0..5 {
                    actors.send("a", Act::Note(round)).unwrap();
                    thread::sleep(TERM);
                    requeue().await;
                }
                actors.shared().notes("a").len()
            })
        });
        for sender in senders {
            let handled = sender.await.unwrap();
            assert!(handled >= 9, "only {handled} of 15 messages were handled during the backlog");
        }
        assert_matches!(actors.call("a", Act::Nothing).await, Ok(17));
    });
}

#[test]
fn an_actor_with_a_backlog_of_slow_messages_yields_to_others() {
    let threads = Threads::new(1);
    threads.wait(async {
        let actors = build(Actors::builder("probes", TERM).leases(LeaseClock::new().leases));
        for number in 0..100 {
            let compute = Act::run(|_| thread::sleep(ms(1)));
            actors.send("busy", compute.then(Act::Note(number))).unwrap();
        }
        let check = Act::run(|cx| {
            let ahead = cx.shared().notes("busy").len();
            assert!(ahead <= 2, "it has waited for {ahead} messages");
        });
        actors.call("healthy", check).await.unwrap();
    });
}

#[test]
fn a_hang_ends_on_time_while_thousands_of_actors_start_and_stop() {
    paused(async {
        let clock = LeaseClock::new();
        let actors = build(Actors::builder("probes", TERM).leases(clock.leases.clone()));
        let hung = actors.call("hung", Act::Hang);
        for client in 0..1_000 {
            let actors = actors.clone();
            tokio::spawn(async move {
                for round in 0..20 {
                    _ = actors.call(format!("{client} {round}").as_str(), Act::Stop).await;
                }
            });
        }
        while actors.stats().starts < 5_000 {
            requeue().await;
        }

        clock.pass(3 * TERM);
        assert_matches!(hung.await, Err(CallError::Failed(FailureKind::Lost(Cause::Expired))));
        assert!(actors.stats().starts < 8_000, "{:?}", actors.stats());
    });
}

#[test]
fn starts_do_not_starve_the_tasks_that_have_overflowed_into_the_global_queue() {
    let threads = Threads::new(1);
    let (actors, _clock) = set_on(&threads);
    let client = threads.workers().spawn(async move {
        // These stand for idle actors that their timers have woken all at once.
        let backlog = Vec::from_iter((0..20_000).map(|_| tokio::spawn(async {})));
        for number in 0..100 {
            actors.call(number.to_string().as_str(), Act::Nothing).await.unwrap();
        }
        backlog.iter().filter(|task| !task.is_finished()).count()
    });
    let left = threads.wait(client).unwrap();
    assert!(left < 2_000, "{left} tasks were overtaken");
}

#[test]
fn timers_keep_firing_while_the_worker_that_has_polled_them_blocks() {
    let threads = Threads::new(4);
    let (actors, _clock) = set_on(&threads);
    let sleep = |key: u32| actors.call(key.to_string().as_str(), Act::Sleep(ms(200)));
    let healthy = Vec::from_iter((0..10).map(sleep));
    let gate = Gate::default();
    actors.send("blocker", Act::Sleep(ms(50)).then(Act::Block(gate.clone()))).unwrap();

    for call in healthy {
        assert_matches!(threads.wait(call), Ok(1));
    }
    gate.open();
}
