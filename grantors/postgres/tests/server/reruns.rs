//! A committed rerun has replaced its job, and calls have the same effect at every isolation level.

use crate::session::{HOLDER, ISOLATION_LEVELS, STRANGER, Session, WAITER};
use crate::support::until;

/// Returns the jobs in the order of their turns, and the pending reruns. It does not apply those.
const STATE: &str = "SELECT concat(
    (SELECT string_agg((key, item, priority, attempts, max_attempts, last_error, claim,
        CASE WHEN due <= now() THEN 'due' WHEN due < 'infinity' THEN 'later' END)::text, '' ORDER BY priority, due, key) FROM item),
    ' / ', (SELECT string_agg((key, item, priority, max_attempts)::text, '' ORDER BY key) FROM follow_up),
    ' / ', (SELECT (ready, claimed, delayed, buried) FROM queue_depths))";

/// Returns a random transaction, with `{level}` for its isolation level. Workers use READ COMMITTED, as the client does.
fn random_transaction(random: &mut fastrand::Rng, step: u32) -> String {
    let sender = random.u32(1..=step.min(4));
    let claim = format!("claim = (left(id({sender}), 22) || '0001000000')::uuid");
    match random.u8(..10) {
        // Each sender has at most one claim.
        0..=2 => {
            format!("SELECT take({sender}) > 0 WHERE NOT EXISTS (SELECT FROM item WHERE {claim})")
        }
        3 => {
            let kind = random
                .choice(["renew", "finish", "repeat", "return", "retry", "lose", "bury", "refund"]);
            format!("SELECT report('{}', {sender})", kind.unwrap())
        }
        4 => format!("UPDATE item SET due = now() WHERE {claim} RETURNING key"),
        _ => {
            let calls: Vec<_> =
                (0..random.u8(1..4)).map(|_| random_call(random, step, &claim)).collect();
            format!("BEGIN ISOLATION LEVEL {{level}}; SELECT {}; COMMIT", calls.join("; SELECT "))
        }
    }
}

/// Returns the rest of a random SELECT in a user's transaction.
fn random_call(random: &mut fastrand::Rng, step: u32, claim: &str) -> String {
    let key = random.u8(..5);
    let delay = random.choice(["0", "0", "-1 hour", "1 day"]).unwrap();
    let priority = random.u8(..4) / 3;
    let attempts = random.u8(1..3);
    let job = format!("'', '{key}', 'step {step}', '{delay}', {priority}, {attempts}");
    match random.u8(..12) {
        0..=1 => format!("try_push({job})"),
        2 => format!("push({job})"),
        3..=6 => format!("rerun({job})"),
        7 => format!("remove('', '{key}')"),
        8..=9 => format!("unbury('', '{key}')"),
        10 => {
            format!("key, finish(key, token) FROM item WHERE {claim} AND due > clock_timestamp()")
        }
        _ => "(ready, claimed, delayed, buried) FROM figures('')".into(),
    }
}

#[tokio::test]
async fn scripts_have_the_same_results_at_every_isolation_level() {
    let [session] = Session::open("levels").await;
    for seed in 0..12 {
        let mut random = fastrand::Rng::with_seed(seed);
        let script: Vec<_> = (1..=80).map(|step| random_transaction(&mut random, step)).collect();
        let mut expected = Vec::new();
        for level in ISOLATION_LEVELS {
            session
                .run("TRUNCATE item, follow_up, lapsed_claim, pending_refund, pending_removal")
                .await;
            for (step, transaction) in script.iter().enumerate() {
                let transaction = transaction.replace("{level}", level);
                let result = session.column(&transaction).await;
                let seen = (result, session.get(STATE).await);
                match expected.get(step) {
                    Some(expected) => {
                        assert_eq!(&seen, expected, "seed {seed}, step {step}: {transaction}");
                    }
                    None => expected.push(seen),
                }
            }
        }
    }
}

