//! Large tables, indices and rosters map their memory themselves, so no allocator sees it. These tests ask the kernel instead.
#![cfg(all(target_os = "linux", target_env = "gnu", not(leasehold_tiny)))]

use std::os::unix::process::ExitStatusExt;
use std::{fs, ptr};

use leasehold::clock::ManualClock;

use super::huge_pages::disable_huge_pages;
use super::leases_memory::{burst, is_emulated, resident_bytes};
use crate::support::process::{is_child, this_test};
use crate::support::table::{HOUR, Table, build, holder};
use crate::support::{Task, World, own_process};

const MIB: usize = 1 << 20;

fn table_with_capacity(capacity: usize) -> Table {
    build(&ManualClock::new(), |setup| setup.shards(8).capacity(capacity))
}

fn grown_table(keys: u64) -> Table {
    let table = table_with_capacity(0);
    for key in 0..keys {
        table.try_acquire(&key, holder(1), HOUR).unwrap().into_grant();
    }
    table
}

fn mapping_count() -> usize {
    fs::read_to_string("/proc/self/maps").unwrap().lines().count()
}

/// Returns the number behind `label` in a file of the kernel, if it has one.
fn reported(file: &str, label: &str) -> Option<usize> {
    let text = fs::read_to_string(file).ok()?;
    let rest = text.lines().find_map(|line| line.strip_prefix(label))?;
    rest.split_whitespace().next()?.parse().ok()
}

/// Returns the size of all mappings, in bytes.
fn address_space() -> usize {
    reported("/proc/self/status", "VmSize:").unwrap() << 10
}

fn huge_page_bytes() -> usize {
    reported("/proc/self/smaps_rollup", "AnonHugePages:").unwrap_or(0) << 10
}

/// Returns how often the machine had no huge page for a fault.
fn huge_page_shortages() -> Option<usize> {
    reported("/proc/vmstat", "thp_fault_fallback ")
}

/// Locks all later mappings. Returns `false` if this process may not lock `bytes`.
fn lock_future_memory(bytes: usize) -> bool {
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
    // SAFETY: locking changes no contents, and nothing else has the new mapping.
    unsafe {
        if libc::mlockall(libc::MCL_FUTURE) != 0 {
            return false;
        }
        // The limit applies only when something is mapped.
        let probe = libc::mmap(ptr::null_mut(), bytes, libc::PROT_NONE, flags, -1, 0);
        if probe == libc::MAP_FAILED {
            libc::munlockall();
            return false;
        }
        libc::munmap(probe, bytes) == 0
    }
}

#[test]
#[ignore = "slow: it fills many huge pages"]
fn the_chunks_of_a_table_merge_into_few_mappings() {
    own_process!();
    if is_emulated() {
        return;
    }
    let before = mapping_count();
    let table = grown_table(1_000_000);
    assert!(table.memory_bytes() > 40 * MIB, "too few chunks to show anything");
    let added = mapping_count() - before;
    assert!(added <= 20, "{added} mappings");
}

/// Returns a table of a million keys, with the mappings and the bytes of huge pages that it has added.
fn measured_table() -> (Table, usize, usize) {
    let mappings = mapping_count();
    let huge_bytes = huge_page_bytes();
    let table = grown_table(1_000_000);
    (table, mapping_count() - mappings, huge_page_bytes().saturating_sub(huge_bytes))
}

#[test]
#[ignore = "slow: it fills many huge pages"]
fn locked_memory_costs_a_table_neither_huge_pages_nor_mappings() {
    own_process!();
    if is_emulated() {
        return;
    }
    let shortages = huge_page_shortages();
    let (_unlocked, _, usual_huge_bytes) = measured_table();
    if !lock_future_memory(512 * MIB) {
        println!("this process may not lock that much memory");
        return;
    }
    let (_locked, mappings, huge_bytes) = measured_table();
    println!("{mappings} mappings, and {huge_bytes} of {usual_huge_bytes} bytes in huge pages");
    if huge_page_shortages() == shortages {
        assert!(huge_bytes >= usual_huge_bytes / 2);
    }
    assert!(mappings <= 20);
}

