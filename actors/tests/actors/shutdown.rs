//! `Actors::shutdown`, and a runtime that is dropped without one.

use std::sync::{Arc, Mutex, OnceLock};

use leasehold_actors::StopReason::Shutdown;
use leasehold_actors::{Actors, CallError, Cause, DropReason, FailureKind, Leases, Step};
use tokio::sync::Semaphore;
use tokio::time::{Duration, Instant, sleep, timeout};

use crate::harness::{
    Act, Event, Gate, LeaseClock, Probe, TERM, Threads, World, assert_matches, build, builder, ms,
    paused, poll_once, probes, secs,
};

#[test]
fn a_shutdown_handles_unread_messages_and_rejects_new_ones() {
    paused(async {
        let leases = Leases::on_tokio();
        let actors = build(builder().leases(leases.clone()));
        actors.call("idle", Act::SetTimer(secs(600))).await.unwrap();
        for _ in 0..10 {
            actors.send("busy", Act::Sleep(ms(10))).unwrap();
        }

        let origin = Instant::now();
        let mut shutdown = Box::pin(actors.shutdown(secs(60)));
        assert!(poll_once(&mut shutdown).await.is_pending());
        assert_matches!(actors.call("busy", Act::Nothing).await, Err(CallError::Closed));
        assert_matches!(actors.send("new", Act::Nothing).unwrap_err().error, CallError::Closed);
        shutdown.await.unwrap();

        assert_eq!(origin.elapsed(), ms(100));
        assert_eq!(actors.shared().events("idle"), [Event::Start, Event::Stop(Shutdown)]);
        assert_eq!(actors.shared().saved("busy"), 10);
        assert_eq!(leases.holdings(), []);
    });
}

#[test]
fn a_shutdown_with_a_long_mailbox_leaves_time_for_on_stop() {
    paused(async {
        let actors = probes();
        actors.shared().script("a", Step::Stop, Act::Sleep(ms(500)));
        let calls = Vec::from_iter((0..1_000).map(|_| actors.call("a", Act::Sleep(ms(30)))));
        actors.shutdown(secs(2)).await.unwrap();

        let mut replies = 0;
        for call in calls {
            match call.await {
                Ok(_) => replies += 1,
                Err(error) => assert_matches!(error, CallError::Closed),
            }
        }
        assert_eq!(replies, 1_000_u32.div_ceil(30));
        assert_eq!(actors.shared().saved("a"), replies);
    });
}

#[test]
fn the_error_of_a_shutdown_names_each_key_that_did_not_stop() {
    paused(async {
        let actors = probes();
        actors.call("earlier", Act::Fail).await.unwrap_err();
        for (key, on_stop) in [("clean", Act::Nothing), ("fails", Act::Fail), ("hangs", Act::Hang)]
        {
            actors.shared().script(key, Step::Stop, on_stop);
            actors.call(key, Act::Nothing).await.unwrap();
        }
        let part = Act::Sleep(TERM / 2).then(Act::run(|cx| _ = cx.renew()));
        let slow = actors.call("slow", Act::All(vec![part; 100]));

        let origin = Instant::now();
        let error = actors.shutdown(secs(10)).await.unwrap_err();
        assert_eq!(origin.elapsed(), secs(10));
        let mut named = Vec::from_iter(error.failures.iter().map(|it| (it.key.as_str(), it.step)));
        named.sort_by_key(|(key, _)| *key);
        assert_eq!(named, [("fails", Step::Stop), ("hangs", Step::Stop), ("slow", Step::Message)]);
        assert_matches!(slow.await, Err(CallError::Failed(FailureKind::Cancelled)));
        assert_eq!(actors.stats().running, 0);
    });
}

#[test]
fn a_shutdown_fails_while_a_failure_is_being_reported() {
    let threads = Threads::new(1);
    let gate = Gate::default();
    let hook = gate.clone();
    let builder = Actors::<Probe>::builder("probes", TERM).leases(LeaseClock::new().leases);
    let actors =
        threads.enter(|| builder.on_failure(move |_| hook.block()).build(World::default()));
    actors.shared().script("a", Step::Stop, Act::Fail);
    threads.wait(actors.call("a", Act::Nothing)).unwrap();

    let mut first = Box::pin(actors.shutdown(secs(600)));
    assert!(threads.wait(poll_once(&mut first)).is_pending());
    gate.wait_for_arrival();
    let during = threads.wait(actors.shutdown(Duration::ZERO));
    gate.open();

    for result in [during, threads.wait(first)] {
        assert_matches!(&result.unwrap_err().failures[..], [it] if it.key.as_str() == "a");
    }
}

#[test]
fn a_shutdown_fails_if_on_stop_has_outlasted_its_lease() {
    paused(async {
        let LeaseClock { clock, leases } = LeaseClock::new();
        let actors = build(builder().leases(leases));
        // The step returns before any sweep could tell the supervisor.
        actors.shared().script("a", Step::Stop, Act::run(move |_| clock.advance(3 * TERM)));
        actors.call("a", Act::Nothing).await.unwrap();

        let error = actors.shutdown(secs(10)).await.unwrap_err();
        let [failure] = &error.failures[..] else { panic!("{error:?}") };
        assert_eq!(failure.step, Step::Stop);
        assert_matches!(&failure.kind, FailureKind::Lost(Cause::Expired));
    });
}

/// Returns a set that has ten one-way messages of 300 ms. Four begin within a second.
fn with_a_backlog() -> Actors<Probe> {
    let actors = probes();
    for _ in 0..10 {
        actors.send("a", Act::Sleep(ms(300))).unwrap();
    }
    actors
}

