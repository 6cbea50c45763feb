//! The rooms on tokio's paused clock, against a database of four connections.

use std::time::Duration;

use leasehold_actors::{Actors, CallError, Cause, FailureKind, Leases};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::database::{Database, HANGS, LATENCY, StatementError, Timeouts};
use crate::room::{Busy, Post, Room};
use crate::{CONNECTIONS, MAX_WAIT, TERM, TIMEOUTS};

/// Longer than any queue in these tests.
const PATIENCE: Duration = Duration::from_secs(1_000);

fn rooms_on(leases: Leases, timeouts: Timeouts) -> Actors<Room> {
    let builder = Actors::builder("rooms", TERM).leases(leases).idle_timeout(PATIENCE);
    builder.build(Database::new(CONNECTIONS, timeouts))
}

fn rooms(timeouts: Timeouts) -> Actors<Room> {
    rooms_on(Leases::on_tokio(), timeouts)
}

/// Posts to a room that must reply.
async fn post(rooms: &Actors<Room>, room: &str) -> Result<usize, Busy> {
    rooms.call(room, Post::new("hello")).max_wait(MAX_WAIT).await.unwrap()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: it needs its full size"]
async fn thousands_of_rooms_start_once_although_they_queue_for_many_terms() {
    const ROOMS: u32 = 2_000;
    let rooms = rooms(Timeouts { pool: PATIENCE, ..TIMEOUTS });
    let begin = Instant::now();

    let mut calls = JoinSet::new();
    for room in 0..ROOMS {
        calls.spawn(rooms.call(&format!("room {room}"), Post::new("hello")));
    }
    for reply in calls.join_all().await {
        assert_eq!(reply.unwrap(), Ok(1));
    }

    assert_eq!(rooms.stats().starts, u64::from(ROOMS));
    // Two statements per room, and no idle connection.
    let busy = LATENCY * 2 * ROOMS / CONNECTIONS as u32;
    assert!(busy > TERM * 5 && begin.elapsed() < busy + TERM, "{:?}", begin.elapsed());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: it needs its full size"]
async fn the_pool_timeout_keeps_an_overloaded_database_useful() {
    let rooms = rooms(TIMEOUTS);
    let mut calls = JoinSet::new();
    // Twice as many statements as the database can run, for 40 s.
    for room in 0..8_000 {
        calls.spawn(rooms.call(&format!("room {room}"), Post::new("hello")).max_wait(MAX_WAIT));
        // 5 ms on average. In lockstep with the statements, a start would always be served before a post.
        sleep(Duration::from_millis(1 + room % 9)).await;
    }
    let results = calls.join_all().await;

    let has_timed_out = |result: &Result<_, _>| matches!(result, Err(CallError::NotBegun));
    assert!(!results.iter().any(has_timed_out));
    let saved = results.iter().flatten().flatten().count();
    assert!(saved > 2_000, "{saved} of about 4,000");
}

#[tokio::test(start_paused = true)]
async fn a_pool_timeout_does_not_restart_a_room() {
    let rooms = rooms(TIMEOUTS);
    assert_eq!(post(&rooms, "lobby").await, Ok(1));

    let mut all_connections = Vec::new();
    for _ in 0..CONNECTIONS {
        all_connections.push(rooms.shared().connect().await);
    }
    assert_eq!(post(&rooms, "lobby").await, Err(Busy));
    drop(all_connections);

    assert_eq!(post(&rooms, "lobby").await, Ok(2));
    assert_eq!(rooms.stats().starts, 1);
}

/// Locks the lobby's row while a client keeps posting to it. Returns whether another room can still save a post.
async fn serves_others_beside_a_locked_row(rooms: &Actors<Room>) -> bool {
    assert_eq!(post(rooms, "lobby").await, Ok(1));
    let _transaction = rooms.shared().row("lobby").lock_owned().await;
    for _retry in 0..CONNECTIONS * 2 {
        let reply = rooms.call("lobby", Post::new("again")).await;
        assert!(!matches!(reply, Ok(Ok(_))), "the row is locked");
    }
    matches!(rooms.call("kitchen", Post::new("hello")).await, Ok(Ok(1)))
}

#[tokio::test(start_paused = true)]
async fn the_statement_timeout_keeps_a_locked_row_from_taking_all_connections() {
    let with_timeout = rooms(TIMEOUTS);
    assert!(serves_others_beside_a_locked_row(&with_timeout).await);
    assert_eq!(post(&with_timeout, "lobby").await, Ok(2));
    assert_eq!(with_timeout.stats().failures, 0);

    let without_timeout = rooms(Timeouts { statement: PATIENCE, ..TIMEOUTS });
    assert!(!serves_others_beside_a_locked_row(&without_timeout).await);
}

#[tokio::test(start_paused = true)]
async fn a_post_that_hangs_fails_alone() {
    let rooms = rooms(TIMEOUTS);
    let [before, hung, after] =
        ["before", HANGS, "after"].map(|text| rooms.call("lobby", Post::new(text)));

    assert_eq!(before.await.unwrap(), Ok(1));
    assert!(matches!(hung.await, Err(CallError::Failed(FailureKind::Lost(Cause::Expired)))));
    // The hung post was saved, and the successor has loaded it.
    assert_eq!(after.await.unwrap(), Ok(3));
}

#[tokio::test(start_paused = true)]
async fn an_idle_room_stops_and_its_successor_fences_it() {
    let leases = Leases::on_tokio();
    let mut ends = leases.ends();
    let rooms = rooms_on(leases, TIMEOUTS);
    assert_eq!(post(&rooms, "lobby").await, Ok(1));

    let former = ends.recv_async().await.unwrap();
    assert_eq!(former.cause, Cause::Released);

    assert_eq!(post(&rooms, "lobby").await, Ok(2));
    let connection = rooms.shared().connect().await;
    let late = connection.append("lobby", former.token, "late".to_owned()).await;
    assert_eq!(late, Err(StatementError::StaleToken));
}
