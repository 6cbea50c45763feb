//! Finding and renewing a lease by its key and token, for a holder that has no handle.

use core::borrow::Borrow;
use core::hash::BuildHasher;

use crate::clock::Clock;
use crate::counters::measures::Measure;
use crate::error::{Lost, RenewError};
use crate::id::Token;
use crate::key::Key;
use crate::sync::pin::Pinned;
use crate::table::engine::state::Engine;
use crate::table::store::hash::Hash;
use crate::table::store::page::Page;
use crate::table::store::slot_ref::SlotRef;
use crate::table::store::word::{DEADLINE_MAX, RenewStep, Word, token_parts};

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

/// What a renewal does with a deadline that is later than the new one.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum LaterDeadline {
    Keep,
    Replace,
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
        let below_shard = hash.below_shard(self.limits.shard_bits);
        self.shard_of(below_shard).directory.peek(below_shard, hash).prefetch_probe(hash);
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

    /// Renews the lease with a key and a token for `ticks` from now.
    pub(crate) fn renew_by_key(
        &self,
        at: impl Locate<K>,
        token: Token,
        ticks: u64,
        later: LaterDeadline,
    ) -> Result<(), RenewError> {
        let (incarnation, stamp) = token_parts(token.get());
        let pinned = self.pin();
        loop {
            let SlotRef { page, slot, word, .. } = self.find_slot(at, &pinned).ok_or(Lost::Gone)?;
            // The token comes from outside, so this slot may never have issued it. Stamp 1 is the claim's.
            if slot.identity() != at.hash().identity(incarnation)
                || !(2..=word.stamp()).contains(&stamp)
            {
                return Err(Lost::Gone.into());
            }
            let time = page.time(self.clock.now());
            let deadline = time + ticks;
            if deadline > DEADLINE_MAX {
                // The page's base is too old for this deadline.
                self.replace(at.hash(), page, &pinned);
                continue;
            }
            let (next, result) = match word.renew(stamp, time, deadline) {
                RenewStep::Unchanged if later == LaterDeadline::Keep || deadline == word.tick() => {
                    return Ok(());
                }
                RenewStep::Renew(_) | RenewStep::Unchanged => (word.renewed(deadline), Ok(())),
                // The word records the expiry before the caller learns of it.
                RenewStep::Expire(next) => (next, Err(Lost::Expired.into())),
                RenewStep::Expired => return Err(Lost::Expired.into()),
                RenewStep::Closing => {
                    let remaining = self.rate.duration_floor(word.tick() - time);
                    return Err(RenewError::Closing { remaining });
                }
                RenewStep::Lost => return Err(Self::lost_reason(slot, word, stamp).into()),
                RenewStep::Frozen => continue,
            };
            page.raise_top(deadline);
            if slot.transition(word, next).is_ok() {
                return result.inspect(|()| {
                    self.stripes.measure(Measure::RenewalRemaining, || word.tick() - time);
                    self.schedule_expiration(page, deadline);
                });
            }
        }
    }
}
