//! What the database remembers of a job for other processes: its limit, its age and its removal.

use std::sync::mpsc;
use std::time::Duration;

use leasehold_postgres::claims::{Claims, NextError, PushOptions};
use leasehold_postgres::connect;

use crate::session::{HOLDER, ISOLATION_LEVELS, Session, WAITER};
use crate::support::{LONG, Server, eventually, server, until};

const NOW: Duration = Duration::ZERO;

/// Opens the queue of a database with default settings.
async fn open(database: &str) -> Claims {
    let url = server().url().replace("/postgres?", &format!("/{database}?"));
    connect(&url).claims().await.unwrap()
}

#[tokio::test]
async fn a_limit_of_twenty_is_not_the_default() {
    let [session] = Session::open("own_twenty").await;
    let jobs = open("own_twenty").await;
    let twenty = PushOptions::new().max_attempts(20);
    jobs.push_with("rust", "", twenty).await.unwrap();
    jobs.push_with("rust rerun", "", twenty.rerun()).await.unwrap();
    session.run("SELECT push('', 'push', '', '0', 0, 20)").await;
    session.run("SELECT rerun('', 'rerun', '', max_attempts => 20)").await;
    let worker = jobs.worker("ann", LONG);
    for attempt in 1..=20 {
        for _ in 0..4 {
            let job = worker.next().timeout(NOW).await.unwrap();
            assert_eq!(job.attempt(), attempt);
            job.retry_in(LONG, "down").await.unwrap();
        }
        let end = if attempt < 20 { NextError::TimedOut } else { NextError::Empty };
        assert_eq!(worker.next().until_empty().timeout(NOW).await.unwrap_err(), end);
        session.run("UPDATE item SET due = now() WHERE due < 'infinity'").await;
    }
    assert_eq!(jobs.stats().await.unwrap().buried, 4);
}

/// A stored holder that begins with U+0001 marks a periodic job, which a removal would stop.
#[tokio::test]
async fn the_name_of_a_worker_cannot_make_a_job_periodic() {
    let [session] = Session::open("marked_name").await;
    let jobs = open("marked_name").await;
    jobs.push("k", "").await.unwrap();
    let worker = jobs.worker("\u{1}ann\u{1}", LONG);
    let job = worker.next().await.unwrap();
    assert_eq!(jobs.remove("k").await.unwrap(), None);
    job.retry_in(NOW, "down").await.unwrap();

    let job = worker.next().until_empty().await.unwrap();
    assert_eq!(job.attempt(), 2);
    assert_eq!(session.get("SELECT holder FROM item").await, " ann ");
}

/// A search of that text for each push would take quadratic time in a statement with thousands of literal pushes.
#[tokio::test]
async fn a_push_does_not_read_the_text_of_its_statement() {
    let [session] = Session::open("literal_pushes").await;
    let trap = "CREATE FUNCTION public.current_query() RETURNS text LANGUAGE plpgsql
            AS $$ BEGIN RAISE 'the statement was read'; END $$;
        SET search_path = leasehold, public, pg_catalog";
    session.run(trap).await;
    session
        .run("SELECT push('', 'a', '', max_attempts => 20), rerun('', 'b', '', '0', 0, 20)")
        .await;
    assert_eq!(session.column("SELECT max_attempts FROM item").await, ["-20"; 2]);
}

#[tokio::test]
async fn a_crash_buries_a_job_with_a_limit_of_twenty_only_in_its_last_attempt() {
    let [session] = Session::open("crashing_twenty").await;
    session.run(&format!("SELECT push('', 'k', '', max_attempts => 20), take({HOLDER})")).await;
    for (attempts, buried) in [(19, "0"), (20, "1")] {
        session.run(&format!("UPDATE item SET due = now(), attempts = {attempts}")).await;
        assert_eq!(session.get("SELECT buried FROM queue_depths").await, buried);
        assert_eq!(session.get("SELECT buried FROM figures('')").await, buried);
    }
}

#[tokio::test]
async fn an_undecodable_job_is_buried_although_its_workers_keep_restarting() {
    let [session] = Session::open("short_lived_workers").await;
    session.run("SELECT push('', 'k', 'garbage')").await;
    eventually("the burial", async || {
        let jobs = open("short_lived_workers").await.json::<u8>();
        let jobs = jobs.defer_undecodable(Duration::from_secs(2));
        jobs.worker("ann", LONG).next().timeout(NOW).await.unwrap_err();
        jobs.close().await.unwrap();
        jobs.stats().await.unwrap().buried == 1
    })
    .await;
}

