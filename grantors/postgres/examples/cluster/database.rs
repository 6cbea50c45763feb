//! The application's own tables and connection.

use leasehold::Token;
use leasehold_postgres::connect;
use leasehold_postgres::tokio_postgres::{Client, Transaction};
use tokio::sync::{MappedMutexGuard, Mutex, MutexGuard};

pub(super) type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub(super) const TABLE: &str = "CREATE TABLE writes (id bigserial, resource text, token bigint)";

/// A connection pool of size one.
pub(super) struct Database {
    url: String,
    schema: String,
    client: Mutex<Option<Client>>,
}

impl Database {
    pub(super) fn new(url: &str, schema: &str) -> Self {
        Self { url: url.into(), schema: schema.into(), client: Mutex::default() }
    }

    pub(super) async fn client(&self) -> Result<MappedMutexGuard<'_, Client>> {
        let mut slot = self.client.lock().await;
        let client = match slot.take() {
            Some(client) if client.check_connection().await.is_ok() => client,
            _ => {
                let client = connect(&self.url).client().await?;
                client.batch_execute(&format!("SET search_path = {}", self.schema)).await?;
                // Well below the term. Otherwise a query on a locked row keeps the connection, even once it is cancelled.
                client.batch_execute("SET statement_timeout = '5s'").await?;
                client
            }
        };
        Ok(MutexGuard::map(slot, |slot| slot.insert(client)))
    }
}

/// Records a write to a resource, and commits it.
pub(super) async fn record(transaction: Transaction<'_>, resource: &str, token: Token) -> Result {
    let insert = "INSERT INTO writes (resource, token) VALUES ($1, $2)";
    transaction.execute(insert, &[&resource, &(token.get() as i64)]).await?;
    Ok(transaction.commit().await?)
}
