//! A range of hashes: the keys that belong in a page.

/// The hashes of a shard whose first `depth` bits, after those that choose the shard, are the first bits of `prefix`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HashRange {
    pub(crate) shard: usize,
    /// Left-aligned, and zero after the first `depth` bits.
    pub(crate) prefix: u64,
    pub(crate) depth: u32,
}

const DEPTH_BITS: u32 = 6;
const SHARD_BITS: u32 = 12;
/// The depth stays below this, so that the shard and the depth fit into the bits after the prefix.
pub(crate) const RANGE_DEPTH_MAX: u32 = 64 - DEPTH_BITS - SHARD_BITS;
/// The largest number of shards whose numbers fit.
pub(crate) const RANGE_SHARDS_MAX: usize = 1 << SHARD_BITS;

impl HashRange {
    /// Returns the range of the hashes whose first `depth` bits are those of `prefix`.
    pub(crate) fn new(shard: usize, prefix: u64, depth: u32) -> Self {
        debug_assert!(depth < RANGE_DEPTH_MAX && shard < RANGE_SHARDS_MAX);
        let mask = if depth == 0 { 0 } else { u64::MAX << (64 - depth) };
        Self { shard, prefix: prefix & mask, depth }
    }

    /// Returns all ranges of this depth in a shard, in order.
    pub(crate) fn all(shard: usize, depth: u32) -> impl Iterator<Item = Self> {
        (0..1_u64 << depth).map(move |number| Self::new(shard, number << 1 << (63 - depth), depth))
    }

    /// Packs the range: `[prefix 46 | shard 12 | depth 6]`.
    pub(crate) fn bits(self) -> u64 {
        self.prefix | (self.shard as u64) << DEPTH_BITS | u64::from(self.depth)
    }

    /// Returns whether the range that is packed in `bits` has a hash, which is given as `Hash::below_shard`.
    #[inline(always)]
    pub(crate) fn packed_contains(bits: u64, below_shard: u64, shard_bits: u32) -> bool {
        let depth = bits & ((1 << DEPTH_BITS) - 1);
        let prefix = below_shard & !(u64::MAX >> depth);
        let shard = below_shard & ((1 << shard_bits) - 1);
        prefix | shard << DEPTH_BITS | depth == bits
    }

    pub(crate) fn from_bits(bits: u64) -> Self {
        let depth = (bits & ((1 << DEPTH_BITS) - 1)) as u32;
        let shard = (bits >> DEPTH_BITS) as usize & (RANGE_SHARDS_MAX - 1);
        Self::new(shard, bits, depth)
    }

    /// Returns the bit of a left-aligned hash that is set in the upper half of the range.
    pub(crate) fn half_bit(self) -> u64 {
        1 << (63 - self.depth)
    }

    /// Returns the lower and the upper half.
    pub(crate) fn halves(self) -> (Self, Self) {
        let Self { shard, prefix, depth } = self;
        (Self::new(shard, prefix, depth + 1), Self::new(shard, prefix | self.half_bit(), depth + 1))
    }

    /// Returns the last whole hash of the range, in a table whose shards are chosen by `shard_bits`.
    pub(crate) fn last_hash(self, shard_bits: u32) -> u64 {
        let shard = (self.shard as u64).rotate_right(shard_bits);
        shard | (self.prefix | u64::MAX >> self.depth) >> shard_bits
    }

    /// Returns the prefix at which the next range begins; `None` if this is the last one.
    pub(crate) fn after(self) -> Option<u64> {
        if self.depth == 0 { None } else { self.prefix.checked_add(1 << (64 - self.depth)) }
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn a_range_packs_and_unpacks() {
        for depth in [0, 1, 5, 32] {
            for shard in [0, 1, RANGE_SHARDS_MAX - 1] {
                for prefix in [0, 1 << 63, u64::MAX] {
                    let range = HashRange::new(shard, prefix, depth);
                    assert_eq!(HashRange::from_bits(range.bits()), range);
                }
            }
        }
    }

    #[test]
    fn a_range_contains_its_hashes_and_no_others() {
        for (shard, shard_bits) in [(0, 0), (0, 3), (5, 3), (RANGE_SHARDS_MAX - 1, SHARD_BITS)] {
            for depth in [0, 1, 32] {
                let range = HashRange::new(shard, 0x1234_5678_9abc_def0, depth);
                let last = range.last_hash(shard_bits);
                let first = last - (u64::MAX >> depth >> shard_bits);
                let contains = |hash: u64| {
                    HashRange::packed_contains(
                        range.bits(),
                        hash.rotate_left(shard_bits),
                        shard_bits,
                    )
                };
                assert!(contains(first) && contains(last), "{range:?}");
                let is_all = depth + shard_bits == 0;
                assert_eq!(contains(first.wrapping_sub(1)), is_all, "{range:?}");
                assert_eq!(contains(last.wrapping_add(1)), is_all, "{range:?}");
            }
        }
    }

    #[test]
    fn halves_cover_a_range_one_after_the_other() {
        let range = HashRange::new(3, 0b101 << 61, 3);
        let (low, high) = range.halves();
        assert_eq!((low.prefix, low.after()), (range.prefix, Some(high.prefix)));
        assert_eq!(high.after(), range.after());
        assert_eq!(HashRange::new(0, 0, 0).after(), None);
        assert_eq!(HashRange::new(0, u64::MAX, 1).after(), None);
    }
}
