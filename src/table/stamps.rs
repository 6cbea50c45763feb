//! A shortcut to the end of a slot's stamps, for tests. Without it, getting there takes 4,000 grants.

use core::hash::BuildHasher;

use crate::clock::Clock;
use crate::key::Key;
use crate::table::lease_table::LeaseTable;
use crate::table::store::hash::Hash;
use crate::table::store::word::{STAMP_MAX, State, Word};

impl<K: Key, S: BuildHasher, C: Clock> LeaseTable<K, S, C> {
    /// Raises the stamp of a resource as grants would, until its slot has at most `left` grants left, and at least one.
    /// Returns `false` and does nothing unless the last lease was released, no request waits, and no other thread
    /// interferes.
    #[doc(hidden)]
    #[must_use]
    pub fn skip_stamps(&self, key: &K, left: u64) -> bool {
        let hash = Hash::of(&self.engine.hasher, key);
        let pinned = self.engine.pin();
        let ctx = self.engine.ctx(self.engine.clock.now(), &pinned);
        let Some(found) = self.engine.shard(hash).find_read_only(hash, key, &ctx) else {
            return false;
        };
        let (word, stamp) = (found.word, STAMP_MAX.saturating_sub(left.max(1)));
        let skipped = Word::new(word.tick(), stamp, State::Vacant);
        // The next grant of a released word does not read the slot's holder, which keeps the old stamp.
        word.is_plainly_released()
            && (stamp <= word.stamp() || found.slot.transition(word, skipped).is_ok())
    }
}
