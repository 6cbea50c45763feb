//! Finding the slot of a key, and making one if it has none.
//!
//! A page has one word, `insert`, with a version and the slot that is *announced*. An insertion goes like this:
//!
//! 1. Load `insert`. If a slot is announced, do step 5 for it and load again. If the page is frozen, replace it.
//! 2. Search for the key. If it is there, that is the result.
//! 3. Claim the first free slot in the order of the search, and write identity and key.
//! 4. Announce the slot: exchange `insert` from the value of step 1. If that fails, another key was inserted meanwhile,
//!    perhaps the same one, or the page was frozen: go back to step 1, and keep the claim.
//! 5. Publish the slot, and clear the announcement.
//!
//! The insertion takes effect at step 4. Any thread may do step 5, so no thread waits for another. "Insertion in five
//! steps" in `docs/internals/protocol.md` shows why two threads that insert one key end in one slot.

use core::borrow::Borrow;
use core::hash::BuildHasher;

use crate::key::into_key::IntoKey;
use crate::table::engine::shard::{Ctx, Shard};
use crate::table::store::capacity::Reservation;
use crate::table::store::cloning::cloning;
use crate::table::store::hash::Hash;
use crate::table::store::insertion::InsertionWord;
use crate::table::store::page::Page;
use crate::table::store::slot_ref::SlotRef;
use crate::table::store::word::{DEADLINE_MAX, TICK_SLACK, Word, past};

/// Why a key cannot get a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoSlot {
    /// The table has `max_capacity` resources.
    Full,
    /// Too many keys have the same hash, or nearly the same: splitting their page does not part them.
    Crowded,
    /// The incarnations of the shard are used up.
    Exhausted,
}

/// An insertion that has taken step 1, and perhaps a part of step 2.
#[derive(Clone, Copy)]
pub(super) struct SearchStart {
    pub(super) seen: InsertionWord,
    /// The slot at which the search continues.
    pub(super) first: usize,
}

/// How an attempt to insert into a page ended.
enum Insertion<'g, K> {
    /// The slot of the key, found or made.
    Found(SlotRef<'g, K>),
    /// The page is being replaced.
    Frozen,
    PageFull,
    /// The page's base is too old for a word of the present tick.
    OutOfRange,
    /// A search for the key passes too many dead slots.
    Worn,
    No(NoSlot),
}

