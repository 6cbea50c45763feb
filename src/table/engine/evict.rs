//! Making room in a table that has reached its `max_capacity`, by evicting idle resources.
//!
//! A hand goes around the table, as in the CLOCK algorithm, so each page has a whole turn to gather idle keys. One-off keys
//! are evicted first: unlike recurring ones, they will probably not be inserted again.

use core::hash::BuildHasher;

use crate::clock::Clock;
use crate::key::Key;
use crate::sync::pin::Pinned;
use crate::table::engine::replace::Evict;
use crate::table::engine::state::Engine;
use crate::table::store::hash::Hash;
use crate::table::store::page::Page;
use crate::table::store::slot::Slot;
use crate::table::store::steps::count_step;
use crate::table::store::word::State;

/// A page keeps its recurring keys if at least one in so many of its idle keys is one-off. That bounds how many idle keys
/// are copied for each that is evicted.
const ONE_OFF_SHARE: usize = 8;

/// The search for one-off keys ends when it has passed so many recurring ones, and evicts the first page of those instead.
const SPARED_MAX: usize = 96;

/// From the first recurring key on, a page counts as at least so many, which bounds the pages of that search.
const SPARED_PER_PAGE_MIN: usize = 8;

/// The number of idle keys in a page, and of the one-off keys among them.
#[derive(Default)]
struct IdleKeys {
    all: usize,
    one_off: usize,
}

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Evicts idle resources of one page, however lately they were used. Returns whether there may be room now: then the
    /// caller tries again.
    #[cold]
    pub(super) fn evict_idle(&self, now: u64) -> bool {
        let start = self.capacity.hand();
        let mut searched = 0;
        // A hash of the first page with recurring keys.
        let mut recurring = None;
        let mut spared = 0;
        while spared < SPARED_MAX {
            count_step();
            let pinned = self.pin();
            let at = Hash::from_bits(start.wrapping_add(searched));
            let page = self.shard(at).page(at, &self.limits, &pinned);
            let idle = self.idle_keys(page, now, &pinned);
            // The words of a frozen page do not change any more. Even if none is idle, finish its replacement, so that the
            // next search sees the successor.
            if idle.all > 0 || page.insertion().is_frozen() {
                if idle.one_off * ONE_OFF_SHARE >= idle.all {
                    self.evict_from(page, Evict::OneOff, now, &pinned);
                    return true;
                }
                recurring.get_or_insert(at);
            }
            if recurring.is_some() {
                spared += idle.all.max(SPARED_PER_PAGE_MIN);
            }
            // The distance from the start wraps when the circle is complete.
            match self.hash_after(page).wrapping_sub(start) {
                distance if distance > searched => searched = distance,
                _ => break,
            }
        }
        let Some(at) = recurring else {
            // A shrinker or another thread may have evicted the idle resources before the search reached them.
            return !self.capacity.is_full();
        };
        let pinned = self.pin();
        let page = self.shard(at).page(at, &self.limits, &pinned);
        self.evict_from(page, Evict::Idle, now, &pinned);
        true
    }

    /// Counts the idle keys of a page, after it has handed over the expired leases that have waiters.
    fn idle_keys(&self, page: &Page<K>, now: u64, pinned: &Pinned) -> IdleKeys {
        let time = page.time(now);
        let words = || page.slots().iter().map(Slot::word);
        let mut idle = IdleKeys::default();
        // A request that fails with `Full` has made only this test on each page.
        if words().any(|word| word.state() == State::Vacant || word.is_reclaimable(time)) {
            self.end_waited(&self.shards[page.hash_range().shard], page, &self.ctx(now, pinned));
            for word in words() {
                // Without branches, as the kinds of slots are mixed at random.
                let is_idle = word.is_idle(time);
                idle.all += usize::from(is_idle);
                idle.one_off += usize::from(is_idle & word.was_granted_once());
            }
        }
        idle
    }

    /// Replaces a page. The hand moves on first, so that other threads evict from other pages meanwhile.
    fn evict_from(&self, page: &Page<K>, evict: Evict, now: u64, pinned: &Pinned) {
        self.capacity.move_hand(self.hash_after(page));
        self.shards[page.hash_range().shard].replace(page, &self.ctx(now, pinned), evict);
    }

    /// Returns the first hash of the next page. After the last page, that is 0.
    fn hash_after(&self, page: &Page<K>) -> u64 {
        page.hash_range().last_hash(self.limits.shard_bits).wrapping_add(1)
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
        let finds_room = || engine.evict_idle(engine.clock.now());
        let _held = take(0).unwrap();
        drop(take(1).unwrap());
        table.shrink_to_fit();
        assert_eq!(table.resource_count(), 1);
        assert!(finds_room());

        let _last = take(2).unwrap();
        assert!(!finds_room());
    }
}
