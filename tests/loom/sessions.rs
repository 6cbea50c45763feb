//! Loom models of `Sessions`. In each, every value must come out exactly once.

use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use leasehold::Sessions;
use leasehold::clock::ManualClock;
use leasehold::sessions::{Expiries, SessionError, SessionToken, TryInsertError};

use crate::support::{TERM, explore};

fn sessions() -> (Sessions<u64, u64>, Expiries<u64, u64>, ManualClock) {
    let clock = ManualClock::new();
    let sessions = Sessions::builder().clock(clock.clone()).sweep_by_hand().build();
    let expired = sessions.expired();
    (sessions, expired, clock)
}

fn values(expired: &mut Expiries<u64, u64>) -> Vec<u64> {
    expired.try_iter().map(|it| it.value).collect()
}

/// Runs `act` on a thread whose clock is `ahead` of the others', as if they had read it earlier and were then paused.
fn later<T>(ahead: Duration, act: impl FnOnce() -> T) -> T {
    AHEAD.with(|it| it.set(ahead));
    act()
}

loom::thread_local!(static AHEAD: std::cell::Cell<Duration> = Default::default());

fn skewed() -> (Sessions<u64, u64>, Expiries<u64, u64>) {
    let sessions = Sessions::builder().clock(|| AHEAD.with(|it| it.get())).sweep_by_hand().build();
    let expired = sessions.expired();
    (sessions, expired)
}

/// Either the renewal wins and nothing expires, or the session is delivered and the renewal fails.
#[test]
fn a_session_renewal_against_the_sweeper() {
    explore(3, &["renewed", "expired"], |outcomes| {
        let (sessions, mut expired) = skewed();
        let token = sessions.try_insert(1, 7, TERM).unwrap();
        let (one, other) = (sessions.clone(), sessions.clone());
        let (renewed, ()) = outcomes.race_two(
            move || one.renew(&1, token, 2 * TERM),
            move || later(TERM, || other.sweep()),
        );
        let (delivered, left) = later(TERM, || (values(&mut expired), sessions.get(&1)));
        match renewed {
            Ok(()) => assert_eq!((delivered, left), (vec![], Some(7))),
            Err(error) => {
                assert_eq!((error, delivered, left), (SessionError::Expired, vec![7], None));
            }
        }
        outcomes.reach(if renewed.is_ok() { "renewed" } else { "expired" });
    });
}

/// A renewal that read the clock in time cannot revive a session that a reader has seen expired.
#[test]
fn a_session_renewal_against_a_reader_after_the_deadline() {
    explore(3, &["renewed", "expired"], |outcomes| {
        let (sessions, _expired) = skewed();
        let token = sessions.try_insert(1, 7, TERM).unwrap();
        let other = sessions.clone();
        let (renewed, seen) = outcomes.race_two(
            move || sessions.renew(&1, token, Duration::MAX).is_ok(),
            move || later(TERM, || other.get(&1)),
        );
        assert_eq!(seen, renewed.then_some(7));
        outcomes.reach(if renewed { "renewed" } else { "expired" });
    });
}

/// Whichever of the two ends the expired session delivers its value, and never the successor's.
#[test]
fn a_successors_insert_against_the_sweeper() {
    explore(3, &["done"], |outcomes| {
        let (sessions, mut expired, clock) = sessions();
        let first = sessions.try_insert(1, 7, TERM).unwrap();
        clock.advance(TERM);
        let (one, other) = (sessions.clone(), sessions.clone());
        let (next, ()) =
            outcomes.race_two(move || one.try_insert(1, 8, TERM).unwrap(), move || other.sweep());
        assert!(next > first);
        assert_eq!((values(&mut expired), sessions.remove(&1, next)), (vec![7], Ok(8)));
        outcomes.reach("done");
    });
}

