//! Logins that expire.

use crate::{App, Config, Tenant, header};
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::Response;
use std::sync::Arc;
use tokio::time::Instant;
use uuid::Uuid;

pub(crate) struct Login {
    tenant: Tenant,
    /// The end of its lifetime, which no request extends.
    deadline: Instant,
}

pub(crate) async fn log_in(
    State(app): State<Arc<App>>,
    body: String,
) -> Result<String, StatusCode> {
    // A real service checks credentials here.
    let tenant = Tenant(body.parse().map_err(|_| StatusCode::UNAUTHORIZED)?);
    let Config { login_ttl, login_lifetime, .. } = app.config;
    let login = Login { tenant, deadline: Instant::now() + login_lifetime };
    let id = Uuid::new_v4().to_string();
    let inserted = app.logins.try_insert(&id, login, login_ttl.min(login_lifetime));
    inserted.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?; // The store is full.
    Ok(id)
}

/// Returns the tenant of a login, and restarts the login's TTL.
pub(crate) fn tenant_of(app: &App, id: &str) -> Option<Tenant> {
    let tenant = app.logins.with(id, |login| {
        let left = login.deadline.checked_duration_since(Instant::now())?;
        login.renew(app.config.login_ttl.min(left)).ok()?;
        Some(login.tenant)
    });
    tenant.ok()?
}

pub(crate) async fn authenticate(
    State(app): State<Arc<App>>,
    mut request: Request,
    next: Next,
) -> Result<Response, StatusCode> {
    let tenant = header(request.headers(), "login").and_then(|id| tenant_of(&app, id));
    request.extensions_mut().insert(tenant.ok_or(StatusCode::UNAUTHORIZED)?);
    Ok(next.run(request).await)
}
