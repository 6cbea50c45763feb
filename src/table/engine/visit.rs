//! A visit of the sweeper to a page: to all of its slots, or only to those whose leases were due to expire.

use core::hash::BuildHasher;

use crate::counters::measures::Measure;
use crate::counters::stripes::Counter;
use crate::key::Key;
use crate::sync::panics::catch;
use crate::table::engine::hand_over::HandOverFrom;
use crate::table::engine::shard::{Ctx, Shard};
use crate::table::events::ended::{EndCause, EndEvent};
use crate::table::events::hub::Sink;
use crate::table::expiry::schedule::NextExpirations;
use crate::table::expiry::swept::Swept;
use crate::table::store::due::NEVER;
use crate::table::store::page::Page;
use crate::table::store::slot::{SLOTS, Slot};
use crate::table::store::slot_ref::SlotRef;
use crate::table::store::word::{Cause, DEADLINE_MAX, State, Word};

/// What a scan of a whole page found.
#[allow(clippy::large_enum_variant, reason = "it is taken apart where it is made; small in models")]
pub(crate) enum PageFindings {
    /// The next scan is due at this tick of the page, and visits to these slots before that.
    Due(u64, NextExpirations),
    /// Resources have been idle for so long that a replacement of the page must leave them behind.
    Replace,
    /// The page is being replaced.
    Frozen,
}

/// One visit, and what it adds its findings to.
pub(crate) struct Visit<'a, 'g, K, S> {
    pub(crate) ctx: &'a Ctx<'g, K, S>,
    pub(crate) page: &'g Page<K>,
    pub(crate) swept: &'a mut Swept,
    pub(crate) shard: &'a Shard<K>,
    /// The leases that were ended, to be reported after the visits.
    pub(crate) ended: &'a mut Vec<EndEvent<K>>,
    /// After how many ticks a slot is visited again if the code of its key panicked.
    pub(crate) retry: u64,
}

/// What a visit to a slot found, in ticks of the page.
enum SlotFindings {
    /// A lease: the slot must be visited when this tick is past.
    DueAfter(u64),
    /// A vacant resource that was last used at this tick.
    Idle(u64),
    /// No resource that the sweeper must look at: the slot is free or dead.
    Nothing,
    /// The page is being replaced.
    Frozen,
}

/// Prefetches the value of the session in a slot, if that is overdue at the page's `time`.
#[inline]
pub(super) fn prefetch_value<K>(sink: &dyn Sink<K>, slot: &Slot<K>, time: u64) {
    if cfg!(leasehold_loom) {
        // These loads decide nothing, and would only multiply the schedules.
        return;
    }
    let word = slot.word();
    if word.is_reclaimable(time)
        && let Some(holder) = slot.holder_of(word.stamp())
    {
        sink.prefetch(holder);
    }
}

impl<K: Key, S: BuildHasher> Visit<'_, '_, K, S> {
    /// Visits all slots: ends the leases that have expired, and returns when the next scan is due.
    ///
    /// If `tracks_expirations` is set, or a lease has expired, the result also has the slots whose leases expire next,
    /// so that they can be visited alone.
    pub(crate) fn scan(mut self, tracks_expirations: &mut bool) -> PageFindings {
        self.page.prefetch();
        // The due tick is raised before the words are read. So a grant that this scan misses finds the raised tick, and
        // puts the page on the stack of due pages (invariant P12).
        self.page.due.visit();
        self.prefetch_values();
        let expired_before = self.swept.expired;
        let mut deadlines = [(0, 0); SLOTS];
        let (mut leases, mut idle) = (0, NEVER);
        for index in 0..SLOTS {
            match self.visit_slot(index) {
                SlotFindings::DueAfter(tick) => {
                    deadlines[leases] = (tick, index);
                    leases += 1;
                }
                SlotFindings::Idle(since) => idle = idle.min(since),
                SlotFindings::Nothing => {}
                SlotFindings::Frozen => return PageFindings::Frozen,
            }
        }
        let time = self.page.time(self.ctx.now);
        if Self::evict_at(idle, self.ctx.limits.retention_in(self.page)) <= time {
            return PageFindings::Replace;
        }
        // From here on deadlines count from now.
        for (tick, _) in &mut deadlines[..leases] {
            *tick -= time;
        }
        *tracks_expirations |= self.swept.expired > expired_before;
        let deadlines = &mut deadlines[..leases];
        let (next_expirations, scan) = if *tracks_expirations {
            NextExpirations::of(self.page.clock_tick(time), deadlines)
        } else {
            NextExpirations::none_of(deadlines)
        };
        let due = scan.saturating_add(time).min(self.eviction_due(idle));
        self.page.due.lower_quietly(due);
        PageFindings::Due(due, next_expirations)
    }

    /// Prefetches the values of the overdue sessions, so that their cache misses overlap.
    fn prefetch_values(&self) {
        let Some(sink) = self.ctx.events.sink() else { return };
        let time = self.page.time(self.ctx.now);
        for slot in self.page.slots() {
            prefetch_value(sink, slot, time);
        }
    }

    /// Ends the lease in a slot, which was due to expire by now. Returns the tick at which the resource must be evicted
    /// if it stays vacant, or `None` if the slot has a lease that has not expired, or the page is being replaced.
    pub(crate) fn check_slot(&mut self, index: usize) -> Option<u64> {
        match self.visit_slot(index) {
            SlotFindings::Idle(since) => Some(self.eviction_due(since)),
            SlotFindings::Nothing => Some(NEVER),
            SlotFindings::DueAfter(_) | SlotFindings::Frozen => None,
        }
    }

