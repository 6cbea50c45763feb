//! Leases on tokio's paused clock.

use std::sync::mpsc;
use std::thread;

use leasehold::claims::{Claims, PushOptions};
use leasehold::pool::{Pool, PoolError};
use leasehold::{AcquireError, Cause, Flights, KeyedLock, Lease, LeasedMap, Leases, RwLeases};
use tokio::runtime::Handle;
use tokio::time::{Duration, Instant, advance, sleep, timeout};

const TERM: Duration = Duration::from_secs(32);
const HOUR: Duration = Duration::from_secs(3600);

async fn held() -> (Leases<u64>, Lease<u64>) {
    let leases = Leases::on_tokio();
    // The sweeper has nothing to do yet, and must be woken for what follows.
    sleep(HOUR).await;
    let lease = leases.holder("ann", TERM).acquire(1).await.unwrap();
    (leases, lease)
}

/// Asserts that a future takes `time` on tokio's clock.
async fn takes<T>(time: Duration, future: impl Future<Output = T>) -> T {
    let (start, slack) = (Instant::now(), Duration::from_millis(5));
    let output = timeout(time + HOUR, future).await.expect("it is never ready");
    assert!(start.elapsed().abs_diff(time) <= slack, "{:?} for {time:?}", start.elapsed());
    output
}

#[tokio::test(start_paused = true)]
async fn a_hung_holder_is_told_and_replaced() {
    let (leases, mut hung) = held().await;
    let next = leases.holder("bob", TERM).acquire(1);
    let (_, next) = tokio::join!(takes(TERM * 9 / 8, hung.ended()), takes(TERM * 5 / 4, next));
    assert!(next.unwrap().token() > hung.token());
    assert_eq!(hung.renew().unwrap_err().cause, Cause::Expired);
}

#[tokio::test(start_paused = true)]
async fn a_writer_replaces_a_hung_reader() {
    let leases = RwLeases::<u64>::on_tokio();
    let hung = leases.holder("ann", TERM).shared(1).await.unwrap();
    let _writer = takes(TERM * 5 / 4, leases.holder("bob", TERM).exclusive(1)).await.unwrap();
    assert_eq!(hung.check().unwrap_err().cause, Cause::Expired);
}

