//! One request of each kind. All threads of a pool share the instance.

use std::cell::Cell;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use leasehold::reads::ReadLease;
use leasehold::table::{HolderId, LeaseTable};
use leasehold::{Flights, Holder, Key, KeyedLock, KeyedRwLock, Leases, LockedMap, Sessions};

const TERM: Duration = Duration::from_secs(600);

/// Acquires and releases a key.
pub(super) type Request = Box<dyn Fn(u64) + Sync>;

/// A name, and a function that creates an instance and returns the request on it.
pub(super) type Kind = (&'static str, fn() -> Request);

pub(super) const KINDS: &[Kind] = &[
    ("table_u64", || table(|key| key)),
    ("table_uuid", || table(u128::from)),
    ("table_new_keys", || table(new_key)),
    ("session_renew", session_renew),
    ("session_new_keys", session_new_keys),
    ("lock", lock),
    ("read", || holding(KeyedRwLock::<u64>::new(), |lock, key| lock.read(key).wait())),
    ("value", value),
    ("lease", || holding(holder(), |me, key| me.acquire(key).wait().unwrap())),
    ("new_holder", new_holder),
    ("permit", || holding(holder(), |me, key| me.permit(key, 4).wait().unwrap())),
    ("ends", ends),
    ("flight", flight),
    ("read_lease", read_lease),
];

/// Returns one of a thread's 1,024 recurring keys.
pub(super) fn key(thread: usize, index: u64) -> u64 {
    (((thread as u64) << 32) | (index % 1024)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 1
}

/// Returns a key that no request has had.
fn new_key(key: u64) -> u128 {
    static THREADS: AtomicU64 = AtomicU64::new(0);
    thread_local! {
        // Relaxed: any read-modify-write gives each thread its own range.
        static NEXT: Cell<u64> = Cell::new(THREADS.fetch_add(1, Ordering::Relaxed) << 32);
    }
    u128::from(NEXT.replace(NEXT.get() + 1)) << 64 | u128::from(key)
}

/// Returns a request that drops what `acquire` returns.
fn holding<S: Sync + 'static, G>(
    state: S,
    acquire: impl Fn(&S, u64) -> G + Sync + 'static,
) -> Request {
    Box::new(move |key| drop(acquire(&state, key)))
}

fn holder() -> Holder<u64> {
    Leases::default().holder("worker", TERM)
}

fn table<K: Key>(to_key: impl Fn(u64) -> K + Sync + 'static) -> Request {
    let table = LeaseTable::<K>::new();
    let me = HolderId::mint();
    Box::new(move |key| drop(table.try_acquire(&to_key(key), me, TERM).unwrap()))
}

/// The first request for a key inserts its session.
fn session_renew() -> Request {
    holding(Sessions::<u128, u64>::new(), |sessions, key| {
        if sessions.with(&key.into(), |session| session.renew(TERM).unwrap()).is_err() {
            sessions.try_insert(u128::from(key), 0, TERM).unwrap();
        }
    })
}

fn session_new_keys() -> Request {
    holding(Sessions::<u128, u64>::new(), |sessions, key| {
        let key = new_key(key);
        sessions.remove(&key, sessions.try_insert(key, 0, TERM).unwrap()).unwrap()
    })
}

fn lock() -> Request {
    holding(KeyedLock::<u64>::new(), |lock, key| lock.lock(key).wait())
}

fn value() -> Request {
    holding(LockedMap::<u64, u64>::new(), |map, key| *map.lock(key).wait().get_or_insert(0) += 1)
}

fn new_holder() -> Request {
    holding(Leases::<u64>::default(), |leases, key| {
        leases.holder("worker", TERM).acquire(key).wait().unwrap()
    })
}

fn ends() -> Request {
    let me = holder();
    holding((me.leases().ends_bounded(16), me), |(_, me), key| me.acquire(key).wait().unwrap())
}

fn flight() -> Request {
    holding(Flights::<u64, u64>::with_term(TERM), |flights, key| {
        let call = pin!(flights.run(key, async |_| key).into_future());
        let result = call.poll(&mut Context::from_waker(Waker::noop()));
        assert!(matches!(result, Poll::Ready(Ok(_))));
    })
}

fn read_lease() -> Request {
    let lease = holder().acquire(0).wait().unwrap();
    let served = ReadLease::new();
    served.serve(&lease, 7_u64).unwrap();
    holding((served, lease), |(served, _), _| served.read(|value| *value).unwrap().value)
}
