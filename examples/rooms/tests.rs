//! Rooms that stop, fail, hang and are replaced, on the paused clock.

use futures_util::FutureExt;
use futures_util::future::join_all;
use leasehold::Leases;

use super::*;

fn chat() -> Arc<Chat> {
    Chat::new(Leases::on_tokio().into())
}

fn numbered(id: u64) -> Post {
    Post { id, text: format!("post {id}") }
}

fn saved_ids(chat: &Chat, name: &str) -> Vec<u64> {
    chat.database.saved(name).iter().map(|post| post.id).collect()
}

/// Waits until all rooms have stopped, and checks that nothing is left of them.
async fn settle(chat: &Arc<Chat>) {
    sleep(TERM * 2).await;
    assert!(chat.rooms.entries().is_empty());
    assert_eq!(Arc::strong_count(chat), 1, "a task is left");
}

#[tokio::test(start_paused = true)]
async fn thousands_of_rooms_start_once_and_save_every_post() {
    let chat = chat();
    let names = Vec::from_iter((0..2_000).map(|room| format!("room {room}")));
    let posts = (0..6_000).map(|id| post(&chat, &names[id as usize / 3], numbered(id)));
    assert!(join_all(posts).await.iter().all(Result::is_ok));
    assert_eq!(chat.rooms.entries().len(), 2_000);
    // A crash at this point would lose nothing.
    assert!(names.iter().all(|name| chat.database.saved(name).len() == 3));
    settle(&chat).await;
}

#[tokio::test(start_paused = true)]
async fn a_room_that_stops_loses_no_post_that_its_mailbox_has_accepted() {
    let chat = chat();
    let room = find_or_start(&chat, "lobby").await.unwrap();
    // This sender is preempted between its place in the mailbox and its post, and never retries.
    let place = room.value().reserve().await.unwrap();
    room.value().closed().await;
    place.send((numbered(1), oneshot::channel().0));
    // This one finds the mailbox closed.
    post(&chat, "lobby", numbered(2)).await.unwrap();
    assert!(chat.rooms.get("lobby").unwrap().lease().token() > room.lease().token());
    assert_eq!(saved_ids(&chat, "lobby"), [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_hung_room_is_replaced_although_its_mailbox_is_full() {
    let chat = chat();
    let (mailbox, _unread) = mpsc::channel(1);
    let hung = chat.node.register("lobby", mailbox).await.unwrap();
    let posts = (0..40).map(|id| post(&chat, "lobby", numbered(id)));
    let posted = timeout(TERM * 2, join_all(posts)).await.expect("no successor has started");
    assert!(posted.iter().all(Result::is_ok));
    assert_eq!(chat.database.saved("lobby").len(), 40);
    assert!(chat.database.append("lobby", hung.token(), numbered(40)).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_post_counts_once_although_its_room_hangs_after_saving_it() {
    let chat = chat();
    chat.database.stalls.store(1, Ordering::Relaxed);
    timeout(TERM * 2, post(&chat, "lobby", numbered(1))).await.unwrap().unwrap();
    assert_eq!(saved_ids(&chat, "lobby"), [1]);
    settle(&chat).await;
}

#[tokio::test(start_paused = true)]
async fn a_room_that_keeps_failing_is_started_once_per_pause() {
    let chat = chat();
    // The database rejects every room, as after a restart without a run number.
    chat.database.load_ids("lobby", "1000000000000".parse().unwrap()).await.unwrap();
    let mut changes = chat.rooms.watch();
    assert!(timeout(PAUSE * 10, post(&chat, "lobby", numbered(1))).await.is_err());
    // Each room appears and disappears.
    let rooms = std::iter::from_fn(|| changes.try_recv()).count() / 2;
    assert!((5..=12).contains(&rooms), "{rooms} rooms");
}

#[test]
fn a_caller_does_not_spin_while_the_runtime_shuts_down() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let handle = runtime.handle().clone();
    drop(runtime);
    // It drops each new task at once.
    let _context = handle.enter();
    let chat = Chat::new(Registry::new());
    let room = find_or_start(&chat, "lobby").now_or_never().unwrap().unwrap();
    assert!(room.lease().check().is_err());
}
