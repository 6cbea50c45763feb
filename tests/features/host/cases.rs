//! Cases that only one type has.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::sync::mpsc::channel;
use std::thread;
use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::pool::PoolError;
use leasehold::table::LeaseTable;
use leasehold::{KeyedLock, Leases, Pool};

use super::Observer;
use super::system::{self, HUGE_STACK, PATIENCE, until};
use crate::support::{own_process, process};

#[test]
fn a_closure_that_never_starts_closes_the_spans_of_a_scoped_subscriber() {
    own_process!();
    Observer::install();
    let pool = Pool::new(1, PATIENCE).unwrap();
    let _busy = pool.run(|_| thread::sleep(Duration::MAX));
    let cancelled = Observer::default();
    drop(cancelled.in_spans(|| pool.run(|_| ())));
    cancelled.until_both_spans_close();

    let discarded = Observer::default();
    discarded.in_spans(|| pool.run(|_| ())).detach().unwrap();
    pool.shutdown(Duration::ZERO).wait();
    discarded.until_both_spans_close();
}

#[test]
fn an_inherited_pool_shuts_down_at_once() {
    own_process!();
    let pool = Pool::new(1, PATIENCE).unwrap();
    system::until_idle();
    assert_eq!(system::fork(|| pool.shutdown(PATIENCE).wait()), 0);
}

#[test]
fn a_refused_worker_is_logged_once_the_log_gets_its_thread() {
    if !process::is_child() {
        let mut command = process::this_test();
        command.env("RUST_MIN_STACK", HUGE_STACK.to_string());
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stderr.take().unwrap()).read_line(&mut line).unwrap();
        _ = (child.kill(), child.wait());
        return assert!(line.contains("cannot start a `leasehold-job` thread"), "{line}");
    }
    let pool = Pool::new(2, PATIENCE).unwrap();
    system::until_idle();
    system::without_threads(|| {
        let (finish, finished) = channel::<()>();
        let runs = [pool.run(move |_| _ = finished.recv()), pool.run(|_| ())];
        until("the first closure", || pool.stats().running == 1);
        // The supervisor sleeps between its attempts.
        system::until_idle();
        drop(finish);
        // No closure is left for which the pool would retry.
        assert_eq!(runs.map(|run| run.wait()), [Ok(()), Ok(())]);
    });
    // The parent ends this when it has the line.
    thread::sleep(PATIENCE);
    system::exit_now(1);
}

#[test]
fn a_callers_sweep_beside_the_sweeper_returns_with_the_reports() {
    const LIMIT: Duration = Duration::from_secs(3600);
    let clock = ManualClock::new();
    let leases = Leases::<u64>::from(LeaseTable::builder().clock(clock.clone()).build().unwrap());
    let (send, reports) = channel();
    let lock = KeyedLock::<u64>::new().warn_after(LIMIT).clock_of(&leases);
    let lock = lock.on_report_with(move |report| _ = send.send(report.key));
    // The sweeper may take a tick before the caller does, so a few attempts may be late.
    let is_prompt = |key| {
        let _guard = lock.lock(key).wait();
        thread::sleep(Duration::from_millis(20));
        for _ in 0..2 {
            clock.advance(LIMIT);
            leases.sweep();
        }
        reports.try_iter().any(|reported| reported == key)
    };
    assert!((0..20).filter(|key| is_prompt(*key)).count() >= 18);
}

#[test]
fn a_closure_that_stops_waiting_for_the_shutdown_adds_no_thread() {
    let pool = Pool::new(1, PATIENCE).unwrap();
    let (queued, are_queued) = channel();
    let (started, has_started) = channel();
    let own = pool.clone();
    let first = pool.run(move |_| {
        are_queued.recv().unwrap();
        let mut reply = own.shutdown(PATIENCE);
        // Until another thread has taken this one's place.
        while has_started.try_recv().is_err() {
            assert_eq!(reply.wait_timeout(Duration::from_millis(1)), None);
        }
    });
    let (finish, finished) = channel::<()>();
    let second = pool.run(move |_| _ = (started.send(()), finished.recv()));
    let mut third = pool.run(|_| ());
    queued.send(()).unwrap();
    first.wait().unwrap();
    // The critical section that publishes the first result would have taken the third closure, or the next one would.
    thread::sleep(Duration::from_millis(50));
    assert_eq!(pool.stats().queued, 1, "{third:?} runs beside the second closure");
    drop(finish);
    third = third.timeout(PATIENCE);
    assert_eq!([second.wait(), third.wait()], [Ok::<_, PoolError>(()), Ok(())]);
}

#[tokio::test(start_paused = true)]
async fn the_shutdown_of_an_idle_pool_leaves_a_paused_clock_alone() {
    let leases = Leases::<u64>::on_tokio();
    for _ in 0..20 {
        let pool = Pool::builder(2, PATIENCE).clock_of(&leases).build().unwrap();
        pool.run(|_| ()).await.unwrap();
        let start = tokio::time::Instant::now();
        pool.shutdown(Duration::from_secs(30)).await;
        assert_eq!(start.elapsed(), Duration::ZERO);
    }
}
