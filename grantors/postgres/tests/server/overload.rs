//! More requests than the server can serve. The tests pause it, and count what each statement carries.

use std::pin::Pin;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::join_all;
use leasehold::leadership::Election;
use leasehold::{Holder, Leases};
use leasehold_postgres::tokio_postgres::Client;
use tokio::time::timeout;

use crate::support::{DEADLINE, LONG, server, until};

/// Makes `exchange` log its requests. A statement with the key `slow` fails as if it had timed out.
const RECORD: &str = "
    CREATE TABLE log (number serial, kinds text[], keys text[]);
    CREATE SEQUENCE failed_renewals;
    ALTER FUNCTION exchange RENAME TO serve;
    CREATE FUNCTION exchange(
        text, bigint, bigint, bigint, text[], text[], text[], text[], boolean[], boolean[], bigint[], bigint[]
    ) RETURNS TABLE (number bigint, answer text, found_token bigint, held_by text, rest_us bigint)
    LANGUAGE plpgsql SET search_path FROM CURRENT AS $$ BEGIN
        INSERT INTO log (kinds, keys) VALUES ($5, $6);
        IF 'slow' = ANY ($6) THEN
            PERFORM nextval('failed_renewals') WHERE 'keep' = ANY ($5);
            RAISE query_canceled;
        END IF;
        RETURN QUERY SELECT * FROM serve($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12);
    END $$";

const IS_BLOCKED: &str = "SELECT FROM pg_locks WHERE relation = 'log'::regclass AND NOT granted";

/// A connection whose statements are logged.
struct Recorded {
    leases: Leases,
    me: Holder,
    election: Election<String>,
    client: Client,
}

impl Recorded {
    async fn open(schema: &str, promise: Duration) -> Self {
        let leases = server().connect(promise).schema(schema).await.unwrap();
        let election = Election::on(&leases, "hot").await.unwrap();
        let client = server().client().await;
        client.batch_execute(&format!("SET search_path = {schema}; {RECORD}")).await.unwrap();
        Self { me: leases.holder("ann", LONG), leases, election, client }
    }

    /// Clears the log, and runs `submit` while the driver waits for a lookup.
    async fn while_paused<T>(&self, submit: impl FnOnce() -> T) -> T {
        self.client.batch_execute("BEGIN; TRUNCATE log").await.unwrap();
        let _lookup = started(self.leases.owner("pause"));
        until(&self.client, IS_BLOCKED).await;
        let result = submit();
        self.client.batch_execute("COMMIT").await.unwrap();
        result
    }

    /// Returns the kinds of requests in each statement since the pause.
    async fn statements(&self) -> Vec<Vec<String>> {
        let query = "SELECT kinds FROM log WHERE keys <> '{pause}' ORDER BY number";
        self.client.query(query, &[]).await.unwrap().iter().map(|row| row.get(0)).collect()
    }
}

/// Polls a request once, which submits it.
fn started<F: Future>(request: F) -> Pin<Box<F>> {
    let mut request = Box::pin(request);
    assert!((&mut request).now_or_never().is_none());
    request
}

#[tokio::test]
async fn requests_of_any_kind_that_are_withdrawn_unsent_never_reach_the_server() {
    let recorded = Recorded::open("unsent", LONG).await;
    let Recorded { me, election, .. } = &recorded;
    let candidate = election.candidate("ann", LONG);
    let withdraw = || {
        for number in 0..1_000 {
            drop(started(me.acquire("hot")));
            drop(started(me.acquire(format!("key {}", number % 200))));
            drop(started(me.permit("hot", 2)));
            drop(started(candidate.campaign(String::new())));
        }
    };
    recorded.while_paused(withdraw).await;
    let _free = me.acquire("free").await.unwrap();
    assert_eq!(recorded.statements().await.concat().len(), 1);
}

#[tokio::test]
async fn readers_and_writers_that_are_withdrawn_unsent_never_reach_the_server() {
    let recorded = Recorded::open("unsent_rw", LONG).await;
    let leases = server().connect(LONG).schema("unsent_rw").rw_leases().await.unwrap();
    let me = leases.holder("ann", LONG);

    // The driver waits for the log, so it sends nothing until the commit.
    recorded.client.batch_execute("BEGIN; TRUNCATE log").await.unwrap();
    let pause = started(me.exclusive("pause"));
    until(&recorded.client, IS_BLOCKED).await;
    for _ in 0..1_000 {
        drop(started(me.shared("hot")));
        drop(started(me.exclusive("hot")));
    }
    recorded.client.batch_execute("COMMIT").await.unwrap();
    let _held = (pause.await.unwrap(), me.exclusive("free").await.unwrap());
    assert_eq!(recorded.statements().await.concat().len(), 2);
}

