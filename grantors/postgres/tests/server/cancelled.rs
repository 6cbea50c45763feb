//! What connection pools do with a query whose future was dropped, and the cures that the manual's page on pitfalls names.

use std::time::Duration;

use deadpool_postgres::{Manager, Object, Pool};
use leasehold_postgres::tokio_postgres::error::SqlState;
use leasehold_postgres::tokio_postgres::{self, Client, NoTls};
use tokio::time::timeout;

use crate::pooler::Pooler;
use crate::support::{BLOCKED, DEADLINE, Server, client, server, until, url};

const UPDATE: &str = "UPDATE account SET balance = balance + 1";
/// A parameter for a URL.
const STATEMENT_TIMEOUT: &str = "&options=-c%20statement_timeout%3D3s";
/// How long a test waits for something that must not happen.
const BRIEFLY: Duration = Duration::from_millis(500);

/// A database with one row, which is locked.
struct LockedRow {
    url: String,
    locker: Client,
    admin: Client,
}

impl LockedRow {
    async fn new(name: &str) -> Self {
        let url = server().database(name, "").await;
        let (locker, admin) = (client(&url).await, client(&url).await);
        admin.batch_execute("CREATE TABLE account AS SELECT 0 AS balance").await.unwrap();
        locker.batch_execute("BEGIN; SELECT FROM account FOR UPDATE").await.unwrap();
        Self { url, locker, admin }
    }

    /// Drops a future once its query waits for the row.
    async fn cancel(&self, query: impl Future) {
        tokio::select! {
            _ = query => {}
            () = until(&self.admin, BLOCKED) => {}
        }
    }

    /// Unlocks the row, and waits until the cancelled query has changed it.
    async fn assert_query_still_runs(&self) {
        self.locker.batch_execute("ROLLBACK").await.unwrap();
        until(&self.admin, "SELECT FROM account WHERE balance = 1").await;
    }

    /// Returns a pool of one connection.
    fn deadpool(&self, parameters: &str) -> Pool {
        let config = format!("{}{parameters}", self.url).parse().unwrap();
        Pool::builder(Manager::new(config, NoTls)).max_size(1).build().unwrap()
    }
}

async fn assert_works(pool: &Pool) {
    let connection = pool.get().await.unwrap();
    timeout(DEADLINE, connection.batch_execute("SELECT")).await.unwrap().unwrap();
}

#[tokio::test]
async fn deadpool_hands_out_the_busy_connection() {
    let row = LockedRow::new("deadpool_busy").await;
    let pool = row.deadpool("");
    row.cancel(async { pool.get().await.unwrap().batch_execute(UPDATE).await }).await;
    let next = timeout(DEADLINE, pool.get()).await.unwrap().unwrap();
    assert!(timeout(BRIEFLY, next.batch_execute("SELECT")).await.is_err());
    row.assert_query_still_runs().await;
}

#[tokio::test]
async fn a_statement_timeout_frees_the_connection_of_deadpool() {
    let row = LockedRow::new("deadpool_timeout").await;
    let pool = row.deadpool(STATEMENT_TIMEOUT);
    row.cancel(async { pool.get().await.unwrap().batch_execute(UPDATE).await }).await;
    assert_works(&pool).await;
}

#[tokio::test]
async fn pgbouncer_rejects_the_timeout_in_a_url_and_keeps_that_of_the_role() {
    let server = Server::start();
    let alter = "ALTER ROLE postgres SET statement_timeout = '1min'";
    server.client().await.batch_execute(alter).await.unwrap();
    let pooler = Pooler::start(&server);
    let url = url(pooler.port);

    let rejected = tokio_postgres::connect(&format!("{url}{STATEMENT_TIMEOUT}"), NoTls).await;
    assert_eq!(rejected.err().unwrap().code(), Some(&SqlState::PROTOCOL_VIOLATION));
    let is_set = "SELECT WHERE current_setting('statement_timeout') = '1min'";
    assert_eq!(client(&url).await.query_typed(is_set, &[]).await.unwrap().len(), 1);
}

/// Closes a connection instead of returning it to the pool.
struct Discard(Option<Object>);

impl Drop for Discard {
    fn drop(&mut self) {
        drop(self.0.take().map(Object::take));
    }
}

#[tokio::test]
async fn discarding_frees_the_place_in_deadpool_but_not_the_session() {
    let row = LockedRow::new("deadpool_discard").await;
    let pool = row.deadpool("");
    row.cancel(async {
        let guard = Discard(Some(pool.get().await.unwrap()));
        guard.0.as_ref().unwrap().batch_execute(UPDATE).await
    })
    .await;
    assert_works(&pool).await;
    row.assert_query_still_runs().await;
}

#[cfg(feature = "sqlx")]
mod with_sqlx {
    use sqlx::postgres::{PgPool, PgPoolOptions};

    use super::*;

    /// Returns a pool of one connection.
    async fn pool(row: &LockedRow, parameters: &str) -> PgPool {
        let options = PgPoolOptions::new().max_connections(1).acquire_timeout(DEADLINE);
        options.connect(&format!("{}{parameters}", row.url)).await.unwrap()
    }

    #[tokio::test]
    async fn the_busy_connection_keeps_its_place_in_the_pool() {
        let row = LockedRow::new("sqlx_busy").await;
        let pool = pool(&row, "").await;
        row.cancel(sqlx::query(UPDATE).execute(&pool)).await;
        assert!(timeout(BRIEFLY, pool.acquire()).await.is_err());
        assert_eq!((pool.size(), pool.num_idle()), (1, 0));
        row.assert_query_still_runs().await;
        sqlx::query("SELECT").execute(&pool).await.unwrap();
    }

    #[tokio::test]
    async fn a_statement_timeout_frees_the_connection() {
        let row = LockedRow::new("sqlx_timeout").await;
        let pool = pool(&row, STATEMENT_TIMEOUT).await;
        row.cancel(sqlx::query(UPDATE).execute(&pool)).await;
        sqlx::query("SELECT").execute(&pool).await.unwrap();
    }

    #[tokio::test]
    async fn discarding_frees_the_place_but_not_the_session() {
        let row = LockedRow::new("sqlx_discard").await;
        let pool = pool(&row, "").await;
        let mut connection = pool.acquire().await.unwrap();
        row.cancel(sqlx::query(UPDATE).execute(&mut *connection)).await;
        connection.close_on_drop();
        drop(connection);
        sqlx::query("SELECT").execute(&pool).await.unwrap();
        row.assert_query_still_runs().await;
    }
}
