//! For models: where a table puts its keys, and what its sweeper is about to do. With this, models choose their keys,
//! and check that they have reached the situation that they test.

use core::hash::BuildHasher;
use core::ptr;
use core::time::Duration;

use crate::id::HolderId;
use crate::key::Key;
use crate::table::expiry::schedule::Schedule;
use crate::table::grant::Grant;
use crate::table::lease_table::LeaseTable;
use crate::table::store::hash::{Hash, Seeded};
use crate::table::store::hash_range::HashRange;
use crate::table::store::memory::arena::release::ChunkMap;
use crate::table::store::page::Page;
use crate::table::store::word::{DEADLINE_MAX, TAG_MASK};
use crate::table::waiting::queues::Request;

/// The parts of a key's hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashParts {
    /// The hash. In a table of one shard, its leading bits choose the page.
    pub bits: u64,
    /// The slot at which the search for the key begins.
    pub home: usize,
    /// The part that a slot stores. A search compares its key with all keys that have the same tag.
    pub tag: u64,
}

struct ByRef<'a, S>(&'a S);

impl<S: BuildHasher> BuildHasher for ByRef<'_, S> {
    type Hasher = S::Hasher;

    fn build_hasher(&self) -> S::Hasher {
        self.0.build_hasher()
    }
}

impl HashParts {
    /// Returns the parts of a key's hash in a table with this hasher.
    #[must_use]
    pub fn of<K: core::hash::Hash>(hasher: &impl BuildHasher, key: &K) -> Self {
        let hash = Hash::of(&Seeded::new(ByRef(hasher)), key);
        Self { bits: hash.bits(), home: hash.home(), tag: hash.bits() & TAG_MASK }
    }
}

/// Where a key is, or would be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The address of the page to which the directory leads.
    pub page: usize,
    /// The slot that has the key; `None` if there is none, or if it is dead.
    pub slot: Option<usize>,
}

impl<K: Key, S: BuildHasher, C> LeaseTable<K, S, C> {
    /// Replaces the page of a key, and evicts all that is idle there.
    #[doc(hidden)]
    pub fn evict_beside(&self, key: &K)
    where
        C: crate::clock::Clock,
    {
        let engine = &self.engine;
        let pinned = engine.pin();
        let hash = Hash::of(&engine.hasher, key);
        let page = engine.shard(hash).page(hash, &engine.limits, &pinned);
        engine.shard(hash).replace_evicting_idle(page, &engine.ctx(engine.clock.now(), &pinned));
    }

    /// Replaces the page of a key, and keeps what was used within the retention.
    #[doc(hidden)]
    pub fn replace_beside(&self, key: &K)
    where
        C: crate::clock::Clock,
    {
        let engine = &self.engine;
        let pinned = engine.pin();
        let hash = Hash::of(&engine.hasher, key);
        let page = engine.page(hash, &pinned);
        engine.shard(hash).replace_page(page, &engine.ctx(engine.clock.now(), &pinned));
    }

    /// Tries to merge the page of a key with its buddy. Returns whether it did.
    #[doc(hidden)]
    pub fn merge_beside(&self, key: &K) -> bool
    where
        C: crate::clock::Clock,
    {
        let hash = Hash::of(&self.engine.hasher, key);
        let range = self.engine.page(hash, &self.engine.pin()).hash_range();
        range.depth > 0
            && self.engine.shrinker().merge(HashRange::new(
                range.shard,
                range.prefix,
                range.depth - 1,
            ))
    }

    /// Puts the spare pages in the reserves, as a shrinker does. Returns whether `page` is there now.
    #[doc(hidden)]
    pub fn put_spare_pages_in_reserve(&self, page: usize) -> bool
    where
        C: crate::clock::Clock,
    {
        self.engine.shrinker().put_spare_in_reserve();
        ChunkMap::new(&self.engine.arena.0).is_in_reserve(page)
    }

    /// Purges the pages in the reserves, as a shrinker does.
    #[doc(hidden)]
    pub fn purge_reserves(&self)
    where
        C: crate::clock::Clock,
    {
        self.engine.shrinker().purge();
    }

    /// Uses up the ticks of a key's page, so that the page must restart before its next life.
    #[doc(hidden)]
    pub fn wear_out_beside(&self, key: &K) {
        let hash = Hash::of(&self.engine.hasher, key);
        self.engine.page(hash, &self.engine.pin()).raise_top(DEADLINE_MAX);
    }

    /// Scans for retired and worn pages, and leaves them ready.
    #[doc(hidden)]
    pub fn refill_spare_pages(&self) {
        let engine = &self.engine;
        engine.arena.0.refill(engine.limits.window(0), &engine.stripes, &engine.pin());
    }

    /// Returns whether a page that was [worn out](Self::wear_out_beside) has restarted since.
    ///
    /// # Safety
    ///
    /// `page` is the [address](Place::page) of a page of this table.
    #[doc(hidden)]
    #[must_use]
    pub unsafe fn has_restarted(&self, page: usize) -> bool {
        // SAFETY: by the contract.
        unsafe { self.page_at(page) }.top() < DEADLINE_MAX
    }

