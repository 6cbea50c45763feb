//! Gives a CPU each to threads that are meant to run in parallel. The kernel at times leaves two new threads on one.
//!
//! A thread inherits the affinity of the one that starts it, and the library starts its threads on demand. So the
//! sweeper starts before any thread is pinned, and never ends. Do not pin the callers of a thread pool or of a runner on
//! threads, as they may start its workers.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{LazyLock, Mutex};
use std::{io, mem};

use leasehold::Leases;
use tokio::runtime::Builder;

use crate::leases::TERM;

/// The CPUs of the process. No thread is pinned before this is set.
static CPUS: LazyLock<io::Result<Vec<usize>>> = LazyLock::new(|| {
    keep_sweeper_running();
    system::allowed_cpus()
});

/// The shared sweeper starts with the first lease, and ends with the last `Leases`.
fn keep_sweeper_running() {
    let holder = Leases::<u64>::default().holder("sweeper", TERM);
    drop(holder.acquire(0).wait().expect("the key is free"));
    mem::forget(holder);
}

/// Unpins the thread when it is dropped.
pub struct Pinned {
    allowed: &'static [usize],
}

impl Drop for Pinned {
    fn drop(&mut self) {
        if let Err(error) = system::run_on(self.allowed) {
            eprintln!("# cannot unpin a thread: {error}");
        }
    }
}

/// Pins the caller, which is number `thread` of `threads`, unless it runs alone. Prints each kind of failure once, and continues.
#[must_use = "dropping the result unpins the thread"]
pub fn pin(thread: usize, threads: usize) -> Option<Pinned> {
    static PRINTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    if threads == 1 {
        return None;
    }
    let pinned = try_pin(thread, threads);
    if let Err(reason) = &pinned {
        let warning = format!("# {threads} threads run unpinned: {reason}");
        if PRINTED.lock().expect("no thread panics here").insert(warning.clone()) {
            eprintln!("{warning}");
        }
    }
    pinned.ok()
}

fn try_pin(thread: usize, threads: usize) -> Result<Pinned, String> {
    let allowed = CPUS.as_deref().map_err(io::Error::to_string)?;
    if threads > allowed.len() {
        return Err(format!("the number of CPUs is {}", allowed.len()));
    }
    system::run_on(&[allowed[thread]]).map_err(|error| error.to_string())?;
    Ok(Pinned { allowed })
}

/// Returns the builder of a runtime whose workers are pinned. It is not for `spawn_blocking`.
pub fn pinned_workers(threads: usize) -> Builder {
    let started = AtomicUsize::new(0);
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(threads).on_thread_start(move || {
        // Relaxed: any read-modify-write gives each thread its own number.
        let thread = started.fetch_add(1, Ordering::Relaxed);
        mem::forget(pin(thread, threads));
    });
    builder
}

#[cfg(target_os = "linux")]
mod system {
    use std::{fs, io};

    use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

    /// Returns the caller's CPUs, starting with one hyperthread of each core.
    pub(super) fn allowed_cpus() -> io::Result<Vec<usize>> {
        let set = sched_getaffinity(None)?;
        let mut cpus = Vec::from_iter((0..CpuSet::MAX_CPU).filter(|&cpu| set.is_set(cpu)));
        cpus.sort_by_cached_key(|&cpu| first_sibling(cpu).is_some_and(|first| first != cpu));
        Ok(cpus)
    }

    fn first_sibling(cpu: usize) -> Option<usize> {
        let file = format!("/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list");
        fs::read_to_string(file).ok()?.trim().split([',', '-']).next()?.parse().ok()
    }

    pub(super) fn run_on(cpus: &[usize]) -> io::Result<()> {
        let mut set = CpuSet::new();
        for &cpu in cpus {
            set.set(cpu);
        }
        Ok(sched_setaffinity(None, &set)?)
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::io;

    pub(super) fn allowed_cpus() -> io::Result<Vec<usize>> {
        Err(io::Error::other("the benchmarks pin threads only on Linux"))
    }

    pub(super) fn run_on(_: &[usize]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
