//! `Sessions`, against what lease servers build today: a `DashMap` that is scanned for expired entries, tokio's
//! `DelayQueue` with a map under one mutex, and `moka`. All hold a 32-byte value and use the same hasher.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};
use std::{hint, thread};

use dashmap::DashMap;
use foldhash::fast::RandomState;
use leasehold::clock::{Clock, ManualClock, QuantaClock};
use leasehold::sessions::SessionToken;
use leasehold::{Key, Sessions};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle};
use tokio_util::time::{DelayQueue, delay_queue};

use crate::measure::{Figure, Pace, Side, compare};
use crate::memory::HEAP;
use crate::report::Report;
use crate::threads::together;

type Value = [u64; 4];
const TTL: Duration = Duration::from_secs(3600);

trait Store<K>: Sync {
    type Token: Copy + Sync;
    fn open(&self, key: &K) -> Self::Token;
    fn renew(&self, key: &K, token: Self::Token) -> bool;
    fn close(&self, key: &K, token: Self::Token) -> bool;
}

impl<K: Key> Store<K> for Sessions<K, Value> {
    type Token = SessionToken;

    fn open(&self, key: &K) -> SessionToken {
        self.try_insert(key.clone(), Value::default(), TTL).expect("the key is new")
    }

    fn renew(&self, key: &K, token: SessionToken) -> bool {
        self.renew(key, token, TTL).is_ok()
    }

    fn close(&self, key: &K, token: SessionToken) -> bool {
        self.remove(key, token).is_ok()
    }
}

/// Entries are a token, a deadline and a value. The scan that expiry needs is not measured.
struct Scan<K> {
    entries: DashMap<K, (u64, u64, Value), RandomState>,
    tokens: AtomicU64,
    clock: QuantaClock,
}

impl<K: Key> Store<K> for Scan<K> {
    type Token = u64;

    fn open(&self, key: &K) -> u64 {
        let token = self.tokens.fetch_add(1, Relaxed);
        self.entries.insert(key.clone(), (token, self.clock.now() + (1 << 32), Value::default()));
        token
    }

    fn renew(&self, key: &K, token: u64) -> bool {
        let now = self.clock.now();
        let entry = self.entries.get_mut(key).filter(|it| it.0 == token && now < it.1);
        entry.map(|mut it| it.1 = now + (1 << 32)).is_some()
    }

    fn close(&self, key: &K, token: u64) -> bool {
        self.entries.remove_if(key, |_, it| it.0 == token).is_some()
    }
}

struct Timed<K> {
    entries: HashMap<K, (u64, delay_queue::Key, Value), RandomState>,
    timers: DelayQueue<K>,
    tokens: u64,
}

struct Queue<K>(Mutex<Timed<K>>, Handle);

impl<K> Queue<K> {
    fn new(runtime: &Handle) -> Self {
        let _entered = runtime.enter();
        let timed = Timed { entries: HashMap::default(), timers: DelayQueue::new(), tokens: 0 };
        Self(Mutex::new(timed), runtime.clone())
    }
}

impl<K: Key> Store<K> for Queue<K> {
    type Token = u64;

    fn open(&self, key: &K) -> u64 {
        let (_entered, it) = (self.1.enter(), &mut *self.0.lock());
        it.tokens += 1;
        let timer = it.timers.insert(key.clone(), TTL);
        it.entries.insert(key.clone(), (it.tokens, timer, Value::default()));
        it.tokens
    }

    fn renew(&self, key: &K, token: u64) -> bool {
        let (_entered, it) = (self.1.enter(), &mut *self.0.lock());
        let entry = it.entries.get(key).filter(|entry| entry.0 == token);
        entry.map(|entry| it.timers.reset(&entry.1, TTL)).is_some()
    }

    fn close(&self, key: &K, token: u64) -> bool {
        let it = &mut *self.0.lock();
        let is_own = it.entries.get(key).is_some_and(|entry| entry.0 == token);
        is_own && it.entries.remove(key).map(|entry| it.timers.remove(&entry.1)).is_some()
    }
}

struct Moka<K>(moka::sync::Cache<K, (u64, Value), RandomState>, AtomicU64);

impl<K: Key> Store<K> for Moka<K> {
    type Token = u64;

