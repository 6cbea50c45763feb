//! Cases that only one type has.

use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use leasehold::clock::ManualClock;
use leasehold::pool::PoolError;
use leasehold::table::LeaseTable;
use leasehold::{KeyedLock, Leases, Pool, Sessions};
use tracing::{Event, Span, Subscriber, info, info_span};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

use super::Observer;
use super::rows::{EXPIRED, SHORT, with_own_sweeper};
use super::system::{self, HUGE_STACK, PATIENCE, until};
use crate::support::{own_process, process};

#[test]
fn a_closure_that_never_starts_closes_the_spans_of_a_scoped_subscriber() {
    own_process!();
    Observer::default().install();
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

/// While any thread has a scoped subscriber, `tracing` hides the global one from its own layers.
#[test]
fn a_global_layer_finds_the_current_span_during_closures_and_reports() {
    struct CurrentSpan(Sender<Option<&'static str>>);
    impl<S: Subscriber> Layer<S> for CurrentSpan {
        fn on_event(&self, _: &Event<'_>, _: Context<'_, S>) {
            let _ = self.0.send(Span::current().metadata().map(|span| span.name()));
        }
    }
    own_process!();
    let (send, spans) = channel();
    let subscriber = tracing_subscriber::registry().with(CurrentSpan(send));
    tracing::subscriber::set_global_default(subscriber).unwrap();
    let _request = info_span!("request").entered();

    let pool = Pool::new(1, PATIENCE).unwrap();
    pool.run(|_| info!("in a closure")).wait().unwrap();

    let clock = ManualClock::new();
    let leases = beside_the_sweeper(&clock);
    let lock = KeyedLock::<u64>::new().warn_after(PATIENCE).clock_of(&leases);
    let _guard = lock.lock(7).wait();
    for _ in 0..2 {
        system::until_idle();
        clock.advance(PATIENCE);
        leases.sweep();
    }
    assert_eq!([(); 2].map(|()| spans.recv_timeout(PATIENCE).unwrap()), [Some("request"); 2]);
}

#[test]
fn tracing_adds_no_buffer_to_a_lock() {
    own_process!();
    let before = system::status("RssAnon");
    let locks = Vec::from_iter((0..500).map(|_| KeyedLock::<u64>::new()));
    locks.iter().for_each(|lock| drop(lock.lock(1).wait()));
    let kib_each = (system::status("RssAnon") - before) / 500;
    assert!(kib_each < 64, "{kib_each} KiB");
}

#[test]
fn an_inherited_pool_blocks_no_call_even_if_it_was_in_use() {
    own_process!();
    let pool = Pool::new(1, PATIENCE).unwrap();
    let mut unfinished = Some(pool.run(|_| thread::sleep(Duration::MAX)));
    let busy = pool.clone();
    // It has the pool's lock at many of the forks.
    thread::spawn(move || while busy.stats().hung == 0 {});
    for _ in 0..20 {
        let status = system::fork(|| {
            assert_eq!(unfinished.take().unwrap().wait(), Err(PoolError::Interrupted));
            assert_eq!(pool.run(|_| ()).wait(), Err(PoolError::Closed));
            assert_eq!(pool.stats(), Default::default());
            pool.shutdown(PATIENCE).wait();
        });
        assert_eq!(status, 0);
    }
}

/// Runs `test` in a process of its own, where [`system::without_threads`] works.
fn with_huge_stacks(test: fn()) {
    if process::is_child() {
        return test();
    }
    let output = process::this_test().env("RUST_MIN_STACK", HUGE_STACK.to_string()).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn a_refused_worker_is_logged_once_the_log_gets_its_thread() {
    with_huge_stacks(|| {
        let observer = Observer::default().install();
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
        let line =
            "leasehold::patterns::threads::supervisor: cannot start a `leasehold-job` thread";
        until("the line", || observer.has(line));
    });
}

/// Lets the sweeper find an expiry while the system refuses the log's thread. That lasts until `then` returns.
fn expire_without_threads<R>(leases: Leases<u64>, then: impl FnOnce(Leases<u64>) -> R) -> R {
    drop(leases.holder("bob", PATIENCE).acquire(2).wait().unwrap());
    system::until_idle();
    system::without_threads(|| {
        let stuck = leases.holder("ann", SHORT).acquire(1).wait().unwrap();
        until("the expiry", || leases.stats().expirations == 1);
        system::until_idle();
        // This logs inline, so it does not start the thread.
        drop(stuck);
        then(leases)
    })
}

#[test]
fn the_sweeper_retries_the_thread_of_the_log() {
    with_huge_stacks(|| {
        let observer = Observer::default().install();
        let _leases = expire_without_threads(with_own_sweeper().unwrap(), |leases| {
            assert!(!observer.has(EXPIRED));
            leases
        });
        until("the line", || observer.has(EXPIRED));
    });
}

#[test]
fn a_sweeper_that_ends_writes_the_log_if_that_has_no_thread() {
    with_huge_stacks(|| {
        let observer = Observer::default().install();
        expire_without_threads(with_own_sweeper().unwrap(), |leases| {
            drop(leases);
            until("the line", || observer.has(EXPIRED));
        });
    });
}

#[test]
fn a_manual_sweep_retries_the_thread_for_destructors() {
    with_huge_stacks(|| {
        let sessions = Sessions::<u64, Arc<()>>::builder().sweep_by_hand().build();
        let value = Arc::new(());
        sessions.try_insert(1, value.clone(), Duration::ZERO).unwrap();
        system::without_threads(|| sessions.sweep());
        assert_eq!(Arc::strong_count(&value), 2);
        sessions.sweep();
        until("the destructor", || Arc::strong_count(&value) == 1);
    });
}

pub(super) fn beside_the_sweeper(clock: &ManualClock) -> Leases<u64> {
    Leases::from(LeaseTable::builder().clock(clock.clone()).build().unwrap())
}

#[test]
fn a_callers_sweep_beside_the_sweeper_returns_with_the_reports() {
    // With the short limit and a pause, the sweeper usually fires the lock's timer before the caller does.
    for (limit, pause) in [(PATIENCE, Duration::ZERO), (SHORT / 5, SHORT / 4)].repeat(5) {
        let clock = ManualClock::new();
        let leases = beside_the_sweeper(&clock);
        let (send, reports) = channel();
        let lock = KeyedLock::<u64>::new().warn_after(limit).clock_of(&leases);
        let lock = lock.on_report_with(move |report| {
            thread::sleep(SHORT);
            let _ = send.send(report.key);
        });
        let _guard = lock.lock(7).wait();
        for _ in 0..2 {
            clock.advance(limit);
            thread::sleep(pause);
            leases.sweep();
        }
        assert_eq!(reports.try_recv(), Ok(7), "with a limit of {limit:?}");
    }
}

#[test]
fn a_callers_sweep_beside_the_sweeper_reports_to_its_scoped_subscriber() {
    own_process!();
    let clock = ManualClock::new();
    let table = LeaseTable::<u64>::builder().clock(clock.clone()).build().unwrap();
    let lock = KeyedLock::<u64>::new().warn_after(PATIENCE).clock_of(&Leases::from(table.clone()));
    let _guard = lock.lock(7).wait();
    let scoped = Observer::default();
    scoped.in_spans(|| {
        for _ in 0..2 {
            system::until_idle();
            clock.advance(PATIENCE);
            let _ = table.sweep(usize::MAX).unwrap();
        }
    });
    assert!(scoped.has("a key has been locked for too long"));
    scoped.until_both_spans_close();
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

#[tokio::test(start_paused = true)]
async fn a_cancelled_closure_that_is_stuck_lets_a_paused_clock_reach_the_shutdown_deadline() {
    let pool = Pool::builder(1, PATIENCE).clock_of(&Leases::on_tokio()).build().unwrap();
    let (_finish, finished) = channel::<()>();
    let (started, has_started) = channel();
    let stuck = pool.run(move |_| _ = (started.send(()), finished.recv()));
    has_started.recv().unwrap();
    drop(stuck);
    let start = Instant::now();
    pool.shutdown(SHORT).await;
    assert!(start.elapsed() < PATIENCE / 2, "the clock was held for a term");
}
