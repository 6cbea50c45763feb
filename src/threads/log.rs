//! Logging that cannot stall a deadline. Everything that the crate prints or emits goes through here.
//!
//! A write to standard error blocks while its pipe is full or another thread holds its lock, and so does a subscriber
//! that writes there. So the thread `leasehold-log` does the writing, from a bounded queue. It starts on demand and
//! exits when idle. When the queue is full, entries are dropped, and their number is logged later.
//!
//! | caller | [`print`] | [`emit`] |
//! |---|---|---|
//! | a thread that has called [`never_block`] | queued | queued |
//! | any other thread | queued | inline, so that it has the caller's span and scoped subscriber |
//!
//! A program may end as soon as it learns of an outcome, and its last lines often explain why. So the exit waits for the
//! queue and for each [`ExitDelay`]. An abort waits for nothing, so a caller [drains](drain) the queue before a callback.
//!
//! The queue uses the primitives of `std`, which models do not see, and which share no state with a forked parent.

use core::cell::{Cell, RefCell};
use core::mem;
use core::time::Duration;
use std::io::{self, Write};
#[cfg(any(leasehold_loom, leasehold_shuttle))]
use std::sync::OnceLock as OnceBox;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

#[cfg(not(any(leasehold_loom, leasehold_shuttle)))]
use crate::sync::once_box::OnceBox;
use crate::sync::{panics, spawn_os_thread};
use crate::threads::fork;

/// The number of entries that may wait, beside the batch that is being written.
const CAPACITY: usize = 16_384;
/// How long the thread waits for another entry before it exits.
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// How long the queue may delay an exit, or a callback that could abort the process.
pub(crate) const GRACE: Duration = Duration::from_millis(500);

type Entry = Box<dyn FnOnce() + Send>;

/// What [`emit`] does on a thread.
#[derive(Clone, Copy, PartialEq)]
enum Mode {
    Inline,
    #[cfg_attr(not(feature = "tracing"), allow(dead_code))]
    Postponed,
    Queued,
}

std::thread_local! {
    static MODE: Cell<Mode> = const { Cell::new(Mode::Inline) };
    static POSTPONED: RefCell<Vec<Entry>> = const { RefCell::new(Vec::new()) };
}

/// Queues a line for standard error, with the prefix `leasehold: `. Write errors are ignored.
pub(crate) fn print(line: String) {
    Log::current().push(Box::new(move || write(&line)));
}

fn write(line: &str) {
    // One write, so that other processes' output cannot split the line.
    let _ = io::stderr().write_all(format!("leasehold: {line}\n").as_bytes());
}

/// Runs a closure that calls a subscriber or a logger, and catches its panic. It may be dropped instead, so it must own
/// nothing of the user's.
pub fn emit(event: Box<dyn FnOnce() + Send>) {
    match MODE.get() {
        Mode::Queued => Log::current().push(event),
        // The list is gone while the thread exits.
        Mode::Postponed if POSTPONED.try_with(|_| ()).is_ok() => {
            // The thread that gets the key meanwhile may exit the process.
            let delay = ExitDelay::begin();
            let event = Box::new(move || {
                event();
                drop(delay);
            });
            POSTPONED.with_borrow_mut(|events| events.push(event));
        }
        Mode::Postponed | Mode::Inline => _ = panics::catch(event),
    }
}

/// Like [`emit`], but returns only when the event is logged, or after [`GRACE`] if the caller must not block.
#[cfg(feature = "tracing")]
pub(crate) fn emit_and_wait(event: Entry) {
    if MODE.get() == Mode::Inline {
        return emit(event);
    }
    enqueue(in_current_context(event));
    drain(GRACE);
}

/// Makes a closure run in the calling thread's span and with its subscriber, on whichever thread.
pub(crate) fn in_current_context(run: Entry) -> Entry {
    // Setting a default, even an empty one, would stop `tracing` from forwarding events to the crate `log`.
    #[cfg(feature = "tracing")]
    if has_subscriber() {
        let subscriber = tracing::dispatcher::get_default(tracing::Dispatch::clone);
        let span = crate::threads::span::CallerSpan::current();
        return Box::new(move || {
            let _default = tracing::dispatcher::set_default(&subscriber);
            let _entered = span.enter();
            run();
        });
    }
    run
}

