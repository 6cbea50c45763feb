//! Detects that the process was made by `fork`. A child process has a copy of all memory, but only the thread that
//! forked.
#![cfg_attr(not(feature = "leases"), allow(dead_code, reason = "`Leases` use the rest"))]

use core::marker::PhantomData;
use core::time::Duration;

#[cfg(not(any(leasehold_loom, leasehold_shuttle)))]
use crate::sync::once_box::OnceBox;
use crate::sync::std_atomic::{AtomicU64, Ordering};
#[cfg(any(leasehold_loom, leasehold_shuttle))]
use crate::sync::std_once::OnceLock as OnceBox;

/// Counts the forks between the process that first called [`watch`] and this one.
static FORKS: AtomicU64 = AtomicU64::new(0);
/// When the last of them happened, in [`system_millis`].
static FORKED_AT: AtomicU64 = AtomicU64::new(0);

/// Returns a number that is larger in a child process than in its parent. It does not change within a process.
#[inline]
pub(crate) fn generation() -> u64 {
    // Relaxed: the number is stored before the child process has a second thread.
    FORKS.load(Ordering::Relaxed)
}

/// Returns a number that differs between a process and its children, once [`watch`] was called. It takes a system call only
/// where forks are not counted.
#[inline]
pub(crate) fn process() -> u64 {
    if cfg!(any(target_os = "linux", target_os = "android")) {
        generation()
    } else if cfg!(unix) {
        std::process::id().into()
    } else {
        // Only Unix forks, and WebAssembly has no process id.
        0
    }
}

/// Returns the time since the fork that made this process, once [`watch`] was called. It is zero where forks are not counted.
pub(crate) fn elapsed() -> Duration {
    // Relaxed: as in `generation`.
    Duration::from_millis(system_millis().saturating_sub(FORKED_AT.load(Ordering::Relaxed)))
}

/// Reads the monotonic clock in a way that is allowed in a fork handler.
fn system_millis() -> u64 {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    {
        // SAFETY: zeroed memory is a valid `timespec`, which the call then fills. It is async-signal-safe.
        let now = unsafe {
            let mut now: libc::timespec = core::mem::zeroed();
            libc::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut now);
            now
        };
        now.tv_sec as u64 * 1_000 + now.tv_nsec as u64 / 1_000_000
    }
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    0
}

/// Begins to count forks, on Linux and Android. Elsewhere forks are not detected.
pub(crate) fn watch() {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    {
        use crate::sync::std_atomic::AtomicBool;

        extern "C" fn in_child() {
            // Relaxed, both: the child process has only this thread yet.
            FORKS.fetch_add(1, Ordering::Relaxed);
            FORKED_AT.store(system_millis(), Ordering::Relaxed);
        }
        // Not a `OnceLock`, on which a child would wait forever if it is forked now. Threads that race register the
        // handler twice, and then each fork counts twice.
        static IS_WATCHED: AtomicBool = AtomicBool::new(false);
        // Relaxed, both: the C library orders its list of handlers with a lock, which a fork takes too.
        if !IS_WATCHED.load(Ordering::Relaxed) {
            // SAFETY: after a fork a handler may neither lock nor allocate, and this one does not. If the system has no
            // memory to register it, forks are not detected.
            let _ = unsafe { libc::pthread_atfork(None, None, Some(in_child)) };
            IS_WATCHED.store(true, Ordering::Relaxed);
        }
    }
}

/// Holds off forks, and other threads that do so, until it is dropped. So no child inherits the work half done.
///
/// The work is short, runs no code of the user, and makes no second guard. Only Linux and Android have this.
/// A fork that races with the first guard of a process can miss it, and the child then blocks in its next one.
pub(crate) struct NoFork(PhantomData<*const ()>);

impl NoFork {
    #[inline]
    pub(crate) fn begin() -> Self {
        gate::watch();
        gate::lock();
        Self(PhantomData)
    }
}

impl Drop for NoFork {
    #[inline]
    fn drop(&mut self) {
        gate::unlock();
    }
}

/// A mutex that each fork takes too.
#[cfg(all(
    any(target_os = "linux", target_os = "android"),
    not(any(miri, leasehold_loom, leasehold_shuttle))
))]
mod gate {
    use crate::sync::std_atomic::{AtomicBool, Ordering};

