//! What outlives a failure: a key's timer and its one-way messages. How they are retried, and when they are dropped.

use leasehold_actors::DropReason::{KeptFailing, Shutdown};
use leasehold_actors::{Actors, CallError, Context, Format, Step};
use tokio::time::{Duration, Instant, sleep, timeout};

use crate::harness::{
    Act, Event, LeaseClock, Probe, TERM, assert_matches, build, builder, ms, paused, paused_for,
    probes, secs,
};

const HOUR: Duration = secs(3_600);

/// Returns a set whose leases need no timers, so that hours pass quickly.
fn for_hours() -> Actors<Probe> {
    build(builder().leases(LeaseClock::new().leases))
}

/// Asserts that attempts at these times begin quickly, and slow down to one per five or ten seconds.
#[track_caller]
fn assert_backs_off(times: &[Duration]) {
    let delays = Vec::from_iter(times.windows(2).map(|pair| pair[1] - pair[0]));
    assert!((ms(50)..=ms(101)).contains(&delays[0]), "{delays:?}");
    assert!(delays.is_sorted(), "{delays:?}");
    assert!((secs(5)..=ms(10_001)).contains(delays.last().unwrap()), "{delays:?}");
}

#[test]
fn a_periodic_timer_outlives_a_failed_message() {
    paused(async {
        for fault in [Act::Fail, Act::Panic, Act::Hang] {
            let actors = probes();
            let origin = Instant::now();
            actors.shared().script("a", Step::Timer, Act::SetTimer(secs(10)));
            actors.call("a", Act::SetTimer(secs(10))).await.unwrap();
            sleep(secs(25)).await;
            actors.call("a", Act::run(Context::cancel_timer).then(fault)).await.unwrap_err();
            sleep(secs(30)).await;

            let ticks = actors.shared().times("a", Event::Timer, origin);
            assert_eq!(ticks, [10, 20, 30, 40, 50].map(secs));
            assert_eq!((actors.stats().starts, actors.stats().lost_timers), (2, 0));
        }
    });
}

#[test]
fn a_failed_timer_runs_again_until_it_succeeds() {
    paused(async {
        let actors = probes();
        let origin = Instant::now();
        actors.shared().script("a", Step::Timer, Act::Fail);
        actors.call("a", Act::SetTimer(secs(1))).await.unwrap();
        sleep(secs(60)).await;
        actors.shared().script("a", Step::Timer, Act::Note(1));
        sleep(secs(200)).await;

        assert_backs_off(&actors.shared().times("a", Event::Timer, origin));
        assert_eq!(actors.shared().notes("a"), [1]);
        assert_eq!((actors.stats().running, actors.stats().lost_timers), (0, 0));
    });
}

#[test]
fn messages_neither_wait_for_a_failing_timer_nor_hasten_it() {
    paused(async {
        let actors = probes();
        let origin = Instant::now();
        actors.shared().script("a", Step::Timer, Act::Fail);
        actors.call("a", Act::SetTimer(secs(1))).await.unwrap();
        for number in 0..600 {
            actors.send("a", Act::Note(number)).unwrap();
            sleep(ms(100)).await;
            assert_eq!(actors.shared().notes("a").last(), Some(&number));
        }
        assert_backs_off(&actors.shared().times("a", Event::Timer, origin));
    });
}

#[test]
fn a_backlog_of_failing_messages_does_not_starve_the_timer() {
    paused(async {
        let actors = probes();
        let origin = Instant::now();
        actors.send("a", Act::SetTimer(ms(250))).unwrap();
        for _ in 0..10 {
            actors.send("a", Act::Sleep(ms(100)).then(Act::Fail)).unwrap();
        }
        sleep(secs(2)).await;
        assert_eq!(actors.shared().times("a", Event::Timer, origin), [ms(300)]);
    });
}

#[test]
fn a_timer_is_dropped_and_reported_after_an_hour_of_failures() {
    paused_for(3 * HOUR, async {
        for step in [Step::Start, Step::Timer] {
            let actors = for_hours();
            actors.call("a", Act::SetTimer(secs(1))).await.unwrap();
            actors.shared().script("a", step, Act::Fail);
            actors.call("a", Act::Fail).await.unwrap_err();

            sleep(HOUR).await;
            assert!(actors.contains("a"));
            sleep(secs(12)).await;
            assert!(!actors.contains("a"));
            assert_eq!(actors.shared().dropped_timers("a"), [KeptFailing]);
            let text = actors.stats().to_text(Format::Prometheus, "probes");
            assert!(text.contains("lost_timers_total{actors=\"probes\"} 1\n"), "{text}");
        }
    });
}

