//! The `cluster` example, with a server crash added to its drill.

#[path = "../../examples/cluster/database.rs"]
mod database;
#[path = "../../examples/cluster/drill.rs"]
mod drill;
#[path = "../../examples/cluster/service.rs"]
mod service;

use std::env;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use tokio::time::timeout;

use crate::support::{BLOCKED, DEADLINE, Server, client, server, until};

#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_recovers_without_a_stale_write() {
    drill::serve_if_node().await.unwrap();
    let promise = Duration::from_secs(10);
    let server = Server::start();
    let mut node = Command::new(env::current_exe().unwrap());
    node.args(["cluster::the_cluster_recovers_without_a_stale_write", "--exact", "--nocapture"]);
    // The outage outlasts every lease.
    let restart = || {
        server.control("stop");
        sleep(promise);
        server.control("start");
    };
    drill::run(&server.url(), promise, node, Some(&restart)).await.unwrap();
}

#[tokio::test]
async fn a_cancelled_query_does_not_keep_the_connection() {
    let url = server().database("cluster_cancelled", "").await;
    let (locker, admin) = (client(&url).await, client(&url).await);
    locker.batch_execute(database::TABLE).await.unwrap();
    locker.batch_execute("BEGIN; LOCK writes").await.unwrap();

    let database = database::Database::new(&url, "public");
    let connection = database.client().await.unwrap();
    tokio::select! {
        _ = connection.batch_execute("SELECT FROM writes") => {}
        () = until(&admin, BLOCKED) => {}
    }
    drop(connection);
    timeout(DEADLINE, database.client()).await.expect("the query has ended").map(drop).unwrap();
}
