//! The sweep: ends expired leases, evicts idle resources, and returns when it must run again.
//!
//! A sweep does this:
//!
//! 1. Detect a clock that stepped back, wake the tasks whose timers are due, and pass queued reports to the listener.
//! 2. Take the pages that grants have put on the stack of [due pages](crate::table::store::due_pages), and schedule them.
//! 3. Visit the pages that are due, those that have been due for longest first, until the budget is used up. A visit
//!    ends expired leases, and has the page replaced if it has resources that were idle for long.
//! 4. Report the ends, and compute when the next sweep is due.
//! 5. If the table is closed and its last lease is over, end the subscriptions.
//!
//! The budget bounds every step, as one thread sweeps many tables and fires their timers. What is left over makes the
//! next sweep due at once.
//!
//! The sweeper schedules *ranges of hashes*, not leases, and keeps no pointer to a page. A visit looks up the range in
//! the directory, and finds the page that has it now. So a page can be replaced at any time: the thread that opens the
//! successors puts them on the stack. See "Expiry" in `docs/internals/protocol.md`.

use core::hash::BuildHasher;
use core::ops::ControlFlow;
use core::ptr;
use core::time::Duration;

use crate::clock::Clock;
use crate::key::Key;
use crate::mem::prefetch::prefetch;
use crate::sync::hazard::sticky::Idle;
use crate::sync::panics::catch;
use crate::sync::std_atomic::Ordering;
use crate::table::engine::replace::Evict;
use crate::table::engine::shard::{Ctx, Shard};
use crate::table::engine::state::Engine;
use crate::table::engine::visit::{PageFindings, Visit, prefetch_value};
use crate::table::events::ended::EndEvent;
use crate::table::expiry::schedule::{PageSchedule, Schedule};
use crate::table::expiry::sweep_state::SweepState;
use crate::table::expiry::swept::{Sweeping, Swept};
use crate::table::store::due::NEVER;
use crate::table::store::hash_range::HashRange;
use crate::table::store::memory::grant_times;
use crate::table::store::page::Page;
use crate::table::store::slot::SLOTS;
use crate::table::store::steps::count_step;
use crate::threads::wait_budget::NoWait;
use crate::timers::driver::RETRY;

/// The number of queued reports that a sweep passes to the listener, for each page of its budget.
const REPORTS_PER_PAGE: usize = 64;
/// The number of *chores* that each step of a sweep may do, for each page of its budget. A chore is far cheaper than a
/// visit: firing a timer, scheduling a page, or checking a page of a closed table.
const CHORES_PER_PAGE: usize = 8;
/// The least number of chores, so that a small budget suffices for a small table.
const CHORES_MIN: usize = 1_024;
/// The number of pages whose memory is prefetched together.
const BATCH: usize = 32;
/// The time between two looks of the sweeper's thread at whether the last lease of a closed table is over.
const LAST_LEASE_LOOK: Duration = Duration::from_millis(5);

/// The results of a sweep, to which its visits add.
struct Findings<'a, K> {
    ended: &'a mut Vec<EndEvent<K>>,
    swept: &'a mut Swept,
}

/// Who has asked for a sweep.
#[derive(Clone, Copy)]
enum Caller {
    /// The sweeper, or a loop that continues while there is more. Each turn does a bounded number of chores.
    Loop,
    /// A user, who may call only once per period. Left-over chores would then keep its visits from ever happening.
    User,
}

/// How far the subscriptions of a closed table are from their end.
enum Closing {
    Ended,
    /// A lease is left, or a report of an end.
    Pending,
    /// Some pages have yet to be checked for leases.
    OutOfBudget,
}

/// The sweeper's state, taken out of the table. Dropped, it is put back, also after a panic.
struct BorrowedState<'a, K: Key, S: BuildHasher, C: Clock> {
    engine: &'a Engine<K, S, C>,
    state: Option<Box<SweepState<K>>>,
}

