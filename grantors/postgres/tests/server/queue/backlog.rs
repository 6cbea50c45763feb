//! Large backlogs, which take the set-based SQL path and are claimed on both connections.

use std::ops::Range;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{join_all, try_join_all};
use leasehold::grantor::Timing;
use leasehold_postgres::claims::{Claim, NextBatch, NextError, Worker};
use leasehold_postgres::connect;
use leasehold_postgres::tokio_postgres::Client;
use tokio::time::timeout;

use crate::pooler::Pooler;
use crate::proxy::Proxy;
use crate::support::{DEADLINE, LONG, PASSWORD, server, to, until, url};

/// A queue of 300 items, whose worker has the first 100 and whose claim connection hangs in finishing the last of those.
struct Blocked {
    admin: Client,
    worker: Worker,
    first: Vec<Claim>,
}

impl Blocked {
    /// `name` is the schema, and a role that may have so many connections.
    async fn new(port: u16, name: &str, connections: u32) -> Self {
        let admin = server().client().await;
        admin.batch_execute(&format!(
            "CREATE ROLE {name} LOGIN PASSWORD '{PASSWORD}'; CREATE SCHEMA AUTHORIZATION {name}; SET search_path = {name}"
        )).await.unwrap();
        let url = url(port).replace("//postgres:", &format!("//{name}:"));
        let jobs = connect(&url).schema(name).timing(Timing::new(LONG).unwrap()).migrate();
        let worker = jobs.claims().await.unwrap().worker("ann", LONG);
        until(&admin, &format!("{SESSIONS} HAVING count(*) = 1")).await;
        let fill = format!(
            "ALTER ROLE {name} CONNECTION LIMIT {connections};
            SELECT push('', n::text, '', priority => (n = 0)::int) FROM generate_series(0, 299) n;
            CREATE FUNCTION gate() RETURNS trigger LANGUAGE plpgsql
                AS 'BEGIN PERFORM pg_advisory_xact_lock(TG_RELID::int, 0); RETURN NULL; END';
            CREATE TRIGGER gate AFTER DELETE ON item EXECUTE FUNCTION gate();
            SELECT pg_advisory_lock('item'::regclass::int, 0)"
        );
        admin.batch_execute(&fill).await.unwrap();
        let mut first = worker.next_batch(100).await.unwrap();
        drop(first.pop().unwrap().finish());
        until(&admin, &format!("{SESSIONS} AND wait_event = 'advisory'")).await;
        Self { admin, worker, first }
    }

    fn next(&self) -> NextBatch {
        self.worker.next_batch(100).timeout(DEADLINE)
    }

    /// Checks that a request waits for the claim connection, and unblocks that.
    async fn unblock(&self, mut next: NextBatch) -> Result<Vec<Claim>, NextError> {
        assert!(timeout(Duration::from_millis(200), &mut next).await.is_err());
        self.admin.batch_execute("SELECT pg_advisory_unlock_all()").await.unwrap();
        next.await
    }
}

const SESSIONS: &str = "SELECT FROM pg_stat_activity WHERE usename = current_schema";