    fn open(&self, key: &K) -> u64 {
        let token = self.1.fetch_add(1, Relaxed);
        self.0.entry(key.clone()).or_insert((token, Value::default()));
        token
    }

    /// A read restarts the time to idle.
    fn renew(&self, key: &K, token: u64) -> bool {
        self.0.get(key).is_some_and(|it| it.0 == token)
    }

    fn close(&self, key: &K, _: u64) -> bool {
        self.0.remove(key).is_some()
    }
}

/// A store with its live sessions, whatever its type.
trait Filled {
    fn renew(&self, threads: usize, operations: u64) -> Duration;
    fn open_close(&self, threads: usize, operations: u64) -> Duration;
}

struct Live<'a, K, S: Store<K>> {
    store: S,
    keys: &'a [K],
    tokens: Vec<S::Token>,
    key: fn(u64) -> K,
    /// Continues across rounds, so that a round finds nothing in the cache from the last one.
    next: AtomicU64,
}

impl<K: Key, S: Store<K>> Filled for Live<'_, K, S> {
    fn renew(&self, threads: usize, operations: u64) -> Duration {
        together(threads, operations, |_| {
            // In the order of insertion, which is random in every map.
            let mut at = self.next.fetch_add(2 * operations, Relaxed) as usize % self.keys.len();
            move || {
                at = if at + 1 == self.keys.len() { 0 } else { at + 1 };
                assert!(self.store.renew(&self.keys[at], self.tokens[at]));
            }
        })
    }

    fn open_close(&self, threads: usize, operations: u64) -> Duration {
        together(threads, operations, |_| {
            let mut number = (1 << 40) + self.next.fetch_add(2 * operations, Relaxed);
            move || {
                number += 1;
                let key = (self.key)(number);
                assert!(self.store.close(&key, self.store.open(&key)));
            }
        })
    }
}

/// Opens a session for each key, and also returns the heap bytes per session.
fn fill<'a, K: Key, S: Store<K> + 'a>(
    store: S,
    keys: &'a [K],
    key: fn(u64) -> K,
) -> (Box<dyn Filled + 'a>, f64) {
    let mut tokens = Vec::with_capacity(keys.len());
    let ((), taken) = HEAP.taken_by(|| tokens.extend(keys.iter().map(|key| store.open(key))));
    let live = Live { store, keys, tokens, key, next: AtomicU64::new(0) };
    (Box::new(live), taken.bytes as f64 / keys.len() as f64)
}

fn requests<K: Key>(report: &mut Report, pace: Pace, (size, live): (&str, u64), key: fn(u64) -> K) {
    let name = |what: &str, peer: &str| format!("sessions_{size}_{what}/{peer}");
    let cells = [
        ("renew_t1", 1),
        ("renew_t2", 2),
        ("open_close_t1", 1),
        ("open_close_t2", 2),
        ("bytes", 0),
    ];
    let wants = |report: &Report, what| {
        ["scan", "timers"].iter().any(|peer| report.wants(&name(what, peer)))
    };
    if !cells.iter().any(|(what, _)| wants(report, *what)) {
        return;
    }
    let runtime =
        Builder::new_current_thread().enable_time().build().expect("timers need no resources");
    let keys = Vec::from_iter((0..live).map(key));
    let entries = DashMap::with_hasher_and_shard_amount(RandomState::default(), 128);
    let cache =
        moka::sync::Cache::builder().time_to_idle(TTL).build_with_hasher(RandomState::default());
    let stores = [
        ("ours", fill(Sessions::new(), &keys, key)),
        ("scan", fill(Scan { entries, tokens: 0.into(), clock: QuantaClock::new() }, &keys, key)),
        ("delay_queue", fill(Queue::new(runtime.handle()), &keys, key)),
        ("moka", fill(Moka(cache, 0.into()), &keys, key)),
    ];
    for (what, threads) in
        cells.into_iter().filter(|(what, _)| wants(report, *what)).collect::<Vec<_>>()
    {
        if threads == 0 {
            let [ours, _, queue, moka] = stores.each_ref().map(|(_, (_, bytes))| *bytes);
            report.amount(
                &name(what, "timers"),
                &format!("ours {ours:.0} ratio"),
                ours / queue.min(moka),
            );
            continue;
        }
        let sides = stores.iter().map(|(name, (store, _))| {
            Side::new(name, move |round| match what.starts_with("renew") {
                true => store.renew(threads, round.operations),
                false => store.open_close(threads, round.operations),
            })
        });
        let figures = compare(sides.collect(), Pace { side: pace.side / 4, ..pace });
        let [scan, queue, moka] = [0, 1, 2].map(|peer| figures[peer].1);
        report.times(&name(what, "scan"), scan);
        report.times(&name(what, "timers"), if queue.ratio > moka.ratio { queue } else { moka });
    }
}