#[test]
fn failures_that_are_hours_apart_do_not_drop_a_timer() {
    paused_for(9 * HOUR, async {
        let actors = for_hours();
        let origin = Instant::now();
        actors.call("a", Act::SetTimer(5 * HOUR)).await.unwrap();
        for _ in 0..3 {
            actors.shared().script("a", Step::Start, Act::Fail);
            actors.call("a", Act::Fail).await.unwrap_err();
            sleep(TERM).await;
            actors.shared().script("a", Step::Start, Act::Nothing);
            sleep(2 * HOUR).await;
        }
        assert_eq!(actors.shared().times("a", Event::Timer, origin), [5 * HOUR]);
    });
}

#[test]
fn the_time_by_which_a_step_postpones_a_failed_timer_does_not_count_as_failing() {
    paused_for(6 * HOUR, async {
        let actors = for_hours();
        actors.shared().script("a", Step::Start, Act::SetTimer(2 * HOUR));
        actors.shared().script("a", Step::Timer, Act::Fail);
        actors.send("a", Act::Nothing).unwrap();
        sleep(3 * HOUR).await;

        // The timer has failed once, and its successor has postponed it. Now it fails a second time, and then succeeds.
        actors.shared().script(
            "a",
            Step::Start,
            Act::run(|cx| {
                cx.shared().script("a", Step::Timer, Act::Note(1));
            }),
        );
        sleep(2 * HOUR).await;
        assert_eq!(actors.shared().dropped_timers("a"), []);
        assert_eq!(actors.shared().notes("a"), [1]);
    });
}

#[test]
fn a_failing_timer_that_each_start_sets_again_backs_off_and_is_dropped() {
    paused_for(2 * HOUR, async {
        let actors = for_hours();
        let origin = Instant::now();
        actors.shared().script("a", Step::Start, Act::SetTimer(Duration::ZERO));
        actors.shared().script("a", Step::Timer, Act::Fail);
        actors.send("a", Act::Nothing).unwrap();
        sleep(HOUR + secs(12)).await;
        assert_backs_off(&actors.shared().times("a", Event::Timer, origin));
        assert_eq!(actors.shared().dropped_timers("a"), [KeptFailing]);
    });
}

#[test]
fn a_timer_does_not_inherit_the_failures_of_one_that_was_stopped() {
    paused_for(2 * HOUR, async {
        let actors = for_hours();
        actors.shared().script("a", Step::Start, Act::SetTimer(secs(1)));
        actors.shared().script("a", Step::Timer, Act::Fail);
        actors.send("a", Act::Nothing).unwrap();
        sleep(HOUR).await;

        // The message keeps the mailbox, and its instance sets a timer in `start`.
        drop(actors.stop("a"));
        actors.send("a", Act::Nothing).unwrap();
        sleep(secs(600)).await;
        assert_eq!(actors.shared().dropped_timers("a"), []);
        assert!(actors.contains("a"));
    });
}

#[test]
fn a_successor_that_only_the_timer_needs_waits_for_it() {
    paused_for(5 * HOUR, async {
        // It starts once per run of the timer, or else once per backoff of five to ten seconds.
        for (period, starts_max) in [(secs(2), 3_601), (secs(60), 1_561)] {
            let actors = for_hours();
            let origin = Instant::now();
            let start = Act::run(move |cx| {
                cx.set_timer_if_sooner(period);
                cx.actors().send("a", Act::Fail).unwrap();
            });
            actors.shared().script("a", Step::Start, start);
            actors.shared().script("a", Step::Timer, Act::SetTimer(period));
            actors.send("a", Act::Nothing).unwrap();
            sleep(2 * HOUR + secs(1)).await;

            assert!(actors.stats().starts <= starts_max, "{:?}", actors.stats());
            let on_time = (1..).map(|run| run * period).take_while(|time| *time <= 2 * HOUR);
            assert_eq!(actors.shared().times("a", Event::Timer, origin), Vec::from_iter(on_time));
        }
    });
}

