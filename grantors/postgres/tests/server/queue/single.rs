//! Single claims and finishes, which have statements of their own.

use std::time::Duration;

use leasehold_postgres::claims::{Claims, EndError};
use leasehold_postgres::tokio_postgres::Client;
use tokio::time::timeout;

use crate::pooler::Pooler;
use crate::support::{DEADLINE, LONG, server, to};

/// Opens a queue in a schema of its own. The table `changes` records how each item was claimed or finished.
async fn recorded(schema: &str) -> (Claims, Client) {
    let jobs = server().connect(LONG).schema(schema).claims().await.unwrap();
    let admin = server().client().await;
    let record = format!(
        "SET search_path = {schema};
        CREATE TABLE changes (n serial, is_fast bool, is_durable bool, is_locked bool);
        CREATE FUNCTION record() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            INSERT INTO {schema}.changes VALUES (
                DEFAULT, current_query() LIKE '--%', current_setting('synchronous_commit') = 'on',
                EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()));
            RETURN NULL;
        END $$;
        CREATE TRIGGER record AFTER UPDATE OR DELETE ON item FOR EACH ROW EXECUTE FUNCTION record()"
    );
    admin.batch_execute(&record).await.unwrap();
    (jobs, admin)
}

/// Returns one letter for each change: `f` for the fast path, `g` for the general one.
async fn paths(admin: &Client) -> String {
    let all = "SELECT string_agg(CASE WHEN is_fast THEN 'f' ELSE 'g' END, '' ORDER BY n), bool_and(is_durable AND is_locked)
        FROM changes";
    let row = admin.query_one(all, &[]).await.unwrap();
    assert!(row.get::<_, bool>(1), "a change was not durable, or not under its client's lock");
    row.get(0)
}

#[tokio::test]
async fn the_fast_path_is_durable_and_resumes_after_a_miss() {
    let (jobs, admin) = recorded("resuming").await;
    let fill = "SELECT push('', n::text, '') FROM generate_series(0, 34) n;
        UPDATE item SET attempts = 1 WHERE key = '1'";
    admin.batch_execute(fill).await.unwrap();
    admin.batch_execute("TRUNCATE changes").await.unwrap();
    let worker = jobs.worker("ann", LONG);
    for key in 0..35 {
        let job = worker.next().await.unwrap();
        assert_eq!((job.key(), job.attempt()), (&*key.to_string(), 1 + u32::from(key == 1)));
        job.finish().await.unwrap();
    }
    assert_eq!(paths(&admin).await, format!("ff{}ff", "gf".repeat(33)));
}

#[tokio::test]
async fn a_finish_waits_for_a_locked_row_and_fails_on_a_lapsed_claim() {
    let (jobs, admin) = recorded("missing").await;
    jobs.push("locked", "").await.unwrap();
    let job = jobs.worker("ann", LONG).next().await.unwrap();
    admin.batch_execute("BEGIN; SELECT FROM item FOR KEY SHARE").await.unwrap();
    let mut finished = job.finish();
    assert!(timeout(Duration::from_millis(100), &mut finished).await.is_err());
    // The connection is not blocked meanwhile.
    jobs.push("other", "").await.unwrap();
    let other = jobs.worker("ann", LONG).next().timeout(DEADLINE).await.unwrap();
    admin.batch_execute("COMMIT").await.unwrap();
    finished.await.unwrap();
    other.finish().await.unwrap();

    let jobs = server().connect(LONG).schema("missing").claims().await.unwrap();
    jobs.push("lapsed", "").await.unwrap();
    let job = jobs.worker("ann", LONG).next().await.unwrap();
    admin.batch_execute("UPDATE item SET due = now()").await.unwrap();
    assert!(matches!(job.finish().await, Err(EndError::Over { .. })));
    assert_eq!(jobs.stats().await.unwrap().ready, 1);
}

#[tokio::test]
async fn a_finish_promotes_the_rerun_of_its_item() {
    let (jobs, admin) = recorded("promoting").await;
    jobs.push("a", "first").await.unwrap();
    let job = jobs.worker("ann", LONG).next().await.unwrap();
    admin.batch_execute("SELECT rerun('', 'a', 'second')").await.unwrap();
    job.finish().await.unwrap();
    assert_eq!(admin.execute("SELECT FROM item WHERE item = 'second'", &[]).await.unwrap(), 1);
}

#[tokio::test]
async fn a_claim_wakes_the_next_idle_worker() {
    let (jobs, admin) = recorded("waking").await;
    jobs.push("a", "").await.unwrap();
    let spy = "CREATE TABLE woken (space text);
        CREATE OR REPLACE FUNCTION wake(of_space text) RETURNS void LANGUAGE sql AS 'INSERT INTO waking.woken VALUES ($1)'";
    admin.batch_execute(spy).await.unwrap();
    let _job = jobs.worker("ann", LONG).next().await.unwrap();
    assert_eq!(admin.execute("SELECT FROM woken", &[]).await.unwrap(), 1);
    assert_eq!(paths(&admin).await, "f");
}

/// Behind a pooler, the client calls only `exchange_items`.
#[tokio::test]
async fn the_fast_path_delivers_what_the_general_path_delivers() {
    let (_, admin) = recorded("comparing").await;
    let (pooler, mut rng) = (Pooler::start(server()), fastrand::Rng::with_seed(7));
    for case in 0..25 {
        let rows = (0..rng.u32(2..8)).map(|key| {
            let priority = if rng.u8(..6) == 0 { rng.i32(-1..3) } else { case % 2 };
            let (age, attempts) = (rng.i32(-20_000..100_000) * 1_000, u8::from(rng.u8(..8) == 0));
            let size = if rng.u8(..12) == 0 { 300_000 } else { 3 };
            let past = if rng.u8(..6) == 0 { format!("'old', 8e15 + {case}e6") } else { "NULL, NULL".into() };
            format!("('{key}', '', repeat('x', {size}), {priority}, now() - interval '{age} s', {attempts}, 5, {past})")
        });
        let fill = format!(
            "TRUNCATE item;
            INSERT INTO item (key, space, item, priority, due, attempts, max_attempts, last_error, token) VALUES {}",
            rows.collect::<Vec<_>>().join(", ")
        );
        let mut results = Vec::new();
        for port in [server().port(), pooler.port] {
            admin.batch_execute(&fill).await.unwrap();
            let tokens = "SELECT array_agg(coalesce(token, 0) ORDER BY key) FROM item";
            let tokens: Vec<i64> = admin.query_one(tokens, &[]).await.unwrap().get(0);
            let jobs = to(port, LONG).schema("comparing").claims().await.unwrap();
            let (worker, mut seen) = (jobs.worker("änn", LONG), Vec::new());
            while let Ok(job) = worker.next().timeout(Duration::ZERO).await {
                assert!(job.token().get() as i64 > tokens[job.key().parse::<usize>().unwrap()]);
                let row = "SELECT (holder, attempts, right(claim::text, 10), due > now() + '900 s', token = $1)::text
                    FROM item WHERE claim IS NOT NULL";
                let row: String =
                    admin.query_one(row, &[&(job.token().get() as i64)]).await.unwrap().get(0);
                seen.push(format!(
                    "{:?}",
                    (job.key(), job.item().len(), job.attempt(), job.last_error(), row)
                ));
                job.finish().await.unwrap();
            }
            results.push(seen);
        }
        assert_eq!(results[0], results[1], "case {case}");
    }
    let fast = paths(&admin).await.matches('f').count();
    assert!(fast > 100, "{fast}");
}
