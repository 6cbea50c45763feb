//! The routes, and how the service starts and stops.

use crate::App;
use crate::limits::{limit_stream, limit_tenant};
use crate::logins::{authenticate, log_in};
use crate::payments::pay;
use crate::receipts::start_mailer;
use axum::body::Body;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::middleware::from_fn_with_state;
use axum::response::IntoResponse;
use axum::routing::{get, post};
use axum::{BoxError, Router};
use leasehold::claims::Unfinished;
use leasehold::metrics::Format;
use leasehold::runner::{RunError, Running};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;

async fn metrics(State(app): State<Arc<App>>) -> impl IntoResponse {
    let format = Format::Prometheus;
    ([(CONTENT_TYPE, format.content_type())], app.receipts.metrics().to_text(format, "receipts"))
}

pub(crate) fn routes(app: Arc<App>) -> Router {
    let echo = post(async |body: Body| body); // Streams its body back.
    Router::new()
        .route("/pay", post(pay).route_layer(from_fn_with_state(app.clone(), limit_tenant)))
        .route("/echo", echo.route_layer(from_fn_with_state(app.clone(), limit_stream)))
        .route_layer(from_fn_with_state(app.clone(), authenticate)) // Runs before the limits.
        .route("/login", post(log_in))
        .route("/metrics", get(metrics))
        .with_state(app)
}

pub(crate) struct Service {
    pub(crate) app: Arc<App>,
    pub(crate) stop: oneshot::Sender<()>,
    pub(crate) server: JoinHandle<std::io::Result<()>>,
    pub(crate) mailer: Running,
}

pub(crate) fn start(app: Arc<App>, listener: TcpListener) -> Result<Service, RunError> {
    let mailer = start_mailer(&app)?;
    let (stop, stopped) = oneshot::channel();
    let server = axum::serve(listener, routes(app.clone()));
    let server = server.with_graceful_shutdown(async { _ = stopped.await });
    Ok(Service { app, stop, server: tokio::spawn(server.into_future()), mailer })
}

/// Stops the service, and returns the receipts that it has not sent.
pub(crate) async fn shut_down(
    service: Service,
) -> Result<Vec<Unfinished<String, String>>, BoxError> {
    let Service { app, stop, mut server, mut mailer } = service;
    let grace = app.config.grace;

    // 1. Stop accepting connections, and let the requests finish.
    _ = stop.send(());
    if timeout(grace, &mut server).await.is_err() {
        drop(app.tenants.close()); // Fails the requests that wait for a permit.
        app.tenants.revoke_all(Duration::ZERO).await?; // Cancels handlers and streams.
        _ = timeout(grace, server).await; // Lets their error responses go out.
    }

    // 2. No request can push a job now. Close the queue, and let the runner finish the backlog.
    app.receipts.close();
    match timeout(grace, &mut mailer).await {
        Ok(result) => result?,
        Err(_) => mailer.shutdown(grace).await?,
    };

    // 3. Take what is left, including the dead letters.
    let mut unsent = app.receipts.drain().await;
    unsent.extend(app.receipts.buried());
    Ok(unsent)
}
