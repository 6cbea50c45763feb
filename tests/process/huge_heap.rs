//! What a shrink leaves of a heap that has huge pages, and how many mappings its advice adds.
#![cfg(all(target_os = "linux", target_env = "gnu", not(leasehold_tiny)))]

use std::{fs, ptr};

use leasehold::{Holder, Lease};

use super::huge_pages::bytes_with_flag;
use super::leases_memory::{burst, is_emulated};
use super::rosters::resident_kib;
use crate::support::process::{is_child, this_test};
use crate::support::{World, own_process};

const HUGE_PAGE: usize = 2 << 20;

/// Runs `test` in a process whose whole heap asks for huge pages, unless the kernel cannot make them on demand.
fn with_huge_heap(test: fn()) {
    if is_child() {
        return test();
    }
    // SAFETY: the range is empty. Linux knows the advice since 6.1.
    if is_emulated() || unsafe { libc::madvise(ptr::null_mut(), 0, libc::MADV_COLLAPSE) } != 0 {
        return println!("this system cannot collapse huge pages");
    }
    let tunables = "glibc.malloc.hugetlb=1:glibc.malloc.arena_max=1:glibc.malloc.mmap_max=0";
    let output = this_test().env("GLIBC_TUNABLES", tunables).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed"), "{output:?}");
}

/// Does at once what `khugepaged` does within minutes: makes a huge page of each range of the heap that allows one.
fn collapse_heap() {
    let maps = fs::read_to_string("/proc/self/maps").unwrap();
    for line in maps.lines().filter(|line| line.ends_with("[heap]")) {
        let mut bounds = line.split(['-', ' ']).map(|hex| usize::from_str_radix(hex, 16).unwrap());
        let start = bounds.next().unwrap().next_multiple_of(HUGE_PAGE);
        for address in (start..bounds.next().unwrap() / HUGE_PAGE * HUGE_PAGE).step_by(HUGE_PAGE) {
            let address = ptr::without_provenance_mut(address);
            // SAFETY: the advice changes no contents.
            unsafe { libc::madvise(address, HUGE_PAGE, libc::MADV_COLLAPSE) };
        }
    }
}

/// Returns how many huge pages of the whole machine are allocated, but unmapped in part. Linux tells since 6.12.
fn partly_purged_pages() -> Option<u64> {
    let path =
        "/sys/kernel/mm/transparent_hugepage/hugepages-2048kB/stats/nr_anon_partially_mapped";
    Some(fs::read_to_string(path).ok()?.trim().parse().unwrap())
}

#[test]
fn a_shrink_leaves_no_huge_page_allocated_for_its_survivors() {
    with_huge_heap(|| {
        // Each attempt keeps its memory, so that the next one has a new part of the heap.
        let mut attempts = Vec::new();
        let mut attempt = || {
            let world = World::new();
            let leases = burst(&world.holder("ann"), 200_000);
            collapse_heap();
            let survivors = Vec::from_iter(leases.into_iter().step_by(10_000));
            let before = partly_purged_pages();
            world.leases.shrink_to_fit();
            let after = partly_purged_pages();
            assert!(survivors.iter().all(|lease| lease.check().is_ok()));
            attempts.push((world, survivors));
            // The burst had about 14 huge pages.
            before.zip(after).is_none_or(|(before, after)| after <= before + 1)
        };
        // Other processes can raise the count meanwhile.
        assert!((0..3).any(|_| attempt()));
    });
}

#[test]
fn the_kernel_does_not_refill_the_small_allocations_of_many_holders() {
    with_huge_heap(|| {
        let mut leases = Vec::from_iter((0..200_000).map(|_| None::<Lease<u64>>));
        let world = World::new();
        let holders = [(); 16].map(|()| world.holder("ann"));
        let resident = || {
            collapse_heap();
            resident_kib()
        };
        let start = resident();
        for (key, lease) in leases.iter_mut().enumerate() {
            *lease = Some(holders[key / 12_500].acquire(key as u64).wait().unwrap());
        }
        let peak = resident() - start;
        leases.fill_with(|| None);
        world.leases.shrink_to_fit();
        let left = resident().saturating_sub(start);
        assert!(left < peak / 5, "{left} of {peak} KiB are left");
    });
}

