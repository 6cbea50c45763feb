//! Requests that are cancelled or lose their response, and claims that expire in the database.

use std::time::Duration;

use futures_util::FutureExt;
use leasehold_postgres::claims::{Claim, Claims, NextError, PushOptions};

use crate::proxy::Proxy;
use crate::support::{DEADLINE, LONG, eventually, server, to, until};

/// Returns a queue with the keys `a`, `b` and `c`, which have one attempt each.
async fn abc(port: u16, name: &str) -> Claims {
    let jobs = to(port, LONG).name_space(name).claims().await.unwrap();
    for key in ["a", "b", "c"] {
        jobs.push_with(key, "", PushOptions::new().max_attempts(1)).await.unwrap();
    }
    jobs
}

/// Returns the keys and the attempts.
fn summary(batch: &[Claim]) -> String {
    batch.iter().map(|job| format!("{}{}", job.key(), job.attempt())).collect()
}

#[tokio::test]
async fn a_loop_that_cancels_every_request_before_its_response_gets_all_items() {
    let (me, mut claims) = (abc(server().port(), "select").await.worker("ann", LONG), Vec::new());
    eventually("all are claimed", async || {
        claims.extend(me.next().now_or_never().map(Result::unwrap));
        claims.len() == 3
    })
    .await;
    assert_eq!(summary(&claims), "a1b1c1");
}

#[tokio::test]
async fn the_items_of_a_cancelled_request_get_their_places_back() {
    let (jobs, client) = (abc(server().port(), "cancelled").await, server().client().await);
    let (me, rows) =
        (jobs.worker("ann", LONG), "SELECT FROM leasehold.item WHERE space = 'cancelled'");
    let claimed_and_cancelled = async || {
        until(&client, &format!("{rows} HAVING count(claim) = 0")).await;
        let mut next = me.next_batch(2);
        assert!((&mut next).now_or_never().is_none());
        until(&client, &format!("{rows} HAVING count(claim) = 2")).await;
    };
    // The first returns its items by itself, the second because the queue is closed.
    claimed_and_cancelled().await;
    claimed_and_cancelled().await;
    jobs.close().await.unwrap();
    assert_eq!(jobs.stats().await.unwrap().claimed, 0);
    let other = server().connect(LONG).name_space("cancelled").claims().await.unwrap();
    assert_eq!(summary(&other.worker("bob", LONG).next_batch(3).await.unwrap()), "a1b1c1");
}

#[tokio::test]
async fn items_whose_response_was_lost_are_delivered_in_order_and_lose_no_attempt() {
    let (proxy, client) = (Proxy::to(server().port()), server().client().await);
    let jobs = abc(proxy.port, "missed").await;
    // Prepares the statement, which takes a response of its own.
    jobs.push_with("first", "", PushOptions::new().priority(1)).await.unwrap();
    jobs.worker("ann", LONG).next().await.unwrap().finish().await.unwrap();
    proxy.stall_after(0);
    let next = tokio::spawn(jobs.worker("ann", LONG).next_batch(2));
    until(&client, "SELECT FROM leasehold.item WHERE space = 'missed' AND claim IS NOT NULL").await;
    proxy.cut();
    proxy.stall_after(usize::MAX);
    assert_eq!(summary(&next.await.unwrap().unwrap()), "a1b1");
}

#[tokio::test]
async fn a_crash_during_a_batch_gives_each_item_a_run_of_its_own() {
    let (jobs, client) = (abc(server().port(), "crashed").await, server().client().await);
    let me = jobs.worker("ann", LONG);
    let expire = "UPDATE leasehold.item SET due = now() WHERE space = 'crashed'";
    let _batch = me.next_batch(3).await.unwrap();
    client.batch_execute(expire).await.unwrap();
    assert_eq!(jobs.stats().await.unwrap().ready, 3);
    let [alone] = me.next_batch(3).await.unwrap().try_into().unwrap();
    client.batch_execute(expire).await.unwrap();
    let depths =
        "SELECT FROM leasehold.queue_depths WHERE queue = 'crashed' AND (ready, buried) = (2, 1)";
    assert_eq!(client.query(depths, &[]).await.unwrap().len(), 1);
    let [dead] = jobs.buried().await.unwrap().try_into().unwrap();
    assert_eq!(dead.key, alone.key());
}

#[tokio::test]
async fn a_queue_is_not_empty_while_a_push_of_this_process_is_under_way() {
    let jobs = server().connect(LONG).name_space("under way").claims().await.unwrap();
    let client = server().client().await;
    client.batch_execute("BEGIN; SELECT leasehold.push('under way', 'a', '')").await.unwrap();
    let (_blocked, me) = (jobs.push("a", ""), jobs.worker("ann", LONG));
    assert_eq!(
        me.next().until_empty().timeout(Duration::ZERO).await.unwrap_err(),
        NextError::TimedOut
    );
    client.batch_execute("ROLLBACK").await.unwrap();
    assert_eq!(me.next().until_empty().timeout(DEADLINE).await.unwrap().key(), "a");
}

#[tokio::test]
async fn the_queue_works_on_schema_4_before_and_after_another_process_migrates() {
    let client = server().client().await;
    // The queue functions of schemas 3 and 4 have the same interface.
    let tables = include_str!("../version_3.sql").replace("'SELECT 3'", "'SELECT 4'");
    client
        .batch_execute(&tables.replace("{schema}", "queue4").replace("{channel}", "queue4"))
        .await
        .unwrap();
    let timing = leasehold::grantor::Timing::new(LONG).unwrap();
    let jobs = leasehold_postgres::connect(&server().url()).timing(timing).schema("queue4");
    let jobs = jobs.claims().await.unwrap();
    let me = jobs.worker("ann", LONG);
    for _ in 0..2 {
        for key in ["a", "b", "c"] {
            jobs.push(key, "").await.unwrap();
        }
        let [a, b, c] = me.next_batch(usize::MAX).await.unwrap().try_into().unwrap();
        a.finish().await.unwrap();
        b.bury("5 €").await.unwrap();
        c.retry_in(Duration::ZERO, "failed").await.unwrap();
        let c = me.next().await.unwrap();
        assert_eq!((c.key(), c.attempt(), c.last_error()), ("c", 2, Some("failed")));
        let [dead] = jobs.buried().await.unwrap().try_into().unwrap();
        assert_eq!(dead.last_error.as_deref(), Some("5 €"));
        jobs.remove("b").await.unwrap().unwrap();
        server().connect(LONG).schema("queue4").await.unwrap();
        c.finish().await.unwrap();
        assert_eq!(me.next().until_empty().timeout(DEADLINE).await.unwrap_err(), NextError::Empty);
    }
}

#[tokio::test]
async fn a_schema_4_client_gets_the_rerun_of_its_item() {
    let jobs = server().connect(LONG).name_space("old rerun").claims().await.unwrap();
    let client = server().client().await;
    let old = async |kind: &str| -> String {
        let call = "SELECT coalesce(of_item, answer) FROM leasehold.exchange_claims(
            'old rerun', 41, 1000000000, ARRAY[$1], ARRAY[md5('old rerun')], '{bob}', '{false}', '{0}', NULL)";
        client.query_one(call, &[&kind]).await.unwrap().get(0)
    };
    jobs.push("page", "first").await.unwrap();
    assert_eq!(old("ask").await, "first");
    jobs.push_with("page", "second", PushOptions::new().rerun()).await.unwrap();
    assert_eq!(old("finish").await, "ended");
    assert!(jobs.push("page", "third").await.is_err());
    assert_eq!(old("ask").await, "second");
}
