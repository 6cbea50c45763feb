//! The ways in which ractor feeds, stops and restarts an actor.

use crate::harness::{LONG, run_checks};
use crate::ledger::{Fault, Ledger};
use crate::{Account, Error, Me, Request};
use leasehold::{Holder, Leases};
use ractor::{Actor, ActorCell, ActorRef, SupervisionEvent, call};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

pub(crate) async fn all() -> Result<(), Error> {
    run_checks![
        a_standby_replaces_a_hung_actor().await,
        an_actor_that_queues_for_a_connection_keeps_its_lease().await,
        a_timeout_of_the_pool_fails_only_its_message().await,
        a_supervisor_restarts_and_calls_its_child(End::KillWhileIdle).await,
        a_supervisor_restarts_and_calls_its_child(End::KillInHandler).await,
        a_supervisor_restarts_and_calls_its_child(End::Stop).await,
        a_supervisor_restarts_and_calls_its_child(End::Drain).await,
        a_supervisor_restarts_and_calls_its_child(End::Panic).await,
        a_supervisor_restarts_and_calls_its_child(End::AbortTask).await,
        killing_a_standby_withdraws_its_request().await,
        a_timer_fires_during_a_handler().await,
        a_revoked_handler_replies_and_then_stops().await,
    ];
    Ok(())
}

fn account(holder: &Holder, key: &'static str, ledger: &Ledger) -> Account {
    Account { holder: holder.clone(), key, ledger: ledger.clone(), lease: Default::default() }
}

async fn start(holder: &Holder, key: &'static str, ledger: &Ledger) -> Result<Me, Error> {
    Ok(Actor::spawn(None, account(holder, key, ledger), ()).await?.0)
}

/// Sends a deposit, and returns the receiver of the reply.
fn send(account: &Me, amount: u64) -> Result<oneshot::Receiver<u64>, Error> {
    let (sender, reply) = oneshot::channel();
    account.cast(Request::Deposit(amount, sender.into()))?;
    Ok(reply)
}

/// Replaces a child that has ended, and reports the new child's balance. Meanwhile it has the old child's state.
struct Supervisor {
    holder: Holder,
    ledger: Ledger,
    balances: mpsc::UnboundedSender<u64>,
}

impl Actor for Supervisor {
    type Msg = ();
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<()>, (): ()) -> Result<(), Error> {
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        _: ActorRef<()>,
        event: SupervisionEvent,
        (): &mut (),
    ) -> Result<(), Error> {
        if let SupervisionEvent::ActorTerminated(..) | SupervisionEvent::ActorFailed(..) = event {
            let child = start(&self.holder, "cash", &self.ledger).await?;
            self.balances.send(call!(child, Request::Deposit, 1)?)?;
        }
        Ok(())
    }
}

async fn a_standby_replaces_a_hung_actor() -> Result<(), Error> {
    let holder = Leases::new().holder("node 1", Duration::from_secs(2));
    let ledger = Ledger::default();
    let neighbour = start(&holder, "savings", &Ledger::default()).await?;
    let first = start(&holder, "cash", &ledger).await?;
    assert_eq!(call!(neighbour, Request::Deposit, 1)?, 1);
    assert_eq!(call!(first, Request::Deposit, 1)?, 1);

    let standby = start(&holder, "cash", &ledger).await?;
    ledger.inject(Fault::Hang);
    assert!(call!(first, Request::Deposit, 100).is_err(), "the hung handler is cancelled");
    assert_eq!(call!(standby, Request::Deposit, 1)?, 2, "the standby takes over");
    assert!(ledger.deliver_late().await.is_err(), "the late write is rejected");
    assert_eq!(call!(neighbour, Request::Deposit, 1)?, 2, "the idle neighbour keeps its lease");

    standby.stop_and_wait(None, None).await?;
    assert!(holder.acquire("cash").if_free().await.is_ok(), "a stopped actor has no key");
    Ok(())
}

enum End {
    KillWhileIdle,
    KillInHandler,
    Stop,
    Drain,
    Panic,
    AbortTask,
}

