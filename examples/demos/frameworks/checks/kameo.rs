//! The ways in which kameo feeds, stops and restarts an actor.

use crate::harness::{LONG, run_checks};
use crate::ledger::{Fault, Ledger};
use crate::{Account, Deposit, Error};
use futures_util::stream;
use kameo::message::StreamMessage;
use kameo::prelude::*;
use kameo::supervision::RestartPolicy;
use leasehold::{Holder, Leases};
use std::ops::ControlFlow;
use std::sync::Mutex;
use std::time::Duration;

pub(crate) async fn all() -> Result<(), Error> {
    run_checks![
        a_standby_replaces_a_hung_actor().await,
        an_actor_that_queues_for_a_connection_keeps_its_lease().await,
        a_timeout_of_the_pool_fails_only_its_message().await,
        a_revoked_idle_actor_stops(OnPanic::Stop).await,
        a_revoked_idle_actor_stops(OnPanic::Continue).await,
        a_revoked_handler_replies_and_then_stops(OnPanic::Stop).await,
        a_revoked_handler_replies_and_then_stops(OnPanic::Continue).await,
        a_supervisor_restarts_a_revoked_actor(OnPanic::Stop).await,
        a_supervisor_restarts_a_revoked_actor(OnPanic::Continue).await,
        an_actor_that_survives_a_panic_keeps_its_lease().await,
        a_kill_during_a_handler_frees_the_key().await,
        a_stream_feeds_the_actor().await,
    ];
    Ok(())
}

#[derive(Clone, Copy)]
enum OnPanic {
    Stop,
    Continue,
}

static ON_PANIC: Mutex<OnPanic> = Mutex::new(OnPanic::Stop);

/// Returns the result of the `on_panic` hook.
pub(crate) fn on_panic(error: PanicError) -> ControlFlow<ActorStopReason> {
    match *ON_PANIC.lock().unwrap() {
        OnPanic::Stop => ControlFlow::Break(ActorStopReason::Panicked(error)),
        OnPanic::Continue => ControlFlow::Continue(()),
    }
}

