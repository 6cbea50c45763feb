//! Logging that cannot stall a deadline. Everything that the crate prints or emits goes through here.
//!
//! A write to standard error blocks while its pipe is full or another thread holds its lock, and so does a subscriber
//! that writes there. So the thread `leasehold-log` does the writing, from a bounded queue. It starts on demand and
//! exits when idle. When the queue is full, entries are dropped, and their number is logged later.
//!
//! | caller | [`print`] | [`emit`] |
//! |---|---|---|
//! | a thread that has called [`never_block`] | queued | queued |
//! | a task that keeps deadlines, while it has a `Forward` | queued | queued, with the caller's span and scoped subscriber |
//! | any other thread | queued | inline, so that it has the caller's span and scoped subscriber |
//!
//! A program may end as soon as it learns of an outcome, and its last lines often explain why. So the exit waits for the
//! queue and for each [`ExitDelay`]. An abort waits for nothing, so a caller [drains](drain) the queue before a callback.
#![cfg_attr(
    not(feature = "jobs"),
    allow(dead_code, reason = "`Leases` and the runner use the rest")
)]

use core::cell::{Cell, RefCell};
use core::mem;
use core::time::Duration;
use std::io::{self, Write};

use super::crew::Staffing;
use super::fork::PerProcess;
use super::shared_crews;
use crate::sync::panics;
use crate::sync::std_atomic::{AtomicU64, Ordering};
use crate::sync::std_lock::StdMutex;

/// The number of entries that may wait, beside the batch that is being written.
const CAPACITY: usize = 16_384;
/// How long the queue may delay an exit, or a callback that could abort the process.
pub(crate) const GRACE: Duration = Duration::from_millis(500);
/// The target of the log's own event. Subscribers filter by it, so it does not follow the module's path.
#[cfg(feature = "tracing")]
const TARGET: &str = "leasehold::sync::log";
/// The target of the events of job queues, which are the only [minor](enqueue_minor) ones.
#[cfg(feature = "tracing")]
pub(crate) const CLAIMS_TARGET: &str = "leasehold::claims";

type Entry = Box<dyn FnOnce() + Send>;

/// What [`emit`] does on a thread.
#[derive(Clone, Copy, PartialEq)]
enum Mode {
    Inline,
    #[cfg_attr(not(feature = "tracing"), allow(dead_code))]
    Postponed,
    #[cfg(feature = "tracing")]
    Forwarded,
    Queued,
}

std::thread_local! {
    static MODE: Cell<Mode> = const { Cell::new(Mode::Inline) };
    static POSTPONED: RefCell<Vec<Entry>> = const { RefCell::new(Vec::new()) };
    /// Whether a minor event of the batch that this thread is writing has passed its filter.
    #[cfg(feature = "tracing")]
    static IS_MINOR_WANTED: Cell<bool> = const { Cell::new(false) };
}

/// Queues a line for standard error, with control characters escaped, and with the prefix `leasehold: `. Write errors are ignored.
pub fn print(line: String) {
    Log::current().push(Box::new(move || write(&line)));
}

fn write(line: &str) {
    // One write, so that other processes' output cannot split the line.
    let _ = io::stderr().write_all(format!("leasehold: {}\n", escaped(line)).as_bytes());
}

