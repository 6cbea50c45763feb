//! The number of sessions, and its limit.
//!
//! A session starts and ends with a CAS in its slot, and this count changes just before or after that. In between, the
//! count is too high. So the word also says how many threads are in between, and changes with each that leaves. An
//! inserter reports `Full` only if the word was [settled](Occupancy::is_settled), and the same before and after it found
//! its key free.

use crate::sync::atomic::{AtomicU64, Ordering};

// The word is `[version 16 | changing 16 | taken 32]`.
const TAKEN: u64 = 1;
const CHANGING: u64 = 1 << 32;
const VERSION: u64 = 1 << 48;

/// Counts nothing if there is no limit.
pub(crate) struct Room {
    max: Option<u32>,
    word: AtomicU64,
}

/// A snapshot of a [`Room`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Occupancy(u64);

impl Occupancy {
    /// Returns whether no session was starting or ending.
    pub(crate) fn is_settled(self) -> bool {
        self.0 % VERSION < CHANGING
    }
}

impl Room {
    pub(crate) fn new(max: Option<usize>) -> Self {
        // There are no ids for more values than that.
        Self { max: max.and_then(|max| max.try_into().ok()), word: AtomicU64::new(0) }
    }

    /// Returns a snapshot if there is no room for another session.
    #[inline]
    pub(crate) fn full(&self) -> Option<Occupancy> {
        let max = self.max?;
        // Acquire: pairs with the drop of a `Change`, so that a later lookup finds the sessions that are counted.
        let word = self.word.load(Ordering::Acquire);
        (word as u32 >= max).then_some(Occupancy(word))
    }

    /// Takes the room for a session that is about to start.
    #[inline]
    pub(crate) fn reserve(&self) -> Option<Change<'_>> {
        if let Some(max) = self.max {
            let take =
                |word: u64| ((word as u32) < max).then(|| word.wrapping_add(CHANGING + TAKEN));
            // Relaxed, both: the CAS in the slot releases it.
            self.word.try_update(Ordering::Relaxed, Ordering::Relaxed, take).ok()?;
        }
        Some(Change { room: self, undo: TAKEN })
    }

    /// Announces that a session is about to end.
    #[inline]
    pub(crate) fn change(&self) -> Change<'_> {
        if self.max.is_some() {
            // Relaxed: the CAS in the slot releases it.
            self.word.fetch_add(CHANGING, Ordering::Relaxed);
        }
        Change { room: self, undo: 0 }
    }

    /// Frees the room of a session that has ended.
    #[inline]
    pub(crate) fn release(&self) {
        if self.max.is_some() {
            // Relaxed: an inserter that finds room relies on nothing else.
            self.word.fetch_add(VERSION - TAKEN, Ordering::Relaxed);
        }
    }
}

/// Marks the count as unsettled until it is dropped.
pub(crate) struct Change<'a> {
    room: &'a Room,
    /// The room that the drop gives back.
    undo: u64,
}

impl Change<'_> {
    /// Keeps the reserved room: the session has started.
    #[inline]
    pub(crate) fn keep(mut self) {
        self.undo = 0;
    }
}

impl Drop for Change<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.room.max.is_some() {
            // Release: a thread that finds the count settled finds the slot changed.
            self.room.word.fetch_add(VERSION - CHANGING - self.undo, Ordering::Release);
        }
    }
}
