//! The values of a [`LockedMap`](super::LockedMap).
//!
//! Only the owner of a key's lock inserts, borrows or removes its entry. So nobody waits for an entry, and the absence of
//! one needs no second check. A stripe's mutex only protects its tables: no code of a key or value runs under it.

use core::hash::{BuildHasher, BuildHasherDefault, Hasher};
use core::marker::PhantomData;
use core::ops::{Deref, DerefMut};
use std::collections::hash_map::{Entry as Slot, HashMap};

use crate::collections::key_index::{Indexed, KeyIndex, Scan, Search};
use crate::collections::shrink::Shrink;
use crate::key::hasher::DefaultHashBuilder;
use crate::key::{Key, is_standard};
use crate::mem::prefetch::prefetch_for_write;
use crate::sync::atomic::{AtomicBool, Ordering};
use crate::sync::std_arc::{Arc, Weak};
use crate::sync::{Lock, UnsafeCell};

const STRIPES: usize = if cfg!(any(leasehold_loom, leasehold_shuttle)) { 1 } else { 128 };
/// The capacity that a table keeps when it empties. Each stripe has one, so it is small.
const KEPT: usize = 64;

/// One cache line.
#[repr(align(64))]
struct Stripe<K, V>(Lock<Entries<K, V>>);

/// No entry moves between the two tables, so a lookup may unlock in between.
struct Entries<K, V> {
    /// At most one entry per hash. A lookup here takes two dependent loads fewer than in a `KeyIndex`.
    first: HashMap<u64, Arc<Entry<K, V>>, BuildHasherDefault<Unchanged>>,
    /// The entries whose hash was taken when they were inserted.
    collided: Box<KeyIndex<Arc<Entry<K, V>>>>,
}

/// The hasher of a map whose keys are hashes.
#[derive(Default)]
struct Unchanged(u64);

impl Hasher for Unchanged {
    fn write(&mut self, _: &[u8]) {
        unreachable!("the keys are `u64`s");
    }

    #[inline]
    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }
}

pub(super) struct Values<K, V> {
    hasher: DefaultHashBuilder,
    /// Each has its own reference count, which every insertion and removal writes.
    stripes: Box<[Arc<Stripe<K, V>>; STRIPES]>,
}

struct Entry<K, V> {
    key: K,
    hash: u64,
    stripe: Weak<Stripe<K, V>>,
    /// Set while a [`Loan`] exists, if the key's `Hash` and `Eq` are the user's. The key's lock trusts those, so soundness
    /// cannot rest on it.
    is_lent: AtomicBool,
    value: UnsafeCell<Option<V>>,
}

// SAFETY: as for a mutex: only the one `Loan` reaches the value.
unsafe impl<K: Send + Sync, V: Send> Sync for Entry<K, V> {}

impl<K, V> Indexed for Entries<K, V> {
    type Value = Arc<Entry<K, V>>;
    type Candidate = Self::Value;

    fn index(&self) -> &KeyIndex<Self::Value> {
        &self.collided
    }

    fn candidate(entry: &Self::Value) -> Self::Value {
        entry.clone()
    }
}

impl<K, V> Values<K, V> {
    pub(super) fn new() -> Self {
        let entries = || Entries { first: HashMap::default(), collided: Box::new(KeyIndex::new()) };
        let stripes = Box::new(core::array::from_fn(|_| Arc::new(Stripe(Lock::new(entries())))));
        Self { hasher: DefaultHashBuilder::default(), stripes }
    }

    #[inline(always)]
    fn stripe(&self, hash: u64) -> &Arc<Stripe<K, V>> {
        &self.stripes[(hash >> 32) as usize % self.stripes.len()]
    }

    pub(super) fn len(&self) -> usize {
        let stripes = self.stripes.iter().map(|stripe| stripe.0.lock());
        stripes.map(|entries| entries.first.len() + entries.collided.len()).sum()
    }

    /// Shrinks the tables that are mostly unused. Each keeps room to double, so that no later insertion pays for this call.
    pub(super) fn shrink_to_fit(&self) {
        for stripe in self.stripes.iter() {
            // A stripe that is in use is left to the next call.
            let Some(mut entries) = stripe.0.try_lock() else { continue };
            let room = (2 * entries.first.len()).max(KEPT / 2);
            entries.first.shrink_to(room);
        }
    }

    /// Returns about how much memory the tables and entries use.
    pub(super) fn bytes(&self) -> usize {
        // An `Arc` has two counts, and a typical allocator adds a word and rounds up to two.
        let word = size_of::<usize>();
        let entry = (size_of::<Entry<K, V>>() + 3 * word).next_multiple_of(2 * word);
        // A bucket has a control byte, and an eighth of the buckets stay empty.
        let bucket = size_of::<(u64, Arc<Entry<K, V>>)>() + 1;
        let mut bytes = 0;
        for stripe in self.stripes.iter() {
            let Entries { first, collided } = &*stripe.0.lock();
            bytes += size_of::<Stripe<K, V>>() + size_of_val(&**collided);
            // Removals lower the capacity and free nothing. Rounding up to a table's size makes up for most of that.
            bytes += (first.capacity() * 8 / 7).next_power_of_two() * bucket;
            bytes += (first.len() + collided.len()) * entry;
        }
        bytes
    }
}

