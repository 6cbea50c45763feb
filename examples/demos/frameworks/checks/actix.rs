//! The ways in which actix feeds, stops and restarts an actor.

use crate::harness::{LONG, run_checks};
use crate::ledger::{Fault, Ledger};
use crate::{Account, Deposit, Error};
use actix::prelude::*;
use futures_util::{FutureExt, stream};
use leasehold::{Holder, Leases};
use std::cell::Cell;
use std::time::Duration;
use tokio::time::sleep;

pub(crate) async fn all() -> Result<(), Error> {
    run_checks![
        a_standby_replaces_a_hung_actor().await,
        an_actor_that_queues_for_a_connection_keeps_its_lease().await,
        a_timeout_of_the_pool_fails_only_its_message().await,
        a_handler_is_called_between_two_messages(Feed::Notify).await,
        a_handler_is_called_between_two_messages(Feed::Timer).await,
        a_handler_is_called_between_two_messages(Feed::MessageStream).await,
        a_handler_is_called_between_two_messages(Feed::SynchronousTimer).await,
        a_handler_is_called_between_two_messages(Feed::SynchronousStream).await,
        a_revoked_handler_replies_and_then_stops(Running::Stop).await,
        a_revoked_handler_replies_and_then_stops(Running::Continue).await,
        a_supervised_actor_does_not_spin_after_a_shutdown().await,
        a_standby_stops_at_a_shutdown().await,
        a_panic_frees_the_key().await,
        stopping_the_arbiter_frees_the_key().await,
    ];
    Ok(())
}

fn account(holder: &Holder, key: &'static str, ledger: &Ledger) -> Account {
    Account { holder: holder.clone(), key, ledger: ledger.clone(), lease: None }
}

/// Returns leases, and an account on them whose term is never reached.
fn setup() -> (Leases, Ledger, Account) {
    let leases = Leases::new();
    let ledger = Ledger::default();
    let account = account(&leases.holder("node 1", LONG), "cash", &ledger);
    (leases, ledger, account)
}

async fn until_stopped(account: &Addr<Account>) {
    while account.connected() {
        sleep(Duration::from_millis(1)).await;
    }
}

thread_local! {
    static HAS_VETO: Cell<bool> = const { Cell::new(false) };
}

/// Returns the result of the `stopping` hook.
pub(crate) fn stopping() -> Running {
    if HAS_VETO.take() { Running::Continue } else { Running::Stop }
}

impl Supervised for Account {
    /// Sends a message at each start, as an actor that loads its state does.
    fn restarting(&mut self, context: &mut Context<Self>) {
        context.notify(Deposit(0));
    }
}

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

/// Makes the actor feed itself a deposit that bypasses its mailbox.
enum Feed {
    Notify,
    Timer,
    MessageStream,
    SynchronousTimer,
    SynchronousStream,
}

impl Message for Feed {
    type Result = ();
}

impl Handler<Feed> for Account {
    type Result = ();

    fn handle(&mut self, feed: Feed, context: &mut Context<Self>) {
        let once = || stream::iter([Deposit(1)]);
        match feed {
            Feed::Notify => context.notify(Deposit(1)),
            Feed::Timer => _ = context.notify_later(Deposit(1), Duration::ZERO),
            Feed::MessageStream => context.add_message_stream(once()),
            Feed::SynchronousTimer => {
                context.run_later(Duration::ZERO, |this, _| this.deposit_now(1));
            }
            Feed::SynchronousStream => _ = context.add_stream(once()),
        }
    }
}

impl StreamHandler<Deposit> for Account {
    fn handle(&mut self, Deposit(amount): Deposit, _: &mut Context<Self>) {
        self.deposit_now(amount);
    }

    /// The default stops the actor.
    fn finished(&mut self, _: &mut Context<Self>) {}
}

impl Account {
    fn deposit_now(&mut self, amount: u64) {
        let lease = self.lease.as_mut().expect("a synchronous handler finds the lease");
        let token = lease.renew().unwrap();
        let connection = self.ledger.connect().now_or_never().unwrap().unwrap();
        connection.deposit(token, amount).now_or_never().unwrap().unwrap();
        lease.renew_for(Duration::MAX).unwrap();
    }
}

