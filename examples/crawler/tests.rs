//! The crawler's failures and its shutdown. All tests but one run on the paused clock.

use std::cell::RefCell;

use futures_util::future::{FutureExt, join_all};
use leasehold::clock::ManualClock;
use leasehold::table::LeaseTable;
use tokio::task::yield_now;
use tokio::time::{Instant, advance};

use super::*;

const TERM: Duration = Duration::from_secs(30);

thread_local! {
    pub(crate) static LOG: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Shadows the standard macro in the crawler, so that a test can read its log.
macro_rules! eprintln {
    ($($line:tt)*) => { tests::LOG.with_borrow_mut(|log| log.push(format!($($line)*))) };
}

/// Returns how many lines that this thread has logged begin with `start`.
fn logged(start: &str) -> usize {
    LOG.with_borrow(|log| log.iter().filter(|line| line.starts_with(start)).count())
}

fn start_on_tokio() -> Result<Arc<Crawler>, Error> {
    let pool = Pool::builder(1, TERM).clock_of(&Leases::on_tokio()).build()?;
    Ok(Crawler::start(Leases::on_tokio(), pool, TERM))
}

#[tokio::test(start_paused = true)]
async fn a_hung_parser_costs_no_lease() -> Result<(), Error> {
    // The pool takes its clock from a separate `Leases`.
    let pool = Pool::builder(1, TERM).clock_of(&Leases::on_tokio()).build()?;
    let crawler = Crawler::start(Leases::on_tokio(), pool, TERM);
    let mut ends = crawler.leases.ends();

    // While the pool has work, the paused clock does not advance by itself. So wait until the closure runs, and then
    // advance in steps.
    let clock = async {
        while crawler.pool.stats().running == 0 {
            yield_now().await;
        }
        for _ in 0..6 {
            advance(TERM / 3).await;
        }
    };
    let (reply, ()) = tokio::join!(crawler.visit("a", Page::ParserHangs), clock);
    assert_eq!(reply, Some(Err(PoolError::Hung)));
    assert!(ends.try_recv().is_none());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_hung_actor_is_replaced_within_its_margin() -> Result<(), Error> {
    let crawler = start_on_tokio()?;
    let start = Instant::now();
    for (page, reply) in [(Page::FetchHangs, None), (Page::Plain, Some(Ok(100)))] {
        assert_eq!(timeout(TERM * 2, crawler.visit("a", page)).await?, reply);
    }
    assert!((TERM..TERM * 13 / 10).contains(&start.elapsed()), "{:?}", start.elapsed());
    assert_eq!(logged("a failed: crawler lost the lease"), 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn idle_actors_keep_their_leases_and_stop_at_once() -> Result<(), Error> {
    let crawler = start_on_tokio()?;
    let mut ends = crawler.leases.ends();
    sleep(TERM * 100).await;
    assert_eq!(crawler.leases.stats().held, 2);
    assert!(ends.try_recv().is_none());

    let start = Instant::now();
    shut_down(&crawler, TERM).await?;
    assert_eq!(start.elapsed(), Duration::ZERO);
    assert_eq!(crawler.visit("a", Page::Plain).await, None);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_before_the_supervisor_runs_leaves_no_caller_waiting() -> Result<(), Error> {
    let crawler = start_on_tokio()?;
    shut_down(&crawler, TERM).await?;
    assert_eq!(timeout(TERM, crawler.visit("a", Page::Plain)).await, Ok(None));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_failing_start_is_retried_with_backoff_and_then_given_up() -> Result<(), Error> {
    let crawler = start_on_tokio()?;
    let mut ends = crawler.leases.ends();
    add_host(crawler.clone(), "c.invalid".to_owned());
    timeout(TERM, ends.recv_async()).await?;
    for failed_starts in 1..MAX_STARTS {
        let failed = Instant::now();
        timeout(TERM * 2, ends.recv_async()).await?;
        assert_eq!(failed.elapsed(), PAUSE + PAUSE * 2_u32.pow(failed_starts));
    }
    assert_eq!(timeout(TERM, crawler.visit("c.invalid", Page::Plain)).await?, None);
    assert_eq!(logged("c.invalid failed: no such host"), 10);
    assert_eq!(logged("c.invalid stopped with 1 unread: Err"), 1);

    add_host(crawler, "c.invalid".to_owned());
    assert_eq!(logged("c.invalid was added again"), 0);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn bad_messages_are_not_repeated_and_do_not_count_as_failed_starts() -> Result<(), Error> {
    let crawler = start_on_tokio()?;
    for _ in 0..20 {
        assert_eq!(crawler.visit("a", Page::FetchPanics).await, None);
    }
    assert_eq!(crawler.visit("a", Page::Plain).await, Some(Ok(100)));
    assert_eq!(logged("a failed"), 20);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_interrupts_the_backoff() -> Result<(), Error> {
    let crawler = start_on_tokio()?;
    add_host(crawler.clone(), "c.invalid".to_owned());
    sleep(TERM).await;
    shut_down(&crawler, PAUSE).await?;
    assert_eq!(logged("c.invalid stopped with 0 unread: Err(Closed)"), 1);
    Ok(())
}

/// The last actor waits two terms for a socket to start, and longer still for one to fetch.
#[tokio::test(start_paused = true)]
async fn actors_that_queue_for_a_socket_keep_their_leases() -> Result<(), Error> {
    let crawler = start_on_tokio()?;
    let mut ends = crawler.leases.ends();
    let hosts = Vec::from_iter((0..1_000).map(|number| format!("{number}.slow")));
    for host in &hosts {
        add_host(crawler.clone(), host.clone());
    }
    let visits = hosts.iter().map(|host| crawler.visit(host, Page::FetchTakes(TERM / 30)));
    let replies = timeout(TERM * 100, join_all(visits)).await?;
    assert!(replies.iter().all(|reply| *reply == Some(Ok(100))));
    assert!(ends.try_recv().is_none());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_actor_whose_sender_is_dropped_is_not_restarted() -> Result<(), Error> {
    let crawler = start_on_tokio()?;
    let mut ends = crawler.leases.ends();
    crawler.senders.lock().unwrap().remove("a");
    timeout(TERM, ends.recv_async()).await?;
    assert!(timeout(TERM * 10, ends.recv_async()).await.is_err(), "it has run again");
    assert_eq!(LOG.take(), ["a stopped with 0 unread: Ok(())"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn permits_on_the_same_leases_start_no_actors() -> Result<(), Error> {
    let crawler = start_on_tokio()?;
    sleep(TERM).await;
    let runtime = tokio::runtime::Handle::current().metrics();
    let tasks = runtime.num_alive_tasks();
    for _ in 0..1_000 {
        drop(crawler.holder.permit("a", 4).await?);
    }
    sleep(TERM).await;
    assert_eq!(runtime.num_alive_tasks(), tasks);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_lease_on_another_key_does_not_stop_restarts() -> Result<(), Error> {
    let crawler = start_on_tokio()?;
    sleep(TERM).await;
    drop(crawler.holder.acquire("report").await?);
    for (page, reply) in [(Page::FetchPanics, None), (Page::Plain, Some(Ok(100)))] {
        assert_eq!(timeout(TERM, crawler.visit("a", page)).await?, reply);
    }
    assert_eq!(logged("a failed: task"), 1);
    Ok(())
}

/// A send puts the woken actor into the LIFO slot of the sender's worker, where no other worker can steal it.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_actor_that_stalls_behind_a_blocked_sender_is_replaced() -> Result<(), Error> {
    let term = Duration::from_millis(200);
    let crawler = Crawler::start(Leases::new(), Pool::new(1, TERM)?, term);
    sleep(term).await; // Lets the actors become idle.

    let sender = crawler.senders.lock().unwrap()["b"].clone();
    let (reply, response) = oneshot::channel();
    let (unblock, unblocked) = std::sync::mpsc::channel();
    let blocked = tokio::spawn(async move {
        sender.try_send(Visit { page: Page::Plain, reply }).unwrap();
        unblocked.recv_timeout(TERM)
    });

    // On a slow machine, a successor can lose its lease and its message too.
    _ = response.await;
    _ = unblock.send(());
    assert_eq!(blocked.await?, Ok(()), "nobody read the inbox while the worker was blocked");
    timeout(TERM, async { while crawler.visit("b", Page::Plain).await.is_none() {} }).await?;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_supervisor_that_gets_no_lease_logs_why() -> Result<(), Error> {
    let crawler = Crawler::start(Leases::on_tokio(), Pool::new(1, TERM)?, Duration::MAX);
    assert_eq!(timeout(TERM, crawler.visit("a", Page::Plain)).await?, None);
    assert_eq!(logged("a stopped with 1 unread: Err(Failed"), 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_replies_to_queued_messages_even_after_a_restart() -> Result<(), Error> {
    let crawler = start_on_tokio()?;
    let pages = [Page::FetchTakes(TERM / 2), Page::FetchHangs, Page::Plain];
    let visits = join_all(pages.map(|page| crawler.visit("a", page)));
    let shutdown = timeout(TERM * 2, shut_down(&crawler, TERM * 60));
    let (replies, stopped) = tokio::join!(biased; visits, shutdown);
    assert_eq!(replies, [Some(Ok(100)), None, Some(Ok(100))]);
    stopped?
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_gives_up_on_a_hung_actor_and_logs_the_loss() -> Result<(), Error> {
    let crawler = start_on_tokio()?;
    let grace = TERM / 3;
    let visits = join_all([Page::FetchHangs, Page::Plain].map(|page| crawler.visit("a", page)));
    let shutdown = async {
        timeout(grace + PAUSE * 3, shut_down(&crawler, grace)).await??;
        assert_eq!(logged("a failed"), 1);
        assert_eq!(logged("a stopped with 1 unread: Err(Closed)"), 1);
        Ok(())
    };
    let (replies, stopped) = tokio::join!(biased; visits, shutdown);
    assert_eq!(replies, [None, None]);
    stopped
}

#[tokio::test(start_paused = true)]
async fn an_actor_keeps_its_lease_while_it_waits_for_its_first_poll() -> Result<(), Error> {
    let clock = ManualClock::new();
    let table = LeaseTable::builder().clock(clock.clone()).sweep_by_hand().build()?;
    let crawler = Crawler::start(table.clone().into(), Pool::new(1, TERM)?, TERM);
    let inbox = Arc::new(Mutex::new(mpsc::channel(1).1));
    let mut supervisor = Box::pin(supervise(crawler, "c", &inbox));
    assert!(supervisor.as_mut().now_or_never().is_none());

    // The actor is spawned, and the executor is three terms behind.
    for _ in 0..9 {
        clock.advance(TERM / 3);
        while table.sweep(100)?.more {}
    }
    supervisor.await?;
    assert_eq!(logged("c failed"), 0);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_actor_that_hangs_before_its_first_renewal_is_replaced() -> Result<(), Error> {
    let crawler = start_on_tokio()?;
    sleep(TERM).await;
    let inbox = Arc::new(Mutex::new(mpsc::channel(1).1));
    let mut supervisor = Box::pin(supervise(crawler, "c", &inbox));

    // Nothing drives the runtime of the first actor, so it keeps its lease and never renews.
    let stalled = tokio::runtime::Builder::new_current_thread().build()?;
    let entered = stalled.enter();
    assert!(supervisor.as_mut().now_or_never().is_none());
    drop(entered);

    let replaced = timeout(TERM * 6, supervisor).await;
    stalled.shutdown_background();
    replaced??;
    assert_eq!(logged("c failed: it outlived its lease"), 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_host_that_is_added_twice_is_logged() -> Result<(), Error> {
    add_host(start_on_tokio()?, "a".to_owned());
    assert_eq!(logged("a was added again"), 1);
    Ok(())
}
