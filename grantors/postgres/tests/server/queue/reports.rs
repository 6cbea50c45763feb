//! What the queue reports in summaries and logs.

use std::time::Duration;

use leasehold::claims::Claims;
use leasehold::runner::{Job, Permanent};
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

#[tokio::test]
async fn failed_attempts_and_burials_are_logged_as_those_of_the_in_process_queue() {
    let handler = |job: Job<String>| match job.item().as_str() {
        "fails" => Err(Box::<dyn std::error::Error>::from("no luck")),
        "is invalid" => Err(Permanent::new("invalid").into()),
        _ => Ok(()),
    };
    let no_delay = Duration::ZERO..=Duration::ZERO;
    let local = Claims::<String, String>::new().max_attempts(2);
    let remote = server().connect(LONG).name_space("events").claims().await.unwrap();
    for item in ["fails", "is invalid", "succeeds"] {
        local.push(format!("local job {item}"), item.to_owned()).unwrap();
        let options = PushOptions::new().max_attempts(2);
        remote.push_with(format!("remote job {item}"), item, options).await.unwrap();
    }
    for runner in [local.runner("ann", LONG), remote.runner("ann", LONG)] {
        let running = runner.backoff(no_delay.clone()).until_empty().spawn_threads(handler);
        assert_eq!(running.unwrap().await.unwrap().failed, 3);
    }

    // The events reach the logger if `tracing` is enabled with its feature `log`, as in the gate. Otherwise there are none.
    logged::flush();
    let events_of = |prefix: &str| {
        let lines = logged::lines().into_iter();
        let own = lines.filter(|line| line.starts_with("leasehold") && line.contains(prefix));
        let plain = own.map(|line| line.replace(prefix, "").replace(r#" queue="events""#, ""));
        let mut events: Vec<_> = plain.collect();
        events.sort();
        events
    };
    assert_eq!(events_of("remote job "), events_of("local job "));
}

#[cfg(feature = "serde")]
#[tokio::test]
async fn an_item_that_does_not_decode_cannot_forge_a_line() {
    #[derive(serde::Deserialize, serde::Serialize)]
    enum Kind {
        Known,
    }
    let jobs = server().connect(LONG).name_space("forged").claims().await.unwrap();
    jobs.push("a", r#""payload\n\u001b""#).await.unwrap();
    assert!(jobs.json::<Kind>().worker("ann", LONG).next().until_empty().await.is_err());
    logged::flush();
    let is_report = |line: &String| line.contains(r#"queue "forged" leaves job "a""#);
    let line = logged::lines().into_iter().find(is_report).unwrap();
    assert!(line.contains("unknown variant") && !line.contains("payload"), "{line}");
    assert!(!line.contains(char::is_control), "{line:?}");
}
