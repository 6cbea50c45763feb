//! Calls on `Sessions`, against [`Heaps`].

use std::hash::BuildHasher;
use std::hint::black_box;
use std::time::{Duration, Instant};

use foldhash::fast::RandomState;
use leasehold::sessions::SessionToken;
use leasehold::{Key, Sessions};
use parking_lot::Mutex;

use crate::heaps::{Entry, Heaps};
use crate::measure::{Figure, Pace, Side, compare};
use crate::report::Report;
use crate::threads::together;

type Value = [u64; 4];
const TTL: Duration = Duration::from_secs(3600);

trait Store<K>: Sync {
    type Token: Copy + Send;
    fn open(&self, key: K, ttl: Duration) -> Self::Token;
    fn renew(&self, key: &K, token: Self::Token) -> bool;
    /// Checks the token, renews, and changes the value.
    fn touch(&self, key: &K, token: Self::Token) -> bool;
    /// Does the same without a token.
    fn upsert(&self, key: &K) -> bool;
    fn read(&self, key: &K) -> Option<u64>;
    fn close(&self, key: &K, token: Self::Token) -> Option<Value>;
}

impl<K: Key> Store<K> for Sessions<K, Value> {
    type Token = SessionToken;

    fn open(&self, key: K, ttl: Duration) -> SessionToken {
        self.try_insert(key, Value::default(), ttl).expect("the key is new")
    }

    fn renew(&self, key: &K, token: SessionToken) -> bool {
        self.renew(key, token, TTL).is_ok()
    }

    fn touch(&self, key: &K, token: SessionToken) -> bool {
        let touched = self.with(key, |mut session| {
            session[0] += 1;
            session.token() == token && session.renew(TTL).is_ok()
        });
        touched == Ok(true)
    }

    fn upsert(&self, key: &K) -> bool {
        self.upsert(key, TTL, |value| value.get_or_insert_default()[0] += 1).is_ok()
    }

    fn read(&self, key: &K) -> Option<u64> {
        self.read(key, |value| value[0])
    }

    fn close(&self, key: &K, token: SessionToken) -> Option<Value> {
        self.remove(key, token).ok()
    }
}

impl<K: Key> Store<K> for Heaps<K, Value> {
    type Token = u64;

    fn open(&self, key: K, ttl: Duration) -> u64 {
        self.insert(key, Value::default(), ttl)
    }

    fn renew(&self, key: &K, token: u64) -> bool {
        let renew =
            |it: &mut Entry<Value>, deadline| (it.token == token).then(|| it.deadline = deadline);
        self.with(key, renew).flatten().is_some()
    }

    fn touch(&self, key: &K, token: u64) -> bool {
        let touch = |entry: &mut Entry<Value>, deadline| {
            entry.value[0] += 1;
            (entry.token == token).then(|| entry.deadline = deadline)
        };
        self.with(key, touch).flatten().is_some()
    }

    fn upsert(&self, key: &K) -> bool {
        let touch = |entry: &mut Entry<Value>, deadline| {
            entry.value[0] += 1;
            entry.deadline = deadline;
        };
        self.with(key, touch).is_some()
    }

    fn read(&self, key: &K) -> Option<u64> {
        self.with(key, |entry, _| entry.value[0])
    }

    fn close(&self, key: &K, token: u64) -> Option<Value> {
        self.remove(key, token)
    }
}

#[derive(Clone, Copy, Debug)]
enum Call {
    Renew,
    Touch,
    Upsert,
    Read,
    /// Closes a session, and opens one with a new key.
    Replace,
}

/// The sessions that one thread uses in turn.
struct Client<K, T> {
    sessions: Vec<(K, T)>,
    at: usize,
    next_key: u64,
}

