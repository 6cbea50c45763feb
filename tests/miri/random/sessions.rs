//! `Sessions`. The plain data is a session's value, which all threads use, also while the session expires.

use std::thread;

use fastrand::Rng;
use leasehold::Sessions;
use leasehold::sessions::SessionToken;

use super::ledger::Newest;
use super::{CALLS, KEYS, TERM, on_three_threads};

/// Two counts that differ only during a visit.
type Visits = [u64; 2];

fn visit([begun, ended]: &mut Visits) {
    assert_eq!(begun, ended, "two closures have the value");
    *begun += 1;
    thread::sleep(TERM / 200);
    *ended += 1;
    assert_eq!(begun, ended, "two closures have the value");
}

/// Uses a new session, and then removes it or leaves it to expire.
fn use_session(
    sessions: &Sessions<String, Visits>,
    (key, newest): (&str, &Newest),
    token: SessionToken,
    random: &mut Rng,
) {
    let update = || sessions.update(key, token, visit).is_ok();
    newest.grant(token.fence().get(), update);
    match random.u8(..12) {
        0 => {
            thread::sleep(TERM * 3 / 2);
            // An upsert of another thread may have renewed it.
            newest.check(token.fence().get(), update);
            return;
        }
        1..=4 => _ = sessions.renew(key, token, TERM),
        _ => {}
    }
    newest.check(token.fence().get(), update);
    newest.check(token.fence().get(), || sessions.remove(key, token).is_ok());
}

#[test]
fn owners_and_visitors() {
    let sessions = Sessions::<String, Visits>::new();
    let mut expired = sessions.expired();
    let newest = [(); 2].map(|()| Newest::default());
    sessions.try_insert("abandoned", [0; 2], TERM).unwrap();
    on_three_threads(&|_, random| {
        for _ in 0..CALLS {
            let index = random.usize(..newest.len());
            let key = KEYS[index];
            let mut token = None;
            match random.u8(..11) {
                0..=2 => token = sessions.try_insert(key, [0; 2], TERM).ok(),
                3..=5 => token = sessions.insert(key, [0; 2], TERM).timeout(2 * TERM).wait().ok(),
                6 => _ = sessions.upsert(key, TERM, |value| visit(value.get_or_insert_default())),
                7 | 8 => _ = sessions.read(key, |[begun, ended]| assert_eq!(begun, ended)),
                9 => sessions.shrink_to_fit(),
                _ => _ = sessions.revoke(key).as_mut().map(visit),
            }
            if let Some(token) = token {
                use_session(&sessions, (key, &newest[index]), token, random);
            }
        }
    });
    let mut values = expired.iter().map(|mut session| {
        visit(&mut session.value);
        session.key
    });
    assert!(values.any(|key| key == "abandoned"));
}
