//! Races with the real sweeper, and user code that blocks.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use leasehold::Sessions;
use leasehold::clock::ManualClock;
use leasehold::sessions::SessionError;

use super::{DAY, LONG, TTL};
use crate::support::channel::channel;
use crate::support::keys::planned_panic;
use crate::support::schedules::repeats;
use crate::support::threads::spawn_in;

#[test]
fn inv_69_each_value_comes_out_once_with_all_its_updates() {
    let (sessions, updates) = (Sessions::<u64, (u64, u64)>::new(), AtomicU64::new(0));
    let (mut expired, rounds) = (sessions.expired(), repeats(10_000));
    let work = |thread: u64| {
        let (mut rng, mut out) = (fastrand::Rng::with_seed(thread), Vec::new());
        for id in thread * rounds..(thread + 1) * rounds {
            // Hot keys race with each other, and new ones make pages move.
            let (key, ttl) =
                (if rng.bool() { rng.u64(..4) } else { id }, Duration::from_micros(rng.u64(..200)));
            let inserted = match rng.u8(..20) {
                0 => sessions
                    .insert(key, (id, 0), ttl)
                    .timeout(ttl)
                    .wait()
                    .map_err(|it| it.into_value()),
                _ => sessions.try_insert(key, (id, 0), ttl).map_err(|it| it.into_value()),
            };
            let Ok(token) = inserted.map_err(|value| out.push(value)) else { continue };
            _ = sessions.renew(&key, token, ttl);
            let own = sessions.update(&key, token, |value| assert_eq!(value.0, id));
            if own
                .and(
                    sessions
                        .with(&rng.u64(..4), |mut any| any.1 += 1)
                        .inspect(|()| _ = updates.fetch_add(1, Relaxed)),
                )
                .is_ok()
            {
                out.extend(if rng.bool() {
                    sessions.remove(&key, token).ok()
                } else {
                    sessions.revoke(&rng.u64(..4))
                });
            }
        }
        out
    };
    let mut out = thread::scope(|scope| {
        let threads = [0, 1, 2].map(|thread| spawn_in(scope, move || work(thread)));
        Vec::from_iter(threads.into_iter().flat_map(|thread| thread.join().unwrap()))
    });
    while out.len() < 3 * rounds as usize {
        out.push(expired.recv_timeout(LONG).unwrap().value);
    }
    out.sort_unstable();
    assert!(out.iter().map(|value| value.0).eq(0..3 * rounds));
    assert_eq!(out.iter().map(|value| value.1).sum::<u64>(), updates.into_inner());
    assert_eq!((expired.try_recv(), sessions.len()), (None, 0));
}

#[test]
fn a_slow_receiver_loses_none_of_a_mass_expiry_and_delays_nothing() {
    let clock = ManualClock::new();
    let sessions = Sessions::<u64, u64>::with_clock(clock.clone());
    let (expired, count) = (sessions.expired(), repeats(50_000));
    (0..count).for_each(|key| _ = sessions.try_insert(key, key, TTL).unwrap());
    let token = sessions.try_insert(count, 0, DAY).unwrap();
    clock.advance(TTL);
    let start = std::time::Instant::now();
    while sessions.stats().expirations < count {
        sessions.renew(&count, token, DAY).unwrap();
        assert!(start.elapsed() < LONG, "the sweeper waits for the receiver");
    }
    let mut values = Vec::from_iter(expired.try_iter().map(|it| it.value));
    values.sort_unstable();
    assert!(values.into_iter().eq(0..count));
}

#[test]
fn inv_71_a_closure_that_blocks_delays_only_other_users_of_its_value() {
    let clock = ManualClock::new();
    let sessions = &Sessions::<u64, u64>::with_clock(clock.clone());
    let mut expired = sessions.expired();
    let token = sessions.try_insert(0, 7, TTL).unwrap();
    let ((entered, has_entered), (resume, may_resume)) = (channel(), channel::<()>());
    thread::scope(|scope| {
        let block =
            move |value: &mut u64| (entered.send(()), may_resume.recv_timeout(LONG), *value += 1);
        spawn_in(scope, move || sessions.update(&0, token, block).unwrap());
        has_entered.recv_timeout(LONG).unwrap();
        let reader = spawn_in(scope, move || sessions.update(&0, token, |_| ()));
        sessions.renew(&0, token, TTL).unwrap();
        // So many keys that some share the blocked key's page.
        for key in 1..=500 {
            sessions.try_insert(key, key, TTL).unwrap();
            assert_eq!(sessions.get(&key), Some(key));
        }
        clock.advance(TTL);
        assert!((0..500).all(|_| expired.recv_timeout(LONG).unwrap().key != 0));
        assert_eq!(reader.join().unwrap(), Err(SessionError::Expired));
        sessions.try_insert(0, 0, TTL).unwrap();
        resume.send(()).unwrap();
        assert_eq!(expired.recv_timeout(LONG).unwrap().value, 8);
    });
}

