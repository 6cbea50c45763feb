//! Statements that have nothing to do with leases. Each is made once: if its answer is lost, the caller decides.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use leasehold::Reply;
use leasehold::grantor::Timing;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Error, Row};

use super::exchange::{is_read_only, transact};
use super::exit::Unconfirmed;

/// How many leave together at most. Renewals wait meanwhile.
const MOST: usize = 50;
/// How long a call waits for the lock of another transaction, and then for its next attempt.
const BUSY: Duration = Duration::from_millis(20);

pub(crate) type Value = (Box<dyn ToSql + Sync + Send>, Type);

/// Returns values as the driver takes them.
pub(crate) fn borrowed(values: &[Value]) -> Vec<(&(dyn ToSql + Sync), Type)> {
    values.iter().map(|(value, kind)| (&**value as _, kind.clone())).collect()
}

/// Why a call has no rows.
pub(crate) enum CallError {
    /// It is not known whether the statement was made.
    Unanswered,
    Database(Error),
}

pub(crate) struct Call {
    statement: String,
    values: Vec<Value>,
    answer: oneshot::Sender<Result<Vec<Row>, CallError>>,
    next: Instant,
    /// When the caller learns that there is no answer.
    until: Instant,
    was_sent: bool,
    _unconfirmed: Unconfirmed,
}

/// Returns whether the connection has ended before the answer. The statement may be committed all the same.
fn is_lost(error: &Error) -> bool {
    // The server ends the session as it stops (57P), or a pooler has lost the server (08).
    let is_end = |code: &SqlState| ["57P", "08"].iter().any(|class| code.code().starts_with(class));
    error.code().map_or(error.is_closed(), is_end)
}

/// Has a statement made, and returns its rows.
pub(crate) fn call(
    send: impl FnOnce(Call),
    statement: String,
    values: Vec<Value>,
) -> Reply<Result<Vec<Row>, CallError>> {
    let (answer, rows) = oneshot::channel();
    let now = Instant::now();
    let _unconfirmed = Unconfirmed::new();
    let call =
        Call { statement, values, answer, next: now, until: now, was_sent: false, _unconfirmed };
    // If the worker is gone, the call is dropped with its sender.
    send(call);
    Reply::new(async { rows.await.unwrap_or(Err(CallError::Unanswered)) })
}

/// The calls that have no answer yet.
#[derive(Default)]
pub(crate) struct Calls {
    waiting: VecDeque<Call>,
    /// How many leave together next. The server commits one after the other, so it depends on how long each takes.
    most: usize,
}

impl Calls {
    /// Adds a call, which waits for so long for a connection, or for another transaction.
    pub(crate) fn add(&mut self, mut call: Call, patience: Duration) {
        call.until = call.next + patience;
        self.waiting.push_back(call);
    }

    /// Returns when the next call is due.
    pub(crate) fn next(&self) -> Option<Instant> {
        self.waiting.iter().map(|call| call.next).min()
    }

    /// Drops the calls that have waited for a connection for too long. Their callers learn of it.
    pub(crate) fn give_up(&mut self) {
        let now = Instant::now();
        self.waiting.retain(|call| call.until > now);
    }

