//! What the OS sees of a table that shrinks, and forks during a shrink. Each test has its own process.
#![cfg(all(target_os = "linux", not(leasehold_tiny)))]

use std::fs;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use super::fork::succeeds_in_child;
use crate::support::growth::{GROWS_ONCE, active_level, crowd};
use crate::support::mappings::bytes_with_flag;
use crate::support::schedules::sized;
use crate::support::table::*;
use crate::support::threads::spawn_in;
use crate::support::{RECLAIMED, TERM, World, own_process};
use leasehold::Sessions;
use leasehold::clock::ManualClock;
use leasehold::table::{Causes, EndCause, EndEvent, WeakLeaseTable};

const MIB: usize = 1 << 20;
/// Some fifteen megabytes, so that several chunks are huge pages.
const BURST: u64 = 300_000;

/// Holds all keys, and then releases those from `kept` on. It keeps no handles, which would count as resident.
fn burst(table: &Table, keys: u64, kept: u64) {
    for key in 0..keys {
        _ = table.try_acquire(&key, holder(1), HOUR).map(|lease| lease.into_grant());
    }
    for key in kept..keys {
        table.release_by_key(&key, table.inspect(&key).unwrap().token).unwrap();
    }
}

fn resident() -> usize {
    let rollup = fs::read_to_string("/proc/self/smaps_rollup").unwrap();
    let line = rollup.lines().find(|line| line.starts_with("Anonymous:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap() << 10
}

fn page_faults() -> i64 {
    // SAFETY: zeroed memory is a valid `rusage`, which the call fills.
    unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage);
        usage.ru_minflt as _
    }
}

#[test]
fn the_os_gets_what_the_table_stops_counting_and_the_drop_touches_none_of_it() {
    own_process!();
    let table = build(&ManualClock::new(), |setup| setup.shards(8));
    burst(&table, BURST, 30);
    let (counted, measured) = (table.memory_bytes(), resident());
    table.shrink_to_fit();
    let freed = counted - table.memory_bytes();
    assert!(freed > counted / 10 * 8, "{freed} of {counted} bytes");
    // A sanitizer keeps the small blocks that the call frees.
    assert!(measured - resident() > freed / 2, "{measured} before, {} after", resident());
    let faults = page_faults();
    drop(table);
    // A sanitizer touches a byte for every eight that are freed.
    assert!(
        page_faults() - faults < (freed / 4096 / 2) as i64,
        "{} faults",
        page_faults() - faults
    );
}

/// The burst and the call are within a sweep, so all pages stay listed and no chunk can be purged.
#[test]
fn a_shrink_that_must_keep_a_chunk_leaves_its_unused_pages_untouched() {
    own_process!();
    let clock = ManualClock::new();
    let own = Arc::new(OnceLock::<WeakLeaseTable<u64, _, _>>::new());
    let rise = Arc::new(AtomicUsize::new(usize::MAX));
    let (found, measured) = (own.clone(), rise.clone());
    let shrink = move |_: &EndEvent<u64>| {
        let table: Table = found.get().unwrap().upgrade().unwrap();
        // Stop right after the table has added a large chunk.
        let mut leases = Vec::new();
        let mut bytes = table.memory_bytes();
        while bytes < 4 * MIB || table.memory_bytes() < bytes + MIB / 2 {
            bytes = table.memory_bytes();
            leases.push(table.try_acquire(&(leases.len() as u64), holder(1), HOUR).unwrap());
        }
        drop(leases);
        let before = resident();
        table.shrink_to_fit();
        measured.store(resident().saturating_sub(before), Relaxed);
    };
    let causes = Causes::ALL.without(EndCause::Released);
    let table: Table = build(&clock, |setup| {
        setup.shards(8).huge_pages(false).sweep_by_hand().events(causes).listener(shrink)
    });
    own.set(table.downgrade()).unwrap();
    table.try_acquire(&u64::MAX, holder(1), SEC).unwrap().into_grant();
    clock.advance(2 * SEC);
    while table.sweep(usize::MAX).unwrap().more {}
    let rise = rise.load(Relaxed);
    assert!(rise < MIB / 4, "{rise} more bytes");
}

/// The kernel would otherwise fill the purged ranges again within minutes.
#[test]
#[ignore = "slow: it fills many huge pages"]
fn huge_pages_are_forbidden_in_purged_chunks_until_these_are_used_again() {
    own_process!();
    let table = build(&ManualClock::new(), |setup| setup.shards(8));
    let Some(forbidden) = bytes_with_flag("nh") else { return };
    burst(&table, 2_500, 0);
    let peak = table.memory_bytes();
    table.shrink_to_fit();
    assert!(table.memory_bytes() < peak);
    assert_eq!(bytes_with_flag("nh"), Some(forbidden), "small chunks get no mappings of their own");
    burst(&table, BURST, BURST);
    let asked = bytes_with_flag("hg").unwrap();
    assert!(asked >= 4 * MIB);
    table.shrink_to_fit();
    assert_eq!(bytes_with_flag("hg"), Some(asked), "there was nothing to give back");
    burst(&table, BURST, 0);
    table.shrink_to_fit();
    assert_eq!(bytes_with_flag("hg"), Some(0));
    assert!(bytes_with_flag("nh").unwrap() >= forbidden + asked + 4 * MIB);
    burst(&table, BURST, BURST);
    assert!(bytes_with_flag("hg").unwrap() >= asked - 2 * MIB);
}

