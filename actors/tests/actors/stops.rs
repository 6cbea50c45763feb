//! `Actors::stop`, `Context::stop` and the calls that start no actor.

use leasehold_actors::StopReason::Requested;
use leasehold_actors::{Actors, CallError, Cause, FailureKind, Leases, Step};
use tokio::time::{Duration, sleep};

use crate::harness::Event::{Note, Start, Stop};
use crate::harness::{Act, Name, Probe, TERM, assert_matches, build, builder, ms, paused, probes};

#[test]
fn an_operator_stops_one_actor_which_saves_its_state() {
    paused(async {
        let actors = probes();
        actors.call("a", Act::Nothing).await.unwrap();
        actors.call("b", Act::Nothing).await.unwrap();

        assert_matches!(actors.stop("a").await, Ok(true));
        assert_eq!(actors.shared().events("a"), [Start, Stop(Requested)]);
        assert_eq!(actors.keys(), [Name::of("b")]);
        assert_matches!(actors.stop("a").await, Ok(false));
        assert_matches!(actors.call("a", Act::Nothing).await, Ok(2));
    });
}

#[test]
fn a_revocation_skips_on_stop() {
    paused(async {
        let leases = Leases::on_tokio();
        let actors = build(builder().leases(leases.clone()));
        actors.call("a", Act::Nothing).await.unwrap();

        leases.revoke(Name::of("a"), Duration::ZERO).await.unwrap();
        sleep(TERM).await;
        assert_eq!(actors.shared().events("a"), [Start]);
        let failure = &actors.shared().failures()[0];
        assert_eq!(failure.step, Step::Waiting);
        assert_matches!(&failure.kind, FailureKind::Lost(Cause::Revoked));
        assert_matches!(actors.call("a", Act::Nothing).await, Ok(1));
    });
}

#[test]
fn a_stop_keeps_its_place_among_the_messages() {
    paused(async {
        let actors = probes();
        actors.send("a", Act::Note(1)).unwrap();
        let withdrawn = actors.call("a", Act::Note(0));
        actors.send("a", Act::Note(2)).unwrap();
        let stopped = actors.stop("a");
        let later = actors.call("a", Act::Note(3));
        drop(withdrawn);

        assert_matches!(stopped.await, Ok(true));
        assert_matches!(later.await, Ok(3));
        let expected = [Start, Note(1), Note(2), Stop(Requested), Start, Note(3)];
        assert_eq!(actors.shared().events("a"), expected);
    });
}

#[test]
fn a_stop_during_a_start_whose_caller_has_left_comes_before_later_messages() {
    paused(async {
        let actors = probes();
        actors.shared().script("a", Step::Start, Act::Sleep(ms(100)));
        let first = actors.call("a", Act::Nothing).max_wait(ms(10));
        assert_matches!(first.await, Err(CallError::NotBegun));
        let _stopped = actors.stop("a");

        actors.call("a", Act::Note(1)).await.unwrap();
        assert_eq!(actors.shared().events("a"), [Start, Stop(Requested), Start, Note(1)]);
    });
}

/// Returns a set in which `a` has handled one message, and is in a slow `on_stop`.
async fn with_a_stopping_actor() -> Actors<Probe> {
    let actors = probes();
    actors.shared().script("a", Step::Stop, Act::Sleep(ms(500)));
    actors.call("a", Act::Stop).await.unwrap();
    sleep(ms(1)).await;
    actors
}

#[test]
fn a_stop_of_a_stopping_instance_waits_for_earlier_messages() {
    paused(async {
        let actors = with_a_stopping_actor().await;
        actors.send("a", Act::Note(1)).unwrap();

        assert_matches!(actors.stop("a").await, Ok(true));
        let expected = [Start, Stop(Requested), Start, Note(1), Stop(Requested)];
        assert_eq!(actors.shared().events("a"), expected);
        assert_eq!(actors.shared().saved("a"), 2);
        assert!(!actors.contains("a"));
    });
}

#[test]
fn a_successor_starts_after_on_stop_has_saved() {
    paused(async {
        let actors = with_a_stopping_actor().await;
        assert_matches!(actors.call("a", Act::Nothing).await, Ok(2));
    });
}

#[test]
fn a_stop_returns_the_failure_of_on_stop() {
    paused(async {
        let actors = probes();
        actors.shared().script("a", Step::Stop, Act::Fail);
        actors.call("a", Act::Nothing).await.unwrap();

        let failure = actors.stop("a").await.unwrap_err();
        assert_eq!((failure.key.as_str(), failure.step), ("a", Step::Stop));
        assert_matches!(failure.kind, FailureKind::Error(_));
    });
}

#[test]
fn a_stop_in_start_takes_effect_after_the_first_message() {
    paused(async {
        let actors = probes();
        actors.shared().script("a", Step::Start, Act::Stop);
        actors.send("a", Act::Note(1)).unwrap();
        actors.send("a", Act::Note(2)).unwrap();
        sleep(ms(1)).await;

        let expected = [Start, Note(1), Stop(Requested), Start, Note(2), Stop(Requested)];
        assert_eq!(actors.shared().events("a"), expected);
    });
}

#[test]
fn call_if_running_reaches_only_a_running_actor() {
    paused(async {
        let actors = probes();
        assert_matches!(
            actors.call_if_running("a", Act::Nothing).await,
            Err(CallError::NotRunning)
        );
        assert!(!actors.contains("a"));
        actors.call("a", Act::Nothing).await.unwrap();
        assert_matches!(actors.call_if_running("a", Act::Nothing).await, Ok(2));
    });
}

async fn assert_starts_no_successor(actors: &Actors<Probe>) {
    assert_matches!(actors.call_if_running("a", Act::Nothing).await, Err(CallError::NotRunning));
    sleep(2 * TERM).await;
    assert_eq!(actors.stats().starts, 1);
    assert!(!actors.contains("a"));
}

#[test]
fn call_if_running_behind_a_stop_starts_no_successor() {
    paused(async {
        let actors = probes();
        actors.send("a", Act::Sleep(ms(100))).unwrap();
        let _stopped = actors.stop("a");
        assert_starts_no_successor(&actors).await;
    });
}

#[test]
fn call_if_running_during_on_stop_starts_no_successor() {
    paused(async { assert_starts_no_successor(&with_a_stopping_actor().await).await });
}

#[test]
fn call_if_running_behind_a_stop_does_not_wait_for_a_successor() {
    paused(async {
        let actors = with_a_stopping_actor().await;
        actors.send("a", Act::Nothing).unwrap();
        assert_matches!(
            actors.call_if_running("a", Act::Nothing).await,
            Err(CallError::NotRunning)
        );
    });
}

#[test]
fn call_if_running_behind_the_last_message_of_an_instance_starts_no_successor() {
    paused(async {
        for last in [Act::Stop, Act::Fail, Act::Panic, Act::Hang] {
            let actors = probes();
            actors.send("a", last).unwrap();
            assert_starts_no_successor(&actors).await;
        }
    });
}
