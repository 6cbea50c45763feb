//! The states of a key in the table of a `Sessions`, and the transitions between them.
//!
//! ```text
//!          grant               bound, far                  ended
//!  Vacant ───────▶ Reserved ───────────────▶ Bound ⇄ Far ─────────▶ Vacant
//!                     │                        ▲
//!                     └─────────▶ Creating ────┘
//!                      creating            created
//! ```
//!
//! `Reserved` and `Creating` can end too. The grant is that of any table. So is a hand-over, which ends a lease and
//! reserves its key for the first waiter in one CAS. `docs/internals/sessions.md` explains the protocol.
#![cfg_attr(not(feature = "sessions"), allow(dead_code, reason = "`Sessions` use the rest"))]

use super::{Cause, FROZEN, STATE_MASK, State, TICK_BITS, TICK_MAX, Word, past};

/// The units in which a [far](SessionState::Far) word counts its deadline, in ticks of the clock: the fine one as long as the
/// count stays below [`FAR_COARSE_BIT`], and the coarse one after that. With ticks of 1 µs that is after 69 years.
const FAR_FINE: u64 = 1_000;
const FAR_COARSE: u64 = 1_000_000;
const FAR_COARSE_BIT: u64 = 1 << (TICK_BITS - 1);

/// The state of a published slot in the table of a `Sessions`. The discriminant is the word's state field.
///
/// [`State`] uses all eight values of that field, so this is a second way to decode it. The code that all tables share
/// relies only on the assertions below.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionState {
    /// The key has no lease.
    Vacant = 2,
    /// An inserter has the key, and still owns its value. The slot's holder field names no cell yet.
    Reserved = 3,
    /// The lease owns a cell, which the closure of an `upsert` is filling. It is no session yet.
    Creating = 4,
    /// A session. The tick is the last one on which it is valid, and a renewal may move it either way.
    Bound = 6,
    /// A session whose deadline is beyond the longest term. The tick is a coarse deadline by the clock itself. It must
    /// [lapse](SessionWord::lapsed) before it is reclaimable.
    Far = 7,
}

const _: () = {
    assert!(SessionState::Vacant as u8 == State::Vacant as u8);
    assert!(SessionState::Reserved as u8 == State::Held as u8);
    assert!(SessionState::Bound as u8 == State::Bound as u8);
    assert!(SessionState::Far as u8 == State::Far as u8);
    // Sweeps and page replacements take these codes for a lease that lasts until its tick.
    assert!(SessionState::Creating as u8 > State::Held as u8);
    assert!((SessionState::Creating as u8) < State::Expired as u8);
};

/// The word of a published slot in the table of a `Sessions`. Each transition returns the word for the caller's CAS.
#[derive(Clone, Copy)]
pub(crate) struct SessionWord(Word);

impl SessionWord {
    #[inline]
    pub(crate) fn state(self) -> SessionState {
        match self.0.bits() & STATE_MASK {
            3 => SessionState::Reserved,
            4 => SessionState::Creating,
            6 => SessionState::Bound,
            7 => SessionState::Far,
            _ => SessionState::Vacant,
        }
    }

    /// Starts or renews a session, so that `last` is its last valid tick (`Reserved`, `Bound` or `Far → Bound`).
    ///
    /// From `Reserved`, the CAS passes the inserter's cell and room to the lease.
    #[inline(always)]
    pub(crate) fn bound(self, last: u64) -> Word {
        self.enter(SessionState::Bound, last)
    }

    /// Like [`bound`](Self::bound), for a deadline by the clock, which is rounded up (`→ Far`).
    #[cold]
    pub(crate) fn far(self, deadline: u64) -> Word {
        let count = match deadline.div_ceil(FAR_FINE) {
            count @ ..FAR_COARSE_BIT => count,
            _ => (FAR_COARSE_BIT + deadline.div_ceil(FAR_COARSE)).min(TICK_MAX),
        };
        self.enter(SessionState::Far, count)
    }

