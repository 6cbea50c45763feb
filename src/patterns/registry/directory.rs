//! The changes of a registry, and its watchers.
//!
//! Every change takes the directory's lock, updates the [`Store`] and is queued for the watchers, so all changes have one
//! order. Lookups read only the store.
//!
//! A value is entered when its lease has been granted, and removed when the lease ends. The lease wakes the directory
//! then, on the thread that ended it, before the table grants the next request. If an expired lease is noticed only
//! after its key was granted again, the new entry replaces the old one. In both cases watchers see the end of one owner
//! before the next owner.
//!
//! Keys, values and the clock are the user's code, so none of it runs under the lock.

use core::borrow::Borrow;
use core::hash::Hash;
use core::mem::{self, DropGuard};
use core::task::{Poll, Waker};
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use super::entry::{Change, Entry, Event};
use super::mirror::{Entries, Mirror};
use super::overdue::Overdue;
use super::store::{OnlyEntry, Store};
use crate::collections::key_index::EntryId;
use crate::key::Key;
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

#[repr(C)]
pub(super) struct RegistryDirectory<K: Key, V> {
    /// First, to be next to the counts of the `Arc`. A registration writes both in turn, so one cache line moves and not two.
    state: Lock<State<K, V>>,
    pub(super) leases: Leases<K>,
    /// `None` for an in-process registry.
    pub(super) mirror: Option<Mirror<K, V>>,
    /// Its entries change only under the lock of `state`.
    store: Store<K, V>,
}

/// Plain data under the lock.
struct State<K: Key, V> {
    /// The number of entries in the store.
    len: usize,
    /// The serial of the latest id.
    last_serial: u64,
    /// The entries that threads are about to add; see [`RegistryDirectory::insert`].
    announced: Vec<(EntryId, Entry<K, V>)>,
    /// The entries that belong to other processes.
    foreign: BTreeSet<EntryId>,
    overdue: Overdue<EntryId>,
    /// When the overdue entries are looked at next.
    timer: Timer,
    feed: Feed<Change<K, V>>,
    /// Requests that wait until a key is registered. Each leaves when it is woken, so that no later owner visits it again.
    finders: BTreeMap<EntryId, Waker>,
    /// Nothing is registered from now on.
    is_closed: bool,
}

type Changed<K, V> = Later<Change<K, V>, Entry<K, V>>;

/// Which process has registered an entry.
#[derive(Clone, Copy, PartialEq)]
enum Origin {
    Local,
    Foreign,
}

/// The outcome of [`RegistryDirectory::insert`].
enum Insertion {
    Entered(EntryId),
    /// The lease has ended, or the key has a later owner. No entry has the id, so calls with it find nothing.
    Stale(EntryId),
    /// The directory is closed. That rejects only local entries.
    Closed,
}

impl Insertion {
    /// Returns the id that the entry's owner keeps. The owner of a stale entry learns of the loss from its lease.
    fn id(self) -> Option<EntryId> {
        match self {
            Self::Entered(id) | Self::Stale(id) => Some(id),
            Self::Closed => None,
        }
    }
}

impl<K: Key, V> State<K, V> {
    /// Returns an id that no entry or request has had.
    fn new_id(&mut self, hash: u64) -> EntryId {
        self.last_serial += 1;
        EntryId { hash, serial: self.last_serial }
    }

    /// Withdraws an entry and returns it, if it is still announced.
    ///
    /// Dropping the result drops no key or value, as the thread that has announced the entry still has a clone.
    #[inline]
    fn withdraw(&mut self, id: EntryId) -> Option<Entry<K, V>> {
        let at = self.announced.iter().position(|(other, _)| *other == id)?;
        Some(self.announced.swap_remove(at).1)
    }

    /// Sends an event to the watchers. It is made for each of them, so without one it costs nothing.
    #[inline]
    fn send(&mut self, event: impl Fn() -> Event<K, V>, later: &mut Changed<K, V>) {
        self.feed.send(&|number| Change { number, event: event() }, self.len, later);
    }

