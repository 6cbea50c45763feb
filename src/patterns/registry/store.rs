//! The entries of a registry, in stripes with a lock each, so that lookups scale.
//!
//! A lookup locks only the stripe of its key. The [directory](super::directory) changes a stripe only while it holds its own
//! lock, so lookups see the changes in the order in which watchers receive them.
//!
//! This is not a [`Striped`](crate::values::striped::Striped), which has 64 stripes for every key type. An election needs only one stripe.
//!
//! Keys and values are the user's code. So entries are only cloned under a stripe's lock, and compared or dropped after it.

use core::borrow::Borrow;
use core::hash::{BuildHasher, Hash};
use core::mem;
use core::ops::Deref;

use crossbeam_utils::CachePadded;

use super::entry::Entry;
use crate::collections::key_index::EntryId;
use crate::collections::split_table::SplitTable;
use crate::key::Key;
use crate::key::hasher::DefaultHashBuilder;
use crate::leases::Watch;
use crate::mem::boxed::boxed_slice;
use crate::sync::once_box::OnceBox;
use crate::sync::std_arc::Arc;
use crate::sync::swap::{ArcSwapOption, Guard};
use crate::sync::{IS_MODEL, Lock};
use crate::values::striped::mix;

const STRIPE_BITS: u32 = if IS_MODEL { 1 } else { 6 };

/// Not a read-write lock: with that, threads that read one hot key are two to four times slower.
type Stripe<K, V> = Lock<SplitTable<Stored<K, V>>>;

pub(super) struct Store<K: Key, V> {
    hasher: DefaultHashBuilder,
    stripes: Box<[CachePadded<Stripe<K, V>>]>,
    /// An election's entry once more, for lookups that share no lock and no reference count. The first of them sets the box.
    only: OnceBox<ArcSwapOption<Entry<K, V>>>,
}

struct Stored<K: Key, V> {
    serial: u64,
    entry: Entry<K, V>,
    /// The address of the entry's lease. With it, a lookup's cache misses on the entry and on the lease overlap.
    lease_address: usize,
}

impl<K: Key, V> Stored<K, V> {
    fn new(id: EntryId, entry: Entry<K, V>) -> Self {
        Self { serial: id.serial, lease_address: entry.lease().address(), entry }
    }
}

/// Returns a test for the entry with an id.
fn has_id<K: Key, V>(id: EntryId) -> impl Fn(&Stored<K, V>) -> bool {
    move |stored| stored.serial == id.serial
}

impl<K: Key, V> Store<K, V> {
    /// A key type without data, as in an election, has only one key.
    const STRIPES: usize = if size_of::<K>() == 0 { 1 } else { 1 << STRIPE_BITS };

    pub(super) fn new() -> Self {
        let new_stripe = |_| CachePadded::new(Lock::new(SplitTable::default()));
        let stripes = boxed_slice(Self::STRIPES, &new_stripe);
        Self { hasher: DefaultHashBuilder::default(), stripes, only: OnceBox::default() }
    }

    #[inline]
    pub(super) fn hash<Q: Hash + ?Sized>(&self, key: &Q) -> u64 {
        self.hasher.hash_one(key)
    }

