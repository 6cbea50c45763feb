//! Rooms that stop, hang and are replaced, on the paused clock.

use futures_util::future::join_all;

use super::*;

fn numbered(id: u64) -> Post {
    Post { id, text: format!("post {id}") }
}

/// Waits until all rooms have stopped, and checks that nothing is left of them.
async fn settle(chat: &Chat) {
    sleep(TERM * 30).await;
    assert!(chat.rooms.entries().is_empty() && chat.unsaved.is_empty());
}

#[tokio::test(start_paused = true)]
async fn thousands_of_rooms_start_once_and_save_every_post() {
    let leases = Leases::on_tokio();
    let chat = Chat::new(&leases);
    let names = Vec::from_iter((0..2_000).map(|room| format!("room {room}")));
    let posts = (0..6_000).map(|id| post(&chat, &names[id as usize / 3], numbered(id)));
    assert!(join_all(posts).await.iter().all(Result::is_ok));
    assert_eq!(chat.rooms.entries().len(), 2_000);
    settle(&chat).await;
    assert!(names.iter().all(|name| chat.database.saved(name).len() == 3));
}

#[tokio::test(start_paused = true)]
async fn a_room_that_stops_loses_no_post_that_its_mailbox_has_accepted() {
    let chat = Chat::new(&Leases::on_tokio());
    let room = find_or_start(&chat, "lobby").await.unwrap();
    // This sender is preempted between its place in the mailbox and its post, and never retries.
    let place = room.value().reserve().await.unwrap();
    room.value().closed().await;
    place.send((numbered(1), oneshot::channel().0));
    // This one finds the mailbox closed.
    post(&chat, "lobby", numbered(2)).await.unwrap();
    assert!(chat.rooms.get("lobby").unwrap().lease().token() > room.lease().token());
    settle(&chat).await;
    assert!(chat.database.saved("lobby").into_keys().eq([1, 2]));
}

#[tokio::test(start_paused = true)]
async fn a_hung_room_is_replaced_although_its_mailbox_is_full() {
    let chat = Chat::new(&Leases::on_tokio());
    let (mailbox, _unread) = mpsc::channel(1);
    let hung = chat.node.register("lobby", mailbox).await.unwrap();
    let posts = (0..40).map(|id| post(&chat, "lobby", numbered(id)));
    let posted = timeout(TERM * 2, join_all(posts)).await.expect("no successor has started");
    assert!(posted.iter().all(Result::is_ok));
    assert!(chat.unsaved.remove(&hung).is_err());
    settle(&chat).await;
    assert_eq!(chat.database.saved("lobby").len(), 40);
    assert!(chat.database.save("lobby", hung.token(), History::new()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_successor_saves_the_state_of_a_hung_room_without_another_post() {
    let chat = Chat::new(&Leases::on_tokio());
    chat.database.stalls.store(3, Ordering::Relaxed);
    post(&chat, "lobby", numbered(1)).await.unwrap();
    settle(&chat).await;
    assert_eq!(chat.database.stalls.load(Ordering::Relaxed), 0);
    assert_eq!(chat.database.saved("lobby").len(), 1);
}
