//! Payments under the tenant's limit: their statuses, their time in the queue, and the shutdown's grace.

use super::app_on_tokio;
use crate::limits::limit_tenant;
use crate::payments::pay;
use crate::provider::{Calls, Provider, ProviderError};
use crate::receipts::start_mailer;
use crate::server::{Service, shut_down};
use crate::{App, Config, Tenant};
use axum::Router;
use axum::body::Body;
use axum::extract::Extension;
use axum::http::{Request, StatusCode};
use axum::middleware::from_fn_with_state;
use axum::routing::post;
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tower::ServiceExt;

fn app_and_bank() -> (Arc<App>, Calls) {
    let (bank, calls) = Provider::scripted();
    (Arc::new(app_on_tokio(Config::default(), bank, Provider::printing("mail"))), calls)
}

async fn status_of_payment(app: Arc<App>, key: u32) -> StatusCode {
    let router = Router::new()
        .route("/", post(pay))
        .route_layer(from_fn_with_state(app.clone(), limit_tenant))
        .route_layer(Extension(Tenant(7)))
        .with_state(app);
    let request = Request::post("/").header("idempotency-key", key).body(Body::from("tea"));
    router.oneshot(request.unwrap()).await.unwrap().status()
}

#[tokio::test(start_paused = true)]
async fn a_rejected_charge_invites_no_retry() {
    let (app, mut bank) = app_and_bank();
    let status = tokio::spawn(status_of_payment(app, 1));
    bank.next().await.fail(ProviderError::Rejected);
    assert_eq!(status.await.unwrap(), StatusCode::PAYMENT_REQUIRED);
}

#[tokio::test(start_paused = true)]
async fn requests_behind_a_hung_bank_leave_the_queue() {
    let (app, _bank) = app_and_bank();
    let start = Instant::now();
    let statuses = join_all((0..20).map(|key| status_of_payment(app.clone(), key))).await;
    assert_eq!(start.elapsed().as_secs(), 20);
    assert_eq!(statuses[..4], [StatusCode::GATEWAY_TIMEOUT; 4]);
    assert_eq!(statuses[4..], [StatusCode::SERVICE_UNAVAILABLE; 16]);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_waits_for_a_payment_that_is_queued_and_then_slow() {
    let (app, mut bank) = app_and_bank();
    let Config { queue_timeout, payment_timeout, .. } = app.config;
    let requests = join_all((0..5).map(|key| status_of_payment(app.clone(), key)));
    let (report, statuses) = oneshot::channel();
    // Like axum's, this server ends with its last request.
    let server = tokio::spawn(async move {
        report.send(requests.await).unwrap();
        Ok(())
    });
    let mailer = start_mailer(&app).unwrap();
    let (stop, _stopped) = oneshot::channel();
    let shutdown = tokio::spawn(shut_down(Service { app, stop, server, mailer }));

    sleep(queue_timeout - Duration::from_secs(1)).await;
    for _ in 0..4 {
        bank.next().await.succeed("paid");
    }
    sleep(payment_timeout - Duration::from_secs(1)).await;
    bank.next().await.succeed("paid");
    assert_eq!(statuses.await.unwrap(), [StatusCode::OK; 5]);
    assert!(shutdown.await.unwrap().unwrap().is_empty());
}
