//! Background jobs that mail the receipts.

use crate::App;
use crate::provider::{Provider, ProviderError};
use axum::BoxError;
use leasehold::runner::{Job, Permanent, RunError, Running};
use std::time::Duration;
use tracing::{Instrument, info_span};
use uuid::Uuid;

/// Returns whether new payments must be rejected. Those that have started still queue their receipts, so the backlog can
/// exceed its limit by their number.
pub(crate) fn is_backlog_full(app: &App) -> bool {
    let jobs = app.receipts.stats();
    jobs.ready + jobs.claimed + jobs.delayed >= app.config.max_receipts
}

pub(crate) fn queue_receipt(app: &App, key: &str, text: &str) {
    // A dead letter keeps its key, which a later payment may reuse.
    let key = format!("{key}/{}", Uuid::new_v4());
    if let Err(error) = app.receipts.push(&key, text.to_owned()) {
        eprintln!("no receipt for {key}: {error}"); // The queue is closed.
    }
}

async fn send_receipt(mail: Provider, job: Job<String>) -> Result<(), BoxError> {
    // Time in the pool's queue is not a hang. If the pool times out, the job is retried.
    let connection = job.renew_until(mail.connect()).await??;
    match connection.call(job.key(), job.item()).await {
        Ok(_) => Ok(()),
        Err(error @ ProviderError::Unavailable) => Err(error.into()),
        Err(error @ ProviderError::Rejected) => Err(Permanent::new(error).into()),
    }
}

pub(crate) fn start_mailer(app: &App) -> Result<Running, RunError> {
    let mail = app.mail.clone();
    app.receipts
        .runner("mailer", app.config.job_term)
        .concurrency(8)
        .backoff(Duration::from_millis(100)..=Duration::from_secs(60))
        .on_failure(|failure| eprintln!("{failure}"))
        .spawn_tasks(tokio::spawn, move |job| {
            let span = info_span!("receipt", key = job.key());
            send_receipt(mail.clone(), job).instrument(span)
        })
}
