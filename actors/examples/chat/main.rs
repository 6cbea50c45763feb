//! A chat server with an actor per room: `cargo run -p leasehold-actors --example chat`.
//!
//! Read `room.rs` first, which has the actor. This file creates the set of rooms, calls them, and shuts them down.
//! `database.rs` simulates a database with a small pool of connections.

mod database;
mod room;
#[cfg(test)]
mod tests;

use std::time::Duration;

use leasehold_actors::Actors;
use tokio::task::JoinSet;

use database::{Database, Timeouts};
use room::{Post, Room};

type Error = Box<dyn std::error::Error + Send + Sync>;

/// The time limit of each step of a room.
const TERM: Duration = Duration::from_secs(2);

/// How long a post may wait in its room's mailbox.
const MAX_WAIT: Duration = Duration::from_secs(10);

const CONNECTIONS: usize = 4;

const TIMEOUTS: Timeouts = Timeouts {
    // Well below `MAX_WAIT`, or an overloaded database would start rooms whose callers have left.
    pool: Duration::from_secs(3),
    // Below `TERM`, so that the database ends a blocked statement before its room is replaced.
    statement: Duration::from_secs(1),
};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let rooms = Actors::<Room>::builder("rooms", TERM)
        .idle_timeout(Duration::from_secs(60))
        .max_actors(100_000)
        .on_failure(|failure| eprintln!("{failure}"))
        .build(Database::new(CONNECTIONS, TIMEOUTS));

    // The first `?` is for a failed call, and the second for the room's own error, `Busy`.
    let number = rooms.call("lobby", Post::new("hello")).max_wait(MAX_WAIT).await??;
    println!("the lobby saved post {number}");

    show_a_burst(&rooms).await?;
    show_a_hang(&rooms).await?;

    rooms.shutdown(Duration::from_secs(5)).await?;
    Ok(())
}

/// Starts a hundred rooms at once, which queue for the four connections.
async fn show_a_burst(rooms: &Actors<Room>) -> Result<(), Error> {
    let mut calls = JoinSet::new();
    for room in 0..100 {
        calls.spawn(rooms.call(&format!("room {room}"), Post::new("hello")).max_wait(MAX_WAIT));
    }
    for result in calls.join_all().await {
        result??;
    }
    println!("{} rooms are running", rooms.stats().running);
    Ok(())
}

/// Sends a post that hangs its room, and another that waits behind it.
async fn show_a_hang(rooms: &Actors<Room>) -> Result<(), Error> {
    let hung = rooms.call("lobby", Post::new(database::HANGS)).max_wait(MAX_WAIT);
    let next = rooms.call("lobby", Post::new("still there?")).max_wait(MAX_WAIT);

    let error = hung.await.err().ok_or("the post did not hang")?;
    println!("a post hung: {error}");
    println!("the lobby's successor saved post {}", next.await??);
    Ok(())
}
