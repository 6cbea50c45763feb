//! The probes that one task, the *pacer*, passes on to the other tasks of its executor.
//!
//! In each *turn*, the pacer wakes one *slice* of the batch and yields. Its next turn *confirms* that slice: the pacer's thread
//! is not blocked, and on most executors those tasks have run. One word decides between a turn and the sweeper, which closes
//! a batch that makes no progress. Neither waits for the other.

use crate::sync::atomic::{AtomicU64, Ordering};

/// The most probes of one turn. The executor's other tasks wait for that many polls at most.
const SLICE: usize = if cfg!(leasehold_loom) { 1 } else { 32 };

/// The bits that count the turns.
const TURNS: u64 = (1 << 31) - 1;
const CLOSED: u64 = 1 << 31;
/// The upper half has the number of the thread that has taken the last turn.
const THREAD_SHIFT: u32 = 32;

pub(super) struct Batch<T> {
    entries: Box<[T]>,
    /// The kind of waker that their tasks have.
    waker_kind: u64,
    progress: AtomicU64,
}

/// How far the pacer has come.
#[derive(Clone, Copy)]
pub(super) struct Progress {
    pub(super) turns: usize,
    pub(super) thread: u32,
}

/// What the pacer has done for one entry.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Delivery {
    /// It has woken the task, and has been polled again.
    Confirmed,
    /// It has woken the task or is about to, and its thread may not have run anything since.
    Unconfirmed,
    Unsent,
}

impl Progress {
    fn of(word: u64) -> Self {
        Self { turns: (word & TURNS) as usize, thread: (word >> THREAD_SHIFT) as u32 }
    }

    pub(super) fn delivery(self, index: usize) -> Delivery {
        match self.turns.saturating_sub(index / SLICE) {
            0 => Delivery::Unsent,
            1 => Delivery::Unconfirmed,
            _ => Delivery::Confirmed,
        }
    }
}

impl<T> Batch<T> {
    pub(super) fn new(entries: Vec<T>, waker_kind: u64) -> Self {
        Self { entries: entries.into(), waker_kind, progress: AtomicU64::new(0) }
    }

    pub(super) fn waker_kind(&self) -> u64 {
        self.waker_kind
    }

    pub(super) fn entries(&self) -> &[T] {
        &self.entries
    }

    /// Confirms the last slice, and claims the next. Returns `None` if there is none, or the batch is closed.
    pub(super) fn take_turn(&self, thread: u32) -> Option<&[T]> {
        let turn = |word| {
            (word & CLOSED == 0).then(|| u64::from(thread) << THREAD_SHIFT | ((word & TURNS) + 1))
        };
        // Relaxed, both: a late answer only starts strikes, which any poll ends.
        let former = self.progress.try_update(Ordering::Relaxed, Ordering::Relaxed, turn).ok()?;
        self.entries.chunks(SLICE).nth(Progress::of(former).turns)
    }

    pub(super) fn progress(&self) -> Progress {
        // Relaxed: as in `take_turn`.
        Progress::of(self.progress.load(Ordering::Relaxed))
    }

    /// Returns whether the pacer has confirmed every slice.
    pub(super) fn is_done(&self, progress: Progress) -> bool {
        progress.turns > self.entries.len().div_ceil(SLICE)
    }

    /// Prevents further turns, and returns the final progress.
    pub(super) fn close(&self) -> Progress {
        // Relaxed: as in `take_turn`.
        Progress::of(self.progress.fetch_or(CLOSED, Ordering::Relaxed))
    }
}