#[tokio::test]
async fn a_renewal_and_a_release_overtake_a_backlog_that_stays_in_order() {
    let recorded = Recorded::open("overtaken", LONG).await;
    let Recorded { leases, me, election, client } = &recorded;
    let lead = election.candidate("ann", LONG).campaign(String::new()).await.unwrap();
    let _hot = me.acquire("hot").await.unwrap();
    let lease = me.acquire("released").await.unwrap();
    let submit = || {
        let wait = |number: u32| started(leases.holder(number.to_string(), LONG).acquire("hot"));
        let waiters: Vec<_> = (1..=2_500).map(wait).collect();
        // A new value is sent in a renewal.
        lead.proclaim("renewed".into()).unwrap();
        drop(lease);
        waiters
    };
    let waiters = recorded.while_paused(submit).await;
    let in_order = "SELECT FROM lease_waiters WHERE position::text = waiter HAVING count(*) = 2500";
    until(client, in_order).await;
    let first = &recorded.statements().await[0];
    for kind in ["keep", "release", "ask"] {
        assert!(first.iter().any(|it| it == kind), "the first statement has no {kind}");
    }

    // These have arrived, so they are withdrawn at the server.
    drop(waiters);
    until(client, "SELECT FROM waiter HAVING count(*) = 0").await;
}

#[tokio::test]
async fn new_requests_overtake_a_backlog_of_releases_except_those_of_their_key() {
    let recorded = Recorded::open("releasing", LONG).await;
    let me = &recorded.me;
    let many = join_all((0..2_500).map(|number| me.acquire(format!("key {number}")))).await;
    let lease = me.acquire("last").await.unwrap();
    let permit = me.permit("last", 1).await.unwrap();
    let submit = || {
        drop((many, lease, permit));
        let lease = started(me.acquire("last").if_free());
        let permit = started(me.permit("last", 1).if_free());
        (lease, permit, started(me.acquire("free")))
    };
    let (lease, permit, free) = recorded.while_paused(submit).await;
    let _held = (lease.await.unwrap(), permit.await.unwrap(), free.await.unwrap());
    let first = &recorded.statements().await[0];
    assert_eq!(first.iter().filter(|kind| *kind != "release").collect::<Vec<_>>(), ["ask"]);
}

#[tokio::test]
async fn a_renewal_fails_only_once_beside_requests_that_time_out() {
    let recorded = Recorded::open("failing", Duration::from_secs(100)).await;
    let Recorded { me, election, client, .. } = &recorded;
    let lead = election.candidate("ann", LONG).campaign(String::new()).await.unwrap();
    let submit = || {
        lead.proclaim("renewed".into()).unwrap();
        Vec::from_iter((0..100).map(|_| started(me.acquire("slow"))))
    };
    let _slow = recorded.while_paused(submit).await;
    timeout(DEADLINE, lead.published()).await.unwrap().unwrap();
    let failures = client.query_one("SELECT nextval('failed_renewals') - 1", &[]).await.unwrap();
    assert_eq!(failures.get::<_, i64>(0), 1);
}

#[tokio::test]
async fn logins_back_off_if_every_connection_is_closed_at_its_first_request() {
    let leases = server().connect(LONG).schema("closing").await.unwrap();
    let client = server().client().await;
    let close = "CREATE SEQUENCE closing.logins;
        CREATE OR REPLACE FUNCTION closing.durable() RETURNS void LANGUAGE plpgsql
            AS $$ BEGIN PERFORM nextval('closing.logins'), pg_terminate_backend(pg_backend_pid()); END $$";
    client.batch_execute(close).await.unwrap();
    let begun = Instant::now();
    let _request = started(leases.holder("ann", LONG).acquire("a"));
    until(&client, "SELECT FROM closing.logins WHERE last_value >= 9").await;
    // The first reconnect is immediate, and seven pauses that double from 50 ms follow.
    assert!(begun.elapsed() >= Duration::from_millis(6_350), "{:?}", begun.elapsed());
}