/// The inserter is paused for longer than its TTL, before or after the CAS that binds its value.
#[test]
fn a_slow_insert_against_the_sweeper() {
    explore(2, &["expired", "alive"], |outcomes| {
        let (sessions, mut expired) = skewed();
        let (one, other) = (sessions.clone(), sessions.clone());
        let (token, ()) = outcomes.race_two(
            move || one.try_insert(1, 7, TERM).unwrap(),
            move || later(2 * TERM, || other.sweep()),
        );
        let removed = sessions.remove(&1, token).ok();
        let delivered = later(2 * TERM, || values(&mut expired));
        assert_eq!(Vec::from_iter(removed.into_iter().chain(delivered)), [7]);
        outcomes.reach(if removed.is_some() { "alive" } else { "expired" });
    });
}

/// The copy of the page may miss the inserter's holder field, which leads to the value.
#[test]
fn a_session_insert_against_a_page_replacement() {
    explore(2, &["done"], |outcomes| {
        let (sessions, _expired, _) = sessions();
        sessions.try_insert(1, 1, Duration::MAX).unwrap();
        let insert = |key: u64| {
            let sessions = sessions.clone();
            move || sessions.try_insert(key, key, TERM).unwrap()
        };
        outcomes.race_two(insert(2), insert(3));
        assert_eq!([1, 2, 3].map(|key| sessions.revoke(&key)), [1, 2, 3].map(Some));
        outcomes.reach("done");
    });
}

/// A closure renews in the slot that its call has found. If that page is replaced meanwhile, the copy gets the renewal.
#[test]
fn a_renewal_in_a_closure_against_a_page_replacement() {
    explore(1, &["done"], |outcomes| {
        let (sessions, _expired, _) = sessions();
        sessions.try_insert(1, 1, TERM).unwrap();
        sessions.try_insert(2, 2, TERM).unwrap();
        let other = sessions.clone();
        let renewed = sessions.with(&1, |session| {
            // The race begins only here, which keeps the lookup out of the schedules.
            let inserter = loom::thread::spawn(move || other.try_insert(3, 3, TERM).unwrap());
            loom::thread::yield_now();
            let renewed = session.renew(2 * TERM);
            inserter.join().unwrap();
            renewed
        });
        assert_eq!(renewed, Ok(Ok(())));
        assert_eq!(sessions.remaining(&1), Some(2 * TERM));
        outcomes.reach("done");
    });
}

/// The expiry has the update exactly if the update succeeded.
#[test]
fn a_session_update_against_the_sweeper() {
    explore(3, &["updated", "too late"], |outcomes| {
        let (sessions, mut expired) = skewed();
        let token = sessions.try_insert(1, 7, TERM).unwrap();
        let (one, other) = (sessions.clone(), sessions.clone());
        let (is_updated, ()) = outcomes.race_two(
            move || one.update(&1, token, |value| *value += 1).is_ok(),
            move || later(TERM, || other.sweep()),
        );
        assert_eq!(values(&mut expired), [7 + u64::from(is_updated)]);
        outcomes.reach(if is_updated { "updated" } else { "too late" });
    });
}

/// The successor's value takes the cell of the removed one. A stale caller must not reach it, and a waiting one is woken.
#[test]
fn a_session_update_against_a_removal_and_a_successor() {
    explore(3, &["updated", "too late"], |outcomes| {
        let (sessions, _expired, _) = sessions();
        let token = sessions.try_insert(1, 7, TERM).unwrap();
        let (one, other) = (sessions.clone(), sessions.clone());
        let (is_updated, removed) = outcomes.race_two(
            move || one.update(&1, token, |value| *value += 1).is_ok(),
            move || (other.remove(&1, token), other.try_insert(1, 100, TERM)).0,
        );
        assert_eq!((removed, sessions.get(&1)), (Ok(7 + u64::from(is_updated)), Some(100)));
        outcomes.reach(if is_updated { "updated" } else { "too late" });
    });
}

