//! A crawler with an actor per host, which parses on a thread pool. `docs/actors.md` quotes it.
//!
//! It meets a fetch that hangs, one that panics, a parser that hangs and one that is only slow, and checks what each of them
//! costs.
//!
//! Read `actor`, `supervise` and `shut_down`, in that order.
//!
//! `cargo test --example crawler --features tokio` runs `crawler/tests.rs`. It tests each failure on tokio's paused clock, and
//! shows how to advance that clock while the pool has work.

#[cfg(all(test, feature = "tokio"))]
#[macro_use]
#[path = "crawler/tests.rs"]
mod tests;

use std::collections::HashMap;
use std::future::{pending, poll_fn};
use std::panic::resume_unwind;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use leasehold::pool::{Pool, PoolError, Work};
use leasehold::{Cause, Holder, Lease, LeasedMap, Leases};
use tokio::sync::{Semaphore, SemaphorePermit, mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};

type Error = Box<dyn std::error::Error + Send + Sync>;

/// The term of the actors and of the pool. It is short so that the example ends soon.
const TERM: Duration = Duration::from_secs(1);

/// How many requests the actors may have in flight together.
const SOCKETS: usize = 8;

/// The only message: a request to fetch a page and count its words.
struct Visit {
    page: Page,
    reply: oneshot::Sender<Result<usize, PoolError>>,
}

struct Crawler {
    leases: Leases,
    term: Duration,
    holder: Holder,
    /// Runs the parsers. A hung one fails only its message, with `Hung`, but it keeps its thread. So the pool starts another
    /// thread, for up to 64 hangs at a time. Beyond that, each hang leaves one working thread fewer.
    ///
    /// A host gets `Exhausted` while eight of its parsers hang, and every host does once no working thread is left.
    pool: Pool,
    sockets: Semaphore,
    /// The actors' state. It outlives a restart, and rejects the writes of a replaced actor. Reads need no lease.
    words: LeasedMap<String, usize>,
    /// Each supervisor holds a receiver, so that a shutdown can wait for all of them.
    supervisors: watch::Sender<()>,
    /// An actor finishes only when its inbox has no sender. So clone one only for a call, and do not store the clone.
    senders: Mutex<HashMap<String, mpsc::Sender<Visit>>>,
}

/// Outlives its actor, so that a restart keeps the unread messages.
type Inbox = Arc<Mutex<mpsc::Receiver<Visit>>>;

/// Connects to a host, and then handles its visits until the inbox is empty and has no sender.
///
/// Each wait is in `renew_until`, which keeps the lease. Each step that can hang is in `run`, which cancels it after a term.
/// No step may block its thread, as neither `run` nor `abort` can interrupt that. If `connect` blocked, each restart would
/// block another of tokio's workers, until the whole runtime stopped.
async fn actor(
    crawler: Arc<Crawler>,
    mut lease: Lease,
    inbox: Inbox,
    started: oneshot::Sender<()>,
) -> Result<(), Error> {
    lease.renew()?; // Keep this first: it replaces the supervisor's limit by one term.
    let host = lease.key().clone();
    // The waits for a socket need no timeout: no visit has a deadline, `run` frees each socket
    // within a term, and each actor has at most one place in the queue.
    let socket = lease.renew_until(crawler.sockets.acquire()).await??;
    lease.run(async |_| connect(socket, &host).await).await??;
    _ = started.send(());

    // Lock only during a poll, or a stalled actor would lock its successor out.
    let next = || poll_fn(|cx| inbox.lock().unwrap().poll_recv(cx));
    while let Some(visit) = lease.renew_until(next()).await? {
        let socket = lease.renew_until(crawler.sockets.acquire()).await??;
        let body = lease.run(async |_| fetch(socket, visit.page).await).await?;

        let parsing = crawler.pool.run_keyed(&host, move |work| parse(body, work));
        let parsed = lease.renew_until(parsing).await?;
        match &parsed {
            Ok(count) => crawler.words.update(&lease, |total| *total.get_or_insert(0) += count)?,
            Err(error) => eprintln!("{host} cannot parse: {error}"),
        }
        _ = visit.reply.send(parsed);
    }
    Ok(())
}

const PAUSE: Duration = Duration::from_millis(100);
const MAX_STARTS: u32 = 10;

/// Restarts a host's actor until it returns `Ok`, or fails to start ten times in a row.
///
/// The backoff spreads those starts over about 100 s. After the last, the queued messages fail, and so do new ones until
/// `add_host` is called again.
async fn supervise(crawler: Arc<Crawler>, host: &str, inbox: &Inbox) -> Result<(), Error> {
    let mut failed_starts = 0;
    while failed_starts < MAX_STARTS {
        let mut lease = crawler.holder.acquire(host).await?; // Fails after `close`.
        if failed_starts > 0 {
            // Back off under the lease, so that `revoke_all` interrupts the wait.
            _ = lease.renew_until(sleep(PAUSE * 2_u32.pow(failed_starts))).await;
        }
        // The new task must run and renew within this limit. Raise it if the executor can fall
        // further behind, as when thousands of actors start at once. Keep it finite, or a hang
        // before the first renewal would go unnoticed.
        _ = lease.renew_for(crawler.term * 4);
        let ended = lease.ended();
        let (started, mut has_started) = oneshot::channel();
        let mut task = tokio::spawn(actor(crawler.clone(), lease, inbox.clone(), started));
        ended.await; // The actor has returned, panicked or hung.
        match timeout(PAUSE, &mut task).await {
            Ok(Ok(Ok(()))) => return Ok(()),
            Ok(Ok(Err(error))) => eprintln!("{host} failed: {error}"),
            Ok(Err(panic)) => eprintln!("{host} failed: {panic}"),
            Err(_) => eprintln!("{host} failed: it outlived its lease"),
        }
        task.abort();
        failed_starts = if has_started.try_recv().is_ok() { 0 } else { failed_starts + 1 };
        sleep(PAUSE).await;
    }
    Err("the actor cannot start".into())
}

