//! A kameo actor that owns an account through a lease. `docs/frameworks.md` explains the recipe.
//! Run it with `cargo run -p demos --bin kameo`.

mod ledger;

use kameo::mailbox::{MailboxReceiver, Signal};
use kameo::prelude::*;
use leasehold::{Holder, Lease, Leases};
use ledger::Ledger;
use std::time::Duration;

type Error = Box<dyn std::error::Error + Send + Sync>;

struct Account {
    lease: Option<Lease>,
    ledger: Ledger,
}

struct Deposit(u64);

impl Actor for Account {
    type Args = (Holder, &'static str, Ledger);
    type Error = Error;

    async fn on_start((holder, key, ledger): Self::Args, _: ActorRef<Self>) -> Result<Self, Error> {
        Ok(Self { lease: Some(holder.acquire(key).await?), ledger })
    }

    async fn next(
        &mut self,
        _: WeakActorRef<Self>,
        mailbox: &mut MailboxReceiver<Self>,
    ) -> Result<Option<Signal<Self>>, Error> {
        let lease = self.lease.as_mut().expect("the actor is running");
        Ok(lease.renew_until(mailbox.recv()).await?) // A lost lease stops the actor.
    }

    async fn on_stop(&mut self, _: WeakActorRef<Self>, _: ActorStopReason) -> Result<(), Error> {
        self.lease = None; // The task's `JoinHandle` keeps the actor.
        Ok(())
    }
}

impl Message<Deposit> for Account {
    type Reply = Result<u64, Error>;

    async fn handle(
        &mut self,
        deposit: Deposit,
        _: &mut Context<Self, Self::Reply>,
    ) -> Self::Reply {
        let lease = self.lease.as_mut().expect("the actor is running");
        let token = lease.renew()?;
        Ok(lease.run(async |_| self.ledger.deposit(token, deposit.0).await).await??)
    }
}

async fn deposit(account: &ActorRef<Account>, amount: u64) -> Result<u64, Error> {
    Ok(account.ask(Deposit(amount)).await.map_err(|error| error.to_string())?)
}

async fn check() -> Result<(), Error> {
    let holder = Leases::new().holder("node 1", Duration::from_secs(1));
    let ledger = Ledger::default();
    let cash = (holder.clone(), "cash", ledger.clone());
    let neighbour = Account::spawn((holder.clone(), "savings", Ledger::default()));
    let first = Account::spawn(cash.clone());
    assert_eq!(deposit(&neighbour, 1).await?, 1);
    assert_eq!(deposit(&first, 1).await?, 1);

    let prepared = Account::prepare();
    let standby = prepared.actor_ref().clone();
    let task = prepared.spawn(cash.clone());
    ledger.hang_next();
    assert!(deposit(&first, 100).await.is_err(), "the hung handler is cancelled");
    assert_eq!(deposit(&standby, 1).await?, 2, "the standby takes over");
    assert!(ledger.deliver_late().await.is_err(), "the late write is rejected");
    assert_eq!(deposit(&neighbour, 1).await?, 2, "the idle neighbour keeps its lease");

    standby.stop_gracefully().await?;
    let _stopped_actor = task.await?;
    assert!(holder.acquire("cash").if_free().await.is_ok(), "a restart need not wait for a term");
    let restarted = Account::spawn(cash);
    assert_eq!(deposit(&restarted, 1).await?, 3, "the restarted actor gets its key");
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    tokio::time::timeout(Duration::from_secs(30), check()).await?
}
