//! The `wallets` example in two processes. Clients deposit into one wallet, while its process fails in the middle of a write.
//! Its holds and payments must outlive the processes that have accepted them.

#[path = "../../examples/wallets/database.rs"]
mod database;
#[path = "../../examples/wallets/node.rs"]
mod node;
#[path = "../../examples/wallets/wallet.rs"]
mod wallet;

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::time::{Duration, Instant};
use std::{env, fs, io, process, thread};

use futures_util::future::join_all;
use leasehold_postgres::tokio_postgres::Client;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::pooler::Pooler;
use crate::processes::{Process, ROLE, role};
use crate::support::{
    BLOCKED, DEADLINE, LONG, PASSWORD, Server, client, eventually, free_port, server, until, url,
};

const PROMISE: Duration = Duration::from_secs(4);
/// How long a client waits before it tries the other process.
const PATIENCE: Duration = Duration::from_secs(2);
/// The test that runs a node if it has a role.
const NODE: &str = "wallets::a_killed_process_loses_no_deposit";

/// Lets a test delay commits on the server, as a slow disk or standby does.
const SLOW_COMMITS: &str = "CREATE FUNCTION delay() RETURNS trigger LANGUAGE plpgsql AS
        'BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER delay AFTER INSERT ON deposits INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION delay();
    CREATE CONSTRAINT TRIGGER delay AFTER INSERT ON receipts INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION delay();
    CREATE CONSTRAINT TRIGGER delay AFTER UPDATE ON holds INITIALLY DEFERRED FOR EACH ROW
        WHEN (NEW.outcome = 'released') EXECUTE FUNCTION delay()";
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
        node = ask_any(&addresses, node, &format!("ann deposit {id} {id}")).await;
        load.acknowledged.fetch_add(1, SeqCst);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Sends a request to alternate processes until it is acknowledged, and returns the node that has done so.
