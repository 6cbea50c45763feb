//! Slow links, on which every round trip counts, and slow logs.

use std::time::Duration;

use leasehold::grantor::Timing;
use leasehold::registry::Registry;
use leasehold_postgres::Connect;
use leasehold_postgres::claims::NextError;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::logged;
use crate::pooler::Pooler;
use crate::proxy::Proxy;
use crate::support::{DEADLINE, LONG, eventually, server, to};

const LATENCY: Duration = Duration::from_millis(50);

/// Awaits a call, and checks its round trips.
macro_rules! takes {
    ($proxy:ident, $count:expr, $call:expr) => {{
        let output = timeout(DEADLINE, $call).await.unwrap();
        assert_eq!($proxy.take_round_trips(), $count, "round trips of {}", stringify!($call));
        output
    }};
}

/// Returns a connection whose attempts take at most 80 round trips, and that renews nothing during a test.
fn distant(proxy: &Proxy, schema: &str) -> Connect {
    proxy.set_latency(LATENCY);
    let timing = Timing::new(LONG).unwrap().with_attempts(3, LATENCY * 80).unwrap();
    to(proxy.port, LONG).timing(timing).schema(schema)
}

#[tokio::test]
async fn every_call_of_a_queue_takes_one_round_trip() {
    let (pooler, admin) = (Pooler::start(server()), server().client().await);
    for (port, schema) in [(server().port(), "trips"), (pooler.port, "pooled_trips")] {
        let proxy = Proxy::to(port);
        let jobs = distant(&proxy, schema).claims().await.unwrap();
        // Opens the second connection.
        jobs.stats().await.unwrap();
        proxy.take_round_trips();
        let worker = jobs.worker("ann", LONG);
        let next = || worker.next().timeout(Duration::ZERO);
        // The first round prepares the statements.
        for _ in 0..2 {
            assert_eq!(takes!(proxy, 1, next()).unwrap_err(), NextError::TimedOut);
            takes!(proxy, 1, jobs.push("a", "")).unwrap();
            let job = takes!(proxy, 1, next()).unwrap();
            takes!(proxy, 1, job.retry_in(Duration::ZERO, "failed")).unwrap();
            // The fast path would miss a second attempt, and also a job with a rerun.
            let job = takes!(proxy, 1, next()).unwrap();
            admin.batch_execute(&format!("SELECT {schema}.rerun('', 'a', '')")).await.unwrap();
            takes!(proxy, 1, job.finish()).unwrap();
            let job = takes!(proxy, 1, next()).unwrap();
            takes!(proxy, 1, job.bury("bad")).unwrap();
            assert_eq!(takes!(proxy, 1, jobs.buried_page(None, 1)).unwrap().len(), 1);
            assert!(takes!(proxy, 1, jobs.unbury("a")).unwrap());
            let batch = takes!(proxy, 1, worker.next_batch(5).timeout(Duration::ZERO)).unwrap();
            takes!(proxy, 1, batch.into_iter().next().unwrap().finish()).unwrap();
            assert_eq!(takes!(proxy, 1, jobs.remove("a")).unwrap(), None);
            takes!(proxy, 1, jobs.stats()).unwrap();
            takes!(proxy, 1, jobs.metrics()).unwrap();
        }
    }
}

#[tokio::test]
async fn every_call_of_leases_takes_one_round_trip() {
    let proxy = Proxy::to(server().port());
    let leases = distant(&proxy, "lease_trips").await.unwrap();
    proxy.take_round_trips();
    let (ann, bob) = (leases.holder("ann", LONG), leases.holder("bob", LONG));
    let plain = takes!(proxy, 1, ann.acquire("a")).unwrap();
    takes!(proxy, 1, bob.acquire("a").if_free()).unwrap_err();
    let permit = takes!(proxy, 1, ann.permit("b", 2)).unwrap();
    takes!(proxy, 1, leases.owner("a")).unwrap();
    takes!(proxy, 1, leases.list("")).unwrap();
    drop(permit);
    // This follows the releases, which may or may not have left together.
    leases.owner("a").await.unwrap();
    proxy.take_round_trips();
    drop(plain);
    takes!(proxy, 1, leases.close()).unwrap();
}

