//! The requests that wait to be sent, and which of them the next statement carries.
//!
//! Callers add their requests themselves, under a lock. With a channel, they could submit and withdraw requests faster
//! than the driver's thread reads them. Here a release cancels an unsent request on its caller's thread, and of any other
//! two messages with one id, [only one stays](Entry::supersede). So the queue holds the live requests, and the releases
//! of those that were sent, even while the server is down. Queries are never withdrawn, so they expire instead.
//!
//! Each [`Lane`] is indexed by due time, and [`Queue::take`] divides a statement among the lanes. No operation scans
//! the backlog.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use leasehold::grantor::{Pool, Request, Timing};

use super::batch::Limits;
use super::entry::{Entry, Lane};
use super::exchange::shielded;

/// While renewals are backlogged, the other requests get one in this many of their usual places.
const SHARE_BESIDE_RENEWALS: usize = 8;
/// While releases are backlogged, new requests get one in this many places. Each of them may cause another release, so
/// the releases must get most.
const SHARE_BESIDE_RELEASES: usize = 4;

/// The queue of a connection, which its callers share with the driver.
pub(crate) struct SharedQueue<K>(Mutex<Queue<K>>);

impl<K> SharedQueue<K> {
    pub(crate) fn new(timing: Timing) -> Arc<Self> {
        Arc::new(Self(Mutex::new(Queue::new(timing.attempt()))))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Queue<K>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a request. Returns whether the caller must wake the driver.
    pub(crate) fn submit(&self, mut entry: Entry<K>) -> bool {
        let mut queue = self.lock();
        let mut older = queue.remove(entry.id());
        // The id decides, not the message: an earlier copy of a repeated request may have been granted.
        let is_unsent = |older: &Entry<K>| older.is_ask() && !queue.sent.contains(&older.id());
        if entry.is_release() && older.as_ref().is_some_and(is_unsent) {
            drop(queue);
            if let Request::Release(release) = entry.request {
                release.released();
            }
            return false;
        }
        queue.last_number += 1;
        entry.number = queue.last_number;
        if let Some(older) = &mut older {
            entry.supersede(older);
        }
        // Each query removes up to two expired ones, so they stay bounded while the driver is busy.
        let expired = [queue.pop_expired(entry.lane), queue.pop_expired(entry.lane)];
        queue.insert(entry);
        let must_wake = take(&mut queue.is_parked);
        drop(queue);
        shielded(|| drop((older, expired)));
        must_wake
    }

    /// Puts back a request that was taken, unless a message that has arrived meanwhile supersedes it.
    pub(super) fn put_back(&self, mut entry: Entry<K>) {
        let mut queue = self.lock();
        let Some(mut newer) = queue.remove(entry.id()) else { return queue.insert(entry) };
        newer.supersede(&mut entry);
        queue.insert(newer);
        drop(queue);
        shielded(|| drop(entry));
    }

    /// Drops up to `limit` expired queries of each kind.
    pub(super) fn expire(&self, limit: usize) {
        let mut expired = Vec::new();
        let mut queue = self.lock();
        for lane in [Lane::Lookup, Lane::Listing] {
            expired.extend((0..limit).map_while(|_| queue.pop_expired(lane)));
        }
        drop(queue);
        for entry in expired {
            shielded(|| drop(entry));
        }
    }
}

pub(super) struct Queue<K> {
    /// By id. The three fields below index these, and only `insert` and `remove` change any of the four.
    entries: BTreeMap<u128, Entry<K>>,
    /// The ids in each lane, by due time and number.
    lanes: [BTreeMap<(Instant, u64), u128>; Lane::COUNT],
    /// The ids of the requests that wait at the server, by key and number.
    waiters: BTreeMap<(Arc<str>, u64), u128>,
    /// The entries of the release lane, by [`resource`] and number.
    releasing: BTreeSet<(Arc<str>, u64)>,
    /// The ids for which the server may have a grant or a waiter.
    sent: BTreeSet<u128>,
    /// The keys of the last statement. Their first waiters may have changed.
    touched: Vec<Arc<str>>,
    last_number: u64,
    /// The age at which a query has been abandoned, because its sender would have repeated it otherwise.
    query_ttl: Duration,
    /// The driver is connected and asleep, so the next request must wake it.
    is_parked: bool,
}

impl<K> Queue<K> {
    fn new(query_ttl: Duration) -> Self {
        Self {
            entries: BTreeMap::new(),
            lanes: Default::default(),
            waiters: BTreeMap::new(),
            releasing: BTreeSet::new(),
            sent: BTreeSet::new(),
            touched: Vec::new(),
            last_number: 0,
            query_ttl,
            is_parked: false,
        }
    }

