//! The keys that have permits, readers or a writer, and the rule for admitting one more.

use core::ops::{Deref, Index, IndexMut};
use std::collections::BTreeMap;

use crate::collections::key_index::KeyIndex;
use crate::leases::common::role::Role;
use crate::leases::state::grant::Place;
use crate::sync::std_arc::Arc;
use crate::table::store::hash::Hash;

/// Ends a list of grants.
pub(super) const NONE: usize = usize::MAX;

/// Where to look for a key's semaphore, or for its read-write lock.
#[derive(Clone, Copy)]
pub(super) struct Address {
    pub(super) hash: Hash,
    pub(super) is_permit: bool,
}

impl Address {
    /// Returns the address of a request that waits.
    pub(super) fn of(place: Place, role: Role) -> Self {
        Self { hash: Hash::from_bits(place.queue), is_permit: matches!(role, Role::Permit(_)) }
    }

    #[inline(always)]
    pub(super) fn shard(self) -> u16 {
        (self.hash.bits() >> 48) as u16
    }

    /// Returns the hash for the shard's index, whose top bit keeps a key's two pools apart.
    #[inline(always)]
    pub(super) fn index_hash(self) -> u64 {
        self.hash.bits() & u64::MAX >> 1 | u64::from(self.is_permit) << 63
    }
}

/// A key that can be cloned without running user code.
#[derive(Clone)]
pub(super) enum PoolKey<K> {
    /// A string or an integer.
    Standard(K),
    Custom(Arc<K>),
}

impl<K> Deref for PoolKey<K> {
    type Target = K;

    #[inline(always)]
    fn deref(&self) -> &K {
        match self {
            Self::Standard(key) => key,
            Self::Custom(key) => key,
        }
    }
}

/// One key's semaphore or read-write lock. It exists while it has a holder, and [may stay](Pools::retire) after that.
pub(super) struct Pool<K> {
    pub(super) key: PoolKey<K>,
    pub(super) is_permit: bool,
    /// The head of the list of its grants.
    pub(super) newest_grant: usize,
    /// This slot and all higher ones are free.
    unused: u32,
    pub(super) has_writer: bool,
    /// At most so many of its grants are to be told of the next request that queues. The maximum stands for any number.
    pub(super) listeners: u16,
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
    /// Returns a slot for one more holder if there is room. Ignores the queue. The caller adds the grant.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn admit(&mut self, role: Role) -> Option<u16> {
        Some(match role {
            Role::Permit(last) => self.take_slot(last)?,
            Role::Shared(_) if !self.has_writer => 0,
            Role::Exclusive if !self.is_held() => {
                self.has_writer = true;
                0
            }
            _ => return None,
        })
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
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

    /// Frees the slot of a holder.
    #[inline(always)]
    pub(super) fn vacate(&mut self, slot: u16) {
        self.has_writer = false;
        if self.unused == u32::from(slot) + 1 {
            self.unused -= 1;
        } else if self.unused > 0 {
            self.crowd.get_or_insert_default().free.push(slot);
        }
    }

