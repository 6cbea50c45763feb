//! The actor: it keeps a balance in memory, and saves each change before it replies.

use std::time::Duration;

use deadpool_postgres::{Manager, Object, Pool};
use leasehold_actors::{Actor, Context, Fatal, Handler};
use leasehold_postgres::guard_watch;
use leasehold_postgres::tokio_postgres::{Config, NoTls};

/// The time limit of each step.
pub(super) const TERM: Duration = Duration::from_secs(10);
const POOL_TIMEOUT: Duration = Duration::from_secs(2);

/// The lock lets several processes start at once.
const TABLES: &str = "SELECT pg_advisory_xact_lock(hashtext('wallets'));
    CREATE TABLE IF NOT EXISTS wallets (name text PRIMARY KEY, balance bigint NOT NULL);
    CREATE TABLE IF NOT EXISTS deposits (wallet text, id bigint, PRIMARY KEY (wallet, id))";

/// Opens the connection pool, and creates the tables.
pub(super) async fn open_pool(url: &str) -> Result<Pool, Fatal> {
    let mut config: Config = url.parse()?;
    // Well below the term. Otherwise a cancelled step returns its connection to the pool with the query still running,
    // and retries on one locked row block every wallet.
    let options = format!("{} -c statement_timeout=2s", config.get_options().unwrap_or_default());
    config.options(options);
    let pool = Pool::builder(Manager::new(config, NoTls)).max_size(8).build()?;
    pool.get().await?.batch_execute(TABLES).await?;
    Ok(pool)
}

/// Checks a connection out. The wait does not count against the term.
async fn connection(cx: &Context<Wallet>) -> Result<Object, Fatal> {
    Ok(cx.wait(POOL_TIMEOUT, cx.shared().get()).await??)
}

pub(super) struct Wallet {
    balance: i64,
}

/// Each message returns the balance.
pub(super) enum Message {
    Balance,
    /// The client chooses the id, and repeats it in a retry.
    Deposit {
        id: i64,
        amount: u32,
    },
}

impl Actor for Wallet {
    type Key = String;
    type Shared = Pool;

    /// The load needs no guard: the lease is granted only after a predecessor's guarded transactions have ended.
    async fn start(cx: &Context<Self>) -> Result<Self, Fatal> {
        let load = "SELECT balance FROM wallets WHERE name = $1";
        let row = connection(cx).await?.query_opt(load, &[cx.key()]).await?;
        Ok(Self { balance: row.map_or(0, |row| row.get(0)) })
    }
}

impl Handler<Message> for Wallet {
    type Reply = i64;

    async fn handle(&mut self, cx: &Context<Self>, message: Message) -> Result<i64, Fatal> {
        if let Message::Deposit { id, amount } = message {
            self.deposit(cx, id, amount).await?;
        }
        Ok(self.balance)
    }
}

impl Wallet {
    /// An error ends the instance. Its successor loads the balance, and so learns whether the commit took effect.
    async fn deposit(&mut self, cx: &Context<Self>, id: i64, amount: u32) -> Result<(), Fatal> {
        let mut connection = connection(cx).await?;
        let transaction = connection.transaction().await?;
        // Without this, a paused process could commit after its successor has loaded the balance.
        guard_watch(&transaction, cx.watch()).await?;

        let record = "INSERT INTO deposits VALUES ($1, $2) ON CONFLICT DO NOTHING";
        let is_new = transaction.execute(record, &[cx.key(), &id]).await? == 1;
        if is_new {
            self.balance += i64::from(amount);
            let save =
                "INSERT INTO wallets VALUES ($1, $2) ON CONFLICT (name) DO UPDATE SET balance = $2";
            transaction.execute(save, &[cx.key(), &self.balance]).await?;
        }
        Ok(transaction.commit().await?)
    }
}
