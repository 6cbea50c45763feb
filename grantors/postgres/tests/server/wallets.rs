//! The `wallets` example in two processes. Clients deposit into one wallet, while its process fails in the middle of a write.

#[path = "../../examples/wallets/node.rs"]
mod node;
#[path = "../../examples/wallets/wallet.rs"]
mod wallet;

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::time::Duration;
use std::{io, process, thread};

use futures_util::future::join_all;
use leasehold_postgres::tokio_postgres::Client;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::processes::{Process, role};
use crate::support::{BLOCKED, LONG, client, eventually, free_port, server, until};

const PROMISE: Duration = Duration::from_secs(4);
/// How long a client waits before it tries the other process.
const PATIENCE: Duration = Duration::from_secs(2);
/// The test that runs a node if it has a role.
const NODE: &str = "wallets::a_killed_process_loses_no_deposit";

/// Lets a test delay commits on the server, as a slow disk or standby does.
const SLOW_COMMITS: &str = "CREATE FUNCTION delay() RETURNS trigger LANGUAGE plpgsql AS
        'BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER delay AFTER INSERT ON deposits INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION delay()";
const BLOCK_COMMIT: &str = "BEGIN; SELECT pg_advisory_xact_lock(1)";
const BLOCK_UPDATE: &str = "BEGIN; SELECT FROM wallets WHERE name = 'ann' FOR UPDATE";

async fn run_node(role: &str) {
    // Ends with the test, even if that is killed.
    thread::spawn(|| {
        _ = io::read_to_string(io::stdin());
        process::exit(1);
    });
    let [url, address, promise] = role.split(' ').collect::<Vec<_>>()[..] else { panic!("{role}") };
    node::run(url, address, Duration::from_secs(promise.parse().unwrap())).await.unwrap();
}

/// Sends a request once, and returns the balance if it is acknowledged.
async fn try_ask(address: &str, request: &str) -> Option<i64> {
    let response = timeout(PATIENCE, node::ask(address, request)).await.ok()?.ok()?;
    Some(response.strip_prefix("ok ")?.parse().unwrap())
}

/// Sends a request until it is acknowledged, and returns the balance.
async fn ask(address: &str, request: &str) -> i64 {
    let mut balance = None;
    eventually(request, async || {
        balance = try_ask(address, request).await;
        balance.is_some()
    })
    .await;
    balance.unwrap()
}

/// What the clients share. Deposit number `n` has the amount `n`.
#[derive(Default)]
struct Load {
    sent: AtomicI64,
    acknowledged: AtomicI64,
    is_done: AtomicBool,
}