#[test]
fn a_shutdown_fails_if_it_drops_one_way_messages() {
    paused(async {
        let actors = with_a_backlog();
        let error = actors.shutdown(secs(2)).await.unwrap_err();
        assert_eq!((error.lost_messages, error.failures.len()), (6, 0));
        assert_eq!(actors.shared().dropped_messages("a"), [(6, DropReason::Shutdown)]);
        assert_eq!(actors.shared().saved("a"), 4);
    });
}

#[test]
fn a_shutdown_fails_if_an_earlier_one_has_dropped_one_way_messages() {
    paused(async {
        let actors = with_a_backlog();
        timeout(ms(1_100), actors.shutdown(secs(2))).await.unwrap_err();
        assert_eq!(actors.shutdown(secs(2)).await.unwrap_err().lost_messages, 6);
    });
}

#[test]
fn a_shutdown_ignores_what_was_lost_before_it() {
    paused(async {
        let actors = build(builder().max_actors(1).idle_timeout(Duration::ZERO));
        actors.shared().script("a", Step::Start, Act::Fail);
        actors.send("a", Act::Nothing).unwrap();
        sleep(ms(1)).await;
        assert_eq!(actors.stats().lost_messages, 1);
        actors.shutdown(secs(2)).await.unwrap();
    });
}

#[test]
fn thousands_of_actors_save_through_a_small_pool_within_the_grace() {
    paused(async {
        let actors = probes();
        let pool = Arc::new(Semaphore::new(16));
        let keys = Vec::from_iter((0..2_000).map(|number| number.to_string()));
        for key in &keys {
            // A wait must not cut the time back to a term.
            let save = Act::Wait(ms(1)).then(Act::Borrow(pool.clone(), ms(100)));
            actors.shared().script(key, Step::Stop, save);
            actors.call(key.as_str(), Act::Nothing).await.unwrap();
        }
        actors.shutdown(secs(600)).await.unwrap();
        assert!(keys.iter().all(|key| actors.shared().saved(key) == 1));
    });
}

#[test]
fn an_on_stop_that_is_under_way_gets_the_whole_grace_for_its_work_and_its_waits() {
    paused(async {
        let actors = probes();
        actors.shared().script("a", Step::Stop, Act::Sleep(secs(4)).then(Act::Wait(secs(4))));
        actors.call("a", Act::Stop).await.unwrap();
        sleep(ms(100)).await;
        actors.shutdown(secs(10)).await.unwrap();
        assert_eq!(actors.shared().saved("a"), 1);
    });
}

#[test]
fn the_waits_of_a_step_time_out_at_half_of_the_grace() {
    paused(async {
        let actors = probes();
        let wait = Act::Attempt(Box::new(Act::Hang));
        let call = actors.call("a", wait.clone().then(wait));

        let origin = Instant::now();
        actors.shutdown(secs(10)).await.unwrap();
        assert!((secs(5)..ms(5_010)).contains(&origin.elapsed()), "{:?}", origin.elapsed());
        assert_matches!(call.await, Ok(1));
        assert_eq!(actors.shared().saved("a"), 1);
    });
}

#[test]
fn dropping_the_last_handle_stops_no_actor() {
    paused(async {
        let actors = probes();
        let world = actors.shared().clone();
        let call = actors.call("a", Act::Sleep(ms(100)));
        drop(actors);
        assert_matches!(call.await, Ok(1));
        assert_eq!(world.events("a"), [Event::Start]);
        sleep(secs(121)).await;
        assert_eq!(world.saved("a"), 1);
    });
}

#[test]
fn dropping_the_runtime_ends_every_call() {
    let (actors, begun, unread) = paused(async {
        let actors = probes();
        let begun = actors.call("a", Act::Wait(secs(60)));
        let unread = actors.call("a", Act::Nothing);
        sleep(ms(1)).await;
        (actors, begun, unread)
    });
    paused(async {
        assert_matches!(begun.await, Err(CallError::Failed(FailureKind::Cancelled)));
        assert_matches!(unread.await, Err(CallError::Closed));
        assert_matches!(actors.call("b", Act::Nothing).await, Err(CallError::Closed));
    });
}

#[test]
fn an_on_failure_that_sends_does_not_recurse_after_the_runtime_is_dropped() {
    let set = Arc::new(OnceLock::<Actors<Probe>>::new());
    let reports = Arc::new(Mutex::new(0));
    let (hooked, counted) = (Arc::downgrade(&set), reports.clone());
    let restart = move |_: &_| {
        *counted.lock().unwrap() += 1;
        // The limit turns a stack overflow into a failed assertion.
        if *counted.lock().unwrap() < 10 {
            _ = hooked.upgrade().unwrap().get().unwrap().send("a", Act::Nothing);
        }
    };
    paused(async {
        let actors = set.get_or_init(|| builder().on_failure(restart).build(World::default()));
        actors.call("a", Act::Nothing).await.unwrap();
    });
    assert_eq!(*reports.lock().unwrap(), 1);
}

#[test]
fn on_failure_receives_each_key_when_a_runtime_with_threads_is_dropped() {
    let threads = Threads::new(3);
    let actors = threads.enter(|| build(builder().leases(LeaseClock::new().leases)));
    for key in 0..2_000 {
        threads.wait(actors.call(key.to_string().as_str(), Act::SetTimer(secs(600)))).unwrap();
    }
    drop(threads);

    let stats = actors.stats();
    assert_eq!((stats.running, stats.failures, stats.lost_timers), (0, 2_000, 2_000));
    assert_eq!(actors.shared().failures().len(), 4_000);
}
