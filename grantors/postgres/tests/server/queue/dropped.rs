//! Pushes whose replies are dropped: they arrive, or their loss is logged.

use leasehold_postgres::connect;

use super::program::{queue_of_program, run_program};
use crate::processes::role;
use crate::session::Session;
use crate::support::LONG;

#[tokio::test]
async fn a_backlog_of_pushes_outlasts_its_queue_and_main() {
    const PUSHES: usize = 600;
    if let Some(jobs) = queue_of_program() {
        return (0..PUSHES).for_each(|key| drop(jobs.push(key.to_string(), "")));
    }
    let [session] = Session::open("dropped_backlog").await;
    // Together they take longer than a promise. The first meets a lock before all the others, and again after them.
    let slow = "CREATE SEQUENCE tries;
        CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            IF NEW.key = '0' AND nextval('leasehold.tries') <= 2 THEN RAISE lock_not_available; END IF;
            PERFORM pg_sleep(0.02);
            RETURN NEW;
        END $$;
        CREATE TRIGGER slow BEFORE INSERT ON item FOR EACH ROW EXECUTE FUNCTION slow()";
    session.run(slow).await;
    let log =
        run_program("dropped::a_backlog_of_pushes_outlasts_its_queue_and_main", "dropped_backlog");

    // An overloaded machine can time out the pushes that are in flight.
    let stored = session.column("SELECT key FROM item").await;
    assert!(stored.len() >= PUSHES - 50, "{} arrived: {log}", stored.len());
    assert!(stored.contains(&"0".into()), "{log}");
    for key in (0..PUSHES).map(|key| key.to_string()) {
        assert!(stored.contains(&key) || log.contains(&format!("job {key:?}")), "{key}: {log}");
    }
}

#[tokio::test]
async fn an_exit_that_gives_up_says_how_many_pushes_are_left() {
    if let Some(url) = role() {
        let timing = leasehold::grantor::Timing::new(LONG).unwrap();
        let jobs = connect(&url).timing(timing).claims().await.unwrap();
        return (0..3).for_each(|_| drop(jobs.push("locked", "")));
    }
    let [session] = Session::open("dropped_locked").await;
    session.run("BEGIN; SELECT push('', 'locked', '')").await;
    let log = run_program(
        "dropped::an_exit_that_gives_up_says_how_many_pushes_are_left",
        "dropped_locked",
    );
    assert!(log.contains("exits with 3 unconfirmed"), "{log}");
}

#[tokio::test]
async fn only_a_failure_that_nobody_reads_is_logged() {
    if let Some(jobs) = queue_of_program() {
        drop(jobs.push("invalid", "\0"));
        drop(jobs.push("exists", ""));
        let unread = jobs.push("rejected late", "");
        jobs.push("rejected openly", "").await.unwrap_err();
        drop(unread);
        drop(jobs.push("buried", ""));
        return drop(jobs.push("rejected early", ""));
    }
    let [session] = Session::open("dropped_failures").await;
    let rows = "SELECT push('', 'buried', ''); UPDATE item SET due = 'infinity'; SELECT push('', 'exists', '');
        ALTER TABLE item ADD CHECK (key NOT LIKE 'rejected%')";
    session.run(rows).await;
    let log =
        run_program("dropped::only_a_failure_that_nobody_reads_is_logged", "dropped_failures");
    let mut keys: Vec<_> = log.lines().filter_map(|line| line.split('"').nth(3)).collect();
    keys.sort_unstable();
    assert_eq!(keys, ["buried", "invalid", "rejected early", "rejected late"], "{log}");
}
