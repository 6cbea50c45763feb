//! A job that repeats itself loses no update.

use std::time::Duration;

use leasehold_postgres::claims::{NextError, PushOptions};

use crate::support::{LONG, server};

const NOW: Duration = Duration::ZERO;

#[tokio::test]
async fn a_repeat_starts_afresh_and_yields_to_a_rerun() {
    let jobs = server().connect(LONG).name_space("repeats").claims().await.unwrap();
    let worker = jobs.worker("ann", LONG);
    let next = || worker.next().timeout(NOW);
    jobs.push_with("k", "first", PushOptions::new().max_attempts(2)).await.unwrap();
    next().await.unwrap().retry_in(NOW, "failed").await.unwrap();
    // The last attempt.
    next().await.unwrap().repeat_in(NOW).await.unwrap();
    let job = next().await.unwrap();
    assert_eq!((&*job.item(), job.attempt(), job.last_error()), ("first", 1, None));

    jobs.push_with("k", "update", PushOptions::new().rerun()).await.unwrap();
    job.repeat_in(LONG).await.unwrap();
    let job = next().await.unwrap();
    assert_eq!(&*job.item(), "update");
    job.repeat_in(Duration::MAX).await.unwrap();
    assert_eq!(next().until_empty().await.unwrap_err(), NextError::TimedOut);
    let metrics = jobs.metrics().await.unwrap();
    assert_eq!((metrics.delayed, metrics.finished, metrics.retries), (1, 3, 1));
}
