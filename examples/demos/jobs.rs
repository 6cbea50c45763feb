//! A job service. Clients send texts, and eight tasks count their words.
//!
//! ```sh
//! cargo run --release -p demos --bin jobs
//! curl --data "to be or not to be" http://127.0.0.1:8080/jobs/hamlet
//! curl http://127.0.0.1:8080/jobs/hamlet
//! ```
//!
//! Each word is a step of the work. At the first attempt, a worker panics at the word `crash`, and hangs at the word `hang`.
//! The runner retries the job. `/metrics` is for Prometheus. After ctrl-c, running jobs have five seconds to finish.
//!
//! Each tenant, named in the header `x-tenant`, may have four requests in progress and sixteen waiting. Further ones get
//! a 429. `POST /echo` streams its body back, and counts until the stream ends.

use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::http::{StatusCode, header::CONTENT_TYPE};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{BoxError, Router, serve};
use futures_util::StreamExt;
use leasehold::claims::{Claims, PushError};
use leasehold::metrics::Format;
use leasehold::runner::Job;
use leasehold::{AcquireError, Holder, Leases, Lost};
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::{net::TcpListener, signal::ctrl_c, time::sleep};

const TENANT_LIMIT: usize = 4;
const TENANT_QUEUE: usize = 16;

struct Service {
    jobs: Claims<String, String>,
    results: Mutex<HashMap<String, usize>>,
}

/// Takes a job, or refuses it if there is one of this name or the queue is full.
async fn submit(
    State(service): State<Arc<Service>>,
    Path(name): Path<String>,
    text: String,
) -> StatusCode {
    if service.results.lock().unwrap().contains_key(&name) {
        return StatusCode::CONFLICT;
    }
    match service.jobs.push(name, text) {
        Ok(()) => StatusCode::ACCEPTED,
        Err(PushError::Exists(_)) => StatusCode::CONFLICT,
        Err(_) => StatusCode::SERVICE_UNAVAILABLE,
    }
}

async fn result(
    State(service): State<Arc<Service>>,
    Path(name): Path<String>,
) -> Result<String, StatusCode> {
    let words = service.results.lock().unwrap().get(&name).copied();
    words.map(|words| format!("{words} words\n")).ok_or(StatusCode::NOT_FOUND)
}

async fn metrics(State(service): State<Arc<Service>>) -> impl IntoResponse {
    let format = Format::Prometheus;
    ([(CONTENT_TYPE, format.content_type())], service.jobs.metrics().to_text(format, "texts"))
}

/// Runs a request under one of its tenant's permits. A handler or a stream that stalls for a term loses the permit.
async fn limit_tenant(
    State(me): State<Holder<Vec<u8>>>,
    request: Request,
    next: Next,
) -> Result<Response, StatusCode> {
    // A real service takes the tenant from the request's credentials.
    let tenant = request.headers().get("x-tenant").map_or(&[][..], |name| name.as_bytes());
    let mut permit = match me.permit(tenant, TENANT_LIMIT).max_waiters(TENANT_QUEUE).await {
        Ok(permit) => permit,
        Err(AcquireError::QueueFull) => return Err(StatusCode::TOO_MANY_REQUESTS),
        Err(_) => return Err(StatusCode::SERVICE_UNAVAILABLE),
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

async fn count_words(service: Arc<Service>, job: Job<String>) -> Result<(), Lost> {
    let mut words = 0;
    for word in job.item().split_whitespace() {
        job.renew()?; // Before each step: another term, or stop.
        match word {
            "crash" if job.attempt() == 1 => panic!("the worker crashes"),
            "hang" if job.attempt() == 1 => std::future::pending().await,
            _ => sleep(Duration::from_millis(10)).await,
        }
        words += 1;
    }
    service.results.lock().unwrap().insert(job.key().clone(), words);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let jobs = Claims::new().max_capacity(10_000);
    let service = Arc::new(Service { jobs: jobs.clone(), results: Mutex::default() });
    let shared = service.clone();
    let running = jobs
        .runner("counter", Duration::from_secs(1))
        .concurrency(8)
        .on_failure(|failure| println!("{failure}"))
        .spawn_tasks(tokio::spawn, move |job| count_words(shared.clone(), job))?;

    let address = std::env::args().nth(1).unwrap_or("127.0.0.1:8080".into());
    let listener = TcpListener::bind(address).await?;
    println!("listening on http://{}", listener.local_addr()?);
    let tenants = Leases::default().holder("http", Duration::from_secs(30));
    let routes = Router::new()
        .route("/jobs/{name}", post(submit).get(result))
        .route("/echo", post(async |body: Body| body))
        .route_layer(from_fn_with_state(tenants, limit_tenant))
        .route("/metrics", get(metrics))
        .with_state(service.clone());
    serve(listener, routes)
        .with_graceful_shutdown(async { ctrl_c().await.expect("signals work") })
        .await?;

    running.shutdown(Duration::from_secs(5)).await?;
    println!("{} jobs are done", service.results.lock().unwrap().len());
    Ok(())
}