    /// Reports an entry that the store has gained, and wakes the requests that wait for its key.
    #[inline]
    fn added(&mut self, hash: u64, entry: &Entry<K, V>, later: &mut Changed<K, V>) {
        self.len += 1;
        if !self.finders.is_empty() {
            let [first, last] = [0, u64::MAX].map(|serial| EntryId { hash, serial });
            for (_, waker) in self.finders.extract_if(first..=last, |_, _| true) {
                later.wake(waker);
            }
        }
        self.send(|| Event::Set(entry.clone()), later);
    }

    /// Reports an entry that the store has lost.
    #[inline]
    fn removed(
        &mut self,
        id: EntryId,
        entry: Entry<K, V>,
        cause: Cause,
        later: &mut Changed<K, V>,
    ) {
        self.len -= 1;
        if !self.overdue.is_empty() {
            self.overdue.remove(id);
        }
        if !self.foreign.is_empty() {
            self.foreign.remove(&id);
        }
        self.send(|| Event::Removed(entry.clone(), cause), later);
        later.discard(entry);
        self.close_if_over(later);
    }

    /// Removes an entry, if it is there.
    fn remove(
        &mut self,
        store: &Store<K, V>,
        id: EntryId,
        cause: Cause,
        later: &mut Changed<K, V>,
    ) {
        if let Some(entry) = store.remove(id) {
            self.removed(id, entry, cause, later);
        }
    }

    /// Removes an entry that was overdue, with the cause of its lease's end.
    fn remove_overdue(&mut self, store: &Store<K, V>, id: EntryId, later: &mut Changed<K, V>) {
        if let Some(entry) = store.remove(id) {
            let cause = entry.lease().cause().unwrap_or(Cause::Expired);
            self.removed(id, entry, cause, later);
        }
    }

    /// Closes the feed of changes if the directory is closed and has no local entries.
    fn close_if_over(&mut self, later: &mut Changed<K, V>) {
        if self.is_closed && self.len == self.foreign.len() {
            self.feed.close(later);
        }
    }

    fn all(&self, store: &Store<K, V>) -> Vec<Entry<K, V>> {
        let mut entries = Vec::with_capacity(self.len);
        store.copy_to(&mut entries);
        entries
    }

    fn snapshot(&self, store: &Store<K, V>, missed: u64) -> Change<K, V> {
        let entries = self.all(store);
        Change { number: self.feed.number(), event: Event::Snapshot { entries, missed } }
    }
}

/// Returns those of `others` that have the key of an entry, each with the cause of its end. `None`: the key has a later owner.
#[cold]
fn formers_of<K: Key, V>(
    entry: &Entry<K, V>,
    others: Vec<(EntryId, Entry<K, V>)>,
) -> Option<Vec<(EntryId, Cause)>> {
    let mut formers = Vec::new();
    for (id, other) in others {
        if other.key() != entry.key() {
            continue;
        }
        // The tokens are equal if a foreign entry returns after an outage.
        if other.lease().token() > entry.lease().token() {
            return None;
        }
        // It has ended, or this process has not yet heard of its end.
        formers.push((id, other.lease().check().err().map_or(Cause::Gone, |it| it.cause)));
    }
    Some(formers)
}

impl<K: Key, V: Send + Sync + 'static> CloseListener for RegistryDirectory<K, V> {
    fn on_close(&self) {
        self.close();
    }
}

impl<K: Key, V> RegistryDirectory<K, V> {
    pub(super) fn new(leases: Leases<K>, mirror: Option<Mirror<K, V>>) -> Self {
        let state = State {
            len: 0,
            last_serial: 0,
            announced: Vec::new(),
            foreign: BTreeSet::new(),
            overdue: Overdue::new(KEEP_OVERDUE),
            timer: Timer::default(),
            feed: Feed::new(),
            finders: BTreeMap::new(),
            is_closed: false,
        };
        Self { leases, mirror, store: Store::new(), state: Lock::new(state) }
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
        self.store.get(key)
    }

    /// Returns the entry of a key, if its lease is valid.
    pub(super) fn get_valid<Q>(&self, key: &Q) -> Option<Entry<K, V>>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        self.get(key).filter(|entry| entry.lease().check().is_ok())
    }

    /// Returns the entry of one registration, unless it was removed.
    pub(super) fn entry(&self, id: EntryId) -> Option<Entry<K, V>> {
        self.store.entry(id)
    }

    pub(super) fn entries(&self) -> Vec<Entry<K, V>> {
        self.state.lock().all(&self.store)
    }

    pub(super) fn len(&self) -> usize {
        self.state.lock().len
    }

    pub(super) fn shrink_to_fit(&self) {
        self.store.shrink_to_fit();
        let now = self.leases.time();
        self.state.lock().overdue.shrink_to_fit(now);
        self.leases.shrink_to_fit();
    }
}

