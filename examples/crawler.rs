//! A crawler with an actor per host, which parses on a thread pool. `docs/actors.md` quotes it.
//!
//! It meets a fetch that hangs, one that panics, a parser that hangs and one that is only slow, and checks what each of them
//! costs. `cargo test --example crawler --features tokio` runs its tests on the paused clock.

use std::collections::HashMap;
use std::future::pending;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use leasehold::pool::{Pool, PoolError, Work};
use leasehold::{Cause, Holder, LeasedMap, Leases};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// The term of the actors and of the pool. It is short so that the example ends soon.
const TERM: Duration = Duration::from_secs(1);

/// The only message: a request to fetch a page and count its words.
struct Visit {
    page: Page,
    reply: oneshot::Sender<Result<usize, PoolError>>,
}

struct Crawler {
    leases: Leases,
    holder: Holder,                  // leases.holder("crawler", term)
    pool: Pool,                      // Pool::new(threads, term)?
    words: LeasedMap<String, usize>, // LeasedMap::new(&leases)
    senders: HashMap<String, mpsc::Sender<Visit>>,
}

/// Outlives its actor, so that a restart keeps the unread messages.
type Inbox = Arc<tokio::sync::Mutex<mpsc::Receiver<Visit>>>;

async fn actor(crawler: Arc<Crawler>, host: String, inbox: Inbox) -> Result<(), Error> {
    let mut lease = crawler.holder.acquire(&host).await?;
    let next = || async { inbox.lock().await.recv().await };
    while let Some(visit) = lease.renew_until(next()).await? {
        let body = lease.run(async |_| fetch(visit.page).await).await?;

        let parsing = crawler.pool.run_keyed(&host, move |work| parse(body, work));
        let parsed = lease.renew_until(parsing).await?;
        if let Ok(count) = parsed {
            crawler.words.update(&lease, |total| *total.get_or_insert(0) += count)?;
        }
        _ = visit.reply.send(parsed);
    }
    Ok(())
}

async fn supervise(crawler: Arc<Crawler>, inboxes: HashMap<String, Inbox>) {
    let mut ends = crawler.leases.ends(); // Subscribe before the first actor starts.
    let start = |host: &String| {
        tokio::spawn(actor(crawler.clone(), host.clone(), inboxes[host].clone()));
    };
    inboxes.keys().for_each(start);
    while let Some(end) = ends.recv_async().await {
        start(&end.key); // After `close`, this actor fails in `acquire`.
    }
}

async fn shut_down(crawler: &Crawler, grace: Duration) -> Result<(), Error> {
    drop(crawler.leases.close()); // Takes effect at once, and prevents restarts.
    crawler.leases.revoke_all(grace).await?;
    crawler.pool.shutdown(grace).await;
    Ok(())
}

impl Crawler {
    /// Starts the supervisor, with an actor for each of the hosts `a` and `b`.
    fn start(leases: Leases, pool: Pool, term: Duration) -> Arc<Self> {
        let mut senders = HashMap::new();
        let mut inboxes = HashMap::new();
        for host in ["a", "b"] {
            let (sender, receiver) = mpsc::channel(16);
            senders.insert(host.to_owned(), sender);
            inboxes.insert(host.to_owned(), Inbox::new(receiver.into()));
        }
        let holder = leases.holder("crawler", term);
        let words = LeasedMap::new(&leases);
        let crawler = Arc::new(Self { leases, holder, pool, words, senders });
        tokio::spawn(supervise(crawler.clone(), inboxes));
        crawler
    }

    /// Returns the actor's reply, or `None` if it stopped without one.
    async fn visit(&self, host: &str, page: Page) -> Option<Result<usize, PoolError>> {
        let (reply, response) = oneshot::channel();
        let sender = &self.senders[host];
        sender.send(Visit { page, reply }).await.ok()?;
        tokio::select! {
            biased;
            response = response => response.ok(),
            // A send that races with the drop of the inbox succeeds, and nobody reads its message.
            () = sender.closed() => None,
        }
    }
}

/// Stands for a URL and for its body, and says which fault it causes.
#[derive(Clone, Copy)]
enum Page {
    Plain,
    FetchHangs,
    FetchPanics,
    ParserHangs,
    /// Takes three terms to parse.
    Huge,
}

async fn fetch(page: Page) -> Page {
    match page {
        Page::FetchHangs => pending().await,
        Page::FetchPanics => resume_unwind(Box::new("a panic that prints nothing")),
        Page::Plain | Page::ParserHangs | Page::Huge => page,
    }
}

/// Returns the number of words. The result is discarded if the closure has lost its lease or its caller.
fn parse(body: Page, work: &Work) -> usize {
    match body {
        Page::ParserHangs => thread::sleep(Duration::MAX),
        Page::Huge => {
            for _chunk in 0..30 {
                if work.is_cancelled() || work.renew().is_err() {
                    break;
                }
                thread::sleep(TERM / 10);
            }
        }
        Page::Plain | Page::FetchHangs | Page::FetchPanics => {}
    }
    100
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let leases = Leases::new();
    let mut ends = leases.ends();
    let pool = Pool::new(1, TERM)?;
    let crawler = Crawler::start(leases, pool, TERM);

    // One actor waits three terms for its parser, and the other as long for the pool's only thread.
    let replies = tokio::join!(crawler.visit("a", Page::Huge), crawler.visit("b", Page::Plain));
    assert_eq!(replies, (Some(Ok(100)), Some(Ok(100))));
    assert_eq!(crawler.visit("a", Page::ParserHangs).await, Some(Err(PoolError::Hung)));
    assert!(ends.try_recv().is_none(), "a healthy actor has lost its lease");
    println!("a slow parser and a hung one cost no actor its lease");

    // An actor that hangs or panics loses its message. Its successor has the inbox and the state.
    for (fault, cause) in [(Page::FetchHangs, Cause::Expired), (Page::FetchPanics, Cause::Released)]
    {
        let replies =
            tokio::join!(biased; crawler.visit("a", fault), crawler.visit("a", Page::Plain));
        assert_eq!(replies, (None, Some(Ok(100))));
        let end = ends.recv_async().await.ok_or("the leases are closed")?;
        assert_eq!((end.key.as_str(), end.cause), ("a", cause));
        println!("actor {} was restarted: {cause}", end.key);
    }
    assert_eq!(crawler.words.get("a")?, Some(300));

    // Neither the idle actors nor the hung parser make the shutdown wait for its grace.
    timeout(TERM * 60, shut_down(&crawler, TERM * 600)).await??;
    assert_eq!(crawler.visit("b", Page::Plain).await, None);
    println!("the crawler has shut down");
    Ok(())
}

#[cfg(all(test, feature = "tokio"))]
mod tests {
    use tokio::task::yield_now;
    use tokio::time::{Instant, advance, sleep};

    use super::*;

    const TERM: Duration = Duration::from_secs(30);

    fn start_on_tokio() -> Result<Arc<Crawler>, Error> {
        let pool = Pool::builder(1, TERM).clock_of(&Leases::on_tokio()).build()?;
        Ok(Crawler::start(Leases::on_tokio(), pool, TERM))
    }

    #[tokio::test(start_paused = true)]
    async fn a_hung_parser_costs_no_lease() -> Result<(), Error> {
        let pool = Pool::builder(1, TERM).clock_of(&Leases::on_tokio()).build()?;
        let crawler = Crawler::start(Leases::on_tokio(), pool, TERM);
        let mut ends = crawler.leases.ends();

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
}