#[test]
fn a_message_ends_the_wait_of_a_successor_for_the_timer() {
    paused(async {
        let actors = in_a_backoff().await;
        sleep(secs(1)).await;
        assert_eq!(actors.stats().starts, 1);
        actors.send("a", Act::Note(1)).unwrap();
        sleep(ms(1)).await;
        assert_eq!(actors.shared().notes("a"), [1]);
    });
}

/// Returns a set in which `a` has a timer, and waits for the backoff of a failed message.
async fn in_a_backoff() -> Actors<Probe> {
    let actors = probes();
    actors.call("a", Act::SetTimer(secs(5))).await.unwrap();
    actors.call("a", Act::Fail).await.unwrap_err();
    assert!(actors.contains("a"));
    actors
}

async fn assert_the_timer_has_ended(actors: &Actors<Probe>) {
    sleep(secs(10)).await;
    assert!(!actors.shared().events("a").contains(&Event::Timer));
    assert_eq!((actors.stats().running, actors.stats().lost_timers), (0, 0));
}

#[test]
fn a_stop_on_purpose_ends_the_timer() {
    paused(async {
        let actors = probes();
        actors.call("a", Act::SetTimer(secs(5)).then(Act::Stop)).await.unwrap();
        assert_the_timer_has_ended(&actors).await;

        actors.shared().script("a", Step::Stop, Act::Fail);
        actors.call("a", Act::SetTimer(secs(5))).await.unwrap();
        actors.stop("a").await.unwrap_err();
        assert_the_timer_has_ended(&actors).await;

        let actors = in_a_backoff().await;
        assert_matches!(
            actors.call_if_running("a", Act::Nothing).await,
            Err(CallError::NotRunning)
        );
        assert_matches!(actors.stop("a").await, Ok(false));
        assert_the_timer_has_ended(&actors).await;
    });
}

#[test]
fn a_message_that_fails_ahead_of_a_stop_leaves_the_timer() {
    paused(async {
        for (between, behind) in [(1, 0), (0, 1), (0, 0)] {
            let actors = probes();
            let origin = Instant::now();
            actors.call("a", Act::SetTimer(secs(5))).await.unwrap();
            actors.send("a", Act::Fail).unwrap();
            for _ in 0..between {
                actors.send("a", Act::Nothing).unwrap();
            }
            let stopped = actors.stop("a");
            for _ in 0..behind {
                actors.send("a", Act::Nothing).unwrap();
            }

            assert_eq!(stopped.await.unwrap_err().step, Step::Message);
            sleep(secs(10)).await;
            assert_eq!(actors.shared().times("a", Event::Timer, origin), [secs(5)]);
        }
    });
}

#[test]
fn a_start_or_a_timer_that_fails_ahead_of_a_stop_leaves_the_timer_to_the_next_stop() {
    paused(async {
        for step in [Step::Start, Step::Timer] {
            let actors = probes();
            actors.call("a", Act::SetTimer(ms(50))).await.unwrap();
            actors.shared().script("a", step, Act::Sleep(ms(500)).then(Act::Fail));
            actors.call("a", Act::Fail).await.unwrap_err();
            sleep(ms(300)).await;

            assert_eq!(actors.stop("a").await.unwrap_err().step, step);
            assert!(actors.contains("a"));
            assert_matches!(actors.stop("a").await, Ok(false));
            assert_eq!((actors.stats().running, actors.stats().lost_timers), (0, 0));
        }
    });
}

#[test]
fn a_shutdown_reports_a_timer_that_has_no_instance_to_stop() {
    paused(async {
        let actors = in_a_backoff().await;
        let origin = Instant::now();
        let error = actors.shutdown(secs(10)).await.unwrap_err();
        assert_eq!(origin.elapsed(), Duration::ZERO);
        assert_eq!((error.lost_timers, error.failures.len()), (1, 0));
        assert_eq!(actors.shared().dropped_timers("a"), [Shutdown]);
    });
}

/// Returns a set in which `a` cannot start, and has so many one-way messages.
fn in_an_outage(actors: Actors<Probe>, count: u32) -> Actors<Probe> {
    actors.shared().script("a", Step::Start, Act::Fail);
    for number in 0..count {
        actors.send("a", Act::Note(number)).unwrap();
    }
    actors
}

