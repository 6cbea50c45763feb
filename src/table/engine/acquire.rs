//! Acquiring by key, and by a resource that was looked up.
//!
//! Three inlined entries find the slot in a peek, and let [`decide`](Engine::decide) grant it, reject the request or take
//! the lease over. What that leaves undecided takes the entry's exit, which pins a page.
//!
//! | The request has | Entry | Exit |
//! |---|---|---|
//! | a 64-bit integer | [`acquire`](Engine::acquire) | [`acquire_pinned`](Engine::acquire_pinned) |
//! | any other key | [`acquire_linked`](Engine::acquire_linked) | [`acquire_linked_pinned`](Engine::acquire_linked_pinned) |
//! | a `Resource` | [`acquire_at`](Engine::acquire_at) | [`acquire_at_pinned`](Engine::acquire_at_pinned) |
//!
//! All exits lead to one loop, [`acquire_in`](Engine::acquire_in), which handles every case. A new key is usually
//! granted before that: an integer in the peek, by [`insert_integer`](Engine::insert_integer), and any other key by
//! [`search_and_acquire`](Engine::search_and_acquire).
//!
//! The exits take no [`Request`], so that its fields stay in registers on the fast path.

use core::borrow::Borrow;
use core::hash::BuildHasher;
use core::hint::cold_path;
use core::time::Duration;

use crate::clock::Clock;
use crate::counters::stripes::{Peek, Tally};
use crate::error::TryAcquireError;
use crate::id::HolderId;
use crate::key::into_key::IntoKey;
use crate::key::{Key, is_standard_lookup};
use crate::sync::atomic::Ordering;
use crate::sync::pin::Pinned;
use crate::table::engine::grant::Decision;
use crate::table::engine::insert::SearchStart;
use crate::table::engine::linked::{LinkedPeek, PinnedPeek};
use crate::table::engine::state::Engine;
use crate::table::store::handle::Handle;
use crate::table::store::hash::Hash;
use crate::table::store::page::Page;
use crate::table::store::slot::Slot;
use crate::table::store::slot_ref::{CachedSlot, SlotRef};
use crate::table::store::word::Word;
use crate::table::waiting::queues::Request;

/// Where a request continues in a protected page.
#[derive(Clone, Copy)]
enum Resume {
    /// The key is in the slot with this index, which had this word.
    AtSlot(usize, Word),
    /// The key was not found yet.
    Searching(SearchStart),
}

// ---- the entries -----------------------------------------------------------------------------------

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Grants a resource by key.
    ///
    /// `lease` makes the result from the handle. On the fast path both are made in registers, where a result that is
    /// returned through memory would cost as much as the CAS.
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
        let now = self.clock.now();
        if let Some(peek) = self.begin_peek(page) {
            // SAFETY: the key is an integer.
            let Some(found) = (unsafe { SlotRef::of_integer(page, hash, key) }) else {
                cold_path();
                return self.insert_integer(page, hash, key, (holder, ticks), now, peek).map(lease);
            };
            let request = Request { holder, ticks, now };
            match self.decide(found, hash, request, self.stripes.tally_of(&peek)) {
                Decision::Granted(handle) => return Ok(lease(handle)),
                Decision::Rejected(by) => return Err(self.reject(by, &peek)),
                Decision::Undecided => {}
            }
        }
        cold_path();
        self.acquire_pinned(hash, key, holder, ticks, Some(now)).map(lease)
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
        // Reading the clock before the fence is faster. But a term counts from after a user's `Eq`, which may be slow.
        let early = is_standard_lookup::<K, Q>().then(|| self.clock.now());
        let Some(linked) = self.begin_linked_peek(hash) else {
            cold_path();
            return self.acquire_pinned(hash, key, holder, ticks, early).map(lease);
        };
        // Step 1 of an insertion, so that a new key needs no second search. It must precede the search (invariant P5).
        let seen = linked.page().insertion();
        let (resume, now) = match linked.find_first(hash, key) {
            Ok(found) => {
                let now = early.unwrap_or_else(|| self.clock.now());
                let request = Request { holder, ticks, now };
                match self.decide(found, hash, request, self.stripes.tally_of(linked.peek())) {
                    Decision::Granted(handle) => return Ok(lease(handle)),
                    Decision::Rejected(by) => return Err(self.reject(by, linked.peek())),
                    Decision::Undecided => (Resume::AtSlot(found.index, found.word), Some(now)),
                }
            }
            Err(first) => (Resume::Searching(SearchStart { seen, first }), early),
        };
        cold_path();
        self.acquire_linked_pinned(linked, resume, hash, key, (holder, ticks), now).map(lease)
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
        let now = self.clock.now();
        if let Some(peek) = self.begin_peek(page) {
            let found = SlotRef { page, slot, index: at.index(), word: slot.word() };
            // Relaxed: only compared; see `CachedSlot`.
            if slot.identity() == cached.identity.load(Ordering::Relaxed) {
                let request = Request { holder, ticks, now };
                match self.decide(found, cached.hash, request, self.stripes.tally_of(&peek)) {
                    Decision::Granted(handle) => return Ok(handle),
                    Decision::Rejected(by) => return Err(self.reject(by, &peek)),
                    Decision::Undecided => {}
                }
            }
        }
        cold_path();
        self.acquire_at_pinned(key, cached, holder, ticks, now)
    }
}

