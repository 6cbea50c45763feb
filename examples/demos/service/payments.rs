//! Idempotency keys: all duplicates of a payment get one response.

use crate::provider::ProviderError;
use crate::receipts::{is_backlog_full, queue_receipt};
use crate::{App, DAY, Tenant, header};
use axum::extract::{Extension, State};
use axum::http::{HeaderMap, StatusCode};
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;

/// What the store knows about an idempotency key.
pub(crate) struct Payment {
    /// A hash, as an order can take megabytes.
    order: u64,
    /// `None` until the bank has confirmed the charge.
    response: Option<String>,
    /// How many requests have a [`Reservation`] for it.
    requests: usize,
}

/// A collision only gives a tenant its own earlier response, so this need not be cryptographic.
fn hash(order: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(order.as_bytes());
    hasher.finish()
}

pub(crate) async fn pay(
    State(app): State<Arc<App>>,
    Extension(Tenant(tenant)): Extension<Tenant>,
    headers: HeaderMap,
    order: String,
) -> Result<String, StatusCode> {
    let key = header(&headers, "idempotency-key").ok_or(StatusCode::BAD_REQUEST)?;
    if key.is_empty() || key.len() > 255 {
        return Err(StatusCode::BAD_REQUEST);
    }
    // Two tenants may choose the same key.
    pay_once(&app, &format!("{tenant}/{key}"), &order).await
}

pub(crate) async fn pay_once(app: &App, key: &str, order: &str) -> Result<String, StatusCode> {
    let reservation = reserve(app, key, order)?;
    let call = app.payments.run(key, async |lease| {
        // Check inside the fill. Outside it, another fill could finish between the check and `run`.
        if let Some(response) = reservation.response() {
            return Ok(response);
        }
        // Time in the pool's queue is not a hang, so no duplicate should take over meanwhile.
        let bank = lease.renew_until(app.bank.connect()).await;
        let bank = bank.map_err(|_| StatusCode::GATEWAY_TIMEOUT)?; // The lease is lost.
        let bank = bank.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?; // The pool has timed out.
        let mine = bank.call(key, order).await.map_err(|error| match error {
            ProviderError::Unavailable => StatusCode::BAD_GATEWAY,
            ProviderError::Rejected => StatusCode::PAYMENT_REQUIRED,
        })?;

        let stored = app.responses.with(key, |mut payment| {
            let first = payment.response.get_or_insert_with(|| {
                queue_receipt(app, key, &mine);
                mine
            });
            first.clone()
        });
        stored.map_err(|_| StatusCode::GATEWAY_TIMEOUT) // The reservation has expired.
    });
    let result = call.timeout(app.config.payment_timeout).await;
    let result = result.unwrap_or(Err(StatusCode::GATEWAY_TIMEOUT));
    // A fill that was taken over does not share its result, but may have stored it.
    result.or_else(|status| reservation.response().ok_or(status))
}

/// Reserves room for the response, and binds the key to its order.
fn reserve<'a>(app: &'a App, key: &'a str, order: &str) -> Result<Reservation<'a>, StatusCode> {
    let order = hash(order);
    let reserved = app.responses.upsert(key, DAY, |slot| {
        if slot.is_none() && is_backlog_full(app) {
            return Err(StatusCode::SERVICE_UNAVAILABLE);
        }
        let payment = slot.get_or_insert(Payment { order, response: None, requests: 0 });
        if payment.order != order {
            return Err(StatusCode::UNPROCESSABLE_ENTITY);
        }
        payment.requests += 1;
        Ok(Reservation { app, key })
    });
    reserved.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)? // The store is full.
}

/// Keeps a payment in the store while a request runs.
///
/// It belongs to the request and not to the fill, so the room stays reserved during a takeover.
struct Reservation<'a> {
    app: &'a App,
    key: &'a str,
}

impl Reservation<'_> {
    fn response(&self) -> Option<String> {
        self.app.responses.read(self.key, |payment| payment.response.clone())?
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        _ = self.app.responses.with(self.key, |mut payment| {
            payment.requests -= 1;
            if payment.requests == 0 && payment.response.is_none() {
                _ = payment.remove();
            }
        });
    }
}
