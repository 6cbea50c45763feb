//! Finding the slot of a key or a lease under a pin, and inserting a requested key if it has none.
#![cfg_attr(not(feature = "sessions"), allow(dead_code, reason = "`Sessions` use the rest"))]

use core::borrow::Borrow;
use core::hash::BuildHasher;

use crate::clock::Clock;
use crate::error::ResourceError;
use crate::id::Token;
use crate::key::Key;
use crate::key::into_key::IntoKey;
use crate::sync::atomic::AtomicU64;
use crate::sync::pin::Pinned;
use crate::table::engine::insert::{NewKey, NoSlot, SearchStart};
use crate::table::engine::new_key::BeforeInsertion;
use crate::table::engine::shard::Ctx;
use crate::table::engine::state::Engine;
use crate::table::store::cloning::cloning;
use crate::table::store::hash::Hash;
use crate::table::store::page::Page;
use crate::table::store::slot_ref::{AtomicSlotPtr, CachedSlot, SlotPtr, SlotRef};
use crate::table::store::word::{Word, token_parts};

/// How an operation finds its slot in a page.
pub(crate) trait Locate<K>: Copy {
    fn hash(self) -> Hash;
    fn search(self, page: &Page<K>, pinned: &Pinned) -> Option<(usize, Word)>;
}

/// Finds the slot by comparing keys.
impl<K: Borrow<Q>, Q: Eq + ?Sized> Locate<K> for (Hash, &Q) {
    #[inline(always)]
    fn hash(self) -> Hash {
        self.0
    }

    #[inline(always)]
    fn search(self, page: &Page<K>, pinned: &Pinned) -> Option<(usize, Word)> {
        page.search(self.0, self.1, pinned)
    }
}

/// A lease that was found before. Finding it again runs no code of the key.
#[derive(Clone, Copy)]
pub(crate) struct Known {
    pub(crate) hash: Hash,
    pub(crate) token: Token,
}

impl<K> Locate<K> for Known {
    fn hash(self) -> Hash {
        self.hash
    }

    fn search(self, page: &Page<K>, _: &Pinned) -> Option<(usize, Word)> {
        let (incarnation, stamp) = token_parts(self.token.get());
        let found = page.search_identity(self.hash, self.hash.identity(incarnation));
        found.filter(|(_, word)| word.stamp() == stamp)
    }
}

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Hashes a key.
    #[inline(always)]
    pub(crate) fn locate<'k, Q: core::hash::Hash + ?Sized>(&self, key: &'k Q) -> (Hash, &'k Q) {
        (Hash::of(&self.hasher, key), key)
    }

    /// Hashes a key that is probably new, and prefetches the slots up to an unused one, where its search ends.
    #[inline(always)]
    pub(crate) fn locate_new(&self, key: &K) -> Hash {
        let hash = Hash::of(&self.hasher, key);
        self.guess_page_by_directory(hash).prefetch_search(hash);
        hash
    }

    /// Returns a slot that is not frozen. Unlike `Shard::find`, it reads the clock only to finish a page replacement.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn find_slot<'g>(
        &'g self,
        at: impl Locate<K>,
        pinned: &'g Pinned,
    ) -> Option<SlotRef<'g, K>> {
        loop {
            let page = self.page(at.hash(), pinned);
            match at.search(page, pinned) {
                Some((index, word)) if !word.is_frozen() => {
                    return Some(SlotRef::new(page, index, word));
                }
                // A miss counts only in a page that was not frozen: the key may be in a successor.
                None if !page.insertion().is_frozen() => return None,
                _ => self.replace(at.hash(), page, pinned),
            }
        }
    }

    #[cold]
    pub(super) fn replace(&self, hash: Hash, page: &Page<K>, pinned: &Pinned) {
        self.shard(hash).replace_page(page, &self.ctx(self.clock.now(), pinned));
    }

    /// Pins the page of a hash, and takes step 1 of an insertion there.
    #[inline(always)]
    pub(super) fn start_search<'g>(
        &self,
        hash: Hash,
        pinned: &'g Pinned,
    ) -> (&'g Page<K>, SearchStart) {
        let page = self.page(hash, pinned);
        (page, SearchStart { seen: page.insertion(), first: hash.home() })
    }

    /// Finds a key in its protected page, or inserts it where the search ended. Returns `None` if anything interferes.
    ///
    /// Also returns the time from which the term counts, which is after the key was compared and cloned. For a standard
    /// lookup (`is_standard_lookup`) or a 64-bit integer, the caller may pass an earlier reading as `now`.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn find_or_insert_once<'g, Q>(
        &'g self,
        (page, SearchStart { seen, first }): (&'g Page<K>, SearchStart),
        hash: Hash,
        key: &Q,
        now: Option<u64>,
        pinned: &'g Pinned,
    ) -> Option<(SlotRef<'g, K>, u64)>
    where
        K: Borrow<Q>,
        Q: std::hash::Hash + Eq + ?Sized,
        for<'k> &'k Q: IntoKey<K>,
    {
        let now = || now.unwrap_or_else(|| self.clock.now());
        let shard = self.shard(hash);
        let miss = match page.search_to_insert(hash, first, key, pinned) {
            Ok((index, word)) => return Some((SlotRef::new(page, index, word), now())),
            Err(miss) => miss,
        };
        let is_replaced = match self.before_insertion(seen, shard) {
            BeforeInsertion::Nothing => false,
            BeforeInsertion::Replace => true,
            BeforeInsertion::SplitIfHalfFull => shard.would_split(page, &self.ctx(now(), pinned)),
        };
        if is_replaced {
            shard.make_room_early(page, &self.ctx(self.clock.now(), pinned));
            return None;
        }
        let free = miss.free.filter(|_| !seen.is_frozen() && !miss.is_worn)?;
        let reserved = self.capacity.reserve()?;
        let new = NewKey { page, free, hash, key: cloning(|| key.into_key()), reserved };
        let now = now();
        Some((shard.try_insert(seen, new, key, &self.ctx(now, pinned))?, now))
    }

    /// Returns the slot of a key, and makes one if it has none. If the table is full, evicts idle resources first.
    #[inline]
    pub(crate) fn find_or_insert<'g, Q>(
        &self,
        hash: Hash,
        key: &Q,
        ctx: &Ctx<'g, K, S>,
    ) -> Result<SlotRef<'g, K>, ResourceError>
    where
        K: Borrow<Q>,
        Q: std::hash::Hash + Eq + ?Sized,
        for<'k> &'k Q: IntoKey<K>,
    {
        loop {
            match self.shard(hash).find_or_insert(hash, key, ctx) {
                Ok(found) => return Ok(found),
                Err(NoSlot::Crowded) => return Err(ResourceError::Crowded),
                Err(NoSlot::Exhausted) => return Err(ResourceError::Exhausted),
                Err(NoSlot::Full) if self.evict_idle(ctx.now) => {}
                Err(NoSlot::Full) => {
                    return Err(ResourceError::Full { max_capacity: self.max_capacity });
                }
            }
        }
    }

    /// Looks up a resource, and makes a slot for it if it has none.
    pub(crate) fn look_up(&self, key: &K) -> Result<CachedSlot<K>, ResourceError> {
        let hash = Hash::of(&self.hasher, key);
        let pinned = self.pin();
        let ctx = self.ctx(self.clock.now(), &pinned);
        let found = self.find_or_insert(hash, key, &ctx)?;
        let identity = AtomicU64::new(found.slot.identity());
        let at = AtomicSlotPtr::new(SlotPtr::new(found.page, found.index));
        Ok(CachedSlot { hash, at, identity })
    }
}
