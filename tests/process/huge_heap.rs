//! What the kernel fills of a heap that has huge pages, and what the advice against that costs the rest of the process.
#![cfg(all(target_os = "linux", target_env = "gnu", not(leasehold_tiny)))]

use std::{fs, ptr};

use leasehold::clock::ManualClock;
use leasehold::{Lease, Sessions};

use super::leases_memory::{burst, is_emulated};
use super::rosters::resident_kib;
use crate::support::mappings::{bytes_with_flag, mappings_with_flag};
use crate::support::process::{is_child, this_test};
use crate::support::table::{HOUR, build, holder};
use crate::support::{World, own_process};

const HUGE_PAGE: usize = 2 << 20;

/// Where glibc puts a large block.
#[derive(Clone, Copy)]
enum LargeBlocks {
    /// In the heap, which never shrinks, as in a process that has run for a while.
    InHeap,
    /// In a mapping of its own, as in a new process.
    Mapped,
}

/// Runs `test` in a process whose whole heap asks for huge pages, unless the kernel cannot make them on demand.
fn with_huge_heap(blocks: LargeBlocks, test: fn()) {
    if is_child() {
        return test();
    }
    // SAFETY: the range is empty. Linux knows the advice since 6.1.
    if is_emulated() || unsafe { libc::madvise(ptr::null_mut(), 0, libc::MADV_COLLAPSE) } != 0 {
        return println!("this system cannot collapse huge pages");
    }
    // SAFETY: the call has no precondition.
    if unsafe { libc::sysconf(libc::_SC_PAGESIZE) } != 4096 {
        return println!("these tests assume OS pages of 4 KiB, and huge pages of 2 MiB");
    }
    let placement = match blocks {
        LargeBlocks::InHeap => ":glibc.malloc.mmap_max=0:glibc.malloc.trim_threshold=0x40000000",
        LargeBlocks::Mapped => "",
    };
    let tunables = format!("glibc.malloc.hugetlb=1:glibc.malloc.arena_max=1{placement}");
    let output = this_test().env("GLIBC_TUNABLES", tunables).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed"), "{output:?}");
}

/// Returns the address of each aligned range that lies within one anonymous mapping, as a huge page must.
fn huge_ranges() -> Vec<usize> {
    let maps = fs::read_to_string("/proc/self/maps").unwrap();
    let mut ranges = Vec::new();
    for line in maps.lines().filter(|line| line.contains(" rw-p 00000000 00:00 ")) {
        let mut bounds = line.split(['-', ' ']).map(|hex| usize::from_str_radix(hex, 16).unwrap());
        let start = bounds.next().unwrap().next_multiple_of(HUGE_PAGE);
        let end = bounds.next().unwrap() / HUGE_PAGE * HUGE_PAGE;
        ranges.extend((start..end).step_by(HUGE_PAGE));
    }
    ranges
}

/// Does at once what `khugepaged` does within minutes: makes a huge page of each range that allows one.
fn collapse_heap() {
    for address in huge_ranges() {
        // SAFETY: the advice changes no contents.
        unsafe {
            libc::madvise(ptr::without_provenance_mut(address), HUGE_PAGE, libc::MADV_COLLAPSE)
        };
    }
}

fn resident_bytes() -> usize {
    resident_kib() as usize * 1024
}

/// Returns the resident bytes once the kernel has filled all that it may.
fn collapsed_bytes() -> usize {
    collapse_heap();
    resident_bytes()
}

/// Checks what the kernel adds to a structure that was built after `start` was measured, before and after `shrink`.
fn assert_little_is_filled(start: usize, memory_bytes: &dyn Fn() -> usize, shrink: &dyn Fn()) {
    let peak = memory_bytes();
    let check = |when| {
        let before = resident_bytes();
        let after = collapsed_bytes();
        let gain = after.saturating_sub(before);
        // This includes what page faults have filled.
        let unreported = after.saturating_sub(start + memory_bytes());
        assert!(gain <= peak / 10, "{when}, the kernel adds {gain} bytes to a peak of {peak}");
        assert!(unreported <= peak / 5, "{when}, {unreported} bytes of {peak} are unreported");
    };
    check("before the shrink");
    shrink();
    check("after the shrink");
    let left = resident_bytes().saturating_sub(start);
    assert!(left <= peak / 5, "{left} bytes of {peak} are resident");
}

