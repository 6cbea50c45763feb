//! Pushes, queries and large payloads. They have a connection of their own, so that they never delay a renewal.
//!
//! A call is executed at most once: if its response is lost, the caller decides what to do.
//!
//! A call that meets a lock is retried later, and the later changes of its key wait behind it. Those that have left in the
//! same pipeline cannot wait. So changes of one key share a pipeline only if they are the same operation.

use std::collections::{HashMap, VecDeque};
use std::iter::from_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use leasehold::grantor::Timing;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Row};

use crate::claims::error::CallError;
use crate::driver::exchange::{shielded, transact};
use crate::driver::exit::{PendingWrite, Unconfirmed};
use crate::driver::session::{Session, TIMED_OUT};
use crate::planner::Planning;
use crate::sqlstate::Class;

/// The largest number of calls in flight.
const MOST: usize = 50;
/// How long a call waits for the lock of another transaction, and then for its next attempt.
const BUSY: Duration = Duration::from_millis(20);
/// The slowest link that timeouts allow for, in bytes per second.
pub(super) const SLOWEST_LINK: f64 = 128.0 * 1024.0;

pub(crate) type Value = (Box<dyn ToSql + Sync + Send>, Type);

/// Returns values as `tokio_postgres` takes them.
pub(crate) fn borrowed(values: &[Value]) -> Vec<(&(dyn ToSql + Sync), Type)> {
    values.iter().map(|(value, kind)| (&**value as _, kind.clone())).collect()
}

pub(crate) struct Statement {
    pub(crate) sql: String,
    pub(crate) values: Vec<Value>,
    pub(crate) planning: Planning,
    /// How much it may transfer. Its timeout grows accordingly.
    pub(crate) bytes: usize,
    /// Set for a write, which has no `FROM` clause. The queue is not known to be empty while one is pending.
    pub(crate) change: Option<Change>,
}

impl Statement {
    pub(super) fn is_write(&self) -> bool {
        self.change.is_some()
    }
}

/// What a write does, and to which item.
pub(crate) struct Change {
    pub(crate) key: String,
    pub(crate) operation: Operation,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Push,
    Rerun,
    Remove,
    Unbury,
}

pub(crate) type Answer = Result<Vec<Row>, CallError>;

/// Who gets the answer to a call. A call that is lost with its connection drops this instead.
pub(crate) enum Caller {
    Waiting(oneshot::Sender<Answer>),
    /// It runs on the driver's thread.
    Callback(Box<dyn FnOnce(Answer) + Send>),
}

pub(super) struct Call {
    pub(super) statement: Statement,
    pub(super) caller: Caller,
    /// The position of the last claim that ended before this call. The call must see that end.
    pub(super) after: u64,
    /// Since when the call has waited for a connection or a lock, by [`Calls::stall_clock`].
    pub(super) since: Option<Instant>,
    /// It is to be retried, and its key has an entry in [`Calls::followers`].
    pub(super) has_followers: bool,
    /// Counts the call among the pending reads or writes.
    pub(super) pending: (Arc<()>, Unconfirmed),
    /// Dropped after `caller`, which may log a loss.
    pub(super) write: Option<PendingWrite>,
}

impl Call {
    fn answer(self, answer: Answer) {
        drop(self.pending);
        shielded(|| match self.caller {
            Caller::Waiting(caller) => drop(caller.send(answer)),
            Caller::Callback(caller) => caller(answer),
        });
    }

    /// Returns whether it is a query whose reply was dropped. A write takes place even then.
    fn is_abandoned(&self) -> bool {
        !self.statement.is_write() && matches!(&self.caller, Caller::Waiting(it) if it.is_closed())
    }

    /// Returns whether both change the same item, in different ways.
    fn conflicts_with(&self, other: &Self) -> bool {
        let changes = self.statement.change.as_ref().zip(other.statement.change.as_ref());
        changes.is_some_and(|(one, other)| one.operation != other.operation && one.key == other.key)
    }

    fn has_waited(&mut self, patience: Duration, now: Instant) -> bool {
        now - *self.since.get_or_insert(now) >= patience
    }

    fn transfer_time(&self) -> Duration {
        Duration::from_secs_f64(self.statement.bytes as f64 / SLOWEST_LINK)
    }
}

