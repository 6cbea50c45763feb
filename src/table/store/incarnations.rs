//! Numbers the insertions of keys. An *incarnation* is the upper part of a token, so it decides which tokens are larger.
//!
//! | Incarnations | So that | Because |
//! |---|---|---|
//! | rise within a shard | the tokens of a key rise | a shard draws them from one word, which only rises |
//! | never repeat in a process | a handle knows its lease in a page that has gone to another shard, and a table rejects the tokens of all others | shards reserve them in blocks, from one [`Supply`] |
//! | rise across restarts | stored tokens do not lock a program out | each new table lifts the supply to the wall clock |
//!
//! The clock advances by 500,000 incarnations a second. A process that reserves more leaves tokens that its successor is
//! below. So a shard's first block has one incarnation, and each later one has one more, up to [`BLOCK_MAX`].

use core::time::Duration;
use std::time::{SystemTime, UNIX_EPOCH};

use crossbeam_utils::CachePadded;

use crate::clock::wall;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::std_arc::Arc;
use crate::sync::{IS_MODEL, IS_REPLAYABLE, std_atomic};
use crate::table::store::word::{INCARNATION_BITS, INCARNATION_MAX};

/// The start of 2026, since 1970. Stored tokens depend on it and on [`MICROS_PER_INCARNATION`], so neither may change.
const EPOCH: Duration = Duration::from_secs(1_767_225_600);
/// The time that an incarnation stands for. Tokens fit an `i64` until 2097.
const MICROS_PER_INCARNATION: u128 = 2;
/// Without a wall clock, incarnations start at a random number of so many bits.
const RANDOM_BITS: u32 = 34;

/// The length of the longest block.
const BLOCK_MAX: u64 = 64;
/// The length of a shard's first block. A model has one block, so that it can count the draws.
const BLOCK_MIN: u64 = if IS_MODEL { BLOCK_MAX } else { 1 };

/// The last incarnation that a shard of this process has reserved, or that the clock has passed.
static RESERVED: CachePadded<std_atomic::AtomicU64> =
    CachePadded::new(std_atomic::AtomicU64::new(0));

/// The counter from which the shards of a table reserve their blocks.
#[derive(Clone)]
pub(crate) enum Supply {
    /// That of the whole process.
    Shared,
    /// One of the table alone, for runs that must repeat.
    Own(Arc<std_atomic::AtomicU64>),
}

impl Supply {
    /// Returns the supply of a new table.
    pub(crate) fn new() -> Self {
        if IS_REPLAYABLE {
            return Self::after(0);
        }
        // Relaxed: only the value matters.
        RESERVED.fetch_max(incarnation_at(wall::now()), Ordering::Relaxed);
        Self::Shared
    }

    /// Returns a separate supply, whose first incarnation follows `last`.
    pub(crate) fn after(last: u64) -> Self {
        Self::Own(Arc::new(last.into()))
    }

    /// Reserves the block that follows a used-up one. Returns `None` if there are no incarnations left.
    fn reserve_after(&self, used: Block) -> Option<Block> {
        let reserved: &std_atomic::AtomicU64 = match self {
            Self::Shared => &RESERVED,
            Self::Own(reserved) => reserved,
        };
        let length = (used.length() + 1).clamp(BLOCK_MIN, BLOCK_MAX);
        loop {
            // Relaxed: each read-modify-write gets numbers of its own. Failed draws would take millennia to wrap it.
            let first = reserved.fetch_add(length, Ordering::Relaxed) + 1;
            // Nothing orders this after the reservation of `used`, if another thread made that. So compare the numbers.
            if first > used.last() {
                let left = INCARNATION_MAX.checked_sub(first)?.min(length - 1);
                return Some(Block::new(first, length, left));
            }
        }
    }
}

/// Returns the incarnation that a time stands for. Half of them are left, whatever the clock says.
fn incarnation_at(time: SystemTime) -> u64 {
    let Ok(age) = time.duration_since(UNIX_EPOCH + EPOCH) else {
        // The tokens cannot rise across restarts. At least a later run rejects them.
        return wall::nonce() >> (u64::BITS - RANDOM_BITS);
    };
    (age.as_micros() / MICROS_PER_INCARNATION).min((INCARNATION_MAX / 2).into()) as u64
}

/// A shard's place in its block: `[last drawn 51 | length 7 | left 6]`. It is zero before the first draw.
#[derive(Clone, Copy)]
struct Block(u64);

impl Block {
    const LENGTH_SHIFT: u32 = BLOCK_MAX.ilog2();
    const LAST_SHIFT: u32 = 2 * Self::LENGTH_SHIFT + 1;

    fn new(last: u64, length: u64, left: u64) -> Self {
        Self(last << Self::LAST_SHIFT | length << Self::LENGTH_SHIFT | left)
    }

    #[inline(always)]
    fn last(self) -> u64 {
        self.0 >> Self::LAST_SHIFT
    }

