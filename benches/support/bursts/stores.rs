//! How each subject holds a key, releases it, and gives memory back. All have their default settings and our hasher.

use std::time::{Duration, Instant};

use foldhash::fast::RandomState;
use leasehold::lock::{Guard, ValueGuard, WriteGuard};
use leasehold::sessions::SessionToken;
use leasehold::table::{HolderId, LeaseGuard, LeaseTable};
use leasehold::{Holder, KeyedLock, KeyedRwLock, Lease, Leases, LockedMap, Sessions};

use crate::workload::BenchKey;

/// The TTL of every key. None expires during a run.
pub const TERM: Duration = Duration::from_secs(600);

pub(super) trait Store: Sync {
    type Key: BenchKey;
    /// What the caller keeps while it holds a key.
    type Held<'a>
    where
        Self: 'a;

    /// Takes a key that was never used.
    fn take(&self, key: Self::Key) -> Self::Held<'_>;

    fn release(&self, held: Self::Held<'_>) {
        drop(held);
    }

    /// Makes the call that gives memory back, if there is one.
    fn shrink(&self) {}

    fn reported_bytes(&self) -> Option<usize> {
        None
    }
}

pub(super) struct Table<K: BenchKey>(LeaseTable<K>, HolderId);

impl<K: BenchKey> Table<K> {
    pub(super) fn new() -> Self {
        Self(LeaseTable::new(), HolderId::mint())
    }
}

impl<K: BenchKey> Store for Table<K> {
    type Key = K;
    type Held<'a> = LeaseGuard<'a, K>;

    fn take(&self, key: K) -> Self::Held<'_> {
        self.0.try_acquire(&key, self.1, TERM).expect("the key is new")
    }

    fn shrink(&self) {
        self.0.shrink_to_fit();
    }

    fn reported_bytes(&self) -> Option<usize> {
        Some(self.0.memory_bytes())
    }
}

impl<K: BenchKey> Store for Sessions<K, u64> {
    type Key = K;
    type Held<'a> = (SessionToken, K);

    fn take(&self, key: K) -> Self::Held<'_> {
        (self.try_insert(&key, 0, TERM).expect("the key is new"), key)
    }

    fn release(&self, (token, key): Self::Held<'_>) {
        self.remove(&key, token).expect("the session is live");
    }

    fn shrink(&self) {
        self.shrink_to_fit();
    }

    fn reported_bytes(&self) -> Option<usize> {
        Some(self.memory_bytes())
    }
}

pub(super) struct OneHolder<K: BenchKey>(Holder<K>);

impl<K: BenchKey> OneHolder<K> {
    pub(super) fn new() -> Self {
        Self(Leases::default().holder("worker", TERM))
    }
}

impl<K: BenchKey> Store for OneHolder<K> {
    type Key = K;
    type Held<'a> = Lease<K>;

    fn take(&self, key: K) -> Lease<K> {
        self.0.acquire(&key).wait().expect("the key is new")
    }

    fn shrink(&self) {
        self.0.leases().shrink_to_fit();
    }

    fn reported_bytes(&self) -> Option<usize> {
        Some(self.0.leases().memory_bytes())
    }
}

/// Has a holder per request.
impl<K: BenchKey> Store for Leases<K> {
    type Key = K;
    type Held<'a> = Lease<K>;

    fn take(&self, key: K) -> Lease<K> {
        self.holder("worker", TERM).acquire(&key).wait().expect("the key is new")
    }

    fn shrink(&self) {
        self.shrink_to_fit();
    }

    fn reported_bytes(&self) -> Option<usize> {
        Some(self.memory_bytes())
    }
}

impl<K: BenchKey> Store for KeyedLock<K> {
    type Key = K;
    type Held<'a> = Guard<K>;

    fn take(&self, key: K) -> Guard<K> {
        self.lock(key).wait()
    }

    fn shrink(&self) {
        self.shrink_to_fit();
    }

    fn reported_bytes(&self) -> Option<usize> {
        Some(self.memory_bytes())
    }
}

impl<K: BenchKey> Store for KeyedRwLock<K> {
    type Key = K;
    type Held<'a> = WriteGuard<K>;

    fn take(&self, key: K) -> WriteGuard<K> {
        self.write(key).wait()
    }

    fn shrink(&self) {
        self.shrink_to_fit();
    }

    fn reported_bytes(&self) -> Option<usize> {
        Some(self.memory_bytes())
    }
}

/// Stores no value, like the `lockmap` below.
impl<K: BenchKey> Store for LockedMap<K, u64> {
    type Key = K;
    type Held<'a> = ValueGuard<K, u64>;

    fn take(&self, key: K) -> ValueGuard<K, u64> {
        self.lock(key).wait()
    }

    fn shrink(&self) {
        self.shrink_to_fit();
    }

    fn reported_bytes(&self) -> Option<usize> {
        Some(self.memory_bytes())
    }
}

impl<K: BenchKey> Store for lockmap::LockMap<K, ()> {
    type Key = K;
    type Held<'a> = lockmap::Entry<'a, K, ()>;

    fn take(&self, key: K) -> Self::Held<'_> {
        self.entry(key)
    }
}

/// Has a token and a deadline for each key.
pub(super) type Dashmap<K> = dashmap::DashMap<K, (u64, Instant), RandomState>;

impl<K: BenchKey> Store for Dashmap<K> {
    type Key = K;
    type Held<'a> = K;

    fn take(&self, key: K) -> K {
        self.insert(key.clone(), (0, Instant::now() + TERM));
        key
    }

    fn release(&self, key: K) {
        self.remove(&key).expect("the key was inserted");
    }

    fn shrink(&self) {
        self.shrink_to_fit();
    }
}

pub(super) type Moka<K> = moka::sync::Cache<K, u64, RandomState>;

pub(super) fn moka<K: BenchKey>() -> Moka<K> {
    moka::sync::Cache::builder().time_to_live(TERM).build_with_hasher(RandomState::default())
}

impl<K: BenchKey> Store for Moka<K> {
    type Key = K;
    type Held<'a> = K;

    fn take(&self, key: K) -> K {
        self.insert(key.clone(), 0);
        key
    }

    fn release(&self, key: K) {
        self.remove(&key).expect("the key was inserted");
    }

    fn shrink(&self) {
        self.run_pending_tasks();
    }
}