#[test]
fn one_way_messages_wait_in_order_for_the_end_of_an_outage() {
    paused(async {
        let actors = in_an_outage(probes(), 5_000);
        let origin = Instant::now();
        for number in 5_000..5_600 {
            sleep(ms(100)).await;
            actors.send("a", Act::Note(number)).unwrap();
        }
        actors.shared().script("a", Step::Start, Act::Nothing);
        sleep(secs(11)).await;

        assert_eq!(actors.shared().notes("a"), Vec::from_iter(0..5_600));
        assert_backs_off(&actors.shared().times("a", Event::Start, origin));
        assert_eq!(actors.stats().lost_messages, 0);
    });
}

#[test]
fn a_call_waits_for_no_backoff() {
    paused(async {
        let actors = in_an_outage(probes(), 2);
        sleep(secs(30)).await;
        let origin = Instant::now();
        for number in 2..5 {
            let call = actors.call("a", Act::Note(99));
            actors.send("a", Act::Note(number)).unwrap();
            assert_matches!(call.await, Err(CallError::StartFailed(_)));
        }
        actors.shared().script("a", Step::Start, Act::Nothing);
        assert_matches!(actors.call("a", Act::Nothing).await, Ok(6));
        assert_eq!(origin.elapsed(), Duration::ZERO);
        assert_eq!(actors.shared().notes("a"), [0, 1, 2, 3, 4]);
    });
}

#[test]
fn one_way_messages_outlast_an_outage_that_is_longer_than_the_idle_timeout() {
    paused_for(2 * HOUR, async {
        for outage in [secs(140), HOUR - secs(1)] {
            let actors = in_an_outage(for_hours(), 5_000);
            sleep(outage - secs(1)).await;
            actors.send("a", Act::Note(5_000)).unwrap();
            sleep(secs(1)).await;
            actors.shared().script("a", Step::Start, Act::Nothing);
            sleep(secs(11)).await;

            assert_eq!(actors.shared().dropped_messages("a"), []);
            assert_eq!(actors.shared().notes("a"), Vec::from_iter(0..=5_000));
        }
    });
}

#[test]
fn one_way_messages_are_dropped_and_reported_after_an_hour_or_the_idle_timeout_of_a_full_set() {
    paused_for(4 * HOUR, async {
        let cases = [(2, secs(120), HOUR), (1, secs(120), secs(120)), (1, Duration::MAX, HOUR)];
        for (max_actors, idle_timeout, limit) in cases {
            let builder = builder().max_actors(max_actors).idle_timeout(idle_timeout);
            let actors = in_an_outage(build(builder.leases(LeaseClock::new().leases)), 7);
            sleep(limit - ms(5)).await;
            assert_eq!(actors.stats().lost_messages, 0);
            sleep(secs(11)).await;
            assert_eq!(actors.shared().dropped_messages("a"), [(7, KeptFailing)]);
            assert_eq!((actors.stats().lost_messages, actors.stats().running), (7, 0));
        }
    });
}

#[test]
fn the_hour_counts_from_the_newest_one_way_message() {
    paused_for(2 * HOUR, async {
        let actors = in_an_outage(for_hours(), 1);
        sleep(HOUR - secs(5)).await;
        (1..=100).for_each(|number| actors.send("a", Act::Note(number)).unwrap());
        sleep(secs(30)).await;
        actors.shared().script("a", Step::Start, Act::Nothing);
        sleep(secs(11)).await;
        assert_eq!(actors.shared().notes("a"), Vec::from_iter(0..=100));
    });
}

#[test]
fn no_call_rejected_message_or_message_from_start_extends_the_hour() {
    paused_for(2 * HOUR, async {
        let actors = build(builder().mailbox_capacity(500).leases(LeaseClock::new().leases));
        actors.shared().script("a", Step::Start, send_to_self(Act::Nothing).then(Act::Fail));
        actors.send("a", Act::Nothing).unwrap();
        sleep(secs(600)).await;
        actors.send("a", Act::Nothing).unwrap();
        sleep(secs(600)).await;
        assert_matches!(actors.call("a", Act::Nothing).await, Err(CallError::StartFailed(_)));
        sleep(HOUR - secs(601)).await;
        assert_eq!(actors.stats().lost_messages, 0);
        sleep(secs(12)).await;
        assert!(!actors.contains("a"));
    });
    paused_for(2 * HOUR, async {
        let builder = builder().mailbox_capacity(1).leases(LeaseClock::new().leases);
        let actors = in_an_outage(build(builder), 1);
        sleep(HOUR - secs(1)).await;
        actors.send("a", Act::Nothing).unwrap_err();
        sleep(secs(12)).await;
        assert_eq!(actors.shared().dropped_messages("a"), [(1, KeptFailing)]);
    });
}

