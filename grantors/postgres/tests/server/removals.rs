//! `remove` and `unbury` of a periodic job or one with a deferred rerun, while other transactions have its rows locked.

use crate::session::{HOLDER, ISOLATION_LEVELS, Session, WAITER};

/// Counts the rows that can still run.
const LEFT: &str = "SELECT (SELECT count(*) FROM item) + (SELECT count(*) FROM follow_up)";

/// Leaves the claimed job `first`, with the deferred rerun `second`. Returns the token.
async fn defer(session: &Session) -> String {
    session.run("TRUNCATE item, follow_up; SELECT push('', 'k', 'first')").await;
    session.get(&format!("SELECT take({HOLDER}); SELECT rerun('', 'k', 'second')")).await
}

/// Removes the job in a transaction, which it repeats after a serialization failure.
async fn remove(session: &Session, level: &str) -> String {
    loop {
        session.run(&format!("BEGIN ISOLATION LEVEL {level}")).await;
        let removed = session.0.query_one("SELECT coalesce(remove('', 'k'), 'nothing')", &[]).await;
        session.run("COMMIT").await;
        match removed {
            Ok(row) => return row.get(0),
            Err(error) => {
                assert_ne!(level, "READ COMMITTED", "{error:?}");
                assert_eq!(error.code().unwrap().code(), "40001", "{error:?}");
            }
        }
    }
}

#[tokio::test]
async fn remove_takes_a_rerun_whose_follow_up_is_locked() {
    let [user, other] = Session::open("removing_locked_reruns").await;
    for level in ISOLATION_LEVELS {
        for end_of_claim in ["UPDATE item SET due = now()", "DELETE FROM item"] {
            for (call, end, latest) in [
                ("FROM follow_up FOR UPDATE", "COMMIT", "second"),
                ("figures('')", "COMMIT", "second"),
                ("figures('')", "ROLLBACK", "second"),
                ("rerun('', 'k', 'third')", "COMMIT", "third"),
                ("rerun('', 'k', 'third')", "ROLLBACK", "second"),
                ("remove('', 'k')", "COMMIT", "nothing"),
                ("remove('', 'k')", "ROLLBACK", "second"),
            ] {
                defer(&other).await;
                other.run(end_of_claim).await;
                other.run(&format!("BEGIN; SELECT {call}")).await;
                let removed = other.run_once_awaited(end, remove(&user, level)).await;
                let case = format!("{level}, {end_of_claim}, {call}, {end}");
                assert_eq!((&*removed, &*user.get(LEFT).await), (latest, "0"), "{case}");
            }
        }
    }
}

#[tokio::test]
async fn remove_waits_for_a_job_without_locking_its_follow_up() {
    let [user, worker] = Session::open("removing_guarded").await;
    for level in ISOLATION_LEVELS {
        for (script, latest) in [
            ("COMMIT", "second"),
            ("DELETE FROM item; COMMIT", "second"),
            ("SELECT rerun('', 'k', 'third'); COMMIT", "third"),
            ("DELETE FROM item; SELECT rerun('', 'k', 'third'); COMMIT", "third"),
        ] {
            let token = defer(&worker).await;
            // The claim lapses while its worker's transaction is open.
            worker.run(&format!("BEGIN; SELECT guard('k', {token})")).await;
            user.run("UPDATE item SET due = now()").await;
            let removed = worker.run_once_awaited(script, remove(&user, level)).await;
            assert_eq!((&*removed, &*user.get(LEFT).await), (latest, "0"), "{level}, {script}");
        }
    }
}

#[tokio::test]
async fn remove_waits_for_a_follow_up_without_locking_its_job() {
    let [user, other] = Session::open("removing_twice").await;
    for level in ISOLATION_LEVELS {
        defer(&other).await;
        other.run("BEGIN; SELECT rerun('', 'k', 'third')").await;
        user.run("UPDATE item SET due = now()").await;
        let script = "SELECT remove('', 'k'); COMMIT";
        let removed = other.run_once_awaited(script, remove(&user, level)).await;
        assert_eq!((&*removed, &*user.get(LEFT).await), ("nothing", "0"), "{level}");
    }
}

