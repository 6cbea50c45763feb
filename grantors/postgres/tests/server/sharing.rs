//! Leases of several programs.

use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use leasehold::{AcquireError, Cause, Leases};
use tokio::task::JoinSet;

use crate::processes::{Process, report, role};
use crate::support::{LONG, Server, leases, renew, server, until};

#[test]
fn names_of_different_uses_and_schemas_do_not_meet() {
    let one = server().leases(LONG);
    let two = server().connect(LONG).name_space("two").wait().unwrap();
    let three = server().connect(LONG).schema("three").wait().unwrap();
    let four = server().connect(LONG).name_space("four").keys::<u64>().wait().unwrap();
    let held: Vec<_> = [&one, &two, &three]
        .map(|leases| leases.holder("ann", LONG).acquire("7").wait().unwrap())
        .into();
    let number = four.holder("ann", LONG).acquire(7).wait().unwrap();
    let other = server().connect(LONG).name_space("two").wait().unwrap();
    let refused = other.holder("bob", LONG).acquire("7").if_free().wait().unwrap_err();
    assert_eq!(refused, AcquireError::Held { by: Some("ann".into()) });
    assert_eq!(four.owner(7).wait().unwrap().as_deref(), Some("ann"));
    drop((held, number));
}

#[test]
fn a_release_and_a_revocation_arrive_before_the_next_look() {
    let (here, there) = (server().leases(LONG), server().leases(LONG));
    let lease = here.holder("ann", LONG).acquire("notified").wait().unwrap();
    let begun = Instant::now();
    scope(|scope| {
        let next = scope.spawn(|| there.holder("bob", LONG).acquire("notified").wait().unwrap());
        sleep(Duration::from_millis(300));
        lease.release().unwrap();
        let next = next.join().unwrap();
        drop(here.revoke("notified", Duration::ZERO));
        assert_eq!(next.ended().wait(), Cause::Revoked);
    });
    // Without notifications, it would look after a tenth of the promise, and renew after a quarter.
    assert!(begun.elapsed() < LONG / 20);
}

/// Returns whether a resource is free at once.
fn is_free(leases: &Leases, key: &str) -> bool {
    leases.holder("a stranger", LONG).acquire(key).if_free().wait().is_ok()
}

#[test]
fn a_program_that_ends_normally_leaves_nothing_held() {
    if let Some(port) = role() {
        let leases = leases(port.parse().unwrap(), LONG);
        let lease = leases.holder("a short program", LONG).reacquire("short").wait().unwrap();
        report("holds");
        drop(lease);
        return; // The program ends here.
    }
    let leases = server().leases(LONG);
    for _ in 0..5 {
        let test = "sharing::a_program_that_ends_normally_leaves_nothing_held";
        let begun = Instant::now();
        let process = Process::start(test, &server().port().to_string());
        assert_eq!(process.line(), "holds");
        process.join();
        // The exit may give up on a stalled server, but only after two seconds.
        let may_have_given_up = begun.elapsed() >= Duration::from_secs(2);
        assert!(may_have_given_up || leases.owner("short").wait().unwrap().is_none());
    }
}

#[test]
fn closing_waits_until_the_database_knows_of_all_releases() {
    let (here, there) = (server().leases(LONG), server().leases(LONG));
    let me = here.holder("ann", LONG);
    let keys: Vec<_> = (0..50).map(|number| format!("closed {number}")).collect();
    let held: Vec<_> = keys.iter().map(|key| me.acquire(&**key).wait().unwrap()).collect();
    assert!(!is_free(&there, &keys[0]));
    drop(held);
    here.close().wait().unwrap();
    assert!(keys.iter().all(|key| is_free(&there, key)));
}

#[tokio::test]
async fn thousands_of_leases_are_granted_and_renewed_together() {
    // Other tests need not hear the notifications.
    let server = Server::start();
    let leases = server.connect(LONG).await.unwrap();
    let (me, mut ends) = (leases.holder("ann", LONG), leases.ends());
    let mut tasks = JoinSet::new();
    for key in 0..2_500 {
        let me = me.clone();
        tasks.spawn(async move { me.acquire(format!("thousands {key}")).await.unwrap() });
    }
    let held = tasks.join_all().await;
    renew(&server.client().await, "thousands %").await;
    assert_eq!(ends.try_recv(), None);
    assert!(held.iter().all(|lease| lease.check().is_ok()));
}

#[tokio::test]
async fn rows_that_were_not_used_for_an_hour_are_deleted_and_tokens_go_on_rising() {
    let leases = server().connect(LONG).schema("swept").await.unwrap();
    let me = leases.holder("ann", LONG);
    let (kept, old) = (me.acquire("kept").await.unwrap(), me.acquire("old").await.unwrap());
    let last = old.token();
    drop(old);
    drop(me.acquire("old").await.unwrap()); // The release before has arrived.
    let client = server().client().await;
    let statements = "UPDATE swept.lease SET expires = expires - interval '2 hours' WHERE id IS NULL;
        INSERT INTO swept.waiter (id, key, space, expires) VALUES (lpad('1', 32, '0')::uuid, 'old', '', '-infinity');
        INSERT INTO swept.lease_request SELECT id, 'ann' FROM swept.waiter;
        INSERT INTO swept.lease_value SELECT key, space, token, 1, '' FROM swept.lease";
    until(&client, "SELECT FROM swept.lease WHERE id IS NULL").await;
    client.batch_execute(statements).await.unwrap();
    let more: bool = client.query_one("SELECT swept.sweep()", &[]).await.unwrap().get(0);
    let count = "SELECT (SELECT count(*) FROM swept.lease FULL JOIN swept.lease_value USING (key)),
        (SELECT count(*) FROM swept.waiter FULL JOIN swept.lease_request USING (id))";
    let row = client.query_one(count, &[]).await.unwrap();
    assert_eq!((more, row.get::<_, i64>(0), row.get::<_, i64>(1)), (false, 1, 0));
    assert!(me.acquire("old").await.unwrap().token() > last);
    assert!(kept.check().is_ok());
}

#[test]
fn a_request_that_crosses_a_release_does_not_wait_for_the_next_notification() {
    let (here, there) = (server().leases(LONG), server().leases(LONG));
    let (ann, bob) = (here.holder("ann", LONG), there.holder("bob", LONG));
    for round in 0..80 {
        let begun = Instant::now();
        let lease = ann.acquire("crossed").wait().unwrap();
        scope(|scope| {
            scope.spawn(|| bob.acquire("crossed").wait().unwrap().release().unwrap());
            sleep(Duration::from_micros(100 * (round % 40)));
            drop(lease);
        });
        assert!(begun.elapsed() < LONG / 20, "one look takes a tenth of the promise");
    }
}