#[tokio::test]
async fn thousands_of_reruns_take_effect_when_they_commit() {
    let [session] = Session::open("postponing").await;
    for level in ISOLATION_LEVELS {
        session
            .run("TRUNCATE item; SELECT push('', n::text, 'old') FROM generate_series(1, 3000) n")
            .await;
        // These postpone 3,000 jobs, and add 2,000.
        let reruns = "SELECT rerun('', n::text, 'new', '1 day') FROM generate_series(1, 5000) n";
        session.run(&format!("BEGIN ISOLATION LEVEL {level}; {reruns}; COMMIT")).await;
        let depths = session.get("SELECT (ready, delayed) FROM queue_depths").await;
        assert_eq!(depths, "(0,5000)", "{level}");
        assert_eq!(session.get("SELECT count(*) FROM follow_up").await, "0", "{level}");
        assert_eq!(session.get(&format!("SELECT take({HOLDER}, 100)")).await, "", "{level}");
        assert_eq!(session.get("SELECT delayed FROM figures('')").await, "5000", "{level}");
    }
}

/// Reads `/proc`, as the server reports its memory only from PostgreSQL 14 on.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn serializable_reruns_that_wake_a_worker_need_little_memory() {
    let [session] = Session::open("rerunning_in_bulk").await;
    let pid = session.get("SELECT pg_backend_pid()").await;
    let kilobytes = || -> i64 {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let (_, rest) = status.split_once("RssAnon:").unwrap();
        rest.split_whitespace().next().unwrap().parse().unwrap()
    };
    session.run("INSERT INTO idle VALUES (id(1)::uuid, '', now() + '1 hour')").await;
    session.run("SET track_functions = 'pl'").await;
    session.run("BEGIN ISOLATION LEVEL SERIALIZABLE").await;
    let before = kilobytes();
    session.run("SELECT rerun('', n::text, '') FROM generate_series(1, 10000) n").await;
    let growth = kilobytes() - before;
    assert!(growth < 20_000, "{growth} kB");
    let wakes = session.get("SELECT pg_stat_get_xact_function_calls('wake'::regproc)").await;
    assert_eq!(wakes, "10000");
}

#[tokio::test]
async fn a_replaced_payload_does_not_run_while_a_second_rerun_is_open() {
    let [user, worker] = Session::open("rerunning_twice").await;
    for level in ISOLATION_LEVELS {
        user.run("TRUNCATE item, follow_up; SELECT push('', 'k', 'old')").await;
        let rerun = format!("BEGIN ISOLATION LEVEL {level}; SELECT rerun('', 'k', 'new', '1 day')");
        user.run(&format!("{rerun}; COMMIT; {rerun}")).await;
        assert_eq!(worker.get(&format!("SELECT take({HOLDER})")).await, "", "{level}");
        user.run("ROLLBACK").await;
        assert_eq!(worker.get("SELECT item FROM item").await, "new", "{level}");
    }
}

#[tokio::test]
async fn an_item_that_was_replaced_during_its_claim_does_not_run_while_its_follow_up_is_locked() {
    let [user, worker] = Session::open("rerunning_claimed_twice").await;
    let claimed = "SELECT string_agg(item, ' ') FROM item WHERE claim IS NOT NULL";
    for level in ISOLATION_LEVELS {
        for call in ["rerun('', 'k', 'third')", "unbury('', 'k')"] {
            // A returned item suits the fast path, and a failed one does not.
            for end in ["return", "retry"] {
                user.run("TRUNCATE item, follow_up, idle; SELECT push('', 'k', 'first')").await;
                worker
                    .run(&format!("SELECT take({HOLDER}); SELECT rerun('', 'k', 'second')"))
                    .await;
                user.run(&format!("BEGIN ISOLATION LEVEL {level}; SELECT {call}")).await;
                worker.run(&format!("SELECT report('{end}', {HOLDER})")).await;
                worker.run(&format!("SELECT push('', 'j', 'other'); SELECT take({WAITER})")).await;
                assert_eq!(worker.get(claimed).await, "other", "{level}, {call}, {end}");

                user.run("ROLLBACK").await;
                worker
                    .run(&format!("DELETE FROM item WHERE key = 'j'; SELECT take({HOLDER})"))
                    .await;
                assert_eq!(worker.get(claimed).await, "second", "{level}, {call}, {end}");
            }
        }
    }
}

#[tokio::test]
async fn no_replaced_item_runs_when_thousands_of_claims_end_at_once() {
    let [session] = Session::open("rerunning_thousands").await;
    let keys = "FROM generate_series(1, 2500) n";
    session
        .run(&format!("SELECT push('', n::text, 'old') {keys}; SELECT take({HOLDER}, 2500)"))
        .await;
    session.run(&format!("SELECT rerun('', n::text, 'new', '1 day') {keys}")).await;
    session.run("UPDATE item SET due = now()").await;
    assert_eq!(session.get(&format!("SELECT take({WAITER})")).await, "");
}

