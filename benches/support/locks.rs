//! `Leases` and the keyed locks that it competes with.
//!
//! All have their default settings, except for [`Lock::Coarse`], and that `DashMap` gets our hasher, foldhash. `lockmap` uses it by default, and
//! the other peers take no hasher.

use std::fmt::Debug;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use dashmap::DashMap;
use foldhash::fast::RandomState;
use leasehold::clock::CoarseClock;
use leasehold::{Holder, Key, Leases};

use crate::threads::Gate;

pub const TERM: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Lock {
    OwnHolder,
    SharedHolder,
    HolderPerRequest,
    /// A shared holder on a `CoarseClock`.
    Coarse,
    /// `KeyedLock`, without and with reports.
    Plain,
    Reporting,
    Lockmap,
    Lockable,
    KeyMutex,
    Keyed,
    /// A `DashMap` of mutexes that removes idle entries.
    Dashmap,
    /// The same without removal. Its memory is unbounded, so it is a peer only on contended keys.
    LeakyDashmap,
}

impl Lock {
    pub const OURS: [Self; 6] = [
        Self::OwnHolder,
        Self::SharedHolder,
        Self::HolderPerRequest,
        Self::Coarse,
        Self::Plain,
        Self::Reporting,
    ];
    pub const PEERS: [Self; 5] =
        [Self::Lockmap, Self::Lockable, Self::KeyMutex, Self::Keyed, Self::Dashmap];

    pub fn name(self) -> &'static str {
        match self {
            Self::OwnHolder => "own",
            Self::SharedHolder => "shared",
            Self::HolderPerRequest => "each",
            Self::Coarse => "coarse",
            Self::Plain => "lock",
            Self::Reporting => "lock_reports",
            Self::Lockmap => "lockmap",
            Self::Lockable => "lockable",
            Self::KeyMutex => "key-mutex",
            Self::Keyed => "keyed-lock",
            Self::Dashmap => "dashmap",
            Self::LeakyDashmap => "dashmap_leaky",
        }
    }

    /// Asserts that a second thread gets a held key only after its release.
    pub fn assert_excludes<K: Key + Debug>(self, key: &K) {
        let lock = self.build(2);
        thread::scope(|scope| {
            lock.hold(0, key, &mut || {
                let waiter = scope.spawn(|| lock.cycle(1, key));
                thread::sleep(Duration::from_millis(20));
                assert!(!waiter.is_finished(), "{} granted a held key", self.name());
            });
        });
    }

    pub fn build<K: Key + Debug>(self, threads: usize) -> Box<dyn Subject<K>> {
        match self {
            Self::OwnHolder => {
                let leases = Leases::default();
                Box::new(Vec::from_iter((0..threads).map(|_| leases.holder("thread", TERM))))
            }
            Self::SharedHolder => Box::new(Leases::default().holder("all", TERM)),
            Self::HolderPerRequest => Box::new(Leases::default()),
            Self::Coarse => {
                let clock = CoarseClock::new().expect("its thread starts");
                Box::new(Leases::builder().clock(clock).build().holder("all", TERM))
            }
            Self::Plain => Box::new(keyed_lock(false)),
            Self::Reporting => Box::new(keyed_lock(true)),
            Self::Lockmap => Box::new(lockmap::LockMap::new()),
            Self::Lockable => Box::new(lockable::LockPool::new()),
            Self::KeyMutex => Box::new(key_mutex::KeyMutex::new()),
            Self::Keyed => Box::new(keyed_lock::sync::KeyedLock::new()),
            Self::Dashmap => Box::new(MutexMap::default()),
            Self::LeakyDashmap => Box::new(Leaky(MutexMap::default())),
        }
    }
}

/// Returns a `KeyedLock`. With reports, it is scanned every 25 ms, so that a measurement includes scans.
pub fn keyed_lock<K: Key>(reports: bool) -> leasehold::KeyedLock<K> {
    let lock = leasehold::KeyedLock::new();
    if reports { lock.warn_after(Duration::from_millis(100)).on_report(|_| ()) } else { lock }
}

/// What one thread does in a replay.
pub struct Script<K> {
    /// The keys that stay locked throughout.
    pub long_held: Vec<K>,
    pub requests: Vec<K>,
    /// The number of requests in flight: a key stays locked until so many more have been requested.
    pub in_flight: usize,
}

/// A lock under measurement. Every lock pays for the same indirect call.
pub trait Subject<K>: Sync {
    /// Locks and unlocks a key, given the number of the calling thread.
    fn cycle(&self, thread: usize, key: &K);

    /// Locks a key while `work` runs.
    fn hold(&self, thread: usize, key: &K, work: &mut dyn FnMut());

    /// Locks the long-held keys, passes the gate, and returns the time that the requests take.
    fn replay(&self, thread: usize, script: &Script<K>, gate: &Gate) -> Duration;
}

impl<K, L: KeyedLock<K>> Subject<K> for L {
    fn cycle(&self, thread: usize, key: &K) {
        let _guard = self.guard(thread, key);
    }

