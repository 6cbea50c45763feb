//! `Leases` and the keyed locks that it competes with, all with default settings.

use std::fmt::Debug;
use std::hint::black_box;
use std::sync::Arc;
use std::time::Duration;

use dashmap::DashMap;
use leasehold::table::{HolderId, LeaseTable};
use leasehold::{Holder, Key, Leases};

pub(crate) const TERM: Duration = Duration::from_secs(600);

/// Locks and unlocks a key, given the number of the calling thread. Every lock pays for the same indirect call.
pub(crate) type Cycle<K> = Box<dyn Fn(usize, &K) + Sync>;

type MutexMap<K> = DashMap<K, Arc<parking_lot::Mutex<()>>>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lock {
    OwnHolder,
    SharedHolder,
    HolderPerRequest,
    Lockable,
    KeyMutex,
    Keyed,
    /// A `DashMap` of mutexes that removes idle entries.
    Dashmap,
    /// The same without removal. Its memory is unbounded, so it is reported but is not a peer.
    LeakyDashmap,
    /// The table below `Leases`. It rejects a held key instead of waiting.
    Table,
}

impl Lock {
    pub(crate) const OURS: [Self; 3] =
        [Self::OwnHolder, Self::SharedHolder, Self::HolderPerRequest];
    pub(crate) const PEERS: [Self; 4] =
        [Self::Lockable, Self::KeyMutex, Self::Keyed, Self::Dashmap];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::OwnHolder => "own",
            Self::SharedHolder => "shared",
            Self::HolderPerRequest => "each",
            Self::Lockable => "lockable",
            Self::KeyMutex => "key-mutex",
            Self::Keyed => "keyed-lock",
            Self::Dashmap => "dashmap",
            Self::LeakyDashmap => "dashmap_leaky",
            Self::Table => "table",
        }
    }

    pub(crate) fn build<K: Key + Debug>(self, threads: usize) -> Cycle<K> {
        match self {
            Self::OwnHolder => {
                let leases = Leases::default();
                let holders: Vec<_> = (0..threads).map(|_| leases.holder("thread", TERM)).collect();
                Box::new(move |thread, key| lease(&holders[thread], key))
            }
            Self::SharedHolder => {
                let holder = Leases::default().holder("all", TERM);
                Box::new(move |_, key| lease(&holder, key))
            }
            Self::HolderPerRequest => {
                let leases = Leases::default();
                Box::new(move |_, key| lease(&leases.holder("request", TERM), key))
            }
            Self::Lockable => {
                let locks = lockable::LockPool::new();
                Box::new(move |_, key| drop(black_box(locks.blocking_lock(key.clone()))))
            }
            Self::KeyMutex => {
                let locks = key_mutex::KeyMutex::<K, ()>::new();
                Box::new(move |_, key| drop(black_box(locks.lock(key.clone()))))
            }
            Self::Keyed => {
                let locks = keyed_lock::sync::KeyedLock::new();
                Box::new(move |_, key| drop(black_box(locks.lock(key.clone()))))
            }
            Self::Dashmap => {
                let map = MutexMap::new();
                Box::new(move |_, key| lock_and_remove(&map, key))
            }
            Self::LeakyDashmap => {
                let map = MutexMap::new();
                Box::new(move |_, key| lock_and_keep(&map, key))
            }
            Self::Table => {
                let (table, holder) = (LeaseTable::<K>::new(), HolderId::mint());
                Box::new(move |_, key| drop(black_box(table.try_acquire(key, holder, TERM))))
            }
        }
    }
}

fn lease<K: Key + Debug>(holder: &Holder<K>, key: &K) {
    drop(black_box(holder.acquire(key).wait().expect("there is no timeout")));
}

fn lock_and_remove<K: Key>(map: &MutexMap<K>, key: &K) {
    let mutex = map.entry(key.clone()).or_default().clone();
    drop(black_box(mutex.lock()));
    drop(mutex);
    map.remove_if(key, |_, mutex| Arc::strong_count(mutex) == 1);
}

fn lock_and_keep<K: Key>(map: &MutexMap<K>, key: &K) {
    let known = map.get(key).map(|mutex| mutex.clone());
    let mutex = known.unwrap_or_else(|| map.entry(key.clone()).or_default().clone());
    drop(black_box(mutex.lock()));
}