#[tokio::test]
async fn a_rerun_waits_for_an_open_push_and_leaves_nothing_to_the_workers() {
    let [pusher, user, watcher] = Session::open("rerunning_pushes").await;
    let waits = "SELECT FROM pg_stat_activity WHERE datname = 'rerunning_pushes'
        AND (wait_event_type = 'Lock' AND query_start < now() - interval '100 ms' OR state = 'idle' AND query ~ 'rerun\\(')";
    for level in ISOLATION_LEVELS {
        pusher.run("TRUNCATE item, follow_up").await;
        pusher.run("BEGIN; SELECT push('', n::text, 'old') FROM generate_series(1, 200) n").await;
        let reruns = format!(
            "BEGIN ISOLATION LEVEL {level}; SELECT rerun('', n::text, 'new') FROM generate_series(1, 200) n; COMMIT"
        );
        tokio::join!(user.run(&reruns), async {
            until(&watcher.0, waits).await;
            assert_eq!(watcher.get("SELECT count(*) FROM follow_up").await, "0", "{level}");
            pusher.run("ROLLBACK").await;
        });
        assert_eq!(
            user.get("SELECT count(*) FROM item WHERE item = 'new'").await,
            "200",
            "{level}"
        );
    }
}

#[tokio::test]
async fn a_rerun_does_not_wait_for_a_transaction_that_has_its_job_locked() {
    let [holder, user] = Session::open("rerunning_locked").await;
    for level in ISOLATION_LEVELS {
        for (call, has_lapsed) in [("finish", false), ("guard", false), ("guard", true)] {
            holder.run("TRUNCATE item, follow_up; SELECT push('', 'k', 'old')").await;
            let token = holder.get(&format!("SELECT take({HOLDER})")).await;
            holder.run(&format!("BEGIN; SELECT {call}('k', {token})")).await;
            if has_lapsed {
                user.run("UPDATE item SET due = now()").await;
            }
            // The call leaves the transaction's settings as they were.
            let rerun = format!(
                "BEGIN ISOLATION LEVEL {level}; SELECT rerun('', 'k', 'new'); SHOW lock_timeout; COMMIT"
            );
            assert_eq!(user.last(&rerun).await, "1min");
            assert_eq!(user.get("SELECT item FROM item").await, "old", "{level}, {call}");
            holder.run("COMMIT").await;
            holder.run(&format!("SELECT report('finish', {HOLDER})")).await;
            assert_eq!(user.get("SELECT item FROM item").await, "new", "{level}, {call}");
            assert_eq!(user.last(&rerun).await, "1min");
        }
    }
}

#[tokio::test]
async fn a_rerun_fails_rather_than_leave_a_job_that_has_changed_since_its_snapshot() {
    let [user, other] = Session::open("rerunning_late").await;
    for level in &ISOLATION_LEVELS[1..] {
        for before in ["", "SELECT push('', 'k', 'old')"] {
            other.run(&format!("TRUNCATE item, follow_up; {before}")).await;
            user.run(&format!("BEGIN ISOLATION LEVEL {level}; SELECT")).await;
            other.run("SELECT rerun('', 'k', 'newer')").await;
            let error = user.0.batch_execute("SELECT rerun('', 'k', 'newest')").await.unwrap_err();
            assert_eq!(error.code().unwrap().code(), "40001");
            user.run("ROLLBACK").await;
        }

        // A renewal is no such change.
        other.run(&format!("SELECT take({HOLDER})")).await;
        user.run(&format!("BEGIN ISOLATION LEVEL {level}; SELECT")).await;
        other.run(&format!("SELECT report('renew', {HOLDER})")).await;
        user.run("SELECT rerun('', 'k', 'newest'); COMMIT").await;
        assert_eq!(other.get("SELECT item FROM follow_up").await, "newest");
    }
}

