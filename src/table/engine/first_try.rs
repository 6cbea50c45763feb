//! The first attempt of a request made through `Leases`.
//!
//! It shares [`Engine::decide`] with [`Engine::acquire`], but has no loop, and does not count a rejection: a request that is
//! not granted here continues on the general path, which may queue it.

use core::hash::BuildHasher;

use crate::clock::Clock;
use crate::id::HolderId;
use crate::key::Key;
use crate::table::engine::grant::Decision;
use crate::table::engine::state::Engine;
use crate::table::store::handle::Handle;
use crate::table::store::hash::Hash;
use crate::table::store::slot::Slot;
use crate::table::store::slot_ref::SlotRef;
use crate::table::waiting::queues::Request;

/// The result of a first attempt.
#[derive(Clone, Copy)]
pub(crate) enum FirstTry {
    /// The lease was passed to the caller.
    Granted,
    /// The resource appears to be held. This is a hint, and was not counted, as the caller may wait.
    Rejected,
    /// Like `Rejected`, for a key that readers hold.
    BehindReaders,
    /// Like `Rejected`, for a key with several permits.
    BehindPermits,
    /// The request needs the general path, for example because the sweeper is not running yet or the page is full.
    Skipped,
}

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn first_try(
        &self,
        key: &K,
        holder: HolderId,
        ticks: u64,
        keep: impl FnOnce(Handle) -> FirstTry,
    ) -> FirstTry {
        if !self.time.is_granting(ticks) {
            return FirstTry::Skipped;
        }
        let hash = Hash::of(&self.hasher, key);
        let mut read_at = None;
        if Slot::<K>::has_integer_key() {
            let page = self.guess_page(hash);
            // Read here, the clock overlaps with the cache miss on the page.
            let request = Request { holder, ticks, now: *read_at.insert(self.clock.now()) };
            if let Some(peek) = self.begin_peek(page) {
                // SAFETY: the key is an integer.
                let granted = match unsafe { SlotRef::of_integer(page, hash, key) } {
                    Some(found) => {
                        match self.decide(found, hash, request, self.stripes.tally_of(&peek)) {
                            Decision::Granted(lease) => Some(lease),
                            _ if is_busy(found, request.now) => return FirstTry::Rejected,
                            _ => None,
                        }
                    }
                    None => self.grant_new::<K>(page, hash, key, request, &peek),
                };
                drop(peek);
                if let Some(lease) = granted {
                    return keep(lease);
                }
            }
        }
        self.first_try_pinned(hash, key, (holder, ticks), read_at, keep)
    }

    /// Continues under a pin, if a peek has not decided, or the key is not a 64-bit integer.
    #[inline(never)]
    fn first_try_pinned(
        &self,
        hash: Hash,
        key: &K,
        (holder, ticks): (HolderId, u64),
        now: Option<u64>,
        keep: impl FnOnce(Handle) -> FirstTry,
    ) -> FirstTry {
        let pinned = self.pin();
        let start = self.start_search(hash, &pinned);
        let Some((found, now)) = self.find_or_insert_once(start, hash, key, now, &pinned) else {
            return FirstTry::Skipped;
        };
        match self.decide(found, hash, Request { holder, ticks, now }, self.stripes.tally()) {
            Decision::Granted(lease) => keep(lease),
            _ if is_busy(found, now) => FirstTry::Rejected,
            _ => FirstTry::Skipped,
        }
    }

    /// Returns `true` only if a lease is still as its handle last saw it, so that its key was not granted again.
    #[inline]
    pub(crate) fn is_unchanged(&self, handle: &Handle) -> bool {
        // SAFETY: handles are used with the table that made them, which `self` keeps.
        let (page, slot) = unsafe { handle.at::<K>().get() };
        let Some(_peek) = self.begin_peek(page) else { return false };
        let word = slot.word();
        // As in `find_in_place`: the second load shows that the word is no draft's.
        word.unwaited() == handle.word()
            && handle.is_in(slot)
            && page.is_open()
            && slot.is_still(word)
    }
}

#[inline(always)]
fn is_busy<K>(SlotRef { page, word, .. }: SlotRef<'_, K>, now: u64) -> bool {
    word.is_waited() || word.is_held_at(page.time(now))
}
