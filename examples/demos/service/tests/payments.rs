//! Duplicates, takeovers, and room in the store of responses.

use super::{app_on_tokio, spawn_payment, take_all_connections};
use crate::payments::pay_once;
use crate::provider::{CONNECTIONS, Calls, Provider, ProviderError};
use crate::{App, Config, DAY};
use axum::http::StatusCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

#[tokio::test(start_paused = true)]
async fn a_duplicate_takes_over_from_a_hung_payment() {
    let (bank, mut calls) = Provider::scripted();
    let app = app_on_tokio(Config::default(), bank, Provider::printing("mail"));
    let start = Instant::now();

    let script = async {
        let hung = calls.next().await; // The bank never responds to its first call.
        calls.next().await.succeed("paid");
        hung
    };
    let (first, duplicate, _hung) =
        tokio::join!(pay_once(&app, "7/a", "tea"), pay_once(&app, "7/a", "tea"), script);
    assert_eq!(first.as_deref(), Ok("paid"));
    assert_eq!(duplicate, first);
    assert!((5..7).contains(&start.elapsed().as_secs())); // The term is 5 s.
}

#[tokio::test(start_paused = true)]
async fn duplicates_get_one_response_from_a_bank_that_is_slower_than_the_term() {
    let (bank, mut calls) = Provider::scripted();
    let app = app_on_tokio(Config::default(), bank, Provider::printing("mail"));
    tokio::spawn(async move {
        for number in 1..=8 {
            let Some(call) = calls.try_next().await else { break };
            tokio::spawn(async move {
                sleep(Duration::from_secs(13)).await;
                call.succeed(&format!("payment {number}"));
            });
        }
    });
    let duplicates = (0..8).map(|_| pay_once(&app, "7/a", "tea"));
    let responses = futures_util::future::join_all(duplicates).await;
    assert_eq!(responses, vec![Ok("payment 1".to_owned()); 8]);
    assert_eq!(app.receipts.stats().ready, 1);
}

#[tokio::test(start_paused = true)]
async fn only_the_timeout_ends_a_lone_hung_payment() {
    let (bank, _calls) = Provider::scripted();
    let app = app_on_tokio(Config::default(), bank, Provider::printing("mail"));
    let start = Instant::now();
    assert_eq!(pay_once(&app, "7/a", "tea").await, Err(StatusCode::GATEWAY_TIMEOUT));
    assert_eq!(start.elapsed().as_secs(), 20);
}

/// Returns an app that has room for one response, and the calls of its bank.
fn app_with_room_for_one() -> (Arc<App>, Calls) {
    let config = Config { max_responses: 1, ..Config::default() };
    let (bank, calls) = Provider::scripted();
    (Arc::new(app_on_tokio(config, bank, Provider::printing("mail"))), calls)
}

async fn assert_is_paid(app: &Arc<App>, bank: &mut Calls, key: &'static str, order: &'static str) {
    let payment = spawn_payment(app, key, order);
    bank.next().await.succeed("paid");
    assert_eq!(payment.await.unwrap().as_deref(), Ok("paid"));
}

async fn assert_is_full(app: &App, bank: &Calls) {
    let response = pay_once(app, "7/other", "tea").await;
    assert!(bank.is_empty(), "the bank was called without room for its response");
    assert_eq!(response, Err(StatusCode::SERVICE_UNAVAILABLE));
}

#[tokio::test(start_paused = true)]
async fn a_full_store_rejects_a_payment_before_the_charge() {
    let (app, mut bank) = app_with_room_for_one();
    assert_is_paid(&app, &mut bank, "7/a", "tea").await;
    for _ in 0..3 {
        assert_is_full(&app, &bank).await;
    }

    // The stored response is still replayed, until it expires.
    sleep(DAY * 3 / 4).await;
    assert_eq!(pay_once(&app, "7/a", "tea").await.as_deref(), Ok("paid"));
    sleep(DAY * 5 / 4).await;
    assert_is_paid(&app, &mut bank, "7/b", "tea").await;
}

#[tokio::test(start_paused = true)]
async fn a_payment_keeps_its_room_while_any_duplicate_runs() {
    let (app, mut bank) = app_with_room_for_one();
    let first = spawn_payment(&app, "7/a", "tea");
    let first_call = bank.next().await;
    assert_is_full(&app, &bank).await;

    // A duplicate takes over, and then the first client leaves.
    let duplicate = spawn_payment(&app, "7/a", "tea");
    let second_call = bank.next().await;
    first.abort();
    first_call.cancelled().await;
    assert_is_full(&app, &bank).await;

    second_call.succeed("paid");
    assert_eq!(duplicate.await.unwrap().as_deref(), Ok("paid"));
    assert_is_full(&app, &bank).await;
}

