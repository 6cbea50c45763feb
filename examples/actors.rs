//! One actor per account, without a task per actor. A lease is a turn, its FIFO queue is the mailbox, and a `LeasedMap`
//! holds the state. `call` and `unload_idle` are the whole runtime.

use std::collections::HashMap;
use std::future::pending;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use leasehold::{AcquireError, Holder, LeasedMap, Lost, Token};
use tokio::time::{Instant, sleep};

type Error = Box<dyn std::error::Error + Send + Sync>;

const TERM: Duration = Duration::from_secs(1);
const IDLE: Duration = Duration::from_millis(500);
const MAILBOX: usize = 3;

enum Message {
    Deposit(u64),
    Hang,
}

#[derive(Clone)]
struct Account {
    balance: u64,
    last_used: Instant,
}

impl Account {
    async fn handle(mut self, message: Message) -> Self {
        match message {
            Message::Deposit(amount) => self.balance += amount,
            Message::Hang => {
                self.balance = 0; // Never committed.
                pending::<()>().await;
            }
        }
        Self { last_used: Instant::now(), ..self }
    }
}

#[derive(Default)]
struct Database {
    /// Each balance, with the token of the turn that saved it.
    rows: Mutex<HashMap<u64, (u64, Token)>>,
    hangs: AtomicBool,
}

impl Database {
    fn load(&self, id: u64) -> Account {
        let balance = self.rows.lock().unwrap().get(&id).map_or(0, |row| row.0);
        Account { balance, last_used: Instant::now() }
    }

    /// Ignores a save that arrives after one from a later turn.
    async fn save(&self, id: u64, balance: u64, token: Token) {
        if self.hangs.load(Relaxed) {
            pending::<()>().await;
        }
        let mut rows = self.rows.lock().unwrap();
        if rows.get(&id).is_none_or(|row| row.1 <= token) {
            rows.insert(id, (balance, token));
        }
    }
}

struct Bank {
    me: Holder<u64>,
    active: LeasedMap<u64, Account>,
    database: Database,
}

impl Bank {
    /// Runs a message on a copy of the actor's state, and commits the copy unless the handler has hung.
    async fn call(&self, id: u64, message: Message) -> Result<u64, Error> {
        let mut turn = self.me.acquire(id).max_waiters(MAILBOX).await?;
        let account = self.active.get(&id)?.unwrap_or_else(|| self.database.load(id));
        let account = turn.run(async |_| account.handle(message).await).await?;
        self.active.insert(&turn, account.clone())?;
        Ok(account.balance)
    }

    /// Saves and unloads idle actors. That is a turn too: if the save hangs, the next turn finds the state in the map.
    async fn unload_idle(&self) -> Result<(), Error> {
        for id in self.active.keys() {
            // Skips an actor that is in a turn or has mail.
            let Ok(mut turn) = self.me.acquire(id).if_free().await else { continue };
            if let Some(idle) = self.active.get(&id)?.filter(|it| it.last_used.elapsed() >= IDLE) {
                turn.run(async |turn| self.database.save(id, idle.balance, turn.token()).await)
                    .await?;
                self.active.remove(&turn)?;
            }
        }
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let active = LeasedMap::default();
    let bank =
        Bank { me: active.leases().holder("bank", TERM), active, database: Database::default() };

    // The first call activates the actor from the database.
    assert_eq!(bank.call(7, Message::Deposit(110)).await?, 110);

    // One call hangs, three fill the mailbox, and the next is rejected. Other actors are unaffected.
    let deposit = |id, amount| bank.call(id, Message::Deposit(amount));
    let hang = bank.call(7, Message::Hang);
    let (hung, first, second, third, rejected, other) = tokio::join!(
        hang,
        deposit(7, 1),
        deposit(7, 2),
        deposit(7, 3),
        deposit(7, 4),
        deposit(8, 5)
    );
    let (hung, rejected) = (hung.unwrap_err(), rejected.unwrap_err());
    println!("hung call: {hung}\nfull mailbox: {rejected}");
    assert!(hung.is::<Lost>());
    assert_eq!(rejected.downcast_ref(), Some(&AcquireError::QueueFull));
    assert_eq!([first?, second?, third?, other?], [111, 113, 116, 5]);

    // A save that hangs loses no state.
    sleep(IDLE).await;
    bank.database.hangs.store(true, Relaxed);
    assert!(bank.unload_idle().await.unwrap_err().is::<Lost>());
    assert_eq!([deposit(7, 0).await?, deposit(8, 0).await?], [116, 5]);
    bank.database.hangs.store(false, Relaxed);

    // Idle actors are saved and unloaded, and the next call activates them again.
    sleep(IDLE).await;
    bank.unload_idle().await?;
    assert!(bank.active.is_empty());
    assert_eq!(deposit(7, 4).await?, 120);
    println!("account 7 was unloaded and activated again, with a balance of 120");
    Ok(())
}
