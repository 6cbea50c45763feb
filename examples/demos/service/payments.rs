//! Idempotency keys: all duplicates of a payment get one response.

use crate::receipts::queue_receipt;
use crate::{App, DAY, Tenant, header};
use axum::extract::{Extension, State};
use axum::http::{HeaderMap, StatusCode};
use std::sync::Arc;

pub(crate) async fn pay(
    State(app): State<Arc<App>>,
    Extension(Tenant(tenant)): Extension<Tenant>,
    headers: HeaderMap,
    order: String,
) -> Result<String, StatusCode> {
    let key = header(&headers, "idempotency-key").ok_or(StatusCode::BAD_REQUEST)?;
    // Clients choose their keys, so two tenants may choose the same one.
    pay_once(&app, &format!("{tenant}/{key}"), &order).await
}

pub(crate) async fn pay_once(app: &App, key: &str, order: &str) -> Result<String, StatusCode> {
    let call = app.payments.run(key, async |_lease| {
        // Check inside the fill. Outside it, another fill could finish between the check and `run`.
        if let Some(response) = app.responses.get(key) {
            return Ok(response);
        }
        let mine = app.bank.call(key, order).await.map_err(|_| StatusCode::BAD_GATEWAY)?;

        // Another fill may have finished meanwhile. Keep the first response, and return that one.
        let stored = app.responses.upsert(key, DAY, |slot| {
            let first = slot.get_or_insert_with(|| {
                queue_receipt(app, key, &mine);
                mine
            });
            first.clone()
        });
        stored.map_err(|_| StatusCode::SERVICE_UNAVAILABLE) // The store is full.
    });
    match call.timeout(app.config.payment_timeout).await {
        Ok(result) => result,
        // A fill that was taken over does not share its result, but may have stored it.
        Err(_) => app.responses.get(key).ok_or(StatusCode::GATEWAY_TIMEOUT),
    }
}