impl<K> Shard<K>
where
    K: std::hash::Hash + Eq + Clone + 'static,
{
    /// Returns the slot of a key, in a page that is not being replaced, if there is one. Finishes replacements on the
    /// way.
    pub(crate) fn find<'g, Q, S>(
        &self,
        hash: Hash,
        key: &Q,
        ctx: &Ctx<'g, K, S>,
    ) -> Option<SlotRef<'g, K>>
    where
        K: Borrow<Q>,
        Q: Eq + ?Sized,
        S: BuildHasher,
    {
        self.find_by(hash, ctx, |page| page.search(hash, key, ctx.pinned))
    }

    /// Returns the slot with this identity, in a page that is not being replaced, if it still exists. Finishes
    /// replacements on the way.
    #[cold]
    pub(crate) fn find_identity<'g, S>(
        &self,
        hash: Hash,
        identity: u64,
        ctx: &Ctx<'g, K, S>,
    ) -> Option<SlotRef<'g, K>>
    where
        S: BuildHasher,
    {
        self.find_by(hash, ctx, |page| page.search_identity(hash, identity))
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn find_by<'g, S>(
        &self,
        hash: Hash,
        ctx: &Ctx<'g, K, S>,
        search: impl Fn(&'g Page<K>) -> Option<(usize, Word)>,
    ) -> Option<SlotRef<'g, K>>
    where
        S: BuildHasher,
    {
        loop {
            let page = self.page(hash, ctx.limits, ctx.pinned);
            match search(page) {
                Some((index, word)) if !word.is_frozen() => {
                    return Some(SlotRef::new(page, index, word));
                }
                // A miss counts only in a page that was not frozen: the key may have been inserted into a successor.
                None if !page.insertion().is_frozen() => return None,
                _ => self.replace_page(page, ctx),
            }
        }
    }

    /// Returns the slot of a key, for a caller that only reads it. The word may be frozen.
    ///
    /// Unlike [`find`](Self::find), this replaces no page, and so clones no key: a key's `Clone` may call it.
    pub(crate) fn find_read_only<'g, Q, S>(
        &self,
        hash: Hash,
        key: &Q,
        ctx: &Ctx<'g, K, S>,
    ) -> Option<SlotRef<'g, K>>
    where
        K: Borrow<Q>,
        Q: Eq + ?Sized,
    {
        loop {
            let page = self.page(hash, ctx.limits, ctx.pinned);
            let found = page.search(hash, key, ctx.pinned);
            let is_frozen = match found {
                Some((_, word)) => word.is_frozen(),
                None => page.insertion().is_frozen(),
            };
            // Frozen contents are current until the page has successors. So that is checked after the search.
            if !is_frozen || page.successors(ctx.pinned).is_none() {
                return found.map(|(index, word)| SlotRef::new(page, index, word));
            }
            // Another thread has published the successors: the directory must lead to them.
            self.directory.advance(page.hash_range(), &self.due_pages, ctx.pinned);
        }
    }

    /// Returns the slot of a key, and makes one if it has none. Replaces pages until there is room.
    #[cold]
    pub(crate) fn find_or_insert<'g, Q, S>(
        &self,
        hash: Hash,
        key: &Q,
        ctx: &Ctx<'g, K, S>,
    ) -> Result<SlotRef<'g, K>, NoSlot>
    where
        K: Borrow<Q>,
        Q: Eq + ?Sized,
        for<'k> &'k Q: IntoKey<K>,
        S: BuildHasher,
    {
        loop {
            let page = self.page(hash, ctx.limits, ctx.pinned);
            match self.insert_into(page, hash, key, None, ctx) {
                Insertion::Found(found) => return Ok(found),
                Insertion::No(why) => return Err(why),
                Insertion::OutOfRange | Insertion::Worn => self.replace_page(page, ctx),
                Insertion::Frozen => self.make_room(page, ctx),
                Insertion::PageFull if self.can_replace(page, ctx) => self.make_room(page, ctx),
                Insertion::PageFull => return Err(NoSlot::Crowded),
            }
        }
    }

    /// Replaces a page that still has free slots. A full table does not, as it may reject the key, and must not grow for it.
    #[cold]
    #[inline(never)]
    pub(super) fn make_room_early<S: BuildHasher>(&self, page: &Page<K>, ctx: &Ctx<'_, K, S>) {
        if !ctx.capacity.is_full() {
            self.make_room(page, ctx);
        }
    }

    /// Takes steps 3 to 5 for a caller that has taken steps 1 and 2 and cloned the key, without running the key's code.
    /// Returns `None` if anything interferes: the caller continues with [`find_or_insert`](Self::find_or_insert).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn try_insert<'g, Q, S>(
        &self,
        seen: InsertionWord,
        new: NewKey<'g, K>,
        key: &Q,
        ctx: &Ctx<'g, K, S>,
    ) -> Option<SlotRef<'g, K>>
    where
        K: Borrow<Q>,
        Q: Eq + ?Sized,
        for<'k> &'k Q: IntoKey<K>,
        S: BuildHasher,
    {
        let NewKey { page, hash, .. } = new;
        let time = claim_time(page, ctx.now)?;
        let identity = hash.identity(self.incarnation()?);
        let claimed = new.claim(identity, time, self.queues.has_orphans())?;
        if page.announce(seen, claimed.index) {
            return Some(self.finish_insertion(claimed, hash, time, ctx));
        }
        self.retry_claim(claimed, hash, key, &{ *ctx });
        None
    }

    /// Repeats an insertion whose announcement has failed, with the same slot. Giving that back would use up a stamp,
    /// and its next key would skip probation.
    #[inline(always)]
    pub(super) fn retry_claim<'g, Q, S>(
        &self,
        claimed: ClaimedSlot<'g, K>,
        hash: Hash,
        key: &Q,
        ctx: &Ctx<'g, K, S>,
    ) where
        K: Borrow<Q>,
        Q: Eq + ?Sized,
        for<'k> &'k Q: IntoKey<K>,
        S: BuildHasher,
    {
        self.insert_into(claimed.page, hash, key, Some(claimed), ctx);
    }

    /// Hands an announced slot to the table, and schedules a sweep that evicts the key if it is idle after two
    /// retentions. `time` is the page's time.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn finish_insertion<'g, S>(
        &self,
        claimed: ClaimedSlot<'g, K>,
        hash: Hash,
        time: u64,
        ctx: &Ctx<'g, K, S>,
    ) -> SlotRef<'g, K> {
        let (page, index) = (claimed.page, claimed.announced());
        let tick = past(time + 2 * ctx.limits.retention);
        if page.due.is_after(tick) {
            self.due_pages.add(page, tick);
        }
        ctx.admission.record_insertion(hash, ctx.now);
        SlotRef::new(page, index, page.slot(index).word())
    }

    /// Finds a key in a page, or inserts it, by the steps in the module documentation. `claim` is the slot of an
    /// earlier attempt whose announcement failed.
    #[inline(never)]
    fn insert_into<'g, Q, S>(
        &self,
        page: &'g Page<K>,
        hash: Hash,
        key: &Q,
        mut claim: Option<ClaimedSlot<'g, K>>,
        ctx: &Ctx<'g, K, S>,
    ) -> Insertion<'g, K>
    where
        K: Borrow<Q>,
        Q: Eq + ?Sized,
        for<'k> &'k Q: IntoKey<K>,
        S: BuildHasher,
    {
        loop {
            // 1. Load `insert`. This publishes what another thread has announced.
            let seen = page.insertion();
            if seen.is_frozen() {
                return Insertion::Frozen;
            }
            // 2. Search for the key.
            let miss = match page.search_to_insert(hash, hash.home(), key, ctx.pinned) {
                Ok((_, word)) if word.is_frozen() => return Insertion::Frozen,
                Ok((index, word)) => return Insertion::Found(SlotRef::new(page, index, word)),
                Err(miss) => miss,
            };
            let Some(time) = claim_time(page, ctx.now) else { return Insertion::OutOfRange };
            if miss.is_worn {
                return Insertion::Worn;
            }
            // 3. Claim a slot. Each try draws an incarnation after step 1. An earlier slot of this key was announced
            //    before that, so its incarnation is smaller (invariant P9).
            let Some(incarnation) = self.incarnation() else {
                return Insertion::No(NoSlot::Exhausted);
            };
            let identity = hash.identity(incarnation);
            // If the key's last slot was buried, its queue may still need a slot: then this one begins with the waited
            // bit. Read after the search, which has found that slot buried (invariant P14).
            let waited = self.queues.has_orphans();
            let claimed = match claim.take() {
                // A further try keeps the slot and the key.
                Some(claimed) => claimed.renewed(identity, waited),
                None => {
                    let Some(reserved) = ctx.capacity.reserve() else {
                        return Insertion::No(NoSlot::Full);
                    };
                    let Some(free) = miss.free else { return Insertion::PageFull };
                    let key = cloning(|| key.into_key());
                    let new = NewKey { page, free, hash, key, reserved };
                    match new.claim(identity, time, waited) {
                        Some(claimed) => claimed,
                        None => return Insertion::PageFull,
                    }
                }
            };
            // 4. Announce the slot, and 5. publish it.
            if page.announce(seen, claimed.index) {
                return Insertion::Found(self.finish_insertion(claimed, hash, time, ctx));
            }
            claim = Some(claimed);
        }
    }
}