impl<K: Key, V> Values<K, V> {
    /// Returns the hash of a key, and prefetches its stripe, so that this cache miss overlaps that of the key's lock.
    #[inline(always)]
    pub(super) fn prepare(&self, key: &K) -> u64 {
        let hash = self.hasher.hash_one(key);
        prefetch_for_write(Arc::as_ptr(self.stripe(hash)));
        hash
    }

    /// Borrows the value of a key, which the caller has locked. Inserts an empty entry if there is none.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn lend(&self, key: &K, hash: u64) -> Loan<K, V> {
        let stripe = self.stripe(hash);
        let first = stripe.0.lock().first.get(&hash).cloned();
        let first = first.filter(|entry| entry.key == *key);
        let entry = first.unwrap_or_else(|| Self::find_or_insert(stripe, key, hash));
        // The lock of a standard key already excludes other loans, and orders this one after them.
        if !is_standard::<K>() {
            // Acquire: pairs with the Release in the drop of the previous loan. Relaxed on failure: nothing is read.
            let lent =
                entry.is_lent.compare_exchange(false, true, Ordering::Acquire, Ordering::Relaxed);
            assert!(lent.is_ok(), "a key is locked twice: its `Hash` or `Eq` is inconsistent");
        }
        Loan(entry, PhantomData)
    }

    #[inline(never)]
    fn find_or_insert(stripe: &Arc<Stripe<K, V>>, key: &K, hash: u64) -> Arc<Entry<K, V>> {
        let (is_lent, value) = (AtomicBool::new(false), UnsafeCell::new(None));
        let new = Entry { key: key.clone(), hash, stripe: Arc::downgrade(stripe), is_lent, value };
        let new = Arc::new(new);
        let mut entries =
            match Search::new(hash).scan(|| stripe.0.lock(), drop, |it| it.key == *key) {
                Scan::Match(entry) => return entry,
                Scan::End(entries) => entries,
            };
        match entries.first.entry(hash) {
            Slot::Vacant(slot) => _ = slot.insert(new.clone()),
            Slot::Occupied(_) => _ = entries.collided.insert(hash, new.clone()),
        }
        new
    }

    pub(super) fn keys(&self) -> Vec<K> {
        let (mut keys, mut listed) = (Vec::new(), Vec::new());
        for stripe in self.stripes.iter() {
            let entries = stripe.0.lock();
            listed.extend(entries.first.values().cloned());
            listed.extend(entries.collided.iter().map(|(_, entry)| entry.clone()));
            drop(entries);
            keys.extend(listed.drain(..).map(|entry| entry.key.clone()));
        }
        keys
    }
}

/// Exclusive access to the value of an entry. Dropping it removes the entry if that is empty.
///
/// The marker makes it `Sync` only if the value is.
pub(super) struct Loan<K, V>(Arc<Entry<K, V>>, PhantomData<Box<V>>);

impl<K, V> Loan<K, V> {
    /// Removes the entry, unless the map was dropped. The loan keeps it alive, so no key is dropped under the mutex.
    #[inline(never)]
    fn remove(&self) {
        let Some(stripe) = self.0.stripe.upgrade() else { return };
        let Entries { first, collided } = &mut *stripe.0.lock();
        let (hash, is_this) = (self.0.hash, |entry: &Arc<_>| Arc::ptr_eq(entry, &self.0));
        match first.remove(&hash) {
            Some(entry) if is_this(&entry) => first.shrink_beyond(KEPT),
            other => {
                // That is another key with the same hash, so put it back.
                if let Some(other) = other {
                    first.insert(hash, other);
                }
                drop(collided.take(hash, is_this));
            }
        }
    }
}

impl<K, V> Deref for Loan<K, V> {
    type Target = Option<V>;

    #[inline]
    fn deref(&self) -> &Option<V> {
        // SAFETY: this is the entry's only loan.
        self.0.value.with(|value| unsafe { &*value })
    }
}

impl<K, V> DerefMut for Loan<K, V> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Option<V> {
        // SAFETY: this is the entry's only loan, and it is borrowed mutably.
        self.0.value.with_mut(|value| unsafe { &mut *value })
    }
}

impl<K, V> Drop for Loan<K, V> {
    #[inline]
    fn drop(&mut self) {
        if self.is_none() {
            self.remove();
        }
        // Release: publishes the value to the next loan.
        self.0.is_lent.store(false, Ordering::Release);
    }
}