/// Fills a store, and returns a function that times calls on so many threads.
fn filled<K: Key, S: Store<K>>(
    store: S,
    live: u64,
    key: fn(u64) -> K,
) -> impl Fn(Call, usize, u64) -> Duration {
    let clients = [0, 1 << 40].map(|first| {
        let open = |number| (key(number), store.open(key(number), TTL));
        let mut sessions = Vec::from_iter((first..first + live / 2).map(open));
        // Otherwise values would be used in the order in which they were allocated.
        let order = RandomState::default();
        sessions.sort_by_cached_key(|(key, _)| order.hash_one(key));
        Mutex::new(Client { sessions, at: 0, next_key: first + live })
    });
    move |call, threads, operations| {
        let store = &store;
        together(threads, operations, |thread| {
            let mut client = clients[thread].lock();
            move || {
                let Client { sessions, at, next_key } = &mut *client;
                *at = if *at + 1 == sessions.len() { 0 } else { *at + 1 };
                let (own, token) = &mut sessions[*at];
                match call {
                    Call::Renew => assert!(store.renew(own, *token)),
                    Call::Touch => assert!(store.touch(own, *token)),
                    Call::Upsert => assert!(store.upsert(own)),
                    Call::Read => assert!(black_box(store.read(own)).is_some()),
                    Call::Replace => {
                        assert!(store.close(own, *token).is_some());
                        *next_key += 1;
                        *own = key(*next_key);
                        *token = store.open(own.clone(), TTL);
                    }
                }
            }
        })
    }
}

fn calls<K: Key>(report: &mut Report, pace: Pace, label: &str, live: u64, key: fn(u64) -> K) {
    let mut cells = Vec::new();
    for call in [Call::Renew, Call::Touch, Call::Upsert, Call::Read, Call::Replace] {
        for threads in [1, 2] {
            let name = format!("sessions_{label}_{call:?}_t{threads}/heaps").to_lowercase();
            cells.extend(report.wants(&name).then_some((name, call, threads)));
        }
    }
    if cells.is_empty() {
        return;
    }
    let ours = &filled(Sessions::new(), live, key);
    let heaps = &filled(Heaps::new(TTL), live, key);
    for (name, call, threads) in cells {
        let sides = vec![
            Side::new("ours", move |round| ours(call, threads, round.operations)),
            Side::new("heaps", move |round| heaps(call, threads, round.operations)),
        ];
        report.times(&name, compare(sides, Pace { side: pace.side / 4, ..pace })[0].1);
    }
}

/// Times the sweep and the delivery of sessions that have all expired.
fn sweep(report: &mut Report, pace: Pace) {
    const NAME: &str = "sessions_int_100k_sweep/heaps";
    /// Longer than the inserts take, which would otherwise do the work of the sweep.
    const BRIEF: Duration = Duration::from_millis(500);
    const COUNT: usize = 100_000;
    if !report.wants(NAME) {
        return;
    }
    let time = |drain: &dyn Fn() -> usize| {
        let start = Instant::now();
        assert_eq!(drain(), COUNT);
        start.elapsed().as_nanos() as f64 / COUNT as f64
    };
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for _ in 0..pace.repetitions.min(3) {
        let sessions = Sessions::<u64, Value>::builder().sweep_by_hand().build();
        let expired = sessions.expired();
        let heaps = Heaps::new(TTL);
        for key in 0..COUNT as u64 {
            sessions.open(key, BRIEF);
            heaps.open(key, BRIEF);
        }
        std::thread::sleep(BRIEF + BRIEF / 10);
        ours.push(time(&|| expired.try_iter().map(black_box).count()));
        theirs.push(time(&|| heaps.sweep()));
    }
    report.times(NAME, Figure::of(&ours, &theirs));
}

pub(crate) fn session_values(report: &mut Report, pace: Pace) {
    let number = |number: u64| number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let text = |number| format!("session-{number:016x}");
    calls(report, pace, "int_1k", 1_000, number);
    calls(report, pace, "int_100k", 100_000, number);
    calls(report, pace, "str_1k", 1_000, text);
    calls(report, pace, "str_100k", 100_000, text);
    sweep(report, pace);
}
