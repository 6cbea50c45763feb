//! A payment service on axum, with idempotency keys, a concurrency limit per tenant, logins that expire, background jobs
//! and a graceful shutdown. `docs/service.md` and the `README.md` beside this file explain it.
//!
//! `cargo run -p demos --bin service` runs its checks over loopback. To try it yourself, until Ctrl-C:
//!
//! ```sh
//! cargo run -p demos --bin service -- serve 127.0.0.1:8080
//! login=$(curl --data 7 http://127.0.0.1:8080/login)
//! curl -H "login: $login" -H "idempotency-key: 1" --data "two books" http://127.0.0.1:8080/pay
//! curl http://127.0.0.1:8080/metrics
//! ```

mod checks;
mod client;
#[path = "../frameworks/checks/harness.rs"]
mod harness;
mod limits;
mod logins;
mod payments;
mod provider;
mod receipts;
mod server;
mod signal;
#[cfg(test)]
mod tests;

use axum::BoxError;
use axum::http::{HeaderMap, StatusCode};
use leasehold::claims::Claims;
use leasehold::{Flights, Leases, Sessions};
use logins::Login;
use payments::Payment;
use provider::Provider;
use server::{shut_down, start};
use signal::stop_signal;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// The service's times and limits. The checks lower one at a time.
#[derive(Clone, Copy)]
struct Config {
    /// After this, a duplicate request takes over from a payment.
    payment_term: Duration,
    /// After this, a payment request fails.
    payment_timeout: Duration,
    /// After this, a request that waits for a permit fails.
    queue_timeout: Duration,
    /// After this, a request that makes no progress is cancelled, and loses its permit.
    request_term: Duration,
    /// After this, an idle login expires.
    login_ttl: Duration,
    /// After this, a login expires even if it is in use.
    login_lifetime: Duration,
    job_term: Duration,
    /// How long each step of a shutdown may take. It exceeds `queue_timeout` plus `payment_timeout`.
    grace: Duration,
    /// How many payments may be running or stored.
    max_responses: usize,
    /// With this many unsent receipts, new payments are rejected.
    max_receipts: usize,
    /// How often a receipt is tried. Retries slow down to one in 40 to 60 s, so 2,500 outlast a day.
    max_attempts: u32,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            payment_term: Duration::from_secs(5),
            payment_timeout: Duration::from_secs(20),
            queue_timeout: Duration::from_secs(5),
            request_term: Duration::from_secs(30),
            login_ttl: Duration::from_secs(1800),
            login_lifetime: DAY,
            job_term: Duration::from_secs(30),
            grace: Duration::from_secs(30),
            max_responses: 1_000_000,
            max_receipts: 100_000,
            max_attempts: 2_500,
        }
    }
}

#[derive(Clone, Copy)]
struct Tenant(u64);

struct App {
    config: Config,
    payments: Flights<String, Result<String, StatusCode>>,
    responses: Sessions<String, Payment>,
    tenants: Leases<u64>,
    logins: Sessions<String, Login>,
    receipts: Claims<String, String>,
    bank: Provider,
    mail: Provider,
}

impl App {
    fn new(config: Config, bank: Provider, mail: Provider) -> Self {
        Self {
            config,
            payments: Flights::with_term(config.payment_term),
            responses: Sessions::builder().max_capacity(config.max_responses).build(),
            tenants: Leases::default(),
            logins: Sessions::builder().max_capacity(100_000).build(),
            receipts: Claims::new().max_attempts(config.max_attempts),
            bank,
            mail,
        }
    }
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

async fn serve(address: &str) -> Result<(), BoxError> {
    let app = App::new(Config::default(), Provider::printing("bank"), Provider::printing("mail"));
    let listener = TcpListener::bind(address).await?;
    // Install the handlers first: whoever reads the address may send a signal at once.
    let stopped = stop_signal()?;
    println!("listening on http://{}", listener.local_addr()?);
    let service = start(Arc::new(app), listener)?;
    stopped.await;
    println!("{} receipts are unsent", shut_down(service).await?.len());
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let mut arguments = std::env::args().skip(1);
    match arguments.next().as_deref() {
        Some("serve") => serve(arguments.next().as_deref().unwrap_or("127.0.0.1:8080")).await,
        _ => checks::all().await,
    }
}
