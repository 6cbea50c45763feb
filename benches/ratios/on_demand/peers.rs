//! The peers. Each finds its actors in a `DashMap`, and calls them in its fastest way.
//!
//! None has a lease, so nothing replaces an actor that hangs. Only [`Senders`] bounds its mailboxes and has an idle
//! timeout, as we do. `Cargo.toml` turns off the spans of kameo and ractor.

use std::sync::Arc;

use actix::ArbiterHandle;
use dashmap::DashMap;
use foldhash::fast::RandomState;
use kameo::actor::Spawn;
use ractor::{ActorProcessingErr, ActorRuntime};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::executor::{Arbiters, Executor};
use super::{CALLERS, Counters, IDLE_TIMEOUT, System};

/// An amount, and where to send the sum.
type Letter = (u64, oneshot::Sender<u64>);

/// The address of each actor, by its key.
struct Directory<A>(DashMap<u64, A, RandomState>);

impl<A> Default for Directory<A> {
    fn default() -> Self {
        Self(DashMap::default())
    }
}

impl<A> Directory<A> {
    /// Starts the actor if needed, and passes its address to `send`. That runs under the shard's lock, to save a clone.
    #[inline(always)]
    fn with<R>(&self, id: u64, start: impl FnOnce() -> A, send: impl FnOnce(&A) -> R) -> R {
        if let Some(address) = self.0.get(&id) {
            return send(&address);
        }
        send(&self.0.entry(id).or_insert_with(start))
    }
}

/// Tasks that receive from a bounded channel under `tokio::time::timeout`.
#[derive(Default)]
pub(super) struct Senders(Arc<Directory<mpsc::Sender<Letter>>>);

impl Senders {
    fn start(&self, id: u64) -> mpsc::Sender<Letter> {
        let (mailbox, mut inbox) = mpsc::channel::<Letter>(CALLERS);
        let directory = self.0.clone();
        tokio::spawn(async move {
            let mut sum = 0;
            while let Ok(Some((amount, reply))) = timeout(IDLE_TIMEOUT, inbox.recv()).await {
                sum += amount;
                _ = reply.send(sum);
            }
            directory.0.remove(&id);
        });
        mailbox
    }
}

impl Counters for Senders {
    #[inline(always)]
    async fn add(&self, id: u64, amount: u64) -> u64 {
        let (reply, replied) = oneshot::channel();
        let sent = self.0.with(id, || self.start(id), |mailbox| mailbox.try_send((amount, reply)));
        sent.expect("the mailbox has room for all callers");
        replied.await.expect("the actor replies")
    }
}

/// Tasks that receive from an unbounded channel for ever: the least that an actor on tokio can do.
#[derive(Default)]
pub(super) struct Bare(Directory<mpsc::UnboundedSender<Letter>>);

impl Bare {
    fn start() -> mpsc::UnboundedSender<Letter> {
        let (mailbox, mut inbox) = mpsc::unbounded_channel::<Letter>();
        tokio::spawn(async move {
            let mut sum = 0;
            while let Some((amount, reply)) = inbox.recv().await {
                sum += amount;
                _ = reply.send(sum);
            }
        });
        mailbox
    }
}

impl Counters for Bare {
    #[inline(always)]
    async fn add(&self, id: u64, amount: u64) -> u64 {
        let (reply, replied) = oneshot::channel();
        let sent = self.0.with(id, Self::start, |mailbox| mailbox.send((amount, reply)));
        sent.expect("the actor is running");
        replied.await.expect("the actor replies")
    }
}

#[derive(Default)]
pub(super) struct Kameo(Directory<kameo::actor::ActorRef<KameoCounter>>);

#[derive(kameo::Actor)]
struct KameoCounter(u64);

impl kameo::message::Message<u64> for KameoCounter {
    type Reply = u64;

    async fn handle(&mut self, amount: u64, _: &mut kameo::message::Context<Self, u64>) -> u64 {
        self.0 += amount;
        self.0
    }
}

impl Counters for Kameo {
    #[inline(always)]
    async fn add(&self, id: u64, amount: u64) -> u64 {
        // The default mailbox is bounded, and takes a permit of a semaphore for each message.
        let start =
            || KameoCounter::spawn_with_mailbox(KameoCounter(0), kameo::mailbox::unbounded());
        // A request borrows its address until the reply. `try_enqueue` does not, but allocates.
        let actor = self.0.with(id, start, Clone::clone);
        // Without `send`, the request would be boxed.
        actor.ask(amount).send().await.expect("the actor replies")
    }
}

#[derive(Default)]
pub(super) struct Ractor(Directory<ractor::ActorRef<Letter>>);

struct RactorCounter;

impl ractor::Actor for RactorCounter {
    type Msg = Letter;
    type State = u64;
    type Arguments = ();

    async fn pre_start(
        &self,
        _: ractor::ActorRef<Letter>,
        (): (),
    ) -> Result<u64, ActorProcessingErr> {
        Ok(0)
    }

    async fn handle(
        &self,
        _: ractor::ActorRef<Letter>,
        (amount, reply): Letter,
        sum: &mut u64,
    ) -> Result<(), ActorProcessingErr> {
        *sum += amount;
        _ = reply.send(*sum);
        Ok(())
    }
}

impl Counters for Ractor {
    #[inline(always)]
    async fn add(&self, id: u64, amount: u64) -> u64 {
        let start =
            || ActorRuntime::spawn_instant(None, RactorCounter, ()).expect("it has no name").0;
        // This is what `call` does, which would need a clone of the address.
        let (reply, replied) = oneshot::channel();
        let is_sent = self.0.with(id, start, |actor| actor.cast((amount, reply)).is_ok());
        assert!(is_sent, "the actor is running");
        replied.await.expect("the actor replies")
    }
}

/// Actors with synchronous handlers, which their keys assign to the arbiters.
pub(super) struct Actix {
    directory: Directory<actix::Addr<ActixCounter>>,
    arbiters: Vec<ArbiterHandle>,
}

struct ActixCounter(u64);

impl actix::Actor for ActixCounter {
    type Context = actix::Context<Self>;
}

struct Add(u64);

impl actix::Message for Add {
    type Result = u64;
}

impl actix::Handler<Add> for ActixCounter {
    type Result = u64;

    fn handle(&mut self, Add(amount): Add, _: &mut Self::Context) -> u64 {
        self.0 += amount;
        self.0
    }
}

impl Actix {
    pub(super) fn system(threads: usize) -> System<Self> {
        let arbiters = Arbiters::start(threads);
        let counters =
            Arc::new(Self { directory: Directory::default(), arbiters: arbiters.handles() });
        System { counters, executor: Executor::Actix(arbiters) }
    }

    fn start(&self, id: u64) -> actix::Addr<ActixCounter> {
        let arbiter = &self.arbiters[id as usize % self.arbiters.len()];
        actix::Actor::start_in_arbiter(arbiter, |context: &mut actix::Context<_>| {
            // Zero means unbounded.
            context.set_mailbox_capacity(0);
            ActixCounter(0)
        })
    }
}

impl Counters for Actix {
    #[inline(always)]
    async fn add(&self, id: u64, amount: u64) -> u64 {
        // A clone of the address would allocate twice.
        let request = self.directory.with(id, || self.start(id), |actor| actor.send(Add(amount)));
        request.await.expect("the actor replies")
    }
}
