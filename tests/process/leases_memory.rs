//! What the OS sees when `Leases` give their memory back.
#![cfg(all(target_os = "linux", target_env = "gnu", not(leasehold_tiny)))]

use std::thread;

use leasehold::{Holder, KeyedLock, Lease};

use super::huge_pages::disable_huge_pages;
use super::rosters::resident_kib;
use crate::support::mappings::bytes_with_flag;
use crate::support::{Task, World, own_process};

const BURST: u64 = 200_000;

pub(super) fn resident_bytes() -> usize {
    // SAFETY: the call has no precondition.
    unsafe { libc::malloc_trim(0) };
    resident_kib() as usize * 1024
}

pub(super) fn burst(holder: &Holder<u64>, count: u64) -> Vec<Lease<u64>> {
    (0..count).map(|key| holder.acquire(key).wait().unwrap()).collect()
}

fn page_faults() -> i64 {
    // SAFETY: zeroed memory is a valid `rusage`, which the call then fills.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_SELF, &raw mut usage);
        usage
    };
    usage.ru_minflt as _
}

/// An emulator has memory of its own in the process, and ignores some advice.
pub(super) fn is_emulated() -> bool {
    std::env::var_os("LEASEHOLD_RUNNER").is_some()
}

fn gauge_follows_the_resident_memory(take: fn(&World, &Holder<u64>, u64) -> Lease<u64>) {
    if is_emulated() {
        return;
    }
    disable_huge_pages();
    let mut leases = Vec::from_iter((0..BURST).map(|_| None));
    let start = resident_bytes();
    let world = World::new();
    let holder = world.holder("ann");
    let measure = || {
        let resident = resident_bytes().saturating_sub(start);
        let gauge = world.leases.memory_bytes();
        assert!(gauge.abs_diff(resident) < resident / 5 + (1 << 20), "{gauge} for {resident}");
        resident
    };
    for (key, lease) in (0..).zip(&mut leases) {
        *lease = Some(take(&world, &holder, key));
    }
    let peak = measure();

    // One worker hangs.
    let _hung = leases.last_mut().unwrap().take();
    leases.fill_with(|| None);
    world.leases.shrink_to_fit();
    let left = measure();
    assert!(left < peak / 8, "{left} of {peak} bytes are left");
}

#[test]
fn a_holders_burst_goes_back_to_the_os() {
    own_process!();
    gauge_follows_the_resident_memory(|_, holder, key| holder.acquire(key).wait().unwrap());
}

#[test]
#[ignore = "slow: the OS sees only a large burst"]
fn a_burst_of_holders_goes_back_to_the_os() {
    own_process!();
    gauge_follows_the_resident_memory(|world, _, key| world.acquire("bob", key));
}

#[test]
#[ignore = "slow: the OS sees only a large burst"]
fn the_gauge_of_a_lock_follows_the_memory_of_its_survivors() {
    own_process!();
    if is_emulated() {
        return;
    }
    disable_huge_pages();
    let start = resident_bytes();
    let lock = KeyedLock::<u64>::new();
    let guards = Vec::from_iter((0..1_000_000).map(|key| lock.lock(key).wait()));
    let mut survivors = Vec::from_iter(guards.into_iter().skip(999_600));
    survivors.shrink_to_fit();
    lock.shrink_to_fit();
    let resident = resident_bytes() - start;
    let gauge = lock.memory_bytes();
    assert!(gauge < resident + resident / 5, "{gauge} for {resident}");
}

/// glibc writes the zeros of a block that it takes from freed memory, so its unused part is resident too.
#[test]
fn a_burst_in_a_used_heap_goes_back_to_the_os() {
    own_process!();
    if is_emulated() {
        return;
    }
    disable_huge_pages();
    // The last segment of each roster stays nearly unused. It is the largest that comes from the allocator.
    const COUNT: u64 = (1 << 14) + 600;
    const HOLDERS: u64 = 8;
    let mut leases = Vec::with_capacity((HOLDERS * COUNT) as usize);
    // The last block keeps the others from leaving the heap.
    let _last_block = Vec::from_iter((0..50_000).map(|_| vec![1_u8; 1_000])).pop();
    let start = resident_bytes();

    let world = World::new();
    let holders = Vec::from_iter((0..HOLDERS).map(|_| world.holder("ann")));
    let acquire = |key| holders[(key / COUNT) as usize].acquire(key).wait().unwrap();
    leases.extend((0..HOLDERS * COUNT).map(acquire));
    // A watched lease lets the last segment allocate its notes.
    for lease in leases.chunks(COUNT as usize).filter_map(<[_]>::last) {
        drop(Task::waiting(lease.ended()));
    }
    let peak = resident_bytes() - start;

    drop(leases);
    world.leases.shrink_to_fit();
    let left = resident_bytes().saturating_sub(start);
    assert!(left < peak / 12, "{left} of {peak} bytes are left");
}