/// The calls that have no response yet.
pub(super) struct Calls {
    timing: Timing,
    incoming: UnboundedReceiver<Call>,
    /// The position up to which ends of claims have been sent.
    flushed: watch::Receiver<u64>,
    waiting: VecDeque<Call>,
    /// Calls that have met a lock, and when each is retried.
    blocked: VecDeque<(Instant, Call)>,
    /// For each key with a change that is to be retried: its later changes, in order.
    followers: HashMap<String, Vec<Call>>,
    /// How many leave together next. The server commits one after the other, so it depends on how long each takes.
    most: usize,
    /// How long the server has spent on calls that succeeded.
    productive: Duration,
    /// Counts the writes that succeeded.
    written: Arc<AtomicUsize>,
}

impl Calls {
    pub(super) fn new(
        timing: Timing,
        incoming: UnboundedReceiver<Call>,
        flushed: watch::Receiver<u64>,
        written: Arc<AtomicUsize>,
    ) -> Self {
        Self {
            timing,
            incoming,
            flushed,
            waiting: VecDeque::new(),
            blocked: VecDeque::new(),
            followers: HashMap::new(),
            most: 1,
            productive: Duration::ZERO,
            written,
        }
    }

    /// Converts a time to a clock that stands still while calls succeed, so that no call expires behind a backlog.
    fn stall_clock(&self, time: Instant) -> Instant {
        time - self.productive
    }

    /// Waits until a call is due. Cancelling this loses none.
    pub(super) async fn due(&mut self) {
        if self.waiting.is_empty() {
            let next = self.incoming.recv();
            self.waiting.extend(match self.blocked.front() {
                Some((retry, _)) => timeout_at(*retry, next).await.unwrap_or(None),
                None => next.await,
            });
        }
    }

    /// Executes as many of the due calls as can leave together.
    pub(super) async fn execute(&mut self, session: &mut Session) {
        let now = Instant::now();
        let due = self.blocked.partition_point(|(retry, _)| *retry <= now);
        self.waiting.extend(self.blocked.drain(..due).map(|(_, call)| call));
        // Only those that have arrived by now: this thread also sends the renewals, and callers could keep it here.
        let arrived = self.incoming.len();
        self.waiting.extend(from_fn(|| self.incoming.try_recv().ok()).take(arrived));
        let Ok(link) = session.link().await else { return self.give_up(now) };
        let due = self.take_pipeline();
        let Some(after) = due.iter().map(|call| call.after).max() else { return };
        // The other connection may be down, so this waits for a limited time.
        drop(timeout(self.timing.attempt(), self.flushed.wait_for(|sent| *sent >= after)).await);
        match self.send(&link.client, due).await {
            Ok(()) => session.note_success(),
            Err(reason) => session.lose(reason),
        }
    }

    /// Takes the next calls that can leave together.
    fn take_pipeline(&mut self) -> Vec<Call> {
        let mut pipeline: Vec<Call> = Vec::new();
        while pipeline.len() < self.most {
            let Some(call) = self.take_next() else { break };
            if pipeline.iter().any(|earlier| earlier.conflicts_with(&call)) {
                self.waiting.push_front(call);
                break;
            }
            if !call.is_abandoned() {
                pipeline.push(call);
            }
        }
        pipeline
    }

    /// Takes the first waiting call that overtakes no earlier change of its key. Its followers come next.
    fn take_next(&mut self) -> Option<Call> {
        loop {
            let mut call = self.waiting.pop_front()?;
            let Some(Change { key, .. }) = &call.statement.change else { return Some(call) };
            if std::mem::take(&mut call.has_followers) {
                for follower in self.followers.remove(key).into_iter().flatten().rev() {
                    self.waiting.push_front(follower);
                }
            }
            let now = self.stall_clock(Instant::now());
            let Some(followers) = self.followers.get_mut(key) else { return Some(call) };
            // It waits for the same lock, so its patience runs from now.
            call.since.get_or_insert(now);
            followers.push(call);
        }
    }

    /// Fails the calls that have waited too long for a connection. The last attempt to connect `began` then.
    fn give_up(&mut self, began: Instant) {
        let now = self.stall_clock(Instant::now());
        let due: Vec<_> = from_fn(|| self.take_next()).collect();
        for mut call in due {
            call.since.get_or_insert(self.stall_clock(began));
            if call.has_waited(self.timing.promise(), now) {
                call.answer(Err(CallError::Unsent));
            } else if !call.is_abandoned() {
                self.waiting.push_back(call);
            }
        }
    }

