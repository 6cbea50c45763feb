//! The bits of a key's hash that the index uses, and the record of a count that was raised for them.

/// The bits of a line's position in the largest level.
pub(super) const LINE_BITS: u32 = 19;

/// A key's hash: `[tag 8 | unused 5 | line 19]`.
#[derive(Clone, Copy)]
pub(crate) struct KeyHash(pub(crate) u32);

impl KeyHash {
    #[inline(always)]
    pub(super) fn tag(self) -> u8 {
        (self.0 >> 24) as u8
    }

    /// Returns the position of the key's line among so many, which is a power of two.
    #[inline(always)]
    pub(super) fn position(self, lines: usize) -> usize {
        self.0 as usize & (lines - 1)
    }

    /// Returns `true` for about one in `n` grants, whether their keys recur or not. It needs no shared counter.
    #[inline(always)]
    pub(super) fn is_one_in(self, n: usize, token: u64) -> bool {
        // Fibonacci hashing. With a remainder, a key that gets every second token might never be chosen.
        self.0.wrapping_add(token as u32).wrapping_mul(0x9e37_79b9) <= u32::MAX / n as u32
    }
}

/// The line in which a request has raised the count: `[level + 1 | position 19]`. It is never 0.
#[derive(Clone, Copy)]
pub(crate) struct Counted(pub(crate) u32);

impl Counted {
    pub(crate) const BITS: u32 = LINE_BITS + 3;

    #[inline(always)]
    pub(super) fn new(level: usize, position: usize) -> Self {
        Self(((level + 1) << LINE_BITS | position) as u32)
    }

    #[inline(always)]
    pub(super) fn level(self) -> usize {
        (self.0 >> LINE_BITS) as usize - 1
    }

    #[inline(always)]
    pub(super) fn position(self) -> usize {
        self.0 as usize % (1 << LINE_BITS)
    }
}
