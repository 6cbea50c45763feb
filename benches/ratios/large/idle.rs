//! The lock and the table against their peers, on threads that start first and on threads that start after many others.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::hint::black_box;
use std::net::SocketAddr;
use std::sync::{Barrier, RwLock};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_utils::CachePadded;
use foldhash::fast::RandomState;
use leasehold::Key;
use leasehold::clock::{Clock, QuantaClock};
use leasehold::table::{HolderId, LeaseTable};
use lockmap::LockMap;
use parking_lot::Mutex;

use super::kinds::{self, TERM};
use crate::measure::{Figure, Pace};
use crate::report::Report;

/// What the peers would choose on 32 CPUs.
const SHARDS: usize = 128;
const KEYS: u64 = 1024;
/// The number of requests by each thread in one round.
const REQUESTS: usize = 100_000;

pub(super) fn after_idle_threads(report: &mut Report, pace: Pace) {
    for idle in [0, 512] {
        let mut cells = Cells { report, pace, idle };
        cells.lock();
        cells.table("u64", |index| scattered(index) as u64);
        cells.table("uuid", scattered);
        cells.table("address", |index| {
            SocketAddr::from(((index as u32).to_be_bytes(), scattered(index) as u16))
        });
        cells.table("string", |index| format!("{:036x}", scattered(index)));
    }
}

fn scattered(index: u64) -> u128 {
    fastrand::Rng::with_seed(index).u128(..)
}

/// The cells with one number of idle threads.
struct Cells<'a> {
    report: &'a mut Report,
    pace: Pace,
    idle: usize,
}

impl Cells<'_> {
    fn lock(&mut self) {
        let ours = kinds::lock();
        let hasher = RandomState::default();
        let map =
            LockMap::<u64, (), _>::with_capacity_and_shard_amount_and_hasher(0, SHARDS, hasher);
        let keys = Vec::from_iter((0..KEYS).map(|index| kinds::key(0, index)));
        let peer = |key: &u64| drop(black_box(map.entry(*key)));
        self.compare(["lock", "lockmap"], &keys, |key| ours(*key), peer);
    }

    fn table<K: Key>(&mut self, name: &str, key: fn(u64) -> K) {
        let table = LeaseTable::<K>::new();
        let me = HolderId::mint();
        let maps = LockedMaps::new();
        let keys = Vec::from_iter((0..KEYS).map(key));
        let ours = |key: &K| drop(black_box(table.try_acquire(key, me, TERM).unwrap()));
        let peer = |key: &K| maps.release(key, black_box(maps.grant(key, me)));
        self.compare([&format!("table_{name}"), "maps"], &keys, ours, peer);
    }

    fn compare<K: Sync>(
        &mut self,
        [name, peer_name]: [&str; 2],
        keys: &[K],
        ours: impl Fn(&K) + Sync,
        peer: impl Fn(&K) + Sync,
    ) {
        for threads in [1, 2] {
            let cell = format!("large_idle{}_{name}_t{threads}/{peer_name}", self.idle);
            if !self.report.wants(&cell) {
                continue;
            }
            let round = |_| (nanos_each(&ours, keys, threads), nanos_each(&peer, keys, threads));
            let rounds = || (0..self.pace.repetitions).map(round).unzip();
            let (our_times, peer_times): (Vec<_>, Vec<_>) = beside_idle_threads(self.idle, rounds);
            self.report.times(&cell, Figure::of(&our_times, &peer_times));
        }
    }
}

/// Runs `measure` while `count` threads sleep, each of which has made one request.
fn beside_idle_threads<R>(count: usize, measure: impl FnOnce() -> R) -> R {
    let table = LeaseTable::<u64>::new();
    let ready = Barrier::new(count + 1);
    let gate = RwLock::new(());
    thread::scope(|scope| {
        let _closed = gate.write().unwrap();
        for key in 0..count as u64 {
            let (table, ready, gate) = (&table, &ready, &gate);
            scope.spawn(move || {
                drop(table.try_acquire(&key, HolderId::mint(), TERM).unwrap());
                ready.wait();
                drop(gate.read());
            });
        }
        ready.wait();
        measure()
    })
}

/// Returns the time of a request on the slowest of `threads` new threads, which divide the keys among them.
fn nanos_each<K: Sync>(request: &(impl Fn(&K) + Sync), keys: &[K], threads: usize) -> f64 {
    let start = &Barrier::new(threads);
    let work = move |keys: &[K]| {
        keys.iter().for_each(request);
        start.wait();
        let began = Instant::now();
        keys.iter().cycle().take(REQUESTS).for_each(request);
        began.elapsed()
    };
    let slowest = thread::scope(|scope| {
        let parts = keys.chunks(keys.len() / threads);
        let threads = Vec::from_iter(parts.map(|keys| scope.spawn(move || work(keys))));
        threads.into_iter().map(|thread| thread.join().unwrap()).fold(Duration::ZERO, Duration::max)
    });
    slowest.as_nanos() as f64 / REQUESTS as f64
}

#[derive(Default)]
struct Entry {
    holder: Option<HolderId>,
    token: u64,
    deadline: u64,
}

type Shard<K> = Mutex<HashMap<K, Entry, RandomState>>;

/// Leases in `HashMap`s behind mutexes, with the table's hasher and clock. Unlike the other peers, it takes any key type.
struct LockedMaps<K> {
    shards: [CachePadded<Shard<K>>; SHARDS],
    hasher: RandomState,
    clock: QuantaClock,
    term: u64,
}

impl<K: Key> LockedMaps<K> {
    fn new() -> Self {
        let clock = QuantaClock::default();
        let term = clock.rate().ticks_floor(TERM);
        let shards = std::array::from_fn(|_| CachePadded::default());
        Self { shards, hasher: RandomState::default(), clock, term }
    }

    fn shard(&self, key: &K) -> &Shard<K> {
        &self.shards[(self.hasher.hash_one(key) >> 32) as usize % SHARDS]
    }

    /// Grants a free key, and returns the token.
    fn grant(&self, key: &K, holder: HolderId) -> u64 {
        let now = self.clock.now();
        let mut map = self.shard(key).lock();
        let entry = match map.get_mut(key) {
            Some(entry) => entry,
            None => map.entry(key.clone()).or_default(),
        };
        assert!(entry.deadline <= now, "held by {:?}", entry.holder);
        *entry = Entry { holder: Some(holder), token: entry.token + 1, deadline: now + self.term };
        entry.token
    }

    fn release(&self, key: &K, token: u64) {
        let mut map = self.shard(key).lock();
        map.get_mut(key).filter(|entry| entry.token == token).unwrap().deadline = 0;
    }
}
