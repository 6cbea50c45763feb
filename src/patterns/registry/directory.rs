//! The entries of a registry, and its watchers.
//!
//! A value is entered when its lease has been granted, and removed when the lease ends. The lease wakes the directory
//! then, on the thread that ended it, before the table grants the next request. If an expired lease is noticed only
//! after its key was granted again, the new entry removes the old one. In both cases watchers see the end of one owner
//! before the next owner.
//!
//! Keys are the user's code, so none is hashed, compared or dropped under the lock: see [`KeyIndex`].

use core::borrow::Borrow;
use core::hash::{BuildHasher, Hash};
use core::mem;
use core::task::{Poll, Waker};
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use super::entry::{Change, Entry, Event};
use super::mirror::{Entries, Mirror};
use super::overdue::Overdue;
use crate::collections::key_index::{EntryId, Indexed, KeyIndex, Scan, Search};
use crate::key::Key;
use crate::key::hasher::DefaultHashBuilder;
use crate::leases::{Cause, Leases};
use crate::patterns::changes::{Feed, Later, Next, Source};
use crate::patterns::remote::{Listing, Sink};
use crate::sync::Lock;
use crate::sync::close_signal::CloseListener;
use crate::sync::std_arc::Arc;
use crate::sync::wake::weak_waker;
use crate::timers::Timer;

/// How long overdue entries stay, if the registry does not set another time.
const KEEP_OVERDUE: Duration = Duration::from_secs(30);

pub(super) struct Directory<K: Key, V> {
    pub(super) leases: Leases<K>,
    /// `None` for an in-process registry.
    pub(super) mirror: Option<Mirror<K, V>>,
    hasher: DefaultHashBuilder,
    state: Lock<State<K, V>>,
}

/// Plain data under the lock.
struct State<K: Key, V> {
    entries: KeyIndex<Entry<K, V>>,
    /// The entries that belong to other processes.
    foreign: BTreeSet<EntryId>,
    /// How many entries have been removed.
    removed: u64,
    overdue: Overdue<EntryId>,
    /// When the overdue entries are looked at next.
    timer: Timer,
    feed: Feed<Change<K, V>>,
    /// Requests that wait until a key is registered. Each has a waker until it is woken.
    finders: BTreeMap<EntryId, Option<Waker>>,
    /// Nothing is registered from now on.
    is_closed: bool,
}

type Changed<K, V> = Later<Change<K, V>>;

impl<K: Key, V> Indexed for State<K, V> {
    type Value = Entry<K, V>;
    type Candidate = Entry<K, V>;

    fn index(&self) -> &KeyIndex<Entry<K, V>> {
        &self.entries
    }

    fn candidate(entry: &Entry<K, V>) -> Entry<K, V> {
        entry.clone()
    }
}

impl<K: Key, V> State<K, V> {
    fn entry(&self, id: EntryId) -> Option<&Entry<K, V>> {
        self.entries.get(self.entries.position(id)?)
    }

    fn all(&self) -> Vec<Entry<K, V>> {
        self.entries.iter().map(|(_, entry)| entry.clone()).collect()
    }

    /// Sends an event to the watchers.
    fn send(&mut self, event: Event<K, V>, later: &mut Changed<K, V>) {
        self.feed.send(|number| Change { number, event }, self.entries.len(), later);
    }

    /// Adds an entry, and wakes the requests that wait for its key.
    fn add(&mut self, hash: u64, entry: Entry<K, V>, later: &mut Changed<K, V>) -> EntryId {
        let at = self.entries.insert(hash, entry.clone());
        let [first, last] = [0, u64::MAX].map(|serial| EntryId { hash, serial });
        let finders = self.finders.range_mut(first..=last);
        later.wakers.extend(finders.filter_map(|(_, waker)| waker.take()));
        self.send(Event::Set(entry), later);
        self.entries.id(at)
    }

    /// Removes an entry, if it is there.
    fn remove(&mut self, id: EntryId, cause: Cause, later: &mut Changed<K, V>) {
        self.overdue.remove(id);
        if let Some(at) = self.entries.position(id) {
            let entry = self.entries.remove(at);
            self.removed += 1;
            self.foreign.remove(&id);
            self.send(Event::Removed(entry, cause), later);
            self.close_if_over(later);
        }
    }

