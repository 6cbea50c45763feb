//! Every charge gets its receipt.

use super::{app_on_tokio, spawn_payment, take_all_connections};
use crate::payments::pay_once;
use crate::provider::{Provider, ProviderError};
use crate::receipts::{queue_receipt, start_mailer};
use crate::{Config, DAY};
use axum::http::StatusCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

#[tokio::test(start_paused = true)]
async fn a_receipt_is_retried_after_a_hang_and_after_an_error() {
    let (mail, mut calls) = Provider::scripted();
    let app = app_on_tokio(Config::default(), Provider::printing("bank"), mail);
    let mailer = start_mailer(&app).unwrap();
    let start = Instant::now();
    queue_receipt(&app, "7/a", "paid");
    app.receipts.close();

    calls.next().await.cancelled().await;
    calls.next().await.fail(ProviderError::Unavailable);
    calls.next().await.succeed("sent");
    let summary = mailer.await.unwrap();
    assert_eq!((summary.finished, summary.failed), (1, 2));
    assert!((30..40).contains(&start.elapsed().as_secs())); // The term is 30 s.
}

#[tokio::test(start_paused = true)]
async fn receipts_outlast_an_outage_of_the_mail_server() {
    for outage in [Duration::from_secs(90), DAY] {
        let (mail, mut calls) = Provider::scripted();
        let app = app_on_tokio(Config::default(), Provider::printing("bank"), mail);
        let mailer = start_mailer(&app).unwrap();
        queue_receipt(&app, "7/a", "paid");
        queue_receipt(&app, "7/b", "paid");
        app.receipts.close();

        let recovery = Instant::now() + outage;
        tokio::spawn(async move {
            while let Some(call) = calls.try_next().await {
                if Instant::now() < recovery {
                    call.fail(ProviderError::Unavailable);
                } else {
                    call.succeed("sent");
                }
            }
        });
        assert_eq!(mailer.await.unwrap().finished, 2, "after an outage of {outage:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_backlog_of_receipts_rejects_a_payment_before_the_charge() {
    let config = Config { max_receipts: 1, ..Config::default() };
    let (bank, mut calls) = Provider::scripted();
    let app = Arc::new(app_on_tokio(config, bank, Provider::printing("mail")));

    // Both start while there is no backlog, so both must get their receipts.
    let payments = [spawn_payment(&app, "7/a", "tea"), spawn_payment(&app, "7/b", "tea")];
    for call in [calls.next().await, calls.next().await] {
        call.succeed("paid");
    }
    for payment in payments {
        assert_eq!(payment.await.unwrap().as_deref(), Ok("paid"));
    }
    assert_eq!(app.receipts.stats().ready, 2);

    assert_eq!(pay_once(&app, "7/c", "tea").await, Err(StatusCode::SERVICE_UNAVAILABLE));
    assert!(calls.is_empty());
    assert_eq!(app.responses.len(), 2);
    assert_eq!(pay_once(&app, "7/a", "tea").await.as_deref(), Ok("paid"));

    // Payments resume once the backlog is sent.
    let _mailer = start_mailer(&app).unwrap();
    sleep(Duration::from_secs(1)).await;
    let payment = spawn_payment(&app, "7/c", "tea");
    calls.next().await.succeed("paid");
    assert_eq!(payment.await.unwrap().as_deref(), Ok("paid"));
}

#[tokio::test(start_paused = true)]
async fn a_key_that_is_reused_after_its_expiry_gets_another_receipt() {
    let app =
        app_on_tokio(Config::default(), Provider::printing("bank"), Provider::printing("mail"));
    pay_once(&app, "7/a", "tea").await.unwrap();
    sleep(DAY * 2).await;
    pay_once(&app, "7/a", "coffee").await.unwrap();
    assert_eq!(app.receipts.stats().ready, 2);
}

#[tokio::test(start_paused = true)]
async fn a_receipt_that_queues_for_a_connection_loses_no_attempt() {
    let mut mail = Provider::printing("mail");
    mail.pool_timeout = DAY;
    let app = app_on_tokio(Config::default(), Provider::printing("bank"), mail);
    let busy = take_all_connections(&app.mail).await;
    let mailer = start_mailer(&app).unwrap();
    queue_receipt(&app, "7/a", "paid");
    app.receipts.close();
    sleep(app.config.job_term * 3).await;
    drop(busy);

    let summary = mailer.await.unwrap();
    assert_eq!((summary.finished, summary.failed), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn a_receipt_is_retried_after_the_pool_has_timed_out() {
    let app =
        app_on_tokio(Config::default(), Provider::printing("bank"), Provider::printing("mail"));
    let busy = take_all_connections(&app.mail).await;
    let mailer = start_mailer(&app).unwrap();
    queue_receipt(&app, "7/a", "paid");
    app.receipts.close();
    sleep(Duration::from_secs(4)).await; // The pool's timeout is 3 s.
    drop(busy);

    let summary = mailer.await.unwrap();
    assert_eq!((summary.finished, summary.failed), (1, 1));
}