async fn a_supervisor_restarts_and_calls_its_child(end: End) -> Result<(), Error> {
    let holder = Leases::new().holder("node 1", LONG);
    let ledger = Ledger::default();
    let (balances, mut reported) = mpsc::unbounded_channel();
    let supervisor = Supervisor { holder: holder.clone(), ledger: ledger.clone(), balances };
    let supervisor = ActorCell::from(Actor::spawn(None, supervisor, ()).await?.0);
    let child = account(&holder, "cash", &ledger);
    let (child, task) = Actor::spawn_linked(None, child, (), supervisor).await?;
    assert_eq!(call!(child, Request::Deposit, 1)?, 1);

    match end {
        End::KillWhileIdle => child.kill(),
        End::KillInHandler => {
            ledger.inject(Fault::Pause);
            send(&child, 100)?;
            ledger.paused().await;
            child.kill();
        }
        End::Stop => child.stop(None),
        End::Drain => child.drain()?,
        End::Panic => {
            ledger.inject(Fault::Panic);
            send(&child, 100)?;
        }
        End::AbortTask => task.abort(),
    }
    assert_eq!(reported.recv().await, Some(2), "the new child gets the key");
    Ok(())
}

async fn killing_a_standby_withdraws_its_request() -> Result<(), Error> {
    let leases = Leases::new();
    let holder = leases.holder("node 1", LONG);
    let ledger = Ledger::default();
    let owner = holder.acquire("cash").await?;
    let standby = start(&holder, "cash", &ledger).await?;
    while leases.holdings().iter().all(|holding| holding.waiting.is_empty()) {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    standby.kill_and_wait(None).await?;
    drop(owner);
    assert!(holder.acquire("cash").if_free().await.is_ok());
    Ok(())
}

async fn a_timer_fires_during_a_handler() -> Result<(), Error> {
    let ledger = Ledger::default();
    let account = start(&Leases::new().holder("node 1", LONG), "cash", &ledger).await?;
    ledger.inject(Fault::Pause);
    let first = send(&account, 1)?;
    ledger.paused().await;

    let (sender, timed) = oneshot::channel();
    account.send_after(Duration::ZERO, || Request::Deposit(1, sender.into())).await??;
    ledger.resume();
    assert_eq!((first.await?, timed.await?), (1, 2));
    Ok(())
}

async fn a_revoked_handler_replies_and_then_stops() -> Result<(), Error> {
    let leases = Leases::new();
    let ledger = Ledger::default();
    let account = start(&leases.holder("node 1", LONG), "cash", &ledger).await?;
    ledger.inject(Fault::Pause);
    let running = send(&account, 1)?;
    let queued = send(&account, 100)?;
    ledger.paused().await;

    let revoked = leases.revoke_all(LONG);
    ledger.resume();
    assert_eq!(running.await?, 1, "a deposit that was made is confirmed");
    assert!(queued.await.is_err(), "no new work starts");
    revoked.await?;
    Ok(account.wait(None).await?)
}

async fn an_actor_that_queues_for_a_connection_keeps_its_lease() -> Result<(), Error> {
    let holder = Leases::new().holder("node 1", Duration::from_secs(2));
    let ledger = Ledger::default();
    let account = start(&holder, "cash", &ledger).await?;
    ledger.inject(Fault::Queue { pool_timeout: LONG });
    let reply = send(&account, 1)?;
    let (reply, resumed) = tokio::join!(reply, ledger.resume_after_a_term(&holder));
    assert_eq!(reply?, 1);
    Ok(resumed?)
}

async fn a_timeout_of_the_pool_fails_only_its_message() -> Result<(), Error> {
    let holder = Leases::new().holder("node 1", LONG);
    let ledger = Ledger::default();
    let account = start(&holder, "cash", &ledger).await?;
    ledger.inject(Fault::Queue { pool_timeout: Duration::from_millis(10) });
    assert!(send(&account, 1)?.await.is_err());
    assert_eq!(send(&account, 2)?.await?, 2);
    Ok(())
}
