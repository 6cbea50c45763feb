//! Actors on one tokio thread that each keep a lease while they wait for messages.
//!
//! Ours wait in `renew_until`. The peer's wait with a tokio timeout of a third of the TTL, and then store a deadline in
//! a `DashMap`, which nothing expires. Times are the CPU time of the process, including tokio's.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bench_support::leases::key;
use cpu_time::ProcessTime;
use dashmap::DashMap;
use foldhash::fast::RandomState;
use leasehold::clock::{Clock, QuantaClock};
use leasehold::{Holder, Leases};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

use crate::measure::{Figure, Late, Pace, on_time};
use crate::report::Report;

const TTL: Duration = Duration::from_millis(600);
/// The number of TTLs without messages that are timed.
const QUIET_TTLS: u32 = 2;
/// The number of messages that are sent before the actors get to run.
const BATCH: usize = 32;

pub(crate) fn actors(report: &Report, pace: Pace) {
    for count in [1_000, 30_000] {
        let cells = [format!("quiet_{count}/timeouts"), format!("busy_{count}/timeouts")];
        if !cells.iter().any(|cell| report.wants(cell)) {
            continue;
        }
        let round = |_| (on_time(|| with_leases(count)), on_time(|| with_timeouts(count)));
        let (ours, peer): (Vec<_>, Vec<_>) = (0..pace.long_rounds()).map(round).unzip();
        let figure = |phase: fn(&Costs) -> f64| {
            let rounds = |side: &[Costs]| Vec::from_iter(side.iter().map(phase));
            Figure::of(&rounds(&ours), &rounds(&peer))
        };
        report.times(&cells[0], figure(|costs| costs.quiet));
        report.times(&cells[1], figure(|costs| costs.busy));
    }
}

pub(crate) fn runtime() -> Runtime {
    Builder::new_current_thread().enable_time().build().expect("timers need no resources")
}

/// CPU times in nanoseconds.
struct Costs {
    /// Per actor and third of a TTL, without messages.
    quiet: f64,
    /// Per message.
    busy: f64,
}

type Inbox = UnboundedReceiver<()>;

#[derive(Default)]
struct Tally {
    messages: usize,
    /// The messages after which the inbox was empty, so that the actor had to wait.
    waits: usize,
}

impl Tally {
    fn count_message(&mut self, inbox: &Inbox) {
        self.messages += 1;
        self.waits += usize::from(inbox.is_empty());
    }
}

fn with_leases(count: usize) -> Result<Costs, Late> {
    let holder = Leases::default().holder("node", TTL);
    runtime().block_on(measure(count, |id, inbox| leased_actor(holder.clone(), id, inbox)))
}

async fn leased_actor(holder: Holder<u64>, id: u64, mut inbox: Inbox) -> Result<Tally, Late> {
    let mut lease = holder.acquire(id).await.expect("the key is free");
    let mut tally = Tally::default();
    while lease.renew_until(inbox.recv()).await.map_err(|_| Late)?.is_some() {
        tally.count_message(&inbox);
    }
    Ok(tally)
}

struct Deadlines {
    by_actor: DashMap<u64, u64, RandomState>,
    clock: QuantaClock,
    ttl_ticks: u64,
}

fn with_timeouts(count: usize) -> Result<Costs, Late> {
    let clock = QuantaClock::new();
    let ttl_ticks = clock.rate().ticks_floor(TTL);
    let deadlines = Arc::new(Deadlines { by_actor: DashMap::default(), clock, ttl_ticks });
    runtime().block_on(measure(count, |id, inbox| timed_actor(deadlines.clone(), id, inbox)))
}

async fn timed_actor(deadlines: Arc<Deadlines>, id: u64, mut inbox: Inbox) -> Result<Tally, Late> {
    let mut tally = Tally::default();
    loop {
        let now = deadlines.clock.now();
        let previous = deadlines.by_actor.insert(id, now + deadlines.ttl_ticks);
        Late::unless(previous.is_none_or(|deadline| now <= deadline))?;
        match timeout(TTL / 3, inbox.recv()).await {
            Ok(Some(())) => tally.count_message(&inbox),
            Ok(None) => return Ok(tally),
            Err(_elapsed) => {}
        }
    }
}

async fn measure<F>(count: usize, actor: impl Fn(u64, Inbox) -> F) -> Result<Costs, Late>
where
    F: Future<Output = Result<Tally, Late>> + Send + 'static,
{
    let spawn = |id| {
        let (mailbox, inbox) = mpsc::unbounded_channel();
        (mailbox, tokio::spawn(actor(id, inbox)))
    };
    let (mailboxes, tasks): (Vec<_>, Vec<_>) = (0..count as u64).map(spawn).unzip();
    sleep(TTL).await;

    let cpu = ProcessTime::now();
    sleep(TTL * QUIET_TTLS).await;
    let quiet = cpu.elapsed().as_nanos() as f64 / f64::from(3 * QUIET_TTLS) / count as f64;

    let cpu = ProcessTime::now();
    let sent = send_for_one_ttl(&mailboxes).await?;
    let busy = cpu.elapsed().as_nanos() as f64 / sent as f64;

    drop(mailboxes);
    let mut all = Tally::default();
    for task in tasks {
        let tally = task.await.expect("no actor panics")?;
        all.messages += tally.messages;
        all.waits += tally.waits;
    }
    assert_eq!(all.messages, sent, "each message is received");
    // Messages share a wait only if the actors have fallen behind.
    Late::unless(all.waits >= sent * 9 / 10)?;
    Ok(Costs { quiet, busy })
}

/// Sends messages to scattered actors, and returns their number.
async fn send_for_one_ttl(mailboxes: &[UnboundedSender<()>]) -> Result<usize, Late> {
    let start = Instant::now();
    let mut sent = 0;
    while start.elapsed() < TTL {
        for number in sent..sent + BATCH {
            let actor = ((key(number) >> 32) * mailboxes.len() as u64) >> 32;
            // An actor closes its inbox only if it has lost its lease.
            mailboxes[actor as usize].send(()).map_err(|_| Late)?;
        }
        sent += BATCH;
        yield_now().await;
    }
    Ok(sent)
}
