//! Uncontended permits and shared leases, against keyed primitives without a TTL.

use std::hint::black_box;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bench_support::leases::{Keys, TERM, key};
use dashmap::DashMap;
use foldhash::fast::RandomState;
use key_mutex::tokio::KeyRwLock;
use leasehold::{Leases, RwLeases};
use tokio::sync::Semaphore;

use crate::cells::pair;
use crate::measure::Pace;
use crate::report::Report;

const KEYS: usize = 16;

/// Returns an operation that acquires a random free key in one poll, and releases it.
fn request<F: Future>(
    acquire: impl Fn(u64) -> F,
    is_granted: impl Fn(&F::Output) -> bool,
) -> impl FnMut() {
    let mut keys = Keys::new(0..KEYS, 0, 0);
    move || {
        let polled = pin!(acquire(keys.draw())).poll(&mut Context::from_waker(Waker::noop()));
        assert!(matches!(black_box(&polled), Poll::Ready(result) if is_granted(result)));
    }
}

pub(crate) fn permits(report: &Report, pace: Pace) {
    let me = Leases::<u64>::default().holder("worker", TERM);
    for (limit, taken) in [(4, 0), (1_000, 999)] {
        let hold = |index| me.permit(key(index % KEYS), limit).wait().expect("a slot is free");
        let _held: Vec<_> = (0..KEYS * taken).map(hold).collect();
        // The fastest form: the keys exist already, and are never removed.
        let map: DashMap<_, _, RandomState> =
            (0..KEYS).map(|index| (key(index), Arc::new(Semaphore::new(limit - taken)))).collect();
        let semaphore = |key| map.get(&key).expect("it was inserted").clone();
        let ours = request(|key| me.permit(key, limit), Result::is_ok);
        let peer = request(|key| semaphore(key).acquire_owned(), Result::is_ok);
        pair(report, pace, &format!("permits_{taken}_of_{limit}/semaphore"), ours, peer);
    }
    let me = RwLeases::<u64>::default().holder("worker", TERM);
    let locks = KeyRwLock::<u64, ()>::new();
    let ours = request(|key| me.shared(key), Result::is_ok);
    let peer = request(|key| locks.read(key), |_guard| true);
    pair(report, pace, "permits_shared/key_mutex", ours, peer);
}
