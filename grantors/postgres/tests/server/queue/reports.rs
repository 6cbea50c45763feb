//! What the queue reports in summaries and logs.

use leasehold::runner::Job;
use leasehold_postgres::claims::PushOptions;

use crate::logged;
use crate::support::{LONG, server};

#[tokio::test]
async fn a_job_that_an_operator_deletes_is_not_counted_as_finished() {
    let jobs = server().connect(LONG).schema("deleted_jobs").claims().await.unwrap();
    jobs.push("a", "").await.unwrap();
    let delete = |_: Job<String>| async {
        server().client().await.batch_execute("DELETE FROM deleted_jobs.item").await
    };
    let running = jobs.runner("ann", LONG).until_empty().spawn_tasks(tokio::spawn, delete).unwrap();
    let summary = running.await.unwrap();
    assert_eq!((summary.finished, summary.failed), (0, 1));
}

#[tokio::test]
async fn only_closing_before_the_first_request_is_logged_as_a_mistake() {
    for (space, is_early) in [("closed early", true), ("closed late", false)] {
        let jobs = server().connect(LONG).name_space(space).claims().await.unwrap();
        let worker = jobs.worker("ann", LONG);
        jobs.push("a", "").await.unwrap();
        if !is_early {
            worker.next().await.unwrap().finish().await.unwrap();
        }
        jobs.close().await.unwrap();
        assert!(worker.next().await.is_err());
        let warning = format!("{space:?} was closed before");
        assert_eq!(logged::lines().iter().any(|line| line.contains(&warning)), is_early);
    }
}

#[tokio::test]
async fn running_a_closed_queue_until_empty_is_an_error() {
    let jobs = server().connect(LONG).name_space("closed backlog").claims().await.unwrap();
    jobs.push("a", "").await.unwrap();
    jobs.close().await.unwrap();
    let running = jobs.runner("ann", LONG).until_empty().spawn_threads(|_| Ok::<(), String>(()));
    let error = running.unwrap().await.unwrap_err().to_string();
    assert!(error.contains("before calling `close`"), "{error}");
}

#[tokio::test]
async fn a_dead_letter_has_the_cause_of_a_database_error() {
    let jobs = server().connect(LONG).name_space("causes").claims().await.unwrap();
    let fail = || async { server().client().await.batch_execute("SELECT 1 / 0").await };
    let push = |key| jobs.push_with(key, "", PushOptions::new().max_attempts(1));
    let runner = || jobs.runner("ann", LONG).until_empty();
    push("task").await.unwrap();
    runner().spawn_tasks(tokio::spawn, move |_| fail()).unwrap().await.unwrap();
    push("thread").await.unwrap();
    let runtime = tokio::runtime::Handle::current();
    runner().spawn_threads(move |_| runtime.block_on(fail())).unwrap().await.unwrap();
    push("own loop").await.unwrap();
    let job = jobs.worker("ann", LONG).next().await.unwrap();
    job.retry_in(LONG, fail().await.unwrap_err()).await.unwrap();
    let errors: Vec<_> =
        jobs.buried().await.unwrap().into_iter().flat_map(|it| it.last_error).collect();
    assert_eq!(errors, ["db error: ERROR: division by zero"; 3]);
}
