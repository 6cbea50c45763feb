//! The keys that have permits, readers or a writer, and the rule for admitting one more.

use std::collections::BTreeMap;

use slab::Slab;

use crate::holder::role::Role;

/// Ends a chain.
const NONE: usize = usize::MAX;

/// One key's semaphore or read-write lock. It exists while it has a holder.
pub(super) struct Pool<K> {
    pub(super) key: K,
    hash: u64,
    /// The next pool in the same bucket.
    next: usize,
    holders: u32,
    /// This slot and all higher ones are free.
    unused: u32,
    has_writer: bool,
    crowd: Option<Box<Crowd>>,
}

/// What a pool needs only if several requests meet.
#[derive(Default)]
struct Crowd {
    /// The free slots below `unused`.
    free: Vec<u16>,
    /// The shard's waiters for this pool, by arrival.
    queue: BTreeMap<u64, usize>,
}

impl<K> Pool<K> {
    /// Adds a holder if there is room, and returns its slot. Ignores the queue.
    #[inline(always)]
    pub(super) fn admit(&mut self, role: Role) -> Option<u16> {
        let slot = match role {
            Role::Permit(last) => self.take_slot(last)?,
            Role::Shared(_) if !self.has_writer => 0,
            Role::Exclusive if self.holders == 0 => {
                self.has_writer = true;
                0
            }
            _ => return None,
        };
        self.holders += 1;
        Some(slot)
    }

    #[inline(always)]
    fn take_slot(&mut self, last: u16) -> Option<u16> {
        if let Some(crowd) = &mut self.crowd {
            // The first candidate fits, unless callers disagree on the limit.
            if let Some(index) = crowd.free.iter().rposition(|slot| *slot <= last) {
                return Some(crowd.free.swap_remove(index));
            }
        }
        let slot = u16::try_from(self.unused).ok().filter(|slot| *slot <= last)?;
        self.unused += 1;
        Some(slot)
    }

    /// Removes a holder.
    #[inline(always)]
    pub(super) fn vacate(&mut self, slot: u16) {
        self.holders -= 1;
        self.has_writer = false;
        if self.unused == u32::from(slot) + 1 {
            self.unused -= 1;
        } else if self.unused > 0 {
            self.crowd.get_or_insert_default().free.push(slot);
        }
    }

    pub(super) fn is_held(&self) -> bool {
        self.holders > 0
    }

    #[inline(always)]
    pub(super) fn has_waiters(&self) -> bool {
        self.crowd.as_ref().is_some_and(|crowd| !crowd.queue.is_empty())
    }

    pub(super) fn waiter_count(&self) -> usize {
        self.crowd.as_ref().map_or(0, |crowd| crowd.queue.len())
    }

    pub(super) fn waiters(&self) -> impl Iterator<Item = usize> {
        self.crowd.iter().flat_map(|crowd| crowd.queue.values().copied())
    }

    pub(super) fn queue(&mut self) -> &mut BTreeMap<u64, usize> {
        &mut self.crowd.get_or_insert_default().queue
    }
}

/// A chained hash table with stable indices. Unlike a `HashMap`, it removes and grows without calling the key's methods.
pub(super) struct Pools<K> {
    pub(super) slab: Slab<Pool<K>>,
    /// The heads of the chains. The length is a power of two.
    buckets: Vec<usize>,
}

impl<K: Eq + Clone> Pools<K> {
    pub(super) fn new() -> Self {
        Self { slab: Slab::new(), buckets: vec![NONE; 8] }
    }

    #[inline(always)]
    fn bucket(&self, hash: u64) -> usize {
        hash as usize & (self.buckets.len() - 1)
    }

    /// Returns the index of a key's pool, which may be new. If a method of the key panics, nothing has changed.
    #[inline(always)]
    pub(super) fn find_or_insert(&mut self, hash: u64, key: &K) -> usize {
        let bucket = self.bucket(hash);
        let next = self.buckets[bucket];
        let mut index = next;
        while let Some(pool) = self.slab.get(index) {
            if pool.hash == hash && pool.key == *key {
                return index;
            }
            index = pool.next;
        }
        let key = key.clone();
        let pool = Pool { key, hash, next, holders: 0, unused: 0, has_writer: false, crowd: None };
        let index = self.slab.insert(pool);
        self.buckets[bucket] = index;
        if self.slab.len() > self.buckets.len() {
            self.grow();
        }
        index
    }

    #[cold]
    fn grow(&mut self) {
        self.buckets = vec![NONE; 2 * self.buckets.len()];
        let mask = self.buckets.len() - 1;
        for (index, pool) in &mut self.slab {
            pool.next = core::mem::replace(&mut self.buckets[pool.hash as usize & mask], index);
        }
    }

    /// Removes a pool, and returns its key.
    #[inline(always)]
    pub(super) fn remove(&mut self, index: usize) -> K {
        let pool = self.slab.remove(index);
        let bucket = self.bucket(pool.hash);
        let mut link = &mut self.buckets[bucket];
        while *link != index {
            let next = *link;
            link = &mut self.slab[next].next;
        }
        *link = pool.next;
        pool.key
    }
}
