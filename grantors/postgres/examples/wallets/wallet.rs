//! The actor: it keeps a balance in memory, and commits each change before it replies, with the jobs that follow from it.

use std::time::Duration;

use deadpool::managed::Object;
use leasehold_actors::{Actor, Context, Fatal, Handler};
use leasehold_postgres::claims::PushOptions;
use leasehold_postgres::guard_watch;
use leasehold_postgres::tokio_postgres::Transaction;

use super::database::{Database, Login, begin};

/// The time limit of each step.
pub(super) const TERM: Duration = Duration::from_secs(10);
const POOL_TIMEOUT: Duration = Duration::from_secs(2);
/// A job moves money, so no outage may bury it.
const UNTIL_DONE: PushOptions = PushOptions::new().max_attempts(u32::MAX);

pub(super) struct Wallet {
    /// Without the money that is on hold.
    balance: i64,
}

/// Clients retry, and jobs are delivered at least once. So each change has an id, and a repeat changes nothing.
pub(super) enum Message {
    Balance,
    Deposit { id: i64, amount: u32 },
    Hold { id: i64, amount: u32, seconds: u32 },
    Release { id: i64 },
    Pay { id: i64, payee: String },
    Receive { id: i64, amount: u32, payer: String },
}

/// An amount, or why the request was declined.
type Outcome = Result<i64, &'static str>;

impl Actor for Wallet {
    type Key = String;
    type Shared = Database;

    /// The load needs no guard: the lease is granted only after a predecessor's guarded transactions have ended.
    async fn start(cx: &Context<Self>) -> Result<Self, Fatal> {
        let load = "SELECT balance FROM wallets WHERE name = $1";
        let mut connection = connection(cx).await?;
        let row = begin(&mut connection).await?.query_opt(load, &[cx.key()]).await?;
        Ok(Self { balance: row.map_or(0, |row| row.get(0)) })
    }
}

impl Handler<Message> for Wallet {
    /// The new balance.
    type Reply = Outcome;

    /// An error ends the instance. Its successor loads the balance, and so learns whether the commit took effect.
    async fn handle(&mut self, cx: &Context<Self>, message: Message) -> Result<Outcome, Fatal> {
        if let Message::Balance = message {
            return Ok(Ok(self.balance));
        }
        let mut connection = connection(cx).await?;
        let transaction = begin(&mut connection).await?;
        // Without this, a paused process could commit after its successor has loaded the balance.
        guard_watch(&transaction, cx.watch()).await?;

        // An early return rolls the transaction back, with its jobs.
        self.balance = match apply(cx, &transaction, message).await? {
            Ok(change) if self.balance + change >= 0 => self.balance + change,
            Ok(_) => return Ok(Err("the balance is too low")),
            Err(reason) => return Ok(Err(reason)),
        };
        let save =
            "INSERT INTO wallets VALUES ($1, $2) ON CONFLICT (name) DO UPDATE SET balance = $2";
        transaction.execute(save, &[cx.key(), &self.balance]).await?;
        transaction.commit().await?;
        Ok(Ok(self.balance))
    }
}

/// Records a message, pushes its jobs, and returns the change of the balance.
async fn apply(
    cx: &Context<Wallet>,
    transaction: &Transaction<'_>,
    message: Message,
) -> Result<Outcome, Fatal> {
    let name = cx.key();
    let jobs = &cx.shared().jobs;
    match message {
        Message::Balance => {}
        Message::Deposit { id, amount } => {
            let record = "INSERT INTO deposits VALUES ($1, $2) ON CONFLICT DO NOTHING";
            if transaction.execute(record, &[name, &id]).await? == 1 {
                return Ok(Ok(amount.into()));
            }
        }
        Message::Hold { id, amount, seconds } => {
            let amount = i64::from(amount);
            let record = "INSERT INTO holds VALUES ($1, $2, $3) ON CONFLICT DO NOTHING";
            if transaction.execute(record, &[name, &id, &amount]).await? == 1 {
                let at_expiry = UNTIL_DONE.delay(Duration::from_secs(seconds.into()));
                jobs.push_in(transaction, format!("{name} release {id}"), "", at_expiry).await?;
                return Ok(Ok(-amount));
            }
        }
        Message::Release { id } => {
            if let Some(amount) = end_hold(transaction, name, id, "released").await? {
                return Ok(Ok(amount));
            }
        }
        Message::Pay { id, payee } => {
            let paid = format!("paid to {payee}");
            if let Some(amount) = end_hold(transaction, name, id, &paid).await? {
                let notification = format!("{payee} receive {id} {amount} {name}");
                jobs.push_in(transaction, notification, "", UNTIL_DONE).await?;
            }
            // A repeat gets the same response as the first request.
            let check = "SELECT FROM holds WHERE wallet = $1 AND id = $2 AND outcome = $3";
            if transaction.execute(check, &[name, &id, &paid]).await? == 0 {
                return Ok(Err("there is no such open hold"));
            }
        }
        Message::Receive { id, amount, payer } => {
            let record = "INSERT INTO receipts VALUES ($1, $2, $3) ON CONFLICT DO NOTHING";
            if transaction.execute(record, &[name, &payer, &id]).await? == 1 {
                return Ok(Ok(amount.into()));
            }
        }
    }
    Ok(Ok(0))
}

/// Ends a hold and returns its amount, if it is open.
async fn end_hold(
    transaction: &Transaction<'_>,
    name: &str,
    id: i64,
    outcome: &str,
) -> Result<Option<i64>, Fatal> {
    let end = "UPDATE holds SET outcome = $3 WHERE wallet = $1 AND id = $2 AND outcome IS NULL RETURNING amount";
    Ok(transaction.query_opt(end, &[&name, &id, &outcome]).await?.map(|row| row.get(0)))
}

/// Checks a connection out. The wait does not count against the term.
async fn connection(cx: &Context<Wallet>) -> Result<Object<Login>, Fatal> {
    Ok(cx.wait(POOL_TIMEOUT, cx.shared().pool.get()).await??)
}
