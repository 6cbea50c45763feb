//! Stands for a remote database with a pool of few connections. It rejects the statements of a replaced room.

use std::collections::HashMap;
use std::future::pending;
use std::sync::Mutex;
use std::time::Duration;

use leasehold::{Fenced, StaleToken, Token};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::error::Elapsed;
use tokio::time::{sleep, timeout};

/// The database never responds to a post with this text.
pub(crate) const HANGS: &str = "this post hangs";

/// The time of each statement.
pub(crate) const LATENCY: Duration = Duration::from_millis(20);

pub(crate) struct Database {
    connections: Semaphore,
    /// The longest wait for a connection. `renew_until` has no limit, so a real pool needs one too.
    pool_timeout: Duration,
    /// A row is never removed, as it has the room's latest token.
    rows: Mutex<HashMap<String, Fenced<Vec<String>>>>,
}

impl Database {
    pub(crate) fn new(connections: usize, pool_timeout: Duration) -> Self {
        Self { connections: Semaphore::new(connections), pool_timeout, rows: Mutex::default() }
    }

    /// Waits for a free connection.
    pub(crate) async fn connect(&self) -> Result<Connection<'_>, Elapsed> {
        let permit = timeout(self.pool_timeout, self.connections.acquire()).await?;
        Ok(Connection { database: self, _permit: permit.expect("the pool is never closed") })
    }
}

pub(crate) struct Connection<'a> {
    database: &'a Database,
    _permit: SemaphorePermit<'a>,
}

impl Connection<'_> {
    /// Counts a room's posts. This stores the token too, so that no earlier instance can write afterwards.
    pub(crate) async fn count_posts(&self, room: &str, token: Token) -> Result<usize, StaleToken> {
        self.execute(room, token, |posts| posts.len()).await
    }

    pub(crate) async fn append(
        &self,
        room: &str,
        token: Token,
        post: String,
    ) -> Result<(), StaleToken> {
        if post == HANGS {
            pending::<()>().await;
        }
        self.execute(room, token, |posts| posts.push(post)).await
    }

    async fn execute<R>(
        &self,
        room: &str,
        token: Token,
        statement: impl FnOnce(&mut Vec<String>) -> R,
    ) -> Result<R, StaleToken> {
        sleep(LATENCY).await;
        let mut rows = self.database.rows.lock().unwrap();
        let row = rows.entry(room.to_owned()).or_insert_with(|| Fenced::new(Vec::new()));
        row.write(token, statement)
    }
}
