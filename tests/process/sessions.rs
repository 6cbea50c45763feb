//! The memory of sessions, and their tokens in another process.
#![cfg(all(target_os = "linux", not(leasehold_tiny)))]

use std::env;
use std::time::Duration;

use leasehold::Sessions;
use leasehold::clock::ManualClock;
use leasehold::sessions::{SessionError, SessionToken};

use super::rosters::resident_kib;
use crate::support::own_process;
use crate::support::process::this_test;

#[test]
fn memory_is_flat_while_new_keys_expire_unread_or_are_removed() {
    own_process!();
    // SAFETY: it only sets a flag of this process. One huge page would exceed the slack.
    unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, 1_usize, 0_usize, 0_usize, 0_usize) };
    let clock = ManualClock::new();
    let sessions =
        Sessions::<u64, [u64; 8]>::builder().clock(clock.clone()).sweep_by_hand().build();
    // In an ordinary table, a term of days wears a page out within a few replacements.
    let (short, long) = (Duration::from_micros(1), Duration::from_secs(12 * 24 * 3600));
    let mut early = 0;
    for key in 0..80_000 {
        let token =
            sessions.try_insert(key, [key; 8], if key % 2 == 0 { short } else { long }).unwrap();
        if key % 2 == 1 {
            sessions.remove(&key, token).unwrap();
        }
        if key % 100 == 0 {
            clock.advance(short);
            sessions.sweep();
        }
        if key == 30_000 {
            early = resident_kib();
        }
    }
    assert!(resident_kib() < early + 500, "{early} KiB, then {}", resident_kib());
}

#[test]
fn a_token_of_an_earlier_run_is_rejected_and_smaller() {
    const EARLIER: &str = "LEASEHOLD_TEST_TOKEN";
    let sessions = Sessions::<u64, ()>::with_clock(ManualClock::new());
    let token = sessions.try_insert(1, (), Duration::MAX).unwrap();
    let Ok(earlier) = env::var(EARLIER) else {
        // Tokens of different runs are ordered to the millisecond.
        std::thread::sleep(Duration::from_millis(2));
        let output = this_test().env(EARLIER, token.to_string()).output().unwrap();
        return assert!(
            String::from_utf8_lossy(&output.stdout).contains(" 1 passed"),
            "{output:?}"
        );
    };
    let earlier: SessionToken = earlier.parse().unwrap();
    assert!(earlier < token);
    let same_number = format!("{}{}", &earlier.to_string()[..16], &token.to_string()[16..]);
    let not_owner = SessionError::NotOwner { remaining: Duration::MAX };
    assert_eq!(sessions.remove(&1, same_number.parse().unwrap()), Err(not_owner));
}
