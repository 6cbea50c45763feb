//! `Sessions`: its values, loans and expiries.

use std::thread;

use leasehold::Sessions;
use leasehold::clock::ManualClock;

use crate::{TERM, assert_pending, on_two_threads};

/// The value is not atomic, so Miri reports a data race unless the session orders the threads.
#[test]
fn threads_update_one_session() {
    let sessions = Sessions::<String, Vec<u64>>::new();
    let token = sessions.try_insert("ann", Vec::new(), TERM).unwrap();
    on_two_threads(|number| {
        for _ in 0..3 {
            sessions.renew("ann", token, TERM).unwrap();
            sessions.update("ann", token, |visits| visits.push(number)).unwrap();
            assert_eq!(sessions.read("ann", |visits| visits.contains(&number)), Some(true));
        }
    });
    assert_eq!(sessions.remove("ann", token).unwrap().len(), 6);
}

#[test]
fn threads_race_to_create_a_session() {
    let sessions = Sessions::<String, Vec<u64>>::new();
    on_two_threads(|number| {
        sessions.upsert("ann", TERM, |visits| visits.get_or_insert_default().push(number)).unwrap();
    });
    assert_eq!(sessions.keys(), ["ann"]);
    assert_eq!(sessions.get("ann").unwrap().len(), 2);
}

#[test]
fn an_expiry_delivers_the_value_and_admits_a_waiter() {
    let clock = ManualClock::new();
    let builder = Sessions::<String, Vec<u64>>::builder();
    let sessions = builder.clock(clock.clone()).sweep_by_hand().build();
    let mut expired = sessions.expired();
    let token = sessions.try_insert("ann", vec![1], TERM).unwrap();
    let mut next = sessions.insert("ann", vec![2], 4 * TERM);
    assert_pending(&mut next);
    thread::scope(|scope| {
        scope.spawn(|| {
            clock.advance(2 * TERM);
            sessions.sweep();
        });
        assert_eq!(expired.recv().unwrap().value, [1]);
        assert!(next.wait().unwrap() > token);
    });
}

/// Each thread reuses the cells that the other has zeroed. Zeros are an invalid `String`.
#[test]
fn threads_shrink_beside_their_inserts() {
    let sessions = Sessions::<String, String>::new();
    on_two_threads(|number| {
        let own = ["ann", "bob"][number as usize];
        for _ in 0..3 {
            let token = sessions.try_insert(own, own.to_owned(), TERM).unwrap();
            assert!(sessions.get("ann").is_none_or(|value| value == "ann"));
            assert_eq!(sessions.remove(own, token).unwrap(), own);
            sessions.shrink_to_fit();
        }
    });
    assert!(sessions.memory_bytes() > 0);
}
