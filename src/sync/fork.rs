//! Detects that the process was made by `fork`. A child process has a copy of all memory, but only the thread that
//! forked.

use crate::sync::std_atomic::{AtomicU64, Ordering};

/// The number of forks between the process that first called [`watch`] and this one.
static FORKS: AtomicU64 = AtomicU64::new(0);

/// Returns a number that is larger in a child process than in its parent. It does not change within a process.
#[inline]
pub(crate) fn generation() -> u64 {
    // Relaxed: the number is stored before the child process has a second thread.
    FORKS.load(Ordering::Relaxed)
}

/// Returns a number that differs between a process and its children, once [`watch`] was called. It takes a system call only
/// where forks are not counted.
pub(crate) fn process() -> u64 {
    if cfg!(any(target_os = "linux", target_os = "android")) {
        generation()
    } else {
        std::process::id().into()
    }
}

/// Begins to count forks, on Linux and Android. Elsewhere forks are not detected.
pub(crate) fn watch() {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    {
        use crate::sync::std_once::OnceLock;

        extern "C" fn in_child() {
            // Relaxed: the child process has only this thread yet.
            FORKS.fetch_add(1, Ordering::Relaxed);
        }
        static WATCHED: OnceLock<()> = OnceLock::new();
        WATCHED.get_or_init(|| {
            // SAFETY: after a fork a handler may neither lock nor allocate, and this one does not. If the system has no
            // memory to register it, forks are not detected.
            let _ = unsafe { libc::pthread_atfork(None, None, Some(in_child)) };
        });
    }
}
