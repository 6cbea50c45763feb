//! Acquiring by key, and by a resource that was looked up.
//!
//! A call goes down the list until one way has an answer:
//!
//! 1. [`acquire`](Engine::acquire), [`acquire_at`](Engine::acquire_at): find the slot in a peek, which is
//!    [linked](super::linked) if it must compare keys that are not 64-bit integers. Grant a vacant slot, and reject a
//!    request for a valid lease. A new integer is [inserted](Engine::grant_new) with its lease.
//! 2. [`acquire_in`](Engine::acquire_in): search a protected page, and grant a vacant slot. A new key is inserted where
//!    that search ended.
//! 3. [`acquire_found`](Engine::acquire_found): the slot is there, but not simply vacant: [`grant`](Engine::grant)
//!    decides.
//! 4. [`acquire_slow`](Engine::acquire_slow): the page is full, or the slot has moved: replace pages, insert the key,
//!    and repeat.

use core::borrow::Borrow;
use core::hash::BuildHasher;
use core::time::Duration;

use crate::clock::Clock;
use crate::counters::stripes::Peek;
use crate::error::{ResourceError, TryAcquireError};
use crate::id::HolderId;
use crate::key::Key;
use crate::key::into_key::IntoKey;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::pin::Pinned;
use crate::table::engine::insert::{NewKey, NoSlot, SearchStart};
use crate::table::engine::linked::{LinkedPeek, PinnedPeek};
use crate::table::engine::shard::Ctx;
use crate::table::engine::state::Engine;
use crate::table::store::cloning::cloning;
use crate::table::store::handle::Handle;
use crate::table::store::hash::Hash;
use crate::table::store::page::Page;
use crate::table::store::slot::{Slot, cold_path};
use crate::table::store::slot_ref::{AtomicSlotPtr, CachedSlot, SlotPtr, SlotRef};
use crate::table::store::steps::count_step;
use crate::table::store::word::{State, Word};
use crate::table::waiting::waiters::Request;

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Grants a resource by key.
    ///
    /// `lease` makes the result from the handle. On the fast path both are made in registers, where a result that is
    /// returned through memory would cost as much as the exchange.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn acquire<Q, L>(
        &self,
        key: &Q,
        holder: HolderId,
        term: Duration,
        lease: impl FnOnce(Handle) -> L,
    ) -> Result<L, TryAcquireError>
    where
        K: Borrow<Q>,
        Q: std::hash::Hash + Eq + ?Sized,
        for<'k> &'k Q: IntoKey<K>,
    {
        let hash = Hash::of(&self.hasher, key);
        if !Slot::<K>::has_integer_key() {
            return self.acquire_linked(hash, key, holder, self.term_ticks(term)?, lease);
        }
        let page = self.guess_page(hash);
        let ticks = self.term_ticks(term)?;
        // Read here, the clock overlaps with the cache miss on the page.
        let request = Request { holder, ticks, now: self.clock.now() };
        if let Some(peek) = self.begin_peek(page) {
            // SAFETY: the key is an integer.
            let Some((index, slot, word)) = (unsafe { page.search_integer(hash, key) }) else {
                cold_path();
                return self
                    .acquire_new(page, hash, key, (holder, ticks), request.now, peek)
                    .map(lease);
            };
            let found = SlotRef { page, slot, index, word };
            if let Some(handle) = self.try_grant(found, hash, request, self.stripes.tally_of(&peek))
            {
                return Ok(lease(handle));
            }
            if let Some(refusal) = self.refuse_peeked(found, request) {
                return Err(self.refused(refusal, &peek));
            }
        }
        cold_path();
        self.acquire_pinned(hash, key, holder, ticks, Some(request.now)).map(lease)
    }

    /// Does the work of [`acquire`](Self::acquire) for all keys but 64-bit integers.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn acquire_linked<Q, L>(
        &self,
        hash: Hash,
        key: &Q,
        holder: HolderId,
        ticks: u64,
        lease: impl FnOnce(Handle) -> L,
    ) -> Result<L, TryAcquireError>
    where
        K: Borrow<Q>,
        Q: std::hash::Hash + Eq + ?Sized,
        for<'k> &'k Q: IntoKey<K>,
    {
        let Some(linked) = self.begin_linked_peek(hash) else {
            cold_path();
            return self.acquire_pinned(hash, key, holder, ticks, None).map(lease);
        };
        // Step 1 of an insertion, so that a new key needs no second search.
        let seen = linked.page().insertion();
        let found = match linked.find_first(hash, key) {
            Ok(found) => found,
            Err(first) => {
                cold_path();
                let start = SearchStart { seen, first };
                return self
                    .acquire_linked_new(linked, start, hash, key, (holder, ticks))
                    .map(lease);
            }
        };
        // The term counts from after the key's `Eq`.
        let request = Request { holder, ticks, now: self.clock.now() };
        if let Some(handle) =
            self.try_grant(found, hash, request, self.stripes.tally_of(linked.peek()))
        {
            return Ok(lease(handle));
        }
        if let Some(refusal) = self.refuse_peeked(found, request) {
            return Err(self.refused(refusal, linked.peek()));
        }
        cold_path();
        let at = (found.index, found.word);
        self.acquire_linked_found(linked, at, hash, key, (holder, ticks), request.now).map(lease)
    }

    /// Continues a linked peek that has not found the key, from where its search has stopped.
    #[inline(never)]
    fn acquire_linked_new<Q>(
        &self,
        linked: LinkedPeek<'_, K>,
        start: SearchStart,
        hash: Hash,
        key: &Q,
        (holder, ticks): (HolderId, u64),
    ) -> Result<Handle, TryAcquireError>
    where
        K: Borrow<Q>,
        Q: std::hash::Hash + Eq + ?Sized,
        for<'k> &'k Q: IntoKey<K>,
    {
        let PinnedPeek { linked, pinned } = &self.add_pin(linked);
        self.acquire_in((linked.page(), start), hash, key, (holder, ticks), None, pinned)
    }

    /// Continues a linked peek from the slot that it has found, for example with a takeover.
    #[inline(never)]
    fn acquire_linked_found<Q>(
        &self,
        linked: LinkedPeek<'_, K>,
        (index, word): (usize, Word),
        hash: Hash,
        key: &Q,
        (holder, ticks): (HolderId, u64),
        now: u64,
    ) -> Result<Handle, TryAcquireError>
    where
        K: Borrow<Q>,
        Q: std::hash::Hash + Eq + ?Sized,
        for<'k> &'k Q: IntoKey<K>,
    {
        let PinnedPeek { linked, pinned } = &self.add_pin(linked);
        let found = SlotRef::new(linked.page(), index, word);
        match self.grant(&found, hash, Request { holder, ticks, now }, pinned) {
            Some(done) => done,
            None => self.acquire_slow(hash, key, holder, ticks, pinned),
        }
    }

    /// Continues a peek that has missed an integer. The parameters are not a [`Request`], as for
    /// [`acquire_pinned`](Self::acquire_pinned).
    #[inline(never)]
    fn acquire_new<Q>(
        &self,
        page: &Page<K>,
        hash: Hash,
        key: &Q,
        (holder, ticks): (HolderId, u64),
        now: u64,
        peek: Peek<'_>,
    ) -> Result<Handle, TryAcquireError>
    where
        K: Borrow<Q>,
        Q: std::hash::Hash + Eq + ?Sized,
        for<'k> &'k Q: IntoKey<K>,
    {
        if let Some(handle) = self.grant_new(page, hash, key, Request { holder, ticks, now }, &peek)
        {
            return Ok(handle);
        }
        drop(peek);
        self.acquire_pinned(hash, key, holder, ticks, Some(now))
    }

    /// Starts again under a pin. The parameters are not a [`Request`], so that they stay in registers on the fast path,
    /// which does not call this.
    #[inline(never)]
    fn acquire_pinned<Q>(
        &self,
        hash: Hash,
        key: &Q,
        holder: HolderId,
        ticks: u64,
        now: Option<u64>,
    ) -> Result<Handle, TryAcquireError>
    where
        K: Borrow<Q>,
        Q: std::hash::Hash + Eq + ?Sized,
        for<'k> &'k Q: IntoKey<K>,
    {
        let pinned = self.pin();
        self.acquire_in(self.start_search(hash, &pinned), hash, key, (holder, ticks), now, &pinned)
    }

    /// Grants a resource by key, starting in its page, which the caller protects.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn acquire_in<Q>(
        &self,
        start: (&Page<K>, SearchStart),
        hash: Hash,
        key: &Q,
        (holder, ticks): (HolderId, u64),
        now: Option<u64>,
        pinned: &Pinned,
    ) -> Result<Handle, TryAcquireError>
    where
        K: Borrow<Q>,
        Q: std::hash::Hash + Eq + ?Sized,
        for<'k> &'k Q: IntoKey<K>,
    {
        let Some((found, now)) = self.find_or_insert_once(start, hash, key, now, pinned) else {
            return self.acquire_slow(hash, key, holder, ticks, pinned);
        };
        let request = Request { holder, ticks, now };
        match self.try_grant(found, hash, request, self.stripes.tally()) {
            Some(handle) => Ok(handle),
            None => self.acquire_found(&{ found }, hash, key, request, pinned),
        }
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
    /// Also returns the time from which the term counts, which is after the key was compared and cloned. That takes no
    /// time for integers, so their callers have read the clock already.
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
        if self.has_churned(seen) {
            shard.make_room(page, &self.ctx(self.clock.now(), pinned));
            return None;
        }
        let free = miss.free.filter(|_| !seen.is_frozen() && !miss.is_worn)?;
        let reserved = self.capacity.reserve()?;
        let new = NewKey { page, free, hash, key: cloning(|| key.into_key()), reserved };
        let now = now();
        Some((shard.try_insert(seen, new, key, &self.ctx(now, pinned))?, now))
    }

    /// Goes on from a slot that is not simply vacant.
    #[inline(never)]
    fn acquire_found<Q>(
        &self,
        found: &SlotRef<'_, K>,
        hash: Hash,
        key: &Q,
        request: Request,
        pinned: &Pinned,
    ) -> Result<Handle, TryAcquireError>
    where
        K: Borrow<Q>,
        Q: std::hash::Hash + Eq + ?Sized,
        for<'k> &'k Q: IntoKey<K>,
    {
        match self.grant(found, hash, request, pinned) {
            Some(done) => done,
            None => self.acquire_slow(hash, key, request.holder, request.ticks, pinned),
        }
    }

    /// Makes a slot, replaces pages and goes on to other slots until there is an answer.
    #[cold]
    #[inline(never)]
    fn acquire_slow<Q>(
        &self,
        hash: Hash,
        key: &Q,
        holder: HolderId,
        ticks: u64,
        pinned: &Pinned,
    ) -> Result<Handle, TryAcquireError>
    where
        K: Borrow<Q>,
        Q: std::hash::Hash + Eq + ?Sized,
        for<'k> &'k Q: IntoKey<K>,
    {
        loop {
            let found = self.find_or_insert(hash, key, &self.ctx(self.clock.now(), pinned))?;
            // The term counts from the grant, not from before a page was replaced or a key was cloned.
            let request = Request { holder, ticks, now: self.clock.now() };
            if let Some(done) = self.grant(&found, hash, request, pinned) {
                return done;
            }
        }
    }
}