/// Returns leases, and the arguments of an account on them whose term is never reached.
fn setup(on_panic: OnPanic) -> (Leases, Ledger, (Holder, &'static str, Ledger)) {
    *ON_PANIC.lock().unwrap() = on_panic;
    let leases = Leases::new();
    let ledger = Ledger::default();
    let cash = (leases.holder("node 1", LONG), "cash", ledger.clone());
    (leases, ledger, cash)
}

async fn deposit(account: &ActorRef<Account>, amount: u64) -> Result<u64, Error> {
    Ok(account.ask(Deposit(amount)).await.map_err(|error| error.to_string())?)
}

struct Supervisor;

impl Actor for Supervisor {
    type Args = Self;
    type Error = Error;

    async fn on_start(this: Self, _: ActorRef<Self>) -> Result<Self, Error> {
        Ok(this)
    }
}

impl Message<StreamMessage<Deposit, (), ()>> for Account {
    type Reply = Result<(), Error>;

    async fn handle(
        &mut self,
        message: StreamMessage<Deposit, (), ()>,
        _: &mut Context<Self, Self::Reply>,
    ) -> Self::Reply {
        if let StreamMessage::Next(Deposit(amount)) = message {
            let token = self.lease.as_mut().expect("the actor is running").renew()?;
            self.ledger.connect().await?.deposit(token, amount).await?;
        }
        Ok(())
    }
}

async fn a_standby_replaces_a_hung_actor() -> Result<(), Error> {
    let holder = Leases::new().holder("node 1", Duration::from_secs(2));
    let ledger = Ledger::default();
    let cash = (holder.clone(), "cash", ledger.clone());
    let neighbour = Account::spawn((holder.clone(), "savings", Ledger::default()));
    let first = Account::spawn(cash.clone());
    assert_eq!(deposit(&neighbour, 1).await?, 1);
    assert_eq!(deposit(&first, 1).await?, 1);

    let prepared = Account::prepare();
    let standby = prepared.actor_ref().clone();
    let task = prepared.spawn(cash);
    ledger.inject(Fault::Hang);
    assert!(deposit(&first, 100).await.is_err(), "the hung handler is cancelled");
    assert_eq!(deposit(&standby, 1).await?, 2, "the standby takes over");
    assert!(ledger.deliver_late().await.is_err(), "the late write is rejected");
    assert_eq!(deposit(&neighbour, 1).await?, 2, "the idle neighbour keeps its lease");

    standby.stop_gracefully().await?;
    let _stopped_actor = task.await?;
    assert!(holder.acquire("cash").if_free().await.is_ok(), "a stopped actor has no key");
    Ok(())
}

async fn a_revoked_idle_actor_stops(on_panic: OnPanic) -> Result<(), Error> {
    let (leases, _, cash) = setup(on_panic);
    let account = Account::spawn(cash);
    assert_eq!(deposit(&account, 1).await?, 1);
    leases.revoke("cash", LONG).await?;
    account.wait_for_shutdown().await;
    Ok(())
}

async fn a_revoked_handler_replies_and_then_stops(on_panic: OnPanic) -> Result<(), Error> {
    let (leases, ledger, cash) = setup(on_panic);
    let account = Account::spawn(cash);
    ledger.inject(Fault::Pause);
    let shut_down = async {
        ledger.paused().await;
        let revoked = leases.revoke_all(LONG);
        ledger.resume();
        revoked.await
    };
    let (reply, revoked) = tokio::join!(deposit(&account, 1), shut_down);
    assert_eq!(reply?, 1, "a deposit that was made is confirmed");
    revoked?;
    account.wait_for_shutdown().await;
    Ok(())
}

/// A transient child is restarted only if its stop counts as a failure.
async fn a_supervisor_restarts_a_revoked_actor(on_panic: OnPanic) -> Result<(), Error> {
    let (leases, _, cash) = setup(on_panic);
    let supervisor = Supervisor::spawn(Supervisor);
    let child = Account::supervise(&supervisor, cash).restart_policy(RestartPolicy::Transient);
    let child = child.spawn().await;
    assert_eq!(deposit(&child, 1).await?, 1);

    leases.revoke("cash", LONG).await?;
    // kameo rejects a request that arrives while it stops the old actor.
    while leases.owner("cash").await?.is_none() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(deposit(&child, 1).await?, 2);
    Ok(())
}

async fn an_actor_that_survives_a_panic_keeps_its_lease() -> Result<(), Error> {
    let (_, ledger, cash) = setup(OnPanic::Continue);
    let account = Account::spawn(cash);
    ledger.inject(Fault::Panic);
    assert!(deposit(&account, 100).await.is_err());
    assert_eq!(deposit(&account, 1).await?, 1);
    Ok(())
}

async fn a_kill_during_a_handler_frees_the_key() -> Result<(), Error> {
    let (_, ledger, cash) = setup(OnPanic::Stop);
    let prepared = Account::prepare();
    let account = prepared.actor_ref().clone();
    let task = prepared.spawn(cash.clone());
    ledger.inject(Fault::Pause);
    account.tell(Deposit(100)).await.map_err(|error| error.to_string())?;
    ledger.paused().await;

    account.kill();
    let _stopped_actor = task.await?;
    assert_eq!(deposit(&Account::spawn(cash), 1).await?, 1);
    Ok(())
}

async fn a_stream_feeds_the_actor() -> Result<(), Error> {
    let (_, _, cash) = setup(OnPanic::Stop);
    let account = Account::spawn(cash);
    let feeder = account.attach_stream(stream::iter((0..500).map(|_| Deposit(1))), (), ());
    assert!(feeder.await?.is_ok());
    assert_eq!(deposit(&account, 0).await?, 500);
    Ok(())
}

async fn an_actor_that_queues_for_a_connection_keeps_its_lease() -> Result<(), Error> {
    let holder = Leases::new().holder("node 1", Duration::from_secs(2));
    let ledger = Ledger::default();
    let account = Account::spawn((holder.clone(), "cash", ledger.clone()));
    ledger.inject(Fault::Queue { pool_timeout: LONG });
    let reply = deposit(&account, 1);
    let (reply, resumed) = tokio::join!(reply, ledger.resume_after_a_term(&holder));
    assert_eq!(reply?, 1);
    Ok(resumed?)
}

async fn a_timeout_of_the_pool_fails_only_its_message() -> Result<(), Error> {
    let (_leases, ledger, cash) = setup(OnPanic::Stop);
    let account = Account::spawn(cash);
    ledger.inject(Fault::Queue { pool_timeout: Duration::from_millis(10) });
    assert!(deposit(&account, 1).await.is_err());
    assert_eq!(deposit(&account, 2).await?, 2);
    Ok(())
}