impl<K: Key, S: BuildHasher, C: Clock> Drop for BorrowedState<'_, K, S, C> {
    fn drop(&mut self) {
        *self.engine.sweep_state.lock() = self.state.take();
    }
}

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Takes one turn of a sweep, and visits `budget` pages at most. Returns an error if another thread is sweeping.
    pub(crate) fn sweep(&self, budget: usize) -> Result<Swept, Sweeping> {
        self.sweep_for(Caller::Loop, budget)
    }

    /// Like [`sweep`](Self::sweep), but first schedules all pages and fires all timers that are due.
    pub(crate) fn sweep_for_user(&self, budget: usize) -> Result<Swept, Sweeping> {
        self.sweep_for(Caller::User, budget)
    }

    fn sweep_for(&self, caller: Caller, budget: usize) -> Result<Swept, Sweeping> {
        let state = self.sweep_state.lock().take().ok_or(Sweeping)?;
        let _no_wait = NoWait::begin();
        let mut borrowed = BorrowedState { engine: self, state: Some(state) };
        let state = borrowed.state.as_mut().expect("just put there");
        let swept = self.sweep_with(state, caller, budget.max(1));
        if !swept.more {
            state.progress.set_busy_since(None);
        }
        // Relaxed: only a metric and a shrinker's choice depend on it.
        self.schedule_bytes
            .store(state.schedules.as_ref().map_or(0, Schedule::bytes), Ordering::Relaxed);
        Ok(swept)
    }

    /// Ends the expired leases of a table that was never swept, so that its metrics count them. Unlike a sweep, this evicts
    /// nothing.
    pub(crate) fn end_expired_unless_swept(&self) {
        let was_swept = |state: &SweepState<K>| state.schedules.is_some();
        if self.time.sweeper.is_started()
            || self.sweep_state.lock().as_deref().is_none_or(was_swept)
        {
            return;
        }
        let now = self.clock.now();
        let mut ended = Vec::new();
        let mut found = Findings { ended: &mut ended, swept: &mut Swept::default() };
        let _ = self.for_each_page(&mut |page, _| {
            let pinned = self.pin();
            let ctx = self.ctx(now, &pinned);
            let mut visit = self.visit(page, &mut found, &ctx);
            (0..SLOTS).for_each(|index| _ = visit.check_slot(index));
            ControlFlow::Continue(())
        });
        // A subscription may have begun meanwhile.
        self.events.deliver_swept(&mut ended, &self.stripes);
    }

    /// Returns whether a manual sweep may have scheduled a page before `next` since the sweeper's last sweep. It takes
    /// such pages off the stack, where the sweeper would find them before it sleeps.
    pub(crate) fn has_schedule_before(&self, next: Option<u64>) -> bool {
        let mut state = self.sweep_state.lock();
        // Without the state, such a sweep is under way.
        let Some(state) = &mut *state else { return true };
        let due = state.schedules.as_mut().and_then(|schedules| schedules.next_due());
        !state.unscheduled.is_empty() || due.is_some_and(|due| due < next.unwrap_or(u64::MAX))
    }

    fn sweep_with(&self, state: &mut SweepState<K>, caller: Caller, budget: usize) -> Swept {
        let now = self.clock.now();
        let lag = state.schedules(now).next_due().map_or(0, |due| now.saturating_sub(due));
        self.events.begin_sweep(&mut state.progress, lag);
        // 1. If the clock has stepped back, schedule all pages again. That takes time for every page, so it is not done
        //    for the small differences between the clock readings of two threads.
        let schedules = state.schedules(now);
        if now.saturating_add(self.time.interval_ticks) < schedules.now() {
            schedules.turn_back(now);
        }
        let (chores, mut rounds) = match caller {
            Caller::Loop => (budget.saturating_mul(CHORES_PER_PAGE).max(CHORES_MIN), 1),
            Caller::User => (usize::MAX, budget),
        };
        // The timer of an index, of permits or of claims ends some leases, and is due again at once if others are left.
        while rounds > 0 && self.time.fire(now, chores) {
            rounds -= 1;
        }
        let mut swept = Swept::default();
        self.deliver_queued(state, budget.saturating_mul(REPORTS_PER_PAGE), &mut swept);
        // 2. Schedule the due pages. Visits wait for the last of them, as it may be the one that has been due for longest.
        self.take_due_pages(state, now, chores, &mut swept);
        if state.unscheduled.is_empty() {
            // 3. Visit them.
            while swept.pages < budget && self.sweep_batch(state, now, budget, &mut swept) {}
            // 4. The visits may have replaced pages, and listeners may have acquired leases: these pages count for the
            //    next tick.
            self.take_due_pages(state, now, chores, &mut swept);
        }
        // Readers are woken once per sweep, also for the sessions that inserters have ended ahead of these visits.
        if self.events.has_sink() {
            self.events.publish_staged(&self.pin());
        }
        let timer = Some(self.time.timers.next()).filter(|tick| *tick < u64::MAX);
        let next = match (state.schedules(now).next_due(), timer) {
            // A page that is not scheduled yet may be due at any tick.
            _ if !state.unscheduled.is_empty() => Some(0),
            (Some(visit), Some(timer)) => Some(visit.min(timer)),
            (visit, timer) => visit.or(timer),
        };
        swept.more = next.is_some_and(|next| next <= now) || self.events.queued() > 0;
        swept.next_tick = next;
        if let Some(horizon) = &self.due_pages.horizon {
            horizon.set_scheduled(next.unwrap_or(u64::MAX));
        }
        // 5. End the subscriptions of a closed table.
        if self.events.reports().is_table_closed() && !self.events.is_over() {
            match self.try_end_subscriptions(state, chores) {
                Closing::Ended => {}
                Closing::OutOfBudget => (swept.more, swept.next_tick) = (true, Some(now)),
                // Releases do not wake the sweeper, so it looks again soon.
                Closing::Pending => {
                    let soon = now.saturating_add(self.rate.ticks_floor(LAST_LEASE_LOOK).max(1));
                    swept.next_tick = Some(next.map_or(soon, |next| next.min(soon)));
                }
            }
        }
        let ticks_left = swept.next_tick.map(|next| next.saturating_sub(now));
        swept.next_in = ticks_left.map(|ticks| self.rate.duration_ceil(ticks));
        swept
    }

    /// Ends the subscriptions of a closed table if no lease is left and all ends were reported. Checks `pages` at most.
    ///
    /// As nothing is granted any more, each look goes on where the last one has found a lease.
    fn try_end_subscriptions(&self, state: &mut SweepState<K>, mut pages: usize) -> Closing {
        let SweepState { over_before, reporting, .. } = state;
        loop {
            let pinned = self.pin();
            let Some((_, page)) = Shard::page_at(&self.shards, *over_before, &pinned) else {
                break;
            };
            if pages == 0 {
                return Closing::OutOfBudget;
            }
            pages -= 1;
            count_step();
            if page.slots().iter().any(|slot| slot.word_for_visit().is_leased()) {
                return Closing::Pending;
            }
            over_before.pass(page.hash_range());
        }
        // Other threads may have yet to report what they have ended. Each protects the lease's page until then, so
        // wait for the protections that the first scan finds. An idle hazard pointer may never change.
        let protected = self.stripes.scan_hazards(Idle::Ignored);
        let reporting = match reporting {
            Some(earlier) => {
                earlier.retain_lasting(&protected);
                earlier
            }
            None => reporting.insert(protected),
        };
        if !reporting.is_empty() {
            return Closing::Pending;
        }
        self.events.end_subscriptions(&self.pin());
        Closing::Ended
    }

    /// Schedules up to `at_most` pages: those that an earlier sweep has left over, or else those on the stack.
    fn take_due_pages(
        &self,
        state: &mut SweepState<K>,
        now: u64,
        at_most: usize,
        swept: &mut Swept,
    ) {
        if state.unscheduled.is_empty() {
            state.unscheduled = self.due_pages.take();
        }
        let SweepState { schedules: Some(schedules), unscheduled, .. } = state else { return };
        let mut due = Vec::new();
        for _ in 0..at_most {
            // SAFETY: the pages belong to this table, which `self` keeps.
            let Some((page, tick)) = (unsafe { unscheduled.next(now) }) else { break };
            swept.scheduled += 1;
            match tick {
                None => {}
                Some(tick) if tick <= now => due.push((tick, page.hash_range())),
                Some(tick) => schedules.schedule_scan(page.hash_range(), tick),
            }
        }
        schedules.schedule_overdue(due);
    }

    /// Visits the pages that have been due for longest: several together, so that the processor fetches their memory at
    /// the same time. Returns whether any page was due.
    fn sweep_batch(
        &self,
        state: &mut SweepState<K>,
        now: u64,
        budget: usize,
        swept: &mut Swept,
    ) -> bool {
        if state.schedules(now).next_due().is_none_or(|due| due > now) {
            return false;
        }
        // The clock may panic. It is read before anything is taken out of the wheel, so that no schedule is lost.
        let visited_at = self.clock.now();
        let mut pinned = self.pin();
        let mut batch = [0; BATCH];
        let mut len = 0;
        let schedules = state.schedules(now);
        for slot in batch.iter_mut().take(budget - swept.pages) {
            let Some(index) = schedules.pop_due(now) else { break };
            schedules.prefetch(index);
            *slot = index;
            len += 1;
        }
        let batch = &batch[..len];
        for &index in batch {
            schedules.unfile(index);
        }
        self.prefetch(schedules, batch, visited_at);
        for &index in batch {
            self.visit_scheduled(state, index, &self.ctx(visited_at, &pinned), swept);
            pinned.unprotect_all();
        }
        if let Some(sink) = self.events.sink() {
            sink.enqueue();
        }
        drop(pinned);
        let reports = state.ended.len();
        swept.panics += self.events.deliver_swept(&mut state.ended, &self.stripes);
        self.events.record_progress(&mut state.progress, reports);
        len > 0
    }

    /// Prefetches what the visits read first: the entries of the directory, the slots that they lead to, and their values.
    fn prefetch(&self, schedules: &mut Schedule, batch: &[u32], now: u64) {
        if cfg!(leasehold_loom) {
            // These loads would order a model's threads, and hide a missing Acquire in the visits.
            return;
        }
        let entry = |range: HashRange| self.shards[range.shard].directory.entry_ptr(range.prefix);
        for &index in batch {
            prefetch(entry(schedules.get(index).range));
        }
        let page = |range: HashRange| self.shards[range.shard].directory.peek_page(range.prefix);
        let is_timed = self.events.is_timed();
        for &index in batch {
            let schedule = schedules.get(index);
            let page = ptr::from_ref(page(schedule.range));
            prefetch(page);
            for slot in schedule.next_expirations.due(now) {
                // A slot may straddle two cache lines.
                prefetch(page.wrapping_byte_add(Page::<K>::offset_of(slot)));
                prefetch(page.wrapping_byte_add(Page::<K>::offset_of(slot + 1) - 1));
                if is_timed {
                    prefetch(page.wrapping_byte_add(grant_times::offset_of::<K>(slot)));
                }
            }
        }
        let Some(sink) = self.events.sink() else { return };
        for &index in batch {
            let schedule = schedules.get(index);
            let page = page(schedule.range);
            for slot in schedule.next_expirations.due(now) {
                prefetch_value(sink, page.slot(slot), page.time(now));
            }
        }
    }

    /// Visits the page of a schedule, and schedules its next visit.
    fn visit_scheduled(
        &self,
        state: &mut SweepState<K>,
        index: u32,
        ctx: &Ctx<'_, K, S>,
        swept: &mut Swept,
    ) {
        let SweepState { schedules: Some(schedules), ended, .. } = state else { return };
        let mut found = Findings { ended, swept };
        let done = catch(|| {
            if !self.visit_next_expirations(schedules.get(index), &mut found, ctx) {
                schedules.get(index).clear();
                self.scan_page(schedules.get(index), &mut found, ctx);
            }
        });
        if done.is_none() {
            // The code of a key panicked. The sweep goes on with the other pages, and visits this one again later.
            swept.panics += 1;
            schedules.get(index).scan_at = ctx.now.saturating_add(self.retry_ticks());
        }
        schedules.reschedule(index);
    }

    /// Returns after how many ticks a visit that panicked is repeated.
    fn retry_ticks(&self) -> u64 {
        self.time.interval_ticks.max(self.rate.ticks_floor(RETRY)).max(1)
    }

    /// Begins a visit to a page.
    fn visit<'a, 'g>(
        &'a self,
        page: &'g Page<K>,
        found: &'a mut Findings<'_, K>,
        ctx: &'a Ctx<'g, K, S>,
    ) -> Visit<'a, 'g, K, S>
    where
        Self: 'a,
    {
        let Findings { ended, swept } = found;
        let shard = &self.shards[page.hash_range().shard];
        Visit { ctx, shard, page, swept, ended, retry: self.retry_ticks() }
    }

    /// Returns the page that has the first hash of a range now.
    fn page_at<'g>(&self, range: HashRange, ctx: &Ctx<'g, K, S>) -> &'g Page<K> {
        self.shards[range.shard].directory.page(range.prefix, ctx.pinned)
    }

    /// Visits only the slots whose leases were due to expire by now. Returns `false` if the whole page must be scanned:
    /// the scan is due, the page was split, or a lease did not expire as expected.
    fn visit_next_expirations(
        &self,
        schedule: &mut PageSchedule,
        found: &mut Findings<'_, K>,
        ctx: &Ctx<'_, K, S>,
    ) -> bool {
        let page = self.page_at(schedule.range, ctx);
        if schedule.scan_at <= ctx.now || page.hash_range() != schedule.range {
            return false;
        }
        let mut visit = self.visit(page, found, ctx);
        while let Some(slot) = schedule.next_expirations.pop(ctx.now) {
            let Some(idle_until) = visit.check_slot(slot) else {
                // The lease was renewed, for example. Then others in the page are likely to be renewed, too.
                schedule.tracks_expirations = false;
                return false;
            };
            // The slot is vacant now. If it stays so for two retentions, a scan must have the page replaced.
            schedule.scan_at = schedule.scan_at.min(page.clock_tick_from(idle_until, ctx.now));
            page.due.lower_quietly(idle_until);
        }
        found.swept.pages += 1;
        true
    }

    /// Visits all slots of the page that has the range of a schedule, and updates the schedule.
    fn scan_page(
        &self,
        schedule: &mut PageSchedule,
        findings: &mut Findings<'_, K>,
        ctx: &Ctx<'_, K, S>,
    ) {
        findings.swept.pages += 1;
        let shard = &self.shards[schedule.range.shard];
        loop {
            let page = self.page_at(schedule.range, ctx);
            let found = page.hash_range();
            if found != schedule.range {
                if page.insertion().is_frozen() {
                    // The directory may not lead to the page of this range yet, which is a half of this page or was merged
                    // from it. Finish the replacement, and look again.
                    shard.replace_page(page, ctx);
                    continue;
                }
                // The range was merged or split, or was that of a draft that lost. Opening a page puts it on the stack of
                // due pages, so those that have its keys get their own schedules, and this one ends.
                if found.depth > schedule.range.depth {
                    self.finish_split(schedule.range, ctx);
                }
                return;
            }
            match self.visit(page, findings, ctx).scan(&mut schedule.tracks_expirations) {
                // The page has no resources.
                PageFindings::Due(NEVER, _) => return,
                PageFindings::Due(tick, next_expirations) => {
                    (schedule.scan_at, schedule.next_expirations) =
                        (page.clock_tick_from(tick, ctx.now), next_expirations);
                    return;
                }
                // Resources in it were idle for long. Opening the successor puts it on the stack of due pages.
                PageFindings::Replace => {
                    findings.swept.replaced += 1;
                    return shard.replace_page(page, ctx);
                }
                // Another thread began to replace the page: finish that, and visit the successor.
                PageFindings::Frozen => shard.replace(page, ctx, Evict::Overdue),
            }
        }
    }

    /// Makes sure that the upper half of a range was opened. The directory leads to a part of its lower half already.
    fn finish_split(&self, range: HashRange, ctx: &Ctx<'_, K, S>) {
        let (_, upper) = range.halves();
        // Only an unfinished split is worth moving entries for: the range may have thousands of pages by now.
        let page = self.page_at(upper, ctx);
        let unfinished = if page.hash_range().depth < upper.depth {
            range
        } else if page.insertion().is_frozen() {
            // The page that was split may have been merged from this one.
            page.hash_range()
        } else {
            return;
        };
        self.shards[range.shard].directory.advance(unfinished, &self.due_pages, ctx.pinned);
    }

    /// Passes reports of ends that other threads brought about to the listener.
    fn deliver_queued(&self, state: &mut SweepState<K>, at_most: usize, swept: &mut Swept) {
        for _ in 0..at_most {
            let Some(delivered) = self.events.deliver_queued() else { break };
            self.events.record_progress(&mut state.progress, 1);
            swept.delivered += 1;
            swept.panics += u64::from(!delivered);
        }
    }
}