#[tokio::test]
async fn batches_leave_an_undecodable_job_for_a_day_and_then_report_its_burial() {
    let [session] = Session::open("restarting_workers").await;
    session.run("SELECT push('', 'k', 'garbage')").await;
    let (report, reports) = mpsc::channel();
    let run_briefly = async || {
        let jobs = open("restarting_workers").await.json::<u8>();
        let report = report.clone();
        let runner = jobs.runner("ann", LONG).until_empty();
        let runner = runner.on_failure(move |failure| _ = report.send(failure.to_string()));
        until(&session.0, "SELECT FROM item WHERE due <= now()").await;
        runner.spawn_threads(|_| Ok::<(), String>(())).unwrap().await.unwrap();
        jobs.close().await.unwrap();
        jobs.buried().await.unwrap()
    };
    let pass = "UPDATE deferral SET undecodable_since = undecodable_since - interval '13 hours'";
    for _ in 0..2 {
        assert_eq!(run_briefly().await, []);
        session.run(pass).await;
    }
    let [dead] = run_briefly().await.try_into().unwrap();
    assert!(dead.last_error.unwrap().starts_with("the item cannot be decoded"));
    assert_eq!(reports.try_iter().count(), 1);

    // Neither an unburied job nor a new one inherits that time. A rerun takes the place of a ready item.
    for renewal in [
        "SELECT unbury('', 'k')",
        "SELECT remove('', 'k'), push('', 'k', 'garbage')",
        "SELECT rerun('', 'k', 'other garbage')",
    ] {
        until(&session.0, "SELECT FROM item WHERE due <= now() OR due = 'infinity'").await;
        session.run(&format!("{pass}; {pass}; {renewal}")).await;
        assert_eq!(run_briefly().await, [], "{renewal}");
    }
}

#[tokio::test]
async fn a_job_keeps_its_age_between_processes_until_it_fails() {
    let [session] = Session::open("aging").await;
    session.run("SELECT push('', 'k', '', '-1 day')").await;
    let is_old = "SELECT coalesce(oldest >= '1 day', false) FROM queue_depths";
    for _ in 0..3 {
        let jobs = open("aging").await;
        let job = jobs.worker("ann", LONG).next().await.unwrap();
        job.postpone(Duration::from_millis(1), "busy").await.unwrap();
        assert_eq!(session.get(is_old).await, "t");
    }
    let jobs = open("aging").await;
    jobs.worker("ann", LONG).next().await.unwrap().retry_in(NOW, "down").await.unwrap();
    assert_eq!(session.get(is_old).await, "f");
    jobs.worker("ann", LONG).next().await.unwrap().postpone(LONG, "busy").await.unwrap();
    assert_eq!(session.get(is_old).await, "f");
}

#[tokio::test]
async fn a_removal_that_commits_after_the_run_still_ends_the_repeats() {
    let [user, worker] = Session::open("removing_late").await;
    for level in ISOLATION_LEVELS {
        worker.run(&format!("SELECT push('', 'k', ''), take({HOLDER})")).await;
        user.run(&format!("BEGIN ISOLATION LEVEL {level}; SELECT remove('', 'k')")).await;
        assert_eq!(worker.get(&format!("SELECT report('repeat', {HOLDER})")).await, "applied");
        user.run("COMMIT").await;
        assert_eq!(worker.get(&format!("SELECT take({WAITER})")).await, "", "{level}");
        let left = "SELECT (SELECT count(*) FROM item) + (SELECT count(*) FROM follow_up)";
        assert_eq!(worker.get(left).await, "0", "{level}");
    }
}

