//! Actors on one tokio thread that each keep a lease while they wait for messages.
//!
//! Ours wait in `renew_until`. The peer's wait with a tokio timeout of a third of the TTL, and then store a deadline in
//! a `DashMap`, which nothing expires.

use std::sync::Arc;
use std::time::Duration;

use dashmap::DashMap;
use foldhash::fast::RandomState;
use leasehold::clock::{Clock, QuantaClock};
use leasehold::{Holder, Leases};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::task::{JoinHandle, yield_now};
use tokio::time::timeout;

use crate::leases::key;
use crate::threads::Late;

/// The number of messages that are sent before the actors get to run.
const BATCH: usize = 32;

pub fn runtime() -> Runtime {
    Builder::new_current_thread().enable_time().build().expect("timers need no resources")
}

pub struct Actors {
    runtime: Runtime,
    mailboxes: Vec<UnboundedSender<()>>,
    tasks: Vec<JoinHandle<Result<Tally, Late>>>,
    sent: usize,
}

impl Actors {
    /// The number of messages that [`send`](Self::send) delivers.
    pub const MESSAGES: usize = 100 * BATCH;

    pub fn with_leases(count: usize, ttl: Duration) -> Self {
        let holder = Leases::default().holder("node", ttl);
        Self::spawn(count, |id, inbox| leased_actor(holder.clone(), id, inbox))
    }

    pub fn with_timeouts(count: usize, ttl: Duration) -> Self {
        let clock = QuantaClock::new();
        let ttl_ticks = clock.rate().ticks_floor(ttl);
        let by_actor = DashMap::default();
        let deadlines = Arc::new(Deadlines { by_actor, clock, ttl_ticks, heartbeat: ttl / 3 });
        Self::spawn(count, |id, inbox| timed_actor(deadlines.clone(), id, inbox))
    }

    fn spawn<F>(count: usize, actor: impl Fn(u64, Inbox) -> F) -> Self
    where
        F: Future<Output = Result<Tally, Late>> + Send + 'static,
    {
        let runtime = runtime();
        let spawn = |id| {
            let (mailbox, inbox) = mpsc::unbounded_channel();
            (mailbox, runtime.spawn(actor(id, inbox)))
        };
        let (mailboxes, tasks) = (0..count as u64).map(spawn).unzip();
        // Tasks start in order, so all actors are waiting once this one has run.
        runtime.block_on(runtime.spawn(async {})).expect("it does nothing");
        Self { runtime, mailboxes, tasks, sent: 0 }
    }

    /// Sends messages to scattered actors, and lets the actors run.
    pub fn send(&mut self) -> Result<(), Late> {
        self.runtime.block_on(async {
            for _ in 0..Self::MESSAGES / BATCH {
                for number in self.sent..self.sent + BATCH {
                    let actor = ((key(number) >> 32) * self.mailboxes.len() as u64) >> 32;
                    // An actor closes its inbox only if it has lost its lease.
                    self.mailboxes[actor as usize].send(()).map_err(|_| Late)?;
                }
                self.sent += BATCH;
                yield_now().await;
            }
            Ok(())
        })
    }

    /// Stops the actors, and asserts that they have received each message.
    pub fn stop(self) -> Result<(), Late> {
        drop(self.mailboxes);
        let mut all = Tally::default();
        for task in self.tasks {
            let tally = self.runtime.block_on(task).expect("no actor panics")?;
            all.messages += tally.messages;
            all.waits += tally.waits;
        }
        assert_eq!(all.messages, self.sent, "each message is received");
        // Messages share a wait only if the actors have fallen behind.
        Late::unless(all.waits >= self.sent * 9 / 10)
    }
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
    heartbeat: Duration,
}

async fn timed_actor(deadlines: Arc<Deadlines>, id: u64, mut inbox: Inbox) -> Result<Tally, Late> {
    let mut tally = Tally::default();
    loop {
        let now = deadlines.clock.now();
        let previous = deadlines.by_actor.insert(id, now + deadlines.ttl_ticks);
        Late::unless(previous.is_none_or(|deadline| now <= deadline))?;
        match timeout(deadlines.heartbeat, inbox.recv()).await {
            Ok(Some(())) => tally.count_message(&inbox),
            Ok(None) => return Ok(tally),
            Err(_elapsed) => {}
        }
    }
}
