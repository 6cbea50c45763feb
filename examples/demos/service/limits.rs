//! A concurrency limit per tenant.

use crate::{App, Tenant};
use axum::BoxError;
use axum::body::Body;
use axum::extract::{Extension, Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::Response;
use futures_util::StreamExt;
use leasehold::AcquireError;
use std::sync::Arc;

pub(crate) async fn limit_tenant(
    State(app): State<Arc<App>>,
    Extension(Tenant(tenant)): Extension<Tenant>,
    request: Request,
    next: Next,
) -> Result<Response, StatusCode> {
    let holder = app.tenants.holder("http", app.config.request_term);
    let mut permit = match holder.permit(tenant, 4).max_waiters(16).await {
        Ok(permit) => permit,
        Err(AcquireError::QueueFull) => return Err(StatusCode::TOO_MANY_REQUESTS),
        Err(_) => return Err(StatusCode::SERVICE_UNAVAILABLE), // The service is shutting down.
    };
    let response = permit.run(async |_| next.run(request).await).await;
    let (head, body) = response.map_err(|_| StatusCode::GATEWAY_TIMEOUT)?.into_parts();

    // The body owns the permit, as it may still be streaming after the handler has returned.
    let chunks = body.into_data_stream().map(move |chunk| {
        permit.renew()?;
        Ok::<_, BoxError>(chunk?)
    });
    Ok(Response::from_parts(head, Body::from_stream(chunks)))
}