fn send_to_self(message: Act) -> Act {
    Act::run(move |cx| _ = cx.actors().send("a", message.clone()))
}

/// Takes a millisecond, so that the paused clock advances even if the successors do not back off.
fn fail_slowly() -> Act {
    Act::Sleep(ms(1)).then(Act::Fail)
}

/// Returns a set in which each `start` of `a` does this, a minute after a message has failed.
async fn a_minute_after_a_failure(start: Act) -> Actors<Probe> {
    let actors = probes();
    actors.shared().script("a", Step::Start, start);
    actors.send("a", Act::Fail).unwrap();
    sleep(secs(60)).await;
    actors
}

#[test]
fn an_actor_whose_start_sends_it_a_failing_message_backs_off() {
    paused(async {
        for start in [
            send_to_self(fail_slowly()),
            send_to_self(fail_slowly()).then(send_to_self(fail_slowly())),
            send_to_self(fail_slowly()).then(send_to_self(Act::Nothing)),
        ] {
            let origin = Instant::now();
            let actors = a_minute_after_a_failure(start).await;
            let starts = actors.shared().times("a", Event::Start, origin);
            assert!(starts.len() < 35, "{} starts", starts.len());
            assert!(*starts.last().unwrap() >= secs(49), "{starts:?}");
        }
    });
}

#[test]
fn an_actor_whose_inbox_shrinks_now_and_then_still_backs_off_from_its_own_messages() {
    paused(async {
        let refill = Act::run(|cx| {
            let count = if cx.actors().stats().failures % 10 == 9 { 0 } else { 2 };
            (0..count).for_each(|_| _ = cx.actors().send("a", fail_slowly()));
        });
        let starts = a_minute_after_a_failure(refill).await.stats().starts;
        assert!((20..1_000).contains(&starts), "{starts} starts");
    });
}

#[test]
fn an_actor_whose_timer_fails_too_still_backs_off_from_its_own_messages() {
    paused(async {
        let set_timer = Act::run(|cx| cx.set_timer_if_sooner(secs(1)));
        let actors = probes();
        actors.shared().script("a", Step::Start, set_timer.then(send_to_self(fail_slowly())));
        actors.shared().script("a", Step::Timer, fail_slowly());
        actors.send("a", Act::Fail).unwrap();
        sleep(secs(60)).await;
        let starts = actors.stats().starts;
        assert!((50..200).contains(&starts), "{starts} starts");
    });
}

#[test]
fn a_message_from_outside_is_handled_at_once_by_an_actor_that_backs_off_from_its_own() {
    paused(async {
        let start = send_to_self(fail_slowly()).then(send_to_self(fail_slowly()));
        let actors = a_minute_after_a_failure(start).await;
        actors.send("a", Act::Note(1)).unwrap();
        sleep(ms(50)).await;
        assert_eq!(actors.shared().notes("a"), [1]);

        // The backoff resumes, once the messages that are unread now have failed.
        sleep(ms(100)).await;
        let before = actors.stats().starts;
        sleep(secs(60)).await;
        assert!(actors.stats().starts < before + 30);
    });
}

#[test]
fn a_message_that_is_sent_just_before_a_failure_is_handled_at_once() {
    paused(async {
        let slow_failure = Act::Sleep(ms(20)).then(Act::Fail);
        let actors = a_minute_after_a_failure(send_to_self(slow_failure)).await;
        let before = actors.stats().starts;
        while actors.stats().starts == before {
            sleep(ms(5)).await;
        }
        actors.send("a", Act::Note(1)).unwrap();
        sleep(ms(50)).await;
        assert_eq!(actors.shared().notes("a"), [1]);
    });
}

#[test]
fn a_finite_backlog_is_not_delayed_if_start_sends_a_message_or_each_failure_is_resent_once() {
    let failure = || Act::Note(1).then(fail_slowly());
    for start in [Act::Nothing, send_to_self(Act::Nothing)] {
        for (message, runs) in [(failure(), 100), (send_to_self(failure()).then(failure()), 200)] {
            paused(async {
                let actors = probes();
                actors.shared().script("a", Step::Start, start.clone());
                (0..100).for_each(|_| actors.send("a", message.clone()).unwrap());
                sleep(ms(runs + 10)).await;
                assert_eq!(actors.shared().notes("a").len() as u64, runs);
            });
        }
    }
}