    /// Removes an entry that was overdue, with the cause of its lease's end.
    fn remove_overdue(&mut self, id: EntryId, later: &mut Changed<K, V>) {
        let cause = self.entry(id).and_then(|entry| entry.lease().cause());
        self.remove(id, cause.unwrap_or(Cause::Expired), later);
    }

    /// Closes the feed of changes if the directory is closed and has no local entries.
    fn close_if_over(&mut self, later: &mut Changed<K, V>) {
        if self.is_closed && self.entries.len() == self.foreign.len() {
            self.feed.close(later);
        }
    }

    fn snapshot(&self, missed: u64) -> Change<K, V> {
        let entries = self.all();
        Change { number: self.feed.number(), event: Event::Snapshot { entries, missed } }
    }
}

impl<K: Key, V: Send + Sync + 'static> CloseListener for Directory<K, V> {
    fn on_close(&self) {
        self.close();
    }
}

impl<K: Key, V> Directory<K, V> {
    pub(super) fn new(leases: Leases<K>, mirror: Option<Mirror<K, V>>) -> Self {
        let state = State {
            entries: KeyIndex::new(),
            foreign: BTreeSet::new(),
            removed: 0,
            overdue: Overdue::new(KEEP_OVERDUE),
            timer: Timer::default(),
            feed: Feed::new(),
            finders: BTreeMap::new(),
            is_closed: false,
        };
        Self { leases, mirror, hasher: DefaultHashBuilder::default(), state: Lock::new(state) }
    }

    pub(super) fn set_keep_overdue(&self, limit: Duration) {
        self.state.lock().overdue.set_keep(limit);
    }

    /// Returns the entry of a key, whether or not its lease is valid.
    pub(super) fn get<Q>(&self, key: &Q) -> Option<Entry<K, V>>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        let has_key = |entry: &Entry<K, V>| entry.key().borrow() == key;
        match Search::new(self.hasher.hash_one(key)).scan(|| self.state.lock(), drop, has_key) {
            Scan::Match(_, entry) => Some(entry),
            Scan::End(_) => None,
        }
    }

    /// Returns the entry of a key, if its lease is valid.
    pub(super) fn get_valid<Q>(&self, key: &Q) -> Option<Entry<K, V>>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        self.get(key).filter(|entry| entry.lease().check().is_ok())
    }

    pub(super) fn entries(&self) -> Vec<Entry<K, V>> {
        self.state.lock().all()
    }

    pub(super) fn len(&self) -> usize {
        self.state.lock().entries.len()
    }
}