/// Runs the rerun that `defer` has left, and asks for a repeat. Checks that none follows.
async fn runs_once(worker: &Session, case: &str) {
    worker.run(&format!("SELECT take({WAITER})")).await;
    let claimed = worker.get("SELECT item FROM item WHERE claim IS NOT NULL").await;
    assert_eq!(claimed, "second", "{case}");
    worker.run(&format!("SELECT report('repeat', {WAITER})")).await;
    assert_eq!(worker.get(LEFT).await, "0", "{case}");
}

#[tokio::test]
async fn an_open_removal_stops_a_rerun_whose_turn_comes_meanwhile() {
    let [user, worker] = Session::open("removing_claimed").await;
    for level in ISOLATION_LEVELS {
        defer(&worker).await;
        user.run(&format!("BEGIN ISOLATION LEVEL {level}; SELECT remove('', 'k')")).await;
        // The worker does not wait for the transaction.
        for kind in ["renew", "repeat"] {
            let answer = worker.get(&format!("SELECT report('{kind}', {HOLDER})")).await;
            assert_eq!(answer, "applied", "{level}");
        }
        user.run("COMMIT").await;
        runs_once(&worker, level).await;
    }
}

#[tokio::test]
async fn remove_takes_a_rerun_that_is_being_promoted() {
    let [user, worker] = Session::open("removing_promoted").await;
    for level in ISOLATION_LEVELS {
        defer(&worker).await;
        worker.run(&format!("BEGIN; SELECT report('repeat', {HOLDER})")).await;
        let removed = worker.run_once_awaited("COMMIT", remove(&user, level)).await;
        assert_eq!((&*removed, &*user.get(LEFT).await), ("second", "0"), "{level}");
    }
}

#[tokio::test]
async fn a_removal_holds_if_a_second_rerun_is_rolled_back() {
    let [user, worker] = Session::open("removing_rolled_back").await;
    for level in ISOLATION_LEVELS {
        defer(&worker).await;
        worker.run("BEGIN; SELECT rerun('', 'k', 'third')").await;
        let removed = worker.run_once_awaited("ROLLBACK", remove(&user, level)).await;
        assert_eq!(removed, "nothing", "{level}");
        worker.run(&format!("SELECT report('repeat', {HOLDER})")).await;
        runs_once(&worker, level).await;
    }
}

#[tokio::test]
async fn a_removal_applies_to_a_rerun_that_it_has_waited_for() {
    let [user, worker] = Session::open("removing_awaited").await;
    for level in ISOLATION_LEVELS {
        worker.run(&format!("SELECT push('', 'k', 'first'), take({HOLDER})")).await;
        worker.run("BEGIN; SELECT rerun('', 'k', 'second')").await;
        let removed = worker.run_once_awaited("COMMIT", remove(&user, level)).await;
        assert_eq!(removed, "nothing", "{level}");
        worker.run(&format!("SELECT report('repeat', {HOLDER})")).await;
        runs_once(&worker, level).await;
    }
}

#[tokio::test]
async fn a_snapshot_from_before_a_removal_cannot_promote_its_rerun() {
    let [user, worker, reader] = Session::open("removing_unseen").await;
    defer(&worker).await;
    user.run("BEGIN; SELECT remove('', 'k')").await;
    worker.run(&format!("SELECT report('repeat', {HOLDER})")).await;
    reader.run("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT").await;
    user.run("COMMIT").await;
    let error = reader.0.batch_execute("SELECT figures('')").await.unwrap_err();
    assert_eq!(error.code().unwrap().code(), "40001");
    runs_once(&worker, "").await;
}

