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

use tokio::runtime::Runtime;

use crate::patience::patiently_await;
use crate::support::Server;

#[test]
fn the_cluster_recovers_without_a_stale_write() {
    Runtime::new().unwrap().block_on(drill::serve_if_node()).unwrap();
    patiently_await(Duration::from_secs(3), async |promise| {
        let server = Server::start();
        let mut node = Command::new(env::current_exe().unwrap());
        node.args([
            "cluster::the_cluster_recovers_without_a_stale_write",
            "--exact",
            "--nocapture",
        ]);
        // The outage outlasts every lease.
        let restart = || {
            server.control("stop");
            sleep(promise);
            server.control("start");
        };
        drill::run(&server.url(), promise, node, Some(&restart)).await.unwrap();
    });
}
