//! The actor: a room that numbers its posts, and saves each before it replies.

use std::fmt;

use leasehold_actors::{Actor, Context, Fatal, Handler};

use crate::database::{Database, StatementError};

pub(crate) struct Room {
    posts: usize,
}

/// Adds a text to a room. The reply is the number of the post.
pub(crate) struct Post(String);

impl Post {
    pub(crate) fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }
}

impl Actor for Room {
    type Key = String;
    type Shared = Database;

    async fn start(cx: &Context<Self>) -> Result<Self, Fatal> {
        let database = cx.shared();
        // The wait for a connection does not count against the term. The statement does.
        let connection = cx.wait(database.timeouts.pool, database.connect()).await?;
        let posts = connection.count_posts(cx.key(), cx.token()).await?;
        Ok(Self { posts })
    }
}

impl Handler<Post> for Room {
    type Reply = Result<usize, Busy>;

    async fn handle(&mut self, cx: &Context<Self>, Post(text): Post) -> Result<Self::Reply, Fatal> {
        let database = cx.shared();
        let Ok(connection) = cx.wait(database.timeouts.pool, database.connect()).await else {
            return Ok(Err(Busy)); // With `?`, this healthy room would restart.
        };
        match connection.append(cx.key(), cx.token(), text).await {
            Ok(()) => self.posts += 1,
            // The statement was rolled back, so `posts` is still right.
            Err(StatementError::TimedOut) => return Ok(Err(Busy)),
            // A successor has loaded the room, so this instance must end.
            Err(stale @ StatementError::StaleToken) => return Err(stale.into()),
        }
        Ok(Ok(self.posts))
    }
}

/// The database had no time for a post. It was not saved, so the caller can send it again.
#[derive(Debug, PartialEq)]
pub(crate) struct Busy;

impl fmt::Display for Busy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the database is busy, and has not saved the post")
    }
}

impl std::error::Error for Busy {}
