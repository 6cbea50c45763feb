//! The end of the program, which waits until the server has the pushes and the releases that are under way.
//!
//! The messages leave on a thread of their own. A program that returns from `main` would end before that: its jobs would
//! be lost, and others would wait for the rest of its promises.
//!
//! The waits count polls, one per millisecond, instead of reading the clock. While the whole machine stands still, the
//! server cannot answer either.

use std::process;
use std::sync::Once;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::sleep;
use std::time::Duration;

use crate::logging::warn_always;

const POLL: Duration = Duration::from_millis(1);
/// How long the exit waits for everything but writes.
const POLLS: u32 = 2_000;
/// How long it waits for the next write to succeed. This outlasts a restart of the server.
const POLLS_PER_WRITE: u32 = 10_000;

static UNCONFIRMED: AtomicUsize = AtomicUsize::new(0);
static PENDING_WRITES: AtomicUsize = AtomicUsize::new(0);
/// Set by each awaited write that succeeds, and cleared by the exit.
static HAS_PROGRESS: AtomicBool = AtomicBool::new(false);
static IS_EXITING: AtomicBool = AtomicBool::new(false);

/// A release, a query or a line of the log, which the exit waits for briefly.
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

/// A change to a job queue, which the exit waits for as long as such changes succeed.
pub(crate) struct PendingWrite(());

impl PendingWrite {
    /// Returns `None` during the exit, which a thread that keeps pushing would otherwise hold up forever.
    pub(crate) fn new() -> Option<Self> {
        // Relaxed: a write that misses the flag only lengthens the wait.
        if IS_EXITING.load(Ordering::Relaxed) {
            return None;
        }
        // Relaxed: as for a release.
        PENDING_WRITES.fetch_add(1, Ordering::Relaxed);
        Some(Self(()))
    }

    pub(crate) fn note_success(&self) {
        // Relaxed: the flag publishes nothing.
        HAS_PROGRESS.store(true, Ordering::Relaxed);
    }
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        // Release: pairs with `wait_for_writes`, so that the exit sees the `Unconfirmed` of a line about this write.
        PENDING_WRITES.fetch_sub(1, Ordering::Release);
    }
}

/// Logs that jobs may be lost. The exit waits for the line.
pub(crate) fn report_loss(message: &str) {
    let unwritten = Unconfirmed::new();
    warn_always(message, move || drop(unwritten));
}

/// Makes the end of the program wait for writes and releases.
pub(crate) fn wait_for_releases() {
    /// The process that has registered the function. One that was forked off has no thread for its messages.
    static PROCESS: AtomicUsize = AtomicUsize::new(0);
    static REGISTERED: Once = Once::new();

    extern "C" fn wait() {
        // Relaxed: as above.
        if PROCESS.load(Ordering::Relaxed) == process::id() as usize {
            wait_for_writes();
            wait_for_the_rest();
        }
    }

    REGISTERED.call_once(|| {
        // Relaxed: as above.
        PROCESS.store(process::id() as usize, Ordering::Relaxed);
        // SAFETY: the function does not unwind, and uses nothing that may be gone at the end of the program.
        unsafe { libc::atexit(wait) };
    });
}

fn wait_for_writes() {
    // Relaxed: see `PendingWrite::new`.
    IS_EXITING.store(true, Ordering::Relaxed);
    let mut stalled_polls = 0;
    // Acquire: pairs with the drop of a `PendingWrite`.
    while let left @ 1.. = PENDING_WRITES.load(Ordering::Acquire) {
        if stalled_polls == POLLS_PER_WRITE {
            // The logger may block, or need this thread's locals, which are gone.
            leasehold::__log::never_block();
            return report_loss(&format!(
                "the program exits with {left} unconfirmed changes to its job queues, as PostgreSQL has applied none \
                 for 10 s: pushed jobs may be lost"
            ));
        }
        sleep(POLL);
        // Relaxed: the flag publishes nothing.
        let has_progress = HAS_PROGRESS.swap(false, Ordering::Relaxed);
        stalled_polls = if has_progress { 0 } else { stalled_polls + 1 };
    }
}

fn wait_for_the_rest() {
    let mut polls = 0..POLLS;
    // Relaxed: see `Unconfirmed`.
    while UNCONFIRMED.load(Ordering::Relaxed) > 0 && polls.next().is_some() {
        sleep(POLL);
    }
}