    /// Leaves the calling thread's hazard pointer idle on a page, so that its next peek there has no fence.
    ///
    /// # Safety
    ///
    /// `page` is the [address](Place::page) of a page of this table.
    #[doc(hidden)]
    pub unsafe fn peek_at(&self, page: usize) {
        // SAFETY: by the contract.
        let peek = unsafe { self.page_at(page) }.begin_peek(&self.engine.stripes);
        assert!(peek.is_some(), "the thread has a stripe, and is in no peek");
    }

    /// Begins a linked peek at a page whose confirmation fails.
    ///
    /// A failed confirmation guarantees nothing, but loom's fence would order it like a successful one. So this leaves
    /// out the confirming load, and with it that fence.
    #[doc(hidden)]
    pub fn fail_to_link(&self, page: usize) {
        self.engine.stripes.begin_linked_peek(|hazard| {
            hazard.protect(ptr::without_provenance(page));
            None::<()>
        });
    }

    /// Returns whether a pin of the calling thread protects anything.
    #[doc(hidden)]
    #[must_use]
    pub fn is_pinned(&self) -> bool {
        self.engine.stripes.mine().is_some_and(|stripe| stripe.try_take_hazard().is_none())
    }

    /// Moves the calling thread's hazard pointer off its page, as a peek at another page does.
    #[doc(hidden)]
    pub fn forget_last_peek(&self) {
        self.engine.stripes.forget_last_peek();
    }

    /// # Safety
    ///
    /// `page` is the [address](Place::page) of a page of this table.
    unsafe fn page_at(&self, page: usize) -> &Page<K> {
        // SAFETY: pages live as long as their table, and the provenance of all chunks was exposed.
        unsafe { &*ptr::with_exposed_provenance(page) }
    }

    /// Inserts and grants a key without a pin, as a thread does that has found this page long ago.
    ///
    /// # Safety
    ///
    /// `page` is the [address](Place::page) of a page of this table.
    #[doc(hidden)]
    pub unsafe fn grant_new_in(
        &self,
        page: usize,
        key: &K,
        holder: HolderId,
        term: Duration,
    ) -> Option<Grant>
    where
        C: crate::clock::Clock,
    {
        let engine = &self.engine;
        // SAFETY: by the contract.
        let page = unsafe { self.page_at(page) };
        let request =
            Request { holder, ticks: engine.rate.ticks_floor(term), now: engine.clock.now() };
        let peek = page.begin_peek(&engine.stripes)?;
        let handle =
            engine.grant_new::<K>(page, Hash::of(&engine.hasher, key), key, request, &peek)?;
        Some(Grant::new(engine.id, handle.id()))
    }

    /// Returns the place of a key. No other thread replaces pages meanwhile.
    #[doc(hidden)]
    #[must_use]
    pub fn place_of(&self, key: &K) -> Place {
        let hash = Hash::of(&self.engine.hasher, key);
        let pinned = self.engine.pin();
        let page = self.engine.shard(hash).page(hash, &self.engine.limits, &pinned);
        let slot = page.search(hash, key, &pinned).map(|(index, _)| index);
        Place { page: ptr::from_ref(page).addr(), slot }
    }

    /// Returns whether a key has a slot, as a thread finds out that is ending and so has no stripe.
    #[doc(hidden)]
    #[must_use]
    pub fn has_slot_when_ending(&self, key: &K) -> bool {
        let hash = Hash::of(&self.engine.hasher, key);
        let pinned = self.engine.stripes.pin_once();
        self.engine.page(hash, &pinned).search(hash, key, &pinned).is_some()
    }

    /// Returns whether the shortcut leads a key to the page to which the directory leads it. Returns `None` if the
    /// shortcut leads nowhere. No other thread replaces pages meanwhile.
    #[doc(hidden)]
    #[must_use]
    pub fn shortcut_leads(&self, key: &K) -> Option<bool> {
        let hash = Hash::of(&self.engine.hasher, key);
        let pinned = self.engine.pin();
        let page = self.engine.shard(hash).page(hash, &self.engine.limits, &pinned);
        let found = self.engine.shortcut.page(hash)?;
        Some(ptr::eq(page, found.as_ptr()))
    }
}

impl<K, S, C> LeaseTable<K, S, C> {
    /// Returns the number of pages on the stack of due pages, or 100 if the stack is a ring. No other thread changes
    /// the stack meanwhile.
    #[doc(hidden)]
    #[must_use]
    pub fn filed_pages(&self) -> usize {
        self.engine.due_pages.count(100)
    }

    /// Returns the number of slots that the sweeper will visit alone, before it next scans their page.
    #[doc(hidden)]
    #[must_use]
    pub fn lone_visits(&self) -> usize {
        let state = self.engine.sweep_state.lock();
        let schedules = state.as_ref().and_then(|state| state.schedules.as_ref());
        schedules.map_or(0, Schedule::lone_visits)
    }

    /// Returns whether the sweeper's thread has stored until when it sleeps.
    #[doc(hidden)]
    #[must_use]
    pub fn sweeper_sleeps(&self) -> bool {
        self.engine.time.alarm.is_set()
    }
}
