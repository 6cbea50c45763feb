//! What a caller gets when starts and messages fail, hang or call other actors.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use leasehold::Leases;
use leasehold::clock::ManualClock;
use leasehold::table::LeaseTable;
use tokio::runtime::Builder;
use tokio::task::unconstrained;
use tokio::time::{Instant, advance, sleep, timeout};

use super::puppet::*;
use crate::on_demand::{Actors, CallError, Error, Settings};

#[tokio::test(start_paused = true)]
async fn callers_share_the_error_of_one_load() {
    let actors = Script::new().on_start(|| Step::Fail).actors(SETTINGS);
    // All calls begin before the actor's task runs.
    let calls = join_all((0..100).map(|id| call(&actors, 1, id, Step::Succeed)));
    let results = unconstrained(calls).await;
    assert!(results.iter().all(|result| failure(result) == Some(&Failure::Start)));
    assert_eq!(actors.shared.count(Event::Starting), 1);
}

#[tokio::test(start_paused = true)]
async fn each_later_call_to_a_failed_database_costs_one_load() {
    let actors = Script::new().on_start(|| Step::Fail).actors(SETTINGS);
    for id in 0..100 {
        assert_eq!(failure(&call(&actors, 1, id, Step::Succeed).await), Some(&Failure::Start));
    }
    sleep(TERM * 10).await;
    assert_eq!(actors.shared.count(Event::Starting), 100);
}