/// Lets a million sessions expire together. Measures their delivery, and the renewals of others meanwhile.
fn mass_expiry(report: &mut Report, pace: Pace) {
    let names = ["sessions_mass_expiry/delay_queue", "sessions_mass_expiry_renew/quiet"];
    if !names.iter().any(|name| report.wants(name)) {
        return;
    }
    const COUNT: u64 = 1_000_000;
    let mut nanos: [Vec<f64>; 4] = Default::default();
    for _ in 0..pace.repetitions.min(3) {
        let clock = ManualClock::new();
        let sessions = Sessions::<u64, Value>::with_clock(clock.clone());
        let mut expired = sessions.expired();
        let others = Vec::from_iter((0..1_000).map(|key| (key, sessions.open(&key))));
        let start_all = || {
            (1_000..1_000 + COUNT).for_each(|key| _ = sessions.try_insert(key, [key; 4], TTL / 4));
        };
        let renew_while = |goes_on: &dyn Fn() -> bool| {
            let (start, mut rounds) = (Instant::now(), 0.0);
            while rounds == 0.0 || goes_on() {
                // The manual clock does not advance, so only another TTL makes each renewal a CAS.
                let ttl = TTL + Duration::from_micros(rounds as u64);
                assert!(others.iter().all(|(key, token)| sessions.renew(key, *token, ttl).is_ok()));
                rounds += 1.0;
            }
            start.elapsed().as_nanos() as f64 / rounds / others.len() as f64
        };
        let mut deliver_all = || {
            let start = Instant::now();
            clock.advance(TTL / 4);
            assert_eq!(
                expired.iter().take(COUNT as usize).map(hint::black_box).count() as u64,
                COUNT
            );
            start.elapsed().as_nanos() as f64 / COUNT as f64
        };
        start_all();
        nanos[0].push(deliver_all());
        nanos[1].push(drain_delay_queue(COUNT));
        start_all();
        thread::scope(|scope| {
            let receiver = scope.spawn(deliver_all);
            nanos[2].push(renew_while(&|| !receiver.is_finished()));
        });
        let start = Instant::now();
        nanos[3].push(renew_while(&|| start.elapsed() < Duration::from_millis(100)));
    }
    report.times(names[0], Figure::of(&nanos[0], &nanos[1]));
    report.times(names[1], Figure::of(&nanos[2], &nanos[3]));
}

/// Returns the nanoseconds per session that a `DelayQueue` and its map take to deliver `count` expiries.
fn drain_delay_queue(count: u64) -> f64 {
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("timers need no resources").block_on(tokio::task::unconstrained(async {
        let queue = Queue::new(&Handle::current());
        (0..count).for_each(|key| _ = queue.open(&key));
        tokio::time::sleep(2 * TTL).await;
        let (start, mut cx) = (Instant::now(), Context::from_waker(Waker::noop()));
        for _ in 0..count {
            let it = &mut *queue.0.lock();
            let Poll::Ready(Some(timer)) = it.timers.poll_expired(&mut cx) else {
                panic!("all are due")
            };
            hint::black_box(it.entries.remove(timer.get_ref()));
        }
        start.elapsed().as_nanos() as f64 / count as f64
    }))
}

pub(crate) fn sessions(report: &mut Report, pace: Pace) {
    let number = |number: u64| number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    requests(report, pace, ("100k", 100_000), number);
    requests(report, pace, ("str100k", 100_000), |number| format!("session-{number:016x}"));
    requests(report, pace, ("1m", 1_000_000), number);
    mass_expiry(report, pace);
}
