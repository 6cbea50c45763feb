//! A thousand accounts, each owned by one actor. Actors crash or hang, and their supervisor starts them again. A whole node
//! goes down, and the actors of the other node take its accounts over. Clients find an account's actor through the registry,
//! and no deposit is lost or made twice.
//!
//! ```sh
//! cargo run --release -p demos --bin accounts
//! ```

use kameo::mailbox::{MailboxReceiver, Signal};
use kameo::prelude::*;
use kameo::supervision::RestartPolicy;
use leasehold::registry::{Provider, Registration, Registry};
use leasehold::{LeasedMap, Leases};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const ACCOUNTS: u32 = 1000;
const CLIENTS: u32 = 20;
const DEPOSITS: u32 = 500;
const TERM: Duration = Duration::from_secs(2);
const MAX_ATTEMPTS: u32 = 10;
const BACKOFF: Duration = Duration::from_millis(10);
/// The number of the message whose handler hangs.
const HANGS_AT: usize = 7_500;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// The actor of an account, with the lease by which it owns the account.
struct Account {
    entry: Registration<u32, ActorRef<Account>>,
    balances: LeasedMap<u32, u64>,
}

#[derive(Clone)]
struct Open {
    node: Provider<u32, ActorRef<Account>>,
    number: u32,
    balances: LeasedMap<u32, u64>,
}

impl Actor for Account {
    type Args = Open;
    type Error = Error;

    async fn on_start(open: Open, me: ActorRef<Self>) -> Result<Self, Error> {
        let entry = open.node.register(open.number, me).await?; // Waits until no other actor owns the account.
        Ok(Self { entry, balances: open.balances })
    }

    /// Waits for the next message. If the lease is lost, the actor fails, and its supervisor starts it again.
    async fn next(
        &mut self,
        _: WeakActorRef<Self>,
        inbox: &mut MailboxReceiver<Self>,
    ) -> Result<Option<Signal<Self>>, Error> {
        Ok(self.entry.renew_until(inbox.recv()).await?)
    }
}

struct Deposit(u64);

static CRASHES: AtomicUsize = AtomicUsize::new(0);
static MESSAGES: AtomicUsize = AtomicUsize::new(0);

impl Message<Deposit> for Account {
    type Reply = Result<u64, Error>;

    async fn handle(
        &mut self,
        Deposit(amount): Deposit,
        _: &mut Context<Self, Self::Reply>,
    ) -> Self::Reply {
        self.entry.renew()?;
        // Without `run`, a hang would free the account, but leave this actor and its callers stuck.
        let work = self.entry.run(async |entry| {
            inject_fault().await;
            self.balances.update(entry, |balance| {
                let balance = balance.get_or_insert(0);
                *balance += amount;
                *balance
            })
        });
        Ok(work.await??)
    }
}

/// Panics in every hundredth message, and hangs in one.
async fn inject_fault() {
    let message = MESSAGES.fetch_add(1, Relaxed);
    if message % 100 == 99 {
        CRASHES.fetch_add(1, Relaxed);
        panic!("the actor crashes");
    }
    if message == HANGS_AT {
        std::future::pending::<()>().await;
    }
}

/// Supervises the actors of a node.
struct Node;

impl Actor for Node {
    type Args = Vec<Open>;
    type Error = std::convert::Infallible;

    async fn on_start(accounts: Vec<Open>, me: ActorRef<Self>) -> Result<Self, Self::Error> {
        for open in accounts {
            // If the node is down, the supervisor gives up after five attempts. Clients then ask the next owner.
            Account::supervise(&me, open).restart_policy(RestartPolicy::Transient).spawn().await;
        }
        Ok(Self)
    }
}

/// Starts a node with an actor for each account. They wait until the accounts have no other owners.
fn start(
    name: &str,
    registry: &Registry<u32, ActorRef<Account>>,
    balances: &LeasedMap<u32, u64>,
) -> (Provider<u32, ActorRef<Account>>, ActorRef<Node>) {
    let node = registry.provider(name, TERM);
    let accounts =
        (0..ACCOUNTS).map(|number| Open { node: node.clone(), number, balances: balances.clone() });
    let supervisor = Node::spawn(accounts.collect());
    (node, supervisor)
}

/// Makes a deposit. If the actor crashes, hangs or loses its account, it has made none, so this asks the next one.
async fn deposit(registry: &Registry<u32, ActorRef<Account>>, account: u32) -> Result<(), Error> {
    for attempt in 0..MAX_ATTEMPTS {
        // The account has no owner for good if its supervisor has given up.
        let owner = timeout(TERM * 10, registry.find(account)).await??;
        if owner.value().ask(Deposit(1)).await.is_ok() {
            return Ok(());
        }
        sleep(BACKOFF * 2_u32.pow(attempt)).await;
    }
    Err(format!("account {account} has failed {MAX_ATTEMPTS} times").into())
}

async fn run_client(client: u32, registry: Registry<u32, ActorRef<Account>>) -> Result<(), Error> {
    for number in 0..DEPOSITS {
        deposit(&registry, (client * 7919 + number * 104_729) % ACCOUNTS).await?;
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    std::panic::set_hook(Box::new(|_| {})); // The crashes are counted, not printed.
    let leases = Leases::default();
    let (balances, registry) = (LeasedMap::new(&leases), Registry::from(leases));
    let (first, _supervisor) = start("node 1", &registry, &balances);
    let clients: Vec<_> =
        (0..CLIENTS).map(|client| tokio::spawn(run_client(client, registry.clone()))).collect();

    while MESSAGES.load(Relaxed) < (CLIENTS * DEPOSITS / 2) as usize {
        sleep(Duration::from_millis(1)).await;
    }
    first.end(); // The first node goes down.
    let _second = start("node 2", &registry, &balances);

    for client in clients {
        timeout(Duration::from_secs(60), client).await???;
    }
    let mut total = 0;
    for number in balances.keys() {
        total += balances.get(&number)?.unwrap_or(0);
    }
    let crashes = CRASHES.load(Relaxed);
    println!(
        "{total} deposits in {ACCOUNTS} accounts, {crashes} crashes, one hang, and one node that went down"
    );
    assert_eq!(total, u64::from(CLIENTS * DEPOSITS));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_client_gives_up_on_an_account_that_always_fails_or_has_no_owner() -> Result<(), Error> {
    let registry = Registry::from(Leases::on_tokio());
    let stopped = Account::prepare().actor_ref().clone();
    let _entry = registry.provider("node 1", TERM * 100).register(7_u32, stopped).await?;

    let failed = timeout(TERM * 20, deposit(&registry, 7)).await?.unwrap_err();
    assert_eq!(failed.to_string(), "account 7 has failed 10 times");
    let unowned = timeout(TERM * 20, deposit(&registry, 8)).await?.unwrap_err();
    assert!(unowned.is::<tokio::time::error::Elapsed>());
    Ok(())
}