    fn hold(&self, thread: usize, key: &K, work: &mut dyn FnMut()) {
        let _guard = self.guard(thread, key);
        work();
    }

    fn replay(&self, thread: usize, script: &Script<K>, gate: &Gate) -> Duration {
        let _long_held = Vec::from_iter(script.long_held.iter().map(|key| self.guard(thread, key)));
        let mut guards = Vec::from_iter((0..script.in_flight).map(|_| None));
        gate.pass();
        let start = Instant::now();
        for keys in script.requests.chunks(script.in_flight) {
            for (guard, key) in guards.iter_mut().zip(keys) {
                // Unlocks first, as the oldest request may have the same key.
                *guard = None;
                *guard = Some(self.guard(thread, key));
            }
        }
        start.elapsed()
    }
}

trait KeyedLock<K>: Sync {
    fn guard<'a>(&'a self, thread: usize, key: &'a K) -> impl Sized + 'a;
}

impl<K: Key + Debug> KeyedLock<K> for Holder<K> {
    #[inline(always)]
    fn guard<'a>(&'a self, _: usize, key: &'a K) -> impl Sized + 'a {
        self.acquire(key).wait().expect("there is no timeout")
    }
}

impl<K: Key + Debug> KeyedLock<K> for Vec<Holder<K>> {
    #[inline(always)]
    fn guard<'a>(&'a self, thread: usize, key: &'a K) -> impl Sized + 'a {
        self[thread].guard(thread, key)
    }
}

impl<K: Key + Debug> KeyedLock<K> for Leases<K> {
    #[inline(always)]
    fn guard<'a>(&'a self, _: usize, key: &'a K) -> impl Sized + 'a {
        self.holder("request", TERM).acquire(key).wait().expect("there is no timeout")
    }
}

impl<K: Key> KeyedLock<K> for leasehold::KeyedLock<K> {
    #[inline(always)]
    fn guard<'a>(&'a self, _: usize, key: &'a K) -> impl Sized + 'a {
        self.lock(key).wait()
    }
}

impl<K: Key> KeyedLock<K> for lockmap::LockMap<K, ()> {
    #[inline(always)]
    fn guard<'a>(&'a self, _: usize, key: &'a K) -> impl Sized + 'a {
        self.entry(key.clone())
    }
}

impl<K: Key> KeyedLock<K> for lockable::LockPool<K> {
    #[inline(always)]
    fn guard<'a>(&'a self, _: usize, key: &'a K) -> impl Sized + 'a {
        self.blocking_lock(key.clone())
    }
}

impl<K: Key> KeyedLock<K> for key_mutex::KeyMutex<K, ()> {
    #[inline(always)]
    fn guard<'a>(&'a self, _: usize, key: &'a K) -> impl Sized + 'a {
        self.lock(key.clone())
    }
}

impl<K: Key> KeyedLock<K> for keyed_lock::sync::KeyedLock<K> {
    #[inline(always)]
    fn guard<'a>(&'a self, _: usize, key: &'a K) -> impl Sized + 'a {
        self.lock(key.clone())
    }
}

type MutexMap<K> = DashMap<K, Arc<parking_lot::Mutex<()>>, RandomState>;

impl<K: Key> KeyedLock<K> for MutexMap<K> {
    #[inline(always)]
    fn guard<'a>(&'a self, _: usize, key: &'a K) -> impl Sized + 'a {
        let mutex = self.entry(key.clone()).or_default().clone();
        // A tuple drops its fields in order, so the mutex is unlocked first.
        (Locked::new(mutex), RemoveIfIdle(self, key))
    }
}

/// An owned guard. `lock_arc` would clone the `Arc` again, which a scoped guard does not need.
struct Locked(Arc<parking_lot::Mutex<()>>);

impl Locked {
    #[inline(always)]
    fn new(mutex: Arc<parking_lot::Mutex<()>>) -> Self {
        std::mem::forget(mutex.lock());
        Self(mutex)
    }
}

impl Drop for Locked {
    #[inline(always)]
    fn drop(&mut self) {
        // SAFETY: `new` locked the mutex and forgot the guard. No benchmark moves a guard to another thread.
        unsafe { self.0.force_unlock(parking_lot::lock_api::GuardNoSend::new()) }
    }
}

struct RemoveIfIdle<'a, K: Key>(&'a MutexMap<K>, &'a K);

impl<K: Key> Drop for RemoveIfIdle<'_, K> {
    #[inline(always)]
    fn drop(&mut self) {
        self.0.remove_if(self.1, |_, mutex| Arc::strong_count(mutex) == 1);
    }
}

struct Leaky<K>(MutexMap<K>);

impl<K: Key> KeyedLock<K> for Leaky<K> {
    #[inline(always)]
    fn guard<'a>(&'a self, _: usize, key: &'a K) -> impl Sized + 'a {
        let known = self.0.get(key).map(|mutex| mutex.clone());
        Locked::new(known.unwrap_or_else(|| self.0.entry(key.clone()).or_default().clone()))
    }
}