// ---- a resource that was looked up -----------------------------------------------------------------

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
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

    /// Grants a resource that was looked up before.
    ///
    /// # Safety
    ///
    /// `cached` is of this table.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) unsafe fn acquire_at(
        &self,
        key: &K,
        cached: &CachedSlot<K>,
        holder: HolderId,
        term: Duration,
    ) -> Result<Handle, TryAcquireError> {
        let ticks = self.term_ticks(term)?;
        let at = cached.at.load();
        // SAFETY: by the contract.
        let (page, slot) = unsafe { at.get() };
        let request = Request { holder, ticks, now: self.clock.now() };
        let Some(peek) = self.begin_peek(page) else {
            cold_path();
            return self.acquire_at_pinned(key, cached, holder, ticks, request.now);
        };
        let word = slot.word();
        let found = SlotRef { page, slot, index: at.index(), word };
        let identity = slot.identity();
        // Relaxed: only compared; see `CachedSlot`.
        if identity == cached.identity.load(Ordering::Relaxed) {
            if let Some(handle) =
                self.try_grant(found, cached.hash, request, self.stripes.tally_of(&peek))
            {
                return Ok(handle);
            }
            if let Some(refusal) = self.refuse_peeked(found, request) {
                return Err(self.refused(refusal, &peek));
            }
        }
        drop(peek);
        self.acquire_at_pinned(key, cached, holder, request.ticks, request.now)
    }

    /// Goes on from a resource that was neither granted nor refused without a pin. It may have moved, so this finds it
    /// by its key, and stores where it is.
    #[inline(never)]
    fn acquire_at_pinned(
        &self,
        key: &K,
        cached: &CachedSlot<K>,
        holder: HolderId,
        ticks: u64,
        now: u64,
    ) -> Result<Handle, TryAcquireError> {
        let pinned = self.pin();
        let found = self.find_or_insert(cached.hash, key, &self.ctx(now, &pinned))?;
        cached.move_to(&found);
        // The term counts from the grant, not from before keys were compared or a page was replaced.
        let request = Request { holder, ticks, now: self.clock.now() };
        self.acquire_found(&found, cached.hash, key, request, &pinned)
    }
}

// ---- slots -----------------------------------------------------------------------------------------

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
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
                Err(NoSlot::Full) if self.evict_idle(hash, ctx) => {}
                Err(NoSlot::Full) => {
                    return Err(ResourceError::Full { max_capacity: self.max_capacity });
                }
            }
        }
    }

    /// Evicts the idle resources of one page, however lately they were used. Begins with the page of this hash.
    /// Returns whether there may be room now: then the caller tries again.
    #[cold]
    fn evict_idle(&self, hash: Hash, ctx: &Ctx<'_, K, S>) -> bool {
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
                _ => return false,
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
