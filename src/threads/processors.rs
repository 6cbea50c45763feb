//! The number of processors that the calling thread can use.

/// Returns [`std::thread::available_parallelism`], which is the lesser of the thread's affinity and the cgroup's quota.
///
/// Reading the quota from its files takes longer than building a table, so the result is cached. The cache serves only
/// threads whose affinity is no wider, so that a pinned first caller does not size the tables of the whole process.
#[cfg(any(target_os = "linux", target_os = "android"))]
pub(crate) fn processors() -> usize {
    use crate::sync::std_atomic::{AtomicU64, Ordering};

    /// The widest affinity so far in the high half, and its result in the low half. A lock could hang a forked process.
    static WIDEST: AtomicU64 = AtomicU64::new(0);

    let allowed = affinity().unwrap_or(u32::MAX);
    // Relaxed: the word publishes nothing else.
    let widest = WIDEST.load(Ordering::Relaxed);
    if u64::from(allowed) <= widest >> 32 {
        return allowed.min(widest as u32) as usize;
    }
    let count = ask_system();
    // Relaxed: the word publishes nothing else.
    WIDEST.fetch_max((u64::from(allowed) << 32) | count as u64, Ordering::Relaxed);
    count
}

/// Returns [`std::thread::available_parallelism`], which reads no file on this system.
#[cfg(not(any(target_os = "linux", target_os = "android")))]
pub(crate) fn processors() -> usize {
    ask_system()
}

fn ask_system() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Returns the number of processors in the thread's affinity mask. The standard library makes the same system call.
#[cfg(any(target_os = "linux", target_os = "android"))]
fn affinity() -> Option<u32> {
    // SAFETY: zero bytes are an empty set, and the size is that of the set.
    unsafe {
        let mut set: libc::cpu_set_t = core::mem::zeroed();
        let status = libc::sched_getaffinity(0, size_of_val(&set), &raw mut set);
        let count = libc::CPU_COUNT(&set);
        (status == 0 && count > 0).then_some(count as u32)
    }
}