/// Maps pages with alternating protections, so that none merge.
fn add_mappings(count: usize) {
    for protection in [libc::PROT_NONE, libc::PROT_READ].into_iter().cycle().take(count) {
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        // SAFETY: it is a new mapping.
        let start = unsafe { libc::mmap(ptr::null_mut(), 1, protection, flags, -1, 0) };
        assert_ne!(start, libc::MAP_FAILED);
    }
}

#[test]
fn advice_is_free_when_repeated_and_stops_in_a_process_with_many_mappings() {
    own_process!();
    if is_emulated() || bytes_with_flag("nh").is_none() {
        return;
    }
    let world = World::new();
    let shrink_after = |holder: &Holder<u64>, leases| {
        drop(burst(holder, leases));
        world.leases.shrink_to_fit();
    };
    let mut holders = Vec::new();
    let mut is_new_holder_advised = |leases| {
        let before = bytes_with_flag("nh");
        holders.push(world.holder("bob"));
        shrink_after(holders.last().unwrap(), leases);
        bytes_with_flag("nh") > before
    };
    // The mappings are counted once in 512 requests. Each of these bursts makes one, for a segment of 80 KiB.
    let holder = world.holder("ann");
    let recount = || (0..512).for_each(|_| shrink_after(&holder, 1_100));

    // This leaves room for about 400 requests that each add mappings, and more than that many follow the count.
    add_mappings(7_300);
    recount();
    recount();
    assert!(is_new_holder_advised(1_100));

    add_mappings(1_000);
    recount();
    assert!(!is_new_holder_advised(1_100));
    assert!(is_new_holder_advised(40_000), "large allocations have a higher limit");

    add_mappings(25_000);
    recount();
    assert!(!is_new_holder_advised(40_000));
}

#[test]
fn the_first_advice_of_a_process_counts_its_mappings() {
    own_process!();
    if is_emulated() {
        return;
    }
    let world = World::new();
    let holder = world.holder("ann");
    drop(burst(&holder, 1_100));
    add_mappings(9_000);
    let before = bytes_with_flag("nh");
    world.leases.shrink_to_fit();
    assert_eq!(bytes_with_flag("nh"), before);
}

/// Makes this thread's `MADV_COLD` fail with `EPERM`. Returns `false` if the system has no seccomp filters.
#[cfg(all(target_endian = "little", target_pointer_width = "64"))]
fn forbid_cold() -> bool {
    use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, BPF_W, seccomp_data};
    use std::mem::offset_of;

    let step = |code: u32, k, jf| libc::sock_filter { code: code as u16, jt: 0, jf, k };
    let load = |offset: usize| step(BPF_LD | BPF_W | BPF_ABS, offset as u32, 0);
    let skip_unless = |value, steps| step(BPF_JMP | BPF_JEQ, value, steps);
    let mut steps = [
        load(offset_of!(seccomp_data, nr)),
        skip_unless(libc::SYS_madvise as u32, 3),
        load(offset_of!(seccomp_data, args) + 2 * size_of::<u64>()),
        skip_unless(libc::MADV_COLD as u32, 1),
        step(BPF_RET, libc::SECCOMP_RET_ERRNO | libc::EPERM as u32, 0),
        step(BPF_RET, libc::SECCOMP_RET_ALLOW, 0),
    ];
    let filter = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    // SAFETY: the calls only restrict this thread, and the kernel copies the filter.
    unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1_usize, 0_usize, 0_usize, 0_usize);
        libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER as usize, &filter) == 0
    }
}

#[cfg(all(target_endian = "little", target_pointer_width = "64"))]
#[test]
fn a_shrink_purges_although_a_seccomp_filter_forbids_splitting_huge_pages() {
    own_process!();
    if is_emulated() || !forbid_cold() {
        return;
    }
    let world = World::new();
    let holder = world.holder("ann");
    drop(burst(&holder, 100_000));
    let peak = world.leases.memory_bytes();
    world.leases.shrink_to_fit();
    let left = world.leases.memory_bytes();
    assert!(left < peak / 5, "{left} of {peak} bytes are left");
}
