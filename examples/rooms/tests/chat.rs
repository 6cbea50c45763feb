//! The chat's rooms, against a database of four connections.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold::registry::{Event, Registry};
use leasehold::{Leases, StaleToken};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::puppet::{SETTINGS, TERM};
use crate::Room;
use crate::database::{Database, HANGS, LATENCY};
use crate::on_demand::{Actors, CallError, Mailbox};

type Chat = Arc<Actors<Room>>;

/// Longer than any queue in these tests.
const PATIENCE: Duration = Duration::from_secs(1_000);

fn chat(pool_timeout: Duration) -> (Chat, Registry<String, Mailbox<Room>>) {
    let rooms = Registry::from(Leases::on_tokio());
    (Actors::new(rooms.clone(), Database::new(4, pool_timeout), SETTINGS), rooms)
}

async fn post(chat: &Chat, room: &str, text: &str) -> Result<usize, CallError> {
    let room = room.to_owned();
    let call = timeout(PATIENCE, chat.call(&room, text.to_owned()));
    let reply = call.await.expect("the call never ends")?;
    reply.map_err(|busy| CallError::Failed(Arc::new(busy)))
}

#[tokio::test(start_paused = true)]
async fn thousands_of_rooms_start_once_although_they_queue_for_many_terms() {
    let (chat, rooms) = chat(PATIENCE);
    let mut changes = rooms.watch();
    let begin = Instant::now();
    let mut starts = 0;
    let mut count_starts = || {
        while let Some(change) = changes.try_recv() {
            starts += usize::from(matches!(change.event, Event::Set(_)));
        }
    };

    let mut posts = JoinSet::new();
    for room in 0..5_000 {
        let chat = chat.clone();
        posts.spawn(async move { post(&chat, &format!("room {room}"), "hello").await });
        sleep(Duration::from_millis(2)).await;
        count_starts();
    }
    while let Some(posted) = posts.join_next().await {
        assert_eq!(posted.unwrap().unwrap(), 1);
        count_starts();
    }

    assert_eq!((starts, rooms.len()), (5_000, 5_000));
    // Two statements per room, and no idle connection.
    let busy = LATENCY * 2 * 5_000 / 4;
    assert!(busy > TERM * 5 && begin.elapsed() < busy + TERM, "{:?}", begin.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_short_pool_timeout_keeps_an_overloaded_database_useful() {
    let (chat, _) = chat(TERM / 5);
    let mut posts = JoinSet::new();
    // Twice as many statements as the database can run, for 20 s.
    for room in 0..4_000 {
        let chat = chat.clone();
        let room = format!("room {room}");
        posts.spawn(async move { timeout(TERM, post(&chat, &room, "hello")).await });
        sleep(LATENCY / 4).await;
    }
    let results = posts.join_all().await;
    assert!(results.iter().all(Result::is_ok), "a caller has timed out");
    let saved = results.iter().flatten().flatten().count();
    assert!(saved > 1_000, "{saved} of at most 2,000");
}

#[tokio::test(start_paused = true)]
async fn a_pool_timeout_does_not_restart_a_room() {
    let (chat, rooms) = chat(TERM);
    post(&chat, "lobby", "first").await.unwrap();
    let room = rooms.get("lobby").unwrap();

    let all_connections = join_all((0..4).map(|_| chat.shared.connect())).await;
    assert!(post(&chat, "lobby", "second").await.is_err());
    drop(all_connections);

    assert_eq!(post(&chat, "lobby", "third").await.unwrap(), 2);
    assert!(room.lease().check().is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_post_that_hangs_fails_alone() {
    let (chat, _) = chat(PATIENCE);
    let posts = ["before", HANGS, "after"].map(|text| post(&chat, "lobby", text));
    let results = join_all(posts).await;
    assert!(matches!(results[..], [Ok(1), Err(CallError::Interrupted), Ok(2)]), "{results:?}");
}

#[tokio::test(start_paused = true)]
async fn an_idle_room_leaves_nothing_and_its_successor_fences_it() {
    let (chat, rooms) = chat(PATIENCE);
    assert_eq!(post(&chat, "lobby", "first").await.unwrap(), 1);
    let former = rooms.get("lobby").unwrap().lease().token();

    sleep(SETTINGS.idle + TERM).await;
    assert!(rooms.is_empty());
    assert_eq!(Arc::strong_count(&chat), 1, "a task is left");

    assert_eq!(post(&chat, "lobby", "second").await.unwrap(), 2);
    let connection = chat.shared.connect().await.unwrap();
    let late = connection.append("lobby", former, "late".to_owned()).await;
    assert!(matches!(late, Err(StaleToken { .. })));
}