/// Escapes control characters, so that a user's key, name or error can neither forge a line nor control a terminal.
///
/// A field of an event needs this only if it is recorded with `%`. A subscriber escapes those that are strings.
pub(crate) fn escaped(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if character.is_control() {
            escaped += &character.escape_debug().to_string();
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Runs a closure that calls a subscriber or a logger, and catches its panic. It may be dropped instead, so it must own
/// nothing of the user's.
pub fn emit(event: Box<dyn FnOnce() + Send>) {
    match MODE.get() {
        Mode::Queued => Log::current().push(event),
        #[cfg(feature = "tracing")]
        Mode::Forwarded => enqueue(in_current_context(event)),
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

/// The time that a series of events has spent waiting for the log. Together they wait for at most [`GRACE`].
#[derive(Default)]
pub(crate) struct Waited(#[cfg(feature = "tracing")] Duration);

/// Like [`emit`], but returns only when the event is logged, or after a bounded wait if the caller must not block.
#[cfg(feature = "tracing")]
pub(crate) fn emit_and_wait(event: Entry, waited: &mut Waited) {
    if MODE.get() == Mode::Inline {
        return emit(event);
    }
    enqueue(in_current_context(event));
    let start = std::time::Instant::now();
    drain(GRACE.saturating_sub(waited.0));
    waited.0 += start.elapsed();
}

/// Makes a closure run in the calling thread's span and with its subscriber, on whichever thread.
pub(crate) fn in_current_context(run: Entry) -> Entry {
    // Setting a default, even an empty one, would stop `tracing` from forwarding events to the crate `log`.
    #[cfg(feature = "tracing")]
    if has_subscriber() {
        let subscriber = tracing::dispatcher::get_default(tracing::Dispatch::clone);
        let span = super::span::CallerSpan::current();
        return Box::new(move || {
            let _default = super::span::ensure_default(&subscriber);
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

/// Like [`enqueue`], for frequent events of a low level. They fill at most a quarter of the queue, which leaves room for warnings.
#[cfg(feature = "tracing")]
pub(crate) fn enqueue_minor(event: Entry) {
    Log::current().push_below(CAPACITY / 4, event);
}

/// Wraps a field of a minor event, which `tracing` evaluates only if the event passes its filter.
#[cfg(feature = "tracing")]
pub(crate) fn mark_wanted<T>(field: T) -> T {
    IS_MINOR_WANTED.set(true);
    field
}

/// Makes a thread that is about to exit stand in for the log's, if the system has refused that one.
pub(crate) fn stand_in() {
    let Some(crews) = shared_crews::if_used() else { return };
    if crews.log.staff() == Staffing::Refused {
        crews.log.stand_in();
    }
}

/// Returns whether the calling thread has called [`never_block`].
pub(crate) fn is_background_thread() -> bool {
    MODE.get() == Mode::Queued
}

/// Returns whether the calling thread may wait for a subscriber now.
#[cfg(feature = "tracing")]
pub(crate) fn may_block() -> bool {
    MODE.get() == Mode::Inline
}

/// Makes [`emit`] queue the events of the calling thread. Every thread that keeps deadlines calls this first.
pub fn never_block() {
    MODE.set(Mode::Queued);
}

/// Waits until the entries that are queued now are written, for at most `patience`. A batch that has taken longer is not
/// waited for.
pub(crate) fn drain(patience: Duration) {
    let Some(crews) = shared_crews::if_used() else { return };
    let spent = crews.log.stalled_for().unwrap_or_default();
    crews.log.flush(patience.saturating_sub(spent));
}

/// Returns whether `tracing` events have a subscriber. The feature alone does not tell: another crate may enable it.
pub(crate) fn has_subscriber() -> bool {
    cfg_select! {
        feature = "tracing" => {
            !tracing::dispatcher::get_default(|it| it.is::<tracing::subscriber::NoSubscriber>())
        }
        _ => false,
    }
}

/// Makes an exiting process wait briefly, until it is dropped. A thread holds one if it logs an outcome only after it has
/// woken those who wait for it. It takes no lock, as renewals and releases use it.
#[must_use]
pub(crate) struct ExitDelay(&'static Log);

impl ExitDelay {
    pub(crate) fn begin() -> Self {
        let log = Log::current();
        // Relaxed: whatever tells the exiting thread of the outcome orders this before its load.
        log.exit_delays.fetch_add(1, Ordering::Relaxed);
        Self(log)
    }
}

impl Drop for ExitDelay {
    fn drop(&mut self) {
        // Relaxed: the entry is written, or was queued under a lock that the exiting thread takes after its load.
        self.0.exit_delays.fetch_sub(1, Ordering::Relaxed);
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

/// Queues the calling thread's events until it is dropped, for a task that keeps deadlines on a thread of the user's.
#[cfg(feature = "tracing")]
pub(crate) struct Forward {
    is_outermost: bool,
}

#[cfg(feature = "tracing")]
impl Forward {
    pub(crate) fn new() -> Self {
        let is_outermost = MODE.get() == Mode::Inline;
        if is_outermost {
            MODE.set(Mode::Forwarded);
        }
        Self { is_outermost }
    }
}

#[cfg(feature = "tracing")]
impl Drop for Forward {
    fn drop(&mut self) {
        if self.is_outermost {
            MODE.set(Mode::Inline);
        }
    }
}

/// The entries that the crew's next task writes.
#[derive(Default)]
struct Batch {
    entries: Vec<Entry>,
    /// The number of entries that were dropped, other than minor events.
    dropped: u64,
    dropped_minor: u64,
}

#[derive(Default)]
struct Log {
    batch: StdMutex<Batch>,
    /// The number of [`ExitDelay`]s.
    exit_delays: AtomicU64,
}

impl Log {
    fn current() -> &'static Self {
        static LOG: PerProcess<Log> = PerProcess::new();
        LOG.get_or_init(|| {
            #[cfg(all(any(unix, windows), not(miri)))]
            flush_at_exit();
            Self::default()
        })
    }

    fn push(&'static self, entry: Entry) {
        self.push_below(CAPACITY, entry);
    }

    /// Adds an entry if fewer than `limit` are waiting.
    fn push_below(&'static self, limit: usize, entry: Entry) {
        let crew = &shared_crews::get().log;
        let mut batch = self.batch.lock();
        if batch.entries.is_empty() {
            // Under the lock, so that a thread that adds to this batch and then drains the log finds the task.
            crew.push(Box::new(|| self.write_batch()));
        }
        if batch.entries.len() < limit {
            batch.entries.push(entry);
        } else if limit < CAPACITY {
            batch.dropped_minor += 1;
        } else {
            batch.dropped += 1;
        }
        drop(batch);
        crew.staff();
    }

    fn write_batch(&self) {
        let Batch { entries, dropped, dropped_minor } = mem::take(&mut *self.batch.lock());
        #[cfg(feature = "tracing")]
        IS_MINOR_WANTED.set(false);
        for entry in entries {
            panics::catch(entry);
        }
        if dropped > 0 {
            report_dropped(dropped);
        }
        if dropped_minor > 0 {
            #[cfg(feature = "tracing")]
            report_dropped_minor(dropped_minor);
        }
    }
}

fn report_dropped(dropped: u64) {
    #[cfg(feature = "tracing")]
    tracing::warn!(target: TARGET, dropped, "the log was too slow, so events were dropped");
    if !has_subscriber() {
        write(&format!("the log was too slow, so {dropped} lines were dropped"));
    }
}

/// Warns only if the minor events that were kept had a recipient. Otherwise the loss is logged at their own level.
#[cfg(feature = "tracing")]
fn report_dropped_minor(dropped: u64) {
    if IS_MINOR_WANTED.get() {
        report_dropped(dropped);
    } else {
        tracing::info!(target: CLAIMS_TARGET, dropped, "the log was too slow, so events were dropped");
    }
}

/// Makes the process wait for the log when it exits. Miri has no `atexit`.
#[cfg(all(any(unix, windows), not(miri)))]
fn flush_at_exit() {
    use std::time::Instant;

    use crate::sync::std_atomic::AtomicBool;

    unsafe extern "C" {
        safe fn atexit(callback: extern "C" fn()) -> core::ffi::c_int;
    }
    extern "C" fn flush() {
        // The owner of an `ExitDelay` may be blocked in user code.
        let give_up = Instant::now() + GRACE / 2;
        // Relaxed: the crew's lock orders the entries, as `ExitDelay` explains.
        while Log::current().exit_delays.load(Ordering::Relaxed) > 0 && Instant::now() < give_up {
            std::thread::sleep(Duration::from_micros(100));
        }
        let Some(crews) = shared_crews::if_used() else { return };
        crews.log.staff();
        crews.log.flush(GRACE);
    }
    // A forked child inherits the handler.
    static IS_REGISTERED: AtomicBool = AtomicBool::new(false);
    // Relaxed: the flag publishes nothing.
    if !IS_REGISTERED.swap(true, Ordering::Relaxed) {
        atexit(flush);
    }
}

#[cfg(all(test, feature = "tracing", not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;
    use crate::Leases;
    use crate::clock::ManualClock;
    use crate::table::LeaseTable;

    #[test]
    fn a_late_renewal_and_release_do_not_lock_the_log() {
        const TERM: Duration = Duration::from_secs(60);
        let (send, outcomes) = std::sync::mpsc::channel();
        let _locked = Log::current().batch.lock();
        std::thread::spawn(move || {
            let clock = ManualClock::new();
            let table = LeaseTable::<u64>::builder().clock(clock.clone()).sweep_by_hand();
            let holder = Leases::from(table.build().unwrap()).holder("ann", TERM);
            let [mut renewed, released] = [1, 2].map(|key| holder.acquire(key).wait().unwrap());
            clock.advance(TERM * 2);
            send.send([renewed.renew().is_err(), released.release().is_err()])
        });
        assert_eq!(outcomes.recv_timeout(TERM), Ok([true; 2]));
    }
}
