//! A kameo actor that owns an account through a lease. `docs/frameworks.md` explains the recipe.
//! Run it with `cargo run -p demos --bin kameo`.

#[path = "checks/kameo.rs"]
mod checks;
#[path = "checks/harness.rs"]
mod harness;
mod ledger;

use kameo::mailbox::{MailboxReceiver, Signal};
use kameo::prelude::*;
use leasehold::{Holder, Lease};
use ledger::Ledger;
use std::ops::ControlFlow;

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
        me: WeakActorRef<Self>,
        mailbox: &mut MailboxReceiver<Self>,
    ) -> Result<Option<Signal<Self>>, Error> {
        let Some(lease) = &mut self.lease else {
            me.kill(); // An `on_panic` has ignored the error below. It cannot ignore this.
            return std::future::pending().await;
        };
        let signal = lease.renew_until(mailbox.recv()).await;
        Ok(signal.inspect_err(|_| self.lease = None)?) // A lost lease stops the actor.
    }

    // Only for the checks.
    async fn on_panic(
        &mut self,
        _: WeakActorRef<Self>,
        error: PanicError,
    ) -> Result<ControlFlow<ActorStopReason>, Error> {
        Ok(checks::on_panic(error))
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
        let connection = lease.renew_until(self.ledger.connect()).await??;
        let token = lease.renew()?;
        Ok(lease.run(async |_| connection.deposit(token, deposit.0).await).await??)
    }
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    checks::all().await
}
