//! Drops the waiters of processes that have gone silent, as [rule 5](crate::grantor#the-rules) recommends.
//!
//! Each run of the store asks the process of each waiter whether it can reach the store, like a connection's heartbeat.
//! Missing retries would not show that: a test may advance the store's clock without running any process.

use super::{Look, Row, Waiting};
use crate::key::Key;

impl<K: Key> Look<'_, K> {
    /// Records since when the process of each waiter has been silent.
    pub(super) fn note_silence(&mut self, row: &mut Row<K>) {
        for waiting in &mut row.queue {
            let since = waiting.silent_since.unwrap_or(self.now);
            waiting.silent_since = self.is_silent(waiting).then_some(since);
        }
    }

    /// Drops waiters from the front of the queue of a free resource, while they have been silent for a promise. Those
    /// further back keep their places, as they may return before their turn.
    pub(super) fn drop_silent_waiters(&mut self, row: &mut Row<K>) {
        while let Some(first) = row.queue.front() {
            let promise = self.ticks(first.timing.promise());
            let is_overdue = |since: u64| since.saturating_add(promise) <= self.now;
            // Its process may have returned since the last run.
            if !first.silent_since.is_some_and(is_overdue) || !self.is_silent(first) {
                return;
            }
            // Dropping the request tells its process to retry, so that waits until the lock is free.
            let dropped = row.queue.pop_front();
            self.answers.push(Box::new(move || drop(dropped)));
        }
    }

    fn is_silent(&mut self, waiting: &Waiting<K>) -> bool {
        let message = &waiting.ask.message;
        let Some(client) = message.client.upgrade() else { return true };
        let is_silent = client.is_silent(message);
        // This may be the last reference by now, and a client that is dropped can call the store.
        self.answers.push(Box::new(move || drop(client)));
        is_silent
    }
}
