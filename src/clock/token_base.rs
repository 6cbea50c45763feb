//! Lets fencing tokens rise from one instance to the next, in this process and across restarts.
//!
//! An instance counts its tokens from the microseconds since 1970 at its creation. That is the scale of PostgreSQL's
//! tokens, and stays below 2^53 until the year 2255.
//!
//! The clock alone is not enough, as a hot key takes dozens of tokens per microsecond, and the clock can be set back. So
//! [`CEILING`] stays above every token that this process has issued, and no instance starts below it.
//!
//! The tokens of a table have a scale of their own, in `table/store/incarnations.rs`.
#![cfg_attr(
    not(any(feature = "jobs", feature = "pool", feature = "testing")),
    allow(dead_code, reason = "`TokenCounter` is for leases without a table")
)]

use std::time::UNIX_EPOCH;

use crossbeam_utils::CachePadded;

use super::wall;
use crate::id::Token;
use crate::sync::IS_REPLAYABLE;
use crate::sync::std_atomic::{AtomicU64, Ordering};

/// Keeps tokens from overflowing, whatever the clock says.
const FIRST_MAX: u64 = 1 << 62;
/// The first draw of each block of so many tokens lifts the ceiling above the block. The others do not read it.
const BLOCK: u64 = 32;
/// A counter raises the ceiling further, by its count divided by this. So it writes about 45 times while its count doubles.
const HEADROOM_DIVISOR: u64 = 64;

/// Larger than every token of a counter whose draws have all returned. Padded, as all counters read it.
///
/// It only rises. The first draw of a block reads or writes a value above the block, so by coherence, whatever happens
/// after that draw reads such a value too.
static CEILING: CachePadded<AtomicU64> = CachePadded::new(AtomicU64::new(1));

/// The first token of an instance's counters: from 1 to [`FIRST_MAX`].
#[derive(Clone, Copy)]
pub(crate) struct TokenBase(u64);

impl TokenBase {
    /// The base of a simulation, whose runs must repeat.
    pub(crate) const ONE: Self = Self(1);

    /// Returns the base of a new instance, which is above the tokens of all earlier ones.
    pub(crate) fn new() -> Self {
        if IS_REPLAYABLE {
            return Self::ONE;
        }
        let now = wall::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let micros = u64::try_from(now.as_micros()).unwrap_or(u64::MAX);
        // Relaxed: see `CEILING`.
        let ceiling = CEILING.load(Ordering::Relaxed);
        Self(micros.max(ceiling).clamp(1, FIRST_MAX))
    }

    /// Issues the token of a counter that has issued `count` before. The count wraps at 2^63.
    #[inline(always)]
    pub(crate) fn issue(&self, count: u64) -> Token {
        let number = self.0 + count % (1 << 63);
        // SAFETY: the base is at least 1, and the sum does not overflow.
        let token = unsafe { Token::new(number).unwrap_unchecked() };
        if IS_REPLAYABLE || !count.is_multiple_of(BLOCK) { token } else { self.cover_block(token) }
    }

    /// Lifts the ceiling above the block that a token begins. Returns the token, so that the caller need not keep it
    /// across the call.
    #[cold]
    #[inline(never)]
    fn cover_block(&self, token: Token) -> Token {
        let end = token.get() + BLOCK;
        // Relaxed: see `CEILING`.
        if CEILING.load(Ordering::Relaxed) < end {
            let headroom = (token.get() - self.0) / HEADROOM_DIVISOR;
            // Relaxed: see `CEILING`.
            CEILING.fetch_max(end + headroom, Ordering::Relaxed);
        }
        token
    }
}

/// The tokens of an instance that has a single counter, under a lock.
pub(crate) struct TokenCounter {
    base: TokenBase,
    count: u64,
}

impl TokenCounter {
    pub(crate) fn new(base: TokenBase) -> Self {
        Self { base, count: 0 }
    }

    /// Draws a token that is larger than all earlier ones.
    #[inline]
    pub(crate) fn draw(&mut self) -> Token {
        let token = self.base.issue(self.count);
        self.count += 1;
        token
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    /// A count that no test reaches in as many microseconds.
    const HOT: u64 = 1 << 40;

    #[test]
    fn a_new_base_is_just_above_a_counter_that_has_outrun_the_clock() {
        let hot = TokenBase::new();
        let last = hot.issue(HOT);
        let first = TokenBase::new().issue(0);
        assert!(first > last);
        assert!(first.get() - last.get() < HOT / 50);

        // Each token is covered, also the one at the ceiling. Short-lived instances do not multiply the lead.
        let mut last = first;
        for grants in 1..200 {
            let mut counter = TokenCounter::new(TokenBase::new());
            for _ in 0..grants {
                let token = counter.draw();
                assert!(token > last);
                last = token;
            }
        }
        assert!(last.get() - first.get() < HOT / 1000);
    }
}