#[track_caller]
fn assert_first_attempts(batch: &[Claim], keys: Range<u32>) {
    let found: Vec<_> =
        batch.iter().map(|job| (job.key().parse().unwrap(), job.attempt())).collect();
    assert_eq!(found, keys.map(|key| (key, 1)).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_second_connection_claims_while_the_first_is_busy_and_closes_afterwards() {
    let queue = Blocked::new(server().port(), "overflowing", 9).await;
    let (second, third) = (queue.next().await.unwrap(), queue.next().await.unwrap());
    assert_first_attempts(&second, 100..200);
    assert_first_attempts(&third, 200..300);
    let none = timeout(DEADLINE, queue.unblock(queue.next().timeout(Duration::ZERO))).await;
    assert_eq!(none.unwrap().unwrap_err(), NextError::TimedOut);
    until(&queue.admin, &format!("{SESSIONS} HAVING count(*) = 1")).await;
    try_join_all(second.into_iter().map(Claim::finish)).await.unwrap();
}

#[tokio::test]
async fn a_request_does_not_overtake_the_return_of_an_item() {
    let mut queue = Blocked::new(server().port(), "overtaking", 9).await;
    let _opens_the_second_connection = queue.next().await.unwrap();
    drop(queue.first.remove(0));
    assert_eq!(queue.unblock(queue.next()).await.unwrap()[0].key(), "0");
}

#[tokio::test]
async fn a_request_cancelled_on_the_second_connection_returns_its_items() {
    let queue = Blocked::new(server().port(), "cancelling", 9).await;
    let mut next = queue.next();
    assert!((&mut next).now_or_never().is_none());
    until(&queue.admin, "SELECT FROM item HAVING count(claim) = 200").await;
    drop(next);
    queue.admin.batch_execute("SELECT pg_advisory_unlock_all()").await.unwrap();
    until(&queue.admin, "SELECT FROM item HAVING count(claim) = 99").await;
    assert_first_attempts(&queue.next().await.unwrap(), 100..200);
}

#[tokio::test]
async fn one_connection_is_enough() {
    let queue = Blocked::new(server().port(), "limited_to_one", 1).await;
    assert_first_attempts(&queue.unblock(queue.next()).await.unwrap(), 100..200);
}

#[tokio::test]
async fn the_first_connection_restores_the_items_whose_response_the_second_has_lost() {
    let proxy = Proxy::to(server().port());
    let queue = Blocked::new(proxy.port, "restoring", 9).await;
    // Only the response with these items is long enough to be held back.
    queue
        .admin
        .batch_execute("UPDATE item SET item = repeat('x', 1000) WHERE claim IS NULL")
        .await
        .unwrap();
    proxy.stall_after(50_000);
    let mut next = queue.next();
    tokio::select! {
        biased;
        batch = &mut next => panic!("{batch:?}"),
        () = until(&queue.admin, "SELECT FROM item HAVING count(claim) = 200") => {}
    }
    proxy.cut();
    proxy.stall_after(usize::MAX);
    // Batches shrink after a failure.
    assert_first_attempts(&queue.unblock(next).await.unwrap()[..50], 100..150);
}

#[tokio::test]
async fn batch_workers_finish_each_item_once() {
    let pooler = Pooler::start(server());
    for port in [server().port(), pooler.port] {
        let jobs = to(port, LONG).schema("batches").claims().await.unwrap();
        let fill = "SELECT batches.push('', n::text, '', priority => n % 2) FROM generate_series(0, 2999) n";
        let admin = server().client().await;
        admin.batch_execute(fill).await.unwrap();
        let workers = (0..6).map(async |_| {
            let (me, mut finished) = (jobs.worker("ann", LONG), Vec::new());
            loop {
                let batch = match me.next_batch(100).until_empty().timeout(DEADLINE).await {
                    Err(NextError::Empty) => break,
                    batch => batch.unwrap(),
                };
                let ends = batch.into_iter().map(|job| {
                    let key: u32 = job.key().parse().unwrap();
                    if key.is_multiple_of(499) && job.attempt() == 1 {
                        return job.retry_in(Duration::ZERO, "once more");
                    }
                    finished.push((key, job.attempt()));
                    job.finish()
                });
                try_join_all(ends).await.unwrap();
            }
            assert_eq!(admin.execute("SELECT FROM batches.item", &[]).await.unwrap(), 0);
            finished
        });
        let mut finished = join_all(workers).await.concat();
        finished.sort_unstable();
        assert!(
            finished.into_iter().eq((0..3_000).map(|key| (key, 1 + u32::from(key % 499 == 0))))
        );
    }
}

#[tokio::test]
async fn the_fast_path_claims_what_the_general_path_claims_or_nothing() {
    server().connect(LONG).schema("paths").await.unwrap();
    let (client, mut rng, mut fast_runs) =
        (server().client().await, fastrand::Rng::with_seed(7), 0);
    // Returns the response and the resulting table, without the tokens and times, and rolls back.
    let run = async |call: String| -> [Option<String>; 2] {
        let response = format!(
            "SELECT string_agg((answer, number, time_us, id, attempt, bytes, of_key, of_item, error,
                new_token > coalesce(i.token, 1e15))::text, '' ORDER BY id)
            FROM paths.{call} LEFT JOIN paths.item i ON i.key = of_key"
        );
        let table = "SELECT string_agg((key, attempts, last_error, claim, holder, due > now())::text, '' ORDER BY key)
            FROM paths.item";
        client.batch_execute("BEGIN").await.unwrap();
        let response = client.query_one(&response, &[]).await.unwrap().get(0);
        let table = client.query_one(table, &[]).await.unwrap().get(0);
        client.batch_execute("ROLLBACK").await.unwrap();
        [response, table]
    };
    for case in 0..120 {
        let rows = (0..rng.u32(1..30)).map(|key| {
            let priority = if rng.u8(..12) == 0 { rng.i32(-1..3) } else { case % 2 };
            let (age, attempts) = (rng.i32(-20_000..100_000) * 1_000, u8::from(rng.u8(..12) == 0));
            // An unburied item from a server whose clock was ahead.
            let past = if rng.u8(..20) == 0 { format!("'old', 8e15 + {case}e6") } else { "NULL, NULL".into() };
            format!("('{key}', '', 'item', {priority}, now() - interval '{age} s', {attempts}, 5, {past})")
        });
        let fill = format!(
            "DELETE FROM paths.item;
            INSERT INTO paths.item (key, space, item, priority, due, attempts, max_attempts, last_error, token) VALUES {}",
            rows.collect::<Vec<_>>().join(", ")
        );
        client.batch_execute(&fill).await.unwrap();
        let sizes: Vec<_> = (0..rng.u8(1..4)).map(|_| rng.u8(1..4)).collect();
        let (asks, budget) =
            (format!("'', '{{a, b, c}}', ARRAY{sizes:?}, '{case:022}'"), rng.u8(..150));
        let fast = run(format!("take_backlog({asks}, '1 hour', {budget})")).await;
        if fast[0].is_some() {
            fast_runs += 1;
            assert_eq!(
                fast,
                run(format!("take_items({asks}, '1 hour', {budget})")).await,
                "case {case}"
            );
        }
    }
    assert!((20..100).contains(&fast_runs), "{fast_runs}");
}