#[tokio::test]
async fn a_reader_and_a_writer_take_one_round_trip() {
    let proxy = Proxy::to(server().port());
    let ann = distant(&proxy, "rw_trips").rw_leases().await.unwrap().holder("ann", LONG);
    proxy.take_round_trips();
    let _reader = takes!(proxy, 1, ann.shared("a")).unwrap();
    let _writer = takes!(proxy, 1, ann.exclusive("b")).unwrap();
}

/// Three round trips take longer than an attempt. The job would be gone, and its worker would not learn that.
#[tokio::test]
async fn a_finish_succeeds_on_a_slow_link_that_was_reset() {
    let proxy = Proxy::to(server().port());
    let jobs = to(proxy.port, Duration::from_secs(10)).schema("reset").claims().await.unwrap();
    jobs.push("a", "").await.unwrap();
    let job = jobs.worker("ann", LONG).next().await.unwrap();
    proxy.set_latency(Duration::from_millis(720));
    proxy.cut();
    job.finish().await.unwrap();
}

/// The fast path misses, and its two round trips together take longer than an attempt.
#[tokio::test]
async fn the_first_request_on_a_link_that_has_become_slow_keeps_the_connection() {
    let proxy = Proxy::to(server().port());
    let timing = Timing::new(Duration::from_secs(20)).unwrap();
    let jobs = to(proxy.port, timing.promise()).schema("first").claims().await.unwrap();
    let connections = proxy.accepted();
    proxy.set_latency(timing.attempt() * 55 / 100);
    proxy.take_round_trips();
    let worker = jobs.worker("ann", LONG);
    let next = worker.next().timeout(Duration::ZERO).await;
    assert_eq!((next.unwrap_err(), proxy.accepted()), (NextError::TimedOut, connections));
    assert!(proxy.take_round_trips() <= 2);
}

/// A reconnection makes several round trips, and any two of them take longer than an attempt.
#[tokio::test]
async fn a_link_that_has_become_slow_is_opened_again() {
    let (proxy, attempt) = (Proxy::to(server().port()), Duration::from_secs(1));
    let timing = Timing::new(LONG).unwrap().with_attempts(3, attempt).unwrap();
    let leases = to(proxy.port, LONG).timing(timing).schema("reopened").await.unwrap();
    proxy.set_latency(attempt * 55 / 100);
    proxy.cut();
    let lease = timeout(DEADLINE, leases.holder("ann", LONG).acquire("a")).await.unwrap();
    assert!(lease.unwrap().check().is_ok());
}

/// Behind a pooler, an observer polls a digest. Both that and a further listing become due during each round trip.
#[tokio::test]
async fn a_listing_beside_an_observer_keeps_a_slow_connection() {
    let pooler = Pooler::start(server());
    let (proxy, timing) = (Proxy::to(pooler.port), Timing::new(Duration::from_secs(20)).unwrap());
    let leases = to(proxy.port, timing.promise()).schema("observed").await.unwrap();
    let _observer = Registry::<String, String>::on(&leases, "services").await.unwrap();
    let connections = proxy.accepted();
    proxy.set_latency(timing.attempt() * 55 / 100);
    let mut listings = JoinSet::new();
    for _ in 0..6 {
        listings.spawn(leases.list("").into_future());
        sleep(timing.promise() / 20).await;
    }
    assert!(listings.join_all().await.iter().any(Result::is_ok));
    assert_eq!(proxy.accepted(), connections);
}

#[tokio::test]
async fn a_blocked_logger_does_not_stop_the_connection() {
    let jobs = server().connect(LONG).schema("logging").claims().await.unwrap();
    // The connection's thread buries this job, and logs its key.
    let lapsed = format!(
        "SELECT logging.push('', '{}', '');
        UPDATE logging.item SET attempts = 1, max_attempts = 1, claim = lpad('1', 32, '0')::uuid, holder = 'bob', token = 1",
        logged::STALLED
    );
    server().client().await.batch_execute(&lapsed).await.unwrap();
    jobs.push("other", "").await.unwrap();
    let stall = logged::STALL.lock().await;
    let job = timeout(DEADLINE / 9, jobs.worker("ann", LONG).next()).await.unwrap().unwrap();
    job.finish().await.unwrap();
    drop(stall);
    let is_logged =
        async || logged::lines().iter().any(|line| line.contains("buries job \"stalls"));
    eventually("the warning", is_logged).await;
}
