//! Recognizes a loop that drops its request and makes a new one, as `select!` does, and treats it as one request.
//!
//! A new request normally polls the database at once. One that *continues* a dropped request of its kind keeps that
//! request's backoff instead, and the driver stays listed for notifications between the two.
//!
//! A loop can be faster than a round trip. Then "the queue is empty" always predates the request that could receive
//! it, and the caller may have pushed an item since. So the first such response is discarded, and the second in a row counts.
//! It is then as fresh as for a request that was pinned since the loop began. So it counts only for the worker that has dropped
//! a request, and only while each request follows the previous one's drop at once. The backoff is shared.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The longest gap between two requests of one loop. By default, an uncollected item is kept for as long.
const MAX_GAP: Duration = Duration::from_secs(2);
/// The same for `until_empty`. It allows for scheduling delays, but not for work between two requests.
const MAX_GAP_UNTIL_EMPTY: Duration = Duration::from_millis(25);

/// The options in which the requests of one loop agree.
#[derive(Clone, Copy)]
pub(super) struct Kind {
    pub(super) has_timeout: bool,
    pub(super) until_empty: bool,
}

impl Kind {
    fn index(self) -> usize {
        usize::from(self.has_timeout) * 2 + usize::from(self.until_empty)
    }
}

/// The `until_empty` loop of one worker, if it has one. No other lock is taken under its own.
#[derive(Clone, Default)]
pub(crate) struct WorkerLoop(Arc<Mutex<Option<Span>>>);

#[derive(Clone, Copy)]
struct Span {
    /// The count of responses when its first request was dropped.
    start: u64,
    /// When that was.
    began: Instant,
    open_until: Instant,
}

impl WorkerLoop {
    /// Returns the start of the loop that a new request continues.
    pub(super) fn start(&self) -> Option<u64> {
        self.open().map(|span| span.start)
    }

    /// Returns since when the loop that a new request continues has waited.
    pub(crate) fn began(&self) -> Option<Instant> {
        self.open().map(|span| span.began)
    }

    fn open(&self) -> Option<Span> {
        self.lock().filter(|span| Instant::now() < span.open_until)
    }

    fn lock(&self) -> MutexGuard<'_, Option<Span>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Default)]
pub(super) struct Loops {
    /// For each kind: until when a new request continues a dropped one.
    open_until: [Option<Instant>; 4],
    /// Counts the responses.
    responses: u64,
    /// All responses after this count have found the queue empty.
    empty_since: u64,
}

impl Loops {
    /// Returns whether a new request continues a dropped one of any worker.
    pub(super) fn is_open(&self, kind: Kind) -> bool {
        self.open_until[kind.index()].is_some_and(|until| Instant::now() < until)
    }

    /// Returns whether any loop waits for the queue to become empty.
    pub(super) fn awaits_empty(&self) -> bool {
        let is_open = |has_timeout| self.is_open(Kind { has_timeout, until_empty: true });
        is_open(false) || is_open(true)
    }

    /// Records that a request was dropped while it waited. `start` is that of the loop that it had continued.
    pub(super) fn suspend(&mut self, kind: Kind, own: &WorkerLoop, start: Option<u64>) {
        let gap = if kind.until_empty { MAX_GAP_UNTIL_EMPTY } else { MAX_GAP };
        let open_until = Instant::now() + gap;
        self.open_until[kind.index()] = Some(open_until);
        if kind.until_empty {
            let mut span = own.lock();
            let began = start.and(*span).map_or_else(Instant::now, |span| span.began);
            *span = Some(Span { start: start.unwrap_or(self.responses), began, open_until });
        }
    }

    /// Records that a request has returned its result.
    pub(super) fn end(&mut self, kind: Kind, own: &WorkerLoop) {
        self.open_until[kind.index()] = None;
        if kind.until_empty {
            *own.lock() = None;
        }
    }

    /// Makes the next requests poll, as the queue may have changed.
    pub(super) fn reset(&mut self) {
        self.open_until.fill(None);
        self.empty_since = self.responses;
    }

    /// Returns until when any loop may continue.
    pub(super) fn open_until(&self) -> Option<Instant> {
        self.open_until.into_iter().flatten().max()
    }

    /// Records whether a statement has found the queue empty.
    pub(super) fn report(&mut self, is_empty: bool) {
        self.responses += 1;
        if !is_empty {
            self.empty_since = self.responses;
        }
    }

    /// Returns whether the loop that began at `start` may report an empty queue.
    pub(super) fn is_empty_for(&self, start: u64) -> bool {
        self.responses >= start.max(self.empty_since) + 2
    }
}
