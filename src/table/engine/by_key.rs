//! Finding, renewing and releasing a lease by its key and token, for a holder that has no handle.
//!
//! [`peek_by_key`](Engine::peek_by_key) finds the lease for both calls. A peek only renews or releases a valid lease.
//! Every other case, and so every error, starts again under a pin.

use core::borrow::Borrow;
use core::hash::BuildHasher;
use core::hint::cold_path;

use crate::clock::Clock;
use crate::counters::stripes::Peek;
use crate::error::{Lost, RenewError};
use crate::id::Token;
use crate::key::{Key, is_standard_lookup};
use crate::table::engine::find::Locate;
use crate::table::engine::renew::{RenewAttempt, Renewal, RenewalKind};
use crate::table::engine::state::Engine;
use crate::table::events::ended::EndCause;
use crate::table::store::hash::Hash;
use crate::table::store::slot::Slot;
use crate::table::store::slot_ref::SlotRef;
use crate::table::store::word::{identity_incarnation, token_bits, token_parts};

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Finds the slot with a key and a token in a peek, and calls `act` with it and the page's time. `act` must confirm
    /// the word (invariant P4). Returns `false` if there was no such slot, or `act` did.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn peek_by_key<Q>(
        &self,
        (hash, key): (Hash, &Q),
        token: Token,
        act: impl FnOnce(SlotRef<'_, K>, u64, &Peek<'_>) -> bool,
    ) -> bool
    where
        K: Borrow<Q>,
        Q: Eq + ?Sized,
    {
        // Reading the clock before the peek is faster. But a term counts from after a user's `Eq`, which may be slow.
        let is_early = is_standard_lookup::<K, Q>();
        if Slot::<K>::has_integer_key() {
            let page = self.guess_page(hash);
            // Read here, the clock overlaps with the cache miss on the page.
            let early = is_early.then(|| self.clock.now());
            let Some(peek) = self.begin_peek(page) else { return false };
            // SAFETY: the key is an integer.
            let Some(found) = (unsafe { SlotRef::of_integer(page, hash, key) }) else {
                return false;
            };
            let now = early.unwrap_or_else(|| self.clock.now());
            return has_token(found, token) && act(found, page.time(now), &peek);
        }
        let early = is_early.then(|| self.clock.now());
        let Some(linked) = self.begin_linked_peek(hash) else { return false };
        let Ok(found) = linked.find_first(hash, key) else { return false };
        let now = early.unwrap_or_else(|| self.clock.now());
        has_token(found, token) && act(found, found.page.time(now), linked.peek())
    }

    /// Extends the lease with a key and a token to `ticks` from now.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn renew_by_key<Q>(
        &self,
        at: (Hash, &Q),
        token: Token,
        ticks: u64,
    ) -> Result<(), RenewError>
    where
        K: Borrow<Q>,
        Q: Eq + ?Sized,
    {
        let is_renewed = self.peek_by_key(
            at,
            token,
            #[inline(always)]
            |found, time, peek| self.renew_peeked(found, time, ticks, None, peek),
        );
        if is_renewed {
            return Ok(());
        }
        cold_path();
        self.renew_by_key_pinned(at, token, ticks, RenewalKind::Extend)
    }

    /// Finds the lease with a key and a token under a pin, and renews it for `ticks` from now.
    #[inline(never)]
    pub(crate) fn renew_by_key_pinned(
        &self,
        at: impl Locate<K>,
        token: Token,
        ticks: u64,
        kind: RenewalKind,
    ) -> Result<(), RenewError> {
        let renewal = Renewal { kind, ticks, ahead: 0 };
        let pinned = self.pin();
        let done = loop {
            let Some(found) = self.find_slot(at, &pinned) else { break Err(Lost::Gone.into()) };
            let Some(stamp) = issued_stamp(&found, token) else { break Err(Lost::Gone.into()) };
            // The term counts from after the key's `Eq`.
            let time = found.page.time(self.clock.now());
            match self.renew_found(&found, stamp, renewal, time) {
                RenewAttempt::Renewed(_) | RenewAttempt::Unchanged => break Ok(()),
                RenewAttempt::Failed(error) => break Err(error),
                RenewAttempt::Again => {}
                RenewAttempt::OutOfRange => self.replace(at.hash(), found.page, &pinned),
            }
        };
        self.count_renewal(done)
    }

    /// Releases the lease with a key and a token.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn release_by_key<Q>(&self, at: (Hash, &Q), token: Token) -> Result<(), Lost>
    where
        K: Borrow<Q>,
        Q: Eq + ?Sized,
    {
        // A reported release needs a pin, so it does not search in a peek first.
        let is_released = !self.events.emits(EndCause::Released)
            && self.peek_by_key(
                at,
                token,
                #[inline(always)]
                |found, time, peek| self.release_valid(found, time, peek),
            );
        if is_released { Ok(()) } else { self.release_by_key_pinned(at, token) }
    }

    /// Finds the lease with a key and a token under a pin, and releases it.
    #[inline(never)]
    fn release_by_key_pinned(&self, at: impl Locate<K>, token: Token) -> Result<(), Lost> {
        let pinned = self.pin();
        let done = loop {
            let Some(found) = self.find_slot(at, &pinned) else { break Err(Lost::Gone) };
            let Some(stamp) = issued_stamp(&found, token) else { break Err(Lost::Gone) };
            if let Some(done) =
                self.release_found(&found, at.hash(), stamp, self.clock.now(), &pinned)
            {
                break done;
            }
        };
        self.count_release(done)
    }
}

/// Returns whether the latest grant of a peeked slot has this token.
#[inline(always)]
fn has_token<K>(found: SlotRef<'_, K>, token: Token) -> bool {
    // The search may have loaded the identity before the word, so this loads it again (invariant P4).
    token_bits(identity_incarnation(found.slot.identity()), found.word.stamp()) == token.get()
}

/// Returns the stamp of a token, or `None` if this slot has never issued that token.
#[inline]
fn issued_stamp<K>(found: &SlotRef<'_, K>, token: Token) -> Option<u64> {
    let (incarnation, stamp) = token_parts(token.get());
    let is_of_slot = identity_incarnation(found.slot.identity()) == incarnation;
    // Stamp 1 is the claim's.
    (is_of_slot && (2..=found.word.stamp()).contains(&stamp)).then_some(stamp)
}