impl<K: Key, V: Send + Sync + 'static> Directory<K, V> {
    /// Adds an entry whose lease was granted. Returns its id, or `None` if the directory is closed.
    pub(super) fn enter(self: &Arc<Self>, entry: Entry<K, V>) -> Option<EntryId> {
        if let Some(mirror) = &self.mirror {
            mirror.supersede(entry.lease());
        }
        self.insert(entry, false)
    }

    /// Adds an entry, in place of any earlier one of its key.
    ///
    /// If the lease is over by now, nothing is entered: the key may have had a later owner since.
    fn insert(self: &Arc<Self>, entry: Entry<K, V>, is_foreign: bool) -> Option<EntryId> {
        let token = entry.lease().token();
        let hash = self.hasher.hash_one(entry.key());
        let mut search = Search::new(hash);
        let has_key = |other: &Entry<K, V>| other.key() == entry.key();
        let mut former = None;
        // How many entries had been removed when the lease was found valid.
        let mut valid_at = None;
        let mut later = Later::new();
        let mut state = loop {
            // 1. Compare all entries of this hash.
            let mut state = match search.scan(|| self.state.lock(), drop, has_key) {
                Scan::End(state) => state,
                Scan::Match(id, other) => {
                    // It has ended, has a larger token, or this process has not yet heard of its end.
                    let cause = other.lease().check().err().map_or(Cause::Gone, |it| it.cause);
                    former = Some((id, cause, other.lease().token()));
                    continue;
                }
            };
            // 2. Check the lease. If no entry is removed after that, no later owner can have come and gone.
            if valid_at == Some(state.removed) {
                break state;
            }
            valid_at = Some(state.removed);
            let id = state.entries.unused_id(hash);
            drop(state);
            if entry.lease().check().is_err() {
                return Some(id);
            }
        };
        // 3. None of this has changed, and nothing can change before the lock is free.
        if state.is_closed && !is_foreign {
            return None;
        }
        // The tokens are equal if a foreign entry returns after an outage.
        let id = if former.is_none_or(|(.., former)| former <= token) {
            if let Some((former, cause, _)) = former {
                state.remove(former, cause, &mut later);
            }
            let id = state.add(hash, entry, &mut later);
            state.foreign.extend(is_foreign.then_some(id));
            id
        } else {
            state.entries.unused_id(hash)
        };
        drop(state);
        self.follow(id);
        later.run();
        Some(id)
    }

    /// Replaces the value of an entry, and returns the number of that change. `None`: its lease has ended.
    pub(super) fn replace(&self, id: EntryId, value: V) -> Option<u64> {
        let entry = self.entry(id)?.with(value);
        let mut later = Later::new();
        let mut state = self.state.lock();
        let is_held = !state.overdue.contains(id);
        let present = state.entries.position(id).filter(|_| is_held);
        let replaced = present.map(|at| mem::replace(&mut state.entries[at], entry.clone()));
        let is_replaced = replaced.is_some();
        if is_replaced {
            state.send(Event::Set(entry), &mut later);
        }
        let number = state.feed.number();
        drop(state);
        later.run();
        is_replaced.then_some(number)
    }

    fn entry(&self, id: EntryId) -> Option<Entry<K, V>> {
        self.state.lock().entry(id).cloned()
    }

    /// Registers the directory with the lease of an entry, to remove the entry when the lease ends.
    fn follow(self: &Arc<Self>, id: EntryId) {
        let Some(entry) = self.entry(id) else { return };
        let waker = weak_waker(Arc::downgrade(self), move |directory| directory.follow(id));
        if let Some(cause) = entry.lease().wake_when_over(&waker) {
            self.end(id, cause, entry.term());
        }
    }

    /// Removes an entry whose lease has ended, or marks it as overdue.
    fn end(self: &Arc<Self>, id: EntryId, cause: Cause, term: Duration) {
        let (now, mut later) = (self.leases.time(), Later::new());
        let mut state = self.state.lock();
        let entry = state.entry(id).filter(|_| !state.overdue.contains(id)).cloned();
        let is_overdue = entry.is_some()
            && matches!(cause, Cause::Expired | Cause::Unreachable)
            && !state.is_closed
            && state.overdue.add(id, now, term);
        if is_overdue && cause == Cause::Unreachable {
            // An outage says nothing about the owner, however few entries it affects.
            state.overdue.keep(id, now);
        }
        match entry {
            Some(entry) if is_overdue => state.send(Event::Overdue(entry), &mut later),
            Some(_) => state.remove(id, cause, &mut later),
            // Removed before, or overdue already.
            None => {}
        }
        drop(state);
        if is_overdue {
            // When the sweeper has found all leases that expired with this one.
            self.settle_after(Duration::ZERO);
        }
        later.run();
    }

    /// Removes the overdue entries that are not to stay.
    fn settle(self: &Arc<Self>) {
        let (now, mut later) = (self.leases.time(), Later::new());
        let mut state = self.state.lock();
        state.timer.clear();
        let entries = state.entries.len();
        for id in state.overdue.due(now, entries) {
            state.remove_overdue(id, &mut later);
        }
        let next = state.overdue.next(now);
        drop(state);
        if let Some(next) = next {
            self.settle_after(next.saturating_sub(now));
        }
        later.run();
    }

    /// Sets a timer that calls [`settle`](Self::settle) after some time, or before.
    fn settle_after(self: &Arc<Self>, time: Duration) {
        let ticks = self.leases.rate().ticks_floor(time).saturating_add(1);
        let tick = self.leases.now().saturating_add(ticks);
        let waker = || weak_waker(Arc::downgrade(self), Self::settle);
        self.state.lock().timer.set(self.leases.timebase(), tick, waker);
    }

    /// Registers nothing from now on. The changes end with the last entry.
    pub(super) fn close(&self) {
        let mut later = Later::new();
        let mut state = self.state.lock();
        state.is_closed = true;
        state.timer.clear();
        for id in state.overdue.take() {
            state.remove_overdue(id, &mut later);
        }
        later.wakers.extend(state.finders.values_mut().filter_map(Option::take));
        state.close_if_over(&mut later);
        drop(state);
        later.run();
    }

    // ---- requests that wait for a key --------------------------------------------------------------

    /// Registers a request, which is woken when its key gets an owner. `false`: no key gets one any more.
    pub(super) fn wait_for(&self, key: &K, id: &mut Option<EntryId>, waker: &Waker) -> bool {
        let (hash, waker) = (self.hasher.hash_one(key), waker.clone());
        let mut state = self.state.lock();
        let id = *id.get_or_insert_with(|| state.entries.unused_id(hash));
        let replaced = state.finders.insert(id, Some(waker));
        let is_open = !state.is_closed;
        drop(state);
        drop(replaced);
        is_open
    }

    /// Removes a request that waits for a key.
    pub(super) fn leave(&self, id: EntryId) {
        let waker = self.state.lock().finders.remove(&id);
        drop(waker);
    }

    // ---- watchers ----------------------------------------------------------------------------------

    /// Adds a watcher.
    pub(super) fn watch(self: &Arc<Self>) -> Subscription<K, V> {
        let mut state = self.state.lock();
        let snapshot = state.snapshot(0);
        let reader = state.feed.watch(snapshot);
        drop(state);
        Subscription { directory: self.clone(), reader }
    }
}

