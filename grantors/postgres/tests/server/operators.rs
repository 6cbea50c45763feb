//! The views and the function for `psql`.

use leasehold::Cause;
use leasehold_postgres::claims::PushOptions;
use leasehold_postgres::tokio_postgres::Client;
use leasehold_postgres::tokio_postgres::error::SqlState;

use crate::support::{LONG, server, until};

async fn rows(client: &Client, query: &str) -> Vec<String> {
    let rows = client.query(&format!("SELECT r::text FROM ({query}) r ORDER BY 1"), &[]).await;
    rows.unwrap().iter().map(|row| row.get(0)).collect()
}

#[tokio::test]
async fn an_operator_sees_holders_and_waiters_and_revokes_a_lease() {
    let leases = server().connect(LONG).schema("ops").name_space("app").await.unwrap();
    let (psql, ann) = (server().client().await, leases.holder("ann", LONG));
    drop(ann.acquire("released").await.unwrap());
    let lease = ann.acquire("report").await.unwrap();
    let expired = "SELECT ops.ask('app', 'expired', md5('')::uuid, 'gone', false, false, '0')";
    psql.batch_execute(expired).await.unwrap();
    let mut waiters = Vec::new();
    for name in ["carl", "bob"] {
        waiters.push(tokio::spawn(leases.holder(name, LONG).acquire("report")));
        until(&psql, &format!("SELECT FROM ops.lease_waiters WHERE waiter = '{name}'")).await;
    }
    let live = "SELECT name_space, key, holder, is_revoked FROM ops.live_leases";
    assert_eq!(rows(&psql, live).await, ["(app,report,ann,f)"]);
    assert_eq!(
        rows(&psql, "TABLE ops.lease_waiters").await,
        ["(app,report,1,carl,ann)", "(app,report,2,bob,ann)"]
    );

    let negative = psql.batch_execute("SELECT ops.revoke_lease('report', 'app', '-1 s')").await;
    assert_eq!(negative.unwrap_err().code(), Some(&SqlState::INVALID_PARAMETER_VALUE));
    let revoke = "SELECT ops.revoke_lease('report') a, ops.revoke_lease('expired', 'app') b, ops.revoke_lease('report', 'app')";
    assert_eq!(rows(&psql, revoke).await, ["(f,f,t)"]);
    assert_eq!(lease.ended().await, Cause::Revoked);
    drop(lease);
    let _next = waiters.remove(0).await.unwrap().unwrap();
    assert_eq!(rows(&psql, live).await, ["(app,report,carl,f)"]);
    assert_eq!(rows(&psql, "SELECT holder FROM ops.lease_request").await, ["(bob)"]);
}

#[tokio::test]
async fn an_operator_sees_the_same_queue_depths_as_the_application() {
    let jobs = server().connect(LONG).schema("depths").name_space("mail").claims().await.unwrap();
    let (psql, worker) = (server().client().await, jobs.worker("ann", LONG));
    for key in ["buried", "lost", "claimed", "a", "b", "c"] {
        jobs.push_with(key, "", PushOptions::new().max_attempts(1)).await.unwrap();
    }
    jobs.push_with("delayed", "", PushOptions::new().delay(LONG)).await.unwrap();
    worker.next().await.unwrap().bury("bad").await.unwrap();
    let _claims = [worker.next().await.unwrap(), worker.next().await.unwrap()];
    psql.batch_execute("UPDATE depths.item SET due = now() WHERE key = 'lost'").await.unwrap();

    let depths =
        "SELECT queue, ready, claimed, delayed, buried, oldest > '0' FROM depths.queue_depths";
    assert_eq!(rows(&psql, depths).await, ["(mail,3,1,1,2,t)"]);
    let stats = jobs.stats().await.unwrap();
    assert_eq!((stats.ready, stats.claimed, stats.delayed, stats.buried), (3, 1, 1, 2));
}