    /// Makes calls that are due, each in a transaction of its own. An error says why the connection is of no use any more.
    pub(crate) async fn run(
        &mut self,
        client: &Client,
        timing: Timing,
    ) -> Result<(), &'static str> {
        let (now, limit) = (Instant::now(), timing.attempt());
        if self.next().is_none_or(|next| next > now) {
            return Ok(());
        }
        let (due, later): (Vec<_>, Vec<_>) =
            self.waiting.drain(..).partition(|call| call.next <= now);
        let mut due = VecDeque::from(due);
        self.waiting = due.split_off(due.len().min(self.most.max(1)));
        self.waiting.extend(later);
        // If they are not answered in time, the next one leaves alone.
        self.most = 1;
        let count = due.len();
        let mut first = None;
        // All of them may meet the lock of a transaction that a user has left open.
        let lock = BUSY.min(limit / (2 * MOST as u32));
        // Their commits may all wait for a slow one, one after the other. It is shorter than the limit of a statement, as
        // only a lock that is not available says that the call can be repeated.
        let limits = (limit / 2, lock, lock.max(limit / (4 * count as u32)));
        let made = due.into_iter().map(|mut call| async move {
            call.was_sent = true;
            let values = borrowed(&call.values);
            // What was written without BEGIN is committed, and is not to be written again.
            let rows = transact(client, limits, &call.statement, &values).await;
            (call, rows.map(|(rows, _)| rows))
        });
        let mut made: FuturesUnordered<_> = made.collect();
        let mut fault = None;
        // Each answer is given at once: that of a later call may not come in time.
        while let Some((mut call, rows)) =
            timeout_at(now + limit, made.next()).await.map_err(|_| "a statement has no answer")?
        {
            first.get_or_insert_with(|| now.elapsed());
            fault = fault.or(match &rows {
                Err(error) if is_read_only(error) => Some("the server cannot write"),
                Err(error) if is_lost(error) => Some("the server has closed it"),
                _ => None,
            });
            let answer = match rows {
                Err(error)
                    if is_read_only(&error)
                        || error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) =>
                {
                    // If it is dropped, its caller learns that there is no answer.
                    if call.until > now {
                        call.next = Instant::now() + BUSY;
                        self.waiting.push_back(call);
                    }
                    continue;
                }
                Err(error) if is_lost(&error) => Err(CallError::Unanswered),
                rows => rows.map_err(CallError::Database),
            };
            // The caller may not wait for it.
            let _ = call.answer.send(answer);
        }
        // The time of calls that have failed says nothing about the next ones.
        if let Some(fault) = fault {
            return Err(fault);
        }
        // The others have waited for these, and not for a connection.
        let until = Instant::now() + timing.promise();
        let in_line = self.waiting.iter_mut().filter(|call| !call.was_sent);
        in_line.for_each(|call| call.until = until);
        let last = now.elapsed();
        self.most = fitting(count, (first.unwrap_or(last), last), limit);
        Ok(())
    }
}

/// Returns how many calls can leave together next. `count` calls have just been answered, the first and the last of them
/// after these times.
fn fitting(count: usize, (first, last): (Duration, Duration), limit: Duration) -> usize {
    // Renewals wait for all of them.
    let fit = |each: f64| (limit.as_secs_f64() / 8.0 / each) as usize;
    // The way to the server takes as long for many as for one. Only several answers show how long it is.
    let more = match count {
        1 if last < limit / 4 => 2,
        1 => 1,
        // Answers that were read late seem to have come at once.
        _ => fit((last - first).as_secs_f64() / (count - 1) as f64).min(count * 2),
    };
    fit(last.as_secs_f64() / count as f64).max(more).clamp(1, MOST)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many leave together after several rounds, if the way and each call take so many milliseconds.
    fn settled(way: u64, each: u64) -> usize {
        let after = |calls: usize| Duration::from_millis(way + each * calls as u64);
        (0..10).fold(1, |most, _| fitting(most, (after(1), after(most)), Duration::from_secs(2)))
    }

    #[test]
    fn calls_that_leave_together_take_an_eighth_of_an_attempt_however_long_the_way_is() {
        for way in [0, 10, 100, 400] {
            assert_eq!(settled(way, 20), 12, "{way} ms");
            assert_eq!(settled(way, 1), MOST, "{way} ms");
        }
        assert_eq!(settled(0, 600), 1);
    }

    #[test]
    fn answers_that_are_read_late_do_not_let_all_calls_leave_at_once() {
        let late = Duration::from_millis(300);
        assert_eq!(fitting(4, (late, late), Duration::from_secs(2)), 8);
    }
}