async fn a_standby_replaces_a_hung_actor() -> Result<(), Error> {
    let holder = Leases::new().holder("node 1", Duration::from_secs(2));
    let ledger = Ledger::default();
    let neighbour = account(&holder, "savings", &Ledger::default()).start();
    let first = account(&holder, "cash", &ledger).start();
    assert_eq!(neighbour.send(Deposit(1)).await??, 1);
    assert_eq!(first.send(Deposit(1)).await??, 1);

    let standby = account(&holder, "cash", &ledger);
    let standby = Supervisor::start(|_| standby);
    ledger.inject(Fault::Hang);
    assert!(first.send(Deposit(100)).await?.is_err(), "the hung handler is cancelled");
    until_stopped(&first).await;
    assert_eq!(standby.send(Deposit(1)).await??, 2, "the standby takes over");
    assert!(ledger.deliver_late().await.is_err(), "the late write is rejected");
    assert_eq!(neighbour.send(Deposit(1)).await??, 2, "the idle neighbour keeps its lease");

    standby.send(Stop).await?;
    assert_eq!(standby.send(Deposit(1)).await??, 3, "the restarted actor gets its key");
    Ok(())
}

/// actix polls timers and streams after it has called a handler, and before it runs the handler's response.
async fn a_handler_is_called_between_two_messages(feed: Feed) -> Result<(), Error> {
    let (_, ledger, account) = setup();
    let account = account.start();
    ledger.inject(Fault::Pause);
    account.do_send(feed);
    let first = account.send(Deposit(1));
    ledger.paused().await;

    // The feed is due by the end of this sleep, as the same timers drive both.
    sleep(Duration::from_millis(5)).await;
    let second = account.send(Deposit(1));
    ledger.resume();
    first.await??;
    second.await??;
    assert_eq!(account.send(Deposit(0)).await??, 3, "all three are served");
    Ok(())
}

async fn a_revoked_handler_replies_and_then_stops(stopping: Running) -> Result<(), Error> {
    HAS_VETO.set(stopping == Running::Continue);
    let (leases, ledger, account) = setup();
    let account = account.start();
    ledger.inject(Fault::Pause);
    let running = account.send(Deposit(1));
    let queued = account.send(Deposit(100));
    ledger.paused().await;

    let revoked = leases.revoke_all(LONG);
    ledger.resume();
    assert_eq!(running.await??, 1, "a deposit that was made is confirmed");
    assert!(!matches!(queued.await, Ok(Ok(_))), "no new work starts");
    revoked.await?;
    until_stopped(&account).await;
    HAS_VETO.set(false);
    Ok(())
}

async fn a_supervised_actor_does_not_spin_after_a_shutdown() -> Result<(), Error> {
    let (leases, _, account) = setup();
    let account = Supervisor::start(|_| account);
    assert_eq!(account.send(Deposit(1)).await??, 1);

    let closed = leases.close();
    let _revoked = leases.revoke_all(LONG);
    for _ in 0..3 {
        assert!(!matches!(account.send(Deposit(1)).await, Ok(Ok(_))), "callers get an error");
    }
    Ok(closed.await?)
}

async fn a_standby_stops_at_a_shutdown() -> Result<(), Error> {
    let (leases, _, account) = setup();
    let _owner = account.holder.acquire("cash").await?;
    let standby = account.start();
    let _closed = leases.close();
    until_stopped(&standby).await;
    Ok(())
}

async fn a_panic_frees_the_key() -> Result<(), Error> {
    let (_, ledger, first) = setup();
    let next = account(&first.holder, "cash", &ledger);
    ledger.inject(Fault::Panic);
    assert!(first.start().send(Deposit(100)).await.is_err());
    assert_eq!(next.start().send(Deposit(1)).await??, 1);
    Ok(())
}

async fn stopping_the_arbiter_frees_the_key() -> Result<(), Error> {
    let (_, ledger, first) = setup();
    let next = account(&first.holder, "cash", &ledger);
    let arbiter = Arbiter::new();
    let first = Account::start_in_arbiter(&arbiter.handle(), |_| first);
    assert_eq!(first.send(Deposit(1)).await??, 1);
    arbiter.stop();
    assert_eq!(next.start().send(Deposit(1)).await??, 2);
    Ok(())
}

async fn an_actor_that_queues_for_a_connection_keeps_its_lease() -> Result<(), Error> {
    let holder = Leases::new().holder("node 1", Duration::from_secs(2));
    let ledger = Ledger::default();
    let account = account(&holder, "cash", &ledger).start();
    ledger.inject(Fault::Queue { pool_timeout: LONG });
    let reply = account.send(Deposit(1));
    let (reply, resumed) = tokio::join!(reply, ledger.resume_after_a_term(&holder));
    assert_eq!(reply??, 1);
    Ok(resumed?)
}

async fn a_timeout_of_the_pool_fails_only_its_message() -> Result<(), Error> {
    let (_leases, ledger, account) = setup();
    let account = account.start();
    ledger.inject(Fault::Queue { pool_timeout: Duration::from_millis(10) });
    assert!(account.send(Deposit(1)).await?.is_err());
    assert_eq!(account.send(Deposit(2)).await??, 2);
    Ok(())
}
