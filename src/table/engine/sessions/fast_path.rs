//! The first attempt of a call on a live session: one lookup, no loop, and no [pin](crate::sync::pin).
//!
//! Nothing here wakes a waiter or replaces a page, so one hazard pointer suffices. Each function fails without a trace
//! if anything is unusual, and its caller then takes the general path of the [parent module](super).

use core::borrow::Borrow;
use core::hash::BuildHasher;

use super::{Seen, SessionTable, ValueId, Wanted};
use crate::clock::Clock;
use crate::counters::measures::Measure;
use crate::counters::stripes::{Counter, HazardGuard, Stripe};
use crate::id::Token;
use crate::key::Key;
use crate::table::store::hash::Hash;
use crate::table::store::page::Page;
use crate::table::store::slot::Slot;
use crate::table::store::slot_ref::SlotRef;
use crate::table::store::word::{Cause, DEADLINE_MAX, Word, token_parts};

/// A session that was valid when it was found. Its page is protected until this is dropped.
pub(crate) struct Found<'t, K> {
    seen: Seen<'t, K>,
    stripe: &'t Stripe,
    _hazard: HazardGuard<'t>,
}

impl<K> Found<'_, K> {
    #[inline(always)]
    pub(crate) fn seen(&self) -> &Seen<'_, K> {
        &self.seen
    }

    #[inline(always)]
    pub(crate) fn place(&self) -> Place<'_, K> {
        Place { page: self.seen.found.page, slot: self.seen.found.slot, stripe: self.stripe }
    }
}

/// Where a session was found, in a page that is still protected.
pub(crate) struct Place<'f, K> {
    page: &'f Page<K>,
    slot: &'f Slot<K>,
    stripe: &'f Stripe,
}

impl<K: Key, S: BuildHasher, C: Clock> SessionTable<K, S, C> {
    /// Finds a valid session. It calls `prefetch` with the value's id before it reads the clock.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn find_fast<Q>(
        &self,
        (hash, key): (Hash, &Q),
        wanted: Wanted,
        prefetch: impl FnOnce(Option<ValueId>),
    ) -> Option<Found<'_, K>>
    where
        K: Borrow<Q>,
        Q: Eq + ?Sized,
    {
        let engine = &*self.engine;
        // 1. Protect the page. A call from a closure or from a key's code finds the hazard pointer in use.
        let stripe = engine.stripes.mine()?;
        let hazard = stripe.try_take_hazard()?;
        let page = engine.try_page(hash, |page| hazard.protect(page))?;
        // SAFETY: the hazard pointer protects the page, here and in the result.
        let page = unsafe { page.as_ref() };
        // 2. Find the slot by its tag, and compare the key.
        let index = page.first_with_tag(hash)?;
        let found = SlotRef::new(page, index, page.slot(index).word());
        if !found.word.is_bound_in_place() {
            return None;
        }
        prefetch(ValueId::in_slot(&found));
        // SAFETY: a bound slot is published, and its page is protected.
        if !unsafe { found.slot.with_key(|stored| stored.borrow() == key) } {
            return None;
        }
        // 3. Read the clock, after the word.
        let seen = Seen::new(hash, found, engine.clock.now());
        seen.is_valid(wanted).then_some(Found { seen, stripe, _hazard: hazard })
    }

    /// Extends a session that was just found, so that it lasts for `ticks`. Returns whether it did.
    #[inline(always)]
    pub(crate) fn extend_fast(&self, found: &Found<'_, K>, ticks: u64) -> bool {
        let seen = &found.seen;
        self.extend(&found.place(), seen.found.word, seen.now, seen.time, ticks)
    }

    /// Like [`extend_fast`](Self::extend_fast), after the user's code has run for any time.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn extend_in_place(&self, place: &Place<'_, K>, token: Token, ticks: u64) -> bool {
        // In a protected page, a slot keeps its key. So the same stamp is the same session.
        let (_, stamp) = token_parts(token.get());
        let word = place.slot.word();
        if !word.is_bound_in_place() || word.stamp() != stamp {
            return false;
        }
        let now = self.engine.clock.now();
        self.extend(place, word, now, place.page.time(now), ticks)
    }

    /// `now` is a reading of the clock from after `word` was loaded, and `time` is the page's time then.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn extend(&self, place: &Place<'_, K>, word: Word, now: u64, time: u64, ticks: u64) -> bool {
        let engine = &*self.engine;
        let Place { page, slot, stripe } = *place;
        let left = word.ticks_left(time, now);
        // An earlier deadline needs a second reading of the clock, and a far one another kind of word.
        if left == 0 || ticks < left || ticks > engine.limits.max_term {
            return false;
        }
        let last = time + ticks - 1;
        if last > DEADLINE_MAX {
            return false;
        }
        let next = word.session().bound(last);
        let is_set =
            if next == word { slot.is_still(word) } else { slot.transition(word, next).is_ok() };
        if !is_set {
            return false;
        }
        // The thread that set the previous deadline may have been preempted before it told the sweeper.
        engine.schedule_expiration(page, last);
        stripe.add(Counter::Renewal, 1);
        if let Some(measures) = engine.stripes.measures() {
            measures.add_inline(Measure::RenewalRemaining, left);
        }
        true
    }

    /// Ends a session that was just found, unless an insert waits for its key. Returns whether it did.
    ///
    /// The sink takes only expiries, so there is nothing to report.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn end_fast(&self, found: &Found<'_, K>, cause: Cause) -> bool {
        let SlotRef { slot, word, .. } = found.seen.found;
        if word.is_waited() {
            return false;
        }
        let _change = self.room.change();
        let vacant = word.session().ended(found.seen.time, cause);
        if slot.transition(word, vacant).is_err() {
            return false;
        }
        self.room.release();
        found.stripe.add(super::counter_of(cause), 1);
        self.schedule_eviction(&found.seen);
        true
    }
}
