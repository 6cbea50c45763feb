//! Simulates a remote database with a small pool of connections. It rejects the statements of a replaced room.
//!
//! As on a real server, a statement keeps running when its caller is cancelled, and keeps its connection busy. If it waits for
//! a locked row, each restart of that room would so take another connection, until no room had one. The statement timeout
//! prevents that. In PostgreSQL, it is the setting `statement_timeout`.

use std::collections::HashMap;
use std::fmt;
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::{Fenced, Token};
use tokio::sync::{Mutex as RowLock, OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

/// The database saves a post with this text, but its response never arrives.
pub(crate) const HANGS: &str = "this post hangs";

/// The time of each statement.
pub(crate) const LATENCY: Duration = Duration::from_millis(20);

#[derive(Clone, Copy)]
pub(crate) struct Timeouts {
    /// The longest wait for a free connection.
    pub(crate) pool: Duration,
    /// How long a statement may run before the server rolls it back.
    pub(crate) statement: Duration,
}

/// A room's posts, with the highest token that has been presented for them.
type Row = Arc<RowLock<Fenced<Vec<String>>>>;

pub(crate) struct Database {
    pub(crate) timeouts: Timeouts,
    connections: Arc<Semaphore>,
    /// A row is never removed, as that would forget its token.
    rows: Mutex<HashMap<String, Row>>,
}

impl Database {
    pub(crate) fn new(connections: usize, timeouts: Timeouts) -> Self {
        let connections = Arc::new(Semaphore::new(connections));
        Self { timeouts, connections, rows: Mutex::default() }
    }

    /// Waits for a free connection, without a limit.
    pub(crate) async fn connect(&self) -> Connection<'_> {
        let permit = self.connections.clone().acquire_owned().await;
        Connection { database: self, permit: permit.expect("the pool is never closed") }
    }

    /// Returns a room's row, which is empty at first.
    pub(crate) fn row(&self, room: &str) -> Row {
        let mut rows = self.rows.lock().unwrap();
        let empty = || Arc::new(RowLock::new(Fenced::new(Vec::new())));
        rows.entry(room.to_owned()).or_insert_with(empty).clone()
    }
}

/// Runs one statement, and then returns to the pool.
pub(crate) struct Connection<'a> {
    database: &'a Database,
    permit: OwnedSemaphorePermit,
}

impl Connection<'_> {
    /// Counts a room's posts. This stores the token too, so that no earlier instance can write afterwards.
    pub(crate) async fn count_posts(
        self,
        room: &str,
        token: Token,
    ) -> Result<usize, StatementError> {
        self.execute(room, token, |posts| posts.len()).await
    }

    pub(crate) async fn append(
        self,
        room: &str,
        token: Token,
        text: String,
    ) -> Result<(), StatementError> {
        let is_response_lost = text == HANGS;
        let response = self.execute(room, token, |posts| posts.push(text)).await;
        if is_response_lost {
            pending::<()>().await;
        }
        response
    }

    async fn execute<R: Send + 'static>(
        self,
        room: &str,
        token: Token,
        statement: impl FnOnce(&mut Vec<String>) -> R + Send + 'static,
    ) -> Result<R, StatementError> {
        let row = self.database.row(room);
        let limit = self.database.timeouts.statement;
        let permit = self.permit;

        // The task stands for the server, which does not notice if this future is dropped.
        let server = tokio::spawn(async move {
            let _busy = permit;
            let lock_row = async {
                sleep(LATENCY).await;
                row.lock().await
            };
            let posts = timeout(limit, lock_row).await.or(Err(StatementError::TimedOut))?;
            posts.write(token, statement).or(Err(StatementError::StaleToken))
        });
        server.await.expect("no statement panics")
    }
}

/// Why a statement had no effect.
#[derive(Debug, PartialEq)]
pub(crate) enum StatementError {
    TimedOut,
    StaleToken,
}

impl fmt::Display for StatementError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TimedOut => "the statement has timed out",
            Self::StaleToken => "a later instance has loaded the room",
        })
    }
}

impl std::error::Error for StatementError {}
