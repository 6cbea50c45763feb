//! A registry's link to other processes: it encodes local entries, and turns listings into entries.
//!
//! Each foreign grant gets a [`Shadow`] lease, which every listing extends. The directory treats an entry with a shadow
//! like any other, so lookups and watchers need no second implementation.
//!
//! A listing can be older than a local grant of the same key. [`Mirror::supersede`] and [`Mirror::admit`] use one lock,
//! so either the local grant ends the old owner's shadow, or the shadow finds the local token and is never entered.

use core::fmt::Display;
use core::str::FromStr;
use core::time::Duration;
use std::collections::{BTreeMap, HashMap};

use super::entry::Entry;
use super::error::SetError;
use crate::collections::key_index::EntryId;
use crate::grantor::{Listed, Payload};
use crate::id::Token;
use crate::key::Key;
use crate::leases::{AcquireError, Connection, Query, Scope, Shadow, Watch};
use crate::patterns::remote::{Listing, Poller, Sink, Value};
use crate::sync::Lock;
use crate::sync::panics::catch;
use crate::sync::std_arc::{Arc, Weak};

/// How a key is written after the registry's prefix.
pub(crate) struct KeyFormat<K> {
    pub(crate) print: fn(&K) -> String,
    pub(crate) parse: fn(&str) -> Option<K>,
}

impl<K: Display + FromStr> KeyFormat<K> {
    pub(super) const TEXT: Self = Self { print: K::to_string, parse: |text| text.parse().ok() };
}

/// The operations of the directory that a listing needs.
pub(super) trait Entries<K: Key, V> {
    fn add(&self, entry: Entry<K, V>) -> Option<EntryId>;
    fn set(&self, id: EntryId, value: V);
    fn remove(&self, id: EntryId);
}

pub(super) struct Mirror<K: Key, V> {
    pub(super) scope: Scope<K>,
    pub(super) poller: Arc<Poller>,
    prefix: String,
    keys: KeyFormat<K>,
    encode: fn(&V) -> Vec<u8>,
    decode: fn(&[u8]) -> Option<V>,
    state: Lock<State<K>>,
}

struct State<K: Key> {
    /// By stored key.
    foreign: BTreeMap<String, Foreign<K>>,
    /// The token and tick of each local grant that a listing in flight may predate.
    recent: BTreeMap<String, (Token, u64)>,
    /// How many grants of the last listing could not be decoded.
    undecodable: usize,
}

/// A grant of another process.
#[derive(Clone)]
struct Foreign<K: Key> {
    /// Tells two grants apart even if a restored backup repeats a token.
    request: u128,
    shadow: Shadow<K>,
    value: Arc<[u8]>,
    /// `None` while it is being entered.
    id: Option<EntryId>,
}

impl<K: Key, V> Mirror<K, V> {
    pub(super) fn new(
        connection: Connection,
        prefix: String,
        keys: KeyFormat<K>,
        sink: Weak<dyn Sink>,
    ) -> Self
    where
        V: Value,
    {
        let (stem, print) = (prefix.clone(), keys.print);
        let state = State { foreign: BTreeMap::new(), recent: BTreeMap::new(), undecodable: 0 };
        Self {
            scope: Scope::new(connection.clone(), move |key| stem.clone() + &print(key)),
            poller: Poller::new(connection, Query::Prefix(prefix.clone()), sink),
            prefix,
            keys,
            encode: V::encode,
            decode: V::decode,
            state: Lock::new(state),
        }
    }

    pub(super) fn undecodable(&self) -> usize {
        self.state.lock().undecodable
    }

    pub(super) fn encode(&self, value: &V) -> Result<Vec<u8>, SetError> {
        let bytes = (self.encode)(value);
        match bytes.len() {
            0..=Payload::MAX_LEN => Ok(bytes),
            len => Err(SetError::TooLarge { len }),
        }
    }

    /// Returns the first value of a registration, or why other processes could not read the entry.
    pub(super) fn first_value(&self, key: &K, value: &V) -> Result<Payload, AcquireError> {
        let text = (self.keys.print)(key);
        if (self.keys.parse)(&text).as_ref() != Some(key) {
            let reason =
                format!("the key {text:?} does not parse back; `FromStr` must invert `Display`");
            return Err(AcquireError::Failed(reason.into()));
        }
        let bytes =
            self.encode(value).map_err(|error| AcquireError::Failed(error.to_string().into()))?;
        Ok(Payload::new(1, bytes))
    }

