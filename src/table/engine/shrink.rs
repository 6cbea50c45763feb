//! Gives a table's unused memory back to the OS, and counts what it keeps.
//!
//! 1. [Merge](super::merge) sparse pages, from the smallest ranges up, and evict idle keys.
//! 2. Put the spare pages [in the reserves](crate::table::store::memory::arena::release).
//! 3. Move the pages in use to the memory that was allocated first, as the OS takes only whole pages of its own.
//! 4. Take the pages in the reserves off the stack of due pages, and [trim the sweeper's schedule](schedule).
//! 5. Purge those pages, and the ones that were never used.
//!
//! One thread at a time does this. It has two pages or one batch of spare ones in hand, so a stall or a panic holds
//! back little, and a later call continues from whatever it has left. `docs/internals/memory.md` has an overview.

#[cfg(any(leasehold_loom, leasehold_shuttle))]
mod modelled;
mod schedule;

use crossbeam_utils::CachePadded;

use crate::clock::Clock;
use crate::counters::stripes::Stripes;
use crate::key::Key;
use crate::mem::os::{IS_SIMULATED, IS_SUPPORTED};
use crate::sync::Mutex;
use crate::sync::pin::Pinned;
use crate::sync::std_atomic::{AtomicUsize, Ordering};
use crate::table::engine::merge::{ShrinkCtx, plan_to_shrink};
use crate::table::engine::shard::{Limits, Shard};
use crate::table::engine::state::Engine;
use crate::table::events::hub::Hub;
use crate::table::expiry::sweep_state::SweepState;
use crate::table::store::admission::Admission;
use crate::table::store::capacity::Capacity;
use crate::table::store::cursor::Cursor;
use crate::table::store::directory::shortcut::Shortcut;
use crate::table::store::hash::Seeded;
use crate::table::store::hash_range::HashRange;
use crate::table::store::memory::arena::Arena;
use crate::table::store::memory::arena::release::ChunkMap;
use crate::threads::sole::SoleFlag;
use crate::threads::wait_budget::WaitBudget;

/// A merged page has at most `1 << ENTRY_BITS_MAX` entries in its directory. That never shrinks, and each replacement of
/// the page moves all its entries.
const ENTRY_BITS_MAX: u32 = 6;

/// A table with up to so many pages, besides two for each shard, is copied quickly. So it loses all its idle keys.
const FEW_PAGES: u64 = 128;

/// Less spare memory than this stays, as does a quarter of that in use. The table needs some for its replacements, and
/// giving back a part of a huge page slows the lookups in the rest.
const SPARE_BYTES_MIN: usize = 64 << 10;

/// The parts of a table that a shrinker needs. It depends on neither the hasher's type nor the clock's, so a trait object
/// can return it without compiling its methods into every program.
pub(crate) struct Shrinker<'a, K> {
    shards: &'a [CachePadded<Shard<K>>],
    shortcut: &'a Shortcut<K>,
    arena: &'a Arena<K>,
    limits: &'a Limits,
    capacity: &'a Capacity,
    admission: &'a Admission,
    stripes: &'a Stripes,
    events: &'a Hub<K>,
    clock: &'a dyn Clock,
    sweep_state: &'a Mutex<Option<Box<SweepState<K>>>>,
    schedule_bytes: &'a AtomicUsize,
    shrinking: &'a SoleFlag,
    engine_bytes: usize,
}

/// What a range of hashes has after the merges within it.
#[derive(Clone, Copy)]
enum Merged {
    /// One page, of which a copy would keep so many keys, and evict so many idle ones.
    Page { keys: usize, idle: usize },
    /// Several pages, or a part of one.
    Other,
}

impl<K, S, C: Clock> Engine<K, S, C> {
    pub(crate) fn shrinker(&self) -> Shrinker<'_, K> {
        Shrinker {
            shards: &self.shards,
            shortcut: &self.shortcut,
            arena: &self.arena.0,
            limits: &self.limits,
            capacity: &self.capacity,
            admission: &self.admission,
            stripes: &self.stripes,
            events: &self.events,
            clock: &self.clock,
            sweep_state: &self.sweep_state,
            schedule_bytes: &self.schedule_bytes,
            shrinking: &self.shrinking,
            engine_bytes: size_of::<Self>(),
        }
    }
}