/// Forks again and again while another thread runs `shrink`, and runs `in_child` in each child. Returns `false` if the
/// shrink was over before the first fork.
///
/// A thread's first call takes locks of the process, so that thread first does the same to another instance, in `warm_up`.
fn fork_during(warm_up: impl Fn() + Sync, shrink: impl Fn() + Sync, in_child: impl Fn()) -> bool {
    let [has_begun, is_done, may_exit] = [(); 3].map(|()| AtomicBool::new(false));
    std::thread::scope(|scope| {
        spawn_in(scope, || {
            warm_up();
            has_begun.store(true, Relaxed);
            shrink();
            is_done.store(true, Relaxed);
            // A thread's exit takes locks of the process too.
            while !may_exit.load(Relaxed) {
                std::thread::yield_now();
            }
        });
        while !has_begun.load(Relaxed) {
            std::thread::yield_now();
        }
        let mut has_forked = false;
        let mut has_failed = false;
        while !has_failed && !is_done.load(Relaxed) {
            has_forked = true;
            has_failed = !succeeds_in_child(&in_child);
        }
        may_exit.store(true, Relaxed);
        assert!(!has_failed);
        has_forked
    })
}

#[test]
fn a_child_that_loses_a_shrinker_still_sweeps_and_shrinks() {
    own_process!();
    const KEYS: u64 = 20_000;
    const KEPT: u64 = 10;
    let mut forked_rounds = 0;
    while forked_rounds < rounds(sized(1, 3), 30) {
        let clock = ManualClock::new();
        let table = build(&clock, |setup| setup.shards(1).sweep_by_hand());
        burst(&table, KEYS, KEPT);
        assert!(!table.sweep(usize::MAX).unwrap().more);
        let peak = table.memory_bytes();
        let warm_up = || {
            let warm: Table = build(&clock, |setup| setup.small());
            churn(&warm, 0, 1);
            burst(&warm, 2_000, 0);
            warm.shrink_to_fit();
        };
        let in_child = || {
            table.shrink_to_fit();
            assert!(table.memory_bytes() < peak / 4);
            clock.advance(HOUR + TICK);
            while table.sweep(usize::MAX).unwrap().more {}
            assert_eq!(table.stats().expirations, KEPT);
        };
        if fork_during(warm_up, || table.shrink_to_fit(), in_child) {
            forked_rounds += 1;
        }
    }
}

#[test]
fn a_child_that_loses_the_shrinker_of_leases_still_shrinks_grows_and_expires() {
    own_process!();
    const KEYS: u64 = 5 * GROWS_ONCE;
    let after_burst = || {
        let world = World::new();
        let holder = world.holder("ann");
        let mut leases = Vec::from_iter((0..KEYS).map(|key| holder.acquire(key).wait().unwrap()));
        let hung = leases.pop().unwrap();
        (world, hung)
    };
    let mut forked_rounds = 0;
    while forked_rounds < rounds(sized(1, 3), 30) {
        let (world, hung) = after_burst();
        let peak = world.leases.memory_bytes();
        let in_child = || {
            world.leases.shrink_to_fit();
            assert!(world.leases.memory_bytes() < peak / 4);
            let _next_burst = crowd(&world.leases, 2 * GROWS_ONCE, &|key| key);
            assert!(active_level(&world.leases) > 0);
            assert!(!world.is_free(*hung.key()));
            world.jump(RECLAIMED + TERM / 8);
            assert_eq!(world.leases.stats().expirations, 1);
        };
        let warm_up = || after_burst().0.leases.shrink_to_fit();
        if fork_during(warm_up, || world.leases.shrink_to_fit(), in_child) {
            forked_rounds += 1;
        }
    }
}

#[test]
fn a_child_that_loses_the_shrinker_of_sessions_still_shrinks_and_expires() {
    own_process!();
    const KEYS: u64 = 30_000;
    let after_burst = |clock: ManualClock| {
        let sessions = Sessions::<u64, [u64; 8]>::builder().clock(clock).sweep_by_hand().build();
        (0..KEYS).for_each(|id| _ = sessions.try_insert(id, [id; 8], HOUR).unwrap());
        (1..KEYS).for_each(|id| _ = sessions.revoke(&id).unwrap());
        sessions.sweep();
        sessions
    };
    let mut forked_rounds = 0;
    while forked_rounds < rounds(sized(1, 3), 30) {
        let clock = ManualClock::new();
        let sessions = after_burst(clock.clone());
        let peak = sessions.memory_bytes();
        let in_child = || {
            sessions.shrink_to_fit();
            assert!(sessions.memory_bytes() < peak / 3);
            let expired = sessions.expired();
            clock.advance(2 * HOUR);
            sessions.sweep();
            assert_eq!(Vec::from_iter(expired.try_iter().map(|it| it.key)), [0]);
        };
        let warm_up = || after_burst(ManualClock::new()).shrink_to_fit();
        if fork_during(warm_up, || sessions.shrink_to_fit(), in_child) {
            forked_rounds += 1;
        }
    }
}

/// All its pages are in use, so the copies that evict the keys need another chunk, which is a huge page.
#[test]
fn a_preallocated_table_does_not_keep_the_chunk_that_its_shrink_adds() {
    own_process!();
    let table = leasehold::table::LeaseTable::<String>::builder().capacity(400_000);
    let table = table.sweep_by_hand().build().unwrap();
    for key in 0..100 {
        drop(table.try_acquire(&key.to_string(), holder(1), HOUR).unwrap());
    }
    let (counted, measured) = (table.memory_bytes(), resident());
    table.shrink_to_fit();
    assert_eq!(table.resource_count(), 0);
    assert!(table.memory_bytes() < counted + MIB / 4, "{counted}, then {}", table.memory_bytes());
    assert!(resident() < measured + MIB, "{measured}, then {}", resident());
}
