//! Calls that are preempted or overtaken at the worst moment, and inserts that are rejected.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;
use std::time::Duration;

use leasehold::Sessions;
use leasehold::clock::ManualClock;
use leasehold::sessions::{InsertError, Session, SessionError, SessionToken, TryInsertError};

use super::stall::{Stalling, place, stall};
use super::{LONG, by_hand};
use crate::support::Task;
use crate::support::channel::channel;
use crate::support::keys::{Census, Odd, Op, meanwhile, planned_panic};
use crate::support::schedules::repeats;
use crate::support::threads::spawn_in;

const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(10);

/// Returns sessions whose key 1 expires at 10 s, and its token.
fn stalling() -> (Sessions<u64, u64>, ManualClock, SessionToken) {
    let clock = ManualClock::new();
    let sessions = Sessions::builder().clock(Stalling(clock.clone())).sweep_by_hand().build();
    let token = sessions.try_insert(1, 7, TTL).unwrap();
    (sessions, clock, token)
}

fn limited() -> (Sessions<u64, u64>, ManualClock) {
    let clock = ManualClock::new();
    (Sessions::builder().clock(clock.clone()).max_capacity(1).sweep_by_hand().build(), clock)
}

#[test]
fn a_stalled_renewal_does_not_undo_a_later_one() {
    let (sessions, clock, token) = stalling();
    clock.advance(SECOND);
    let other = sessions.clone();
    let meanwhile = move || {
        clock.advance(8 * SECOND);
        other.renew(&1, token, TTL).unwrap();
        clock.advance(3 * SECOND);
    };
    assert_eq!(stall(1, meanwhile, || sessions.renew(&1, token, TTL)), (Ok(()), true));
    assert_eq!(sessions.remaining(&1), Some(TTL));
}

#[test]
fn a_stalled_check_reports_at_most_the_ttl() {
    let (sessions, clock, token) = stalling();
    let other = sessions.clone();
    let meanwhile = move || {
        clock.advance(9 * SECOND);
        other.renew(&1, token, TTL).unwrap();
    };
    assert_eq!(stall(1, meanwhile, || sessions.check(&1, token)), (Ok(TTL), true));
}

#[test]
fn inv_67_a_stalled_renewal_does_not_revive_a_session_that_a_scan_has_missed() {
    type Scan = fn(&Sessions<u64, u64>) -> usize;
    let scans: [Scan; 3] = [Sessions::len, |it| it.keys().len(), |it| it.list(|_, _| ()).len()];
    for scan in scans {
        let (sessions, clock, token) = stalling();
        clock.advance(9 * SECOND);
        let other = sessions.clone();
        let meanwhile = move || {
            clock.advance(2 * SECOND);
            assert_eq!(scan(&other), 0);
        };
        let (renewed, _) = stall(1, meanwhile, || sessions.renew(&1, token, TTL));
        assert_eq!(renewed, Err(SessionError::Expired));
    }
}

#[test]
fn a_stalled_insert_or_shortening_counts_its_ttl_from_its_end() {
    let (sessions, clock, token) = stalling();
    let pass = || {
        let clock = clock.clone();
        move || clock.advance(3 * SECOND)
    };
    stall(1, pass(), || sessions.renew(&1, token, SECOND).unwrap());
    assert_eq!(sessions.remaining(&1), Some(SECOND));
    stall(1, pass(), || sessions.try_insert(2, 0, SECOND).unwrap());
    assert_eq!(sessions.remaining(&2), Some(SECOND));
}

#[test]
fn the_last_drop_during_a_sweep_loses_no_expiry() {
    let clock = ManualClock::new();
    let sessions = Sessions::<u64, u64>::with_clock(clock.clone());
    let mut expired = sessions.expired();
    let count = repeats(100_000);
    (0..count).for_each(|key| _ = sessions.try_insert(key, key, TTL).unwrap());
    clock.advance(TTL);
    while sessions.stats().expirations == 0 {
        thread::yield_now();
    }
    drop(sessions);
    assert_eq!(expired.iter().count() as u64, count);
}

type Inserted = Result<SessionToken, InsertError<u64>>;
type Inserting = std::pin::Pin<Box<dyn Future<Output = Inserted> + Send>>;

/// An executor that polls inside the waker.
struct Eager(Mutex<(Inserting, Poll<Inserted>)>);

impl Wake for Eager {
    fn wake(self: Arc<Self>) {
        let waker = Waker::from(self.clone());
        let (insert, result) = &mut *self.0.lock().unwrap();
        *result = insert.as_mut().poll(&mut Context::from_waker(&waker));
    }
}

#[test]
fn an_insert_that_is_polled_in_its_waker_finds_the_room_of_the_expired_session() {
    let (sessions, clock) = limited();
    sessions.try_insert(1, 7, TTL).unwrap();
    let own = sessions.clone();
    let insert: Inserting = Box::pin(async move { own.insert(1, 8, TTL).await });
    let task = Arc::new(Eager(Mutex::new((insert, Poll::Pending))));
    task.clone().wake();
    clock.advance(TTL);
    sessions.sweep();
    assert!(matches!(task.0.lock().unwrap().1, Poll::Ready(Ok(_))));
}

#[test]
fn a_call_that_waits_for_a_closure_returns_when_that_removes_the_session() {
    let (sessions, _) = by_hand::<u64>();
    sessions.try_insert(1, 7, TTL).unwrap();
    let (got, has_got) = channel();
    thread::scope(|scope| {
        let sessions = &sessions;
        let removed = sessions.with(&1, |session| {
            spawn_in(scope, move || got.send(sessions.get(&1)));
            // The reader probably parks meanwhile. The result is the same if it does not.
            thread::sleep(Duration::from_millis(20));
            (session.remove(), has_got.recv_timeout(LONG))
        });
        assert_eq!(removed, Ok((Ok(7), Ok(None))));
    });
}