impl<K: Key> Shrinker<'_, K> {
    /// Returns the table's memory, without the heap of its keys and without what was given back.
    pub(crate) fn memory_bytes(&self) -> usize {
        let mut bytes = self.engine_bytes + size_of_val(self.arena) + self.arena.resident_bytes();
        for shard in self.shards {
            bytes += size_of::<Shard<K>>() + shard.directory.bytes() + shard.queues.bytes();
        }
        // Relaxed: a metric.
        bytes += self.schedule_bytes.load(Ordering::Relaxed);
        bytes + self.shortcut.bytes() + self.stripes.bytes() + self.admission.bytes()
    }

    /// Takes all steps, unless another shrinker outlasts the budget.
    pub(crate) fn shrink_to_fit(&self, budget: &WaitBudget) {
        let Some(_turn) = self.shrinking.wait_for_turn(budget) else { return };
        let allocated = self.arena.bytes();

        // 1. Merge.
        for number in 0..self.shards.len() {
            let range = HashRange::new(number, 0, 0);
            self.evict_idle(range, self.merge_within(range));
        }
        self.drop_stale_keys();

        let is_worthwhile = IS_SUPPORTED && self.has_much_to_spare();
        if is_worthwhile {
            // 2. Fill the reserves.
            let mut chunks = ChunkMap::new(self.arena);
            self.arena.put_spare_in_reserve(&mut chunks, self.stripes);
            // 3. Move, and add the memory that this frees.
            if self.move_pages_down(&mut chunks) {
                self.drop_stale_keys();
                self.arena.put_spare_in_reserve(&mut chunks, self.stripes);
            }
        }

        // 4. Unlist, and trim.
        self.trim_schedule(budget);

        // 5. Purge. The copies may have added a chunk, which is resident as a whole if it is a huge page.
        if is_worthwhile || (IS_SUPPORTED && self.arena.bytes() > allocated) {
            self.arena.put_fresh_in_reserve();
            // SAFETY: this thread has the turn.
            unsafe { self.arena.purge() };
        }
    }

    /// Merges the pages within a range, as far as they are sparse.
    fn merge_within(&self, range: HashRange) -> Merged {
        if let Some(found) = self.survey(range) {
            return found;
        }
        let (low, high) = range.halves();
        let low_found = self.merge_within(low);
        let high_found = self.merge_within(high);
        let shard = &self.shards[range.shard];
        let depth_min =
            self.initial_depth().max(shard.directory.depth().saturating_sub(ENTRY_BITS_MAX));
        if let (Merged::Page { keys: low, .. }, Merged::Page { keys: high, .. }) =
            (low_found, high_found)
        {
            let pinned = self.stripes.pin();
            let ctx = self.ctx(&pinned);
            if range.depth >= depth_min && low + high <= shard.merged_keys_max(&ctx) {
                let merged = shard.try_merge(range, &ctx);
                return merged.map_or(Merged::Other, |keys| Merged::Page { keys, idle: 0 });
            }
        }
        self.evict_idle(low, low_found);
        self.evict_idle(high, high_found);
        Merged::Other
    }

    /// Describes the page of a range. Returns `None` if the range has several pages.
    fn survey(&self, range: HashRange) -> Option<Merged> {
        let shard = &self.shards[range.shard];
        let pinned = self.stripes.pin();
        let page = shard.directory.page(range.prefix, &pinned);
        if page.hash_range() != range {
            return (page.hash_range().depth < range.depth).then_some(Merged::Other);
        }
        page.prefetch();
        let ctx = self.ctx(&pinned);
        let plan = plan_to_shrink(page, &ctx);
        // A merge ends no lease, so a copy first ends those that have expired long ago.
        if plan.expired > 0 {
            shard.rewrite(page, None, &ctx);
        }
        let idle = if plan.expired > 0 { 0 } else { plan.evicted as usize };
        Some(Merged::Page { keys: plan.kept(), idle })
    }

    /// Evicts the idle keys of a page that is not merged, if that is worth a copy.
    fn evict_idle(&self, range: HashRange, found: Merged) {
        let Merged::Page { keys, idle } = found else { return };
        // The copy frees no page. So in a large table, it may clone no more keys than it drops.
        let shard = &self.shards[range.shard];
        let is_large = shard.page_count() > 2 + (FEW_PAGES >> self.limits.shard_bits);
        if idle == 0 || (idle < keys && is_large) {
            return;
        }
        // A copy of a preallocated page would free nothing, unless its keys own memory, and would lose its shortcut.
        let is_preallocated = self.shortcut.is_computed() && range.depth == self.initial_depth();
        if is_preallocated && !core::mem::needs_drop::<K>() {
            return;
        }
        let pinned = self.stripes.pin();
        shard.rewrite(shard.directory.page(range.prefix, &pinned), None, &self.ctx(&pinned));
    }

    /// Copies the pages in use into ones from the reserves that were allocated before. Returns whether it has moved any.
    fn move_pages_down(&self, chunks: &mut ChunkMap<'_, K>) -> bool {
        // The slack keeps the next call from moving pages again that were replaced in between.
        let rank_max = self.pages_in_use() + self.pages_in_use() / 8;
        let mut has_moved = false;
        let mut cursor = Cursor::START;
        loop {
            let pinned = self.stripes.pin();
            let Some((shard, page)) = Shard::page_at(self.shards, cursor, &pinned) else { break };
            cursor.pass(page.hash_range());
            if chunks.rank(page) >= rank_max {
                let Some(memory) = self.arena.take_before(rank_max) else { break };
                shard.rewrite(page, Some(memory), &self.ctx(&pinned));
                has_moved = true;
            }
        }
        has_moved
    }

    fn drop_stale_keys(&self) {
        self.arena.drop_stale_keys(self.limits.window(self.clock.now()), self.stripes);
    }

    fn has_much_to_spare(&self) -> bool {
        let used = self.pages_in_use() * self.arena.page_bytes();
        IS_SIMULATED || self.arena.resident_bytes() >= used + SPARE_BYTES_MIN.max(used / 4)
    }

    fn pages_in_use(&self) -> usize {
        self.shards.iter().map(|shard| shard.page_count() as usize).sum()
    }

    /// Returns the depth of the pages with which the table began. These are never merged.
    fn initial_depth(&self) -> u32 {
        self.arena.initial_pages().ilog2() - self.limits.shard_bits
    }

    /// Reads the clock, and makes the context of one step.
    pub(crate) fn ctx<'a>(&'a self, pinned: &'a Pinned) -> ShrinkCtx<'a, K> {
        let Self { limits, capacity, admission, stripes, events, clock, .. } = *self;
        let hasher = &Seeded { inner: (), seed: 0 };
        ShrinkCtx {
            hasher,
            limits,
            capacity,
            admission,
            stripes,
            events,
            pinned,
            clock,
            now: clock.now(),
        }
    }
}
