//! What one thread can observe.

use std::mem::ManuallyDrop;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::sessions::{SessionError, SessionToken, TryInsertError};
use leasehold::{Fence, RecvTimeoutError, Sessions};

use super::{DAY, TTL, by_hand};
use crate::support::keys::{Odd, planned_panic};
use crate::support::panics::for_each_panic;
use crate::support::{TICK, Task};

#[test]
fn inv_67_at_its_deadline_a_session_is_gone_for_every_call_without_a_sweep() {
    type IsGone = fn(&Sessions<u64, u64>, SessionToken) -> bool;
    let calls: [IsGone; 12] = [
        |it, token| it.check(&1, token) == Err(SessionError::Expired),
        |it, token| it.renew(&1, token, TTL) == Err(SessionError::Expired),
        |it, token| it.update(&1, token, |_| ()) == Err(SessionError::Expired),
        |it, token| it.remove(&1, token) == Err(SessionError::Expired),
        |it, _| it.with(&1, |_| ()) == Err(SessionError::Expired),
        |it, _| it.revoke(&1).is_none(),
        |it, _| it.get(&1).is_none(),
        |it, _| !it.contains_key(&1),
        |it, _| it.is_empty(),
        |it, _| it.keys().is_empty(),
        |it, _| it.try_insert(1, 0, TTL).is_ok(),
        |it, _| Task::new(it.insert(1, 0, TTL)).poll().is_some(),
    ];
    for ttl in [TICK, TTL, 13 * DAY, 30 * DAY, 285 * 365 * DAY] {
        for (number, is_gone) in calls.into_iter().enumerate() {
            for is_due in [false, true] {
                let (sessions, clock) = by_hand();
                let expired = sessions.expired();
                let token = sessions.try_insert(1, 7, ttl).unwrap();
                clock.advance(if is_due { ttl } else { ttl - TICK });
                assert_eq!(is_gone(&sessions, token), is_due, "call {number}, {ttl:?}");
                let delivered = Vec::from_iter(expired.try_iter().map(|it| (it.token, it.value)));
                assert_eq!(delivered, Vec::from_iter(is_due.then_some((token, 7))));
            }
        }
    }
}

#[test]
fn inv_68_the_last_renewal_decides_the_deadline() {
    for [first, last] in [[DAY, TTL], [TTL, DAY], [Duration::MAX, TTL], [TTL, 20 * DAY]] {
        let (sessions, clock) = by_hand();
        let expired = sessions.expired();
        let token = sessions.try_insert(1, 7, 2 * DAY).unwrap();
        for ttl in [first, last] {
            sessions.renew(&1, token, ttl).unwrap();
            sessions.sweep();
        }
        clock.advance(last - TICK);
        assert_eq!((expired.try_recv(), sessions.remaining(&1)), (None, Some(TICK)));
        clock.advance(TICK);
        assert_eq!(expired.try_recv().unwrap().value, 7);
    }
}

#[test]
fn zero_has_expired_at_once_and_max_never_does() {
    let (sessions, clock) = by_hand();
    let expired = sessions.expired();
    let zero = sessions.try_insert(0, 0, Duration::ZERO).unwrap();
    let never = sessions.try_insert(1, 1, Duration::MAX).unwrap();
    let cut = sessions.try_insert(2, 2, TTL).unwrap();
    assert_eq!(sessions.renew(&2, cut, Duration::ZERO), Ok(()));
    assert_eq!(expired.try_iter().map(|it| it.value).sum::<u64>(), 2);
    assert_eq!(sessions.renew(&0, zero, TTL), Err(SessionError::Expired));

    clock.advance(Duration::MAX);
    assert_eq!((expired.try_recv(), sessions.remaining(&1)), (None, Some(Duration::MAX)));
    assert_eq!(sessions.remove(&1, never), Ok(1));
    assert_eq!(sessions.remove(&1, never), Err(SessionError::NotFound));
}

