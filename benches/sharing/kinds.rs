//! One request of each kind. All threads share one lock, holder or map.

use std::cell::RefCell;
use std::collections::HashMap;
use std::future::poll_fn;
use std::hint::black_box;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use leasehold::sessions::SessionToken;
use leasehold::table::{HolderId, LeaseTable};
use leasehold::{Flights, Holder, KeyedLock, KeyedRwLock, LeasedMap, Leases, LockedMap, Sessions};

/// Acquires a key, calls the closure, and releases the key.
pub(crate) type Request = Box<dyn Fn(u64, &dyn Fn()) + Sync>;
type Kind = (&'static str, fn() -> Request);

/// One counter for all threads. The model must find that it moves in every request.
pub(crate) const CONTROL: &str = "shared_counter";
const TERM: Duration = Duration::from_secs(3600);

pub(crate) const KINDS: &[Kind] = &[
    (CONTROL, || holding(AtomicU64::new(0), |count, _| count.fetch_add(1, Relaxed))),
    ("table", || table(|key| key)),
    ("table_uuid", || table(u128::from)),
    ("table_string", || table(|key| format!("{key:036x}"))),
    ("lock", || holding(lock(), |lock, key| lock.lock(key).wait())),
    ("lock_reported", || holding(lock().warn_after(TERM), |lock, key| lock.try_lock(key))),
    ("lock_async", || holding(lock(), |lock, key| ready(lock.lock(key).timeout(TERM)).unwrap())),
    ("lock_all", || holding(lock(), |lock, key| lock.lock_all([key, !key]).wait())),
    ("read", || holding(KeyedRwLock::<u64>::new(), |lock, key| lock.read(key).wait())),
    ("write", || holding(KeyedRwLock::<u64>::new(), |lock, key| lock.write(key).wait())),
    ("value", || value(|count| Some(count.unwrap_or(0) + 1))),
    ("value_churn", || value(|count| count.xor(Some(1)))),
    ("lease", || holding(holder(), |me, key| me.acquire(key).wait().unwrap())),
    ("new_holder", new_holder),
    ("acquire_all", || holding(holder(), |me, key| me.acquire_all([key, !key]).wait().unwrap())),
    ("permit", || holding(holder(), |me, key| me.permit(key, 4).wait().unwrap())),
    ("renew_for", renew_for),
    ("run", run),
    ("ends", ends),
    ("leased_map", leased_map),
    ("flight", flight),
    ("session_renew", session_renew),
    ("session_churn", session_churn),
];

/// Gives a request's state cache lines of its own. Every thread reads it, so a busy neighbour on the heap would count.
fn isolated(request: impl Fn(u64, &dyn Fn()) + Sync + 'static) -> Request {
    #[repr(align(64))]
    struct Aligned<T>(T);
    let request = Aligned(request);
    Box::new(move |key, during| {
        let Aligned(request) = black_box(&request);
        request(key, during);
    })
}

/// Returns a request that holds what `acquire` returns.
fn holding<S: Sync + 'static, G: 'static>(state: S, acquire: fn(&S, u64) -> G) -> Request {
    isolated(move |key, during| {
        let _held = black_box(acquire(&state, key));
        during();
    })
}

fn lock() -> KeyedLock<u64> {
    KeyedLock::new()
}

fn holder() -> Holder<u64> {
    Leases::default().holder("worker", TERM)
}

fn poll<F: Future>(future: Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

fn ready<F: Future>(future: F) -> F::Output {
    let Poll::Ready(output) = poll(pin!(future)) else { panic!("the key is not free") };
    output
}

/// Work that is pending once.
fn work() -> impl Future<Output = ()> {
    let mut polls = [Poll::Pending, Poll::Ready(())].into_iter();
    poll_fn(move |_| polls.next().expect("it is polled twice"))
}

fn finish<T, E>(future: impl Future<Output = Result<T, E>>, during: &dyn Fn()) {
    let mut future = pin!(future);
    assert!(poll(future.as_mut()).is_pending());
    during();
    assert!(ready(future).is_ok());
}

/// The raw table. The keys are built beforehand, so that the allocator does not count.
fn table<K: leasehold::Key>(to_key: fn(u64) -> K) -> Request {
    let table = LeaseTable::<K>::new();
    let me = HolderId::mint();
    let keys = Vec::from_iter((0..1024).map(to_key));
    isolated(move |key, during| {
        let _held = black_box(table.try_acquire(&keys[key as usize % 1024], me, TERM).unwrap());
        during();
    })
}

fn value(update: fn(Option<u64>) -> Option<u64>) -> Request {
    holding((LockedMap::<u64, u64>::new(), update), |(map, update), key| {
        let mut guard = map.lock(key).wait();
        *guard = update(*guard);
        guard
    })
}

fn new_holder() -> Request {
    holding(Leases::<u64>::default(), |leases, key| {
        leases.holder("worker", TERM).acquire(key).wait().unwrap()
    })
}

fn renew_for() -> Request {
    holding(holder(), |me, key| {
        let mut lease = me.acquire(key).wait().unwrap();
        lease.renew_for(TERM * 10).unwrap();
        lease
    })
}

fn run() -> Request {
    let me = holder();
    isolated(move |key, during| {
        let mut lease = ready(me.acquire(key).timeout(TERM)).unwrap();
        finish(lease.run(async |_| work().await), during);
    })
}

fn ends() -> Request {
    let me = holder();
    holding((me.leases().ends_bounded(16), me), |(_, me), key| me.acquire(key).wait().unwrap())
}

fn leased_map() -> Request {
    let me = holder();
    holding((LeasedMap::<u64, u64>::new(&me.leases()), me), |(map, me), key| {
        let lease = me.acquire(key).wait().unwrap();
        map.update(&lease, |count| *count.get_or_insert(0) += 1).unwrap();
        lease
    })
}

fn flight() -> Request {
    let flights = Flights::<u64, ()>::with_term(TERM);
    isolated(move |key, during| {
        finish(flights.run(key, async |_| work().await).into_future(), during);
    })
}

/// A heartbeat and an update. The first request of a key inserts its session.
fn session_renew() -> Request {
    holding(Sessions::<u64, u64>::new(), |sessions, key| {
        thread_local!(static TOKENS: RefCell<HashMap<u64, SessionToken>> = RefCell::default());
        let insert = || sessions.try_insert(key, 0, TERM).unwrap();
        let token = TOKENS.with_borrow_mut(|tokens| *tokens.entry(key).or_insert_with(insert));
        sessions.renew(&key, token, TERM).unwrap();
        sessions.update(&key, token, |count| *count += 1).unwrap();
    })
}

fn session_churn() -> Request {
    holding(Sessions::<u64, u64>::new(), |sessions, key| {
        sessions.remove(&key, sessions.try_insert(key, 0, TERM).unwrap()).unwrap()
    })
}
