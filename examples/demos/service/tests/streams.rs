//! The limit per tenant, for responses that stream. A test writes each body itself, and reads it as a server would.

use super::app_on_tokio;
use crate::limits::limit_stream;
use crate::provider::Provider;
use crate::{App, Config, DAY, Tenant};
use axum::Router;
use axum::body::{Body, Bytes, HttpBody, to_bytes};
use axum::extract::{Extension, Request};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use axum::routing::get;
use http_body_util::BodyExt;
use http_body_util::channel::{Channel, Sender};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tower::ServiceExt;

/// Two thirds of the term: one such wait fits into it, and two do not.
const SLOW: Duration = Duration::from_secs(20);

fn app() -> Arc<App> {
    Arc::new(app_on_tokio(
        Config::default(),
        Provider::printing("bank"),
        Provider::printing("mail"),
    ))
}

/// Calls a handler under the limit, which returns `body` after `delay`.
async fn call(app: Arc<App>, delay: Duration, body: Body) -> Response {
    let echo = async move |body: Body| {
        sleep(delay).await;
        body
    };
    let router = Router::new()
        .route("/", get(echo))
        .route_layer(from_fn_with_state(app, limit_stream))
        .route_layer(Extension(Tenant(7)));
    router.oneshot(Request::new(body)).await.unwrap()
}

/// Starts a stream, and returns both ends of its body.
async fn open(app: Arc<App>, delay: Duration) -> (Sender<Bytes>, Body) {
    let (sender, body) = Channel::<Bytes>::new(1);
    let response = call(app, delay, Body::new(body)).await;
    assert_eq!(response.status(), StatusCode::OK);
    (sender, response.into_body())
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_hangs_before_its_stream_is_cancelled() {
    let response = call(app(), DAY, Body::empty()).await;
    assert_eq!(response.status(), StatusCode::GATEWAY_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn silent_streams_stay_within_the_limit() {
    let app = app();
    let mut streams = JoinSet::new();
    let running = Arc::new(());
    let mut peak = 0;
    for _ in 0..30 {
        let app = app.clone();
        let counter = Arc::downgrade(&running);
        streams.spawn(async move {
            let (_sender, body) = open(app, Duration::ZERO).await;
            let _running = counter.upgrade();
            assert!(body.collect().await.is_err());
        });
        // Count between two arrivals, when no permit is changing hands.
        sleep(Duration::from_secs(1)).await;
        peak = peak.max(Arc::strong_count(&running) - 1);
        sleep(Duration::from_secs(9)).await;
    }
    assert!((3..=4).contains(&peak), "{peak} streams ran at once");
    timeout(app.config.request_term * 2, streams.join_all()).await.unwrap();
    assert_eq!(app.tenants.stats().held, 0);
}

#[tokio::test(start_paused = true)]
async fn a_stream_has_a_whole_term_for_each_step() {
    let (mut sender, mut body) = open(app(), SLOW).await;
    for chunk in ["a", "b"] {
        let write = async {
            sleep(SLOW).await;
            sender.send_data(chunk.into()).await.unwrap();
        };
        let (frame, ()) = tokio::join!(body.frame(), write);
        assert_eq!(frame.unwrap().unwrap().into_data().unwrap(), chunk);
        sleep(SLOW).await; // The client is slow too.
    }
    drop(sender);
    assert!(body.frame().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_client_that_stops_reading_loses_its_permit() {
    let config = Config { queue_timeout: DAY, ..Config::default() };
    let app =
        Arc::new(app_on_tokio(config, Provider::printing("bank"), Provider::printing("mail")));
    let start = Instant::now();
    let mut unread = Vec::new();
    // The fifth needs the permit of another.
    for _ in 0..5 {
        unread.push(open(app.clone(), Duration::ZERO).await);
    }
    assert!((30..40).contains(&start.elapsed().as_secs())); // The term is 30 s.

    sleep(app.config.request_term * 2).await;
    for (mut sender, body) in unread {
        sender.send_data("late".into()).await.unwrap();
        drop(sender);
        assert!(to_bytes(body, 100).await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_keeps_its_trailers() {
    let app = app();
    let (mut sender, body) = open(app.clone(), Duration::ZERO).await;
    let mut trailers = HeaderMap::new();
    trailers.insert("checksum", HeaderValue::from_static("7"));
    sender.send_trailers(trailers.clone()).await.unwrap();
    drop(sender);

    assert_eq!(body.collect().await.unwrap().trailers(), Some(&trailers));
    assert_eq!(app.tenants.stats().held, 0);
}

#[tokio::test(start_paused = true)]
async fn a_response_without_a_body_gains_no_length() {
    for status in [StatusCode::NO_CONTENT, StatusCode::NOT_MODIFIED] {
        let bare = Router::new().route("/", get(async move || status));
        let limited = bare
            .clone()
            .route_layer(from_fn_with_state(app(), limit_stream))
            .route_layer(Extension(Tenant(7)));
        let expected = bare.oneshot(Request::new(Body::empty())).await.unwrap();
        let response = limited.oneshot(Request::new(Body::empty())).await.unwrap();
        assert_eq!(response.headers(), expected.headers(), "{status}");
        // A server omits the length only if it knows that the body has ended.
        assert!(response.body().is_end_stream(), "{status}");
    }
}