#[test]
fn a_finite_backlog_that_a_handler_has_sent_is_not_delayed() {
    paused(async {
        let actors = probes();
        actors.shared().script("a", Step::Start, send_to_self(Act::Nothing));
        let failures = (0..100).fold(Act::Nothing, |act, _| act.then(send_to_self(fail_slowly())));
        actors.send("a", failures.then(send_to_self(Act::Note(1)))).unwrap();
        sleep(ms(110)).await;
        assert_eq!(actors.shared().notes("a"), [1]);
    });
}

#[test]
fn a_finite_backlog_that_the_first_start_has_sent_is_not_delayed() {
    paused(async {
        let actors = probes();
        let failures = (0..100).fold(Act::Nothing, |act, _| act.then(send_to_self(fail_slowly())));
        actors.shared().script("a", Step::Start, failures.then(send_to_self(Act::Note(1))));
        actors.call("a", Act::Nothing).await.unwrap();
        actors.shared().script("a", Step::Start, send_to_self(Act::Nothing));
        sleep(ms(110)).await;
        assert_eq!(actors.shared().notes("a"), [1]);
    });
}

#[test]
fn a_finite_backlog_that_start_has_sent_after_a_failure_is_not_delayed() {
    for step in [Step::Start, Step::Timer, Step::Message] {
        paused(async {
            let actors = probes();
            actors.shared().script("a", step, Act::Fail);
            // The timer keeps the mailbox, and so the memory of the failure.
            let delay = if step == Step::Timer { ms(1) } else { secs(60) };
            actors.send("a", Act::run(move |cx| cx.set_timer(delay))).unwrap();
            if step == Step::Message {
                actors.send("a", Act::Fail).unwrap();
            }
            sleep(ms(10)).await;
            assert_eq!(actors.stats().failures, 1);

            let failure = || send_to_self(fail_slowly());
            let failures = (0..100).fold(Act::Nothing, |act, _| act.then(failure()));
            actors.shared().script("a", Step::Timer, Act::Nothing);
            actors.shared().script("a", Step::Start, failures.then(send_to_self(Act::Note(1))));
            actors.call("a", Act::Nothing).await.unwrap();
            actors.shared().script("a", Step::Start, send_to_self(Act::Nothing));
            sleep(ms(110)).await;
            assert_eq!(actors.shared().notes("a"), [1], "{step:?}");
        });
    }
}

#[test]
fn an_actor_that_recovers_forgets_its_failed_messages_although_its_inbox_is_never_empty() {
    /// Sends its actor the next page, until that has failed more often than this.
    fn page(failures: u64) -> Act {
        Act::Sleep(ms(1)).then(Act::run(move |cx| {
            if cx.actors().stats().failures == failures {
                cx.actors().send("a", page(failures)).unwrap();
            }
        }))
    }
    paused(async {
        let outage_end = Instant::now() + secs(60);
        let query = Act::run(move |_| assert!(Instant::now() >= outage_end, "an outage"));
        let actors = a_minute_after_a_failure(send_to_self(Act::Sleep(ms(1)).then(query))).await;
        let set_timer = Act::run(|cx| cx.set_timer(ms(100)));
        actors.send("a", set_timer.then(page(actors.stats().failures))).unwrap();
        sleep(ms(50)).await;

        // The timer fails, and the successor sends a backlog.
        let backlog = send_to_self(fail_slowly()).then(send_to_self(Act::Note(1)));
        actors.shared().script("a", Step::Timer, Act::Fail);
        actors.shared().script("a", Step::Start, Act::run(|cx| cx.cancel_timer()).then(backlog));
        sleep(ms(100)).await;
        assert!(!actors.shared().notes("a").is_empty());
    });
}

#[test]
fn a_call_does_not_wait_for_an_actor_that_backs_off_from_its_own_messages() {
    paused(async {
        let actors = a_minute_after_a_failure(send_to_self(fail_slowly())).await;
        // Messages that fail are ahead of this call.
        let origin = Instant::now();
        actors.call("a", Act::Nothing).await.unwrap();
        assert!(origin.elapsed() < ms(10), "{:?}", origin.elapsed());
    });
}