/// A receiver that is about to wait does not miss an expiry, and a cancelled insert passes its key on.
#[test]
fn a_receiver_and_a_cancelled_insert_against_an_expiry() {
    explore(2, &["done"], |outcomes| {
        let (sessions, mut expired) = skewed();
        sessions.try_insert(1, 7, TERM).unwrap();
        let (one, other) = (sessions.clone(), sessions.clone());
        let receive = move || {
            _ = pin!(one.insert(1, 8, 9 * TERM))
                .poll(&mut Context::from_waker(Waker::noop()))
                .map(|it| one.remove(&1, it.unwrap()));
            expired.recv().unwrap().value
        };
        let (received, _) = outcomes.race_two(receive, move || later(TERM, || other.get(&1)));
        assert_eq!((received, sessions.try_insert(1, 9, TERM).is_ok()), (7, true));
        outcomes.reach("done");
    });
}

/// The closures take turns, so only one creates the value, and the other sees it.
#[test]
fn two_upserts_of_a_new_session() {
    explore(2, &["first", "second"], |outcomes| {
        let (sessions, _expired, _) = sessions();
        let count = || {
            let sessions = sessions.clone();
            move || sessions.upsert(&1, TERM, |it| it.replace(it.unwrap_or(0) + 1)).unwrap()
        };
        let seen = outcomes.race_two(count(), count());
        assert!(matches!(seen, (None, Some(1)) | (Some(1), None)), "{seen:?}");
        assert_eq!(sessions.revoke(&1), Some(2));
        outcomes.reach(if seen.0.is_none() { "first" } else { "second" });
    });
}

/// The lease may end before, under or after the closure that creates its value.
#[test]
fn a_session_upsert_against_the_sweeper() {
    explore(2, &["expired", "alive"], |outcomes| {
        let (sessions, mut expired) = skewed();
        let one = sessions.clone();
        let other = sessions.clone();
        outcomes.race_two(
            move || one.upsert(&1, TERM, |it| *it = Some(7)).unwrap(),
            move || later(2 * TERM, || other.len()),
        );
        let removed = sessions.revoke(&1);
        let delivered = values(&mut expired);
        assert_eq!(Vec::from_iter(removed.into_iter().chain(delivered)), [7]);
        outcomes.reach(if removed.is_some() { "alive" } else { "expired" });
    });
}

/// With room for one session and only one key, an insert finds either the key held or room.
#[test]
fn a_session_insert_against_a_removal_at_the_limit() {
    explore(3, &["held", "inserted"], |outcomes| {
        let builder = Sessions::<u64, u64>::builder().clock(ManualClock::new());
        let sessions = builder.max_capacity(1).sweep_by_hand().build();
        let token = sessions.try_insert(1, 7, TERM).unwrap();
        let one = sessions.clone();
        let other = sessions.clone();
        let (removed, inserted) =
            outcomes.race_two(move || one.remove(&1, token), move || other.try_insert(1, 8, TERM));
        assert_eq!(removed, Ok(7));
        assert!(!matches!(inserted, Err(TryInsertError::Full { .. })));
        outcomes.reach(if inserted.is_ok() { "inserted" } else { "held" });
    });
}

/// The same holds for two inserts, of which one takes the room just before the key.
#[test]
fn two_session_inserts_at_the_limit() {
    explore(2, &["done"], |outcomes| {
        let builder = Sessions::<u64, u64>::builder().clock(ManualClock::new());
        let sessions = builder.max_capacity(1).sweep_by_hand().build();
        sessions.remove(&1, sessions.try_insert(1, 0, TERM).unwrap()).unwrap();
        let insert = || {
            let sessions = sessions.clone();
            move || sessions.try_insert(1, 7, TERM)
        };
        let results = outcomes.race_two(insert(), insert());
        let is_held = |it| matches!(it, &Err(TryInsertError::Held { .. }));
        assert!(is_held(&results.0) != is_held(&results.1));
        assert!(results.0.is_ok() || results.1.is_ok());
        outcomes.reach("done");
    });
}