#[tokio::test(start_paused = true)]
async fn a_start_that_hangs_panics_or_blocks_is_not_repeated() {
    for step in [Step::Hang, Step::Panic, Step::Block] {
        let actors = Script::new().on_start(move || step.clone()).actors(SETTINGS);
        let results = join_all((0..20).map(|id| call(&actors, 1, id, Step::Succeed))).await;
        assert!(results.iter().all(|result| matches!(result, Err(CallError::NotStarted))));
        assert_eq!(actors.shared.count(Event::Starting), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_bad_message_fails_alone_and_is_not_repeated() {
    for step in [Step::Hang, Step::Panic, Step::Block, Step::Fail] {
        let returns_error = matches!(step, Step::Fail);
        let actors = Script::new().actors(SETTINGS);
        // More than a mailbox accepts.
        let healthy = join_all((1..=25).map(|id| call(&actors, 1, id, Step::Succeed)));
        let (bad, healthy) = tokio::join!(biased; call(&actors, 1, 0, step), healthy);

        if returns_error {
            assert_eq!(failure(&bad), Some(&Failure::Message(0)));
        } else {
            assert!(matches!(bad, Err(CallError::Interrupted)), "{bad:?}");
        }
        assert!(healthy.iter().all(Result::is_ok), "{healthy:?}");
        assert!((0..=25).all(|id| actors.shared.count(Event::Began(id)) == 1));
        assert_eq!(actors.shared.count(Event::Starting), 2);
        assert_eq!(actors.shared.count(Event::Dropped), 1, "the failed instance is gone");
    }
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_outlasts_its_lease_acknowledges_nothing() {
    let actors = Script::new().actors(SETTINGS);
    assert!(matches!(call(&actors, 1, 0, Step::Block).await, Err(CallError::Interrupted)));
    assert_eq!(actors.shared.count(Event::Applied(0)), 1, "the handler has returned `Ok`");
}

#[tokio::test(start_paused = true)]
async fn each_step_has_a_whole_term() {
    let slow = || Step::Work(TERM);
    let actors = Script::new().on_start(slow).on_stop(slow).actors(SETTINGS);
    let calls = join_all((0..3).map(|id| call(&actors, 1, id, slow())));
    // The actor's task first runs half a term after its lease was granted.
    let (results, ()) = tokio::join!(biased; calls, advance(TERM / 2));
    assert!(results.iter().all(Result::is_ok));
    assert!(actors.shut_down(TERM * 2).await);
    assert_eq!(actors.shared.saved(1), 3);
}

fn forward(key: u64, step: Step) -> Step {
    Step::Call(key, Box::new(step))
}

#[tokio::test(start_paused = true)]
async fn an_actor_calls_another() {
    let actors = Script::new().actors(SETTINGS);
    assert_eq!(call(&actors, 1, 0, forward(2, Step::Succeed)).await.unwrap(), Reply::Count(1));
    assert_eq!(actors.shared.keys_of(Event::Applied(1)), [2]);
}

#[tokio::test(start_paused = true)]
async fn only_the_hung_end_of_a_chain_restarts() {
    let actors = Script::new().actors(SETTINGS);
    let chain = |last| forward(2, forward(3, last));
    assert_eq!(call(&actors, 1, 0, chain(Step::Hang)).await.unwrap(), Reply::CalleeFailed);
    assert_eq!(call(&actors, 1, 10, chain(Step::Succeed)).await.unwrap(), Reply::Count(1));
    assert_eq!(actors.shared.keys_of(Event::Starting), [1, 2, 3, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_cycle_of_calls_times_out_and_restarts_nothing() {
    let own = (forward(1, Step::Succeed), vec![1]);
    let mutual = (forward(2, forward(1, Step::Succeed)), vec![1, 2]);
    for (cycle, keys) in [own, mutual] {
        let actors = Script::new().actors(SETTINGS);
        assert_eq!(call(&actors, 1, 0, cycle).await.unwrap(), Reply::CalleeTimedOut);
        for &key in &keys {
            assert!(call(&actors, key, 10, Step::Succeed).await.is_ok());
        }
        assert_eq!(actors.shared.keys_of(Event::Starting), keys);
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_is_skipped_if_its_caller_leaves_before_it_begins() {
    let actors = Script::new().actors(SETTINGS);
    let calls = [0, 1].map(|id| timeout(TERM / 4, call(&actors, 1, id, Step::Work(TERM / 2))));
    assert!(join_all(calls).await.iter().all(Result::is_err));
    assert_eq!(call(&actors, 1, 2, Step::Succeed).await.unwrap(), Reply::Count(2));
    assert_eq!(actors.shared.count(Event::Began(1)), 0);
}

#[tokio::test(start_paused = true)]
async fn a_call_during_a_stop_goes_to_a_successor_with_the_saved_state() {
    let actors = Script::new().on_stop(|| Step::Work(TERM)).actors(SETTINGS);
    call(&actors, 1, 0, Step::Succeed).await.unwrap();
    sleep(IDLE + TERM / 2).await;
    let begin = Instant::now();
    assert_eq!(call(&actors, 1, 1, Step::Succeed).await.unwrap(), Reply::Count(2));
    assert_eq!(begin.elapsed(), TERM / 2);
}

#[tokio::test(start_paused = true)]
async fn keys_beyond_the_limit_are_rejected_until_an_actor_stops() {
    let actors = Script::new().actors(Settings { max_actors: 2_000, ..SETTINGS });
    for key in 0..2_000 {
        call(&actors, key, key, Step::Succeed).await.unwrap();
    }
    let extra = || call(&actors, 2_000, 2_000, Step::Succeed);
    assert!(matches!(extra().await, Err(CallError::Overloaded)));
    assert_eq!(actors.shared.count(Event::Starting), 2_000);
    assert_eq!(call(&actors, 0, 0, Step::Succeed).await.unwrap(), Reply::Count(2));

    sleep(IDLE + TERM).await;
    assert_eq!(extra().await.unwrap(), Reply::Count(1));
}

#[tokio::test(start_paused = true)]
async fn the_largest_limits_work() {
    let settings = Settings { term: TERM, idle: Duration::MAX, max_actors: usize::MAX };
    let actors = Script::new().actors(settings);
    assert_eq!(call(&actors, 1, 0, Step::Succeed).await.unwrap(), Reply::Count(1));
    assert!(actors.shut_down(Duration::MAX).await);
}

#[tokio::test(start_paused = true)]
async fn a_call_error_converts_to_a_boxed_error() {
    let actors = Script::new().actors(SETTINGS);
    let error = Error::from(call(&actors, 1, 7, Step::Fail).await.unwrap_err());
    assert_eq!(error.to_string(), Failure::Message(7).to_string());
}

#[tokio::test(start_paused = true)]
async fn a_full_table_is_no_shutdown() {
    let table = LeaseTable::builder().max_capacity(64).clock(ManualClock::new());
    let leases = Leases::from(table.sweep_by_hand().build().unwrap());
    let actors = Actors::new(leases.into(), Script::new(), SETTINGS);
    let results = join_all((0..5_000).map(|key| call(&actors, key, key, Step::Succeed))).await;
    let errors = Vec::from_iter(results.into_iter().filter_map(Result::err));
    assert!(!errors.is_empty());
    assert!(errors.iter().all(|error| matches!(error, CallError::Failed(_))));
}

#[test]
fn a_caller_does_not_spin_while_the_runtime_shuts_down() {
    let runtime = Builder::new_current_thread().build().unwrap();
    let handle = runtime.handle().clone();
    drop(runtime);
    // It drops each new task at once.
    let _context = handle.enter();
    let actors: Puppets = Actors::new(Leases::default().into(), Script::new(), SETTINGS);
    let result = actors.call(&1, (0, Step::Succeed)).now_or_never();
    assert!(matches!(result, Some(Err(CallError::NotStarted))));
    assert_eq!(Arc::strong_count(&actors), 1);
}
