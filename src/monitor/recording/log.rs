//! What a recording keeps: a bounded number of waits, leases and refused writes.
#![cfg_attr(not(feature = "leases"), allow(dead_code, reason = "`Leases` use the rest"))]

use core::mem;
use core::time::Duration;
use std::collections::{HashMap, VecDeque};
use std::time::SystemTime;

use crate::clock::wall;
use crate::collections::shrink::Shrink;
use crate::collections::sort::{rank_of, sort_by_rank};
use crate::id::Token;
use crate::sync::Mutex;
use crate::sync::std_arc::Arc;

/// How a lease ended, for those ends of which a picture says more.
pub(crate) const EXPIRED: &str = "expired";
pub(crate) const RELEASED: &str = "released";

/// What an entry is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum What {
    /// A request that waited in a queue.
    Wait,
    Lease(Token, Seat),
    /// A write that was refused. It has no length.
    Refused(Token),
}

/// Which part of a key a lease holds. Leases in one seat never overlap, except for readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Seat {
    Plain,
    Permit(usize),
    Reader,
    Writer,
}

/// One thing that happened on a resource. The key is shared, so that no code of the user's runs when an entry is
/// cloned.
#[derive(Debug)]
pub(crate) struct Entry<K> {
    pub(crate) what: What,
    pub(crate) key: Arc<K>,
    /// `None`: only the token is known.
    pub(crate) holder: Option<Arc<str>>,
    pub(crate) from: Duration,
    /// When the lease was last renewed, or granted.
    pub(crate) renewed: Duration,
    /// When it ended, and how. `None`: it goes on.
    pub(crate) end: Option<(Duration, &'static str)>,
    /// Later entries have larger numbers.
    number: u64,
}

impl<K> Clone for Entry<K> {
    fn clone(&self) -> Self {
        Self { key: self.key.clone(), holder: self.holder.clone(), ..*self }
    }
}

/// What leases report to a [`Log`]. They call it as a trait object, so that only programs that record compile it.
pub(crate) trait Record<K>: Send + Sync {
    /// Notes that a request waits, or was granted its lease at `from`. Does nothing if that was noted before.
    fn begin(&self, request: usize, what: What, names: (K, Arc<str>), from: Option<Duration>);

    /// Notes that a lease was renewed.
    fn renew(&self, request: usize);

    /// Notes that a request gave up, or that its lease ended.
    fn end(&self, request: usize, how: &'static str);
}

/// Records what the holder's side reports. Times are those of the leases' clock.
pub(crate) struct Log<K> {
    time: Box<dyn Fn() -> Duration + Send + Sync>,
    /// The same moment by both clocks.
    began: (Duration, SystemTime),
    capacity: usize,
    entries: Mutex<Entries<K>>,
}

struct Entries<K> {
    /// By the number of the request.
    open: HashMap<usize, Entry<K>>,
    past: VecDeque<Entry<K>>,
    /// The number of entries that were dropped to make room.
    dropped: u64,
    /// The number of entries that there have been.
    count: u64,
}

/// All that a recording has at one moment.
pub(crate) struct Snapshot<K> {
    /// In the order in which they began.
    pub(crate) entries: Vec<Entry<K>>,
    pub(crate) dropped: u64,
    pub(crate) now: Duration,
    pub(crate) began: (Duration, SystemTime),
}

impl<K> Log<K> {
    pub(crate) fn new(capacity: usize, time: Box<dyn Fn() -> Duration + Send + Sync>) -> Self {
        let entries = Entries { open: HashMap::new(), past: VecDeque::new(), dropped: 0, count: 0 };
        let began = (time(), wall::now());
        Self { time, began, capacity, entries: Mutex::new(entries) }
    }
}

impl<K: Send + Sync> Record<K> for Log<K> {
    fn begin(
        &self,
        request: usize,
        what: What,
        (key, holder): (K, Arc<str>),
        from: Option<Duration>,
    ) {
        let from = from.unwrap_or_else(&self.time);
        let (key, holder) = (Arc::new(key), Some(holder));
        let mut entry = Entry { what, key, holder, from, renewed: from, end: None, number: 0 };
        let mut entries = self.entries.lock();
        if entries.open.get(&request).is_some_and(|open| open.what == what) {
            drop(entries);
            return drop(entry);
        }
        entry.number = entries.next_number();
        let waited = entries.open.remove(&request);
        let mut gone =
            waited.and_then(|wait| entries.add(wait.ended(from, "granted"), self.capacity));
        if entries.open.len() < self.capacity {
            entries.open.insert(request, entry);
        } else {
            entries.dropped += 1;
            gone = Some(entry);
        }
        drop(entries);
        // The key's code runs when the lock is free.
        drop(gone);
    }

    fn renew(&self, request: usize) {
        let now = (self.time)();
        if let Some(entry) = self.entries.lock().open.get_mut(&request) {
            entry.renewed = now;
        }
    }

    fn end(&self, request: usize, how: &'static str) {
        let now = (self.time)();
        let mut entries = self.entries.lock();
        let ended = entries.open.remove(&request);
        entries.open.shrink_if_sparse();
        let gone = ended.and_then(|entry| entries.add(entry.ended(now, how), self.capacity));
        drop(entries);
        // As in `begin`.
        drop(gone);
    }
}

impl<K> Log<K> {
    /// Notes that a write was refused because of its token.
    pub(crate) fn refuse(&self, key: K, token: Token) {
        let (now, what) = ((self.time)(), What::Refused(token));
        let end = Some((now, "refused"));
        let mut entry = Entry {
            what,
            key: Arc::new(key),
            holder: None,
            from: now,
            renewed: now,
            end,
            number: 0,
        };
        let mut entries = self.entries.lock();
        entry.number = entries.next_number();
        let gone = entries.add(entry, self.capacity);
        drop(entries);
        // As in `begin`.
        drop(gone);
    }

    /// Returns all entries, in the order in which they began.
    pub(crate) fn snapshot(&self) -> Snapshot<K> {
        let entries = self.entries.lock();
        let mut all: Vec<_> = entries.past.iter().chain(entries.open.values()).cloned().collect();
        let dropped = entries.dropped;
        drop(entries);
        sort_by_rank(&mut all, |entry| entry.number);
        sort_by_rank(&mut all, |entry| rank_of(entry.from));
        Snapshot { entries: all, dropped, now: (self.time)(), began: self.began }
    }

    /// Returns the number of entries.
    pub(crate) fn len(&self) -> usize {
        let entries = self.entries.lock();
        entries.open.len() + entries.past.len()
    }

    /// Forgets what is over.
    pub(crate) fn clear(&self) {
        let mut entries = self.entries.lock();
        entries.dropped = 0;
        let past = mem::take(&mut entries.past);
        drop(entries);
        // As in `begin`.
        drop(past);
    }
}

impl<K> Entry<K> {
    fn ended(self, now: Duration, how: &'static str) -> Self {
        Self { end: Some((now, how)), ..self }
    }
}

impl<K> Entries<K> {
    fn next_number(&mut self) -> u64 {
        self.count += 1;
        self.count
    }

    /// Adds an entry that is over. Returns the oldest one if it has to go.
    fn add(&mut self, entry: Entry<K>, capacity: usize) -> Option<Entry<K>> {
        self.past.push_back(entry);
        let gone = (self.past.len() > capacity).then(|| self.past.pop_front()).flatten();
        self.dropped += u64::from(gone.is_some());
        gone
    }
}