    /// Records a local grant, which proves that all earlier grants of its key have ended.
    pub(super) fn supersede(&self, lease: &Watch<K>) {
        let key = self.prefix.clone() + &(self.keys.print)(lease.key());
        let grant = (lease.token(), self.scope.leases().now());
        let mut state = self.state.lock();
        let former = state.foreign.get(&key).map(|foreign| foreign.shadow.clone());
        let latest = state.recent.entry(key).or_insert(grant);
        *latest = grant.max(*latest);
        drop(state);
        if let Some(former) = former.filter(|former| former.token() < lease.token()) {
            former.end();
        }
    }

    /// Brings the foreign entries into line with a listing.
    pub(super) fn apply(&self, listing: &Listing, entries: &impl Entries<K, V>) {
        let grants = || listing.grants.iter().filter(|grant| !self.scope.owns(grant));
        let live: HashMap<_, _> =
            grants().map(|grant| (&grant.key, (grant.id, grant.token))).collect();
        let mut state = self.state.lock();
        state.recent.retain(|_, (_, at)| *at >= listing.sent);
        let gone = state
            .foreign
            .iter()
            .filter(|(key, it)| live.get(key) != Some(&(it.request, it.shadow.token())));
        let gone: Vec<_> = gone.map(|(key, _)| key.clone()).collect();
        drop(state);
        // Ends first: watchers see the end of one owner before the next owner.
        gone.iter().for_each(|key| self.remove(key, entries));
        let mut undecodable = 0;
        for grant in grants() {
            // One bad entry must not hide the others, even if its decoder panics.
            if catch(|| self.update(grant, listing.valid_until, entries)).flatten().is_none() {
                self.remove(&grant.key, entries);
                undecodable += 1;
            }
        }
        self.state.lock().undecodable = undecodable;
    }

    /// Extends or adds the entry of a grant. Returns `None` if its key or value does not decode.
    fn update(&self, grant: &Listed, until: u64, entries: &impl Entries<K, V>) -> Option<()> {
        let bytes = grant.value.clone()?;
        let known = self.state.lock().foreign.get(&grant.key).cloned();
        // A shadow that lapsed in an outage cannot be extended. It is replaced, with the same token.
        if let Some(known) = known.filter(|known| known.shadow.extend(until)) {
            if known.value != bytes {
                entries.set(known.id?, (self.decode)(&bytes)?);
                self.state.lock().foreign.get_mut(&grant.key)?.value = bytes;
            }
            return Some(());
        }
        let text = grant.key.strip_prefix(&self.prefix)?;
        // "07" parses as 7, but does not exclude the holder of "7".
        let key = (self.keys.parse)(text).filter(|key| (self.keys.print)(key) == text)?;
        let value = (self.decode)(&bytes)?;
        let shadow = self.scope.shadow(key, grant, until);
        let entry = Entry::new(value, grant.holder.clone(), Duration::ZERO, shadow.watch());
        if self.admit(grant, Foreign { request: grant.id, shadow, value: bytes, id: None }) {
            let id = entries.add(entry);
            self.state.lock().foreign.get_mut(&grant.key)?.id = id;
        }
        Some(())
    }

    /// Records a foreign grant, unless this process has been granted its key since.
    fn admit(&self, grant: &Listed, foreign: Foreign<K>) -> bool {
        let mut state = self.state.lock();
        if state.recent.get(&grant.key).is_some_and(|(local, _)| *local > grant.token) {
            return false;
        }
        let lapsed = state.foreign.insert(grant.key.clone(), foreign);
        drop(state);
        drop(lapsed);
        true
    }

    fn remove(&self, key: &str, entries: &impl Entries<K, V>) {
        let Some(foreign) = self.state.lock().foreign.remove(key) else { return };
        foreign.shadow.end();
        // The end of the shadow has removed the entry, unless it was overdue.
        if let Some(id) = foreign.id {
            entries.remove(id);
        }
    }
}