    fn length(self) -> u64 {
        (self.0 % (1 << Self::LAST_SHIFT)) >> Self::LENGTH_SHIFT
    }

    #[inline(always)]
    fn is_used_up(self) -> bool {
        self.0.is_multiple_of(BLOCK_MAX)
    }

    /// Returns the block after a draw: the last incarnation is one higher, and one fewer is left.
    #[inline(always)]
    fn advanced(self) -> Self {
        Self(self.0 + ((1 << Self::LAST_SHIFT) - 1))
    }
}

const _: () = assert!(BLOCK_MAX.is_power_of_two());
const _: () = assert!(Block::LAST_SHIFT + INCARNATION_BITS <= u64::BITS);

/// The incarnations of one shard.
pub(crate) struct Incarnations {
    /// A [`Block`].
    block: AtomicU64,
    supply: Supply,
}

impl Incarnations {
    pub(crate) fn new(supply: Supply) -> Self {
        Self { block: AtomicU64::new(0), supply }
    }

    /// Draws an incarnation that is larger than all earlier ones of the shard. Returns `None` if they are used up.
    #[inline(always)]
    pub(crate) fn draw(&self) -> Option<u64> {
        // Relaxed: the CAS confirms it.
        let seen = Block(self.block.load(Ordering::Relaxed));
        if !seen.is_used_up() && self.replace(seen, seen.advanced()).is_ok() {
            return Some(seen.advanced().last());
        }
        self.draw_slowly()
    }

    /// Like [`draw`](Self::draw), after a race or at the end of a block.
    #[cold]
    #[inline(never)]
    fn draw_slowly(&self) -> Option<u64> {
        // Relaxed: the CAS confirms it.
        let mut seen = Block(self.block.load(Ordering::Relaxed));
        loop {
            let next =
                if seen.is_used_up() { self.supply.reserve_after(seen)? } else { seen.advanced() };
            match self.replace(seen, next) {
                Ok(_) => return Some(next.last()),
                // If this thread has reserved a block, that stays unused.
                Err(found) => seen = Block(found),
            }
        }
    }

    #[inline(always)]
    fn replace(&self, seen: Block, next: Block) -> Result<u64, u64> {
        // Relaxed, both: the CASes of one word have an order, and each raises it.
        self.block.compare_exchange(seen.0, next.0, Ordering::Relaxed, Ordering::Relaxed)
    }

    /// Returns the last incarnation that was drawn, or 0.
    #[inline]
    pub(crate) fn last(&self) -> u64 {
        // Relaxed: a grant that came before the call drew its incarnation before, so this finds that one or a later one.
        Block(self.block.load(Ordering::Relaxed)).last()
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use std::thread;

    use super::*;
    use crate::table::store::word::{STAMP_MAX, token_bits};

    const YEAR: Duration = Duration::from_secs(31_556_952);

    #[test]
    fn the_scale_of_stored_tokens_does_not_change() {
        let token_at = |time| token_bits(incarnation_at(UNIX_EPOCH + time), 0);
        assert_eq!(token_at(Duration::from_secs(1_800_000_000)), 134_243_942_400_000_000);
        assert!(token_at((2097 - 1970) * YEAR) + STAMP_MAX < 1 << 63);
    }

    #[test]
    fn a_wrong_clock_leaves_incarnations() {
        assert_eq!(incarnation_at(UNIX_EPOCH + 1000 * YEAR), INCARNATION_MAX / 2);
        let unset = [(); 3].map(|()| incarnation_at(UNIX_EPOCH));
        assert!(unset.iter().all(|&origin| origin < 1 << RANDOM_BITS));
        assert!(unset.iter().any(|&origin| origin != unset[0]));
    }

    #[test]
    fn a_lone_shard_skips_none_up_to_the_last() {
        let first = INCARNATION_MAX - 10_000;
        let shard = Incarnations::new(Supply::after(first - 1));
        assert!(core::iter::from_fn(|| shard.draw()).eq(first..=INCARNATION_MAX));
        assert_eq!((shard.draw(), shard.last()), (None, INCARNATION_MAX));
    }

    #[test]
    fn racing_draws_rise_in_each_shard_and_never_repeat() {
        const DRAWS: usize = if cfg!(miri) { 100 } else { 20_000 };
        let supply = Supply::after(0);
        let shards = [supply.clone(), supply].map(Incarnations::new);
        let draw = |shard: &Incarnations| Vec::from_iter((0..DRAWS).map(|_| shard.draw().unwrap()));
        let drawn = thread::scope(|scope| {
            let threads = [0, 0, 1, 1].map(|at| &shards[at]).map(|it| scope.spawn(|| draw(it)));
            threads.map(|thread| thread.join().unwrap())
        });
        assert!(drawn.iter().all(|of_thread| of_thread.is_sorted()));
        let distinct: std::collections::HashSet<_> = drawn.iter().flatten().collect();
        assert_eq!(distinct.len(), 4 * DRAWS);
    }
}
