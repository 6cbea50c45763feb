//! The entries of a registry, in stripes with a lock each, so that lookups scale.
//!
//! A lookup locks only the stripe of its key. The [directory](super::directory) changes a stripe only while it holds its own
//! lock, so lookups see the changes in the order in which watchers receive them.
//!
//! This is not a [`Striped`](crate::patterns::striped::Striped), which has 64 stripes for every key type. An election needs only one stripe.
//!
//! Keys and values are the user's code. So entries are only cloned under a stripe's lock, and compared or dropped after it.

use core::borrow::Borrow;
use core::hash::{BuildHasher, Hash};

use crossbeam_utils::CachePadded;

use super::entry::Entry;
use crate::collections::flat_table::FlatTable;
use crate::collections::key_index::EntryId;
use crate::key::Key;
use crate::key::hasher::DefaultHashBuilder;
use crate::leases::Watch;
use crate::mem::boxed::boxed_slice;
use crate::patterns::striped::mix;
use crate::sync::{IS_MODEL, Lock};

const STRIPE_BITS: u32 = if IS_MODEL { 1 } else { 6 };

/// Not a read-write lock: with that, threads that read one hot key are two to four times slower.
type Stripe<K, V> = Lock<FlatTable<Stored<K, V>>>;

pub(super) struct Store<K: Key, V> {
    hasher: DefaultHashBuilder,
    stripes: Box<[CachePadded<Stripe<K, V>>]>,
}

struct Stored<K: Key, V> {
    entry: Entry<K, V>,
    /// The address of the entry's lease. With it, a lookup's cache misses on the entry and on the lease overlap.
    lease_address: usize,
}

impl<K: Key, V> From<Entry<K, V>> for Stored<K, V> {
    fn from(entry: Entry<K, V>) -> Self {
        Self { lease_address: entry.lease().address(), entry }
    }
}

impl<K: Key, V> Store<K, V> {
    /// A key type without data, as in an election, has only one key.
    const STRIPES: usize = if size_of::<K>() == 0 { 1 } else { 1 << STRIPE_BITS };

    pub(super) fn new() -> Self {
        let new_stripe = |_| CachePadded::new(Lock::new(FlatTable::default()));
        let stripes = boxed_slice(Self::STRIPES, &new_stripe);
        Self { hasher: DefaultHashBuilder::default(), stripes }
    }

    #[inline]
    pub(super) fn hash<Q: Hash + ?Sized>(&self, key: &Q) -> u64 {
        mix(self.hasher.hash_one(key))
    }

    #[inline]
    fn stripe(&self, hash: u64) -> &Stripe<K, V> {
        &self.stripes[(hash >> (u64::BITS - STRIPE_BITS)) as usize % Self::STRIPES]
    }

    /// Returns the entry of a key, whether or not its lease is valid.
    #[inline]
    pub(super) fn get<Q>(&self, key: &Q) -> Option<Entry<K, V>>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        let hash = self.hash(key);
        let entry = {
            let stripe = self.stripe(hash).lock();
            let stored = stripe.any_with_hash(hash)?;
            Watch::<K>::prefetch(stored.lease_address);
            stored.entry.clone()
        };
        if entry.key().borrow() == key { Some(entry) } else { self.get_colliding(hash, key) }
    }

    /// Returns the entry of a key that shares its hash with another.
    #[cold]
    fn get_colliding<Q>(&self, hash: u64, key: &Q) -> Option<Entry<K, V>>
    where
        K: Borrow<Q>,
        Q: Eq + ?Sized,
    {
        let mut entries = Vec::new();
        self.append_with_hash(hash, &mut entries);
        Some(entries.into_iter().find(|(_, entry)| entry.key().borrow() == key)?.1)
    }

    /// Appends the entries that have a hash at one moment to a list.
    pub(super) fn append_with_hash(&self, hash: u64, entries: &mut Vec<(EntryId, Entry<K, V>)>) {
        let stripe = self.stripe(hash).lock();
        stripe.each_with_hash(hash, |id, stored| entries.push((id, stored.entry.clone())));
    }

    pub(super) fn entry(&self, id: EntryId) -> Option<Entry<K, V>> {
        Some(self.stripe(id.hash).lock().get(id)?.entry.clone())
    }

    pub(super) fn contains(&self, id: EntryId) -> bool {
        self.stripe(id.hash).lock().get(id).is_some()
    }

    /// Appends all entries to a list. They are a snapshot if the caller holds the directory's lock.
    pub(super) fn copy_to(&self, entries: &mut Vec<Entry<K, V>>) {
        for stripe in &self.stripes {
            for stored in stripe.lock().values() {
                entries.push(stored.entry.clone());
            }
        }
    }

    pub(super) fn insert(&self, id: EntryId, entry: Entry<K, V>) {
        let stored = Stored::from(entry);
        self.stripe(id.hash).lock().insert(id, stored);
    }

    /// Replaces the present entry `former` in one step, so that no lookup finds neither. Returns that entry.
    pub(super) fn replace(&self, former: EntryId, id: EntryId, entry: Entry<K, V>) -> Entry<K, V> {
        let stored = Stored::from(entry);
        self.stripe(id.hash).lock().replace(former, id, stored).entry
    }

    pub(super) fn remove(&self, id: EntryId) -> Option<Entry<K, V>> {
        Some(self.stripe(id.hash).lock().remove(id)?.entry)
    }

    pub(super) fn shrink_to_fit(&self) {
        for stripe in &self.stripes {
            stripe.lock().shrink_to_fit();
        }
    }
}
