//! Our side: a set of `leasehold-actors`.

use std::time::Duration;

use leasehold_actors::{Actor, Actors, Builder, Context, Fatal, Handler};

use super::{Counters, IDLE_TIMEOUT, System};

/// The time limit of a step, as a service would set it.
pub(super) const TERM: Duration = Duration::from_secs(5);

pub(super) struct Counter(u64);

impl Actor for Counter {
    type Key = u64;
    type Shared = ();

    async fn start(_: &Context<Self>) -> Result<Self, Fatal> {
        Ok(Self(0))
    }
}

impl Handler<u64> for Counter {
    type Reply = u64;

    async fn handle(&mut self, _: &Context<Self>, amount: u64) -> Result<u64, Fatal> {
        self.0 += amount;
        Ok(self.0)
    }
}

impl Counters for Actors<Counter> {
    #[inline(always)]
    async fn add(&self, id: u64, amount: u64) -> u64 {
        self.call(&id, amount).await.expect("the actor replies")
    }
}

pub(super) fn builder(term: Duration) -> Builder<Counter> {
    Actors::builder("counters", term).idle_timeout(IDLE_TIMEOUT)
}

/// Returns a set without a limit, in which no actor runs yet.
pub(super) fn system(threads: usize) -> System<Actors<Counter>> {
    System::on_tokio(threads, || builder(TERM).build(()))
}
