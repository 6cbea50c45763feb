use super::app_on_tokio;
use crate::Config;
use crate::payments::pay_once;
use crate::provider::Provider;
use axum::http::StatusCode;
use std::time::Duration;
use tokio::time::{Instant, sleep};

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