    /// Returns when a resource that has been idle since a tick must be evicted: after two retentions.
    ///
    /// The replacement of its page evicts every resource that was idle for more than one retention. So a page is
    /// replaced for this at most once in a retention.
    fn evict_at(idle: u64, retention: u64) -> u64 {
        idle.saturating_add(retention * 2 + 1).min(NEVER)
    }

    /// Returns when the page must be visited for such a resource. The few keys of a shallow page wait for a visit that has
    /// another reason, so that the sweeper of an empty `Sessions` has nothing scheduled, and stops polling its clock.
    fn eviction_due(&self, idle: u64) -> u64 {
        let limits = self.ctx.limits;
        if limits.is_shallow(self.page) { NEVER } else { Self::evict_at(idle, limits.retention) }
    }

    /// Ends the lease in a slot if it has expired, and returns what is there now.
    fn visit_slot(&mut self, index: usize) -> SlotFindings {
        let (slot, time) = (self.page.slot(index), self.page.time(self.ctx.now));
        let mut word = slot.word_for_visit();
        loop {
            if word.is_frozen() {
                return SlotFindings::Frozen;
            }
            if word.is_leased() {
                if !word.is_reclaimable(time) {
                    return if word.is_far() {
                        self.visit_far(index, word)
                    } else {
                        SlotFindings::DueAfter(word.tick())
                    };
                }
                // The code of the key may panic. Then the visit goes on with the next slot, and this one is visited
                // again later.
                let found = if word.is_waited() {
                    catch(|| self.hand_over(index, word))
                } else {
                    // Before the exchange, so that a panic leaves the lease as it is.
                    let report = || self.ctx.report(self.page, index, word, EndCause::Expired);
                    let report = catch(report);
                    report.map(|report| self.expire(slot, word, time, report))
                };
                let Some(found) = found else {
                    self.swept.panics += 1;
                    return SlotFindings::DueAfter(time.saturating_add(self.retry));
                };
                word = found;
            } else if word.state() == State::Vacant && !word.is_dead() {
                return SlotFindings::Idle(word.tick());
            } else {
                return SlotFindings::Nothing;
            }
        }
    }

    /// Visits a lease with a far deadline. Until that has passed, the lease is checked once per longest term.
    #[cold]
    #[inline(never)]
    fn visit_far(&mut self, index: usize, word: Word) -> SlotFindings {
        let (now, time) = (self.ctx.now, self.page.time(self.ctx.now));
        match word.ticks_left(time, now) {
            u64::MAX => SlotFindings::Nothing,
            // The deadline is out of the page's range. The caller replaces the page, as it does a frozen one.
            0 if time > DEADLINE_MAX => SlotFindings::Frozen,
            0 => {
                _ = self.page.slot(index).transition(word, word.session().lapsed(time, now));
                self.visit_slot(index)
            }
            left => SlotFindings::DueAfter(time + left.min(self.ctx.limits.max_term) - 1),
        }
    }

    /// Ends an expired lease, unless another thread has changed the word. Returns the word that is there now.
    fn expire(
        &mut self,
        slot: &Slot<K>,
        word: Word,
        time: u64,
        report: Option<EndEvent<K>>,
    ) -> Word {
        let ended = word.vacated(word.tick().min(time), Cause::Expired);
        if let Err(found) = slot.transition(word, ended) {
            return found;
        }
        self.count(report);
        if self.ctx.stripes.measures().is_some() && self.ctx.limits.counts(word) {
            self.measure_delay(ended);
        }
        ended
    }

    /// Ends an expired lease that others wait for, and grants the resource to the first of them. Returns the word that
    /// is there now.
    #[cold]
    #[inline(never)]
    fn hand_over(&mut self, index: usize, word: Word) -> Word {
        let found = SlotRef::new(self.page, index, word);
        // The term counts from the grant, not from the beginning of the sweep.
        let ctx = self.ctx.refreshed();
        if let Ok(mut handed_over) =
            self.shard.hand_over(&found, HandOverFrom::Lease(Cause::Expired), &ctx)
        {
            self.count(handed_over.ended.take());
            if self.ctx.limits.counts(word) {
                self.measure_delay(word);
            }
            handed_over.finish(&ctx);
        }
        self.page.slot(index).word_for_visit()
    }

    #[inline(always)]
    fn count(&mut self, ended: Option<EndEvent<K>>) {
        self.swept.expired += 1;
        if self.ctx.events.sink().is_some() {
            return self.pass_to_sink(ended);
        }
        self.ctx.stripes.add(Counter::Expiration, 1);
        self.ended.extend(ended);
    }

    /// Passes an expiry to the sink at once, as the next slot may run a key's code.
    #[inline(never)]
    fn pass_to_sink(&self, ended: Option<EndEvent<K>>) {
        let Some((sink, ended)) = self.ctx.events.sink().zip(ended) else { return };
        // A reservation without a value is no session, and is not counted.
        self.ctx.stripes.add(Counter::Expiration, u64::from(ended.holder.is_some()));
        sink.stage(ended);
    }

    /// Measures how late a lease was ended: its word, or the vacant one after it, whose tick differs by 3 at most.
    ///
    /// Not inlined, so that visits that measure nothing are short.
    #[cold]
    #[inline(never)]
    fn measure_delay(&self, word: Word) {
        let late = || self.page.time(self.ctx.now).saturating_sub(word.tick());
        self.ctx.stripes.measure(Measure::ExpirationDelay, late);
    }
}
