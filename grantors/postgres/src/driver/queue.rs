//! The requests that have no answer yet, and when each is to be sent.

use std::collections::{BTreeMap, HashMap};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use leasehold::grantor::Request;
use tokio::time::Instant;

use super::exit::Unconfirmed;

/// A request that has no answer yet.
pub(crate) struct Entry<K> {
    pub(crate) key: Arc<str>,
    pub(crate) request: Request<K>,
    /// By which requests for one resource are sent in their order.
    number: u64,
    began: Instant,
    /// Since when its row was locked at each look.
    busy: Option<Instant>,
    /// When it is sent next.
    next: Instant,
    /// When it is sent at the latest, if it waits: otherwise it loses its place in the queue of the resource.
    refresh: Option<Instant>,
    /// Of a release.
    _unconfirmed: Option<Unconfirmed>,
}

impl<K> Entry<K> {
    /// Returns for how long there has been no answer.
    pub(crate) fn age(&self) -> Duration {
        self.began.elapsed()
    }

    /// Returns whether the request has waited in the queue of its resource.
    pub(crate) fn has_waited(&self) -> bool {
        self.refresh.is_some()
    }

    /// Notes whether its row is locked. Returns for how long it has been so.
    pub(crate) fn note_busy(&mut self, is_busy: bool) -> Duration {
        self.busy = is_busy.then(|| self.busy.unwrap_or_else(Instant::now));
        self.busy.map_or(Duration::ZERO, |since| since.elapsed())
    }

    pub(crate) fn new(key: Arc<str>, request: Request<K>) -> Self {
        let _unconfirmed = matches!(request, Request::Release(_)).then(Unconfirmed::new);
        let now = Instant::now();
        Self {
            key,
            request,
            number: 0,
            began: now,
            busy: None,
            next: now,
            refresh: None,
            _unconfirmed,
        }
    }
}

/// The entries, in the order in which they are sent.
///
/// Of the requests that wait for one resource, the process often asks for its first one only. The others keep their
/// places by a message now and then.
pub(crate) struct Queue<K> {
    entries: BTreeMap<(Arc<str>, u64), Entry<K>>,
    /// By ids.
    places: HashMap<u128, (Arc<str>, u64)>,
    last: u64,
}

impl<K> Queue<K> {
    pub(crate) fn new() -> Self {
        Self { entries: BTreeMap::new(), places: HashMap::new(), last: 0 }
    }

    /// Adds a new request. It replaces the one before it about the same grant, which is returned: the newest message
    /// gets the answer.
    pub(crate) fn add(&mut self, mut entry: Entry<K>) -> Option<Entry<K>> {
        // The keys may differ: a request names the gate of a pool, and its renewal a slot.
        let older =
            self.places.get(&entry.request.id().get()).and_then(|it| self.entries.remove(it));
        self.last += 1;
        entry.number = older.as_ref().map_or(self.last, |older| older.number);
        self.insert(entry);
        older
    }

    fn insert(&mut self, entry: Entry<K>) -> Option<Entry<K>> {
        let place = (entry.key.clone(), entry.number);
        self.places.insert(entry.request.id().get(), place.clone());
        self.entries.insert(place, entry)
    }

    /// Puts a request back that was not answered. It is sent again after `pause`.
    pub(crate) fn put_back(&mut self, mut entry: Entry<K>, pause: Duration) {
        entry.next = Instant::now() + pause;
        // The request has just been sent, which refreshed it.
        entry.refresh = entry.refresh.map(|refresh| refresh.max(entry.next));
        self.insert(entry);
    }

    /// Puts a request back that waits for a resource. It is sent again after `pause` if it is the first one, and after
    /// `refresh` if it is not.
    pub(crate) fn wait(&mut self, mut entry: Entry<K>, pause: Duration, refresh: Duration) {
        entry.refresh = Some(Instant::now() + refresh);
        self.put_back(entry, pause);
    }

    /// Returns when each entry is due, in their order.
    fn due(&self) -> impl Iterator<Item = (Instant, &Entry<K>)> {
        let mut former: Option<&str> = None;
        self.entries.values().map(move |entry| {
            let Some(refresh) = entry.refresh else { return (entry.next, entry) };
            let is_first = former != Some(&entry.key);
            former = Some(&entry.key);
            (if is_first { entry.next.min(refresh) } else { refresh }, entry)
        })
    }

    /// Returns when the next entry is due.
    pub(crate) fn next(&self) -> Option<Instant> {
        self.due().map(|(due, _)| due).min()
    }

    /// Takes out the entries that are due, up to a number. The rest comes next: an entry that is due later is not
    /// preferred for its key.
    pub(crate) fn take(&mut self, limit: usize) -> Vec<Entry<K>> {
        let now = Instant::now();
        let due = self.due().filter(|(due, _)| *due <= now);
        let mut due: Vec<_> =
            due.map(|(due, entry)| (due, entry.number, entry.request.id().get())).collect();
        if due.len() > limit {
            due.sort_unstable();
            due.truncate(limit);
        }
        // The database orders them by key, and those for one resource as they stand here.
        due.sort_unstable_by_key(|(_, number, _)| *number);
        due.iter().filter_map(|(_, _, id)| self.entries.remove(&self.places.remove(id)?)).collect()
    }

    /// Takes out the requests for resources.
    pub(crate) fn take_asks(&mut self) -> Vec<Entry<K>> {
        let is_ask = |entry: &Entry<K>| matches!(entry.request, Request::Ask(_));
        let (asks, others): (Vec<_>, Vec<_>) =
            take(&mut self.entries).into_values().partition(is_ask);
        self.places.clear();
        others.into_iter().for_each(|entry| drop(self.insert(entry)));
        asks
    }

    /// Has the first `count` requests that wait for a resource, and are not due yet, sent now: it may be free.
    pub(crate) fn hurry(&mut self, key: &Arc<str>, count: usize) {
        let (places, now) = ((key.clone(), 0)..=(key.clone(), u64::MAX), Instant::now());
        let entries = self.entries.range_mut(places).map(|(_, entry)| entry);
        for entry in entries.filter(|it| it.refresh.is_some_and(|at| at > now)).take(count) {
            (entry.next, entry.refresh) = (now, Some(now));
        }
    }

    /// Has the request with an id sent now, as it is the next one for its resource.
    pub(crate) fn hurry_request(&mut self, id: u128) {
        if let Some(entry) = self.places.get(&id).and_then(|place| self.entries.get_mut(place)) {
            entry.next = Instant::now();
            entry.refresh = entry.refresh.map(|_| entry.next);
        }
    }

    /// Returns whether there are releases.
    pub(crate) fn has_releases(&self) -> bool {
        self.entries.values().any(|entry| matches!(entry.request, Request::Release(_)))
    }
}