// ---- the exits, and the loop under a pin -----------------------------------------------------------

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Continues a peek that has missed an integer: inserts it together with its lease, or else starts again under a pin.
    #[inline(never)]
    fn insert_integer<Q>(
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

    /// Starts a request again under a pin.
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
        let start = self.start_search(hash, &pinned);
        self.search_and_acquire(
            start,
            hash,
            key,
            (holder, ticks),
            now,
            (&pinned, self.stripes.tally()),
        )
    }

    /// Adds a pin to a linked peek, and continues where that has stopped.
    #[inline(never)]
    fn acquire_linked_pinned<Q>(
        &self,
        linked: LinkedPeek<'_, K>,
        resume: Resume,
        hash: Hash,
        key: &Q,
        (holder, ticks): (HolderId, u64),
        now: Option<u64>,
    ) -> Result<Handle, TryAcquireError>
    where
        K: Borrow<Q>,
        Q: std::hash::Hash + Eq + ?Sized,
        for<'k> &'k Q: IntoKey<K>,
    {
        let PinnedPeek { linked, pinned } = &self.add_pin(linked);
        let page = linked.page();
        match resume {
            Resume::Searching(start) => {
                let tally = self.stripes.tally_of(linked.peek());
                self.search_and_acquire(
                    (page, start),
                    hash,
                    key,
                    (holder, ticks),
                    now,
                    (pinned, tally),
                )
            }
            Resume::AtSlot(index, word) => {
                let first = now.map(|now| (SlotRef::new(page, index, word), now));
                self.acquire_in(first, hash, key, (holder, ticks), pinned)
            }
        }
    }

    /// Finds a resource by its key under a pin, as it may have moved. Stores where it is, and continues there.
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
        self.acquire_in(Some((found, self.clock.now())), cached.hash, key, (holder, ticks), &pinned)
    }

    /// Finds or inserts a key in its protected page, and grants it. Inlined, as every new key that is no integer comes
    /// this way.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn search_and_acquire<Q>(
        &self,
        start: (&Page<K>, SearchStart),
        hash: Hash,
        key: &Q,
        (holder, ticks): (HolderId, u64),
        now: Option<u64>,
        (pinned, tally): (&Pinned, Tally<'_>),
    ) -> Result<Handle, TryAcquireError>
    where
        K: Borrow<Q>,
        Q: std::hash::Hash + Eq + ?Sized,
        for<'k> &'k Q: IntoKey<K>,
    {
        let Some((found, now)) = self.find_or_insert_once(start, hash, key, now, pinned) else {
            return self.acquire_in(None, hash, key, (holder, ticks), pinned);
        };
        match self.decide(found, hash, Request { holder, ticks, now }, tally) {
            Decision::Granted(handle) => Ok(handle),
            _ => self.acquire_in(Some((found, now)), hash, key, (holder, ticks), pinned),
        }
    }

    /// Repeats attempts until one grants the resource or rejects the request. Inserts the key and replaces pages as needed.
    ///
    /// `first` is the slot that the caller has found, with the time from which the term counts there.
    #[inline(never)]
    fn acquire_in<'g, Q>(
        &'g self,
        mut first: Option<(SlotRef<'g, K>, u64)>,
        hash: Hash,
        key: &Q,
        (holder, ticks): (HolderId, u64),
        pinned: &'g Pinned,
    ) -> Result<Handle, TryAcquireError>
    where
        K: Borrow<Q>,
        Q: std::hash::Hash + Eq + ?Sized,
        for<'k> &'k Q: IntoKey<K>,
    {
        loop {
            let (found, now) = match first.take() {
                Some(first) => first,
                None => {
                    cold_path();
                    let ctx = self.ctx(self.clock.now(), pinned);
                    let found = self.find_or_insert(hash, key, &ctx)?;
                    // The term counts from the grant, not from before a page was replaced or a key was cloned.
                    (found, self.clock.now())
                }
            };
            let attempt = self.attempt(&found, hash, Request { holder, ticks, now }, pinned);
            if let Some(result) = self.result_of_attempt(attempt, &found, hash, now) {
                return result;
            }
        }
    }
}