/// Both threads race to allocate the first chunk of cells, and one may take the cell that the other has freed.
#[test]
fn session_cells_pass_between_threads() {
    explore(2, &["done"], |outcomes| {
        let (sessions, _expired, _) = sessions();
        let cycle = |key: u64| {
            let sessions = sessions.clone();
            move || sessions.remove(&key, sessions.try_insert(key, key, TERM).unwrap())
        };
        assert_eq!(outcomes.race_two(cycle(1), cycle(2)), (Ok(1), Ok(2)));
        outcomes.reach("done");
    });
}

/// Whichever thread ends the expired session, the receiver gets it before the stream ends.
#[test]
fn the_last_sessions_against_a_receivers_sweep() {
    explore(2, &["done"], |outcomes| {
        let (sessions, mut expired, clock) = sessions();
        sessions.try_insert(1, 7, TERM).unwrap();
        clock.advance(TERM);
        let receive = move || Vec::from_iter(expired.iter().map(|it| it.value));
        let (received, ()) = outcomes.race_two(receive, move || drop(sessions));
        assert_eq!(received, [7]);
        outcomes.reach("done");
    });
}

/// A receiver that ends the session itself sees what the closure has written.
#[test]
fn a_session_update_against_a_receiver() {
    explore(2, &["updated", "too late"], |outcomes| {
        let (sessions, mut expired) = skewed();
        let token = sessions.try_insert(1, 7, TERM).unwrap();
        let one = sessions.clone();
        // A lookup ends it, as the fences of a sweep would hide a missing acquire.
        let receive = move || {
            assert!(!sessions.contains_key(&1));
            expired.recv().unwrap().value
        };
        let (is_updated, received) = outcomes.race_two(
            move || one.update(&1, token, |value| *value += 1).is_ok(),
            move || later(TERM, receive),
        );
        assert_eq!(received, 7 + u64::from(is_updated));
        outcomes.reach(if is_updated { "updated" } else { "too late" });
    });
}

/// Returns sessions whose only page is full, so that an insert after one term ends the keys 1 and 2.
fn with_a_full_page() -> (Sessions<u64, u64>, Expiries<u64, u64>, SessionToken) {
    let (sessions, expired) = skewed();
    let token = sessions.try_insert(1, 1, TERM).unwrap();
    sessions.try_insert(2, 2, TERM).unwrap();
    (sessions, expired, token)
}

/// The renewal has read the clock in time. It wins by its CAS, or by publishing a copy that has the session.
#[test]
fn an_insert_that_ends_overdue_sessions_against_a_renewal() {
    explore(1, &["renewed", "expired"], |outcomes| {
        let (sessions, mut expired, token) = with_a_full_page();
        let inserter = sessions.clone();
        let owner = sessions.clone();
        let (_, is_renewed) = outcomes.race_two(
            move || later(TERM, || inserter.try_insert(3, 3, TERM).unwrap()),
            move || owner.renew(&1, token, 2 * TERM).is_ok(),
        );
        let mut delivered = later(TERM, || values(&mut expired));
        delivered.sort_unstable();
        assert_eq!(delivered, if is_renewed { vec![2] } else { vec![1, 2] });
        outcomes.reach(if is_renewed { "renewed" } else { "expired" });
    });
}

/// A sweep that finds the sessions gone finds their expiries. So the inserter can leave the wake-up to it.
#[test]
fn an_insert_that_ends_overdue_sessions_against_the_sweeper() {
    explore(1, &["done"], |outcomes| {
        let (sessions, mut expired, _) = with_a_full_page();
        let mut afterwards = sessions.expired();
        let inserter = sessions.clone();
        let (_, mut delivered) = outcomes.race_two(
            move || later(TERM, || inserter.try_insert(3, 3, TERM).unwrap()),
            move || later(TERM, || values(&mut expired)),
        );
        delivered.sort_unstable();
        assert_eq!(delivered, [1, 2]);
        assert!(later(TERM, || values(&mut afterwards)).is_empty());
        outcomes.reach("done");
    });
}

