//! The service's times, with their default values, on tokio's paused clock.

mod logins;
mod payments;
mod receipts;
mod requests;
mod streams;

use crate::payments::pay_once;
use crate::provider::{CONNECTIONS, Connection, Provider};
use crate::{App, Config};
use axum::http::StatusCode;
use futures_util::future::try_join_all;
use leasehold::claims::Claims;
use leasehold::{Flights, Leases, Sessions};
use std::sync::Arc;
use tokio::task::JoinHandle;

fn app_on_tokio(config: Config, bank: Provider, mail: Provider) -> App {
    App {
        config,
        payments: Flights::new(&Leases::on_tokio(), "payments", config.payment_term),
        responses: Sessions::builder().max_capacity(config.max_responses).tokio_clock().build(),
        tenants: Leases::on_tokio(),
        logins: Sessions::on_tokio(),
        receipts: Claims::from(Leases::on_tokio()).max_attempts(config.max_attempts),
        bank,
        mail,
    }
}

async fn take_all_connections(provider: &Provider) -> Vec<Connection<'_>> {
    try_join_all((0..CONNECTIONS).map(|_| provider.connect())).await.unwrap()
}

fn spawn_payment(
    app: &Arc<App>,
    key: &'static str,
    order: &'static str,
) -> JoinHandle<Result<String, StatusCode>> {
    let app = app.clone();
    tokio::spawn(async move { pay_once(&app, key, order).await })
}