/// Returns the page's time at the clock tick `now`, or `None` if that is too late for a new word.
#[inline]
fn claim_time<K>(page: &Page<K>, now: u64) -> Option<u64> {
    Some(page.time(now)).filter(|&time| time <= DEADLINE_MAX - TICK_SLACK)
}

/// A key that a search missed, and for which the table has room.
pub(crate) struct NewKey<'g, K> {
    pub(crate) page: &'g Page<K>,
    /// The first slot that may be free.
    pub(crate) free: usize,
    pub(crate) hash: Hash,
    pub(crate) key: K,
    pub(crate) reserved: Reservation<'g>,
}

impl<'g, K: 'static> NewKey<'g, K> {
    /// Claims a free slot and writes the key into it. Returns `None` if the page is full.
    #[inline(always)]
    fn claim(self, identity: u64, time: u64, waited: bool) -> Option<ClaimedSlot<'g, K>> {
        let Self { page, free, hash, key, reserved } = self;
        let index = page.claim(hash, free, time, waited)?;
        // SAFETY: this thread has just claimed the slot, and a free slot has no key.
        unsafe { page.slot(index).write_key(identity, key) };
        Some(ClaimedSlot { page, index, reserved })
    }
}

/// A claimed slot with a key that is not announced yet. Dropped, it takes the key out and gives the slot back.
pub(super) struct ClaimedSlot<'g, K> {
    pub(super) page: &'g Page<K>,
    pub(super) index: usize,
    pub(super) reserved: Reservation<'g>,
}

impl<K> ClaimedSlot<'_, K> {
    /// Gives the slot a new identity for another try.
    fn renewed(self, identity: u64, waited: bool) -> Self {
        let slot = self.page.slot(self.index);
        slot.write_identity(identity);
        if waited {
            slot.claim_as_waited();
        }
        self
    }

    /// Gives up the claim without giving back the slot, which belongs to the table now. Returns the index of the slot.
    pub(super) fn announced(self) -> usize {
        let this = core::mem::ManuallyDrop::new(self);
        // SAFETY: `this` is never dropped, and its reservation is not used again.
        unsafe { core::ptr::read(&raw const this.reserved) }.keep();
        this.index
    }
}

impl<K> Drop for ClaimedSlot<'_, K> {
    fn drop(&mut self) {
        let slot = self.page.slot(self.index);
        // SAFETY: the slot is claimed and not announced, so the key belongs to this claim. It is not used again.
        let key = unsafe { slot.take_key() };
        slot.unclaim();
        // Last, as the key's code may panic.
        drop(key);
    }
}
