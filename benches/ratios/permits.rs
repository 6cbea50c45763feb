//! Uncontended permits and shared leases, against a plain lease and against keyed primitives without a TTL.

use std::hint::black_box;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};

use dashmap::DashMap;
use key_mutex::tokio::KeyRwLock;
use leasehold::Leases;
use tokio::sync::Semaphore;

use crate::leases::{Keys, TERM, key};
use crate::measure::{Pace, Side, compare};
use crate::report::Report;

const KEYS: usize = 16;

/// Returns a side that acquires a random free key in one poll, and releases it.
fn side<'a, F: Future>(name: &'static str, acquire: impl Fn(u64) -> F + 'a) -> Side<'a> {
    let mut keys = Keys::new(0..KEYS, 0, 0);
    Side::repeat(name, move || {
        let polled = pin!(acquire(keys.draw())).poll(&mut Context::from_waker(Waker::noop()));
        assert!(black_box(&polled).is_ready(), "{name} had to wait");
    })
}

pub(crate) fn permits(report: &mut Report, pace: Pace) {
    let me = Leases::<u64>::default().holder("worker", TERM);
    let mut run = |name: &str, ours: Side<'_>, (peer_name, peer): (&str, Side<'_>)| {
        if ["plain", peer_name].iter().any(|other| report.wants(&format!("permits_{name}/{other}")))
        {
            for (other, figure) in
                compare(vec![ours, side("plain", |key| me.acquire(key)), peer], pace)
            {
                report.times(&format!("permits_{name}/{other}"), figure);
            }
        }
    };
    for (limit, taken) in [(4, 0), (1_000, 0), (1_000, 999)] {
        let hold = |index| me.permit(key(index % KEYS), limit).wait().expect("a slot is free");
        let _held: Vec<_> = (0..KEYS * taken).map(hold).collect();
        // The fastest form: the keys exist already, and are never removed.
        let map: DashMap<_, _> =
            (0..KEYS).map(|index| (key(index), Arc::new(Semaphore::new(limit - taken)))).collect();
        let peer = side("semaphore", |key| {
            map.get(&key).expect("it was inserted").clone().acquire_owned()
        });
        run(
            &format!("{taken}_of_{limit}"),
            side("ours", |key| me.permit(key, limit)),
            ("semaphore", peer),
        );
    }
    let locks = KeyRwLock::<u64, ()>::new();
    run(
        "shared",
        side("ours", |key| me.shared(key)),
        ("key_mutex", side("key_mutex", |key| locks.read(key))),
    );
    run(
        "exclusive",
        side("ours", |key| me.exclusive(key)),
        ("key_mutex", side("key_mutex", |key| locks.write(key))),
    );
}
