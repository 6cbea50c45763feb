//! What must stay true of leases in a database.

use std::time::Duration;

use futures_util::future::{join, join_all, try_join_all};
use leasehold::AcquireError;
use leasehold::grantor::Timing;
use leasehold_postgres::tokio_postgres::Client;

use crate::proxy::Proxy;
use crate::support::{DEADLINE, LONG, Server, leases, renew, server, to, until};

const PROMISE: Duration = Duration::from_secs(4);

/// Asks for a resource as the leases of a process do.
async fn ask(client: &Client, key: &str, id: u32, promise: &str) -> (String, Option<i64>) {
    ask_after(client, "now()", key, id, promise).await
}

/// Does the same in a statement that calls another function first.
async fn ask_after(
    client: &Client,
    first: &str,
    key: &str,
    id: u32,
    promise: &str,
) -> (String, Option<i64>) {
    let statement = format!(
        "WITH first AS MATERIALIZED (SELECT {first}) SELECT a.answer, a.new_token FROM first, \
         leasehold.ask('', '{key}', lpad('{id}', 32, '0')::uuid, 'holder {id}', false, false, '{promise}') a"
    );
    let row = client.query_one(&statement, &[]).await.unwrap();
    (row.get(0), row.get(1))
}

/// Has holder 2 ask for a resource in a statement that begins before that of holder 1, and looks at the resource after it.
/// Returns the answers to both.
async fn ask_across(server: &Server, key: &str, promise: &str) -> [(String, Option<i64>); 2] {
    let (one, two, gate) = (server.client().await, server.client().await, server.client().await);
    gate.execute("SELECT pg_advisory_lock(64)", &[]).await.unwrap();
    let early = ask_after(&two, "pg_advisory_xact_lock(64)", key, 2, "1 hour");
    let late = async {
        let waiting =
            "SELECT FROM pg_locks WHERE locktype = 'advisory' AND objid = 64 AND NOT granted";
        until(&gate, waiting).await;
        let late = ask(&one, key, 1, promise).await;
        gate.execute("SELECT pg_advisory_unlock(64)", &[]).await.unwrap();
        late
    };
    let (early, late) = tokio::join!(early, late);
    [early, late]
}

#[tokio::test]
async fn inv_63_tokens_rise_also_when_two_grants_waited_for_the_same_row_and_over_a_restart_of_the_server()
 {
    let server = Server::start();
    drop(server.connect(PROMISE).await.unwrap());
    // The promise to the later one is over at once.
    let [(first, early), (second, late)] = ask_across(&server, "a", "0 s").await;
    assert_eq!((&*first, &*second), ("granted", "granted"));
    assert!(early > late, "{early:?} was granted after {late:?}");

    // The server loses what is not on the disk, and it does not hurry to write.
    let leases = server.connect(LONG).await.unwrap();
    let lease = leases.holder("ann", LONG).acquire("b").await.unwrap();
    server.control("restart");
    let client = server.client().await;
    assert_eq!(ask(&client, "b", 3, "1 s").await.0, "held", "the crash has lost a grant");
    let (_, next) = ask(&client, "c", 4, "1 s").await;
    assert!(next.unwrap() as u64 > lease.token().get());
}

#[tokio::test]
async fn inv_64_a_live_holder_is_never_overtaken_because_a_statement_saw_an_old_snapshot() {
    drop(server().connect(PROMISE).await.unwrap());
    // When the other one's statement begins, the promise to this holder is over. Then it gets a new one.
    assert_eq!(ask(&server().client().await, "snapshot", 1, "0 s").await.0, "granted");
    let [(taken, _), (renewed, _)] = ask_across(server(), "snapshot", "1 hour").await;
    assert_eq!((&*taken, &*renewed), ("held", "granted"));
}

#[tokio::test]
async fn a_release_does_not_miss_what_the_lost_connection_was_granted_and_has_not_committed() {
    drop(server().connect(PROMISE).await.unwrap());
    let (lost, next) = (server().client().await, server().client().await);
    let answer = async |client: &Client, kind: &str| -> String {
        let statement = format!(
            "SELECT answer FROM leasehold.exchange('', 65, 1000000000, 0, '{{{kind}}}', '{{uncommitted}}', \
             ARRAY[lpad('1', 32, '0')], '{{ann}}', NULL, NULL, NULL, NULL)"
        );
        client.query_one(&statement, &[]).await.unwrap().get(0)
    };
    lost.batch_execute("BEGIN").await.unwrap();
    assert_eq!(answer(&lost, "ask").await, "granted");
    assert_eq!(answer(&next, "release").await, "busy");
    lost.batch_execute("COMMIT").await.unwrap();
    assert_eq!(answer(&next, "release").await, "released");
    assert_eq!(ask(&next, "uncommitted", 2, "1 s").await.0, "granted");
}

#[tokio::test]
async fn inv_65_no_reply_is_reported_as_unknown_never_as_refused_or_granted() {
    let proxy = Proxy::to(server().port());
    let timing = Timing::new(LONG).unwrap().with_attempts(2, Duration::from_secs(1)).unwrap();
    let (here, there) =
        (to(proxy.port, LONG).timing(timing).wait().unwrap(), server().leases(LONG));
    let (ann, bob) = (here.holder("ann", LONG), there.holder("bob", LONG));
    let held = bob.acquire("held").wait().unwrap();
    proxy.silence(true);
    for key in ["free", "held"] {
        let unknown = ann.acquire(key).if_free().wait().unwrap_err();
        assert_eq!(unknown, AcquireError::Unreachable, "{key}");
    }
    // The database has granted it all the same. It is given back.
    let granted = "SELECT FROM leasehold.live_leases WHERE key = 'free' AND holder = 'ann'";
    until(&server().client().await, granted).await;
    proxy.silence(false);
    assert!(bob.acquire("free").timeout(DEADLINE).wait().is_ok());
    assert!(held.check().is_ok());
}

#[tokio::test]
async fn inv_66_batches_that_overlap_do_not_deadlock_and_a_lost_connection_costs_no_lease_that_has_margin()
 {
    let (proxy, admin) = (Proxy::to(server().port()), server().client().await);
    let (here, there) = (leases(proxy.port, LONG), server().leases(LONG));
    let (ann, mut ends) = (here.holder("ann", LONG), here.ends());
    let key = |number| format!("many {number} {}", if number < 40 { "held" } else { "free" });
    let held =
        try_join_all((0..40).map(|number| ann.acquire(key(number)).into_future())).await.unwrap();
    // Others ask for all of them, in other orders.
    let others = (0..4).map(async |worker| {
        let me = there.holder(format!("worker {worker}"), LONG);
        for number in (0..400).map(|step| step * (2 * worker + 1) % 60) {
            match me.acquire(key(number)).if_free().await {
                Ok(_) => assert!(number >= 40),
                Err(error) => assert!(matches!(error, AcquireError::Held { .. }), "{error}"),
            }
        }
    });
    let cuts = async {
        for _ in 0..12 {
            renew(&admin, "many % held").await;
            // The cut races with the next renewals.
            let notify = "SELECT pg_notify('leasehold', id::text) FROM leasehold.lease WHERE key LIKE 'many % held'";
            admin.batch_execute(notify).await.unwrap();
            proxy.cut();
        }
        renew(&admin, "many % held").await;
    };
    join(join_all(others), cuts).await;
    assert_eq!(ends.try_recv(), None);
    assert!(held.iter().all(|lease| lease.check().is_ok()));
}