#[tokio::test]
async fn a_push_undoes_a_removal_although_a_rerun_is_promoted_beside_it() {
    let [user, worker] = Session::open("pushing_after_removal").await;
    let remove =
        format!("SELECT push('', 'k', ''), take({HOLDER}), rerun('', 'k', ''), remove('', 'k')");
    let end_run = format!("SELECT report('repeat', {HOLDER})");
    let push = "SELECT try_push('', 'k', '')";
    let repeats = async || {
        worker.run(&format!("SELECT take({WAITER}), report('repeat', {WAITER})")).await;
        worker.get("SELECT remove('', 'k') IS NOT NULL").await
    };
    for level in ISOLATION_LEVELS {
        worker.run(&remove).await;
        assert_eq!(user.get(&format!("BEGIN ISOLATION LEVEL {level}; {push}")).await, "exists");
        worker.run(&end_run).await;
        user.run("COMMIT").await;
        assert_eq!(repeats().await, "t", "{level}");
    }

    // The promotion begins first, and commits last.
    worker.run(&remove).await;
    worker.run(&format!("BEGIN; {end_run}")).await;
    assert_eq!(worker.run_once_awaited("COMMIT", user.get(push)).await, "exists");
    assert_eq!(repeats().await, "t");
}

#[tokio::test]
async fn a_removal_does_not_outlive_its_job() {
    let [session] = Session::open("removing_once").await;
    let remove = format!("SELECT push('', 'k', 'old'), take({HOLDER}), remove('', 'k')");
    for level in ISOLATION_LEVELS {
        // No worker reads the queue between the end of the job and the next push.
        session.run(&format!("{remove}; SELECT finish(key, token) FROM item")).await;
        let push =
            format!("BEGIN ISOLATION LEVEL {level}; SELECT try_push('', 'k', 'new'); COMMIT");
        assert_eq!(session.get(&push).await, "pushed");
        session.run(&format!("SELECT take({WAITER}), report('repeat', {WAITER})")).await;
        assert_eq!(session.get("SELECT remove('', 'k')").await, "new");
    }
    for end in ["finish", "bury"] {
        session.run(&format!("{remove}; SELECT report('{end}', {HOLDER})")).await;
        assert_eq!(session.get("SELECT count(*) FROM follow_up").await, "0", "{end}");
    }
    session.run(&format!("TRUNCATE item; {remove}; SELECT report('retry', {HOLDER})")).await;
    assert_eq!(session.get("SELECT remove('', 'k')").await, "old");
}

#[tokio::test]
async fn a_job_that_succeeds_at_once_pays_for_none_of_this() {
    // The counters of the first session include the installation.
    let [_, session] = Session::open("common_path").await;
    session.run("SET track_functions = 'all'; BEGIN").await;
    let job = format!("push('', 'k', ''), take({HOLDER}), report('renew', {HOLDER})");
    session.run(&format!("SELECT {job}, report('finish', {HOLDER})")).await;
    let called = session.column("SELECT funcname FROM pg_stat_xact_user_functions").await;
    assert!(called.contains(&"try_push".into()), "{called:?}");
    for name in
        ["is_periodic", "next_holder", "stored_limit", "cancel_removal", "resolve_end", "settle"]
    {
        assert!(!called.contains(&name.into()), "{name}");
    }
    let scans = "SELECT sum(seq_scan + idx_scan) FROM pg_stat_xact_user_tables
        WHERE relname IN ('deferral', 'pending_removal')";
    assert_eq!(session.get(scans).await, "0");
}

#[tokio::test]
async fn finishing_uses_no_subtransaction_id_and_no_multixact() {
    let server = Server::start();
    let session = Session(server.client().await);
    let jobs = server.connect(LONG).claims().await.unwrap();
    let counters = async || -> (u64, String) {
        let multixact = "CHECKPOINT; SELECT next_multixact_id FROM pg_control_checkpoint()";
        (session.get("SELECT txid_current()").await.parse().unwrap(), session.get(multixact).await)
    };
    for level in ISOLATION_LEVELS {
        session.run("SELECT leasehold.push('', n::text, '') FROM generate_series(1, 100) n").await;
        let _claims = jobs.worker("ann", LONG).next_batch(100).await.unwrap();
        let (first_id, first_multixact) = counters().await;
        let finish = "SELECT leasehold.finish(key, token) FROM leasehold.item";
        session.run(&format!("BEGIN ISOLATION LEVEL {level}; {finish}; COMMIT")).await;
        let (last_id, last_multixact) = counters().await;
        // The autovacuum and the client use a few.
        assert!(last_id - first_id < 50, "{level}: {} ids", last_id - first_id);
        assert_eq!(last_multixact, first_multixact, "{level}");
    }
}