/// Adds 1 to the value of key 1, while another thread adds 10. The closure lasts so long that a parked waiter is handed the value.
fn update_with_waiter(
    sessions: &Sessions<u64, u64>,
    last_step: impl FnOnce(),
) -> loom::thread::JoinHandle<bool> {
    let other = sessions.clone();
    let (_unused, mut silent) = skewed();
    // Only a timeout advances the time of a model's thread.
    _ = silent.recv_timeout(TERM);
    let waiter = sessions.with(&1, |mut value| {
        let waiter = loom::thread::spawn(move || other.with(&1, |mut it| *it += 10).is_ok());
        loom::thread::yield_now();
        *value += 1;
        last_step();
        waiter
    });
    waiter.unwrap()
}

/// The first thread asks again at once, and so waits for its heir.
#[test]
fn a_session_value_is_handed_to_a_waiter() {
    explore(3, &["handed over", "overtaken"], |outcomes| {
        let (sessions, _expired) = skewed();
        sessions.try_insert(1, 0, TERM).unwrap();
        let waiter = update_with_waiter(&sessions, || ());
        let next = sessions.get(&1);
        assert!(waiter.join().unwrap());
        assert_eq!(sessions.revoke(&1), Some(11));
        outcomes.reach(if next == Some(11) { "handed over" } else { "overtaken" });
    });
}

/// An heir that wakes after the end of its session publishes the expiry.
#[test]
fn a_hand_over_of_a_session_value_against_its_expiry() {
    explore(2, &["updated", "too late"], |outcomes| {
        let (sessions, mut expired) = skewed();
        sessions.try_insert(1, 0, TERM).unwrap();
        let other = sessions.clone();
        let expire = move || later(TERM, || other.contains_key(&1));
        let mut expirer = None;
        let waiter = update_with_waiter(&sessions, || expirer = Some(loom::thread::spawn(expire)));
        assert!(!expirer.unwrap().join().unwrap());
        let is_updated = waiter.join().unwrap();
        assert_eq!(values(&mut expired), [if is_updated { 11 } else { 1 }]);
        outcomes.reach(if is_updated { "updated" } else { "too late" });
    });
}

/// While a sweep moves a due page to its schedule and visits it, an insert never concludes that nothing is due.
#[test]
fn a_session_insert_at_the_limit_against_a_sweep() {
    for sweeper_ahead in [Duration::ZERO, TERM] {
        explore(2, &["done"], move |outcomes| {
            let builder = Sessions::<u64, u64>::builder().clock(|| AHEAD.with(|it| it.get()));
            let sessions = builder.max_capacity(1).sweep_by_hand().build();
            sessions.try_insert(1, 7, TERM).unwrap();
            let one = sessions.clone();
            let other = sessions.clone();
            outcomes.race_two(
                move || later(TERM, || one.try_insert(2, 8, TERM).unwrap()),
                move || later(sweeper_ahead, || other.sweep()),
            );
            outcomes.reach("done");
        });
    }
}

/// A sweep that clears the due tick of a page that is just being listed has taken that page.
#[test]
fn a_shortened_session_at_the_limit_against_a_sweep() {
    explore(2, &["done"], |outcomes| {
        let builder = Sessions::<u64, u64>::builder().clock(|| AHEAD.with(|it| it.get()));
        let sessions = builder.max_capacity(1).sweep_by_hand().build();
        let token = sessions.try_insert(1, 7, 9 * TERM).unwrap();
        sessions.sweep();
        let one = sessions.clone();
        let other = sessions.clone();
        outcomes.race_two(move || one.renew(&1, token, TERM).unwrap(), move || other.sweep());
        later(TERM, || sessions.try_insert(2, 8, TERM).unwrap());
        outcomes.reach("done");
    });
}