/// Creates a host's inbox, and spawns its supervisor.
fn add_host(crawler: Arc<Crawler>, host: String) {
    let (sender, receiver) = mpsc::channel(16);
    let inbox = Arc::new(Mutex::new(receiver));
    let old = crawler.senders.lock().unwrap().insert(host.clone(), sender);
    if old.is_some_and(|old| !old.is_closed()) {
        eprintln!("{host} was added again, and waits for its old actor");
    }
    let running = crawler.supervisors.subscribe();
    tokio::spawn(async move {
        let result = supervise(crawler, &host, &inbox).await;
        let unread = inbox.lock().unwrap().len();
        eprintln!("{host} stopped with {unread} unread: {result:?}");
        drop(running); // The last drop completes `supervisors.closed()`.
    });
}

/// Lets the actors finish their inboxes within `grace`, and then stops them and the pool.
///
/// An actor that blocks its thread would still keep `#[tokio::main]` from returning. If yours can, call `process::exit` next.
async fn shut_down(crawler: &Crawler, grace: Duration) -> Result<(), Error> {
    // 1. Drop the senders, which ends each actor's loop. Actors can then no longer call each other.
    // If yours do, await the outstanding replies first.
    crawler.senders.lock().unwrap().clear();
    _ = timeout(grace, crawler.supervisors.closed()).await;

    // 2. Cancel the actors that are still running.
    drop(crawler.leases.close()); // Takes effect at once, and prevents restarts.
    crawler.leases.revoke_all(Duration::ZERO).await?;
    _ = timeout(PAUSE * 3, crawler.supervisors.closed()).await; // Lets them log.

    // 3. The pool gets a second grace. A long parser shortens it by checking `work.is_cancelled()`.
    crawler.pool.shutdown(grace).await;
    Ok(())
}

impl Crawler {
    /// Starts an actor for each of the hosts `a` and `b`.
    fn start(leases: Leases, pool: Pool, term: Duration) -> Arc<Self> {
        let crawler = Arc::new(Self {
            holder: leases.holder("crawler", term),
            pool,
            sockets: Semaphore::new(SOCKETS),
            words: LeasedMap::new(&leases),
            supervisors: watch::Sender::new(()),
            senders: Mutex::default(),
            leases,
            term,
        });
        for host in ["a", "b"] {
            add_host(crawler.clone(), host.to_owned());
        }
        crawler
    }

    /// Returns the actor's reply, or `None` if the host has no actor, or the actor stopped without one.
    ///
    /// A restart loses the message in progress, so a bad message fails only once. An actor that blocks its thread may never
    /// reply, so a real caller needs a timeout.
    async fn visit(&self, host: &str, page: Page) -> Option<Result<usize, PoolError>> {
        let (reply, response) = oneshot::channel();
        let sender = self.senders.lock().unwrap().get(host)?.clone();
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
    FetchTakes(Duration),
    FetchHangs,
    FetchPanics,
    ParserHangs,
    /// Takes three terms to parse.
    Huge,
}

async fn connect(_socket: SemaphorePermit<'_>, host: &str) -> Result<(), Error> {
    if host.ends_with(".slow") {
        sleep(TERM / 2).await;
    }
    if host.ends_with(".invalid") { Err("no such host".into()) } else { Ok(()) }
}

async fn fetch(_socket: SemaphorePermit<'_>, page: Page) -> Page {
    match page {
        Page::FetchTakes(time) => sleep(time).await,
        Page::FetchHangs => pending().await,
        Page::FetchPanics => resume_unwind(Box::new("a panic that prints nothing")),
        Page::Plain | Page::ParserHangs | Page::Huge => {}
    }
    page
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
        Page::Plain | Page::FetchTakes(_) | Page::FetchHangs | Page::FetchPanics => {}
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

    // The shutdown waits for a message in progress, but neither for the idle actor nor for the hung parser.
    let visit = crawler.visit("a", Page::FetchTakes(TERM / 10));
    let shutdown = timeout(TERM * 60, shut_down(&crawler, TERM * 600));
    let (reply, stopped) = tokio::join!(biased; visit, shutdown);
    stopped??;
    assert_eq!(reply, Some(Ok(100)));
    assert_eq!(crawler.visit("b", Page::Plain).await, None);
    println!("the crawler has shut down");
    Ok(())
}