const MILLION: u64 = 1_000_000;

fn a_table_is_not_filled(capacity: usize) {
    let start = collapsed_bytes();
    let table = build(&ManualClock::new(), |setup| setup.shards(8).capacity(capacity));
    for key in 0..MILLION {
        table.try_acquire(&key, holder(1), HOUR).unwrap().into_grant();
    }
    let shrink = || {
        for key in 0..MILLION {
            table.release_by_key(&key, table.inspect(&key).unwrap().token).unwrap();
        }
        table.shrink_to_fit();
    };
    assert_little_is_filled(start, &|| table.memory_bytes(), &shrink);
}

#[test]
#[ignore = "slow: it fills many huge pages"]
fn the_kernel_adds_little_to_a_table() {
    with_huge_heap(LargeBlocks::Mapped, || a_table_is_not_filled(0));
}

#[test]
#[ignore = "slow: it fills many huge pages"]
fn the_kernel_adds_little_to_a_table_with_a_large_first_chunk() {
    with_huge_heap(LargeBlocks::InHeap, || a_table_is_not_filled(100_000));
}

#[test]
#[ignore = "slow: it fills many huge pages"]
fn the_kernel_adds_little_to_sessions() {
    with_huge_heap(LargeBlocks::Mapped, || {
        let start = collapsed_bytes();
        let sessions =
            Sessions::<u64, u64>::builder().clock(ManualClock::new()).sweep_by_hand().build();
        for key in 0..MILLION {
            sessions.try_insert(key, key, HOUR).unwrap();
        }
        let shrink = || {
            (0..MILLION).for_each(|key| assert!(sessions.revoke(&key).is_some()));
            sessions.shrink_to_fit();
        };
        assert_little_is_filled(start, &|| sessions.memory_bytes(), &shrink);
    });
}

/// Returns how many of the blocks cannot get huge pages.
fn blocks_without_huge_pages(blocks: &[Vec<u8>]) -> usize {
    let ranges = huge_ranges();
    let forbidden = mappings_with_flag("nh");
    let can_be_huge = |block: &&Vec<u8>| {
        let address = block.as_ptr().addr();
        ranges.contains(&(address / HUGE_PAGE * HUGE_PAGE))
            && !forbidden.iter().any(|mapping| mapping.contains(&address))
    };
    blocks.len() - blocks.iter().filter(can_be_huge).count()
}

/// Allocates 64 MiB, which reuse what the heap has free. Returns how many of them cannot get huge pages.
fn mib_without_huge_pages() -> usize {
    blocks_without_huge_pages(&[(); 64].map(|()| Vec::with_capacity(1 << 20)))
}

#[test]
#[ignore = "slow: it fills many huge pages"]
fn the_advice_of_a_shrink_of_many_holders_leaves_huge_pages_to_later_allocations() {
    with_huge_heap(LargeBlocks::InHeap, || {
        let world = World::new();
        let holders = [(); 40].map(|()| world.holder("ann"));
        let acquire = |key| holders[key as usize / 5_000].acquire(key).wait().unwrap();
        drop(Vec::from_iter((0..200_000).map(acquire)));
        world.leases.shrink_to_fit();
        drop((holders, world));
        let spoiled = mib_without_huge_pages();
        // The index had 10 MiB. Advice for the rosters would spoil another 20.
        assert!(spoiled <= 24, "{spoiled} MiB");
    });
}

/// Allocates 96 MiB in blocks while a table grows, and more after its drop.
fn data_beside_a_table_gets_huge_pages(block_bytes: usize) {
    let table = build(&ManualClock::new(), |setup| setup.shards(8));
    let keys_per_block = MILLION / ((96 << 20) / block_bytes) as u64;
    let mut blocks = Vec::new();
    for key in 0..MILLION {
        table.try_acquire(&key, holder(1), HOUR).unwrap().into_grant();
        if key % keys_per_block == 0 {
            blocks.push(Vec::with_capacity(block_bytes));
        }
    }
    // Even without a table, the two ends of each mapping get none.
    let spoiled = blocks_without_huge_pages(&blocks);
    assert!(spoiled <= blocks.len() / 4, "{spoiled} of {} blocks", blocks.len());
    drop(table);
    let spoiled = mib_without_huge_pages();
    assert!(spoiled <= 8, "{spoiled} MiB after the drop");
}