    pub(super) fn is_held(&self) -> bool {
        self.newest_grant != NONE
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

/// The position of [`Pools::inline`].
const INLINE: usize = usize::MAX;

/// The pools of a shard, by position.
#[repr(C)]
pub(super) struct Pools<K> {
    /// Most shards have one pool at a time. With a standard key it is stored here, so that its requests write no hash chain.
    inline: Option<Pool<K>>,
    /// The other pools. Each has a holder, unless it is pinned.
    pub(super) index: KeyIndex<Pool<K>>,
    /// The hashes whose pools stay while they are idle, once for each search that needs that.
    pub(super) pinned: Vec<u64>,
}

impl<K> Pools<K> {
    pub(super) fn new() -> Self {
        Self { inline: None, index: KeyIndex::new(), pinned: Vec::new() }
    }

    /// Drops the idle pool of a shard that has no grants.
    pub(super) fn clear_inline(&mut self) {
        self.inline = None;
    }

    /// Returns all pools and their positions.
    pub(super) fn iter(&self) -> impl Iterator<Item = (usize, &Pool<K>)> {
        self.inline.iter().map(|pool| (INLINE, pool)).chain(self.index.iter())
    }

    /// Returns the position of the pool for a key whose `Eq` may run under the lock.
    #[inline(always)]
    pub(super) fn find_standard(&self, at: Address, key: &K) -> Option<usize>
    where
        K: Eq,
    {
        if self.inline.as_ref().is_some_and(|it| it.is_permit == at.is_permit && *it.key == *key) {
            return Some(INLINE);
        }
        // An empty index is not searched, as that would fetch its buckets.
        (self.index.len() > 0).then_some(())?;
        self.index.position_of(at.index_hash(), |pool| *pool.key == *key)
    }

    /// Adds a pool for a key that has none, and returns its position.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn insert(&mut self, at: Address, key: PoolKey<K>) -> usize {
        let is_permit = at.is_permit;
        let pool = Pool {
            key,
            is_permit,
            newest_grant: NONE,
            unused: 0,
            has_writer: false,
            listeners: 0,
            crowd: None,
        };
        // A user's key may own resources, so it is neither kept while idle nor dropped here.
        if matches!(pool.key, PoolKey::Custom(_)) || self.inline.as_ref().is_some_and(Pool::is_held)
        {
            return self.index.insert(at.index_hash(), pool);
        }
        self.inline = Some(pool);
        INLINE
    }

    /// Removes a pool that has lost its last holder, and returns its key. The inline pool stays until it is replaced, so
    /// that a recurring key is not cloned again.
    #[inline(always)]
    pub(super) fn retire(&mut self, index: usize) -> Option<PoolKey<K>> {
        // A crowd would hand out its slots in another order than a new pool.
        let stays = index == INLINE && self[index].crowd.is_none();
        if stays { None } else { self.remove_unless_pinned(index) }
    }

    /// Removes an idle pool and returns its key, unless its hash is pinned.
    pub(super) fn remove_unless_pinned(&mut self, index: usize) -> Option<PoolKey<K>> {
        if index == INLINE {
            return self.inline.take().map(|pool| pool.key);
        }
        (!self.pinned.contains(&self.index.id(index).hash)).then(|| self.index.remove(index).key)
    }

    /// Ends one pin of a hash. Adds the keys of the pools that only this one has kept.
    pub(super) fn unpin(&mut self, hash: u64, keys: &mut Vec<PoolKey<K>>) {
        let pin = self.pinned.iter().position(|it| *it == hash).expect("it was pinned");
        self.pinned.swap_remove(pin);
        for pool in Vec::from_iter(self.index.with_hash(hash)) {
            if !self.index[pool].is_held() {
                keys.extend(self.remove_unless_pinned(pool));
            }
        }
    }
}

impl<K> Index<usize> for Pools<K> {
    type Output = Pool<K>;

    #[inline(always)]
    fn index(&self, at: usize) -> &Pool<K> {
        match &self.inline {
            Some(pool) if at == INLINE => pool,
            _ => &self.index[at],
        }
    }
}

impl<K> IndexMut<usize> for Pools<K> {
    #[inline(always)]
    fn index_mut(&mut self, at: usize) -> &mut Pool<K> {
        match &mut self.inline {
            Some(pool) if at == INLINE => pool,
            _ => &mut self.index[at],
        }
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn only_the_inline_pool_is_kept_while_it_is_idle() {
        let at = |key| Address { hash: Hash::from_bits(key), is_permit: true };
        let hold = |pools: &mut Pools<u64>, key: PoolKey<u64>| {
            let pool = pools.insert(at(*key), key);
            pools[pool].newest_grant = 0;
            pool
        };
        let mut pools = Pools::new();
        let keys = [PoolKey::Custom(Arc::new(1)), PoolKey::Standard(2), PoolKey::Standard(3)];
        let held = keys.map(|key| hold(&mut pools, key));
        assert_eq!(
            [2, 3].map(|key| pools.find_standard(at(key), &key)),
            [Some(INLINE), Some(held[2])]
        );
        assert_eq!(pools.iter().count(), 3);
        let retire = |pool: usize| {
            pools[pool].newest_grant = NONE;
            pools.retire(pool).map(|key| *key)
        };
        assert_eq!(held.map(retire), [Some(1), None, Some(3)]);
        assert_eq!(pools.find_standard(at(2), &2), Some(INLINE));
        assert_eq!(pools.find_standard(Address { is_permit: false, ..at(2) }, &2), None);
        assert_eq!(hold(&mut pools, PoolKey::Standard(4)), INLINE);
        assert_eq!(pools.find_standard(at(2), &2), None);
    }
}