/// Runs a closure when it is dropped.
struct OnDrop(Option<Box<dyn FnOnce() + Send>>);

impl Drop for OnDrop {
    fn drop(&mut self) {
        self.0.take().unwrap()();
    }
}

#[test]
fn without_a_receiver_values_are_dropped_whatever_other_destructors_do() {
    let clock = ManualClock::new();
    let sessions = Sessions::<u64, OnDrop>::with_clock(clock.clone());
    let ((dropped, drops), (resume, may_resume)) = (channel(), channel::<()>());
    let insert = |key: u64, then: Box<dyn FnOnce() + Send>| {
        let dropped = dropped.clone();
        let act = move || (dropped.send(thread::current().name().map(str::to_owned)), then()).1;
        sessions.try_insert(key, OnDrop(Some(Box::new(act))), TTL).unwrap();
    };
    let assert_dropped = |count| {
        for _ in 0..count {
            let on = drops.recv_timeout(LONG / 2).unwrap();
            assert!(
                on.as_deref() != Some("leasehold-sweeper")
                    && on.as_deref() != thread::current().name()
            );
        }
    };
    insert(0, Box::new(move || _ = may_resume.recv_timeout(LONG)));
    insert(1, Box::new(|| planned_panic()));
    (2..20).for_each(|key| insert(key, Box::new(|| ())));
    clock.advance(TTL);
    // A successor finds this one expired.
    insert(0, Box::new(|| ()));
    assert_dropped(20);
    clock.advance(TTL);
    assert_dropped(1);
    resume.send(()).unwrap();
}

#[test]
fn values_that_wait_behind_the_most_blocked_destructors_are_dropped_when_one_returns() {
    let (sessions, clock) = super::by_hand::<OnDrop>();
    let (entered, has_entered) = channel();
    let mut resumes = Vec::from_iter((0..70).map(|key| {
        let (resume, may_resume) = channel::<()>();
        let entered = entered.clone();
        let block = move || _ = (entered.send(key), may_resume.recv_timeout(LONG));
        sessions.try_insert(key, OnDrop(Some(Box::new(block))), TTL).unwrap();
        Some(resume)
    }));
    clock.advance(TTL);
    sessions.sweep();
    let mut blocked = Vec::from_iter((0..65).map(|_| has_entered.recv_timeout(LONG / 2).unwrap()));
    assert!(has_entered.recv_timeout(Duration::from_millis(100)).is_err());
    for _ in 0..5 {
        resumes[blocked.pop().unwrap() as usize] = None;
        blocked.push(has_entered.recv_timeout(LONG / 2).unwrap());
    }
}

#[test]
fn inv_71_closures_that_run_back_to_back_starve_no_waiter() {
    let (sessions, _) = super::by_hand::<u64>();
    let token = sessions.try_insert(1, 0, TTL).unwrap();
    // Returns whether a call that waits during one closure comes before the next closure of that thread.
    let is_served_next = |pause| {
        thread::scope(|scope| {
            let hold = |value: &mut u64| {
                *value = 0;
                spawn_in(scope, || sessions.update(&1, token, |value| *value = 1).unwrap());
                thread::sleep(pause);
            };
            sessions.update(&1, token, hold).unwrap();
            sessions.get(&1) == Some(1)
        })
    };
    // On a busy machine, the other thread needs longer to park.
    let mut pauses = [3, 10, 30, 90, 270, 850].map(Duration::from_millis).into_iter();
    assert!(pauses.any(|pause| (0..20).all(|_| is_served_next(pause))));
}

#[test]
fn inv_70_without_a_receiver_a_value_that_expires_under_a_closure_is_dropped_in_the_background() {
    let (sessions, clock) = super::by_hand();
    let (dropped, has_dropped) = channel();
    let report = move || _ = dropped.send(thread::current().name().map(str::to_owned));
    let token = sessions.try_insert(1, OnDrop(Some(Box::new(|| ()))), TTL).unwrap();
    let outlast = |value: &mut OnDrop| {
        clock.advance(TTL);
        sessions.sweep();
        value.0 = Some(Box::new(report));
    };
    sessions.update(&1, token, outlast).unwrap();
    assert_eq!(has_dropped.recv_timeout(LONG).unwrap().as_deref(), Some("leasehold-drop"));
}
