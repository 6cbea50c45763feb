//! The tables, the connection pool and the job queue.

use deadpool::managed::{Manager, Metrics, Pool, RecycleError, RecycleResult};
use leasehold_actors::Fatal;
use leasehold_postgres::claims::Claims;
use leasehold_postgres::tokio_postgres::{Client, Transaction};
use leasehold_postgres::{Connect, ConnectError, connect};

/// The lock lets several processes start at once. A hold is open until it has an outcome.
const TABLES: &str = "SELECT pg_advisory_xact_lock(hashtext('wallets'));
    CREATE TABLE IF NOT EXISTS wallets (name text PRIMARY KEY, balance bigint NOT NULL);
    CREATE TABLE IF NOT EXISTS deposits (wallet text, id bigint, PRIMARY KEY (wallet, id));
    CREATE TABLE IF NOT EXISTS holds (wallet text, id bigint, amount bigint NOT NULL, outcome text, PRIMARY KEY (wallet, id));
    CREATE TABLE IF NOT EXISTS receipts (wallet text, payer text, id bigint, PRIMARY KEY (wallet, payer, id))";

pub(super) struct Database {
    pub(super) pool: Pool<Login>,
    /// The key of each job is a request for a wallet, as a client would send it.
    pub(super) jobs: Claims,
}

impl Database {
    /// Connects, and creates the tables.
    pub(super) async fn open(url: &str, jobs: Claims) -> Result<Self, Fatal> {
        let pool = Pool::<Login>::builder(Login(connect(url))).max_size(8).build()?;
        pool.get().await?.batch_execute(TABLES).await?;
        Ok(Self { pool, jobs })
    }
}

/// Begins a transaction whose statements time out well within the term. Otherwise a cancelled step returns its connection
/// to the pool with the query still running, and retries on one locked row block every wallet.
pub(super) async fn begin(client: &mut Client) -> Result<Transaction<'_>, Fatal> {
    let transaction = client.transaction().await?;
    // Not for the session, which PgBouncer shares with other clients.
    transaction.batch_execute("SET LOCAL statement_timeout = '2s'").await?;
    Ok(transaction)
}

/// Opens the pool's connections as those of the leases are opened: with TLS, `PGPASSWORD` and password files.
pub(super) struct Login(Connect);

impl Manager for Login {
    type Type = Client;
    type Error = ConnectError;

    async fn create(&self) -> Result<Client, ConnectError> {
        self.0.client().await
    }

    async fn recycle(&self, client: &mut Client, _: &Metrics) -> RecycleResult<ConnectError> {
        if client.is_closed() { Err(RecycleError::message("closed")) } else { Ok(()) }
    }
}
