//! Lists the leases under a prefix, and tells observers when to list again.
//!
//! A listing can be large, so it has a statement of its own, and renewals go out between two rounds of listings. Changes
//! arrive as notifications. Behind a pooler there are none, and a digest of each watched prefix is polled instead.

use std::mem::take;
use std::sync::Arc;
use std::task::Waker;
use std::time::Instant;

use futures_util::future::{OptionFuture, join, join_all};
use leasehold::Token;
use leasehold::grantor::{Listed, Request};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Error, Row};

use super::entry::Entry;
use super::exchange::{Failure, Setting, is_unencodable, transact};
use crate::link::Link;
use crate::planner::Planning;

/// How many listings share a round trip.
pub(super) const ROUND: usize = 16;
/// How often digests are polled in each promise.
const POLLS: u32 = 20;

/// An observer that has a listing, and wants to be woken once when that is outdated.
struct Watch {
    prefix: Arc<str>,
    digest: i64,
    notice: Waker,
    expires: Instant,
}

pub(super) struct Listings {
    watches: Vec<Watch>,
    next_poll: Instant,
    /// The number of the link on which the watches were registered.
    link: u64,
}

impl Listings {
    pub(super) fn new() -> Self {
        Self { watches: Vec::new(), next_poll: Instant::now(), link: 0 }
    }

    /// Returns when the digests are polled next.
    pub(super) fn poll_at(&self, link: &Link) -> Option<Instant> {
        (!link.is_notified && !self.watches.is_empty()).then_some(self.next_poll)
    }

    /// Wakes the observers of a key whose value has changed.
    pub(super) fn changed(&mut self, key: &str) {
        self.wake(|watch| key.starts_with(&*watch.prefix));
    }

    fn wake(&mut self, is_outdated: impl FnMut(&Watch) -> bool) {
        let outdated: Vec<_>;
        (outdated, self.watches) = take(&mut self.watches).into_iter().partition(is_outdated);
        outdated.into_iter().for_each(|watch| watch.notice.wake());
    }

    /// Answers one round of requests, and polls if that is due. A request that fails is dropped, and its sender retries.
    pub(super) async fn run<K>(
        &mut self,
        link: &Link,
        setting: Setting<'_>,
        round: Vec<Entry<K>>,
    ) -> Result<(), Failure> {
        if self.link != link.number {
            // Notifications were lost with the previous connection.
            self.link = link.number;
            self.wake(|_| true);
        }
        let now = Instant::now();
        self.watches.retain(|watch| watch.expires > now);
        let round = join_all(round.into_iter().map(|entry| answer(link, setting, entry)));
        let is_due = self.poll_at(link).is_some_and(|at| at <= now);
        // Pipelined, as the caller's timeout allows for one round trip.
        let poll = OptionFuture::from(is_due.then(|| self.poll(link, setting)));
        let (polled, round) = join(poll, round).await;
        let mut result = polled.unwrap_or(Ok(()));
        for answered in round {
            match answered {
                // The driver handles notifications only after this returns, so the watch misses none.
                Ok(Some(watch)) => {
                    self.watches.retain(|old| {
                        old.prefix != watch.prefix || !old.notice.will_wake(&watch.notice)
                    });
                    self.watches.push(watch);
                }
                Ok(None) => {}
                Err(error) => result = Err(error),
            }
        }
        if is_due {
            self.next_poll = Instant::now() + setting.timing.promise() / POLLS;
        }
        result.map_err(|error| Failure::of(&error))
    }

    async fn poll(&mut self, link: &Link, setting: Setting<'_>) -> Result<(), Error> {
        let patterns: Vec<_> = self.watches.iter().map(|watch| pattern(&watch.prefix)).collect();
        let statement = "SELECT {schema}.digest_values($1, pattern) FROM unnest($2) pattern";
        let rows = query(link, setting, statement, (&patterns, Type::TEXT_ARRAY)).await?;
        let mut digests = rows.iter().map(|row| row.try_get(0).ok());
        self.wake(|watch| digests.next().flatten() != Some(watch.digest));
        Ok(())
    }
}

/// Answers a request, and returns its watch if its sender wants a notice.
async fn answer<K>(
    link: &Link,
    setting: Setting<'_>,
    entry: Entry<K>,
) -> Result<Option<Watch>, Error> {
    let Entry { key: prefix, request: Request::List(list), .. } = entry else { return Ok(None) };
    // Both functions see the same snapshot. An empty listing has one row, with only the digest.
    let statement = "SELECT * FROM {schema}.digest_values($1, $2) LEFT JOIN {schema}.list_leases($1, $2) ON true";
    let rows = match query(link, setting, statement, (&pattern(&prefix), Type::TEXT)).await {
        Err(error) if is_unencodable(&error) => Vec::new(),
        rows => rows?,
    };
    let digest = rows.first().map(|row| row.try_get(0)).transpose()?;
    let expires = Instant::now() + setting.timing.promise();
    let watch =
        list.notice().zip(digest).map(|(notice, digest)| Watch { prefix, digest, notice, expires });
    list.listed(rows.iter().filter_map(|row| listed(row).transpose()).collect::<Result<_, _>>()?);
    Ok(watch)
}

fn listed(row: &Row) -> Result<Option<Listed>, Error> {
    let id = row.try_get::<_, Option<&[u8]>>(1)?.and_then(|id| id.try_into().ok());
    let token = row.try_get::<_, Option<i64>>(4)?.and_then(|token| Token::new(token as u64));
    let Some((id, token)) = id.zip(token) else { return Ok(None) };
    let holder = row.try_get::<_, Option<&str>>(3)?.unwrap_or_default();
    let mut listed = Listed::new(u128::from_be_bytes(id), row.try_get(2)?, holder, token);
    listed.value = row.try_get::<_, Option<&[u8]>>(5)?.map(Arc::from);
    Ok(Some(listed))
}

/// Runs a statement that takes the name space and one more value. Fails on a standby, whose answer could be stale.
async fn query(
    link: &Link,
    Setting { schema, space, timing, .. }: Setting<'_>,
    statement: &str,
    value: (&(dyn ToSql + Sync), Type),
) -> Result<Vec<Row>, Error> {
    let limit = timing.attempt() / 2;
    let (rows, refusal) = transact(
        &link.client,
        (limit, limit, limit),
        Planning::Default,
        &schema.fill(statement),
        &[(&space, Type::TEXT), value],
    )
    .await?;
    refusal.map_or(Ok(rows), Err)
}

/// Returns the LIKE pattern for a literal prefix.
fn pattern(prefix: &str) -> String {
    prefix.replace('\\', r"\\").replace('%', r"\%").replace('_', r"\_") + "%"
}
