//! The strongest peer that expires promptly: 128 locked maps, each with a heap of deadlines.
//!
//! A renewal only stores a deadline. A sweep pops what is due, and queues an entry again if it was renewed.

use std::cmp::{Ordering, Reverse};
use std::collections::binary_heap::PeekMut;
use std::collections::hash_map::Entry::Occupied;
use std::collections::{BinaryHeap, HashMap};
use std::hint::black_box;
use std::time::Duration;

use foldhash::fast::RandomState;
use leasehold::Key;
use leasehold::clock::{Clock, QuantaClock};

use crate::shards::Shards;

pub struct Entry<V> {
    pub token: u64,
    pub deadline: u64,
    pub value: V,
}

/// An item of a heap, ordered by its deadline alone.
struct Due<K> {
    deadline: Reverse<u64>,
    key: K,
    token: u64,
}

impl<K> Ord for Due<K> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.deadline.cmp(&other.deadline)
    }
}

impl<K> PartialOrd for Due<K> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<K> PartialEq for Due<K> {
    fn eq(&self, other: &Self) -> bool {
        self.deadline == other.deadline
    }
}

impl<K> Eq for Due<K> {}

struct Shard<K, V> {
    entries: HashMap<K, Entry<V>, RandomState>,
    heap: BinaryHeap<Due<K>>,
    tokens: u64,
}

pub struct Heaps<K, V, C = QuantaClock> {
    shards: Shards<Shard<K, V>>,
    clock: C,
    ttl_ticks: u64,
}

impl<K: Key, V> Heaps<K, V> {
    /// `ttl` is that of a renewal.
    pub fn new(ttl: Duration) -> Self {
        Self::with_clock(ttl, QuantaClock::new())
    }
}

impl<K: Key, V, C: Clock> Heaps<K, V, C> {
    pub fn with_clock(ttl: Duration, clock: C) -> Self {
        let shard = || Shard { entries: HashMap::default(), heap: BinaryHeap::new(), tokens: 0 };
        let ttl_ticks = clock.rate().ticks_floor(ttl);
        Self { shards: Shards::new(shard), clock, ttl_ticks }
    }

    /// Inserts a new key, and returns its token.
    #[inline(always)]
    pub fn insert(&self, key: K, value: V, ttl: Duration) -> u64 {
        let deadline = self.clock.now() + self.clock.rate().ticks_floor(ttl);
        let Shard { entries, heap, tokens } = &mut *self.shards.lock(&key);
        // Closed sessions leave the heap in batches.
        if heap.len() > 2 * entries.len() + 16 {
            heap.retain(|due| entries.get(&due.key).is_some_and(|entry| entry.token == due.token));
        }
        *tokens += 1;
        heap.push(Due { deadline: Reverse(deadline), key: key.clone(), token: *tokens });
        entries.insert(key, Entry { token: *tokens, deadline, value });
        *tokens
    }

    #[inline(always)]
    pub fn remove(&self, key: &K, token: u64) -> Option<V> {
        let now = self.clock.now();
        let entries = &mut self.shards.lock(key).entries;
        entries.get(key).filter(|entry| entry.token == token && now < entry.deadline)?;
        entries.remove(key).map(|entry| entry.value)
    }

    /// Passes a live entry to `act`, with the deadline that a renewal would give it.
    #[inline(always)]
    pub fn with<R>(&self, key: &K, act: impl FnOnce(&mut Entry<V>, u64) -> R) -> Option<R> {
        let now = self.clock.now();
        let mut shard = self.shards.lock(key);
        let entry = shard.entries.get_mut(key).filter(|entry| now < entry.deadline)?;
        Some(act(entry, now + self.ttl_ticks))
    }

    /// Renews an entry, and asserts that its deadline moves. Returns `false` if it has expired.
    #[inline(always)]
    pub fn move_deadline(&self, key: &K, token: u64) -> bool {
        let renewed = self.with(key, |entry, deadline| {
            assert!(entry.token == token && entry.deadline < deadline);
            entry.deadline = deadline;
        });
        renewed.is_some()
    }

    /// Removes the expired entries, and returns their number.
    pub fn sweep(&self) -> usize {
        let now = self.clock.now();
        let mut expired = 0;
        let mut values = Vec::new();
        for mut locked in self.shards.lock_each() {
            let Shard { entries, heap, .. } = &mut *locked;
            while let Some(mut due) = heap.peek_mut().filter(|due| due.deadline.0 <= now) {
                match entries.entry(due.key.clone()) {
                    Occupied(entry) if entry.get().token == due.token => {
                        let deadline = entry.get().deadline;
                        if now < deadline {
                            // It was renewed. Sifting it down is cheaper than a pop and a push.
                            due.deadline = Reverse(deadline);
                            continue;
                        }
                        values.push(entry.remove().value);
                    }
                    // It was closed.
                    _ => {}
                }
                PeekMut::pop(due);
            }
            // Destructors run outside the lock.
            drop(locked);
            expired += values.len();
            black_box(&mut values).clear();
        }
        expired
    }
}
