//! Stores of leases on keys that come and go: ours, and the fastest maps that remove a released key.
//!
//! The maps have our hasher and clock. They check tokens and deadlines, but have no queues and never expire an entry.

use std::collections::HashMap;
use std::thread::available_parallelism;

use dashmap::DashMap;
use foldhash::fast::RandomState;
use leasehold::clock::{Clock, QuantaClock};
use leasehold::table::{HolderId, LeaseGuard, LeaseTable};
use leasehold::{Holder, Key, Lease, Leases};

use crate::leases::{TERM, holder};
use crate::shards::{SHARDS, Shards};

/// Each method panics if it is rejected, as no benchmark asks for a held key or outlasts [`TERM`].
pub trait Store<K>: Sync {
    const NAME: &str;
    type Held<'a>: Send
    where
        Self: 'a;

    fn open() -> Self;
    fn grant(&self, key: K) -> Self::Held<'_>;
    fn check(&self, held: &Self::Held<'_>);

    #[inline(always)]
    fn release(&self, held: Self::Held<'_>) {
        drop(held);
    }
}

impl<K: Key> Store<K> for Holder<K> {
    const NAME: &str = "Leases";
    type Held<'a> = Lease<K>;

    fn open() -> Self {
        Leases::default().holder("worker", TERM)
    }

    #[inline(always)]
    fn grant(&self, key: K) -> Lease<K> {
        self.acquire(key).wait().unwrap_or_else(|_| panic!("the key is free"))
    }

    #[inline(always)]
    fn check(&self, held: &Lease<K>) {
        held.check().expect("it is held");
    }
}

impl<K: Key> Store<K> for LeaseTable<K> {
    const NAME: &str = "LeaseTable";
    type Held<'a> = LeaseGuard<'a, K>;

    fn open() -> Self {
        Self::new()
    }

    #[inline(always)]
    fn grant(&self, key: K) -> LeaseGuard<'_, K> {
        self.try_acquire(&key, holder(0), TERM).expect("the key is free")
    }

    #[inline(always)]
    fn check(&self, held: &LeaseGuard<'_, K>) {
        held.check().expect("it is held");
    }
}

/// A lease in a map.
struct Entry {
    _holder: HolderId,
    token: u64,
    deadline: u64,
}

impl Entry {
    #[inline(always)]
    fn new(token: u64, deadline: u64) -> Self {
        Self { _holder: holder(0), token, deadline }
    }

    #[inline(always)]
    fn check(&self, token: u64, now: u64) {
        assert!(self.token == token && now <= self.deadline);
    }
}

/// The clock of a map.
struct Time {
    clock: QuantaClock,
    /// [`TERM`] in ticks.
    term: u64,
}

impl Time {
    fn new() -> Self {
        let clock = QuantaClock::new();
        Self { term: clock.rate().ticks_floor(TERM), clock }
    }
}

struct Shard<K> {
    leases: HashMap<K, Entry, RandomState>,
    tokens: u64,
}

/// 128 maps of the standard library, each with its own mutex.
pub struct Maps<K> {
    shards: Shards<Shard<K>>,
    time: Time,
}

impl<K: Key> Store<K> for Maps<K> {
    const NAME: &str = "maps";
    /// The key and the token.
    type Held<'a> = (K, u64);

    fn open() -> Self {
        let shards = Shards::new(|| Shard { leases: HashMap::default(), tokens: 0 });
        Self { shards, time: Time::new() }
    }

    #[inline(always)]
    fn grant(&self, key: K) -> (K, u64) {
        let deadline = self.time.clock.now() + self.time.term;
        let copy = key.clone();
        let Shard { leases, tokens } = &mut *self.shards.lock(&key);
        *tokens += 1;
        assert!(leases.insert(copy, Entry::new(*tokens, deadline)).is_none());
        (key, *tokens)
    }

    #[inline(always)]
    fn check(&self, (key, token): &(K, u64)) {
        let now = self.time.clock.now();
        let shard = self.shards.lock(key);
        shard.leases.get(key).expect("it is held").check(*token, now);
    }

    #[inline(always)]
    fn release(&self, (key, token): (K, u64)) {
        let entry = self.shards.lock(&key).leases.remove(&key);
        assert!(entry.is_some_and(|entry| entry.token == token));
    }
}

/// `dashmap`, with at least 128 shards. A token is the time of its grant, so that threads share no counter.
pub struct Dashmap<K> {
    leases: DashMap<K, Entry, RandomState>,
    time: Time,
}

impl<K: Key> Dashmap<K> {
    pub fn with_shards(shards: usize) -> Self {
        let leases = DashMap::with_hasher_and_shard_amount(RandomState::default(), shards);
        Self { leases, time: Time::new() }
    }
}

impl<K: Key> Store<K> for Dashmap<K> {
    const NAME: &str = "dashmap";
    /// The key and the token.
    type Held<'a> = (K, u64);

    fn open() -> Self {
        let cores = available_parallelism().map_or(1, usize::from);
        Self::with_shards(SHARDS.max(4 * cores.next_power_of_two()))
    }

    #[inline(always)]
    fn grant(&self, key: K) -> (K, u64) {
        let now = self.time.clock.now();
        assert!(self.leases.insert(key.clone(), Entry::new(now, now + self.time.term)).is_none());
        (key, now)
    }

    #[inline(always)]
    fn check(&self, (key, token): &(K, u64)) {
        let now = self.time.clock.now();
        self.leases.get(key).expect("it is held").check(*token, now);
    }

    #[inline(always)]
    fn release(&self, (key, token): (K, u64)) {
        assert!(self.leases.remove_if(&key, |_, entry| entry.token == token).is_some());
    }
}