#[tokio::test(start_paused = true)]
async fn background_renewal_outlasts_a_waiters_timeout() {
    let (leases, mut lease) = held().await;
    let waiter = takes(HOUR, leases.holder("bob", TERM).acquire(1).timeout(HOUR));
    assert_eq!(lease.renew_until(waiter).await.unwrap().unwrap_err(), AcquireError::TimedOut);

    lease.renew_for(HOUR).unwrap();
    sleep(HOUR).await;
    lease.check().unwrap();
    sleep(2 * TERM).await;
    lease.check().unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn a_jump_is_a_pause_that_other_threads_see_too() {
    let (_leases, mut lease) = held().await;
    lease.renew_for(2 * HOUR).unwrap();
    let remaining =
        |lease: &Lease<u64>| thread::scope(|it| it.spawn(|| lease.remaining()).join().unwrap());
    assert_eq!(remaining(&lease), TERM * 9 / 8);
    advance(HOUR).await;
    assert_eq!(remaining(&lease), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn jobs_are_delayed_and_redelivered() {
    let (jobs, year) = (Claims::<u64, ()>::from(Leases::on_tokio()), 365 * 24 * HOUR);
    jobs.push_with(1, (), PushOptions::new().delay(year)).unwrap();
    let (ann, bob) = (jobs.worker("ann", TERM), jobs.worker("bob", TERM));
    let _hung = takes(year, ann.next()).await.unwrap();
    takes(TERM * 5 / 4, bob.next()).await.unwrap().finish().unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_idle_sweeper_leaves_the_clock_alone_and_ends_with_its_table() {
    let tasks = || Handle::current().metrics().num_alive_tasks();
    let (leases, (sender, event)) = (Leases::<u64>::on_tokio(), tokio::sync::oneshot::channel());
    thread::spawn(move || {
        // Real time, in which the runtime would jump to any timer.
        thread::sleep(Duration::from_millis(20));
        sender.send(())
    });
    let start = Instant::now();
    event.await.unwrap();
    assert!(start.elapsed() < TERM);
    assert_eq!(tasks(), 1);
    drop(leases);
    sleep(TERM).await;
    assert_eq!(tasks(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_hung_fill_is_replaced_and_cannot_write() {
    let leases = Leases::<u64>::on_tokio();
    let (flights, cache) = (Flights::new(&leases, "fetcher", TERM), LeasedMap::new(&leases));
    let slow = flights.run(1, async |lease| {
        sleep(TERM * 2).await;
        cache.insert(lease, "late").is_ok()
    });
    let next = flights.run(1, async |lease| {
        lease.renew_until(sleep(HOUR)).await.unwrap();
        cache.insert(lease, "fresh") == Ok(None)
    });
    let impatient = flights.run(1, async |_| unreachable!()).timeout(TERM);
    let results =
        tokio::join!(biased; slow, takes(TERM * 5 / 4 + HOUR, next), takes(TERM, impatient));
    assert_eq!(results, (Ok(false), Ok(true), Err(AcquireError::TimedOut)));
}

#[tokio::test]
async fn a_runner_refuses_threads_while_the_clock_is_paused() {
    let jobs = Claims::<u64, ()>::from(Leases::on_tokio()).max_attempts(1);
    let (finished, mut finishes) = tokio::sync::mpsc::unbounded_channel();
    let start = || {
        let finished = finished.clone();
        jobs.runner("ann", HOUR).spawn_threads(move |job| {
            let finished = finished.clone();
            job.on_finish(move || finished.send(()).unwrap());
            Ok::<(), String>(())
        })
    };
    let running = start().unwrap();
    jobs.push(1, ()).unwrap();
    finishes.recv().await.unwrap();

    tokio::time::pause();
    let error = start().unwrap_err();
    assert!(error.to_string().contains("paused clock"), "{error}");
    jobs.push(2, ()).unwrap();
    jobs.close();
    assert_eq!(running.wait(), Err(error));
    assert_eq!((jobs.stats().ready, jobs.metrics().finished), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_pool_holds_the_clock_while_a_closure_works() {
    let pool = Pool::builder(1, TERM).clock_of(&Leases::on_tokio()).build().unwrap();
    // Real time, in which the runtime would jump to the end of the term.
    let slow = pool.run(|_| thread::sleep(Duration::from_millis(30)));
    assert_eq!(takes(Duration::ZERO, slow).await, Ok(()));
    takes(HOUR, sleep(HOUR)).await;

    let ((start, started), (_gate, opened)) =
        (tokio::sync::oneshot::channel(), std::sync::mpsc::channel::<()>());
    let hung = pool.run_keyed(1, move |_| _ = (start.send(()), opened.recv()));
    let next = pool.run_keyed(1, |_| 7);
    started.await.unwrap();
    advance(TERM * 2).await;
    assert_eq!((hung.await, next.await), (Err(PoolError::Hung), Ok(7)));
    pool.shutdown(HOUR).await;
}

fn paused_runtime() -> tokio::runtime::Builder {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true);
    builder
}

#[test]
fn a_stuck_closure_does_not_delay_the_end_of_its_runtime() {
    let ((_gate, opened), (end, ended)) = (mpsc::channel::<()>(), mpsc::channel());
    thread::spawn(move || {
        paused_runtime().build().unwrap().block_on(async {
            let pool = Pool::builder(1, HOUR).clock_of(&Leases::on_tokio()).build().unwrap();
            pool.run(move |_| opened.recv()).detach().unwrap();
        });
        end.send(())
    });
    assert_eq!(ended.recv_timeout(Duration::from_secs(60)), Ok(()));
}

#[test]
fn a_backlog_holds_the_clock_for_one_term_in_all() {
    let (term, (_gate, opened)) = (Duration::from_millis(200), mpsc::channel::<()>());
    // With one thread, a term for each closure would take minutes.
    paused_runtime().max_blocking_threads(1).build().unwrap().block_on(async {
        let pool = Pool::builder(1, term).clock_of(&Leases::on_tokio()).build().unwrap();
        let start = std::time::Instant::now();
        pool.run(move |work| (work.renew_for(HOUR), opened.recv())).detach().unwrap();
        (0..1_100).for_each(|_| pool.run(|_| ()).detach().unwrap());
        sleep(term / 2).await;
        assert!((term..term * 300).contains(&start.elapsed()), "{:?}", start.elapsed());
    });
}

#[tokio::test(start_paused = true)]
async fn a_keyed_lock_times_out_and_reports_but_does_not_expire() {
    let (sender, mut reports) = tokio::sync::mpsc::unbounded_channel();
    let lock = KeyedLock::<u64>::new().warn_after(TERM).clock_of(&Leases::<u64>::on_tokio());
    let lock = lock.on_report_with(move |report| _ = sender.send(report.key));
    let (_guard, start) = (lock.lock(1).await, Instant::now());
    assert_eq!(reports.recv().await, Some(1));
    assert!((TERM..TERM * 4 / 3).contains(&start.elapsed()));
    assert!(takes(HOUR, lock.lock(1).timeout(HOUR)).await.is_err());
}
