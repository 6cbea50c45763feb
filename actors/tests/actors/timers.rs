//! The timer, the idle timeout, and the time that a step may take.

use std::future::pending;

use leasehold_actors::StopReason::Idle;
use leasehold_actors::{CallError, Cause, Context, FailureKind, Fatal, Handler, Step};
use tokio::time::{Duration, Instant, sleep};

use crate::harness::{
    Act, Event, LeaseClock, Probe, TERM, assert_matches, build, builder, ms, paused, paused_for,
    probes, secs,
};

#[test]
fn a_timer_does_not_wait_for_the_backlog() {
    paused(async {
        let actors = probes();
        let origin = Instant::now();
        actors.send("a", Act::SetTimer(ms(3_005))).unwrap();
        for _ in 0..2_000 {
            actors.send("a", Act::Sleep(ms(10))).unwrap();
        }
        assert_matches!(actors.call("a", Act::Nothing).await, Ok(2_002));
        assert_eq!(actors.shared().times("a", Event::Timer, origin), [ms(3_010)]);
    });
}

#[test]
fn a_timer_that_is_always_due_takes_turns_with_the_messages() {
    paused(async {
        let actors = probes();
        let again = Act::Sleep(ms(1)).then(Act::SetTimer(Duration::ZERO));
        actors.shared().script("a", Step::Timer, again);
        actors.send("a", Act::SetTimer(Duration::ZERO)).unwrap();
        actors.send("a", Act::Note(1)).unwrap();
        actors.call("a", Act::Note(2)).max_wait(TERM).await.unwrap();

        let expected = [Event::Start, Event::Timer, Event::Note(1), Event::Timer, Event::Note(2)];
        assert_eq!(actors.shared().events("a")[..5], expected);
    });
}

#[test]
fn a_timer_can_be_replaced_brought_forward_and_cancelled() {
    paused(async {
        let actors = probes();
        let origin = Instant::now();
        let cases = [
            ("postponed", Act::SetTimer(secs(9)), vec![secs(9)]),
            ("kept", Act::run(|cx| cx.set_timer_if_sooner(secs(9))), vec![secs(5)]),
            ("sooner", Act::run(|cx| cx.set_timer_if_sooner(secs(2))), vec![secs(2)]),
            ("cancelled", Act::run(Context::cancel_timer), vec![]),
        ];
        for (key, change, _) in &cases {
            actors.call(*key, Act::SetTimer(secs(5))).await.unwrap();
            actors.call(*key, change.clone()).await.unwrap();
        }
        sleep(secs(20)).await;
        for (key, _, expected) in cases {
            assert_eq!(actors.shared().times(key, Event::Timer, origin), expected, "{key}");
        }
    });
}

#[test]
fn the_idle_timeout_counts_from_the_last_message() {
    paused(async {
        let actors = build(builder().idle_timeout(secs(10)));
        let origin = Instant::now();
        actors.call("a", Act::Nothing).await.unwrap();
        sleep(secs(7)).await;
        actors.call("a", Act::Nothing).await.unwrap();
        sleep(secs(60)).await;

        assert_eq!(actors.shared().times("a", Event::Stop(Idle), origin), [secs(17)]);
        assert_eq!(actors.shared().saved("a"), 2);
        assert_eq!(actors.stats().running, 0);
    });
}

#[test]
fn the_idle_timeout_counts_from_the_end_of_a_long_message() {
    paused(async {
        let actors = probes();
        let origin = Instant::now();
        actors.call("a", Act::Wait(secs(150))).await.unwrap();
        sleep(secs(200)).await;
        assert_eq!(actors.shared().times("a", Event::Stop(Idle), origin), [secs(270)]);
    });
}