/// The pushes cannot see the reruns, so they add the keys of jobs that have been finished meanwhile.
#[tokio::test]
async fn a_worker_waits_for_only_a_few_open_pushes() {
    let [worker, user, pusher] = Session::open("settling").await;
    let keys = "FROM generate_series(100, 299) n";
    worker
        .run(&format!("SELECT push('', n::text, 'old') {keys}; SELECT take({HOLDER}, 200)"))
        .await;
    worker.run(&format!("SELECT push('', 'k', 'old'), take({STRANGER})")).await;
    user.run(&format!(
        "BEGIN; SELECT rerun('', n::text, 'new') {keys}; SELECT rerun('', 'k', 'new')"
    ))
    .await;
    worker.run("DELETE FROM item WHERE key <> 'k'").await;
    pusher.run(&format!("BEGIN; SELECT push('', n::text, 'pushed') {keys}")).await;
    user.run("COMMIT").await;

    // `settle` reads each follow-up once, and `promote` once more before it waits.
    let reads = "SELECT pg_stat_get_xact_tuples_returned('follow_up_pkey'::regclass)";
    let before: u32 = worker.last(&format!("BEGIN; {reads}")).await.parse().unwrap();
    let retry = format!("SELECT report('retry', {STRANGER}); {reads}; COMMIT");
    let after: u32 = worker.last(&retry).await.parse().unwrap();
    assert!(after - before < 230, "{} reads", after - before);
    // A job behind those keys is replaced all the same.
    assert_eq!(worker.get("SELECT item FROM item").await, "new");

    pusher.run("ROLLBACK").await;
    worker.run(&format!("SELECT take({WAITER})")).await;
    assert_eq!(worker.get("SELECT count(*) FROM item WHERE item = 'new'").await, "201");
}

#[tokio::test]
async fn a_transaction_waits_for_only_the_first_locked_job_that_it_reruns() {
    let [holder, user] = Session::open("rerunning_many_locked").await;
    let keys = "FROM generate_series(1, 100) n";
    holder
        .run(&format!("SELECT push('', n::text, 'old') {keys}; SELECT take({HOLDER}, 100)"))
        .await;
    // Only an upsert gets as far as this trigger. A sequence also counts those that are rolled back.
    let count_upserts = "CREATE SEQUENCE upserts;
        CREATE FUNCTION count_upsert() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN PERFORM nextval(''upserts''); RETURN NEW; END';
        CREATE TRIGGER counted BEFORE INSERT ON item FOR EACH ROW EXECUTE FUNCTION count_upsert()";
    holder.run(count_upserts).await;
    holder.run("BEGIN; SELECT finish(key, token) FROM item").await;
    for transactions in ["1", "2"] {
        let reruns = format!("SELECT rerun('', n::text, 'new') {keys}");
        user.run(&format!("BEGIN ISOLATION LEVEL SERIALIZABLE; {reruns}; COMMIT")).await;
        assert_eq!(user.get("SELECT last_value FROM upserts").await, transactions);
    }
    holder.run("COMMIT").await;
    assert_eq!(user.get("SELECT ready FROM figures('')").await, "100");
}

#[tokio::test]
async fn a_rerun_wakes_a_worker_if_its_snapshot_shows_a_claim_that_has_ended() {
    let [worker, user] = Session::open("rerunning_ended").await;
    worker.run(&format!("SELECT push('', 'k', 'old'), take({HOLDER})")).await;
    user.run("SET track_functions = 'pl'").await;
    user.run("BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT").await;
    worker.run(&format!("SELECT report('bury', {HOLDER})")).await;
    let wakes = "SELECT rerun('', 'k', 'new'); SELECT pg_stat_get_xact_function_calls('wake'::regproc); COMMIT";
    assert_eq!(user.last(wakes).await, "1");
    worker.run(&format!("SELECT take({WAITER})")).await;
    assert_eq!(worker.get("SELECT (item, attempts) FROM item").await, "(new,1)");
}

/// A trigger makes each rerun take 0.1 s, as if there were millions.
#[tokio::test]
async fn the_migration_stops_applying_reruns_before_its_statement_times_out() {
    let [session] = Session::open("migrating_slowly").await;
    let defer = "INSERT INTO follow_up SELECT '', n, '', 0, now(), 1 FROM generate_series(1, 500) n;
        CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.1); RETURN NEW; END';
        CREATE TRIGGER slow BEFORE INSERT ON item FOR EACH ROW EXECUTE FUNCTION slow();
        SET statement_timeout = '10 s'";
    session.run(defer).await;
    session.run(&leasehold_postgres::sql("leasehold")).await;
    let jobs = "SELECT (SELECT count(*) FROM item) + (SELECT count(*) FROM follow_up)";
    assert_eq!(session.get(jobs).await, "500");
}