#[tokio::test]
async fn a_periodic_job_that_is_put_off_beside_an_open_removal_does_not_run_again() {
    let [user, worker] = Session::open("removing_put_off").await;
    for kind in ["postpone", "retry", "lose", "return"] {
        worker.run(&format!("SELECT push('', 'k', ''), take({HOLDER})")).await;
        worker.run(&format!("SELECT report('repeat', {HOLDER}); SELECT take({HOLDER})")).await;
        user.run("BEGIN; SELECT remove('', 'k')").await;
        let old_place = if kind == "postpone" { "1" } else { "NULL" };
        let end = format!("report('{kind}', {HOLDER}, old_place => {old_place}, error => 'down')");
        worker.run(&format!("SELECT {end}")).await;
        user.run("COMMIT").await;
        assert_eq!(worker.get(&format!("SELECT take({WAITER})")).await, "", "{kind}");
        assert_eq!(worker.get(LEFT).await, "0", "{kind}");
    }
}

#[tokio::test]
async fn a_job_stays_periodic_after_a_crash_whose_error_names_the_worker() {
    let [session] = Session::open("removing_crashed").await;
    session.run(&format!("SELECT push('', 'k', ''), take({HOLDER})")).await;
    session.run(&format!("SELECT report('repeat', {HOLDER}); SELECT take({HOLDER})")).await;
    session.run(&format!("UPDATE item SET due = now(); SELECT take({WAITER})")).await;
    let error = session.get("SELECT last_error FROM item").await;
    assert_eq!(error, "no message from bob for too long");
    session.run("SELECT remove('', 'k')").await;
    session.run(&format!("SELECT report('retry', {WAITER}, error => 'down')")).await;
    assert_eq!(session.get(LEFT).await, "0");
}

#[tokio::test]
async fn unbury_finds_no_dead_letter_that_a_locked_follow_up_replaces() {
    let [user, other] = Session::open("unburying_replaced").await;
    for level in ISOLATION_LEVELS {
        defer(&user).await;
        other.run("BEGIN; SELECT rerun('', 'k', 'third')").await;
        assert_eq!(user.get(&format!("SELECT report('bury', {HOLDER})")).await, "buried");
        let unbury = format!("BEGIN ISOLATION LEVEL {level}; SELECT unbury('', 'k'); COMMIT");
        assert_eq!(user.get(&unbury).await, "f", "{level}");
        other.run("ROLLBACK").await;
    }
}

#[tokio::test]
async fn remove_returns_if_a_trigger_keeps_or_replaces_the_job() {
    let [user] = Session::open("removing_with_triggers").await;
    user.run("SET statement_timeout = '60 s'").await;
    for (when, action, kept) in
        [("BEFORE", "", "first"), ("AFTER", "PERFORM push('', 'k', 'next');", "next")]
    {
        defer(&user).await;
        user.run(&format!(
            "UPDATE item SET due = now();
            CREATE FUNCTION interfere() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {action} RETURN NULL; END $$;
            CREATE TRIGGER interfere {when} DELETE ON item FOR EACH ROW EXECUTE FUNCTION interfere()"
        ))
        .await;
        assert_eq!(user.get("SELECT remove('', 'k')").await, "second", "{when}");
        assert_eq!(user.get("SELECT item FROM item").await, kept, "{when}");
        user.run("DROP FUNCTION interfere CASCADE").await;
    }
}

#[tokio::test]
async fn remove_fails_if_a_policy_lets_it_read_the_job_but_not_lock_it() {
    let [user] = Session::open("removing_with_policies").await;
    user.run(
        "SELECT push('', 'k', 'first'); CREATE ROLE remover;
        GRANT USAGE ON SCHEMA leasehold TO remover; GRANT ALL ON item, follow_up TO remover;
        ALTER TABLE item ENABLE ROW LEVEL SECURITY; CREATE POLICY reads ON item FOR SELECT USING (true);
        SET ROLE remover; SET statement_timeout = '60 s'",
    )
    .await;
    let error = user.0.batch_execute("SELECT remove('', 'k')").await.unwrap_err();
    assert_eq!(error.as_db_error().unwrap().message(), "cannot lock job 'k' of queue ''");
}