#[test]
fn a_timer_suspends_the_idle_timeout() {
    paused(async {
        let actors = build(builder().idle_timeout(secs(10)));
        let origin = Instant::now();
        actors.call("a", Act::SetTimer(secs(30))).await.unwrap();
        sleep(secs(60)).await;

        assert_eq!(actors.shared().events("a"), [Event::Start, Event::Timer, Event::Stop(Idle)]);
        assert_eq!(actors.shared().times("a", Event::Stop(Idle), origin), [secs(30)]);
    });
}

#[test]
fn the_longest_durations_do_not_overflow() {
    paused(async {
        let actors = build(builder().idle_timeout(Duration::MAX));
        actors.call("a", Act::Nothing).await.unwrap();
        actors.call("b", Act::SetTimer(Duration::MAX)).max_wait(Duration::MAX).await.unwrap();
        sleep(secs(1_000)).await;
        assert_eq!(actors.stats().running, 2);
        actors.shutdown(Duration::MAX).await.unwrap();
    });
}

#[test]
fn distant_deadlines_are_kept_and_delay_no_other_timer() {
    const DAY: Duration = secs(86_400);
    // tokio's own limit is two years.
    paused_for(700 * DAY, async {
        let actors = build(builder().leases(LeaseClock::new().leases).idle_timeout(Duration::MAX));
        let origin = Instant::now();
        actors.call("idle", Act::Nothing).await.unwrap();
        actors.call("timed", Act::SetTimer(500 * DAY)).await.unwrap();
        actors.send("hung", Act::Hang).unwrap();
        let unread = tokio::spawn(actors.call("hung", Act::Nothing).max_wait(Duration::MAX));

        for day in 1..=690 {
            sleep(DAY).await;
            assert_eq!(origin.elapsed(), day * DAY);
        }
        assert_eq!(actors.shared().times("timed", Event::Timer, origin), [500 * DAY]);
        assert_eq!(actors.shared().events("idle"), [Event::Start]);
        assert!(unread.is_finished(), "its limit is cut to a year");
    });
}

#[test]
fn each_step_and_each_renewal_has_a_whole_term() {
    paused(async {
        let actors = probes();
        let almost_a_term = || Act::Sleep(TERM - ms(50));
        for step in [Step::Start, Step::Timer, Step::Stop] {
            actors.shared().script("a", step, almost_a_term());
        }
        let renew = Act::run(|cx| assert_eq!(cx.renew().unwrap(), cx.token()));
        let parts =
            vec![almost_a_term(), renew, almost_a_term(), Act::Wait(30 * TERM), almost_a_term()];

        actors.send("a", almost_a_term().then(Act::SetTimer(Duration::ZERO))).unwrap();
        assert_matches!(actors.call("a", Act::All(parts)).await, Ok(2));
        assert_matches!(actors.stop("a").await, Ok(true));
        assert_eq!(actors.stats().failures, 0);
    });
}

/// Waits for nothing until this limit, and replies whether the wait has timed out.
struct WaitInVain(Duration);

impl Handler<WaitInVain> for Probe {
    type Reply = bool;

    async fn handle(&mut self, cx: &Context<Self>, message: WaitInVain) -> Result<bool, Fatal> {
        Ok(cx.wait(message.0, pending::<()>()).await.is_err())
    }
}

#[test]
fn a_wait_times_out_without_ending_the_instance() {
    paused(async {
        let actors = probes();
        let origin = Instant::now();
        assert_matches!(actors.call("a", WaitInVain(10 * TERM)).await, Ok(true));
        assert_eq!(origin.elapsed(), 10 * TERM);
    });
}

#[test]
fn a_leaked_wait_hides_no_later_hang() {
    paused(async {
        let actors = probes();
        actors.call("a", Act::LeakWait(600 * TERM)).await.unwrap();

        let origin = Instant::now();
        let hung = actors.call("a", Act::Hang).await;
        assert_matches!(hung, Err(CallError::Failed(FailureKind::Lost(Cause::Expired))));
        assert!(origin.elapsed() < 2 * TERM, "{:?}", origin.elapsed());
    });
}