#[tokio::test(start_paused = true)]
async fn a_payment_that_ends_without_a_response_frees_its_room() {
    let (app, mut bank) = app_with_room_for_one();

    let failed = [spawn_payment(&app, "7/a", "tea"), spawn_payment(&app, "7/a", "tea")];
    bank.next().await.fail(ProviderError::Unavailable);
    for duplicate in failed {
        assert_eq!(duplicate.await.unwrap(), Err(StatusCode::BAD_GATEWAY));
    }
    assert!(app.responses.is_empty());

    let timed_out = spawn_payment(&app, "7/b", "tea");
    bank.next().await.cancelled().await;
    assert_eq!(timed_out.await.unwrap(), Err(StatusCode::GATEWAY_TIMEOUT));
    assert!(app.responses.is_empty());

    let cancelled = spawn_payment(&app, "7/c", "tea");
    let _call = bank.next().await;
    cancelled.abort();
    assert!(cancelled.await.unwrap_err().is_cancelled());
    assert!(app.responses.is_empty());

    let panicked = spawn_payment(&app, "7/d", "tea");
    drop(bank.next().await);
    assert!(panicked.await.unwrap_err().is_panic());
    assert!(app.responses.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_successor_that_fails_returns_the_stored_response() {
    let (app, mut bank) = app_with_room_for_one();
    let slow = spawn_payment(&app, "7/a", "tea");
    let slow_call = bank.next().await;
    let duplicate = spawn_payment(&app, "7/a", "tea");
    let successors_call = bank.next().await;

    slow_call.succeed("paid");
    assert_eq!(slow.await.unwrap().as_deref(), Ok("paid"));
    successors_call.fail(ProviderError::Unavailable);
    assert_eq!(duplicate.await.unwrap().as_deref(), Ok("paid"));
}

#[tokio::test(start_paused = true)]
async fn a_key_is_bound_to_its_order_while_the_payment_runs() {
    let (app, mut bank) = app_with_room_for_one();
    let tea = spawn_payment(&app, "7/a", "tea");
    let call = bank.next().await;
    let coffee = spawn_payment(&app, "7/a", "coffee");
    sleep(Duration::from_secs(1)).await;

    call.succeed("paid");
    assert_eq!(tea.await.unwrap().as_deref(), Ok("paid"));
    assert_eq!(coffee.await.unwrap(), Err(StatusCode::UNPROCESSABLE_ENTITY));
}

#[tokio::test(start_paused = true)]
async fn no_duplicate_takes_over_from_a_payment_that_queues_for_a_connection() {
    let (mut provider, mut bank) = Provider::scripted();
    provider.pool_timeout = DAY;
    let app = Arc::new(app_on_tokio(Config::default(), provider, Provider::printing("mail")));
    let busy = take_all_connections(&app.bank).await;
    let duplicates = [(); 3].map(|()| spawn_payment(&app, "7/a", "tea"));
    sleep(app.config.payment_term * 3).await;
    drop(busy);

    let call = timeout(app.config.payment_timeout, bank.next()).await.expect("the bank is called");
    sleep(Duration::from_secs(1)).await;
    assert!(bank.is_empty(), "the bank was called again");
    call.succeed("paid");
    for duplicate in duplicates {
        assert_eq!(duplicate.await.unwrap().as_deref(), Ok("paid"));
    }
}

#[tokio::test(start_paused = true)]
async fn an_overloaded_bank_confirms_what_it_can_and_the_rest_is_rejected() {
    let (bank, mut calls) = Provider::scripted();
    let app = Arc::new(app_on_tokio(Config::default(), bank, Provider::printing("mail")));
    tokio::spawn(async move {
        while let Some(call) = calls.try_next().await {
            tokio::spawn(async move {
                sleep(Duration::from_secs(1)).await;
                call.succeed("paid");
            });
        }
    });

    // 100 payments per second for a minute. Each connection serves one per second.
    let mut payments = JoinSet::new();
    for key in 0..6_000 {
        let app = app.clone();
        payments.spawn(async move { pay_once(&app, &format!("7/{key}"), "tea").await });
        sleep(Duration::from_millis(10)).await;
    }
    let results = payments.join_all().await;
    for status in results.iter().filter_map(|result| result.as_ref().err()) {
        assert_eq!(*status, StatusCode::SERVICE_UNAVAILABLE);
    }
    let confirmed = results.iter().flatten().count();
    assert!(confirmed >= CONNECTIONS * 60, "only {confirmed} are confirmed");
}