/// Queues an event on any thread. It runs no user code, so a caller can log under a lock, before it publishes an outcome
/// on which the process may exit.
#[cfg(feature = "tracing")]
pub(crate) fn enqueue(event: Entry) {
    Log::current().push(event);
}

/// Starts the log's thread if the system has refused it before. Returns whether entries are still without one.
pub(crate) fn retry() -> bool {
    let Some(log) = Log::if_used() else { return false };
    let mut queue = log.lock();
    log.start_thread(&mut queue);
    queue.needs_thread()
}

/// Makes a thread that is about to exit stand in for the log's, if the system has refused that one.
pub(crate) fn stand_in() {
    let Some(log) = Log::if_used() else { return };
    let mut queue = log.lock();
    if queue.needs_thread() {
        queue.has_thread = true;
        drop(queue);
        log.run();
    }
}

/// Returns whether the calling thread has called [`never_block`].
pub(crate) fn is_background_thread() -> bool {
    MODE.get() == Mode::Queued
}

/// Makes [`emit`] queue the events of the calling thread. Every thread that keeps deadlines calls this first.
pub fn never_block() {
    MODE.set(Mode::Queued);
}

/// Waits until the entries that are queued now are written, for at most `patience`. A batch that has taken longer is not
/// waited for.
pub(crate) fn drain(patience: Duration) {
    let Some(log) = Log::if_used() else { return };
    let queue = log.lock();
    let spent = queue.writing_since.map_or(Duration::ZERO, |since| since.elapsed());
    log.wait_until_written(queue, patience.saturating_sub(spent));
}

/// Returns whether `tracing` events have a subscriber. The feature alone does not tell: another crate may enable it.
pub(crate) fn has_subscriber() -> bool {
    #[cfg(feature = "tracing")]
    return !tracing::dispatcher::get_default(|it| it.is::<tracing::subscriber::NoSubscriber>());
    #[cfg(not(feature = "tracing"))]
    false
}

