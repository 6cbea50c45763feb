//! Calls for one key that are pending together, of which an earlier one meets a lock.

use std::time::Duration;

use leasehold_postgres::claims::{Claims, PushError, PushOptions};
use leasehold_postgres::connect;
use tokio::time::timeout;

use crate::session::Session;
use crate::support::{DEADLINE, client, server};

const RERUN: PushOptions = PushOptions::new().rerun();

/// Makes three inserts of the item `locked INSERT`, or deletes of `locked DELETE`, fail as they do behind a lock. A sequence
/// counts them, as it is not rolled back. The key `slow` takes a while, so that the calls behind it leave together.
const LOCKS: &str = "
    CREATE SEQUENCE tries;
    CREATE FUNCTION interfere() RETURNS trigger LANGUAGE plpgsql AS $$
    DECLARE
        written record := CASE TG_OP WHEN 'DELETE' THEN OLD ELSE NEW END;
    BEGIN
        IF written.key = 'slow' THEN
            PERFORM pg_sleep(0.05);
        ELSIF written.item = 'locked ' || TG_OP AND nextval('public.tries') <= 3 THEN
            RAISE lock_not_available;
        END IF;
        RETURN NULL;
    END $$;
    CREATE TRIGGER interfere AFTER INSERT OR DELETE ON leasehold.item FOR EACH ROW EXECUTE FUNCTION interfere();";

/// Returns a new queue, on which the first call leaves alone.
async fn queue(database: &str) -> Claims {
    let url = server().database(database, "").await;
    let jobs = connect(&url).migrate().claims().await.unwrap();
    client(&url).await.batch_execute(LOCKS).await.unwrap();
    jobs
}

/// Makes the next calls share a pipeline.
async fn gather(jobs: &Claims) {
    for _ in 0..8 {
        jobs.stats().await.unwrap();
    }
    drop(jobs.push("slow", ""));
}

async fn stored(jobs: &Claims) -> Option<String> {
    timeout(DEADLINE, jobs.remove("key")).await.unwrap().unwrap()
}

#[tokio::test]
async fn the_latest_rerun_wins_over_earlier_ones_that_meet_a_lock() {
    for (earlier, is_pipelined) in [(1, false), (1, true), (2, true), (5, false), (5, true)] {
        let jobs = queue(&format!("order_of_reruns_{earlier}_{is_pipelined}")).await;
        if is_pipelined {
            gather(&jobs).await;
        }
        let items = std::iter::repeat_n("locked INSERT", earlier).chain(["latest"]);
        let replies: Vec<_> = items.map(|item| jobs.push_with("key", item, RERUN)).collect();
        for reply in replies {
            timeout(DEADLINE, reply).await.unwrap().unwrap();
        }
        assert_eq!(stored(&jobs).await.as_deref(), Some("latest"), "{earlier} {is_pipelined}");
    }
}

#[tokio::test]
async fn a_removal_that_meets_a_lock_spares_a_later_rerun() {
    let jobs = queue("order_of_removal_and_rerun").await;
    jobs.push("key", "locked DELETE").await.unwrap();
    gather(&jobs).await;
    let removed = jobs.remove("key");
    let rerun = jobs.push_with("key", "latest", RERUN);
    assert_eq!(removed.await.unwrap().as_deref(), Some("locked DELETE"));
    rerun.await.unwrap();
    assert_eq!(stored(&jobs).await.as_deref(), Some("latest"));
}

#[tokio::test]
async fn a_push_that_meets_a_lock_does_not_outlive_a_later_removal() {
    let jobs = queue("order_of_push_and_removal").await;
    gather(&jobs).await;
    let pushed = jobs.push("key", "locked INSERT");
    let removed = jobs.remove("key");
    pushed.await.unwrap();
    assert_eq!(removed.await.unwrap().as_deref(), Some("locked INSERT"));
    assert_eq!(stored(&jobs).await, None);
}

#[tokio::test]
async fn a_key_that_stays_locked_fails_all_its_calls_and_delays_no_other_key() {
    let promise = Duration::from_secs(2);
    let jobs = server().connect(promise).name_space("order, locked").claims().await.unwrap();
    let mut client = server().client().await;
    let transaction = client.transaction().await.unwrap();
    jobs.push_in(&transaction, "key", "first", RERUN).await.unwrap();

    let options = [RERUN, RERUN, PushOptions::new(), RERUN];
    let replies = options.map(|options| jobs.push_with("key", "locked", options));
    jobs.push("other", "").await.unwrap();
    for reply in replies {
        assert!(matches!(timeout(DEADLINE, reply).await.unwrap(), Err(PushError::Unanswered)));
    }

    transaction.commit().await.unwrap();
    jobs.push_with("key", "latest", RERUN).await.unwrap();
    assert_eq!(stored(&jobs).await.as_deref(), Some("latest"));
}

#[tokio::test]
async fn a_removal_that_waits_for_a_lock_takes_the_rerun_that_the_lock_has_deferred() {
    const COMMIT_ONCE_AWAITED: &str = "
        DO $$ BEGIN
            WHILE NOT EXISTS (SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))) LOOP
                PERFORM pg_sleep(0.001);
            END LOOP;
        END $$;
        COMMIT";
    let url = server().database("order_of_rerun_and_removal", "").await;
    let jobs = connect(&url).migrate().claims().await.unwrap();
    let client = client(&url).await;
    jobs.push("key", "first").await.unwrap();
    client.batch_execute("BEGIN; SELECT FROM leasehold.item FOR UPDATE").await.unwrap();
    jobs.push_with("key", "latest", RERUN).await.unwrap();

    let removed = jobs.remove("key");
    timeout(DEADLINE, client.batch_execute(COMMIT_ONCE_AWAITED)).await.unwrap().unwrap();
    assert_eq!(removed.await.unwrap().as_deref(), Some("latest"));
    assert_eq!(stored(&jobs).await, None);
}

#[tokio::test]
async fn a_removal_takes_the_rerun_that_another_transaction_is_applying() {
    let url = server().database("order_of_settling_and_removal", "").await;
    let jobs = connect(&url).migrate().claims().await.unwrap();
    let holder = Session(client(&url).await);
    let settler = Session(client(&url).await);
    jobs.push("key", "first").await.unwrap();
    holder.run("BEGIN; SELECT FROM leasehold.item FOR UPDATE").await;
    jobs.push_with("key", "latest", RERUN).await.unwrap();
    settler.run("BEGIN; SELECT leasehold.settle(space) FROM leasehold.item").await;
    holder.run("COMMIT").await;

    let removed = settler.run_once_awaited("COMMIT", jobs.remove("key")).await;
    assert_eq!(removed.unwrap().as_deref(), Some("latest"));
    assert_eq!(stored(&jobs).await, None);
}
