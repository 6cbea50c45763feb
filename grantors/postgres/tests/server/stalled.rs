//! Waiters that are polled once and never again, as on a blocked executor. One after the other, they would take over 100 s.

use std::pin::Pin;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use crate::support::{LONG, eventually, server};

const STALLED: u64 = 200;
const TERM: Duration = Duration::from_millis(500);
const LIMIT: Duration = Duration::from_secs(40);

fn stall<F: Future>(request: F) -> Pin<Box<F>> {
    let mut request = Box::pin(request);
    assert!(request.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    request
}

/// The grantor has queued all stalled requests before the healthy one, which is of another process.
async fn acquire_behind(name: &str, term: Duration, limit: Option<Duration>) {
    let blocked = server().connect(LONG).name_space(name).await.unwrap();
    let healthy = server().connect(LONG).name_space(name).await.unwrap();
    let held = healthy.holder("ann", LONG).acquire("key").await.unwrap();
    let bob = blocked.holder("bob", term);
    let ask = || limit.into_iter().fold(bob.acquire("key"), |it, limit| it.timeout(limit));
    let mut stalled = Vec::from_iter((0..STALLED).map(|_| stall(ask())));
    // On a slow machine, some may time out before they are queued.
    let asked = Instant::now();
    let have_timed_out = || limit.is_some_and(|limit| asked.elapsed() > limit);
    let has_queued = async || blocked.stats().waits == STALLED || have_timed_out();
    eventually("the stalled requests are queued", has_queued).await;

    let next = stall(healthy.holder("cid", LONG).acquire("key"));
    if limit.is_some() {
        eventually("the stalled requests are withdrawn", async || blocked.stats().waiting == 0)
            .await;
    }
    drop(held);
    drop(timeout(LIMIT, next).await.expect("it has waited for each stalled request").unwrap());
    // A skipped request is served when it runs again, and one that has timed out is not.
    let last = stalled.pop().unwrap();
    assert_eq!(timeout(LIMIT, last).await.unwrap().is_ok(), limit.is_none());
}

#[tokio::test]
async fn the_stalled_waiters_of_a_process_are_skipped_together() {
    acquire_behind("stalled", TERM, None).await;
}

#[tokio::test]
async fn no_key_goes_to_a_stalled_waiter_after_its_timeout() {
    acquire_behind("stalled_timeouts", LONG, Some(2 * TERM)).await;
}

#[tokio::test]
async fn a_late_waiter_gets_the_key_that_it_was_granted_in_time() {
    let leases = server().connect(LONG).name_space("late_waiter").await.unwrap();
    let ann = leases.holder("ann", LONG);
    // On a slow machine, the grant may come after the timeout.
    for limit in (0..6).map(|doublings| TERM * (1 << doublings)) {
        let asked = Instant::now();
        let grants = leases.stats().grants;
        let late = stall(ann.acquire("key").timeout(limit));
        sleep(limit / 2).await;
        let is_in_time = leases.stats().grants > grants && asked.elapsed() < limit;
        sleep(limit).await;
        if is_in_time {
            return assert!(late.await.is_ok());
        }
    }
    panic!("no grant came in time");
}

#[tokio::test]
async fn the_stalled_workers_of_a_process_are_skipped_together() {
    // A request keeps its job for a fifth of the promise.
    let jobs = server().connect(5 * TERM).name_space("stalled_workers").claims().await.unwrap();
    let worker = jobs.worker("ann", LONG);
    let mut stalled = Vec::from_iter((0..STALLED).map(|_| stall(worker.next())));
    let next = stall(worker.next());
    jobs.push("first", "").await.unwrap();
    let claim =
        timeout(LIMIT, next).await.expect("it has waited for each stalled request").unwrap();
    assert_eq!(claim.attempt(), 1);

    jobs.push("second", "").await.unwrap();
    let last = stalled.pop().unwrap();
    assert_eq!(timeout(LIMIT, last).await.unwrap().unwrap().key(), "second");
}

#[tokio::test]
async fn no_job_goes_to_a_stalled_worker_after_its_timeout() {
    let jobs = server().connect(LONG).name_space("stalled_worker_timeouts").claims().await.unwrap();
    let worker = jobs.worker("ann", LONG);
    let _stalled = Vec::from_iter((0..STALLED).map(|_| stall(worker.next().timeout(TERM))));
    // A request gets one response even after its timeout. This one follows theirs.
    assert!(worker.next().timeout(Duration::ZERO).await.is_err());
    sleep(TERM).await;
    let next = stall(worker.next());
    jobs.push("first", "").await.unwrap();
    let claim = timeout(LIMIT, next).await.expect("a stalled request has got the job");
    assert_eq!(claim.unwrap().attempt(), 1);
}

#[tokio::test]
async fn a_late_worker_gets_the_job_that_it_was_offered_in_time() {
    let jobs = server().connect(LONG).name_space("late_worker").claims().await.unwrap();
    let worker = jobs.worker("ann", LONG);
    jobs.push("first", "").await.unwrap();
    let late = stall(worker.next().timeout(TERM));
    let _next = stall(worker.next());
    sleep(3 * TERM).await;
    assert_eq!(late.await.unwrap().key(), "first");
}