#[test]
fn an_actor_that_backs_off_from_its_own_messages_runs_its_timer_on_time() {
    paused(async {
        let origin = Instant::now();
        let set_timer = Act::run(|cx| cx.set_timer_if_sooner(ms(45_500)));
        let actors = a_minute_after_a_failure(set_timer.then(send_to_self(fail_slowly()))).await;
        let [run] = actors.shared().times("a", Event::Timer, origin).try_into().unwrap();
        assert!((ms(45_500)..=ms(45_600)).contains(&run), "{run:?}");
    });
}

#[test]
fn failing_messages_from_outside_are_never_delayed() {
    paused(async {
        let actors = probes();
        // They arrive faster than they fail, so the inbox grows.
        for number in 0..100 {
            actors.send("a", Act::Sleep(ms(20)).then(Act::Note(number)).then(Act::Fail)).unwrap();
            sleep(ms(10)).await;
        }
        sleep(ms(1_010)).await;
        assert_eq!(actors.shared().notes("a"), Vec::from_iter(0..100));
    });
}

#[test]
fn work_that_a_successful_handler_sends_its_actor_is_never_delayed() {
    /// Visits a binary tree. Each node has one message that fails.
    fn visit(depth: u32) -> Act {
        let Some(below) = depth.checked_sub(1) else { return Act::Fail };
        let descend = Act::run(move |cx| cx.actors().send("a", visit(below)).unwrap());
        send_to_self(Act::Fail).then(descend.clone()).then(descend)
    }
    paused(async {
        let actors = probes();
        actors.send("a", visit(5)).unwrap();
        sleep(ms(1)).await;
        assert_eq!(actors.stats().failures, 63);
    });
}

#[test]
fn a_full_set_drops_no_messages_of_a_key_whose_timer_keeps_its_slot() {
    paused(async {
        let actors = build(builder().max_actors(1));
        actors.call("a", Act::SetTimer(HOUR)).await.unwrap();
        actors.call("a", Act::Fail).await.unwrap_err();
        let actors = in_an_outage(actors, 3);
        sleep(secs(140)).await;
        actors.shared().script("a", Step::Start, Act::Nothing);
        sleep(secs(11)).await;
        assert_eq!(actors.shared().notes("a"), [0, 1, 2]);
    });
}

#[test]
fn a_shutdown_notices_the_end_of_a_long_outage_within_the_shortest_backoff() {
    paused(async {
        for recovery in [ms(100), ms(4_800)] {
            let actors = in_an_outage(probes(), 100);
            sleep(secs(15)).await;
            let origin = Instant::now();
            let recover = async {
                sleep(recovery).await;
                actors.shared().script("a", Step::Start, Act::Nothing);
            };
            tokio::join!(actors.shutdown(secs(10)), recover).0.unwrap();
            assert_eq!(actors.shared().saved("a"), 100);
            assert!(origin.elapsed() <= recovery + ms(101), "{:?}", origin.elapsed());
        }
    });
}

#[test]
fn a_start_backs_off_again_after_the_grace_of_a_shutdown_that_was_dropped() {
    paused(async {
        let actors = in_an_outage(probes(), 3);
        sleep(secs(15)).await;
        timeout(secs(1), actors.shutdown(secs(10))).await.unwrap_err();
        sleep(secs(10)).await;

        let before = actors.stats().starts;
        sleep(secs(600)).await;
        let starts = actors.stats().starts - before;
        assert!(starts <= 120, "{starts}");

        actors.shared().script("a", Step::Start, Act::Nothing);
        sleep(secs(11)).await;
        assert_eq!(actors.shared().saved("a"), 3);
    });
}

#[test]
fn a_shutdown_retries_a_start_for_half_of_its_grace() {
    paused(async {
        let actors = in_an_outage(probes(), 3);
        let recover = async {
            sleep(secs(1)).await;
            actors.shared().script("a", Step::Start, Act::Nothing);
        };
        tokio::join!(actors.shutdown(secs(10)), recover).0.unwrap();
        assert_eq!(actors.shared().saved("a"), 3);

        let actors = in_an_outage(probes(), 3);
        let origin = Instant::now();
        assert_eq!(actors.shutdown(secs(10)).await.unwrap_err().lost_messages, 3);
        assert_eq!(origin.elapsed(), secs(5));
        assert_eq!(actors.shared().dropped_messages("a"), [(3, Shutdown)]);
    });
}
