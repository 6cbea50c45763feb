//! `shrink_to_fit` and `memory_bytes`: what a shrink gives back, and what it must leave alone.
#![cfg(any(target_os = "linux", target_os = "android"))]

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Barrier;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use leasehold::Sessions;
use leasehold::clock::ManualClock;

use super::stall::{Stalling, stall};
use super::{DAY, LONG, TTL, by_hand};
use crate::support::channel::{Sender, channel};
use crate::support::keys::{Census, OPS, Odd, has_acted, meanwhile, planned_panic};
use crate::support::schedules::repeats;
use crate::support::threads::spawn_in;

const BURST: u64 = 6_000;
/// One key in so many outlives a burst.
const INTERVAL: u64 = 1_000;

fn survivors() -> Vec<u64> {
    Vec::from_iter((0..BURST).step_by(INTERVAL as usize))
}

/// Starts a session for each key of a burst, and then ends all but the [`survivors`].
fn burst<K: leasehold::Key, V: Send + 'static>(
    sessions: &Sessions<K, V>,
    key: impl Fn(u64) -> K,
    value: impl Fn(u64) -> V,
) {
    for id in 0..BURST {
        assert!(sessions.try_insert(key(id), value(id), DAY).is_ok());
    }
    for id in (0..BURST).filter(|id| id % INTERVAL != 0) {
        sessions.revoke(&key(id)).unwrap();
    }
}

thread_local!(static DROPS: Cell<u64> = const { Cell::new(0) });

