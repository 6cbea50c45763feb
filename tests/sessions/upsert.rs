//! `upsert`, beyond what the simulation and the search cover.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;

use leasehold::sessions::TryInsertError;

use super::{TTL, by_hand};
use crate::support::Task;
use crate::support::keys::planned_panic;
use crate::support::schedules::repeats;
use crate::support::threads::spawn_in;

#[test]
fn racing_upserts_create_each_value_once() {
    // Values of this size are boxed.
    let (sessions, _) = by_hand::<[u64; 16]>();
    let created = AtomicU64::new(0);
    let keys = repeats(5_000);
    let create = || {
        created.fetch_add(1, Relaxed);
        [0; 16]
    };
    let count = |key| sessions.upsert(&key, TTL, |it| it.get_or_insert_with(create)[15] += 1);
    thread::scope(|scope| {
        for _ in 0..3 {
            spawn_in(scope, || (0..keys).try_for_each(count).unwrap());
        }
    });
    assert_eq!(created.load(Relaxed), keys);
    assert!((0..keys).all(|key| sessions.revoke(&key).unwrap()[15] == 3));
}

#[test]
fn what_a_closure_leaves_before_it_panics_counts() {
    let (sessions, _) = by_hand::<u64>();
    let expired = sessions.expired();
    for left in [None, Some(1), Some(2), None] {
        let leave = |value: &mut Option<u64>| {
            *value = left;
            planned_panic()
        };
        assert!(catch_unwind(AssertUnwindSafe(|| sessions.upsert(&1, TTL, leave))).is_err());
        assert_eq!(sessions.get(&1), left);
    }
    let stats = sessions.stats();
    assert_eq!((stats.grants, stats.releases, expired.try_recv()), (1, 1, None));
}

#[test]
fn an_upsert_does_not_overtake_a_waiting_insert() {
    let (sessions, _) = by_hand::<u64>();
    sessions.try_insert(1, 7, TTL).unwrap();
    let mut waiter = Task::waiting(sessions.insert(1, 8, TTL));
    assert_eq!(sessions.upsert(&1, TTL, Option::take), Ok(Some(7)));
    assert!(matches!(sessions.upsert(&1, TTL, Option::take), Err(TryInsertError::Held { .. })));
    assert!(waiter.run().unwrap().is_ok());
}
