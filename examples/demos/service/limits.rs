//! A concurrency limit per tenant.

use crate::{App, Tenant};
use axum::BoxError;
use axum::body::{Body, HttpBody};
use axum::extract::{Extension, Request, State};
use axum::http::{StatusCode, header::CONTENT_LENGTH};
use axum::middleware::Next;
use axum::response::Response;
use futures_util::stream::try_unfold;
use http_body_util::{BodyExt, StreamBody};
use leasehold::AcquireError;
use leasehold::permits::Permit;
use std::sync::Arc;

async fn admit(app: &App, tenant: u64) -> Result<Permit<u64>, StatusCode> {
    let holder = app.tenants.holder("http", app.config.request_term);
    match holder.permit(tenant, 4).max_waiters(16).timeout(app.config.queue_timeout).await {
        Ok(permit) => Ok(permit),
        Err(AcquireError::QueueFull) => Err(StatusCode::TOO_MANY_REQUESTS),
        Err(_) => Err(StatusCode::SERVICE_UNAVAILABLE), // A timeout, or a shutdown.
    }
}

pub(crate) async fn limit_tenant(
    State(app): State<Arc<App>>,
    Extension(Tenant(tenant)): Extension<Tenant>,
    request: Request,
    next: Next,
) -> Result<Response, StatusCode> {
    let mut permit = admit(&app, tenant).await?;
    let response = permit.run(async |_| next.run(request).await).await;
    response.map_err(|_| StatusCode::GATEWAY_TIMEOUT)
}

/// Like [`limit_tenant`], but holds the permit until the response's body has ended.
pub(crate) async fn limit_stream(
    State(app): State<Arc<App>>,
    Extension(Tenant(tenant)): Extension<Tenant>,
    request: Request,
    next: Next,
) -> Result<Response, StatusCode> {
    let mut permit = admit(&app, tenant).await?;
    let response = permit.run(async |_| next.run(request).await).await;
    let response = response.map_err(|_| StatusCode::GATEWAY_TIMEOUT)?;
    Ok(attach_permit(response, permit))
}

fn attach_permit(response: Response, permit: Permit<u64>) -> Response {
    if response.body().is_end_stream() {
        return response;
    }
    let (mut head, body) = response.into_parts();
    // The new body does not know its length.
    if let Some(length) = body.size_hint().exact() {
        head.headers.entry(CONTENT_LENGTH).or_insert(length.into());
    }
    let frames = try_unfold((permit, body), async |(mut permit, mut body)| {
        permit.renew()?; // A term to produce the frame.
        let frame = permit.run(async |_| body.frame().await).await?.transpose()?;
        permit.renew()?; // A term to send it.
        Ok::<_, BoxError>(frame.map(|frame| (frame, (permit, body))))
    });
    Response::from_parts(head, Body::new(StreamBody::new(frames)))
}