    /// Gives the lease an empty cell for an `upsert`, or corrects its deadline (`Reserved` or `Creating → Creating`).
    #[inline]
    pub(crate) fn creating(self, last: u64) -> Word {
        debug_assert!(matches!(self.state(), SessionState::Reserved | SessionState::Creating));
        self.enter(SessionState::Creating, last)
    }

    /// Starts the session of an `upsert` that has left a value (`Creating → Bound` or `Far`). Returns `None` if there is
    /// nothing to do.
    #[inline]
    pub(crate) fn created(self, far: Option<u64>) -> Option<Word> {
        match (self.state(), far) {
            // The TTL has been running since before the closure.
            (SessionState::Creating, None) => Some(self.bound(self.0.tick())),
            // Only now can the word hold a deadline beyond the longest term.
            (SessionState::Creating, Some(deadline)) => Some(self.far(deadline)),
            // The lease has expired under the closure, or is a session already.
            _ => None,
        }
    }

    /// Gives an overdue far session its deadline in ticks of the page, which makes it reclaimable (`Far → Bound`).
    pub(crate) fn lapsed(self, time: u64, now: u64) -> Word {
        debug_assert_eq!(self.state(), SessionState::Far);
        let overdue = self.0.far_deadline().map_or(0, |deadline| now - deadline);
        self.bound(time.saturating_sub(past(overdue)))
    }

    /// Ends a lease without waiters at the page's `time` (any other state `→ Vacant`).
    ///
    /// If the lease has a cell, the winner of the CAS must end that, and free its room.
    #[inline(always)]
    pub(crate) fn ended(self, time: u64, cause: Cause) -> Word {
        self.0.vacated(time.min(self.0.tick()), cause)
    }

    #[inline(always)]
    fn enter(self, state: SessionState, tick: u64) -> Word {
        debug_assert!(self.0.is_leased());
        Word(self.0.renewed(tick).bits() & !STATE_MASK | state as u64)
    }
}

// ---- what the code of all tables asks ----------------------------------------------------------------

impl Word {
    /// Reads the word as one of the table of a `Sessions`.
    #[inline(always)]
    pub(crate) fn session(self) -> SessionWord {
        SessionWord(self)
    }

    /// Returns whether the lease is bound to a value, with a near or a far deadline.
    #[inline(always)]
    pub(crate) fn is_bound(self) -> bool {
        self.0 & STATE_MASK >= SessionState::Bound as u64
    }

    /// Returns whether the lease is [bound](Self::is_bound), and the word is not frozen.
    #[inline(always)]
    pub(crate) fn is_bound_in_place(self) -> bool {
        // The two bound states differ only in the lowest bit.
        self.0 & (STATE_MASK | FROZEN) & !1 == SessionState::Bound as u64
    }

    /// Returns whether a word of a table of bound leases has a lease that owns a value: it is bound, or being created.
    #[inline(always)]
    pub(crate) fn has_value(self) -> bool {
        self.0 & STATE_MASK >= SessionState::Creating as u64
    }

    #[inline(always)]
    pub(crate) fn is_far(self) -> bool {
        self.0 & STATE_MASK == SessionState::Far as u64
    }

    /// Returns the ticks until a lease stops excluding others, or `u64::MAX` for never. `time` is the page's time at the
    /// clock's tick `now`.
    #[inline(always)]
    pub(crate) fn ticks_left(self, time: u64, now: u64) -> u64 {
        if !self.is_far() {
            return past(self.tick()).saturating_sub(time);
        }
        self.far_deadline().map_or(u64::MAX, |deadline| deadline.saturating_sub(now))
    }

    /// Returns the clock's tick at which a far lease expires, if it ever does.
    pub(crate) fn far_deadline(self) -> Option<u64> {
        match self.tick() {
            TICK_MAX => None,
            count @ ..FAR_COARSE_BIT => Some(count * FAR_FINE),
            count => Some((count - FAR_COARSE_BIT) * FAR_COARSE),
        }
    }
}
