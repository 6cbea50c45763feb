//! The memory of sessions, and their tokens in another process.
#![cfg(all(target_os = "linux", not(leasehold_tiny)))]

use std::env;
use std::time::Duration;

use leasehold::Sessions;
use leasehold::clock::ManualClock;
use leasehold::sessions::{SessionError, SessionToken};

use super::fork::succeeds_in_child;
use super::huge_pages::disable_huge_pages;
use super::rosters::resident_kib;
use crate::support::mappings::bytes_with_flag;
use crate::support::own_process;
use crate::support::process::this_test;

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

fn by_hand<V: Send + 'static>(max_capacity: usize) -> (Sessions<u64, V>, ManualClock) {
    disable_huge_pages();
    let clock = ManualClock::new();
    let builder = Sessions::builder().clock(clock.clone()).max_capacity(max_capacity);
    (builder.sweep_by_hand().build(), clock)
}

const TTL: Duration = Duration::from_secs(10);

#[test]
#[ignore = "slow: the OS sees only a large burst"]
fn clients_that_come_back_without_keeping_a_session_use_no_memory() {
    own_process!();
    for max_capacity in [0, 1] {
        let (sessions, _) = by_hand::<u64>(max_capacity);
        let before = resident_kib();
        // Each client comes three times, so returning keys never stop arriving.
        for key in (0..80_000).flat_map(|it| [it, it + 5_000, it + 10_000]) {
            let removed = sessions.try_insert(key, 0, TTL).map(|it| sessions.remove(&key, it));
            assert_eq!(removed.is_ok(), max_capacity == 1);
        }
        assert!(resident_kib() < before + 1_500, "{before} KiB, then {}", resident_kib());
    }
}

#[test]
fn the_memory_of_large_values_is_reused_by_the_program_after_they_expire() {
    own_process!();
    let (sessions, clock) = by_hand::<[u8; 4096]>(usize::MAX);
    (0..5_000).for_each(|key| _ = sessions.try_insert(key, [1; 4096], TTL).unwrap());
    let peak = resident_kib();
    clock.advance(TTL);
    sessions.sweep();
    let others = Vec::from_iter((0..4_000).map(|_| Box::new([1_u8; 4096])));
    assert!(resident_kib() < peak + 4_000, "{peak} KiB, then {}", resident_kib());
    drop(std::hint::black_box(others));
}

#[test]
fn forked_workers_have_distinct_tokens() {
    use std::io::{Read, Write};
    own_process!();
    let token = || by_hand(1).0.try_insert(1, (), TTL).unwrap();
    let (mut reader, mut writer) = std::os::unix::net::UnixStream::pair().unwrap();
    // Each child inherits the state of `RandomState`, and the last id.
    token();
    let mut random_digits = std::collections::HashSet::new();
    for _ in 0..8 {
        assert!(succeeds_in_child(|| write!(writer, "{}", token()).unwrap()));
        let mut text = [0; 32];
        reader.read_exact(&mut text).unwrap();
        // Only these digits tell apart workers that start in the same millisecond.
        random_digits.insert(text[11..16].to_vec());
    }
    assert!(random_digits.len() >= 7, "{random_digits:?}");
}

/// Their cells take 16 MB, and so most of the memory.
const BURST: u64 = 200_000;

type Large = [u64; 8];

fn insert_all(sessions: &Sessions<u64, Large>, count: u64) {
    (0..count).for_each(|key| _ = sessions.try_insert(key, [key; 8], TTL).unwrap());
}

fn revoke_all(sessions: &Sessions<u64, Large>, count: u64) {
    (0..count).for_each(|key| _ = sessions.revoke(&key).unwrap());
}

fn peak_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmHWM")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

#[test]
fn a_shrink_gives_a_burst_back_and_the_drop_does_not_touch_it_again() {
    own_process!();
    let (sessions, _) = by_hand::<Large>(usize::MAX);
    let before = resident_kib();
    let measure = || {
        let resident = resident_kib().saturating_sub(before);
        let reported = sessions.memory_bytes() as u64 >> 10;
        assert!(resident.abs_diff(reported) < (resident / 5).max(1_024), "{resident}, {reported}");
        resident
    };
    insert_all(&sessions, BURST);
    let peak = measure();
    revoke_all(&sessions, BURST);
    sessions.shrink_to_fit();
    let left = measure();
    assert!(left < peak / 8, "{peak} KiB, then {left}");

    // With the ballast, any further memory is a new peak of the process.
    let _ballast = std::hint::black_box(vec![1_u8; 2_048 * peak as usize]);
    let highest = peak_kib();
    drop(sessions);
    assert!(peak_kib() < highest + 2_000, "{highest} KiB, then {}", peak_kib());
}

/// The kernel would refill purged memory to make huge pages. But the advice against that can add two mappings.
#[test]
#[ignore = "slow: it fills many huge pages"]
fn a_shrink_forbids_huge_pages_in_all_but_small_chunks_of_cells() {
    own_process!();
    let Some(before) = bytes_with_flag("nh") else { return };
    let forbidden = || bytes_with_flag("nh").unwrap() - before;
    let (sessions, _) = by_hand::<Large>(usize::MAX);
    insert_all(&sessions, 800);
    revoke_all(&sessions, 800);
    let peak = sessions.memory_bytes();
    sessions.shrink_to_fit();
    assert!(sessions.memory_bytes() < peak);
    assert_eq!(forbidden(), 0);

    insert_all(&sessions, BURST);
    revoke_all(&sessions, BURST);
    sessions.shrink_to_fit();
    // The large chunks of cells have 18 MB, and the whole table has less than 15.
    assert!(forbidden() > 16_000_000, "{} bytes", forbidden());
}