    /// Not `parking_lot`'s, whose unlocking may take a lock that a thread of the parent has.
    static mut MUTEX: libc::pthread_mutex_t = libc::PTHREAD_MUTEX_INITIALIZER;

    pub(super) fn watch() {
        static IS_WATCHED: AtomicBool = AtomicBool::new(false);
        // Relaxed: this only elects a thread, as a fork must not lock twice.
        if !IS_WATCHED.swap(true, Ordering::Relaxed) {
            // SAFETY: the thread that forks locks the mutex, and unlocks it in both processes.
            let _ = unsafe { libc::pthread_atfork(Some(lock), Some(unlock), Some(unlock)) };
        }
    }

    pub(super) extern "C" fn lock() {
        // SAFETY: the mutex is initialised, and never moves.
        unsafe { libc::pthread_mutex_lock(&raw mut MUTEX) };
    }

    pub(super) extern "C" fn unlock() {
        // SAFETY: as in `lock`, which this thread has called.
        unsafe { libc::pthread_mutex_unlock(&raw mut MUTEX) };
    }
}

#[cfg(not(all(
    any(target_os = "linux", target_os = "android"),
    not(any(miri, leasehold_loom, leasehold_shuttle))
)))]
mod gate {
    pub(super) fn watch() {}
    pub(super) fn lock() {}
    pub(super) fn unlock() {}
}

/// Remembers which process has begun a one-time initialisation. If a fork interrupts it, it never ends in the child.
pub(crate) struct SetUp(AtomicU64);

impl SetUp {
    const NOT_BEGUN: u64 = u64::MAX;

    pub(crate) const fn new() -> Self {
        Self(AtomicU64::new(Self::NOT_BEGUN))
    }

    /// Returns whether the caller may run the unfinished initialisation or wait for it: no parent process has begun it.
    pub(crate) fn begin(&self) -> bool {
        watch();
        let own = process();
        // Relaxed, both: only the value matters. The initialisation has its own synchronisation.
        let first =
            self.0.compare_exchange(Self::NOT_BEGUN, own, Ordering::Relaxed, Ordering::Relaxed);
        first.err().is_none_or(|first| first == own)
    }
}

/// A lazy static of which a forked child gets a new one. The child leaves its copy of the parent's value alone, as locks
/// in it may be held by threads that are gone.
pub(crate) struct PerProcess<T>(OnceBox<Box<OfProcess<T>>>);

struct OfProcess<T> {
    process: u64,
    value: T,
    child: PerProcess<T>,
}

impl<T> PerProcess<T> {
    pub(crate) const fn new() -> Self {
        Self(OnceBox::new())
    }

    pub(super) fn get(&self) -> Option<&T> {
        let first = self.0.get()?;
        if first.process == process() { Some(&first.value) } else { first.child.get() }
    }

    /// Takes no lock: threads that race each call `init`, and one value is kept.
    pub(crate) fn get_or_init(&self, init: impl Fn() -> T) -> &T {
        let first = self.0.get_or_init(|| {
            watch();
            Box::new(OfProcess { process: process(), value: init(), child: Self::new() })
        });
        if first.process == process() { &first.value } else { first.child.get_or_init(init) }
    }
}

#[cfg(all(test, target_os = "linux", not(any(miri, leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn a_child_inherits_no_guarded_work_half_done() {
        static STEPS: AtomicU64 = AtomicU64::new(0);
        let worker = std::thread::spawn(|| {
            let _no_fork = NoFork::begin();
            // Relaxed, both: the mutex orders them before the fork.
            STEPS.store(1, Ordering::Relaxed);
            std::thread::sleep(Duration::from_millis(50));
            STEPS.store(2, Ordering::Relaxed);
        });
        // Relaxed: as above.
        let steps = || STEPS.load(Ordering::Relaxed) as i32;
        while steps() == 0 {
            std::thread::yield_now();
        }
        let mut status = 0;
        // SAFETY: the child only takes the mutex that the fork has unlocked, and exits. The parent waits for it once.
        unsafe {
            let child = libc::fork();
            if child == 0 {
                drop(NoFork::begin());
                libc::_exit(steps());
            }
            assert_eq!(libc::waitpid(child, &raw mut status, 0), child);
        }
        assert_eq!(libc::WEXITSTATUS(status), 2);
        worker.join().unwrap();
    }
}
