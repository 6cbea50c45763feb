//! Chat rooms as actors that start on demand and stop when idle. `docs/actors.md` quotes this program.
//!
//! One room hangs and is replaced, and every post is saved. `cargo test --example rooms --features tokio` runs its tests.

#[cfg(all(test, feature = "tokio"))]
#[path = "rooms/tests.rs"]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::registry::{Entry, FoundOrRegistered, Provider, Registration, Registry};
use leasehold::{AcquireError, Fenced, LeasedMap, Leases, Token};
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
    rooms: Registry<String, Mailbox>, // Registry::from(leases.clone())
    node: Provider<String, Mailbox>,  // rooms.provider("node 1", TERM)
    unsaved: LeasedMap<String, History>, // LeasedMap::new(&leases)
    database: Database,
}

async fn post(chat: &Arc<Chat>, name: &str, post: Post) -> Result<(), AcquireError> {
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
            _ = room.lease().ended() => {} // It has stopped, failed or hung: ask again.
        }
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
            FoundOrRegistered::Registered(lease) => start(chat.clone(), lease, inbox),
        }
    }
}

fn start(chat: Arc<Chat>, lease: RoomLease, inbox: Inbox) {
    let name = lease.key().clone();
    let ended = lease.ended();
    let task = tokio::spawn(room(chat.clone(), lease, inbox));
    tokio::spawn(async move {
        ended.await;
        task.abort();
        if let Ok(Some(())) = chat.unsaved.read(&name, |_| ()) {
            sleep(PAUSE).await;
            _ = find_or_start(&chat, &name).await; // A successor saves what this room has not.
        }
    });
}

async fn room(chat: Arc<Chat>, mut lease: RoomLease, mut inbox: Inbox) -> Result<(), Error> {
    lease.renew()?;
    let name = lease.key().clone();
    let saved = chat.database.load(&name).await;
    chat.unsaved.update(&lease, |history| _ = history.get_or_insert(saved))?;
    loop {
        match lease.renew_until(timeout(IDLE, inbox.recv())).await? {
            Ok(Some((post, ack))) => {
                chat.unsaved.update(&lease, |history| {
                    history.get_or_insert_default().insert(post.id, post.text)
                })?;
                _ = ack.send(());
            }
            Ok(None) => break,
            Err(_idle) => inbox.close(), // Rejects new posts, and yields those that it has accepted.
        }
    }
    let history = chat.unsaved.get(&name)?.unwrap_or_default();
    chat.database.save(&name, lease.renew()?, history).await?;
    chat.unsaved.remove(&lease)?;
    Ok(())
}

#[derive(Clone)]
struct Post {
    id: u64,
    text: String,
}

/// The posts of a room by their ids, so that a repeated post counts once.
type History = BTreeMap<u64, String>;

/// Stands for a remote database, which rejects the writes of a replaced room.
#[derive(Default)]
struct Database {
    rows: Mutex<HashMap<String, Fenced<History>>>,
    /// So many of the next saves stall for ten terms.
    stalls: AtomicU32,
}

impl Database {
    async fn load(&self, name: &str) -> History {
        sleep(Duration::from_millis(1)).await;
        self.saved(name)
    }

    fn saved(&self, name: &str) -> History {
        let rows = self.rows.lock().unwrap();
        rows.get(name).map(|row| row.read(History::clone)).unwrap_or_default()
    }

    async fn save(&self, name: &str, token: Token, history: History) -> Result<(), Error> {
        let stalls = self.stalls.load(Ordering::Relaxed);
        self.stalls.store(stalls.saturating_sub(1), Ordering::Relaxed);
        sleep(if stalls > 0 { TERM * 10 } else { Duration::from_millis(1) }).await;
        let mut rows = self.rows.lock().unwrap();
        let row = rows.entry(name.to_owned()).or_insert_with(|| Fenced::new(History::new()));
        Ok(row.write(token, |saved| *saved = history)?)
    }
}

impl Chat {
    fn new(leases: &Leases) -> Arc<Self> {
        let rooms = Registry::from(leases.clone());
        let node = rooms.provider("node 1", TERM);
        let unsaved = LeasedMap::new(leases);
        Arc::new(Self { rooms, node, unsaved, database: Database::default() })
    }
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let chat = Chat::new(&Leases::new());
    chat.database.stalls.store(1, Ordering::Relaxed);
    let names = ["lobby", "rust"];
    for id in 0..6 {
        post(&chat, names[id as usize % 2], Post { id, text: format!("post {id}") }).await?;
    }
    for name in names {
        while chat.database.saved(name).len() < 3 {
            sleep(PAUSE).await;
        }
        println!("{name} has stopped, and saved {:?}", chat.database.saved(name));
    }
    Ok(())
}