#[test]
fn a_token_of_other_sessions_is_rejected_and_a_later_one_is_larger() {
    let [(earlier, _), (later, _)] = [by_hand(), by_hand()];
    let old = earlier.try_insert(1, 7, TTL).unwrap();
    let new = later.try_insert(1, 8, TTL).unwrap();
    assert!(old < new && old.to_string() < new.to_string());
    // Even with the number of the very session.
    let forged = format!("{}{}", &old.to_string()[..16], &new.to_string()[16..]).parse().unwrap();
    for token in [old, forged, SessionToken::INVALID] {
        assert_eq!(later.remove(&1, token), Err(SessionError::NotOwner { remaining: TTL }));
        assert_eq!(later.renew(&2, token, TTL), Err(SessionError::NotFound));
    }
    assert_eq!(later.remove(&1, new.to_string().parse().unwrap()), Ok(8));

    let (fence, next) = (Fence::new(), later.try_insert(1, 9, TTL).unwrap());
    assert!(fence.admit(next.fence()).is_ok() && fence.admit(new.fence()).is_err());
}

#[test]
fn malformed_tokens_do_not_parse() {
    let digits = "1".repeat(31);
    let accented = "é".repeat(16);
    for text in
        ["", &digits, &format!("+{digits}"), &format!("{digits}11"), &"0".repeat(32), &accented]
    {
        assert!(text.parse::<SessionToken>().is_err(), "{text}");
    }
    assert!(format!("{digits}F").parse::<SessionToken>().is_ok());
}

#[test]
fn a_session_that_was_seen_expired_stays_so_if_the_clock_steps_back() {
    let (sessions, clock) = by_hand();
    let token = sessions.try_insert(1, 7, TTL).unwrap();
    clock.advance(TTL);
    assert_eq!(sessions.get(&1), None);
    clock.step_back(2 * TTL);
    assert_eq!(sessions.renew(&1, token, TTL), Err(SessionError::Expired));
    assert!(sessions.try_insert(1, 8, TTL).is_ok());
}

#[test]
fn inv_72_expired_sessions_leave_their_room_to_others() {
    let millis = Arc::new(AtomicU64::new(1_700_000_000_123));
    let time = millis.clone();
    let builder = Sessions::builder().clock(move || Duration::from_millis(time.load(Relaxed)));
    let sessions = builder.max_capacity(1).build();
    sessions.try_insert(1_u64, 1_u64, 30 * DAY).unwrap();
    assert_eq!(sessions.try_insert(1, 2, TTL).unwrap_err().remaining(), Some(30 * DAY));
    assert_eq!(sessions.try_insert(2, 2, TTL), Err(TryInsertError::Full { value: 2 }));
    millis.fetch_add((30 * DAY).as_millis() as u64, Relaxed);
    assert!(sessions.try_insert(2, 2, TTL).is_ok());
    assert_eq!((sessions.keys(), sessions.stats().expirations), (vec![2], 1));
}

#[test]
fn inv_70_a_session_that_expires_under_a_closure_is_delivered_with_its_changes() {
    let (sessions, clock) = by_hand();
    let expired = sessions.expired();
    sessions.try_insert(1, 7, TTL).unwrap();
    let removed = sessions.with(&1, |mut session| {
        clock.advance(TTL);
        assert!(sessions.try_insert(1, 100, TTL).is_ok() && expired.try_recv().is_none());
        *session += 1;
        assert_eq!(
            (session.renew(TTL), session.remaining()),
            (Err(SessionError::Expired), Duration::ZERO)
        );
        session.remove()
    });
    assert_eq!(removed, Ok(Err(SessionError::Expired)));
    assert_eq!((expired.try_recv().unwrap().value, sessions.get(&1)), (8, Some(100)));
}

