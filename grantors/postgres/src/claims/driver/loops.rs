//! Recognizes a loop that drops its request and makes a new one, as `select!` does, and treats it as one request.
//!
//! A new request normally polls the database at once. One that *continues* a dropped request of its kind keeps that
//! request's backoff instead, and the driver stays listed for notifications between the two.
//!
//! A loop can be faster than a round trip. Then "the queue is empty" always predates the request that could receive
//! it, and the caller may have pushed an item since. So the first such response is discarded, and the second in a row counts.

use std::time::{Duration, Instant};

/// The longest gap between two requests of one loop.
const MAX_GAP: Duration = Duration::from_secs(1);
/// How long a response that the queue is empty is kept for the next request.
const EMPTY_TTL: Duration = Duration::from_millis(50);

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

#[derive(Clone, Copy, Default)]
enum Emptiness {
    #[default]
    Unknown,
    Reported,
    Confirmed(Instant),
}

#[derive(Default)]
pub(super) struct Loops {
    /// For each kind: until when a new request continues a dropped one.
    open_until: [Option<Instant>; 4],
    emptiness: Emptiness,
}

impl Loops {
    /// Records a new request. Returns whether it continues a dropped one.
    pub(super) fn begin(&mut self, kind: Kind) -> bool {
        let continues = self.open_until[kind.index()].is_some_and(|until| Instant::now() < until);
        if !continues && kind.until_empty {
            self.emptiness = Emptiness::Unknown;
        }
        continues
    }

    /// Records that a request was dropped while it waited.
    pub(super) fn suspend(&mut self, kind: Kind) {
        self.open_until[kind.index()] = Some(Instant::now() + MAX_GAP);
    }

    /// Records that a request has returned its result.
    pub(super) fn end(&mut self, kind: Kind) {
        self.open_until[kind.index()] = None;
    }

    /// Makes the next requests poll, as the queue may have changed.
    pub(super) fn reset(&mut self) {
        *self = Self::default();
    }

    /// Returns until when any loop may continue.
    pub(super) fn open_until(&self) -> Option<Instant> {
        self.open_until.into_iter().flatten().max()
    }

    /// Records whether a statement has found the queue empty.
    pub(super) fn report(&mut self, is_empty: bool) {
        self.emptiness = match self.emptiness {
            _ if !is_empty => Emptiness::Unknown,
            Emptiness::Unknown => Emptiness::Reported,
            Emptiness::Reported | Emptiness::Confirmed(_) => Emptiness::Confirmed(Instant::now()),
        };
    }

    /// Returns whether a request that continues a loop may report an empty queue.
    pub(super) fn is_queue_empty(&self) -> bool {
        matches!(self.emptiness, Emptiness::Confirmed(at) if at.elapsed() < EMPTY_TTL)
    }
}