impl<K: Key, V: Send + Sync + 'static> Sink for Directory<K, V> {
    fn apply(self: Arc<Self>, listing: &Listing) {
        if let Some(mirror) = &self.mirror {
            mirror.apply(listing, &self);
        }
    }
}

impl<K: Key, V: Send + Sync + 'static> Entries<K, V> for Arc<Directory<K, V>> {
    fn add(&self, entry: Entry<K, V>) -> Option<EntryId> {
        self.insert(entry, true)
    }

    fn set(&self, id: EntryId, value: V) {
        self.replace(id, value);
    }

    fn remove(&self, id: EntryId) {
        let mut later = Later::new();
        self.state.lock().remove(id, Cause::Gone, &mut later);
        later.run();
    }
}

/// One watcher.
pub(super) struct Subscription<K: Key, V> {
    directory: Arc<Directory<K, V>>,
    reader: u64,
}

impl<K: Key, V: Send + Sync + 'static> Source<Change<K, V>> for Subscription<K, V> {
    fn poll_change(&mut self, waker: Option<&Waker>) -> Poll<Option<Change<K, V>>> {
        // The user's code: cloned and dropped while the lock is free.
        let mut waker = waker.cloned();
        let mut state = self.directory.state.lock();
        let change = match state.feed.next(self.reader) {
            Next::Change(change) => Poll::Ready(Some(change)),
            Next::Snapshot { missed, obsolete } => {
                let snapshot = state.snapshot(missed);
                drop(state);
                drop(obsolete);
                return Poll::Ready(Some(snapshot));
            }
            Next::Over => Poll::Ready(None),
            Next::Nothing => {
                waker = waker.and_then(|waker| state.feed.wake_next(self.reader, waker));
                Poll::Pending
            }
        };
        drop(state);
        drop(waker);
        change
    }

    fn set_max_unread(&mut self, changes: usize) {
        self.directory.state.lock().feed.set_max_unread(self.reader, changes);
    }
}

impl<K: Key, V> Drop for Subscription<K, V> {
    fn drop(&mut self) {
        let reader = self.directory.state.lock().feed.leave(self.reader);
        drop(reader);
    }
}