    /// Pipelines calls, each in its own transaction. An error says why the connection is no longer usable.
    async fn send(&mut self, client: &Client, due: Vec<Call>) -> Result<(), &'static str> {
        let (began, limit, count) = (Instant::now(), self.timing.attempt(), due.len());
        // If they are not answered in time, the next one leaves alone.
        self.most = 1;
        // All of them may meet the lock of a transaction that a user has left open.
        let lock = BUSY.min(limit / (2 * MOST as u32));
        // Their commits may all wait for a slow one, one after the other. It is shorter than the limit of a statement, as
        // only a lock that is not available says that the call can be repeated.
        let commit = lock.max(limit / (4 * count as u32));
        let timeouts: Vec<_> = due.iter().map(|call| limit + call.transfer_time()).collect();
        let sent = due.into_iter().map(|call| async move {
            let limits = (limit / 2 + call.transfer_time(), lock, commit);
            let Statement { sql, values, planning, .. } = &call.statement;
            // What was written without BEGIN is committed, and is not to be written again.
            let rows = transact(client, limits, *planning, sql, &borrowed(values)).await;
            (call, rows.map(|(rows, _)| rows))
        });
        let mut sent: FuturesOrdered<_> = sent.collect();
        let (mut first, mut usable) = (None, Ok(()));
        for limit in timeouts {
            let awaited = Instant::now();
            let next = timeout(limit, sent.next()).await.ok().flatten();
            let (call, rows) = next.ok_or(TIMED_OUT)?;
            first.get_or_insert_with(|| began.elapsed());
            match rows {
                Err(error) if Class::of(&error) == Class::Unusable => {
                    usable = Err("the server is read-only, or has changed");
                    self.retry(call);
                }
                Err(error) if error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) => {
                    self.retry(call);
                }
                Err(error) if Class::of(&error) == Class::Disconnected => {
                    usable = Err("the server closed it");
                    call.answer(Err(CallError::Unanswered));
                }
                Err(error) => call.answer(Err(CallError::Database(error))),
                Ok(rows) => {
                    self.note_success(&call, awaited.elapsed());
                    self.supersede(&call, &rows);
                    call.answer(Ok(rows));
                }
            }
        }
        // The time of calls that have failed says nothing about the next ones.
        usable?;
        let last = began.elapsed();
        self.most = fitting(count, (first.unwrap_or(last), last), limit);
        Ok(())
    }

    fn note_success(&mut self, call: &Call, time: Duration) {
        self.productive += time;
        // Relaxed: the count publishes nothing.
        self.written.fetch_add(call.statement.is_write().into(), Ordering::Relaxed);
        if let Some(write) = &call.write {
            write.note_success();
        }
    }

    /// Gives the result of a rerun to the earlier ones of its key that have met a lock in the same pipeline. It would have
    /// replaced their items, and a retry would replace its own.
    fn supersede(&mut self, call: &Call, rows: &[Row]) {
        let Some(Change { key, operation: Operation::Rerun }) = &call.statement.change else {
            return;
        };
        let Some(followers) = self.followers.remove(key) else { return };
        let has_key = |call: &Call| call.statement.change.as_ref().is_some_and(|it| it.key == *key);
        let position = self.blocked.iter().rposition(|(_, call)| has_key(call));
        let first = position.and_then(|position| self.blocked.remove(position));
        for earlier in first.map(|(_, call)| call).into_iter().chain(followers) {
            earlier.answer(Ok(rows.to_vec()));
        }
    }

    fn retry(&mut self, mut call: Call) {
        if call.has_waited(self.timing.promise(), self.stall_clock(Instant::now())) {
            return call.answer(Err(CallError::Unsent));
        }
        if let Some(Change { key, .. }) = &call.statement.change {
            if let Some(followers) = self.followers.get_mut(key) {
                return followers.push(call);
            }
            self.followers.insert(key.clone(), Vec::new());
            call.has_followers = true;
        }
        self.blocked.push_back((Instant::now() + BUSY, call));
    }
}

/// Returns how many calls can leave together next. `count` calls have just been answered, the first and the last of them
/// after these times.
fn fitting(count: usize, (first, last): (Duration, Duration), limit: Duration) -> usize {
    // If the connection is lost, the outcome of all of them is unknown.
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
