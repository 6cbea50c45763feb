//! The position of a walk through all pages of a table.
//!
//! Pages split and merge during a walk, so the position is a hash and not a page. The page at that hash may begin before
//! it. A walk that must meet each key once skips the keys that it [has passed](Cursor::has_passed).

use crate::table::store::hash_range::HashRange;

/// The first hash that a walk has not passed. After the last page, `shard` is the number of shards.
#[derive(Clone, Copy)]
pub(crate) struct Cursor {
    pub(crate) shard: usize,
    /// As [`HashRange::prefix`].
    pub(crate) prefix: u64,
}

impl Cursor {
    pub(crate) const START: Self = Self { shard: 0, prefix: 0 };

    /// Moves behind the range of the page at the cursor.
    pub(crate) fn pass(&mut self, range: HashRange) {
        *self = match range.after() {
            Some(prefix) => Self { shard: self.shard, prefix },
            None => Self { shard: self.shard + 1, prefix: 0 },
        };
    }

    /// Returns whether the walk has passed a prefix or a hash of its shard, which is given as `Hash::below_shard`.
    #[inline]
    pub(crate) fn has_passed(self, below_shard: u64) -> bool {
        below_shard < self.prefix
    }
}