    /// Returns when the next entry is due, and has the next submission wake the driver. Nothing may be in flight.
    pub(super) fn park(&mut self) -> Option<Instant> {
        // Only the first waiter for a key polls.
        for key in take(&mut self.touched) {
            let first = self.waiters_for(&key).next().map(|entry| (entry.id(), entry.poll_at));
            if let Some((id, Some(poll_at))) = first {
                self.advance(id, poll_at);
            }
        }
        self.is_parked = true;
        self.lanes.iter().filter_map(|lane| lane.keys().next()).map(|(due, _)| *due).min()
    }

    /// Takes the requests of the next statement.
    pub(super) fn take(&mut self, limits: Limits, now: Instant) -> Vec<Entry<K>> {
        self.is_parked = false;

        // 1. Renewals. After a failure they go alone, as the other requests may have made the statement time out.
        let mut batch = self.take_due(Lane::Renewal, limits.renewals, now);
        if batch.iter().any(|renewal| renewal.has_failed) {
            return batch;
        }
        let mut room = limits.others;
        if self.is_due(Lane::Renewal, now) {
            room = room.div_ceil(SHARE_BESIDE_RENEWALS);
        }

        // 2. Releases, which leave a share for new requests.
        let has_asks = self.is_due(Lane::Ask, now);
        let has_others = has_asks || self.is_due(Lane::Lookup, now);
        let share = if has_others { room / SHARE_BESIDE_RELEASES } else { 0 };
        let releases = self.take_due(Lane::Release, room - share, now);
        room -= releases.len();
        batch.extend(releases);

        // 3. Lookups and asks divide the rest.
        let lookups = self.take_due(Lane::Lookup, if has_asks { room / 2 } else { room }, now);
        let asks = self.take_due(Lane::Ask, room - lookups.len(), now);
        let has_more_releases = self.is_due(Lane::Release, now);
        for mut entry in lookups.into_iter().chain(asks) {
            if has_more_releases && entry.poll_at.is_none() && self.is_behind_release(&entry) {
                // It would find its key held by a lease that this process has dropped. It queues behind that release,
                // and so do the later requests for its key.
                entry.lane = Lane::Release;
                self.insert(entry);
            } else {
                batch.push(entry);
            }
        }

        self.sent.extend(batch.iter().filter(|entry| entry.is_ask()).map(Entry::id));
        self.touched.extend(batch.iter().map(|entry| entry.key.clone()));
        // The database serves the requests for one key in this order.
        batch.sort_by_cached_key(|entry| entry.number);
        batch
    }

    /// Takes up to `limit` listings that were due at `cutoff`, and that no queued release precedes.
    pub(super) fn take_listings(&mut self, limit: usize, cutoff: Instant) -> Vec<Entry<K>> {
        // A release that holds back a listing is due itself, so the driver does not spin.
        let release = self.head(Lane::Release).map(|entry| (entry.due, entry.number));
        let is_ready = |entry: &Entry<K>| {
            entry.due <= cutoff && release.is_none_or(|place| (entry.due, entry.number) < place)
        };
        (0..limit).map_while(|_| self.pop_if(Lane::Listing, is_ready)).collect()
    }

    /// Takes up to `limit` due entries from the head of a lane.
    fn take_due(&mut self, lane: Lane, limit: usize, now: Instant) -> Vec<Entry<K>> {
        (0..limit).map_while(|_| self.pop_if(lane, |entry| entry.due <= now)).collect()
    }

