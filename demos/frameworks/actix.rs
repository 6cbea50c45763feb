//! An actix actor that owns an account through a lease. `docs/frameworks.md` explains the recipe.
//! Run it with `cargo run -p demos --bin actix`.

mod ledger;

use actix::prelude::*;
use leasehold::{Holder, Lease, Leases};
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
        context.wait(acquire.into_actor(self).map(|lease, this, _| this.lease = lease));
    }

    fn stopped(&mut self, _: &mut Context<Self>) {
        self.lease = None; // A `Supervisor` restarts this same value.
    }
}

impl Handler<Deposit> for Account {
    type Result = AtomicResponse<Self, Result<u64, Error>>;

    fn handle(&mut self, Deposit(amount): Deposit, _: &mut Context<Self>) -> Self::Result {
        let lease = self.lease.take();
        let ledger = self.ledger.clone();
        let work = async move {
            let mut lease = lease.ok_or("the actor has no lease")?;
            let token = lease.renew()?;
            let balance = lease.run(async |_| ledger.deposit(token, amount).await).await??;
            lease.renew_for(Duration::MAX)?;
            Ok::<_, Error>((lease, balance))
        };
        AtomicResponse::new(Box::pin(work.into_actor(self).map(|result, this, context| {
            let (lease, balance) = result.inspect_err(|_| context.stop())?;
            this.lease = Some(lease);
            Ok(balance)
        })))
    }
}

impl Supervised for Account {}

struct Stop;

impl Message for Stop {
    type Result = ();
}

impl Handler<Stop> for Account {
    type Result = ();

    fn handle(&mut self, _: Stop, context: &mut Context<Self>) {
        context.stop();
    }
}

async fn check() -> Result<(), Error> {
    let holder = Leases::new().holder("node 1", Duration::from_secs(1));
    let account = |key, ledger| Account { holder: holder.clone(), key, ledger, lease: None };
    let ledger = Ledger::default();
    let neighbour = account("savings", Ledger::default()).start();
    let first = account("cash", ledger.clone()).start();
    assert_eq!(neighbour.send(Deposit(1)).await??, 1);
    assert_eq!(first.send(Deposit(1)).await??, 1);

    let standby = account("cash", ledger.clone());
    let standby = Supervisor::start(|_| standby);
    ledger.hang_next();
    assert!(first.send(Deposit(100)).await?.is_err(), "the hung handler is cancelled");
    assert_eq!(standby.send(Deposit(1)).await??, 2, "the standby takes over");
    assert!(ledger.deliver_late().await.is_err(), "the late write is rejected");
    assert_eq!(neighbour.send(Deposit(1)).await??, 2, "the idle neighbour keeps its lease");

    standby.send(Stop).await?;
    assert_eq!(standby.send(Deposit(1)).await??, 3, "the restarted actor gets its key");
    Ok(())
}

fn main() -> Result<(), Error> {
    System::new().block_on(async { tokio::time::timeout(Duration::from_secs(30), check()).await? })
}