#[test]
#[ignore = "slow: it fills many huge pages"]
fn a_table_leaves_huge_pages_to_the_heap_that_grows_beside_it() {
    with_huge_heap(LargeBlocks::InHeap, || data_beside_a_table_gets_huge_pages(64 << 10));
}

#[test]
#[ignore = "slow: it fills many huge pages"]
fn a_table_leaves_huge_pages_to_the_blocks_that_are_mapped_beside_it() {
    with_huge_heap(LargeBlocks::Mapped, || data_beside_a_table_gets_huge_pages(1 << 20));
}

/// Returns how many huge pages of the whole machine are allocated, but unmapped in part. Linux tells since 6.12.
fn partly_purged_pages() -> Option<u64> {
    let path =
        "/sys/kernel/mm/transparent_hugepage/hugepages-2048kB/stats/nr_anon_partially_mapped";
    Some(fs::read_to_string(path).ok()?.trim().parse().unwrap())
}

#[test]
#[ignore = "slow: it fills many huge pages"]
fn a_shrink_leaves_no_huge_page_allocated_for_its_survivors() {
    with_huge_heap(LargeBlocks::InHeap, || {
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
#[ignore = "slow: it fills many huge pages"]
fn the_kernel_does_not_refill_the_small_allocations_of_many_holders() {
    with_huge_heap(LargeBlocks::InHeap, || {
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

/// Returns whether a shrink forbids huge pages in a new roster whose largest segment has 640 KiB.
fn is_new_roster_advised() -> bool {
    let world = World::new();
    let holder = world.holder("bob");
    drop(burst(&holder, 9_000));
    let before = bytes_with_flag("nh").unwrap();
    world.leases.shrink_to_fit();
    bytes_with_flag("nh").unwrap() > before + (512 << 10)
}

#[test]
fn a_shrink_advises_after_the_process_has_had_many_mappings() {
    own_process!();
    if is_emulated() || bytes_with_flag("nh").is_none() {
        return;
    }
    let world = World::new();
    let holder = world.holder("ann");
    drop(burst(&holder, 9_000));
    // The protections alternate, so that no mappings merge.
    let map = |protection| {
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        // SAFETY: it is a new mapping.
        unsafe { libc::mmap(ptr::null_mut(), 1, protection, flags, -1, 0) }
    };
    let protections = [libc::PROT_NONE, libc::PROT_READ].into_iter().cycle();
    let mappings = Vec::from_iter(protections.take(9_000).map(map));
    world.leases.shrink_to_fit();
    for mapping in mappings {
        // SAFETY: nothing uses the mapping.
        assert_eq!(unsafe { libc::munmap(mapping, 1) }, 0);
    }
    assert!(is_new_roster_advised());
}

/// Runs `work` while this process can open no file, not even in `/proc`.
fn without_files(work: impl FnOnce()) {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the calls only access their argument.
    unsafe {
        assert_eq!(libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit), 0);
        libc::setrlimit(libc::RLIMIT_NOFILE, &libc::rlimit { rlim_cur: 0, ..limit });
    }
    assert!(fs::File::open("/proc/self/maps").is_err());
    work();
    // SAFETY: as above.
    assert_eq!(unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &limit) }, 0);
}

#[test]
fn a_shrink_advises_after_many_shrinks_without_proc() {
    own_process!();
    if is_emulated() || bytes_with_flag("nh").is_none() {
        return;
    }
    let world = World::new();
    let holder = world.holder("ann");
    // The lowest free slots are then in a segment of 80 KiB, which each shrink purges again.
    let mut steady = burst(&holder, 2_000);
    steady.truncate(1_024);
    without_files(|| {
        for _ in 0..4_200 {
            drop([2_000, 2_001].map(|key| holder.acquire(key).wait().unwrap()));
            world.leases.shrink_to_fit();
        }
    });
    assert!(is_new_roster_advised());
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