    /// Takes all requests for leases.
    pub(super) fn take_asks(&mut self) -> Vec<Entry<K>> {
        let ids: Vec<_> = self.entries.values().filter(|it| it.is_ask()).map(Entry::id).collect();
        ids.into_iter().filter_map(|id| self.remove(id)).collect()
    }

    /// Records that an id needs no further release at the server.
    pub(super) fn forget(&mut self, id: u128) {
        self.sent.remove(&id);
    }

    /// Makes `count` more waiters for a key due, as it may be free.
    pub(super) fn hurry(&mut self, key: &Arc<str>, count: usize) {
        let now = Instant::now();
        // A waiter further back cannot be granted yet.
        let eligible = if Pool::is_gate(key) { Pool::MAX_SLOTS.into() } else { 1 };
        let sleeping = self.waiters_for(key).take(eligible).filter(|entry| entry.due > now);
        let ids: Vec<_> = sleeping.take(count).map(Entry::id).collect();
        for id in ids {
            self.advance(id, now);
        }
    }

    /// Makes the request with an id due at the latest at `due`.
    pub(super) fn advance(&mut self, id: u128, due: Instant) {
        if self.entries.get(&id).is_some_and(|entry| entry.due > due) {
            let mut entry = self.remove(id).expect("it was just found");
            entry.due = due;
            self.insert(entry);
        }
    }

    pub(super) fn has_releases(&self) -> bool {
        !self.releasing.is_empty()
    }

    fn is_due(&self, lane: Lane, now: Instant) -> bool {
        self.head(lane).is_some_and(|entry| entry.due <= now)
    }

    /// Returns whether the release lane has an earlier entry for the same resource.
    fn is_behind_release(&self, entry: &Entry<K>) -> bool {
        let resource = resource(&entry.key);
        self.releasing.range((resource.clone(), 0)..(resource, entry.number)).next().is_some()
    }

    fn waiters_for(&self, key: &Arc<str>) -> impl Iterator<Item = &Entry<K>> {
        let places = (key.clone(), 0)..=(key.clone(), u64::MAX);
        self.waiters.range(places).map(|(_, id)| self.visit(*id))
    }

    fn head(&self, lane: Lane) -> Option<&Entry<K>> {
        self.lanes[lane as usize].values().next().map(|id| self.visit(*id))
    }

    /// Returns an entry that an index names.
    fn visit(&self, id: u128) -> &Entry<K> {
        #[cfg(test)]
        tests::count_visit();
        &self.entries[&id]
    }

    fn pop_if(&mut self, lane: Lane, is_wanted: impl Fn(&Entry<K>) -> bool) -> Option<Entry<K>> {
        let id = self.head(lane).filter(|entry| is_wanted(entry))?.id();
        self.remove(id)
    }

    fn pop_expired(&mut self, lane: Lane) -> Option<Entry<K>> {
        let ttl = matches!(lane, Lane::Lookup | Lane::Listing).then_some(self.query_ttl)?;
        self.pop_if(lane, |query| query.age() >= ttl)
    }

    /// Adds an entry whose id is not in the queue.
    fn insert(&mut self, entry: Entry<K>) {
        let id = entry.id();
        self.lanes[entry.lane as usize].insert((entry.due, entry.number), id);
        if entry.poll_at.is_some() {
            self.waiters.insert((entry.key.clone(), entry.number), id);
        }
        if entry.lane == Lane::Release {
            self.releasing.insert((resource(&entry.key), entry.number));
        }
        self.entries.insert(id, entry);
    }

    fn remove(&mut self, id: u128) -> Option<Entry<K>> {
        let entry = self.entries.remove(&id)?;
        self.lanes[entry.lane as usize].remove(&(entry.due, entry.number));
        if entry.poll_at.is_some() {
            self.waiters.remove(&(entry.key.clone(), entry.number));
        }
        if entry.lane == Lane::Release {
            self.releasing.remove(&(resource(&entry.key), entry.number));
        }
        Some(entry)
    }
}

/// Returns the key that requests ask for: the gate for a slot of a pool, and otherwise the key itself.
fn resource(key: &Arc<str>) -> Arc<str> {
    Pool::gate_of(key).map_or_else(|| key.clone(), Arc::from)
}

#[cfg(test)]
mod tests;
