//! Chat rooms as actors that start on demand and stop when idle. `docs/actors.md` quotes this program.
//!
//! Copy `rooms/on_demand.rs`, and write what this file does. Here a hundred rooms share four database connections, and one
//! post hangs. `cargo test --example rooms --features tokio` runs the tests of both files.

#[path = "rooms/database.rs"]
mod database;
#[allow(unreachable_pub, reason = "a library can export the file")]
#[path = "rooms/on_demand.rs"]
mod on_demand;
#[cfg(all(test, feature = "tokio"))]
#[path = "rooms/tests/mod.rs"]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use leasehold::Lease;
use leasehold::registry::Registry;
use tokio::task::JoinSet;
use tokio::time::error::Elapsed;
use tokio::time::timeout;

use database::Database;
use on_demand::{Actor, Actors, Error, Settings};

struct Room {
    posts: usize,
}

impl Actor for Room {
    type Key = String;
    type Shared = Database;
    type Message = String;
    type Reply = Result<usize, Elapsed>; // The number of the post, or the pool's timeout.

    async fn start(chat: &Arc<Actors<Self>>, lease: &mut Lease<String>) -> Result<Self, Error> {
        // The wait for a pooled connection does not count against the term. The query does.
        let connection = lease.renew_until(chat.shared.connect()).await??;
        let posts = connection.count_posts(lease.key(), lease.token()).await?;
        Ok(Self { posts })
    }

    async fn handle(
        &mut self,
        chat: &Arc<Actors<Self>>,
        lease: &mut Lease<String>,
        post: String,
    ) -> Result<Self::Reply, Error> {
        let connection = match lease.renew_until(chat.shared.connect()).await? {
            Ok(connection) => connection,
            Err(busy) => return Ok(Err(busy)), // With `?`, this healthy room would restart.
        };
        connection.append(lease.key(), lease.token(), post).await?; // Saves before it replies.
        self.posts += 1;
        Ok(Ok(self.posts))
    }
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let settings = Settings {
        term: Duration::from_secs(2),
        idle: Duration::from_secs(60),
        max_actors: 100_000,
    };
    let database = Database::new(4, Duration::from_secs(3)); // Connections, and the pool's timeout.
    let chat = Actors::<Room>::new(Registry::default(), database, settings);

    let lobby = "lobby".to_owned();
    let call = chat.call(&lobby, "hello".to_owned());
    let number = timeout(Duration::from_secs(10), call).await???;
    println!("the lobby saved post {number}");

    show_a_burst_and_a_hang(&chat).await?;

    if !chat.shut_down(Duration::from_secs(5)).await {
        return Err("a room did not stop cleanly".into());
    }
    Ok(())
}

async fn show_a_burst_and_a_hang(chat: &Arc<Actors<Room>>) -> Result<(), Error> {
    let mut calls = JoinSet::new();
    for room in 0..100 {
        let chat = chat.clone();
        calls.spawn(async move { chat.call(&format!("room {room}"), "hello".to_owned()).await });
    }
    for result in calls.join_all().await {
        result??;
    }
    println!("100 rooms started, and saved a post each");

    let lobby = "lobby".to_owned();
    let (hung, healthy) = tokio::join!(
        biased;
        chat.call(&lobby, database::HANGS.to_owned()),
        chat.call(&lobby, "still there?".to_owned()),
    );
    println!("a post hung: {}", hung.err().ok_or("the post did not hang")?);
    println!("the lobby's successor saved post {}", healthy??);
    Ok(())
}
