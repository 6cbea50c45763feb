//! Chat rooms as actors that start on demand and stop when idle. `docs/actors.md` quotes this program.
//!
//! One room hangs and is replaced, and every post is saved once. `cargo test --example rooms --features tokio` runs its tests.

#[cfg(all(test, feature = "tokio"))]
#[path = "rooms/tests.rs"]
mod tests;

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::registry::{Entry, FoundOrRegistered, Provider, Registration, Registry};
use leasehold::{AcquireError, Fenced, StaleToken, Token};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

type Error = Box<dyn std::error::Error + Send + Sync>;

const TERM: Duration = Duration::from_secs(1);
const IDLE: Duration = Duration::from_millis(300);
const PAUSE: Duration = Duration::from_millis(100);

type Mailbox = mpsc::Sender<(Post, oneshot::Sender<()>)>;
type Inbox = mpsc::Receiver<(Post, oneshot::Sender<()>)>;
type Room = Entry<String, Mailbox>;
type RoomLease = Registration<String, Mailbox>;

struct Chat {
    rooms: Registry<String, Mailbox>,
    node: Provider<String, Mailbox>, // rooms.provider("node 1", TERM)
    database: Database,
}

async fn post(chat: &Arc<Chat>, name: &str, post: Post) -> Result<(), AcquireError> {
    let mut pause = Duration::ZERO;
    loop {
        let room = find_or_start(chat, name).await?;
        let (ack, acked) = oneshot::channel();
        let call = async {
            room.value().send((post.clone(), ack)).await.ok()?;
            acked.await.ok()
        };
        tokio::select! {
            biased;
            Some(()) = call => return Ok(()),
            _ = room.lease().ended() => sleep(pause).await, // It has stopped, failed or hung.
        }
        pause = PAUSE; // In case its successors fail too.
    }
}

async fn find_or_start(chat: &Arc<Chat>, name: &str) -> Result<Room, AcquireError> {
    loop {
        if let Some(room) = chat.rooms.get(name) {
            return Ok(room); // The common case creates no channel.
        }
        let (mailbox, inbox) = mpsc::channel(16);
        match chat.node.find_or_register(name, mailbox).await? {
            FoundOrRegistered::Found(room) => return Ok(room),
            FoundOrRegistered::Registered(lease) => {
                let room = chat.rooms.get(name); // First, as the room may stop at once.
                tokio::spawn(supervise(chat.clone(), lease, inbox));
                if let Some(room) = room {
                    return Ok(room);
                }
            }
        }
    }
}

async fn supervise(chat: Arc<Chat>, lease: RoomLease, inbox: Inbox) {
    let ended = lease.ended();
    tokio::select! {
        Err(error) = room(&chat.database, lease, inbox) => eprintln!("a room has failed: {error}"),
        _ = ended => {} // Cancels a room that hangs.
    }
}

async fn room(database: &Database, mut lease: RoomLease, mut inbox: Inbox) -> Result<(), Error> {
    let name = lease.key().clone();
    let mut ids = database.load_ids(&name, lease.renew()?).await?;
    loop {
        match lease.renew_until(timeout(IDLE, inbox.recv())).await? {
            Ok(Some((post, ack))) => {
                if ids.insert(post.id) {
                    database.append(&name, lease.renew()?, post).await?;
                }
                _ = ack.send(());
            }
            Ok(None) => return Ok(()),
            Err(_idle) => inbox.close(), // Rejects new posts, and yields those that it has accepted.
        }
    }
}

#[derive(Clone)]
struct Post {
    id: u64,
    text: String,
}

/// Stands for a remote database, which rejects the calls of a replaced room. It never removes a row, as that has the token.
#[derive(Default)]
struct Database {
    rows: Mutex<HashMap<String, Fenced<Vec<Post>>>>,
    /// So many of the next responses to an append take ten terms.
    stalls: AtomicU32,
}

impl Database {
    /// Takes the token too, so that no earlier room can write afterwards.
    async fn load_ids(&self, name: &str, token: Token) -> Result<HashSet<u64>, StaleToken> {
        self.call(name, token, |posts| posts.iter().map(|post| post.id).collect()).await
    }

    async fn append(&self, name: &str, token: Token, post: Post) -> Result<(), StaleToken> {
        self.call(name, token, |posts| posts.push(post)).await?;
        let stalls = self.stalls.load(Ordering::Relaxed);
        if stalls > 0 {
            self.stalls.store(stalls - 1, Ordering::Relaxed);
            sleep(TERM * 10).await;
        }
        Ok(())
    }

    async fn call<R>(
        &self,
        name: &str,
        token: Token,
        statement: impl FnOnce(&mut Vec<Post>) -> R,
    ) -> Result<R, StaleToken> {
        sleep(Duration::from_millis(1)).await;
        let mut rows = self.rows.lock().unwrap();
        let row = rows.entry(name.to_owned()).or_insert_with(|| Fenced::new(Vec::new()));
        row.write(token, statement)
    }

    fn saved(&self, name: &str) -> Vec<Post> {
        let rows = self.rows.lock().unwrap();
        rows.get(name).map(|row| row.read(Vec::clone)).unwrap_or_default()
    }
}

impl Chat {
    fn new(rooms: Registry<String, Mailbox>) -> Arc<Self> {
        let node = rooms.provider("node 1", TERM);
        Arc::new(Self { rooms, node, database: Database::default() })
    }
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let chat = Chat::new(Registry::new());
    chat.database.stalls.store(1, Ordering::Relaxed);
    let names = ["lobby", "rust"];
    for id in 0..6 {
        post(&chat, names[id as usize % 2], Post { id, text: format!("post {id}") }).await?;
    }
    while !chat.rooms.entries().is_empty() {
        sleep(PAUSE).await;
    }
    for name in names {
        let texts = Vec::from_iter(chat.database.saved(name).into_iter().map(|post| post.text));
        println!("{name} has stopped, and saved {texts:?}");
    }
    Ok(())
}