async fn ask_any(addresses: &[String; 2], mut node: usize, request: &str) -> usize {
    let begun = Instant::now();
    while try_ask(&addresses[node], request).await.is_none() {
        assert!(begun.elapsed() < DEADLINE, "timed out waiting for: {request}");
        node = 1 - node;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    node
}

/// Works in rounds, each of which deposits 7, holds 2 until that expires, and pays 1 to `bank`. Returns their number.
async fn shop(load: Arc<Load>, addresses: [String; 2], name: String) -> i64 {
    let mut rounds = 0;
    while !load.is_done.load(SeqCst) {
        rounds += 1;
        for request in [
            format!("deposit {rounds} 7"),
            format!("hold -{rounds} 2 2"),
            format!("hold {rounds} 1 3600"),
            format!("pay {rounds} bank"),
        ] {
            ask_any(&addresses, rounds as usize % 2, &format!("{name} {request}")).await;
            load.acknowledged.fetch_add(1, SeqCst);
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    rounds
}

struct Cluster {
    url: String,
    promise: Duration,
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
        Self::through(&url, &url, promise).await
    }

    /// Starts processes that connect to `url`. The test's own connections use `direct`.
    async fn through(url: &str, direct: &str, promise: Duration) -> Self {
        let mut cluster = Self {
            url: url.to_owned(),
            promise,
            addresses: [(); 2].map(|()| format!("127.0.0.1:{}", free_port())),
            nodes: [None, None],
            admin: client(direct).await,
            locker: client(direct).await,
            load: Arc::default(),
            clients: JoinSet::new(),
        };
        cluster.restart(&[0, 1]);
        // One of them has to forward.
        for address in &cluster.addresses {
            assert_eq!(ask(address, "ann deposit 0 0").await, 0);
        }
        cluster.admin.batch_execute(SLOW_COMMITS).await.unwrap();
        cluster
    }

    /// Kills those of these processes that run, and then starts them all.
    fn restart(&mut self, nodes: &[usize]) {
        for &node in nodes {
            self.nodes[node] = None;
        }
        for &node in nodes {
            let url =
                self.url.replace("application_name=tests", &format!("application_name={node}"));
            let role = format!("{url} {} {}", self.addresses[node], self.promise.as_secs());
            self.nodes[node] = Some(Process::start(NODE, &role));
        }
    }

    /// Waits until the only jobs left are the reminders of hour-long holds.
    async fn finish_jobs(&self) {
        let due = "SELECT FROM leasehold.item WHERE due < now() + interval '30 minutes'";
        until(&self.admin, &format!("SELECT WHERE NOT EXISTS ({due})")).await;
    }

    /// Checks a balance in the database and in memory.
    async fn assert_balance(&self, name: &str, expected: i64) {
        let stored = "SELECT coalesce(max(balance), 0) FROM wallets WHERE name = $1";
        let stored: i64 = self.admin.query_one(stored, &[&name]).await.unwrap().get(0);
        assert_eq!(stored, expected, "the balance of {name}");
        assert_eq!(ask(&self.addresses[0], &format!("{name} balance")).await, expected);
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

    /// Waits until more requests are acknowledged than can have been in flight.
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
    assert_a_locked_row_times_out(Cluster::start("wallets_locked", LONG).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn statements_time_out_behind_pgbouncer_too() {
    let server = Server::start();
    let pooler = Pooler::start(&server);
    let cluster = Cluster::through(&url(pooler.port), &server.url(), LONG).await;
    for request in ["eve deposit 1 9", "eve hold 1 2 0", "eve hold 2 3 3600", "eve pay 2 dan"] {
        ask(&cluster.addresses[1], request).await;
    }
    cluster.finish_jobs().await;
    cluster.assert_balance("eve", 6).await;
    cluster.assert_balance("dan", 3).await;
    assert_a_locked_row_times_out(cluster).await;
}

async fn assert_a_locked_row_times_out(cluster: Cluster) {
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
    let long_name = format!("ann pay 1 {}", "b".repeat(101));
    for request in [
        "",
        "ann",
        "ann deposit 1",
        "ann deposit 1 -5",
        "ann deposit one 5",
        "ann pay 1 >bob",
        &long_name,
    ] {
        let response = node::ask(address, request).await.unwrap();
        assert!(response.starts_with("error: "), "{request}: {response}");
    }
    let mut cut_off = TcpStream::connect(address).await.unwrap();
    cut_off.write_all(b"ann deposit 1 5").await.unwrap();
    cut_off.shutdown().await.unwrap();
    assert_eq!(cut_off.read_to_end(&mut Vec::new()).await.unwrap(), 0);
    assert_eq!(ask(address, "ann balance").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn holds_end_and_payments_arrive_through_kills_and_restarts() {
    let mut cluster = Cluster::start("wallets_restarts", PROMISE).await;
    let names = Vec::from_iter((0..8).map(|number| format!("shopper{number}")));
    let shoppers = Vec::from_iter(names.iter().map(|name| {
        tokio::spawn(shop(cluster.load.clone(), cluster.addresses.clone(), name.clone()))
    }));
    for nodes in [&[0][..], &[1], &[0, 1]] {
        cluster.progress().await;
        cluster.restart(nodes);
    }

    // The last payments are acknowledged, but cannot arrive before every process has been killed.
    cluster.load.is_done.store(true, SeqCst);
    let rounds = Vec::from_iter(join_all(shoppers).await.into_iter().map(Result::unwrap));
    cluster.locker.batch_execute("BEGIN; LOCK receipts").await.unwrap();
    for request in ["ann deposit 1 9", "ann hold 1 3 3600", "ann pay 1 bank", "ann hold 2 4 2"] {
        ask_any(&cluster.addresses, 0, request).await;
    }
    cluster.restart(&[0, 1]);
    cluster.unblock().await;

    cluster.finish_jobs().await;
    let open = cluster.admin.query("SELECT FROM holds WHERE outcome IS NULL", &[]).await.unwrap();
    assert_eq!(open.len(), 0, "holds are left open");
    cluster.assert_balance("bank", rounds.iter().sum::<i64>() + 3).await;
    cluster.assert_balance("ann", 6).await;
    for (name, rounds) in names.iter().zip(rounds) {
        cluster.assert_balance(name, 6 * rounds).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_is_delivered_again_has_no_second_effect() {
    let mut cluster = Cluster::start("wallets_redelivered", PROMISE).await;
    for request in ["ann deposit 1 9", "ann hold 1 3 3600", "ann hold 2 4 3600"] {
        ask(&cluster.addresses[0], request).await;
    }
    cluster.locker.batch_execute(BLOCK_COMMIT).await.unwrap();
    ask(&cluster.addresses[0], "ann pay 1 bob").await;
    let expire = "UPDATE leasehold.item SET due = now() WHERE key LIKE 'ann release %'";
    // The paid hold expires too. A push wakes the runners.
    cluster.admin.batch_execute(expire).await.unwrap();
    cluster
        .admin
        .batch_execute("SELECT leasehold.push('wallet jobs', 'eve balance', '')")
        .await
        .unwrap();
    until(&cluster.admin, &format!("SELECT FROM ({BLOCKED}) AS blocked HAVING count(*) >= 2"))
        .await;

    // Both steps commit, and their processes do not live to finish the jobs.
    cluster.signal(0, "STOP");
    cluster.signal(1, "STOP");
    cluster.unblock().await;
    until(&cluster.admin, "SELECT FROM receipts, holds WHERE outcome = 'released'").await;
    cluster.restart(&[0, 1]);
    cluster.finish_jobs().await;
    cluster.assert_balance("ann", 6).await;
    cluster.assert_balance("bob", 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_locked_table_buries_no_job() {
    let cluster = Cluster::start("wallets_slow", LONG).await;
    cluster.locker.batch_execute("BEGIN; LOCK receipts").await.unwrap();
    for request in ["ann deposit 1 9", "ann hold 1 3 3600", "ann pay 1 bob"] {
        ask(&cluster.addresses[0], request).await;
    }
    // As if the table had been locked for months.
    let age =
        "UPDATE leasehold.item SET attempts = 1000000 WHERE key LIKE 'bob %' AND claim IS NULL";
    eventually("an unclaimed job", async || cluster.admin.execute(age, &[]).await.unwrap() == 1)
        .await;
    until(&cluster.admin, "SELECT FROM leasehold.item WHERE attempts > 1000000 AND claim IS NULL")
        .await;
    cluster.unblock().await;
    until(&cluster.admin, "SELECT FROM receipts").await;
    cluster.assert_balance("bob", 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hold_needs_the_money_and_ends_once() {
    let cluster = Cluster::start("wallets_declined", LONG).await;
    let too_low = "declined: the balance is too low";
    let not_open = "declined: there is no such open hold";
    for (request, expected) in [
        ("ann deposit 1 9", "ok 9"),
        ("ann hold 1 10 3600", too_low),
        ("ann pay 1 bob", not_open),
        ("ann hold 1 9 3600", "ok 0"),
        ("ann hold 1 9 3600", "ok 0"),
        ("ann release 1", "ok 9"),
        ("ann pay 1 bob", not_open),
        ("ann hold 2 4 3600", "ok 5"),
        ("ann pay 2 bob", "ok 5"),
        ("ann pay 2 bob", "ok 5"),
        ("ann pay 2 eve", not_open),
        ("ann release 2", "ok 5"),
    ] {
        let mut response = None;
        eventually(request, async || {
            response = node::ask(&cluster.addresses[1], request).await.ok();
            response.as_ref().is_some_and(|it| !it.starts_with("error: "))
        })
        .await;
        assert_eq!(response.unwrap(), expected, "{request}");
    }
    cluster.finish_jobs().await;
    cluster.assert_balance("bob", 4).await;
    cluster.assert_balance("eve", 0).await;
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn the_pool_gets_its_password_from_the_environment_or_a_file() {
    use std::os::unix::fs::PermissionsExt;

    let url = server().database("wallets_passwords", "").await;
    let url = url.replace(&format!(":{}@", PASSWORD.replace(' ', "%20")), "@");
    let file = server().folder().join("wallets.pgpass");
    fs::write(&file, format!("*:*:*:postgres:{PASSWORD}")).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    for (variable, value) in [("PGPASSWORD", PASSWORD), ("PGPASSFILE", file.to_str().unwrap())] {
        let address = format!("127.0.0.1:{}", free_port());
        let mut command = Command::new(env::current_exe().unwrap());
        command.args([NODE, "--exact", "--nocapture"]).env_clear().env(variable, value);
        let _node =
            Process::spawn(command.env(ROLE, format!("{url} {address} {}", LONG.as_secs())));
        assert_eq!(ask(&address, &format!("{variable} deposit 1 5")).await, 5);
    }
}
