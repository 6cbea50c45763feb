//! The end of the program, which waits until the server knows which leases were released.
//!
//! The messages leave on a thread of their own. A program that drops its last lease and returns from `main` would end
//! before that, and others would wait for the rest of the promise.

use std::process;
use std::sync::Once;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::sleep;
use std::time::Duration;

/// How often the program looks whether the server has answered, once in a millisecond: it waits for about two seconds.
///
/// The clock does not count. While the whole machine stands still, the server cannot answer either.
const LOOKS: u32 = 2_000;

/// How many releases the server has not confirmed.
static UNCONFIRMED: AtomicUsize = AtomicUsize::new(0);

/// A release that the server has not confirmed.
pub(crate) struct Unconfirmed(());

impl Unconfirmed {
    pub(crate) fn new() -> Self {
        // Relaxed: the thread that ends the program has seen its own releases, or has waited for those of others.
        UNCONFIRMED.fetch_add(1, Ordering::Relaxed);
        Self(())
    }
}

impl Drop for Unconfirmed {
    fn drop(&mut self) {
        // Relaxed: no memory is shared with the thread that waits for it.
        UNCONFIRMED.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Has the end of the program wait for releases.
pub(crate) fn wait_for_releases() {
    /// The process that has registered the function. One that was forked off has no thread for its releases.
    static PROCESS: AtomicUsize = AtomicUsize::new(0);
    static REGISTERED: Once = Once::new();

    extern "C" fn wait() {
        // Relaxed: as above.
        let is_same = PROCESS.load(Ordering::Relaxed) == process::id() as usize;
        let mut looks = 0..LOOKS;
        while is_same && UNCONFIRMED.load(Ordering::Relaxed) > 0 && looks.next().is_some() {
            sleep(Duration::from_millis(1));
        }
    }

    REGISTERED.call_once(|| {
        // Relaxed: as above.
        PROCESS.store(process::id() as usize, Ordering::Relaxed);
        // SAFETY: the function does not unwind, and uses nothing that may be gone at the end of the program.
        unsafe { libc::atexit(wait) };
    });
}
