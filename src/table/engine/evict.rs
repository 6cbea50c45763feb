//! Making room in a table that has reached its `max_capacity`, by evicting idle resources.

use core::hash::BuildHasher;

use crate::clock::Clock;
use crate::key::Key;
use crate::table::engine::shard::Ctx;
use crate::table::engine::state::Engine;
use crate::table::store::hash::Hash;
use crate::table::store::page::Page;
use crate::table::store::slot::Slot;
use crate::table::store::steps::count_step;
use crate::table::store::word::{State, Word};

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Evicts the idle resources of one page, however lately they were used. Begins with the page of this hash.
    /// Returns whether there may be room now: then the caller tries again.
    #[cold]
    pub(super) fn evict_idle(&self, hash: Hash, ctx: &Ctx<'_, K, S>) -> bool {
        if self.evict_idle_in(self.shard(hash).page(hash, &self.limits, ctx.pinned), ctx) {
            return true;
        }
        // Go once around the table, from where the last search ended. The pages before that were just emptied of idle
        // resources, and those after it have had the longest time to gather some.
        let start = self.capacity.hand();
        let mut searched = 0;
        loop {
            let pinned = self.pin();
            let at = Hash::from_bits(start.wrapping_add(searched));
            let page = self.shard(at).page(at, &self.limits, &pinned);
            let next = page.hash_range().last_hash(self.limits.shard_bits).wrapping_add(1);
            if self.evict_idle_in(page, &self.ctx(ctx.now, &pinned)) {
                self.capacity.move_hand(next);
                return true;
            }
            // The distance from the start wraps when the circle is complete.
            match next.wrapping_sub(start) {
                distance if distance > searched => searched = distance,
                // A shrinker or another thread may have evicted the idle resources before the search reached them.
                _ => return !self.capacity.is_full(),
            }
        }
    }

    /// Replaces a page if it has idle resources, and leaves them behind. Returns whether it did.
    fn evict_idle_in(&self, page: &Page<K>, ctx: &Ctx<'_, K, S>) -> bool {
        count_step();
        let shard = &self.shards[page.hash_range().shard];
        // An expired lease with waiters goes to the first of them, and so is not idle.
        self.end_waited(shard, page, ctx);
        let time = page.time(ctx.now);
        let is_idle = |word: Word| {
            word.state() == State::Vacant || word.is_reclaimable(time) && !word.is_waited()
        };
        // The words of a frozen page do not change any more. What is idle there shows in its successor.
        let has_idle =
            page.slots().iter().map(Slot::word).any(is_idle) || page.insertion().is_frozen();
        if has_idle {
            shard.replace_evicting_idle(page, ctx);
        }
        has_idle
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use core::time::Duration;

    use super::*;
    use crate::table::{HolderId, LeaseTable};

    /// The shrink comes after a request has found the table full, and before its search.
    #[test]
    fn a_search_finds_the_room_that_a_shrink_has_made() {
        let table = LeaseTable::<u64>::builder().max_capacity(2).build().unwrap();
        let take = |key| table.try_acquire(&key, HolderId::mint(), Duration::from_secs(3_600));
        let engine = table.engine();
        let finds_room = || {
            let pinned = engine.pin();
            engine.evict_idle(Hash::from_bits(0), &engine.ctx(engine.clock.now(), &pinned))
        };
        let _held = take(0).unwrap();
        drop(take(1).unwrap());
        table.shrink_to_fit();
        assert_eq!(table.resource_count(), 1);
        assert!(finds_room());

        let _last = take(2).unwrap();
        assert!(!finds_room());
    }
}
