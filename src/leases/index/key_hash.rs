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
