//! A ractor actor that owns an account through a lease. `docs/frameworks.md` explains the recipe.
//! Run it with `cargo run -p demos --bin ractor`.

#[path = "checks/ractor.rs"]
mod checks;
#[path = "checks/harness.rs"]
mod harness;
mod ledger;

use leasehold::{Holder, Lease};
use ledger::Ledger;
use ractor::{Actor, ActorProcessingErr as Error, ActorRef, RpcReplyPort};
use std::time::Duration;
use tokio::sync::Mutex;

struct Account {
    holder: Holder,
    key: &'static str,
    ledger: Ledger,
    lease: Mutex<Option<Lease>>,
}

enum Request {
    Deposit(u64, RpcReplyPort<u64>),
}

type Me = ActorRef<Request>;

impl Actor for Account {
    type Msg = Request;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: Me, (): ()) -> Result<(), Error> {
        Ok(()) // Waiting for the key here would hold up the caller of `spawn`.
    }

    async fn post_start(&self, _: Me, _: &mut ()) -> Result<(), Error> {
        let mut lease = self.holder.acquire(self.key).await?;
        lease.renew_for(Duration::MAX)?;
        *self.lease.lock().await = Some(lease);
        Ok(())
    }

    async fn handle(&self, _: Me, request: Request, _: &mut ()) -> Result<(), Error> {
        let Request::Deposit(amount, reply) = request;
        let mut lease = self.lease.lock().await;
        let lease = lease.as_mut().expect("the actor is running");
        // If the pool times out, dropping `reply` fails the call. An error would stop the actor.
        if let Ok(connection) = lease.renew_until(self.ledger.connect()).await? {
            let token = lease.renew()?;
            let balance = lease.run(async |_| connection.deposit(token, amount).await).await??;
            let _ = reply.send(balance); // The caller may have gone.
        }
        lease.renew_for(Duration::MAX)?;
        Ok(())
    }

    async fn post_stop(&self, _: Me, _: &mut ()) -> Result<(), Error> {
        *self.lease.lock().await = None; // The key is free before the stop is reported.
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    checks::all().await
}
