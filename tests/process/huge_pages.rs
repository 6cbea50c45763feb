//! A large table or `Sessions` asks for huge pages, unless it was built without them. Each test has its own process,
//! because it measures the memory of the whole process.
#![cfg(target_os = "linux")]

use std::time::Duration;

use crate::support::mappings::bytes_with_flag;
use crate::support::own_process;
use leasehold::Sessions;
use leasehold::clock::ManualClock;
use leasehold::table::LeaseTable;

/// Room for some twenty megabytes.
const KEYS: usize = 400_000;

/// Returns how many bytes of this process ask for huge pages, or `None` if the system has none.
fn advised() -> Option<usize> {
    bytes_with_flag("hg")
}

/// Turns huge pages off for this process. They make memory resident that was never used, by more than a test's slack.
pub(super) fn disable_huge_pages() {
    // SAFETY: it only sets a flag of this process.
    unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, 1_usize, 0_usize, 0_usize, 0_usize) };
}

fn table(huge_pages: bool) -> LeaseTable<u64, leasehold::table::DefaultHashBuilder, ManualClock> {
    let builder = LeaseTable::builder().capacity(KEYS).huge_pages(huge_pages);
    builder.clock(ManualClock::new()).build().unwrap()
}

#[test]
#[cfg(not(leasehold_tiny))] // That build gives the OS no advice.
fn a_large_table_asks_for_huge_pages_unless_it_is_built_without() {
    own_process!();
    let Some(before) = advised() else {
        println!("this system has no huge pages");
        return;
    };
    let declined = table(false);
    assert_eq!(advised().unwrap(), before);
    let asked = table(true);
    let more = advised().unwrap() - before;
    assert!(more > asked.memory_bytes() / 2, "{more} of {} bytes", asked.memory_bytes());
    assert!(declined.memory_bytes() <= asked.memory_bytes());
}

#[test]
#[cfg(not(leasehold_tiny))] // That build gives the OS no advice.
fn many_sessions_ask_for_huge_pages_unless_they_are_built_without() {
    own_process!();
    let Some(before) = advised() else { return };
    let builder = || Sessions::<u64, u64>::builder().clock(ManualClock::new()).sweep_by_hand();
    let fill = |sessions: &Sessions<u64, u64>| {
        for key in 0..250_000 {
            sessions.try_insert(key, key, Duration::from_secs(10)).unwrap();
        }
    };
    let declined = builder().huge_pages(false).build();
    fill(&declined);
    assert_eq!(advised(), Some(before));
    let asked = builder().build();
    fill(&asked);
    assert!(advised().unwrap() > before);
}

#[test]
fn a_small_table_does_not() {
    own_process!();
    let before = advised();
    let small = LeaseTable::<u64>::builder().capacity(1000).build().unwrap();
    assert_eq!(advised(), before);
    assert!(small.memory_bytes() < 1 << 20, "{} bytes", small.memory_bytes());
}
