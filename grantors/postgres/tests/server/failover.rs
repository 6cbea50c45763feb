//! Fencing tokens keep rising when the database moves to another server.

use std::collections::HashSet;

use futures_util::future::join_all;
use leasehold::Lease;
use leasehold_postgres::{GuardError, guard};

use crate::support::{LONG, Server, server, until};

async fn acquire(server: &Server, key: &str) -> Lease {
    server.connect(LONG).await.unwrap().holder("ann", LONG).acquire(key).await.unwrap()
}

#[tokio::test]
async fn a_promoted_standby_that_missed_a_grant_issues_a_larger_token_and_guards_one_holder() {
    let primary = Server::start();
    let replicated = acquire(&primary, "replicated").await;
    let standby = primary.standby();
    standby.control("stop");
    let former = acquire(&primary, "missed").await;
    primary.control("stop");
    standby.control("start");
    standby.control("promote");

    let next = acquire(&standby, "missed").await;
    assert!(next.token() > former.token(), "{next:?} after {former:?}");
    assert!(next.token().get() < 1 << 53);
    let mut client = standby.client().await;
    let transaction = client.transaction().await.unwrap();
    guard(&transaction, &replicated).await.unwrap();
    guard(&transaction, &next).await.unwrap();
    let stale = guard(&transaction, &former).await;
    assert!(matches!(stale, Err(GuardError::Over { .. })), "{stale:?}");
}

#[tokio::test]
async fn tokens_rise_after_logical_replication_which_does_not_copy_sequences() {
    let (old, new) = (Server::start(), Server::start());
    let (source, target) = (old.client().await, new.client().await);
    new.connect(LONG).await.unwrap();
    let swept = acquire(&old, "swept").await.token();
    let copied = acquire(&old, "copied").await.token();
    until(&source, "SELECT FROM leasehold.lease HAVING count(id) = 0").await;
    let publish = "SET synchronous_commit = on; DELETE FROM leasehold.lease WHERE key = 'swept';
        CREATE PUBLICATION moved FOR TABLE leasehold.lease";
    source.batch_execute(publish).await.unwrap();
    let subscribe =
        format!("CREATE SUBSCRIPTION moved CONNECTION '{}' PUBLICATION moved", old.url());
    target.batch_execute(&subscribe).await.unwrap();
    until(&target, "SELECT FROM leasehold.lease").await;

    assert!(acquire(&new, "swept").await.token() > swept);
    assert!(acquire(&new, "copied").await.token() > copied);
}

#[tokio::test]
async fn tokens_rise_past_rows_from_a_server_whose_clock_was_ahead() {
    let me = server().connect(LONG).schema("ahead").await.unwrap().holder("ann", LONG);
    let ahead = 1 << 52;
    let copy = format!(
        "INSERT INTO ahead.lease (key, space, token, expires) VALUES ('copied', '', {ahead}, now())"
    );
    server().client().await.batch_execute(&copy).await.unwrap();
    let copied = me.acquire("copied").await.unwrap().token();
    assert!(copied.get() > ahead);
    assert!(me.acquire("another").await.unwrap().token() > copied);
}

#[tokio::test]
async fn concurrent_sessions_draw_unique_rising_tokens_and_an_open_transaction_blocks_none() {
    server().connect(LONG).schema("drawn").await.unwrap();
    let open = server().client().await;
    open.batch_execute("BEGIN; SELECT drawn.next_token(NULL)").await.unwrap();
    let draw = |_| async {
        let client = server().client().await;
        client.batch_execute("SET lock_timeout = '60 s'").await.unwrap();
        let draw = "SELECT ARRAY(SELECT drawn.next_token(NULL) FROM generate_series(1, 10000))";
        client.query_one(draw, &[]).await.unwrap().get::<_, Vec<i64>>(0)
    };
    let drawn = join_all((0..4).map(draw)).await;
    assert!(drawn.iter().all(|tokens| tokens.is_sorted()));
    assert_eq!(drawn.iter().flatten().collect::<HashSet<_>>().len(), 40_000);
}
