//! A burial is logged, and a push says when a dead letter has its key.

use leasehold_postgres::claims::{PushError, PushOptions};

use super::program::{queue_of_program, run_program};
use crate::session::{HOLDER, ISOLATION_LEVELS, Session};
use crate::support::{LONG, server};

#[tokio::test]
async fn a_program_without_a_logger_prints_its_burials() {
    if let Some(jobs) = queue_of_program() {
        let job = jobs.worker("ann", LONG).next().await.unwrap();
        return job.retry_in(LONG, "down").await.unwrap();
    }
    let [session] = Session::open("printed_burials").await;
    let jobs = "SELECT push('', 'crashed', '', max_attempts => 1);
        UPDATE item SET claim = md5('')::uuid, holder = 'bob', attempts = 1;
        SELECT push('', 'failed', '', max_attempts => 1)";
    session.run(jobs).await;
    let test = "dead_letters::a_program_without_a_logger_prints_its_burials";
    let log = run_program(test, "printed_burials");
    for key in ["crashed", "failed"] {
        assert!(log.contains(&format!(r#"job "{key}" of queue "" was buried"#)), "{log}");
    }
}

#[tokio::test]
async fn a_burial_is_printed_if_a_count_finds_the_crashed_job_first() {
    if let Some(jobs) = queue_of_program() {
        return assert_eq!(jobs.stats().await.unwrap().buried, 1);
    }
    let [session] = Session::open("counted_burials").await;
    let crashed = "SELECT push('', 'crashed', '', max_attempts => 1);
        UPDATE item SET claim = md5('')::uuid, holder = 'bob', attempts = 1";
    session.run(crashed).await;
    session.run("ALTER DATABASE counted_burials SET client_min_messages = error").await;
    let test = "dead_letters::a_burial_is_printed_if_a_count_finds_the_crashed_job_first";
    let log = run_program(test, "counted_burials");
    assert!(log.contains("job 'crashed' of queue '' was buried after attempt 1"), "{log}");
}

#[tokio::test]
async fn a_push_of_a_buried_key_has_an_error_of_its_own_and_keeps_its_transaction() {
    let jobs = server().connect(LONG).name_space("buried key").claims().await.unwrap();
    jobs.push("k", "").await.unwrap();
    let job = jobs.worker("ann", LONG).next().await.unwrap();
    assert!(matches!(jobs.push("k", "").await, Err(PushError::Exists)));
    job.bury("no use").await.unwrap();
    let error = jobs.push("k", "").await.unwrap_err();
    assert!(matches!(error, PushError::Buried) && error.to_string().contains("`unbury`"));

    let mut client = server().client().await;
    let transaction = client.transaction().await.unwrap();
    let push = async |options| jobs.push_in(&transaction, "k", "", options).await;
    assert!(matches!(push(PushOptions::new()).await, Err(PushError::Buried)));
    push(PushOptions::new().rerun()).await.unwrap();
    assert!(matches!(push(PushOptions::new()).await, Err(PushError::Exists)));
}

#[tokio::test]
async fn sql_callers_can_tell_a_dead_letter_at_every_isolation_level() {
    let [session] = Session::open("pushing_buried").await;
    session.run(&format!("SELECT push('', 'buried', 'old'), take({HOLDER})")).await;
    session.run(&format!("SELECT report('bury', {HOLDER}), push('', 'ready', 'old')")).await;
    let rows = "SELECT string_agg(i::text, '' ORDER BY key) FROM item i WHERE key <> 'new'";
    let before = session.get(rows).await;
    for level in ISOLATION_LEVELS {
        session.run(&format!("BEGIN ISOLATION LEVEL {level}")).await;
        let answers =
            "SELECT try_push('', key, '') FROM unnest('{new, ready, buried}'::text[]) key";
        assert_eq!(session.column(answers).await, ["pushed", "exists", "buried"], "{level}");
        assert_eq!(session.get("SELECT push('', 'buried', '')").await, "f", "{level}");
        assert_eq!(session.get(rows).await, before, "{level}");
        assert_eq!(session.get("SHOW lock_timeout").await, "1min", "{level}");

        session.run("INSERT INTO follow_up VALUES ('', 'buried', '', 0, now(), 1)").await;
        assert_eq!(session.get("SELECT try_push('', 'buried', '')").await, "exists", "{level}");
        session.run("ROLLBACK").await;
    }
    let log = std::fs::read_to_string(server().folder().join("log")).unwrap();
    assert!(log.contains("WARNING:  queue '' has a dead letter with the key 'buried'"));
}
