//! Leader election and 16 shards across three processes: `cargo run -p leasehold-postgres --example cluster -- URL`
//!
//! `service.rs` is what an application writes. `drill.rs` kills the leader, pauses and resumes its successor, and fails if
//! a stale write was committed or a shard stays unowned. It needs Unix, and works in a schema that it drops afterwards.

mod database;
mod drill;
mod service;

use std::env;
use std::process::Command;
use std::time::Duration;

#[tokio::main(flavor = "current_thread")]
async fn main() -> database::Result {
    drill::serve_if_node().await?;
    let url = env::args().nth(1).ok_or("usage: cluster postgres://user:password@host/database")?;
    drill::run(&url, Duration::from_secs(3), Command::new(env::current_exe()?), None).await
}
