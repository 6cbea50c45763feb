//! Two nodes as the README of `leasehold-actors` shows them, each with two actor types on one connection.

use std::fmt::{Debug, Display};
use std::marker::PhantomData;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use leasehold::grantor::Timing;
use leasehold::{Key, Leases};
use leasehold_actors::{Actor, Actors, CallError, Context, FailureKind, Fatal, Handler};
use leasehold_postgres::tokio_postgres::Client;
use leasehold_postgres::{connect, guard_watch};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::support::{LONG, client, eventually, server, until};

const TERM: Duration = Duration::from_secs(40);

/// Writes a row for each message, in a guarded transaction.
struct Writer<K>(PhantomData<K>);

impl<K: Key + Debug + Display> Actor for Writer<K> {
    type Key = K;
    type Shared = Mutex<Client>;

    async fn start(_: &Context<Self>) -> Result<Self, Fatal> {
        Ok(Self(PhantomData))
    }
}

impl<K: Key + Debug + Display> Handler<i32> for Writer<K> {
    type Reply = ();

    async fn handle(&mut self, cx: &Context<Self>, number: i32) -> Result<(), Fatal> {
        let mut client = cx.wait(LONG, cx.shared().lock()).await?;
        let transaction = client.transaction().await?;
        guard_watch(&transaction, cx.watch()).await?;
        transaction.execute("INSERT INTO written VALUES ($1)", &[&number]).await?;
        Ok(transaction.commit().await?)
    }
}

struct Node {
    leases: Leases,
    orders: Actors<Writer<String>>,
    users: Actors<Writer<u64>>,
}

impl Node {
    async fn start(url: &str, address: &str) -> Self {
        let timing = Timing::new(LONG).unwrap();
        let leases = connect(url).timing(timing).migrate().await.unwrap();
        let orders = Actors::builder("orders", TERM).distributed(leases.clone(), address);
        let users = Actors::builder("users", TERM).distributed(leases.clone(), address);
        Self {
            leases,
            orders: orders.build(Mutex::new(client(url).await)),
            users: users.build(Mutex::new(client(url).await)),
        }
    }
}

/// Returns the nodes `here` and `there`, and a client of their database.
async fn start(database: &str) -> (Node, Node, Client) {
    let url = server().database(database, "").await;
    let admin = client(&url).await;
    admin.batch_execute("CREATE TABLE written (number int)").await.unwrap();
    (Node::start(&url, "here").await, Node::start(&url, "there").await, admin)
}

