//! For models: single steps of a shrinker, so that they can run more schedules.

use super::Shrinker;
use crate::key::Key;
use crate::table::store::hash_range::HashRange;
use crate::table::store::memory::arena::release::ChunkMap;
use crate::threads::wait_budget::WaitBudget;

impl<K: Key> Shrinker<'_, K> {
    /// Tries to merge the halves of a range, and returns whether it did.
    pub(crate) fn merge(&self, range: HashRange) -> bool {
        let pinned = self.stripes.pin();
        self.shards[range.shard].try_merge(range, &self.ctx(&pinned)).is_some()
    }

    pub(crate) fn put_spare_in_reserve(&self) {
        self.drop_stale_keys();
        self.arena.put_spare_in_reserve(&mut ChunkMap::new(self.arena), self.stripes);
    }

    pub(crate) fn purge(&self) {
        let budget = WaitBudget::new();
        let Some(_turn) = self.shrinking.wait_for_turn(&budget) else { return };
        self.trim_schedule(&budget);
        // SAFETY: this thread has the turn.
        unsafe { self.arena.purge() };
    }
}
