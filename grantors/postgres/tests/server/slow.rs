//! A server that needs long for a push, or for the commits of others.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold::grantor::Timing;
use leasehold_postgres::Connect;
use leasehold_postgres::claims::{Claims, PushError};
use leasehold_postgres::tokio_postgres::Client;
use tokio::time::sleep;

use crate::pooler::Pooler;
use crate::proxy::Proxy;
use crate::support::{Server, server, to};

/// So long that nothing expires while a test runs.
const LONG: Duration = Duration::from_secs(1_000);

/// Returns an empty queue in a schema of its own, in which each push takes so long.
async fn queue(connect: Connect, client: &Client, schema: &str, push: Duration) -> Claims {
    let jobs = connect.schema(schema).claims().await.unwrap();
    // Each push calls this function.
    let wake = format!(
        "CREATE OR REPLACE FUNCTION {schema}.wake(of_space text) RETURNS void LANGUAGE sql AS 'SELECT pg_sleep({})'",
        push.as_secs_f64()
    );
    client.batch_execute(&format!("{wake}; DELETE FROM {schema}.item")).await.unwrap();
    jobs
}

/// Returns a queue in which 40 pushes take a promise, and each takes a thirteenth of its timeout.
async fn slow_queue(port: u16, client: &Client, schema: &str) -> Claims {
    let timing = Timing::new(Duration::from_secs(20)).unwrap().with_margin(Duration::ZERO).unwrap();
    let connect = to(port, LONG).timing(timing.with_attempts(1, Duration::from_secs(13)).unwrap());
    queue(connect, client, schema, timing.promise() / 40).await
}

#[tokio::test]
async fn many_pushes_are_answered_that_take_longer_than_an_attempt_and_than_the_promise() {
    let jobs = slow_queue(server().port(), &server().client().await, "slow").await;
    let pushed = join_all((0..45).map(|key| jobs.push(format!("{key}"), ""))).await;
    assert!(pushed.iter().all(Result::is_ok), "{pushed:?}");
}

#[tokio::test]
async fn pushes_that_wait_in_line_for_longer_than_the_promise_survive_the_loss_of_the_connection() {
    let (proxy, client) = (Proxy::to(server().port()), server().client().await);
    let jobs = slow_queue(proxy.port, &client, "cut").await;
    let mut pushed: Vec<_> = (0..100).map(|key| jobs.push(format!("{key}"), "")).collect();
    assert!(join_all(pushed.drain(..41)).await.iter().all(Result::is_ok));
    proxy.cut();
    let quick =
        "CREATE OR REPLACE FUNCTION cut.wake(of_space text) RETURNS void LANGUAGE sql AS ''";
    client.batch_execute(quick).await.unwrap();
    // Only the few that were on their way fail.
    let errors: Vec<_> = join_all(pushed).await.into_iter().filter_map(Result::err).collect();
    assert!(
        errors.len() < 25 && errors.iter().all(|it| matches!(it, PushError::Unanswered)),
        "{errors:?}"
    );
}

/// A transaction that notifies has a lock of the whole server until its commit is over. A push that wakes a worker waits
/// for it, for longer than it may wait for the row of another transaction.
#[tokio::test]
async fn a_push_is_not_rolled_back_because_the_commits_of_others_are_slow() {
    let server = Server::start();
    let jobs = server.connect(LONG).claims().await.unwrap();
    // Its pushes do not wait for so long at a time, but are made again.
    let brief = server.connect(Duration::from_secs(20)).claims().await.unwrap();
    let (client, other) = (server.client().await, server.client().await);
    let worker = "INSERT INTO leasehold.idle VALUES (lpad('1', 32, '0')::uuid, '', now() + interval '1 hour')";
    client.batch_execute(worker).await.unwrap();
    // From now on, a commit waits for a standby that does not exist, if its session wants that.
    client.batch_execute("ALTER SYSTEM SET synchronous_standby_names = 'nobody'").await.unwrap();
    client.batch_execute("SELECT pg_reload_conf()").await.unwrap();
    let slow = "SET synchronous_commit = on; SELECT pg_logical_emit_message(true, 'slow', ''); NOTIFY slow";
    let slow = tokio::spawn(async move { while other.batch_execute(slow).await.is_ok() {} });
    let is_slow = "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    while client.query(is_slow, &[]).await.unwrap().is_empty() {}

    let pushed = jobs.push("report", "");
    let waiting = async || -> Vec<String> {
        let waits =
            "SELECT virtualtransaction FROM pg_locks WHERE locktype = 'object' AND NOT granted";
        client.query(waits, &[]).await.unwrap().iter().map(|row| row.get(0)).collect()
    };
    let first = loop {
        let first = waiting().await;
        if !first.is_empty() {
            break first;
        }
    };
    sleep(Duration::from_millis(300)).await;
    assert_eq!(waiting().await, first, "the push was rolled back, and made again");
    let mut pushed_briefly = brief.push("brief", "");
    let made_again = async {
        let mut seen = BTreeSet::new();
        // Transactions of one session have the same number before the slash.
        let sessions = |seen: &BTreeSet<String>| {
            let session = |id: &String| id.split('/').next().map(str::to_owned);
            seen.iter().map(session).collect::<BTreeSet<_>>().len()
        };
        while sessions(&seen) == seen.len() {
            seen.extend(waiting().await);
        }
    };
    tokio::select! {
        () = made_again => {}
        pushed = &mut pushed_briefly => panic!("{pushed:?}"),
    }
    // Pushes commit durably, so they would wait for the standby too.
    slow.abort();
    client.batch_execute("ALTER SYSTEM RESET synchronous_standby_names").await.unwrap();
    client.batch_execute("SELECT pg_reload_conf()").await.unwrap();
    pushed.await.unwrap();
    pushed_briefly.await.unwrap();
}

#[tokio::test]
async fn a_push_that_the_server_ends_as_it_stops_has_no_answer() {
    let client = server().client().await;
    let jobs = queue(server().connect(LONG), &client, "stopping", LONG).await;
    let pushed = jobs.push("report", "");
    let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
        WHERE wait_event = 'PgSleep' AND query LIKE '%stopping%'";
    while client.query(end, &[]).await.unwrap().is_empty() {}
    let pushed = pushed.await;
    assert!(matches!(pushed, Err(PushError::Unanswered)), "{pushed:?}");
}

#[tokio::test]
async fn a_push_has_no_answer_if_the_server_crashes_behind_its_pooler() {
    let server = Server::start();
    let (pooler, client) = (Pooler::start(&server), server.client().await);
    let jobs = queue(to(pooler.port, LONG), &client, "crashing", LONG).await;
    let pushed = jobs.push("report", "");
    let is_sent = "SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    while client.query(is_sent, &[]).await.unwrap().is_empty() {}
    server.control("stop");
    let pushed = pushed.await;
    assert!(matches!(pushed, Err(PushError::Unanswered)), "{pushed:?}");
}
