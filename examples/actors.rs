//! One actor per account, without a task per actor. A lease is a turn, its FIFO queue is the mailbox, and a `LeasedMap`
//! holds the state. The five lines marked `plumbing` are the whole runtime.

use std::collections::HashMap;
use std::future::pending;
use std::sync::Mutex;
use std::time::Duration;

use leasehold::{AcquireError, Holder, LeasedMap, Leases, Lost};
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

struct Bank {
    me: Holder<u64>,
    active: LeasedMap<u64, Account>,
    database: Mutex<HashMap<u64, u64>>,
}

impl Bank {
    /// Runs a message on a copy of the actor's state, and commits the copy unless the handler has hung.
    async fn call(&self, id: u64, message: Message) -> Result<u64, Error> {
        let mut turn = self.me.acquire(id).max_waiters(MAILBOX).await?; // plumbing
        let account = self.active.get(&id)?.unwrap_or_else(|| self.load(id)); // plumbing
        let account = turn.run(async |_| account.handle(message).await).await?; // plumbing
        self.active.insert(&turn, account.clone())?; // plumbing
        Ok(account.balance)
    }

    /// Unloads idle actors. `retain` skips those that are in a turn or have mail.
    fn unload_idle(&self) -> Result<(), AcquireError> {
        self.active.retain(&self.me, |id, account| !self.save_if_idle(*id, account)) // plumbing
    }

    fn load(&self, id: u64) -> Account {
        let balance = self.database.lock().unwrap().get(&id).copied().unwrap_or(0);
        Account { balance, last_used: Instant::now() }
    }

    fn save_if_idle(&self, id: u64, account: &Account) -> bool {
        let is_idle = account.last_used.elapsed() >= IDLE;
        if is_idle {
            self.database.lock().unwrap().insert(id, account.balance);
        }
        is_idle
    }
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let leases = Leases::default();
    let (me, active) = (leases.holder("bank", TERM), LeasedMap::new(&leases));
    let bank = Bank { me, active, database: Mutex::new(HashMap::from([(7, 100)])) };

    // The first call activates the actor from the database.
    assert_eq!(bank.call(7, Message::Deposit(10)).await?, 110);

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

    // Idle actors are saved and unloaded, and the next call activates them again.
    sleep(IDLE).await;
    bank.unload_idle()?;
    assert!(bank.active.is_empty());
    assert_eq!(*bank.database.lock().unwrap(), HashMap::from([(7, 116), (8, 5)]));
    assert_eq!(deposit(7, 4).await?, 120);
    println!("account 7 was unloaded and activated again, with a balance of 120");
    Ok(())
}
