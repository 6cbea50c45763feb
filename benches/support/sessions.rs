//! Sessions with a value and a sliding TTL: in `Sessions`, in [`Heaps`] and in `moka`.

use std::hash::BuildHasher;
use std::hint::black_box;
use std::sync::{Arc, Once};
use std::thread;
use std::time::Duration;

use foldhash::fast::RandomState;
use leasehold::sessions::SessionToken;
use leasehold::{Key, Sessions};
use parking_lot::Mutex;

use crate::heaps::{Entry, Heaps};
use crate::threads::together;

pub type Value = [u64; 4];
pub const TTL: Duration = Duration::from_secs(3600);

pub trait Store<K>: Sync {
    type Token: Copy + Send;
    fn open(&self, key: K) -> Self::Token;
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

    #[inline(always)]
    fn open(&self, key: K) -> SessionToken {
        self.try_insert(key, Value::default(), TTL).expect("the key is new")
    }

    #[inline(always)]
    fn renew(&self, key: &K, token: SessionToken) -> bool {
        self.renew(key, token, TTL).is_ok()
    }

    #[inline(always)]
    fn touch(&self, key: &K, token: SessionToken) -> bool {
        let touched = self.with(key, |mut session| {
            session[0] += 1;
            session.token() == token && session.renew(TTL).is_ok()
        });
        touched == Ok(true)
    }

    #[inline(always)]
    fn upsert(&self, key: &K) -> bool {
        self.upsert(key, TTL, |value| value.get_or_insert_default()[0] += 1).is_ok()
    }

    #[inline(always)]
    fn read(&self, key: &K) -> Option<u64> {
        self.read(key, |value| value[0])
    }

    #[inline(always)]
    fn close(&self, key: &K, token: SessionToken) -> Option<Value> {
        self.remove(key, token).ok()
    }
}

impl<K: Key> Store<K> for Heaps<K, Value> {
    type Token = u64;

    #[inline(always)]
    fn open(&self, key: K) -> u64 {
        self.insert(key, Value::default(), TTL)
    }

    #[inline(always)]
    fn renew(&self, key: &K, token: u64) -> bool {
        let renew =
            |it: &mut Entry<Value>, deadline| (it.token == token).then(|| it.deadline = deadline);
        self.with(key, renew).flatten().is_some()
    }

    #[inline(always)]
    fn touch(&self, key: &K, token: u64) -> bool {
        let touch = |entry: &mut Entry<Value>, deadline| {
            entry.value[0] += 1;
            (entry.token == token).then(|| entry.deadline = deadline)
        };
        self.with(key, touch).flatten().is_some()
    }

    #[inline(always)]
    fn upsert(&self, key: &K) -> bool {
        let touch = |entry: &mut Entry<Value>, deadline| {
            entry.value[0] += 1;
            entry.deadline = deadline;
        };
        self.with(key, touch).is_some()
    }

    #[inline(always)]
    fn read(&self, key: &K) -> Option<u64> {
        self.with(key, |entry, _| entry.value[0])
    }

    #[inline(always)]
    fn close(&self, key: &K, token: u64) -> Option<Value> {
        self.remove(key, token)
    }
}

/// A cache with a time to idle and no size limit, in which every `get` renews. It has no tokens to check.
///
/// A value is behind its own mutex, so that a change needs no new entry.
pub type Moka<K> = moka::sync::Cache<K, Arc<Mutex<Value>>, RandomState>;

pub fn moka<K: Key>(ttl: Duration) -> Moka<K> {
    moka::sync::Cache::builder().time_to_idle(ttl).build_with_hasher(RandomState::default())
}

impl<K: Key> Store<K> for Moka<K> {
    type Token = ();

    #[inline(always)]
    fn open(&self, key: K) {
        self.insert(key, Arc::default());
    }

    #[inline(always)]
    fn renew(&self, key: &K, (): ()) -> bool {
        self.get(key).is_some()
    }

    #[inline(always)]
    fn touch(&self, key: &K, (): ()) -> bool {
        self.upsert(key)
    }

    #[inline(always)]
    fn upsert(&self, key: &K) -> bool {
        self.get(key).map(|value| value.lock()[0] += 1).is_some()
    }

    #[inline(always)]
    fn read(&self, key: &K) -> Option<u64> {
        self.get(key).map(|value| value.lock()[0])
    }

    #[inline(always)]
    fn close(&self, key: &K, (): ()) -> Option<Value> {
        self.remove(key).map(|value| *value.lock())
    }
}

/// Asserts that each renewing call, made after `pause`, lets its session outlast a younger one.
fn assert_renews(store: &impl Store<u64>, pause: Duration, outlasts: impl Fn(u64, u64) -> bool) {
    let [first, second, ..] = [0, 1, 2, 3].map(|key| store.open(key));
    thread::sleep(pause);
    assert!(store.renew(&0, first));
    assert!(store.touch(&1, second));
    assert!(store.upsert(&2));
    assert!((0..3).all(|key| outlasts(key, 3)), "each call moves a deadline");
    assert_eq!([0, 1, 2].map(|key| store.read(&key)), [Some(0), Some(1), Some(1)]);
}

fn assert_all_sides_renew() {
    const PAUSE: Duration = Duration::from_millis(100);
    let sessions = Sessions::<u64, Value>::new();
    assert_renews(&sessions, PAUSE, |key, other| {
        sessions.remaining(&other) < sessions.remaining(&key)
    });

    let heaps = Heaps::<u64, Value>::new(TTL);
    let deadline = |key| heaps.with(&key, |entry, _| entry.deadline);
    assert_renews(&heaps, PAUSE, |key, other| deadline(other) < deadline(key));

    // `moka` shows no deadline, so the other entry has to expire. `contains_key` does not renew.
    let ttl = Duration::from_secs(2);
    let cache = moka(ttl);
    assert_renews(&cache, ttl / 2, |key, other| {
        while cache.contains_key(&other) {
            thread::sleep(PAUSE);
        }
        cache.contains_key(&key)
    });
}

#[derive(Clone, Copy, Debug)]
pub enum Call {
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

impl<K: Key, T: Copy> Client<K, T> {
    /// Makes a call on the next session.
    #[inline(always)]
    fn call(&mut self, store: &impl Store<K, Token = T>, call: Call, key: fn(u64) -> K) {
        let Client { sessions, at, next_key } = self;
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
                *token = store.open(own.clone());
            }
        }
    }
}

/// Fills a store, replaces each session `turnovers` times, and returns a function that times calls on so many threads.
pub fn filled<K: Key, S: Store<K>>(
    store: S,
    live: u64,
    turnovers: u64,
    key: fn(u64) -> K,
) -> impl Fn(Call, usize, u64) -> Duration {
    static PROBE: Once = Once::new();
    PROBE.call_once(assert_all_sides_renew);
    let mut clients = [0, 1 << 40].map(|first| {
        let open = |number| (key(number), store.open(key(number)));
        let sessions = Vec::from_iter((first..first + live / 2).map(open));
        Client { sessions, at: 0, next_key: first + live }
    });
    for _ in 0..turnovers * live / 2 {
        for client in &mut clients {
            client.call(&store, Call::Replace, key);
        }
    }
    let clients = clients.map(|mut client| {
        // Otherwise values would be used in the order in which they were allocated.
        let order = RandomState::default();
        client.sessions.sort_by_cached_key(|(key, _)| order.hash_one(key));
        Mutex::new(client)
    });
    move |call, threads, operations| {
        let store = &store;
        together(threads, operations, |thread| {
            let mut client = clients[thread].lock();
            move || client.call(store, call, key)
        })
    }
}