/// Counts its drops. `None` is a niche of the `bool`, so zeros are a `Some` of this type.
struct Counted<const WORDS: usize>([u64; WORDS], #[expect(dead_code, reason = "the niche")] bool);

impl<const WORDS: usize> Drop for Counted<WORDS> {
    fn drop(&mut self) {
        DROPS.set(DROPS.get() + 1);
    }
}

fn assert_each_value_comes_out_once<const WORDS: usize>() {
    DROPS.set(0);
    let (sessions, _) = by_hand();
    let value = |id| Counted::<WORDS>([id; WORDS], true);
    burst(&sessions, |id| id, value);
    sessions.shrink_to_fit();

    // The drop meets purged cells, and some that were reused with their run, but not used.
    let later = BURST..BURST + 3_501;
    for id in later.clone() {
        let was_empty = sessions.upsert(&id, DAY, |found| found.replace(value(id)).is_none());
        assert_eq!(was_empty, Ok(true));
    }
    for id in survivors().into_iter().chain(later.clone()) {
        assert_eq!(sessions.read(&id, |value| value.0), Some([id; WORDS]));
    }
    drop(sessions);
    assert_eq!(DROPS.get(), later.end);
}

#[test]
fn inv_69_a_purged_cell_has_no_value_for_an_insert_or_the_drop() {
    assert_each_value_comes_out_once::<1>();
    // This one is boxed.
    assert_each_value_comes_out_once::<16>();
}

#[test]
fn memory_bytes_counts_boxed_values_and_unread_expiries() {
    let (sessions, clock) = by_hand::<[u8; 1_000]>();
    let expired = sessions.expired();
    (0..BURST).for_each(|id| _ = sessions.try_insert(id, [0; 1_000], TTL).unwrap());
    let of_values = 1_000 * BURST as usize;
    assert!(sessions.memory_bytes() > of_values);
    clock.advance(TTL);
    sessions.sweep();
    assert!(sessions.memory_bytes() > of_values);
    assert_eq!(expired.try_iter().count() as u64, BURST);
    assert!(sessions.memory_bytes() < of_values / 2);
}

#[test]
fn a_shrink_of_small_or_full_sessions_allocates_nothing() {
    let (sessions, _) = by_hand::<u64>();
    for ids in [0..1, 1..BURST + 1] {
        ids.for_each(|id| _ = sessions.try_insert(id, id, DAY).unwrap());
        sessions.sweep();
        let before = sessions.memory_bytes();
        sessions.shrink_to_fit();
        // The stress build has OS pages of one byte, and its table's pages wear out.
        assert!(sessions.memory_bytes() <= before || cfg!(leasehold_tiny));
    }
}

#[test]
fn inv_69_a_shrink_keeps_the_values_that_wait_for_a_receiver_or_are_borrowed() {
    let (sessions, clock) = by_hand::<u64>();
    let expired = sessions.expired();
    burst(&sessions, |id| id, |id| id);
    let outlast = |value: &mut u64| {
        clock.advance(DAY);
        sessions.shrink_to_fit();
        *value += 1;
    };
    sessions.with(&0, |mut session| outlast(&mut session)).unwrap();
    sessions.shrink_to_fit();

    let mut values = Vec::from_iter(expired.try_iter().map(|it| it.value));
    values.sort_unstable();
    assert_eq!(values[0], 1);
    assert_eq!(values[1..], survivors()[1..]);
}

/// Shrinks its sessions when it is dropped, and reports the name of its thread.
struct Shrinking(Sessions<u64, Option<Shrinking>>, Sender<Option<String>>);

impl Drop for Shrinking {
    fn drop(&mut self) {
        self.0.shrink_to_fit();
        _ = self.1.send(thread::current().name().map(str::to_owned));
    }
}

#[test]
fn a_shrink_leaves_destructors_to_the_background_and_they_may_shrink_too() {
    let (sessions, clock) = by_hand();
    let (dropped, has_dropped) = channel();
    burst(&sessions, |id| id, |_| None);
    assert!(sessions.try_insert(BURST, Some(Shrinking(sessions.clone(), dropped)), TTL).is_ok());
    clock.advance(TTL);
    sessions.shrink_to_fit();
    assert_eq!(has_dropped.recv_timeout(LONG).unwrap().as_deref(), Some("leasehold-drop"));
}

#[test]
fn a_shrink_gives_back_a_burst_that_has_expired_without_a_sweep() {
    let (sessions, clock) = by_hand::<[u64; 8]>();
    (0..5 * BURST).for_each(|id| _ = sessions.try_insert(id, [id; 8], TTL).unwrap());
    let peak = sessions.memory_bytes();
    clock.advance(TTL);
    sessions.shrink_to_fit();
    assert!(sessions.memory_bytes() < peak / 3, "{peak}, then {}", sessions.memory_bytes());
    assert_eq!(sessions.stats().expirations, 5 * BURST);
}

/// The sweeper keeps the pages that it works on, so it can take more than one call.
#[test]
fn default_sessions_give_back_a_burst_while_their_sweeper_runs() {
    let sessions = Sessions::<u64, [u64; 8]>::new();
    let mut expired = sessions.expired();
    (0..5 * BURST).for_each(|id| _ = sessions.try_insert(id, [id; 8], DAY).unwrap());
    let peak = sessions.memory_bytes();
    (0..5 * BURST).for_each(|id| _ = sessions.revoke(&id).unwrap());
    let shrink_beside_expiries = |_| {
        for id in 0..100 {
            sessions.try_insert(id, [id; 8], Duration::from_micros(100 * (id + 1))).unwrap();
        }
        sessions.shrink_to_fit();
        for _ in 0..100 {
            let session = expired.recv_timeout(LONG).unwrap();
            assert_eq!(session.value, [session.key; 8]);
        }
        sessions.memory_bytes()
    };
    let least = (0..5).map(shrink_beside_expiries).min().unwrap();
    assert!(least < peak / 3 || cfg!(leasehold_tiny), "{least} of {peak} bytes are left");
}

#[test]
fn a_key_that_panics_in_a_shrink_loses_no_session_and_stops_no_expiry() {
    for op in OPS {
        let clock = ManualClock::new();
        let sessions = Sessions::<Odd, u64>::builder().clock(clock.clone()).sweep_by_hand().build();
        let expired = sessions.expired();
        let census = Census::new();
        burst(&sessions, |id| Odd::new(id, &census), |id| id);
        meanwhile(op, || planned_panic());
        _ = catch_unwind(AssertUnwindSafe(|| sessions.shrink_to_fit()));
        if !has_acted() {
            meanwhile(op, || ());
        }

        sessions.shrink_to_fit();
        assert_eq!(sessions.len(), survivors().len());
        clock.advance(DAY);
        assert_eq!(expired.try_iter().count(), survivors().len());
    }
}

/// A walk reads the clock once for each page. The page after the stall can begin before its cursor.
#[test]
fn walks_see_each_session_once_beside_a_shrink() {
    type Count = fn(&Sessions<u64, u64>) -> usize;
    let walks: [Count; 3] = [Sessions::len, |it| it.keys().len(), |it| it.list(|_, _| ()).len()];
    for (walk, nth) in walks.into_iter().flat_map(|walk| [2, 7, 21].map(|nth| (walk, nth))) {
        let clock = Stalling(ManualClock::new());
        let sessions = Sessions::<u64, u64>::builder().clock(clock).sweep_by_hand().build();
        (0..BURST).for_each(|id| _ = sessions.try_insert(id, id, DAY).unwrap());
        (0..BURST).filter(|id| id % 20 != 0).for_each(|id| _ = sessions.revoke(&id));
        let other = sessions.clone();
        let (count, has_stalled) = stall(nth, move || other.shrink_to_fit(), || walk(&sessions));
        assert_eq!((count as u64, has_stalled), (BURST / 20, true));
    }
}

#[test]
fn parallel_bursts_beside_two_shrinkers_keep_their_values() {
    let (sessions, _) = by_hand::<[u64; 4]>();
    let running = AtomicU64::new(2);
    let start = Barrier::new(4);
    let work = |thread: u64| {
        for round in 0..repeats(20) {
            let first = (2 * round + thread) * BURST;
            let insert = |id| (id, sessions.try_insert(id, [id; 4], DAY).unwrap());
            for (id, token) in Vec::from_iter((first..first + BURST / 3).map(insert)) {
                assert_eq!(sessions.remove(&id, token), Ok([id; 4]));
            }
        }
    };
    thread::scope(|scope| {
        let work = &work;
        let running = &running;
        let start = &start;
        for thread in 0..2 {
            spawn_in(scope, move || {
                start.wait();
                let result = catch_unwind(AssertUnwindSafe(|| work(thread)));
                running.fetch_sub(1, Relaxed);
                result.unwrap();
            });
            spawn_in(scope, || {
                start.wait();
                while running.load(Relaxed) > 0 {
                    sessions.shrink_to_fit();
                    thread::yield_now();
                }
            });
        }
    });
    assert!(sessions.is_empty());
}
