//! The number of processors, from which a new table takes its number of shards.
#![cfg(target_os = "linux")]

use std::fs::File;
use std::io::Read;

use leasehold::Leases;
use leasehold::leadership::Election;
use leasehold::lock::KeyedLock;
use leasehold::reads::ReadLease;
use leasehold::sessions::Sessions;
use leasehold::table::LeaseTable;

use crate::support::own_process;
use crate::support::threads::spawn;

/// Returns how many `read` calls this thread has made, and makes one more. Not every kernel counts them.
fn reads() -> Option<u64> {
    let mut text = [0; 512];
    let len = File::open("/proc/thread-self/io").ok()?.read(&mut text).unwrap();
    let text = String::from_utf8_lossy(&text[..len]);
    text.lines().find_map(|line| line.strip_prefix("syscr: ")?.parse().ok())
}

#[test]
fn only_the_first_instance_reads_files() {
    own_process!();
    drop(Leases::<u64>::default());
    let Some(before) = reads() else { return };
    drop(LeaseTable::<u64>::builder().build());
    drop(Leases::<u64>::default());
    drop(KeyedLock::<u64>::default());
    drop(Sessions::<u64, u64>::default());
    drop(Election::<u64>::new());
    drop(ReadLease::<u64, u64>::new());
    assert_eq!(reads(), Some(before + 1));
}

fn pin_to_one_processor() {
    // SAFETY: zero bytes are an empty set, and the size is that of the set.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        libc::CPU_SET(libc::sched_getcpu().try_into().unwrap(), &mut set);
        assert_eq!(libc::sched_setaffinity(0, size_of_val(&set), &raw const set), 0);
    }
}

#[test]
fn a_pinned_thread_does_not_size_the_tables_of_others() {
    own_process!();
    let bytes = || LeaseTable::<u64>::builder().build().unwrap().memory_bytes();
    let bytes_if_pinned = move || {
        pin_to_one_processor();
        bytes()
    };
    let pinned = spawn(bytes_if_pinned).join().unwrap();
    assert_eq!(bytes() > pinned, std::thread::available_parallelism().unwrap().get() > 1);
    assert_eq!(spawn(bytes_if_pinned).join().unwrap(), pinned);
}