#[test]
fn a_table_reports_what_it_maps() {
    own_process!();
    if is_emulated() {
        return;
    }
    let before = address_space();
    let table = table_with_capacity(500_000);
    let mapped = address_space() - before;
    let reported = table.memory_bytes();
    assert!(mapped.abs_diff(reported) < MIB, "{reported} of {mapped} bytes");
}

/// Checks that dropped tables leave neither a chunk nor the room in which it was aligned.
#[track_caller]
fn assert_unmapped(make: fn() -> Table) {
    // The allocator keeps the address space of the first ones.
    (0..2).for_each(|_| drop(make()));
    let before = address_space();
    for _ in 0..3 {
        assert!(make().memory_bytes() > 12 * MIB, "too small to have mapped chunks");
    }
    let left = address_space().saturating_sub(before);
    assert!(left < MIB, "{left} bytes are left");
}

#[test]
#[ignore = "slow: it fills many huge pages"]
fn a_dropped_table_unmaps_its_chunks() {
    own_process!();
    if is_emulated() {
        return;
    }
    assert_unmapped(|| table_with_capacity(500_000));
    assert_unmapped(|| grown_table(300_000));
}

#[test]
#[ignore = "slow: it fills many huge pages"]
fn dropped_leases_unmap_their_index_their_slots_and_the_notes_of_those() {
    own_process!();
    if is_emulated() {
        return;
    }
    let hold_many = || {
        let world = World::new();
        let leases = burst(&world.holder("ann"), 70_000);
        drop(Task::waiting(leases.last().unwrap().ended()));
    };
    // The allocator keeps the address space of the first ones.
    (0..2).for_each(|_| hold_many());
    let before = address_space();
    (0..3).for_each(|_| hold_many());
    let left = address_space().saturating_sub(before);
    assert!(left < MIB, "{left} bytes are left");
}

/// glibc writes the zeros of a block that it takes from freed memory, which would stall the request for milliseconds.
#[test]
fn a_holder_that_doubles_in_a_used_heap_touches_little_memory() {
    own_process!();
    if is_emulated() {
        return;
    }
    disable_huge_pages();
    const FULL: u64 = 1 << 17;
    let world = World::new();
    let holder = world.holder("ann");
    let _leases = burst(&holder, FULL);
    // The last block keeps the others from leaving the heap.
    let _last_block = Vec::from_iter((0..50_000).map(|_| vec![1_u8; 1_000])).pop();

    let (addresses, resident) = (address_space(), resident_bytes());
    let lease = holder.acquire(FULL).wait().unwrap();
    drop(Task::waiting(lease.ended()));
    let touched = resident_bytes().saturating_sub(resident);
    assert!(touched < MIB, "{touched} bytes");
    assert!(address_space() > addresses + 8 * MIB, "the holder has not doubled");
}

#[test]
fn a_failed_mapping_aborts_like_a_failed_allocation() {
    if is_emulated() {
        return;
    }
    if is_child() {
        let limit = |bytes| libc::rlimit { rlim_cur: bytes, rlim_max: bytes };
        let room = address_space() + 64 * MIB;
        // SAFETY: the calls only read their argument.
        unsafe {
            assert_eq!(libc::setrlimit(libc::RLIMIT_CORE, &limit(0)), 0);
            assert_eq!(libc::setrlimit(libc::RLIMIT_AS, &limit(room as libc::rlim_t)), 0);
        }
        return drop(table_with_capacity(5_000_000));
    }
    let output = this_test().env("RUST_BACKTRACE", "0").output().unwrap();
    assert_eq!(output.status.signal(), Some(libc::SIGABRT), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("memory allocation of"), "{output:?}");
}
