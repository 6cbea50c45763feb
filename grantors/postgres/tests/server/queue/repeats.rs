//! The transactions of a handler that repeats its job.

use std::sync::mpsc;
use std::time::Duration;

use leasehold::runner::Job;
use leasehold_postgres::claims::JobExt;

use crate::support::{LONG, server};

type Error = Box<dyn std::error::Error + Send + Sync>;

#[tokio::test]
async fn a_guarded_job_repeats_and_one_that_its_transaction_has_finished_is_reported() {
    let jobs = server().connect(LONG).name_space("repeats").claims().await.unwrap();
    jobs.push("k", "").await.unwrap();
    let (ran, runs) = mpsc::channel();
    let (report, reports) = mpsc::channel();
    let first = std::sync::Mutex::new(Some(()));
    let runner = jobs.runner("ann", LONG).until_empty();
    let runner = runner.on_failure(move |failure| _ = report.send(failure.to_string()));
    let running = runner.spawn_tasks(tokio::spawn, move |job: Job<String>| {
        ran.send(job.attempt()).unwrap();
        let is_first = first.lock().unwrap().take().is_some();
        async move {
            job.repeat_in(Duration::ZERO);
            let mut client = server().client().await;
            let transaction = client.transaction().await?;
            if is_first {
                job.guard(&transaction).await?;
            } else {
                job.finish_in(&transaction).await?;
            }
            Ok::<(), Error>(transaction.commit().await?)
        }
    });
    running.unwrap().await.unwrap();
    assert_eq!(Vec::from_iter(runs.try_iter()), [1, 1]);
    let [report] = Vec::from_iter(reports.try_iter()).try_into().unwrap();
    assert!(report.contains("cannot repeat"), "{report}");
    assert_eq!(jobs.stats().await.unwrap().buried, 0);
}
