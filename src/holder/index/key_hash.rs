//! The bits of a key's hash that the index uses, and the record of a count that was raised for them.

/// The bits of a line's number in the largest annex. The lowest of them are the number of its bucket.
pub(super) const LINE_BITS: u32 = 18;
/// The bits of a bucket's number.
pub(super) const BUCKET_BITS: u32 = 11;
/// The bits that select the first of a key's counters in a bucket.
const COUNTER_BITS: u32 = 6;
/// The bits of the line's number, above the bucket's, that select the second one.
const DISTANCE_BITS: u32 = 4;
/// The bits that select a key's counter in a line.
pub(super) const LINE_COUNTER_BITS: u32 = 4;

/// A key's hash: `[tag 8 | line 18 | counter 6]`.
#[derive(Clone, Copy)]
pub(crate) struct KeyHash(pub(crate) u32);

impl KeyHash {
    /// Returns a hash with the bucket of the line that has a number.
    #[inline(always)]
    pub(super) fn of_line(number: usize) -> Self {
        Self((number as u32) << COUNTER_BITS)
    }

    #[inline(always)]
    pub(super) fn tag(self) -> u8 {
        (self.0 >> (COUNTER_BITS + LINE_BITS)) as u8
    }

    /// Returns the key's bucket or line among so many, which is a power of two.
    #[inline(always)]
    pub(super) fn line(self, lines: usize) -> usize {
        (self.0 >> COUNTER_BITS) as usize & (lines - 1)
    }

    /// Returns the distance of that bucket or line from the first, if each has 64 bytes.
    #[inline(always)]
    pub(super) fn line_offset(self, lines: usize) -> usize {
        const { assert!(1 << COUNTER_BITS == 64) };
        self.0 as usize & ((lines - 1) << COUNTER_BITS)
    }

    /// Returns the first of the key's two counters in a bucket, out of 64.
    #[inline(always)]
    pub(super) fn counter(self) -> u32 {
        self.0 % (1 << COUNTER_BITS)
    }

    /// Returns how far the second counter is from the first: 1 to 16, which reaches every pair among 32.
    #[inline(always)]
    pub(super) fn counter_distance(self) -> u32 {
        (self.0 >> (COUNTER_BITS + BUCKET_BITS)) % (1 << DISTANCE_BITS) + 1
    }

    /// Returns the key's counter in a line.
    #[inline(always)]
    pub(super) fn line_counter(self) -> u32 {
        self.0 % (1 << LINE_COUNTER_BITS)
    }
}

/// Where a request has raised its count.
#[derive(Clone, Copy)]
pub(super) enum Count {
    /// In two counters of a bucket. The hash has only the bits that select those.
    Bucket(KeyHash),
    /// In the overflow word of that bucket, as a counter was full.
    Spilled(KeyHash),
    /// In a counter of a line. The buckets and all lines are numbered in one sequence.
    Line { number: usize, counter: u32 },
}

/// A [`Count`] that fits into the state word of a tenure. It is never 0.
///
/// ```text
/// | 0 | 1 | spilled 1 | low bits of the hash 21 |    or    | 1 | line 19 | counter 4 |
/// ```
#[derive(Clone, Copy)]
pub(crate) struct Counted(pub(crate) u32);

impl Counted {
    const SPILLED: u32 = 1 << (COUNTER_BITS + BUCKET_BITS + DISTANCE_BITS);
    const IN_BUCKET: u32 = Self::SPILLED << 1;
    const IN_LINE: u32 = Self::IN_BUCKET << 1;
    pub(crate) const BITS: u32 = Self::IN_LINE.ilog2() + 1;
    /// All lines have numbers below this.
    pub(super) const LINES_MAX: usize = (Self::IN_LINE >> LINE_COUNTER_BITS) as usize;

    #[inline(always)]
    pub(super) fn pack(count: Count) -> Self {
        Self(match count {
            Count::Bucket(hash) => Self::IN_BUCKET | (hash.0 % Self::SPILLED),
            Count::Spilled(hash) => Self::IN_BUCKET | Self::SPILLED | (hash.0 % Self::SPILLED),
            Count::Line { number, counter } => {
                Self::IN_LINE | (number as u32) << LINE_COUNTER_BITS | counter
            }
        })
    }

    #[inline(always)]
    pub(super) fn unpack(self) -> Count {
        if self.0 & Self::IN_LINE != 0 {
            let number = ((self.0 - Self::IN_LINE) >> LINE_COUNTER_BITS) as usize;
            Count::Line { number, counter: KeyHash(self.0).line_counter() }
        } else if self.0 & Self::SPILLED != 0 {
            Count::Spilled(KeyHash(self.0))
        } else {
            Count::Bucket(KeyHash(self.0))
        }
    }

    /// Returns a hash with the bucket of the counted key, which is enough to draw its token.
    #[inline(always)]
    pub(crate) fn bucket_hash(self) -> KeyHash {
        match self.unpack() {
            Count::Bucket(hash) | Count::Spilled(hash) => hash,
            Count::Line { number, .. } => KeyHash::of_line(number),
        }
    }
}