    #[inline]
    fn stripe(&self, hash: u64) -> &Stripe<K, V> {
        let number = (mix(hash) >> (u64::BITS - STRIPE_BITS)) as usize % Self::STRIPES;
        // SAFETY: `new` has made that many stripes.
        unsafe { self.stripes.get_unchecked(number) }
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
            let stored = stripe.find(hash, |_| true)?;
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
    #[inline]
    pub(super) fn append_with_hash(&self, hash: u64, entries: &mut Vec<(EntryId, Entry<K, V>)>) {
        self.stripe(hash).lock().find(hash, |stored| {
            entries.push((EntryId { hash, serial: stored.serial }, stored.entry.clone()));
            false
        });
    }

    pub(super) fn entry(&self, id: EntryId) -> Option<Entry<K, V>> {
        Some(self.stripe(id.hash).lock().find(id.hash, has_id(id))?.entry.clone())
    }

    pub(super) fn contains(&self, id: EntryId) -> bool {
        self.stripe(id.hash).lock().find(id.hash, has_id(id)).is_some()
    }

    /// Appends all entries to a list. They are a snapshot if the caller holds the directory's lock.
    pub(super) fn copy_to(&self, entries: &mut Vec<Entry<K, V>>) {
        for stripe in &self.stripes {
            for stored in stripe.lock().values() {
                entries.push(stored.entry.clone());
            }
        }
    }

    #[inline]
    pub(super) fn insert(&self, id: EntryId, entry: Entry<K, V>) {
        let mut stripe = self.stripe(id.hash).lock();
        self.set_only(Some(&entry));
        stripe.insert(id.hash, Stored::new(id, entry));
    }

    /// Replaces the present entry `former` in one step, so that no lookup finds neither. Returns that entry.
    pub(super) fn replace(&self, former: EntryId, id: EntryId, entry: Entry<K, V>) -> Entry<K, V> {
        debug_assert_eq!(former.hash, id.hash);
        let mut stripe = self.stripe(id.hash).lock();
        let (_, stored) =
            stripe.find_mut(id.hash, has_id(former)).expect("the caller has found it");
        self.set_only(Some(&entry));
        mem::replace(stored, Stored::new(id, entry)).entry
    }

    pub(super) fn remove(&self, id: EntryId) -> Option<Entry<K, V>> {
        self.remove_if(id, |_| true)
    }

    /// Removes an entry if `is_due` accepts it. That runs under the stripe's lock.
    #[inline]
    pub(super) fn remove_if(
        &self,
        id: EntryId,
        is_due: impl Fn(&Entry<K, V>) -> bool,
    ) -> Option<Entry<K, V>> {
        let is_it = |stored: &Stored<K, V>| stored.serial == id.serial && is_due(&stored.entry);
        let mut stripe = self.stripe(id.hash).lock();
        let removed = stripe.take(id.hash, is_it)?;
        self.set_only(None);
        Some(removed.entry)
    }

    /// Repeats a change in `only`. The caller has locked the stripe, so all lookups see the change at the same moment. It still
    /// has the former entry, so this drops no value.
    #[inline]
    fn set_only(&self, entry: Option<&Entry<K, V>>) {
        if Self::STRIPES == 1
            && let Some(only) = self.only.get()
        {
            only.store(entry.cloned().map(Arc::new));
        }
    }

    pub(super) fn shrink_to_fit(&self) {
        for stripe in &self.stripes {
            stripe.lock().shrink_to_fit();
        }
    }
}

impl<V> Store<(), V> {
    /// Returns the only entry, whether or not its lease is valid.
    #[inline]
    pub(super) fn only_entry(&self) -> Option<OnlyEntry<V>> {
        let guard = self.only.get().unwrap_or_else(|| self.create_only()).load();
        guard.is_some().then_some(OnlyEntry(guard))
    }

    /// Sets `only` under the stripe's lock, so that it misses no change.
    #[cold]
    fn create_only(&self) -> &ArcSwapOption<Entry<(), V>> {
        let stripe = self.stripes[0].lock();
        let entry = || stripe.values().next().map(|stored| Arc::new(stored.entry.clone()));
        self.only.get_or_init(|| ArcSwapOption::new(entry()))
    }
}

/// A reference to the entry of a registry with one key.
pub(in crate::patterns) struct OnlyEntry<V>(Guard<Option<Arc<Entry<(), V>>>>);

impl<V> Deref for OnlyEntry<V> {
    type Target = Entry<(), V>;

    #[inline]
    fn deref(&self) -> &Entry<(), V> {
        self.0.as_deref().expect("`only_entry` has checked it")
    }
}