#[test]
fn a_full_insert_is_a_refusal_and_nothing_else() {
    let (sessions, clock) = limited();
    let old = sessions.try_insert(1, 7, TTL).unwrap();
    clock.advance(TTL);
    sessions.try_insert(2, 8, TTL).unwrap();
    assert_eq!(sessions.try_insert(1, 9, TTL), Err(TryInsertError::Full { value: 9 }));
    assert_eq!(sessions.insert(1, 9, TTL).wait(), Err(InsertError::Full { value: 9 }));
    assert_eq!(
        sessions.upsert(&1, TTL, |_| unreachable!()),
        Err::<(), _>(TryInsertError::Full { value: () })
    );
    assert_eq!(sessions.check(&1, old), Err(SessionError::Expired));
    let stats = sessions.stats();
    assert_eq!((stats.grants, stats.releases, stats.refusals), (2, 0, 3));
}

#[test]
fn a_turn_that_is_cancelled_or_missed_is_no_session() {
    let (sessions, clock) = by_hand();
    sessions.try_insert(1, 7, TTL).unwrap();
    let [cancelled, _missed] = [8, 9].map(|value| Task::waiting(sessions.insert(1, value, TTL)));
    sessions.revoke(&1);
    drop(cancelled);
    clock.advance(2 * TTL);
    sessions.sweep();
    assert_eq!(sessions.with(&1, |_| ()), Err(SessionError::NotFound));
    let stats = sessions.stats();
    assert_eq!((stats.grants, stats.releases, stats.expirations), (1, 0, 0));
}

#[test]
fn renewals_record_the_time_that_was_left() {
    let (sessions, clock, token) = stalling();
    clock.advance(4 * SECOND);
    sessions.renew(&1, token, TTL).unwrap();
    sessions.with(&1, |session| session.renew(TTL)).unwrap().unwrap();
    sessions.upsert(&1, TTL, |_| ()).unwrap();
    let samples = sessions.stats().renewal_remaining;
    assert_eq!((samples.count(), samples.sum()), (3, 26 * SECOND));
}

/// The closure's own inserts replace the page in which its session was found.
#[test]
fn a_closure_renews_a_session_that_has_moved() {
    let (sessions, clock, _) = stalling();
    let renewed = sessions.with(&1, |session| {
        for key in 2..5_000 {
            sessions.try_insert(key, key, TTL).unwrap();
        }
        clock.advance(SECOND);
        session.renew(TTL)
    });
    assert_eq!(renewed, Ok(Ok(())));
    assert_eq!(sessions.remaining(&1), Some(TTL));
}

/// The key's next session has the slot of the closure's.
#[test]
fn a_closure_does_not_renew_its_successor() {
    let (sessions, clock, _) = stalling();
    let renewed = sessions.with(&1, |session| {
        clock.advance(TTL);
        sessions.try_insert(1, 8, SECOND).unwrap();
        session.renew(TTL)
    });
    assert_eq!(renewed, Ok(Err(SessionError::Expired)));
    assert_eq!(sessions.remaining(&1), Some(SECOND));
}

#[test]
fn a_call_that_waits_for_a_closure_notices_the_deadline_without_a_sweeper() {
    let (sessions, clock) = by_hand::<u64>();
    sessions.try_insert(1, 7, TTL).unwrap();
    let (done, has_returned) = channel();
    thread::scope(|scope| {
        let hang = |_: Session<'_, _, _>| {
            spawn_in(scope, || done.send(sessions.get(&1)));
            // The test passes however long this takes. It only lets the other thread park first.
            thread::sleep(Duration::from_millis(50));
            clock.advance(TTL);
            has_returned.recv_timeout(LONG).ok()
        };
        assert_eq!(sessions.with(&1, hang), Ok(Some(None)));
    });
}

#[test]
fn a_rejected_value_is_dropped_if_its_key_panics_in_drop() {
    let census = Census::new();
    let sessions = Sessions::<Odd, Arc<()>>::builder().max_capacity(0).sweep_by_hand().build();
    let value = Arc::new(());
    let try_insert = |key| drop(sessions.try_insert(key, value.clone(), TTL));
    let wait = |key| drop(sessions.insert(key, value.clone(), TTL).wait());
    for insert in [&try_insert as &dyn Fn(Odd), &wait] {
        meanwhile(Op::Drop, || planned_panic());
        assert!(catch_unwind(AssertUnwindSafe(|| insert(Odd::new(1, &census)))).is_err());
        assert_eq!(Arc::strong_count(&value), 1);
    }
}

/// The renewal has read the clock in time, and makes its CAS after the scan has found the session overdue.
#[test]
fn a_scan_counts_a_session_whose_renewal_comes_before_its_end() {
    thread_local!(static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) });
    let clock = || {
        let now = NOW.get();
        place();
        now
    };
    let stall_at = |&nth: &usize| {
        NOW.set(Duration::ZERO);
        let sessions = Sessions::<u64, u64>::builder().clock(clock).sweep_by_hand().build();
        let token = sessions.try_insert(1, 7, TTL).unwrap();
        let other = sessions.clone();
        let renew = move || {
            NOW.set(SECOND);
            _ = other.renew(&1, token, TTL);
            NOW.set(TTL);
        };
        NOW.set(TTL);
        let (count, has_stalled) = stall(nth, renew, || sessions.len());
        assert_eq!(count, usize::from(sessions.contains_key(&1)));
        has_stalled
    };
    assert!((1..).take_while(stall_at).count() > 0);
}