#[test]
fn a_closure_that_panics_or_reenters_leaves_the_session_usable() {
    let (sessions, _) = by_hand();
    let token = sessions.try_insert(1, 7, TTL).unwrap();
    let update = |act: &dyn Fn()| {
        let change = |value: &mut u64| (*value += 1, act());
        catch_unwind(AssertUnwindSafe(|| sessions.update(&1, token, change))).is_ok()
    };
    assert!(!update(&|| planned_panic()));
    assert!(!update(&|| _ = sessions.revoke(&1)));
    assert!(update(&|| sessions.renew(&1, token, DAY).unwrap()));
    sessions.with(&1, |session| _ = ManuallyDrop::new(session)).unwrap();
    assert_eq!(sessions.remove(&1, token), Ok(10));
}

#[test]
fn receivers_share_the_expiries_and_outlive_the_sessions() {
    let (sessions, clock) = by_hand();
    let [mut one, mut other] = [sessions.expired(), sessions.expired()];
    let values = [1, 2, 3].map(|key| (key, Arc::new(())));
    for (key, value) in &values {
        sessions.try_insert(key, value.clone(), *key as u32 * TTL).unwrap();
    }
    let mut waiting = Task::waiting(one.recv_async());
    clock.advance(2 * TTL);
    drop(sessions);
    assert_eq!(Arc::strong_count(&values[2].1), 1, "the live session's value is dropped");
    let mut keys = [waiting.run().unwrap().unwrap().key, other.recv().unwrap().key];
    keys.sort_unstable();
    assert_eq!(keys, [1, 2]);
    assert_eq!(other.recv_timeout(TTL).unwrap_err(), RecvTimeoutError::Closed);
}

#[test]
fn inv_69_every_value_comes_out_once_whichever_call_of_a_key_panics() {
    for_each_panic(|trial| {
        let clock = ManualClock::new();
        let builder = Sessions::<Odd, Arc<()>>::builder().clock(clock.clone());
        let (sessions, value) = (builder.max_capacity(3).sweep_by_hand().build(), Arc::new(()));
        let expired = sessions.expired();
        let insert = |id| trial.run(|| sessions.try_insert(trial.key(id), value.clone(), TTL).ok());
        let tokens = [1, 2, 3].map(|id| insert(id).flatten());
        let mut waiter = Task::new(sessions.insert(trial.key(1), value.clone(), TTL));
        let mut is_waiting = matches!(trial.run(|| waiter.poll()), Some(None));
        if let [Some(first), Some(second), _] = tokens {
            trial.run(|| sessions.remove(&trial.key(1), first).is_ok());
            trial.run(|| sessions.renew(&trial.key(2), second, 100 * DAY));
        }
        is_waiting = is_waiting && matches!(trial.run(|| waiter.poll()), Some(None));
        // The base of every page is too old after this, so the next calls replace pages.
        clock.advance(60 * DAY);
        trial.run(|| sessions.sweep());
        insert(3);
        insert(4);
        trial.run(|| is_waiting.then(|| waiter.poll()));
        trial.run(|| drop(waiter));

        clock.advance(200 * DAY);
        expired.try_iter().for_each(drop);
        assert_eq!((Arc::strong_count(&value), sessions.len()), (1, 0));
        assert!((1..=3).all(|id| sessions.try_insert(trial.key(id), value.clone(), TTL).is_ok()));
    });
}

#[test]
fn a_scan_leaves_the_expiries_in_the_order_of_their_deadlines() {
    let scans: [fn(&Sessions<u64, u64>); 4] = [
        |it| _ = it.is_empty(),
        |it| _ = it.len(),
        |it| _ = it.keys(),
        |it| _ = it.list(|_, _| ()),
    ];
    for scan in scans {
        // Some of the deadlines are far. With 21 sessions, one stays.
        for count in [20, 21] {
            let (sessions, clock) = by_hand();
            let expired = sessions.expired();
            for key in 1..=count {
                sessions.try_insert(key, key, key as u32 * DAY).unwrap();
            }
            clock.advance(20 * DAY);
            scan(&sessions);
            assert_eq!(Vec::from_iter(expired.try_iter().map(|it| it.key)), Vec::from_iter(1..=20));
        }
    }
}
