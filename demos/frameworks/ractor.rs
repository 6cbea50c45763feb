//! A ractor actor that owns an account through a lease. `docs/frameworks.md` explains the recipe.
//! Run it with `cargo run -p demos --bin ractor`.

mod ledger;

use leasehold::{Holder, Lease, Leases};
use ledger::Ledger;
use ractor::{Actor, ActorProcessingErr as Error, ActorRef, RpcReplyPort, call};
use std::time::Duration;

struct Account {
    holder: Holder,
    key: &'static str,
    ledger: Ledger,
}

enum Request {
    Deposit(u64, RpcReplyPort<u64>),
}

type Me = ActorRef<Request>;

impl Actor for Account {
    type Msg = Request;
    type State = Option<Lease>;
    type Arguments = ();

    async fn pre_start(&self, _: Me, (): ()) -> Result<Self::State, Error> {
        Ok(None) // Waiting for the key here would hold up the caller of `spawn`.
    }

    async fn post_start(&self, _: Me, state: &mut Self::State) -> Result<(), Error> {
        let lease = state.insert(self.holder.acquire(self.key).await?);
        lease.renew_for(Duration::MAX)?;
        Ok(())
    }

    async fn handle(&self, _: Me, request: Request, state: &mut Self::State) -> Result<(), Error> {
        let Request::Deposit(amount, reply) = request;
        let lease = state.as_mut().expect("the actor is running");
        let token = lease.renew()?;
        let balance = lease.run(async |_| self.ledger.deposit(token, amount).await).await??;
        let _ = reply.send(balance); // The caller may have gone.
        lease.renew_for(Duration::MAX)?;
        Ok(())
    }

    async fn post_stop(&self, _: Me, state: &mut Self::State) -> Result<(), Error> {
        *state = None; // ractor sends the state to the supervisor, which may keep it.
        Ok(())
    }
}

/// Never reads its events, so they keep the last state of each child that has stopped.
struct Supervisor;

impl Actor for Supervisor {
    type Msg = ();
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<()>, (): ()) -> Result<Self::State, Error> {
        Ok(())
    }

    async fn post_start(&self, _: ActorRef<()>, _: &mut Self::State) -> Result<(), Error> {
        std::future::pending().await
    }
}

async fn check() -> Result<(), Error> {
    let holder = Leases::new().holder("node 1", Duration::from_secs(1));
    let (supervisor, _) = Actor::spawn(None, Supervisor, ()).await?;
    let start = |key, ledger| {
        let account = Account { holder: holder.clone(), key, ledger };
        Actor::spawn_linked(None, account, (), supervisor.get_cell())
    };
    let ledger = Ledger::default();
    let (neighbour, _) = start("savings", Ledger::default()).await?;
    let (first, _) = start("cash", ledger.clone()).await?;
    assert_eq!(call!(neighbour, Request::Deposit, 1)?, 1);
    assert_eq!(call!(first, Request::Deposit, 1)?, 1);

    let (standby, _) = start("cash", ledger.clone()).await?;
    ledger.hang_next();
    assert!(call!(first, Request::Deposit, 100).is_err(), "the hung handler is cancelled");
    assert_eq!(call!(standby, Request::Deposit, 1)?, 2, "the standby takes over");
    assert!(ledger.deliver_late().await.is_err(), "the late write is rejected");
    assert_eq!(call!(neighbour, Request::Deposit, 1)?, 2, "the idle neighbour keeps its lease");

    standby.stop_and_wait(None, None).await?;
    let (restarted, _) = start("cash", ledger).await?;
    assert_eq!(call!(restarted, Request::Deposit, 1)?, 3, "the restarted actor gets its key");
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    tokio::time::timeout(Duration::from_secs(30), check()).await?
}
