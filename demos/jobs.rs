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

use axum::extract::{Path, State};
use axum::http::{StatusCode, header::CONTENT_TYPE};
use axum::response::IntoResponse;
use axum::routing::{get, post};
use axum::{Router, serve};
use leasehold::Lost;
use leasehold::claims::{Claims, PushError};
use leasehold::metrics::Format;
use leasehold::runner::Job;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::{net::TcpListener, signal::ctrl_c, time::sleep};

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
    let routes = Router::new()
        .route("/jobs/{name}", post(submit).get(result))
        .route("/metrics", get(metrics))
        .with_state(service.clone());
    serve(listener, routes)
        .with_graceful_shutdown(async { ctrl_c().await.expect("signals work") })
        .await?;

    running.shutdown(Duration::from_secs(5)).await?;
    println!("{} jobs are done", service.results.lock().unwrap().len());
    Ok(())
}
