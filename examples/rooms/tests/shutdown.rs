//! Shutdowns of idle, busy, failing and hung actors.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::sync::Notify;
use tokio::task::unconstrained;
use tokio::time::{Instant, sleep};

use super::puppet::*;
use crate::on_demand::CallError;

const STEP: Duration = Duration::from_millis(100);

#[tokio::test(start_paused = true)]
async fn accepted_messages_finish_and_each_actor_saves() {
    let actors = Script::new().actors(SETTINGS);
    for key in 1..=100 {
        call(&actors, key, key, Step::Succeed).await.unwrap();
    }
    let accepted = join_all((0..10).map(|id| call(&actors, 0, id, Step::Work(STEP))));
    let shutdown = async {
        settle().await;
        actors.shut_down(TERM).await
    };
    let late = async {
        sleep(STEP).await;
        join_all([0, 1, 999].map(|key| call(&actors, key, 999, Step::Succeed))).await
    };
    let begin = Instant::now();
    let (accepted, is_clean, late) = tokio::join!(accepted, shutdown, late);

    assert!(is_clean && accepted.iter().all(Result::is_ok));
    assert_eq!(begin.elapsed(), STEP * 10);
    assert!(late.iter().all(|result| matches!(result, Err(CallError::Closed))));
    assert_eq!(actors.shared.saved(0), 10);
    assert!((1..=100).all(|key| actors.shared.saved(key) == 1));
    assert_eq!(Arc::strong_count(&actors), 1, "a task is left");
}

/// The mailbox accepts 16 of 40 messages, and promises their room to 16 callers that are not polled.
#[tokio::test(start_paused = true)]
async fn callers_that_were_promised_room_delay_no_stop() {
    let while_busy = STEP / 2;
    let while_idle = STEP * 20;
    for delay in [while_busy, while_idle] {
        let actors = Script::new().actors(SETTINGS);
        let new_call = |id| Box::pin(unconstrained(call(&actors, 1, id, Step::Work(STEP))));
        let mut calls = Vec::from_iter((0..40).map(new_call));
        assert!(calls.iter_mut().all(|call| call.now_or_never().is_none()));

        sleep(delay).await;
        assert!(actors.shut_down(TERM).await);
        assert_eq!(actors.shared.saved(1), 16);

        let results = join_all(calls).await;
        assert!(results[..16].iter().all(Result::is_ok));
        assert!(results[16..].iter().all(|result| matches!(result, Err(CallError::Closed))));
    }
}

#[tokio::test(start_paused = true)]
async fn callers_beyond_the_mailbox_do_not_prolong_a_shutdown() {
    let actors = Script::new().actors(SETTINGS);
    let calls = join_all((0..100).map(|id| call(&actors, 1, id, Step::Work(STEP))));
    let shutdown = async {
        settle().await;
        actors.shut_down(TERM).await
    };
    let (results, is_clean) = tokio::join!(calls, shutdown);
    assert!(is_clean);
    // One message had begun, and the mailbox was full.
    assert_eq!(actors.shared.saved(1), 17);
    let rejected = results.iter().filter(|result| matches!(result, Err(CallError::Closed)));
    assert_eq!(rejected.count(), 83);
}

#[tokio::test(start_paused = true)]
async fn a_stop_that_fails_makes_the_shutdown_fail() {
    for step in [Step::Fail, Step::Panic, Step::Hang] {
        let actors = Script::new().on_stop(move || step.clone()).actors(SETTINGS);
        call(&actors, 1, 0, Step::Succeed).await.unwrap();
        assert!(!actors.shut_down(TERM * 10).await);
    }
}

#[tokio::test(start_paused = true)]
async fn an_actor_that_is_starting_finishes_its_mailbox_if_the_grace_allows() {
    for (grace, is_enough) in [(STEP * 2, true), (STEP / 2, false)] {
        let actors = Script::new().on_start(|| Step::Work(STEP)).actors(SETTINGS);
        let (result, is_clean) =
            tokio::join!(biased; call(&actors, 1, 0, Step::Succeed), actors.shut_down(grace));
        assert_eq!((is_clean, result.is_ok()), (is_enough, is_enough));
        assert_eq!(actors.shared.saved(1), u64::from(is_enough));
    }
}

#[tokio::test(start_paused = true)]
async fn no_handler_continues_after_the_grace() {
    // An unbiased `select!` would pass each round by chance.
    for _ in 0..20 {
        let actors = Script::new().actors(SETTINGS);
        let gate = Arc::new(Notify::new());
        let shutdown = async {
            assert!(!actors.shut_down(STEP).await);
            gate.notify_one(); // Before the actor's task is polled again.
        };
        let (result, ()) =
            tokio::join!(biased; call(&actors, 1, 0, Step::Await(gate.clone())), shutdown);
        settle().await;

        assert!(matches!(result, Err(CallError::Interrupted)));
        assert_eq!(actors.shared.count(Event::Applied(0)), 0);
        assert_eq!(Arc::strong_count(&actors), 1, "a task is left");
    }
}