async fn written(admin: &Client) -> Vec<i32> {
    let rows = admin.query("SELECT number FROM written ORDER BY 1", &[]).await.unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

#[track_caller]
fn assert_runs_at(result: Result<(), CallError>, expected: &str) {
    let is_there =
        matches!(&result, Err(CallError::Elsewhere { address, .. }) if &**address == expected);
    assert!(is_there, "{result:?}");
}

#[tokio::test]
async fn a_one_way_message_is_handled_or_returned() {
    let (here, there, admin) = start("actors_sends").await;
    let nodes = [here, there];
    // Each node runs a third of the keys, and nobody runs the rest.
    for key in (0..30).filter(|key| key % 3 < 2) {
        nodes[key % 3].orders.call(&key.to_string(), 0).await.unwrap();
    }
    admin.batch_execute("TRUNCATE written").await.unwrap();

    let mut accepted = Vec::new();
    for number in 0..60 {
        let (node, key) = (number as usize / 30, number as usize % 30);
        match nodes[node].orders.send(&key.to_string(), number) {
            Ok(()) => accepted.push(number),
            Err(error) => {
                assert_ne!(key % 3, node, "{error}");
                assert!(matches!(error.error, CallError::NotLocal), "{error}");
                assert_eq!(error.into_message(), number);
            }
        }
    }
    for node in nodes {
        node.orders.shutdown(LONG).await.unwrap();
    }
    assert_eq!(written(&admin).await, accepted);
}

#[tokio::test]
async fn actor_types_on_one_connection_have_their_own_keys() {
    let (here, there, admin) = start("actors_types").await;
    here.orders.call("3", 1).await.unwrap();
    there.users.call(&3, 2).await.unwrap();
    assert_runs_at(there.orders.call("3", 0).await, "here");
    assert_runs_at(here.users.call(&3, 0).await, "there");
    here.orders.call("4", 3).await.unwrap();
    here.users.call(&4, 4).await.unwrap();
    let stored = Vec::from_iter(here.leases.list("").await.unwrap().into_iter().map(|it| it.key));
    assert_eq!(stored, ["scope/orders/3", "scope/orders/4", "scope/users/3", "scope/users/4"]);

    // One type shuts down and hands its keys over. The other keeps its own, and starts new ones.
    here.orders.shutdown(LONG).await.unwrap();
    until(&admin, "SELECT FROM leasehold.live_leases HAVING count(*) = 2").await;
    there.orders.call("4", 5).await.unwrap();
    here.users.call(&4, 6).await.unwrap();
    here.users.call(&5, 7).await.unwrap();

    // A node that has missed the end of a lease is fenced by that one, although it holds the same key of another type.
    there.orders.call("3", 8).await.unwrap();
    let end = "UPDATE leasehold.lease SET id = NULL, expires = now() WHERE key = 'scope/users/3'";
    assert_eq!(admin.execute(end, &[]).await.unwrap(), 1);
    assert!(matches!(there.users.call(&3, 0).await, Err(CallError::Failed { .. })));
    there.orders.call("3", 9).await.unwrap();
    assert_eq!(written(&admin).await, Vec::from_iter(1..=9));
}

#[tokio::test]
async fn a_successor_that_loses_its_key_to_a_peer_names_that_peer() {
    let (here, there, admin) = start("actors_overtaken").await;
    // A predecessor on this node still holds the key, and the peer is first in the queue.
    let take = |node: &Node, address: &str| {
        let orders = node.leases.scope::<String>("orders").unwrap();
        orders.holder(address, LONG).acquire("3")
    };
    let predecessor = take(&here, "here").await.unwrap();
    let _peer = tokio::spawn(take(&there, "there"));
    until(&admin, "SELECT FROM leasehold.lease_waiters").await;

    let call = tokio::spawn(here.orders.call("3", 0));
    eventually("the successor's request", async || here.leases.stats().refusals > 0).await;
    drop(predecessor);
    assert_runs_at(timeout(TERM, call).await.expect("no response within a term").unwrap(), "there");
}

/// Starts and responds without a query, so that a short term suffices.
struct Echo;

impl Actor for Echo {
    type Key = String;
    type Shared = ();

    async fn start(_: &Context<Self>) -> Result<Self, Fatal> {
        Ok(Self)
    }
}

impl Handler<()> for Echo {
    type Reply = ();

    async fn handle(&mut self, _: &Context<Self>, (): ()) -> Result<(), Fatal> {
        Ok(())
    }
}

#[tokio::test]
async fn a_node_waits_a_promise_for_a_lease_that_has_its_own_address() {
    let url = server().database("actors_restart", "").await;
    let admin = client(&url).await;
    let old = connect(&url).timing(Timing::new(LONG).unwrap()).migrate().await.unwrap();
    let new = connect(&url).await.unwrap();
    let promise = Duration::from_secs(10);

    let terms = [200, 2_000, 10_000, 20_000].map(Duration::from_millis);
    join_all(terms.map(async |term| {
        let name = term.as_millis().to_string();
        let holder = old.scope::<String>(&name).unwrap().holder("here", LONG);
        let _alive = holder.acquire("alive").await.unwrap();
        let _crashed = holder.acquire("crashed").await.unwrap();
        // This is what a crash right after a renewal leaves. The next renewal of `old` is minutes away.
        let crash = "UPDATE leasehold.lease SET expires = now() + interval '10 s' WHERE key = $1";
        assert_eq!(admin.execute(crash, &[&format!("scope/{name}/crashed")]).await.unwrap(), 1);

        let actors = Actors::<Echo>::builder(name, term).distributed(new.clone(), "here").build(());
        let origin = Instant::now();
        let alive = actors.call("alive", ());
        match actors.call("crashed", ()).await {
            Ok(()) => {}
            // It has got the lease, but an overloaded machine has outlasted the term.
            Err(
                CallError::StartFailed(FailureKind::Lost(_))
                | CallError::Failed(FailureKind::Lost(_)),
            ) => {}
            Err(error) => panic!("{term:?}: {error}"),
        }
        let error = alive.await.unwrap_err();
        assert!(error.to_string().contains("held by here"), "{term:?}: {error}");
        assert!(origin.elapsed() >= promise, "{term:?}: {:?}", origin.elapsed());
    }))
    .await;
}
