//! A call to an actor through `examples/rooms/on_demand.rs`, against tasks whose senders are in a `DashMap`.
//!
//! The peer's actors also start on demand and stop when idle. They have no lease, so nothing replaces one that hangs.

#[allow(dead_code, unreachable_pub, reason = "the file is written to be copied as a whole")]
#[path = "../../examples/rooms/on_demand.rs"]
mod example;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bench_support::cpus::pinned_workers;
use bench_support::leases::{Keys, key};
use dashmap::DashMap;
use foldhash::fast::RandomState;
use leasehold::Lease;
use leasehold::registry::Registry;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use self::example::{Actor, Actors, Error, Settings};
use crate::measure::{Pace, Round, Side, compare};
use crate::report::Report;

const ACTORS: usize = 1_000;
const CALLERS: usize = 64;
const TTL: Duration = Duration::from_secs(5);
/// Longer than any run, so that no actor stops.
const IDLE: Duration = Duration::from_secs(600);
/// The capacity of the peer's mailboxes, which is that of the example's.
const MAILBOX: usize = 16;

pub(crate) fn on_demand(report: &Report, pace: Pace) {
    // A round needs many calls by each task, or it would measure how the tasks start and end.
    let pace = Pace { side: pace.side * 3, part: pace.part * 5, ..pace };
    for threads in [1, 2] {
        let name = format!("on_demand_{ACTORS}_t{threads}/senders");
        if !report.wants(&name) {
            continue;
        }
        let runtime = runtime(threads);
        let settings = Settings { term: TTL, idle: IDLE, max_actors: ACTORS };
        let ours = Actors::<Counter>::new(Registry::default(), (), settings);
        let peer = Arc::new(Senders::default());
        let sides = vec![side("ours", &runtime, ours), side("senders", &runtime, peer)];
        report.times(&name, compare(sides, pace)[0].1);
    }
}

fn runtime(threads: usize) -> Runtime {
    let mut builder =
        if threads == 1 { Builder::new_current_thread() } else { pinned_workers(threads) };
    builder.enable_time().build().expect("the threads can be started")
}

/// Actors that each add up their messages.
trait Counters: Send + Sync + 'static {
    /// Starts the actor if needed, and returns its new sum.
    fn add(self: &Arc<Self>, id: u64, amount: u64) -> impl Future<Output = u64> + Send;
}

/// Starts all actors, and returns a side whose tasks call random ones.
fn side<'a>(name: &'static str, runtime: &'a Runtime, counters: Arc<impl Counters>) -> Side<'a> {
    for index in 0..ACTORS {
        assert_eq!(runtime.block_on(counters.add(key(index), 1)), 1);
    }
    let threads = runtime.metrics().num_workers() as u64;
    Side::new(name, move |Round { number, operations }| {
        let calls = operations * threads;
        // The other side has filled the caches.
        time_calls(runtime, &counters, number, calls / 4);
        time_calls(runtime, &counters, number + 1, calls)
    })
}

/// Returns the wall time of so many calls by all tasks together.
fn time_calls(runtime: &Runtime, counters: &Arc<impl Counters>, seed: u64, calls: u64) -> Duration {
    let spawn = |caller| {
        let counters = counters.clone();
        let mut ids = Keys::new(0..ACTORS, seed, caller);
        runtime.spawn(async move {
            for _ in (caller as u64..calls).step_by(CALLERS) {
                assert!(counters.add(ids.draw(), 1).await > 1, "an actor keeps its state");
            }
        })
    };
    let start = Instant::now();
    for task in Vec::from_iter((0..CALLERS).map(spawn)) {
        runtime.block_on(task).expect("no call fails");
    }
    start.elapsed()
}

struct Counter(u64);

impl Actor for Counter {
    type Key = u64;
    type Shared = ();
    type Message = u64;
    type Reply = u64;

    async fn start(_: &Arc<Actors<Self>>, _: &mut Lease<u64>) -> Result<Self, Error> {
        Ok(Self(0))
    }

    async fn handle(
        &mut self,
        _: &Arc<Actors<Self>>,
        _: &mut Lease<u64>,
        amount: u64,
    ) -> Result<u64, Error> {
        self.0 += amount;
        Ok(self.0)
    }
}

impl Counters for Actors<Counter> {
    async fn add(self: &Arc<Self>, id: u64, amount: u64) -> u64 {
        self.call(&id, amount).await.expect("the actor replies")
    }
}

/// An amount, and where to send the sum.
type Letter = (u64, oneshot::Sender<u64>);

#[derive(Default)]
struct Senders(DashMap<u64, mpsc::Sender<Letter>, RandomState>);

impl Senders {
    fn spawn(self: &Arc<Self>, id: u64) -> mpsc::Sender<Letter> {
        let (mailbox, mut inbox) = mpsc::channel::<Letter>(MAILBOX);
        let senders = self.clone();
        tokio::spawn(async move {
            let mut sum = 0;
            while let Ok(Some((amount, reply))) = timeout(IDLE, inbox.recv()).await {
                sum += amount;
                _ = reply.send(sum);
            }
            senders.0.remove(&id);
        });
        mailbox
    }
}

impl Counters for Senders {
    async fn add(self: &Arc<Self>, id: u64, amount: u64) -> u64 {
        let known = self.0.get(&id).map(|mailbox| mailbox.clone());
        let start = || self.0.entry(id).or_insert_with(|| self.spawn(id)).clone();
        let mailbox = known.unwrap_or_else(start);
        let (reply, replied) = oneshot::channel();
        mailbox.send((amount, reply)).await.expect("the actor is running");
        replied.await.expect("the actor replies")
    }
}