impl<V> RegistryDirectory<(), V> {
    /// Returns the only entry, if its lease is valid.
    #[inline]
    pub(super) fn only_valid(&self) -> Option<OnlyEntry<V>> {
        self.store.only_entry().filter(|entry| entry.lease().check().is_ok())
    }
}

impl<K: Key, V: Send + Sync + 'static> RegistryDirectory<K, V> {
    /// Adds an entry whose lease was granted. Returns its id, or `None` if the directory is closed.
    pub(super) fn enter(self: &Arc<Self>, entry: Entry<K, V>) -> Option<EntryId> {
        if let Some(mirror) = &self.mirror {
            mirror.supersede(entry.lease());
        }
        self.insert(entry, Origin::Local).id()
    }

    /// Adds an entry, in place of any earlier one of its key.
    ///
    /// The thread can be paused at any point, while later owners of the key come and go. So it announces the entry before it
    /// checks the lease. If the lease is valid then, each later owner finds the announcement, and withdraws it before it
    /// appears. No step is repeated, so other keys cannot starve a registration.
    fn insert(self: &Arc<Self>, entry: Entry<K, V>, origin: Origin) -> Insertion {
        let hash = self.store.hash(entry.key());

        // 1. Announce this entry, and collect the announced ones that may have its key.
        let mut others = Vec::new();
        let mut state = self.state.lock();
        let id = state.new_id(hash);
        for (other_id, other) in &state.announced {
            if other_id.hash == hash {
                others.push((*other_id, other.clone()));
            }
        }
        state.announced.push((id, entry.clone()));
        drop(state);
        let unless_entered = DropGuard::new((), |()| _ = self.state.lock().withdraw(id));

        // 2. Without the lock, find the key's former owners, and check the lease. An earlier entry that step 1 has not
        // collected is in the store, or is gone. One that it has collected may be there too, and is then listed twice.
        self.store.append_with_hash(hash, &mut others);
        let mut formers = Vec::new();
        if !others.is_empty() {
            let Some(found) = formers_of(&entry, others) else { return Insertion::Stale(id) };
            formers = found;
        }
        if entry.lease().check().is_err() {
            return Insertion::Stale(id);
        }

        // 3. Enter it, unless a later owner has appeared.
        let mut later = Later::new();
        let mut state = self.state.lock();
        DropGuard::dismiss(unless_entered);
        let announced = state.withdraw(id);
        if state.is_closed && origin == Origin::Local {
            return Insertion::Closed;
        }
        let Some(announced) = announced else { return Insertion::Stale(id) };
        // A former owner that is still announced never appears. At most one of the others is in the store.
        let mut present = None;
        for &(former, cause) in &formers {
            if state.withdraw(former).is_none() && self.store.contains(former) {
                present = Some((former, cause));
            }
        }
        if let Some((former, cause)) = present {
            let replaced = self.store.replace(former, id, announced);
            state.removed(former, replaced, cause, &mut later);
        } else {
            self.store.insert(id, announced);
        }
        state.added(hash, &entry, &mut later);
        if origin == Origin::Foreign {
            state.foreign.insert(id);
        }
        drop(state);
        self.follow(id, &entry);
        later.run();
        Insertion::Entered(id)
    }

    /// Replaces the value of an entry, and returns the number of that change. `None`: its lease has ended.
    pub(super) fn replace(&self, id: EntryId, value: V) -> Option<u64> {
        let entry = self.store.entry(id)?.with(value);
        let mut later = Later::new();
        let mut state = self.state.lock();
        if state.overdue.contains(id) || !self.store.contains(id) {
            return None;
        }
        let replaced = self.store.replace(id, id, entry.clone());
        state.send(|| Event::Set(entry.clone()), &mut later);
        let number = state.feed.number();
        drop(state);
        later.run();
        drop(replaced);
        Some(number)
    }

    /// Registers the directory with the lease of an entry, to remove the entry when the lease ends.
    fn follow(self: &Arc<Self>, id: EntryId, entry: &Entry<K, V>) {
        let on_wake = move |directory: &Arc<Self>| directory.on_wake(id);
        // A lease that has ended needs no waker, which would allocate.
        let watch = || entry.lease().wake_when_over(&weak_waker(Arc::downgrade(self), on_wake));
        if let Some(cause) = entry.lease().cause().or_else(watch) {
            self.end(id, cause, entry.term());
        }
    }

    /// Handles the end or the revocation of an entry's lease.
    fn on_wake(self: &Arc<Self>, id: EntryId) {
        // Nearly all leases are released, and their entries need only one lookup.
        let is_released = |entry: &Entry<K, V>| entry.lease().cause() == Some(Cause::Released);
        let mut later = Later::new();
        let mut state = self.state.lock();
        if let Some(entry) = self.store.remove_if(id, is_released) {
            state.removed(id, entry, Cause::Released, &mut later);
            drop(state);
            return later.run();
        }
        drop(state);
        if let Some(entry) = self.store.entry(id) {
            self.follow(id, &entry);
        }
    }

    /// Removes an entry whose lease has ended, or marks it as overdue.
    #[inline(never)]
    fn end(self: &Arc<Self>, id: EntryId, cause: Cause, term: Duration) {
        // Only a lost entry can become overdue, so only that needs the time.
        let is_lost = matches!(cause, Cause::Expired | Cause::Unreachable);
        let lost_at = is_lost.then(|| self.leases.time());
        let mut later = Later::new();
        let mut state = self.state.lock();
        if state.overdue.contains(id) {
            return;
        }
        let overdue = lost_at.filter(|_| !state.is_closed).and_then(|now| {
            let entry = self.store.entry(id)?;
            state.overdue.add(id, now, term).then_some((entry, now))
        });
        if let Some((entry, now)) = &overdue {
            if cause == Cause::Unreachable {
                // An outage says nothing about the owner, however few entries it affects.
                state.overdue.keep(id, *now);
            }
            state.send(|| Event::Overdue(entry.clone()), &mut later);
        } else {
            state.remove(&self.store, id, cause, &mut later);
        }
        drop(state);
        if overdue.is_some() {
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
        let entries = state.len;
        for id in state.overdue.due(now, entries) {
            state.remove_overdue(&self.store, id, &mut later);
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
            state.remove_overdue(&self.store, id, &mut later);
        }
        for waker in mem::take(&mut state.finders).into_values() {
            later.wake(waker);
        }
        state.close_if_over(&mut later);
        drop(state);
        later.run();
    }

    // ---- requests that wait for a key --------------------------------------------------------------

    /// Registers a request, which is woken when its key gets an owner. `false`: no key gets one any more.
    pub(super) fn wait_for(&self, key: &K, id: &mut Option<EntryId>, waker: &Waker) -> bool {
        let (hash, waker) = (self.store.hash(key), waker.clone());
        let mut state = self.state.lock();
        let id = *id.get_or_insert_with(|| state.new_id(hash));
        let replaced = state.finders.insert(id, waker);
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
        let snapshot = state.snapshot(&self.store, 0);
        let reader = state.feed.watch(snapshot);
        drop(state);
        Subscription { directory: self.clone(), reader }
    }
}

impl<K: Key, V: Send + Sync + 'static> Sink for RegistryDirectory<K, V> {
    fn apply(self: Arc<Self>, listing: &Listing) {
        if let Some(mirror) = &self.mirror {
            mirror.apply(listing, &self);
        }
    }
}

impl<K: Key, V: Send + Sync + 'static> Entries<K, V> for Arc<RegistryDirectory<K, V>> {
    fn add(&self, entry: Entry<K, V>) -> Option<EntryId> {
        self.insert(entry, Origin::Foreign).id()
    }

    fn set(&self, id: EntryId, value: V) {
        self.replace(id, value);
    }

    fn remove(&self, id: EntryId) {
        let mut later = Later::new();
        self.state.lock().remove(&self.store, id, Cause::Gone, &mut later);
        later.run();
    }
}

/// One watcher.
pub(super) struct Subscription<K: Key, V> {
    directory: Arc<RegistryDirectory<K, V>>,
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
                let snapshot = state.snapshot(&self.directory.store, missed);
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