/// Makes an exiting process wait briefly, until it is dropped. A thread holds one if it logs an outcome only after it has
/// woken those who wait for it.
#[must_use]
pub(crate) struct ExitDelay(&'static Log);

impl ExitDelay {
    pub(crate) fn begin() -> Self {
        let log = Log::current();
        log.lock().exit_delays += 1;
        Self(log)
    }
}

impl Drop for ExitDelay {
    fn drop(&mut self) {
        let mut queue = self.0.lock();
        queue.exit_delays -= 1;
        if queue.is_exiting {
            self.0.changed.notify_all();
        }
    }
}

/// Holds back the calling thread's inline events until it is dropped, so that a key is handed over first.
#[cfg(feature = "tracing")]
pub(crate) struct Postpone {
    is_outermost: bool,
}

#[cfg(feature = "tracing")]
impl Postpone {
    pub(crate) fn new() -> Self {
        let is_outermost = MODE.get() == Mode::Inline;
        if is_outermost {
            MODE.set(Mode::Postponed);
        }
        Self { is_outermost }
    }
}

#[cfg(feature = "tracing")]
impl Drop for Postpone {
    fn drop(&mut self) {
        if self.is_outermost {
            MODE.set(Mode::Inline);
            POSTPONED.try_with(RefCell::take).into_iter().flatten().for_each(emit);
        }
    }
}

#[derive(Default)]
struct Queue {
    entries: Vec<Entry>,
    /// The number of entries that were dropped after those in `entries`.
    dropped: u64,
    has_thread: bool,
    /// When the thread took the batch that it is writing.
    writing_since: Option<Instant>,
    batches_written: u64,
    /// The number of [`ExitDelay`]s.
    exit_delays: usize,
    is_exiting: bool,
}

impl Queue {
    fn needs_thread(&self) -> bool {
        !self.has_thread && !self.entries.is_empty()
    }
}

/// The log of one process.
struct Log {
    queue: Mutex<Queue>,
    /// Signals the first entry of a batch to the thread, and the end of a batch to those that wait for it.
    changed: Condvar,
    process: u64,
    /// A forked child leaves its copy of this log alone: the lock may be held, and the parent writes the entries.
    of_child: OnceBox<Box<Log>>,
}

static FIRST: OnceBox<Box<Log>> = OnceBox::new();

impl Log {
    /// Returns the log, unless neither this process nor a parent has needed one.
    fn if_used() -> Option<&'static Self> {
        FIRST.get().map(|_| Self::current())
    }

    fn current() -> &'static Self {
        fork::watch();
        // Only Unix forks, and WebAssembly has no process id.
        let process = if cfg!(unix) { fork::process() } else { 0 };
        let new = || {
            let (queue, changed) = Default::default();
            Box::new(Self { queue, changed, process, of_child: OnceBox::new() })
        };
        let mut log = FIRST.get_or_init(|| {
            flush_at_exit();
            new()
        });
        while log.process != process {
            log = log.of_child.get_or_init(new);
        }
        log
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the entries that are queued now. Later ones do not count, as other threads may never stop logging.
    fn wait_until_written(&self, queue: MutexGuard<'_, Queue>, limit: Duration) {
        let batches =
            u64::from(queue.writing_since.is_some()) + u64::from(!queue.entries.is_empty());
        let target = queue.batches_written + batches;
        let is_behind = |it: &mut Queue| it.has_thread && it.batches_written < target;
        drop(self.changed.wait_timeout_while(queue, limit, is_behind));
    }

    /// Waits briefly for the [`ExitDelay`]s, one of which may be blocked in user code.
    #[cfg(any(unix, windows))]
    fn wait_for_exit_delays(&self) {
        let mut queue = self.lock();
        queue.is_exiting = true;
        drop(self.changed.wait_timeout_while(queue, GRACE / 2, |it| it.exit_delays > 0));
    }

    fn push(&'static self, entry: Entry) {
        let mut queue = self.lock();
        if queue.entries.len() < CAPACITY {
            queue.entries.push(entry);
        } else {
            queue.dropped += 1;
        }
        if !queue.has_thread {
            self.start_thread(&mut queue);
        } else if queue.entries.len() == 1 {
            self.changed.notify_all();
        }
    }

    /// If the thread fails to spawn, the entries wait for the next entry, a [`retry`], a [`stand_in`] or the exit.
    fn start_thread(&'static self, queue: &mut Queue) {
        if queue.needs_thread() {
            queue.has_thread = spawn_os_thread("leasehold-log", Box::new(|| self.run())).is_ok();
        }
    }

    fn run(&self) {
        loop {
            let mut queue = self.lock();
            queue.batches_written += u64::from(queue.writing_since.take().is_some());
            self.changed.notify_all();
            let woken =
                self.changed.wait_timeout_while(queue, KEEP_ALIVE, |it| it.entries.is_empty());
            let mut queue = woken.unwrap_or_else(PoisonError::into_inner).0;
            if queue.entries.is_empty() {
                queue.has_thread = false;
                return;
            }
            queue.writing_since = Some(Instant::now());
            let (entries, dropped) = (mem::take(&mut queue.entries), mem::take(&mut queue.dropped));
            drop(queue);
            for entry in entries {
                panics::catch(entry);
            }
            if dropped > 0 {
                panics::catch(|| report_dropped(dropped));
            }
        }
    }
}

fn report_dropped(dropped: u64) {
    #[cfg(feature = "tracing")]
    tracing::warn!(target: "leasehold::sync::log", dropped, "the log was too slow, so events were dropped");
    if !has_subscriber() {
        write(&format!("the log was too slow, so {dropped} lines were dropped"));
    }
}

/// Makes the process wait for the log when it exits.
fn flush_at_exit() {
    #[cfg(any(unix, windows))]
    {
        unsafe extern "C" {
            safe fn atexit(callback: extern "C" fn()) -> core::ffi::c_int;
        }
        extern "C" fn flush() {
            let log = Log::current();
            log.wait_for_exit_delays();
            // Spawning may use thread-locals that are already destroyed.
            panics::catch(retry);
            log.wait_until_written(log.lock(), GRACE);
        }
        atexit(flush);
    }
}
