//! An actix actor that owns an account through a lease. `docs/frameworks.md` explains the recipe.
//! Run it with `cargo run -p demos --bin actix`.

#[path = "checks/actix.rs"]
mod checks;
#[path = "checks/harness.rs"]
mod harness;
mod ledger;

use actix::prelude::*;
use leasehold::{Holder, Lease};
use ledger::Ledger;
use std::time::Duration;

type Error = Box<dyn std::error::Error + Send + Sync>;

struct Account {
    holder: Holder,
    key: &'static str,
    ledger: Ledger,
    lease: Option<Lease>,
}

struct Deposit(u64);

impl Message for Deposit {
    type Result = Result<u64, Error>;
}

impl Actor for Account {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        let request = self.holder.acquire(self.key);
        let acquire = async move {
            let mut lease = request.await.ok()?;
            lease.renew_for(Duration::MAX).ok()?;
            Some(lease)
        };
        // `wait` holds messages back until the actor has its key.
        context.wait(acquire.into_actor(self).map(|lease, this, context| {
            this.lease = lease;
            if this.lease.is_none() {
                // Not at once, or a `Supervisor` would restart it without ever yielding.
                context.run_later(Duration::from_millis(100), |_, context| context.terminate());
            }
        }));
    }

    // Only for the checks.
    fn stopping(&mut self, _: &mut Context<Self>) -> Running {
        checks::stopping()
    }

    fn stopped(&mut self, _: &mut Context<Self>) {
        self.lease = None; // A `Supervisor` restarts this same value.
    }
}

impl Handler<Deposit> for Account {
    type Result = AtomicResponse<Self, Result<u64, Error>>;

    fn handle(&mut self, Deposit(amount): Deposit, _: &mut Context<Self>) -> Self::Result {
        // Take the lease only when this response runs. A timer or a stream may come first.
        let work = fut::ready(()).then(move |(), this: &mut Self, _| {
            let mut lease = this.lease.take();
            let ledger = this.ledger.clone();
            fut::wrap_future(async move {
                let reply = deposit(lease.as_mut(), &ledger, amount).await;
                (lease, reply)
            })
        });
        AtomicResponse::new(Box::pin(work.map(|(lease, reply), this, context| {
            this.lease = lease;
            if this.lease.as_mut().is_some_and(|lease| lease.renew_for(Duration::MAX).is_err()) {
                context.terminate(); // Unlike `stop`, this cannot be vetoed.
            }
            reply // The deposit counts even if the lease has been revoked since.
        })))
    }
}

async fn deposit(lease: Option<&mut Lease>, ledger: &Ledger, amount: u64) -> Result<u64, Error> {
    let lease = lease.ok_or("the actor has no lease")?;
    let connection = lease.renew_until(ledger.connect()).await??;
    let token = lease.renew()?;
    Ok(lease.run(async |_| connection.deposit(token, amount).await).await??)
}

fn main() -> Result<(), Error> {
    System::new().block_on(checks::all())
}