/// Makes deposits, and retries each at alternate processes until it is acknowledged.
async fn deposit(load: Arc<Load>, addresses: [String; 2], mut node: usize) {
    while !load.is_done.load(SeqCst) {
        let id = load.sent.fetch_add(1, SeqCst) + 1;
        while try_ask(&addresses[node], &format!("ann deposit {id} {id}")).await.is_none() {
            node = 1 - node;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        load.acknowledged.fetch_add(1, SeqCst);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

struct Cluster {
    addresses: [String; 2],
    /// `None` once the process has ended.
    nodes: [Option<Process>; 2],
    admin: Client,
    locker: Client,
    load: Arc<Load>,
    clients: JoinSet<()>,
}

impl Cluster {
    async fn start(database: &str, promise: Duration) -> Self {
        let url = server().database(database, "").await;
        let addresses = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
        let nodes = [0, 1].map(|node| {
            let url = url.replace("application_name=tests", &format!("application_name={node}"));
            Some(Process::start(NODE, &format!("{url} {} {}", addresses[node], promise.as_secs())))
        });
        // One of them has to forward.
        for address in &addresses {
            assert_eq!(ask(address, "ann deposit 0 0").await, 0);
        }
        let (admin, locker) = (client(&url).await, client(&url).await);
        admin.batch_execute(SLOW_COMMITS).await.unwrap();
        Self { addresses, nodes, admin, locker, load: Arc::default(), clients: JoinSet::new() }
    }

    /// Starts the clients, blocks a write, and returns the node whose write it is.
    async fn block_a_write(&mut self, lock: &str) -> usize {
        for node in [0, 1, 0, 1] {
            self.clients.spawn(deposit(self.load.clone(), self.addresses.clone(), node));
        }
        self.progress().await;
        self.locker.batch_execute(lock).await.unwrap();
        let mut blocked = Vec::new();
        eventually("a blocked write", async || {
            blocked = self.admin.query(BLOCKED, &[]).await.unwrap();
            !blocked.is_empty()
        })
        .await;
        blocked[0].get::<_, &str>(0).parse().unwrap()
    }

    async fn unblock(&self) {
        self.locker.batch_execute("ROLLBACK").await.unwrap();
    }

    fn signal(&self, node: usize, name: &str) {
        self.nodes[node].as_ref().unwrap().signal(name);
    }

    /// Waits until more deposits are acknowledged than can have been in flight.
    async fn progress(&self) {
        let acknowledged = || self.load.acknowledged.load(SeqCst);
        let target = acknowledged() + 20;
        eventually("deposits", async || acknowledged() >= target).await;
    }

    /// Lets the clients finish, and checks that the database and each running process have counted each deposit once.
    async fn audit(mut self) {
        self.progress().await;
        self.load.is_done.store(true, SeqCst);
        let sent = || self.load.sent.load(SeqCst);
        eventually("the last deposits", async || {
            while let Some(result) = self.clients.try_join_next() {
                result.unwrap();
            }
            self.clients.is_empty()
        })
        .await;
        let total: i64 = (1..=sent()).sum();
        let stored = self.admin.query_one("SELECT balance FROM wallets", &[]).await.unwrap();
        assert_eq!(stored.get::<_, i64>(0), total, "a deposit was lost or applied twice");
        for node in [0, 1].into_iter().filter(|&node| self.nodes[node].is_some()) {
            assert_eq!(ask(&self.addresses[node], "ann balance").await, total);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_process_loses_no_deposit() {
    if let Some(role) = role() {
        return run_node(&role).await;
    }
    let mut cluster = Cluster::start("wallets_killed", PROMISE).await;
    let owner = cluster.block_a_write(BLOCK_COMMIT).await;
    cluster.signal(owner, "KILL");
    cluster.nodes[owner] = None;
    cluster.unblock().await;
    cluster.audit().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_that_outlasts_the_lease_of_a_stopped_process_is_not_overwritten() {
    let mut cluster = Cluster::start("wallets_late_commit", PROMISE).await;
    let owner = cluster.block_a_write(BLOCK_COMMIT).await;
    cluster.signal(owner, "STOP");
    let held =
        format!("SELECT FROM leasehold.live_leases WHERE holder = '{}'", cluster.addresses[owner]);
    until(&cluster.admin, &format!("SELECT WHERE NOT EXISTS ({held})")).await;

    // Without the guard, the other process now loads a balance that lacks the deposit.
    try_ask(&cluster.addresses[1 - owner], "ann balance").await;
    cluster.unblock().await;
    cluster.progress().await;
    cluster.signal(owner, "CONT");
    cluster.audit().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_that_is_stopped_in_a_transaction_blocks_no_successor() {
    let mut cluster = Cluster::start("wallets_stopped", PROMISE).await;
    let owner = cluster.block_a_write(BLOCK_UPDATE).await;
    cluster.signal(owner, "STOP");
    // Its transaction now gets the row, and keeps it until the guard's timeout.
    cluster.unblock().await;
    cluster.progress().await;
    cluster.signal(owner, "CONT");
    cluster.audit().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_finishes_its_writes_and_hands_over_before_the_promise_ends() {
    let mut cluster = Cluster::start("wallets_shut_down", LONG).await;
    let owner = cluster.block_a_write(BLOCK_COMMIT).await;
    cluster.signal(owner, "TERM");
    let address = &cluster.addresses[owner];
    eventually("a closed port", async || TcpStream::connect(address).await.is_err()).await;
    cluster.unblock().await;
    cluster.progress().await;
    cluster.nodes[owner].take().unwrap().join();
    cluster.audit().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deposit_that_fails_on_a_locked_row_leaves_no_query_in_the_pool() {
    let cluster = Cluster::start("wallets_locked", LONG).await;
    let address = &cluster.addresses[0];
    cluster.locker.batch_execute(BLOCK_UPDATE).await.unwrap();
    tokio::select! {
        balance = ask(address, "ann deposit 1 5") => panic!("the locked row has changed to {balance}"),
        () = until(&cluster.admin, BLOCKED) => {}
    }
    until(&cluster.admin, &format!("SELECT WHERE NOT EXISTS ({BLOCKED})")).await;
    assert_eq!(ask(address, "bob deposit 1 7").await, 7);

    cluster.unblock().await;
    assert_eq!(ask(address, "ann deposit 1 5").await, 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn forwards_to_a_stopped_process_leave_connections_for_other_wallets() {
    let cluster = Cluster::start("wallets_forwards", LONG).await;
    // The first process has got the first request for this wallet.
    cluster.signal(0, "STOP");
    let address = &cluster.addresses[1];
    eventually("a rejected forward", async || {
        let responses = join_all((0..270).map(|_| node::ask(address, "ann balance"))).await;
        responses.into_iter().flatten().any(|response| response == "error: too many forwards")
    })
    .await;
    assert_eq!(ask(address, "bob deposit 1 7").await, 7);
    cluster.signal(0, "CONT");
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_requests_deposit_nothing() {
    let cluster = Cluster::start("wallets_malformed", LONG).await;
    let address = &cluster.addresses[0];
    for request in ["", "ann", "ann deposit 1", "ann deposit 1 -5", "ann deposit one 5"] {
        let response = node::ask(address, request).await.unwrap();
        assert!(response.starts_with("error: "), "{request}: {response}");
    }
    let mut cut_off = TcpStream::connect(address).await.unwrap();
    cut_off.write_all(b"ann deposit 1 5").await.unwrap();
    cut_off.shutdown().await.unwrap();
    assert_eq!(cut_off.read_to_end(&mut Vec::new()).await.unwrap(), 0);
    assert_eq!(ask(address, "ann balance").await, 0);
}
