//! Checks the grants of one key: exclusion, rising tokens, and that a release happens before the next grant.
//!
//! A lease can expire under its holder, so two holders must never write the same plain data. Each writes a [`Note`] of its
//! own. Its successor reads that only if the release has succeeded, which proves that the lease had not been taken over.

use std::cell::UnsafeCell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::{iter, thread};

use super::{CALLS, THREADS};

/// The largest token that was granted for a key.
#[derive(Default)]
pub(super) struct Newest(AtomicU64);

impl Newest {
    /// Records a grant. If the lease is still valid after that, its token must be the largest.
    pub(super) fn grant(&self, token: u64, is_valid: impl FnOnce() -> bool) {
        let former = self.0.fetch_max(token, Relaxed);
        assert!(!is_valid() || former < token, "{token} is valid, and was granted after {former}");
    }

    /// Returns `is_valid()`, which must be `false` if the key has been granted again.
    pub(super) fn check(&self, token: u64, is_valid: impl FnOnce() -> bool) -> bool {
        let newest = self.0.load(Relaxed);
        let is_valid = is_valid();
        assert!(!is_valid || newest == token, "{token} is valid after the grant of {newest}");
        is_valid
    }
}

/// The lease is held, or was lost.
const UNRELEASED: u64 = 0;
const RELEASING: u64 = u64::MAX;

/// What a holder leaves for its successor.
#[derive(Default)]
pub(super) struct Note {
    /// Plain data: the holder's token.
    token: UnsafeCell<u64>,
    /// [`UNRELEASED`], [`RELEASING`], or the token of a lease that was released.
    released: AtomicU64,
}

// SAFETY: one holder writes `token`, before its release. Only a later holder of the key reads it.
unsafe impl Sync for Note {}

impl Note {
    /// Calls `release`, which returns whether the lease was still valid.
    pub(super) fn release(&self, token: u64, release: impl FnOnce() -> bool) -> bool {
        self.released.store(RELEASING, Relaxed);
        let is_released = release();
        self.released.store(if is_released { token } else { UNRELEASED }, Relaxed);
        is_released
    }

    /// Reads the note of a holder that has released the key before `token` was granted.
    fn read_as_successor(&self, token: u64) {
        // Not a load, which may be stale just when an ordering is missing.
        let mut released = self.released.fetch_add(0, Relaxed);
        while released == RELEASING {
            thread::yield_now();
            released = self.released.fetch_add(0, Relaxed);
        }
        if released != UNRELEASED && released < token {
            // SAFETY: the write was before that release, and the release before this grant. Miri checks the latter.
            assert_eq!(unsafe { *self.token.get() }, released);
        }
    }
}

pub(super) struct Ledger {
    pub(super) newest: Newest,
    notes: Vec<Note>,
    used: AtomicUsize,
}

impl Default for Ledger {
    fn default() -> Self {
        let notes = iter::repeat_with(Note::default).take(THREADS * CALLS + 1).collect();
        Self { newest: Newest::default(), notes, used: AtomicUsize::new(0) }
    }
}

impl Ledger {
    /// Reads the note of the last holder, and writes a new one.
    pub(super) fn take_over(&self, token: u64) -> &Note {
        let index = self.used.fetch_add(1, Relaxed);
        if let Some(last) = index.checked_sub(1) {
            self.notes[last].read_as_successor(token);
        }
        let note = &self.notes[index];
        // SAFETY: no other thread has drawn this index, and none reads the token before the release.
        unsafe { *note.token.get() = token };
        note
    }
}