/// Otherwise the kernel would refill them in the background. The advice costs mappings, so small allocations get none.
#[test]
#[ignore = "slow: it fills many huge pages"]
fn purged_allocations_decline_huge_pages_unless_they_are_small() {
    own_process!();
    let Some(before) = bytes_with_flag("nh").filter(|_| !is_emulated()) else { return };
    let world = World::new();
    let holder = world.holder("ann");
    drop(burst(&holder, 1_000));
    let peak = world.leases.memory_bytes();
    world.leases.shrink_to_fit();
    assert!(world.leases.memory_bytes() < peak);
    assert_eq!(bytes_with_flag("nh"), Some(before));

    drop(burst(&holder, BURST));
    world.leases.shrink_to_fit();
    // The index has 10 MiB, and the roster 20.
    let declined = bytes_with_flag("nh").unwrap() - before;
    assert!(declined > 29 << 20, "{declined} bytes");
}

#[test]
fn neither_a_second_call_nor_the_drop_touches_what_was_given_back() {
    own_process!();
    let world = World::new();
    let holder = world.holder("ann");
    drop(burst(&holder, BURST));
    world.leases.shrink_to_fit();

    let before = page_faults();
    world.leases.shrink_to_fit();
    assert!(world.leases.memory_bytes() > 0);
    drop((holder, world));
    // The burst had about 7,000 pages of 4 KiB.
    let faults = page_faults() - before;
    assert!(is_emulated() || faults < 300, "{faults} page faults");
}

/// Now and then a request rechecks the marks of a survivor's line, which stand for 84 upper lines on as many OS pages.
#[test]
#[ignore = "slow: the OS sees only a large burst"]
fn no_later_request_reads_all_purged_pages_above_its_line() {
    own_process!();
    let world = World::new();
    let holder = world.holder("ann");
    let mut survivors = burst(&holder, BURST);
    survivors.retain(|lease| lease.key() % 2_000 == 0);
    world.leases.shrink_to_fit();

    let faults_of = |key| {
        let before = page_faults();
        drop(holder.acquire(key).wait().unwrap());
        page_faults() - before
    };
    // The first request faults in its slot and its code.
    let most = (BURST..BURST + 100_000).map(faults_of).skip(1).max().unwrap();
    assert!(is_emulated() || most < 20, "{most} page faults");
}

/// Lets each `madvise` of the calling thread with this advice fail, as if the kernel did not know it.
fn reject_advice(advice: libc::c_int) {
    let step = |code: u32, jf, k| libc::sock_filter { code: code as u16, jt: 0, jf, k };
    let mut steps = [
        // The number of the system call is the first word.
        step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        step(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 3, libc::SYS_madvise as u32),
        // The low half of the third argument.
        step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 32),
        step(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 1, advice as u32),
        step(libc::BPF_RET | libc::BPF_K, 0, libc::SECCOMP_RET_ERRNO | libc::EINVAL as u32),
        step(libc::BPF_RET | libc::BPF_K, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let filter = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    let [off, on, mode]: [libc::c_ulong; 3] = [0, 1, libc::SECCOMP_MODE_FILTER.into()];
    // SAFETY: the arguments are those of `seccomp(2)`, and the kernel copies the filter.
    unsafe {
        assert_eq!(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, on, off, off, off), 0);
        assert_eq!(libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const filter), 0);
    }
}

#[test]
#[ignore = "slow: the OS sees only a large burst"]
fn memory_that_the_os_has_kept_is_counted_and_goes_with_the_next_call() {
    own_process!();
    if is_emulated() {
        return;
    }
    let world = World::new();
    let holder = world.holder("ann");
    let survivor = burst(&holder, BURST).pop().unwrap();
    let peak = world.leases.memory_bytes();

    let leases = world.leases.clone();
    let rejected_call = thread::spawn(move || {
        reject_advice(libc::MADV_DONTNEED);
        leases.shrink_to_fit();
    });
    rejected_call.join().unwrap();
    let kept = world.leases.memory_bytes();
    assert!(kept > peak / 10 * 9, "{kept} of {peak} bytes are counted");

    world.leases.shrink_to_fit();
    let left = world.leases.memory_bytes();
    assert!(left < peak / 8, "{left} of {peak} bytes are left");
    assert!(survivor.check().is_ok());
    assert!(!world.is_free(BURST - 1));
}

#[test]
fn a_kernel_that_cannot_split_huge_pages_still_gets_the_memory() {
    own_process!();
    if is_emulated() {
        return;
    }
    let world = World::new();
    let holder = world.holder("ann");
    drop(burst(&holder, BURST / 4));
    let peak = world.leases.memory_bytes();
    reject_advice(libc::MADV_COLD);
    world.leases.shrink_to_fit();
    let left = world.leases.memory_bytes();
    assert!(left < peak / 4, "{left} of {peak} bytes are left");
}
