//! The buckets of a wheel: finding the bucket of a tick, and the first one that has entries.

/// Marks the end of a list of chunks.
pub(super) const NONE: u32 = u32::MAX;

/// The number of bits of a tick for each level. A level has as many buckets as a word has bits.
const BITS: u32 = 6;
const WIDTH: usize = 1 << BITS;
/// The number of levels: enough for all 64 bits of a tick. The last level has only the upper four of them.
const LEVELS: usize = u64::BITS.div_ceil(BITS) as usize;

const _: () = assert!(WIDTH == u64::BITS as usize && LEVELS == 11);

/// The index of a bucket: its level, and its place there.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct BucketIndex {
    pub(super) level: u32,
    slot: u32,
}

impl BucketIndex {
    /// Returns the bucket of a tick when the wheel is at `cursor`: on the level of the highest digit in which the two
    /// differ, at the place of the tick's own digit.
    #[inline]
    pub(super) const fn of(cursor: u64, tick: u64) -> Self {
        // The lowest bit makes no difference to the level, and there is a highest one then.
        let level = ((cursor ^ tick) | 1).ilog2() / BITS;
        let slot = (tick >> (level * BITS)) as u32 % WIDTH as u32;
        Self { level, slot }
    }

    /// Returns whether two ticks are in one bucket of this level. Both agree in all higher digits.
    #[inline]
    pub(super) const fn is_shared(self, one: u64, other: u64) -> bool {
        (one ^ other) >> (self.level * BITS) == 0
    }

    #[inline]
    const fn index(self) -> usize {
        self.level as usize * WIDTH + self.slot as usize
    }
}

/// The entries of one bucket, in the order in which they were inserted.
#[derive(Clone, Copy)]
pub(super) struct Bucket {
    /// The earliest tick that was inserted since the bucket was empty. No entry here is due before it.
    pub(super) bound: u64,
    /// The first and the last chunk.
    pub(super) head: u32,
    pub(super) tail: u32,
}

impl Bucket {
    const EMPTY: Self = Self { bound: u64::MAX, head: NONE, tail: NONE };

    /// Lowers the bound to a tick that is inserted here.
    #[inline]
    pub(super) fn lower_bound(&mut self, tick: u64) {
        self.bound = self.bound.min(tick);
    }
}

/// All buckets, and which of them have entries.
#[derive(Clone)]
pub(super) struct Buckets {
    buckets: Box<[Bucket; WIDTH * LEVELS]>,
    occupied: [u64; LEVELS],
    /// A bit for each level that has buckets with entries.
    levels: u32,
}

impl Buckets {
    pub(super) const BYTES: usize = size_of::<[Bucket; WIDTH * LEVELS]>();

    pub(super) fn new() -> Self {
        let buckets = vec![Bucket::EMPTY; WIDTH * LEVELS].into_boxed_slice();
        let buckets = buckets.try_into().ok().expect("there are as many as were asked for");
        Self { buckets, occupied: [0; LEVELS], levels: 0 }
    }

    #[inline]
    pub(super) fn at(&mut self, place: BucketIndex) -> &mut Bucket {
        &mut self.buckets[place.index()]
    }

    #[inline]
    pub(super) fn bound(&self, place: BucketIndex) -> u64 {
        self.buckets[place.index()].bound
    }

    /// Marks a bucket as one that has entries.
    #[inline]
    pub(super) fn occupy(&mut self, place: BucketIndex) {
        self.occupied[place.level as usize] |= 1 << place.slot;
        self.levels |= 1 << place.level;
    }

    /// Empties a bucket, and returns its former contents.
    #[inline]
    pub(super) fn vacate(&mut self, place: BucketIndex) -> Bucket {
        let occupied = &mut self.occupied[place.level as usize];
        *occupied &= !(1 << place.slot);
        if *occupied == 0 {
            self.levels &= !(1 << place.level);
        }
        std::mem::replace(self.at(place), Bucket::EMPTY)
    }

    /// Returns the bucket with the earliest entries: the first one in use on the lowest level in use.
    #[inline]
    pub(super) fn first(&self) -> Option<BucketIndex> {
        if self.levels == 0 {
            return None;
        }
        let level = self.levels.trailing_zeros();
        let slot = self.occupied[level as usize].trailing_zeros();
        Some(BucketIndex { level, slot })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inv_24_a_place_is_the_highest_digit_that_differs() {
        for level in 0..LEVELS as u32 {
            let unit = 1_u64 << (level * BITS);
            assert_eq!(BucketIndex::of(0, unit), BucketIndex { level, slot: 1 });
            assert_eq!(BucketIndex::of(unit - 1, unit), BucketIndex { level, slot: 1 });
            assert_eq!(BucketIndex::of(unit, unit + unit / 2).level, level.saturating_sub(1));
        }
        assert_eq!(BucketIndex::of(0, u64::MAX), BucketIndex { level: 10, slot: 15 });
        assert_eq!(BucketIndex::of(u64::MAX, u64::MAX), BucketIndex { level: 0, slot: 63 });
    }

    #[test]
    fn the_first_bucket_is_the_earliest() {
        let mut buckets = Buckets::new();
        assert_eq!(buckets.first(), None);
        let mut later = None;
        // From the last of all to the first, relative to a cursor of 0.
        for level in (0..LEVELS as u32).rev() {
            for slot in [9, 5, 1] {
                let place = BucketIndex { level, slot };
                buckets.occupy(place);
                assert_eq!(buckets.first(), Some(place), "and not {later:?}");
                later = Some(place);
            }
        }
        for level in 0..LEVELS as u32 {
            for slot in [1, 5, 9] {
                assert_eq!(buckets.first(), Some(BucketIndex { level, slot }));
                buckets.vacate(BucketIndex { level, slot });
            }
        }
        assert_eq!(buckets.first(), None);
    }
}
