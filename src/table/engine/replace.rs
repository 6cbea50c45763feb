//! Replacing a page by one or two successors: when it is full, when its slots are out of stamps, when its base is too
//! old for a deadline or a new key, or to evict idle resources, after their retention or to make room.
//!
//! 1. Freeze insertion, then every word. From here on the contents of the page do not change.
//! 2. Build the successors privately: one page, or one for each half of the hashes. Copy the resources that are held or
//!    were used within the retention, except those that the [admission policy](crate::table::store::admission) evicts.
//! 3. Publish the successors by one compare-exchange. A thread that loses gives its own pages back.
//! 4. Open the successors and move the directory's entries to them. Then the winner of step 3 retires the old page.
//!
//! Any thread may take any step, so no thread waits for another. The steps are those of the section "Page replacement"
//! in `docs/internals/protocol.md`.

use core::hash::BuildHasher;
use core::num::NonZeroU64;
use core::ptr::NonNull;

use crate::counters::measures::Measure;
use crate::counters::stripes::Counter;
use crate::table::engine::shard::{Ctx, Limits, Shard};
use crate::table::events::ended::{EndCause, EndEvent};
use crate::table::store::cloning::cloning;
use crate::table::store::due::NEVER;
use crate::table::store::hash::Hash;
use crate::table::store::hash_range::HashRange;
use crate::table::store::memory::arena::{Blank, TickWindow};
use crate::table::store::memory::grant_times;
use crate::table::store::page::{CHURN_INSERTIONS_MAX, Page, SPARSE_KEYS_MAX};
use crate::table::store::slot::{SLOTS, Slot};
use crate::table::store::successors::Successors;
use crate::table::store::word::{DEADLINE_MAX, TICK_SLACK, Word, past};

/// A page that would keep more than this many slots is split.
///
/// While keys come and go, the number in each page fluctuates, and only a shrinker merges pages. So the limit is high: otherwise
/// chance would split every page sooner or later. The slots that it leaves free bound the copies per insertion.
///
/// It is below [`CHURN_INSERTIONS_MAX`], so that a page of one-off keys evicts them instead of copying them all.
const KEEP_MAX: usize = CHURN_INSERTIONS_MAX - 1;

/// At `max_capacity`, a key has stopped recurring if its idle time exceeds this percentage of that of each one-off key in its page.
///
/// With less, keys that do recur are evicted by chance. With more, former keys crowd out those that await their second
/// grant, and an overloaded table copies more keys for each eviction.
const IDLE_PERCENT_MAX: u64 = 175;

/// Which keys a replacement leaves behind.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Evict {
    /// Those that the retention and the admission policy give up.
    Stale,
    /// Also overdue sessions, rather than split the page for them. That takes the sink's lock, which a renewal must not.
    Overdue,
    /// Also the idle keys that were granted only once or have stopped recurring, even if the page has room.
    OneOff,
    /// All that are not held.
    Idle,
}

/// The indices of the bits that are set, in ascending order.
struct Indices(u64);

impl Iterator for Indices {
    type Item = usize;

    #[inline]
    fn next(&mut self) -> Option<usize> {
        let index = NonZeroU64::new(self.0)?.trailing_zeros();
        self.0 &= self.0 - 1;
        Some(index as usize)
    }
}

/// The words of a page, sorted into leased and vacant ones.
///
/// These are mixed at random, so a single loop over the slots would mispredict every other branch.
struct Contents {
    words: [Word; SLOTS],
    /// One bit for each slot with a lease, valid or not.
    leased: u64,
    /// One bit for each other slot with a published key.
    vacant: u64,
}

impl Contents {
    fn of<K>(page: &Page<K>) -> Self {
        let mut words = [Word::never_used(0); SLOTS];
        let mut leased = 0;
        let mut published = 0;
        for index in (0..SLOTS).rev() {
            let word = page.slot(index).word();
            words[index] = word;
            leased = 2 * leased + u64::from(word.is_leased());
            published = 2 * published + u64::from(word.is_published());
        }
        Self { words, leased, vacant: published & !leased }
    }
}

/// The decision which slots of a page are copied to its successors.
pub(super) struct ReplacementPlan<K> {
    /// One bit for each slot that is copied.
    keep: u64,
    /// The bits of `keep` whose keys are on probation.
    on_probation: u64,
    /// The number of overdue sessions among them.
    overdue: u64,
    /// The number of slots with a key that are left behind, dead ones included: their resources are evicted.
    pub(super) evicted: u64,
    /// The number of expired leases among them. The replacement ends them.
    pub(super) expired: u64,
    /// How many of those only reserved a key for a session. The metrics do not count them.
    reservations: u64,
    /// The reports of the expired leases.
    ended: Vec<EndEvent<K>>,
    /// The earliest and the latest deadline that are kept, in ticks of the clock.
    pub(super) deadlines: Option<(u64, u64)>,
}

impl<K: Clone> ReplacementPlan<K> {
    /// Decides for each slot whether it is copied.
    pub(super) fn of<S>(page: &Page<K>, ctx: &Ctx<'_, K, S>, evict: Evict) -> Self {
        let mut plan = Self {
            keep: 0,
            on_probation: 0,
            overdue: 0,
            evicted: 0,
            expired: 0,
            reservations: 0,
            ended: Vec::new(),
            deadlines: None,
        };
        let time = page.time(ctx.now);
        // A resource is retained if its last use ended at this tick or later.
        let retained_from = if evict == Evict::Idle || ctx.limits.evicts_idle {
            u64::MAX
        } else {
            time.saturating_sub(ctx.limits.retention_in(page))
        };
        let contents = Contents::of(page);
        plan.add_vacant(&contents, retained_from, ctx.limits);
        let ends_overdue = evict == Evict::Overdue;
        let (mut earliest, mut latest) = (u64::MAX, 0);
        for index in Indices(contents.leased) {
            let word = contents.words[index];
            // An expired lease counts as a use that ended at its deadline. One with waiters is copied, so that it ends
            // by a hand-over.
            if word.is_reclaimable(time) && !word.is_waited() {
                if word.tick() < retained_from {
                    plan.evicted += 1;
                    plan.expired += 1;
                    plan.reservations += u64::from(!ctx.limits.counts(word));
                    continue;
                }
                if ends_overdue && word.is_bound() {
                    plan.on_probation |= 1 << index;
                    plan.overdue += 1;
                }
            }
            plan.keep |= 1 << index;
            if !word.is_far() {
                earliest = earliest.min(word.tick());
                latest = latest.max(word.tick());
            }
        }
        if earliest <= latest {
            let by_clock = |tick| page.clock_tick_from(tick, ctx.now);
            plan.deadlines = Some((by_clock(earliest), by_clock(latest)));
        }
        plan
    }

    /// Decides for the vacant resources. They have no waiters (invariant P14).
    fn add_vacant(&mut self, contents: &Contents, retained_from: u64, limits: &Limits) {
        for index in Indices(contents.vacant) {
            let word = contents.words[index];
            if word.tick() < retained_from || word.is_dead() {
                self.evicted += 1;
                continue;
            }
            self.keep |= 1 << index;
            // The retention of bound leases is long, so all their vacant keys make room, even if never granted.
            if limits.binds || word.is_on_probation() {
                self.on_probation |= 1 << index;
            }
        }
    }

    pub(super) fn kept(&self) -> usize {
        self.keep.count_ones() as usize
    }

    pub(super) fn keeps(&self, index: usize) -> bool {
        self.keep >> index & 1 != 0
    }

    fn is_nearly_full(&self) -> bool {
        self.kept() > KEEP_MAX
    }

    pub(super) fn evict_on_probation(&mut self) {
        self.keep &= !self.on_probation;
        self.evicted += u64::from(self.on_probation.count_ones());
        self.expired += self.overdue;
    }

    /// Leaves the idle keys behind that were granted only once, however that lease has ended, or that have stopped recurring.
    #[cold]
    fn evict_one_off<S>(&mut self, page: &Page<K>, ctx: &Ctx<'_, K, S>) {
        debug_assert!(!ctx.limits.binds, "sessions have a limit of their own");
        let time = page.time(ctx.now);

        // The oldest one-off key shows how long a new key may wait for its second grant.
        let mut oldest = time;
        for index in Indices(self.keep) {
            let word = page.slot(index).word();
            if word.was_granted_once() & word.is_idle(time) {
                oldest = oldest.min(word.tick());
            }
        }
        let waited = (time - oldest).saturating_add(TICK_SLACK);
        let idle_max = waited.saturating_mul(IDLE_PERCENT_MAX) / 100;
        let recurring_from = time.saturating_sub(idle_max);

        for index in Indices(self.keep) {
            let word = page.slot(index).word();
            if (word.was_granted_once() | (word.tick() < recurring_from)) & word.is_idle(time) {
                self.keep &= !(1 << index);
                self.evicted += 1;
                self.expired += u64::from(word.is_leased());
            }
        }
        self.on_probation &= self.keep;
    }

    /// Adds the reports of the expired leases that are left behind. The page must be frozen, so that they are final.
    pub(super) fn with_ends<S>(mut self, page: &Page<K>, ctx: &Ctx<'_, K, S>) -> Self {
        if self.expired > 0 && ctx.events.emits(EndCause::Expired) {
            self.ended.reserve_exact(self.expired as usize);
            for (index, word) in page.slots().iter().map(Slot::word).enumerate() {
                if word.is_leased()
                    && !self.keeps(index)
                    && let Some(ended) = ctx.report(page, index, word, EndCause::Expired)
                {
                    if let (Some(sink), Some(holder)) = (ctx.events.sink(), ended.holder) {
                        sink.prefetch(holder);
                    }
                    self.ended.push(ended);
                }
            }
        }
        self
    }

    /// Records how late each session that is left behind was ended.
    fn measure_delays<S>(&self, page: &Page<K>, ctx: &Ctx<'_, K, S>) {
        let time = page.time(ctx.now);
        for index in 0..SLOTS {
            let word = page.slot(index).word();
            if word.has_value() && !self.keeps(index) {
                ctx.stripes.measure(Measure::ExpirationDelay, || time - word.tick());
            }
        }
    }
}

/// Returns for how many ticks the most overdue lease of a page has been waiting for the sweeper.
fn sweeper_lag<K>(page: &Page<K>, now: u64) -> u64 {
    let time = page.time(now);
    let mut earliest = time;
    for slot in page.slots() {
        let word = slot.word();
        if word.is_reclaimable(earliest) {
            earliest = word.tick();
        }
    }
    time - earliest
}

/// The successors before they are published. Dropped, it gives the pages back.
pub(super) struct Draft<'a, K> {
    pub(super) low: Blank<'a, K>,
    /// The page of the upper half of the hashes, if the old page is split.
    pub(super) high: Option<Blank<'a, K>>,
}

impl<K> Draft<'_, K> {
    fn successors(&self) -> Successors {
        let low = core::ptr::from_ref(self.low.page());
        let high = self.high.as_ref().map_or(low, |high| core::ptr::from_ref(high.page()));
        Successors { low: low.cast(), high: high.cast() }
    }

    /// Keeps the pages, as they belong to the table now.
    fn published(self) {
        self.low.into_page();
        self.high.map(Blank::into_page);
    }
}

impl<K> Shard<K>
where
    K: std::hash::Hash + Clone + 'static,
{
    /// Returns whether the replacement of a full page makes room: a slot is left behind, or the page can be split.
    pub(crate) fn can_replace<S>(&self, page: &Page<K>, ctx: &Ctx<'_, K, S>) -> bool {
        page.hash_range().depth < self.depth_limit()
            || self.plan(page, ctx, Evict::Stale).kept() < SLOTS
    }

    /// Decides which slots are copied, by the retention and then by the admission policy.
    fn plan<S>(&self, page: &Page<K>, ctx: &Ctx<'_, K, S>, evict: Evict) -> ReplacementPlan<K> {
        let mut plan = ReplacementPlan::of(page, ctx, evict);
        if evict == Evict::OneOff {
            plan.evict_one_off(page, ctx);
        }
        if plan.is_nearly_full()
            && plan.on_probation != 0
            && !ctx.admission.admits(self.page_count())
        {
            plan.evict_on_probation();
        }
        plan
    }

    /// Returns whether the page of this range gets two successors.
    fn splits<S>(&self, range: HashRange, plan: &ReplacementPlan<K>, ctx: &Ctx<'_, K, S>) -> bool {
        if range.depth >= self.depth_limit() {
            return false;
        }
        if plan.is_nearly_full() {
            return true;
        }
        if !self.is_sparse(ctx.limits) || ctx.admission.is_evicting() {
            return false;
        }
        // A table does not grow for keys that it would evict from a full page.
        let evictable =
            if ctx.admission.would_admit(self.page_count()) { 0 } else { plan.on_probation };
        (plan.keep & !evictable).count_ones() as usize >= SPARSE_KEYS_MAX
    }

    /// Returns whether replacing a page now would split it. This changes nothing.
    #[cold]
    #[inline(never)]
    pub(super) fn would_split<S>(&self, page: &Page<K>, ctx: &Ctx<'_, K, S>) -> bool {
        self.splits(page.hash_range(), &ReplacementPlan::of(page, ctx, Evict::Stale), ctx)
    }

    /// Replaces a page, or finishes a replacement that another thread began. When it returns, the directory leads to
    /// the successors.
    #[cold]
    #[inline(never)]
    pub(crate) fn replace_page<S: BuildHasher>(&self, page: &Page<K>, ctx: &Ctx<'_, K, S>) {
        self.replace(page, ctx, Evict::Stale);
    }

    /// Replaces a page, and evicts all keys that are not held, even if they were used recently.
    #[cold]
    pub(crate) fn replace_evicting_idle<S: BuildHasher>(
        &self,
        page: &Page<K>,
        ctx: &Ctx<'_, K, S>,
    ) {
        self.replace(page, ctx, Evict::Idle);
    }

    /// Replaces a page for a thread that inserts a key. Any number of threads insert, and only one sweeps. So the
    /// inserter ends the page's overdue sessions itself, or yields to a sweeper that is behind with its reports.
    #[cold]
    #[inline(never)]
    pub(crate) fn make_room<S: BuildHasher>(&self, page: &Page<K>, ctx: &Ctx<'_, K, S>) {
        self.replace(page, ctx, Evict::Overdue);
        if ctx.events.has_backpressure() {
            ctx.events.yield_to_sweeper(sweeper_lag(page, ctx.now), SLOTS as u32);
        }
    }

    #[inline(never)]
    pub(super) fn replace<S: BuildHasher>(
        &self,
        page: &Page<K>,
        ctx: &Ctx<'_, K, S>,
        evict: Evict,
    ) {
        // 1. Freeze the page. A CAS waits for its cache line, so all of them are requested first.
        page.prefetch();
        page.freeze();
        // 2. and 3., unless another thread has published successors already.
        let won =
            page.successors(ctx.pinned).is_none() && self.publish_replacement(page, ctx, evict);
        // 4. Every replacer moves the entries, as the winner may be suspended.
        self.directory.advance(page.hash_range(), &self.due_pages, ctx.pinned);
        if won {
            // No entry leads to the page any more, and none will again (invariant P11).
            self.arena.retire(NonNull::from(page));
        }
    }

    /// Splits a page, as a thread does that is suspended when it has moved the entries of the lower half.
    #[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
    pub(crate) fn split_halfway<S: BuildHasher>(&self, page: &Page<K>, ctx: &Ctx<'_, K, S>) {
        page.freeze();
        assert!(self.publish_replacement(page, ctx, Evict::Stale));
        self.directory.advance(page.hash_range().halves().0, &self.due_pages, ctx.pinned);
    }

    /// Builds the successors of a frozen page and publishes them. Returns whether this thread won: if not, the page has
    /// the successors of another thread.
    fn publish_replacement<S: BuildHasher>(
        &self,
        page: &Page<K>,
        ctx: &Ctx<'_, K, S>,
        evict: Evict,
    ) -> bool {
        // 2. Build the successors privately.
        let plan = self.plan(page, ctx, evict).with_ends(page, ctx);
        let draft = self.build_draft(page, &plan, ctx);
        // 3. Publish them.
        self.publish_draft(page, plan, draft, ctx)
    }

    /// Publishes the successors of a frozen page, and returns whether this thread won. That CAS chooses which resources
    /// are left behind, so only its winner counts and reports.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn publish_draft<S>(
        &self,
        page: &Page<K>,
        mut plan: ReplacementPlan<K>,
        draft: Draft<'_, K>,
        ctx: &Ctx<'_, K, S>,
    ) -> bool {
        // A split is counted first, so that a merge of its halves cannot be counted before it.
        let is_split = draft.high.is_some();
        if is_split {
            self.add_page();
        }
        let mut has_won = false;
        let mut publish = || {
            has_won = page.publish_successors(draft.successors(), ctx.pinned);
            has_won
        };
        let mut must_wake = false;
        match ctx.events.sink().filter(|_| plan.expired > 0) {
            Some(sink) => must_wake = sink.stage_all_if(&mut plan.ended, &mut publish),
            None => _ = publish(),
        }
        if !has_won {
            if is_split {
                self.remove_page();
            }
            return false;
        }
        draft.published();
        ctx.capacity.release(plan.evicted);
        ctx.stripes.add(Counter::Eviction, plan.evicted);
        ctx.stripes.add(Counter::Expiration, plan.expired - plan.reservations);
        if plan.expired > 0 && ctx.limits.binds {
            plan.measure_delays(page, ctx);
        }
        if must_wake {
            ctx.events.publish_staged(ctx.pinned);
        }
        for ended in plan.ended {
            ctx.events.emit_without_yield(ended, ctx.now, ctx.pinned);
        }
        true
    }

    /// Takes new pages, and copies to them what the plan keeps.
    fn build_draft<S: BuildHasher>(
        &self,
        old: &Page<K>,
        plan: &ReplacementPlan<K>,
        ctx: &Ctx<'_, K, S>,
    ) -> Draft<'_, K> {
        let range = old.hash_range();
        let mut window = ctx.window();
        if let Some((earliest, latest)) = plan.deadlines {
            window = window.covering_from(earliest).covering_until(latest);
        }
        let split = self.splits(range, plan, ctx);
        let draft = self.take_blanks(range, split, window, ctx);
        let mut low = Copier::new(old, draft.low.page(), ctx.now);
        let mut high = draft.high.as_ref().map(|high| Copier::new(old, high.page(), ctx.now));
        // One guard for all keys, not `Slot::clone_key` for each.
        cloning(|| {
            for index in Indices(plan.keep) {
                // SAFETY: the slot was found published, in a page that the caller's pin or linked peek protects.
                let key = unsafe { old.slot(index).with_key(K::clone) };
                // Only a split needs the hash. The slot's identity has the bits that choose its home.
                let is_upper = || {
                    let hash = Hash::of(ctx.hasher, &key);
                    hash.below_shard(ctx.limits.shard_bits) & range.half_bit() != 0
                };
                if cfg!(leasehold_loom) && high.is_none() {
                    // Models act in the middle of a copy through their hasher.
                    Hash::of(ctx.hasher, &key);
                }
                let half = high.as_mut().filter(|_| is_upper()).unwrap_or(&mut low);
                // SAFETY: the draft's pages are of this table, and not published yet.
                unsafe { half.copy(index, key, ctx) };
            }
        });
        low.finish();
        if let Some(high) = high {
            high.finish();
        }
        draft
    }

    fn take_blanks<S>(
        &self,
        range: HashRange,
        split: bool,
        window: TickWindow,
        ctx: &Ctx<'_, K, S>,
    ) -> Draft<'_, K> {
        if !split {
            let low = self.arena.take(window, range, ctx.stripes, ctx.pinned);
            return Draft { low, high: None };
        }
        let (low, high) = range.halves();
        let low = self.arena.take(window, low, ctx.stripes, ctx.pinned);
        let high = Some(self.arena.take(window, high, ctx.stripes, ctx.pinned));
        Draft { low, high }
    }
}

/// Fills a private page with copies from a frozen one.
pub(super) struct Copier<'a, K> {
    old: &'a Page<K>,
    new: &'a Page<K>,
    /// The present time of each page.
    old_time: u64,
    new_time: u64,
    /// When the sweeper must first visit a copy, in ticks of the new page.
    due: u64,
    copies: usize,
}

impl<'a, K: 'static> Copier<'a, K> {
    pub(super) fn new(old: &'a Page<K>, new: &'a Page<K>, now: u64) -> Self {
        Self {
            old,
            new,
            old_time: old.time(now),
            new_time: new.draft_time(now),
            due: NEVER,
            copies: 0,
        }
    }

    /// Continues with another frozen page.
    pub(super) fn turn_to(&mut self, old: &'a Page<K>, now: u64) {
        self.old = old;
        self.old_time = old.time(now);
    }

    /// Copies a slot: the same identity, stamp and state, and a tick of the new page for the same moment of the clock.
    ///
    /// # Safety
    ///
    /// Both pages are of the table of `ctx`, and the new one is private to the caller.
    #[inline]
    pub(super) unsafe fn copy<S>(&mut self, index: usize, key: K, ctx: &Ctx<'_, K, S>) {
        let Self { old, new, old_time, new_time, .. } = *self;
        let from = old.slot(index);
        let word = from.word();
        let mut tick = new.draft_time(old.clock_tick(word.tick()));
        if !word.is_leased() {
            // The last use is in the past. If the clock stepped back since, it seems to be in the future, and may be
            // beyond the range of the page.
            tick = tick.min(new_time);
        } else if word.is_far() {
            // The copy keeps its deadline. This is only when the sweeper next checks it.
            let left = word.ticks_left(0, ctx.now).min(ctx.limits.max_term);
            tick = new_time + left - 1;
        } else if word.is_valid(old_time) {
            // If the clock stepped back below the floor of the new page, the time of that page stands still for a
            // while. The lease keeps the time that it has left.
            let left = (word.tick() - old_time).min(ctx.limits.max_term);
            tick = tick.max(new_time + left);
        }
        // A later tick is possible only if the clock has jumped by more than a whole range.
        let tick = tick.min(DEADLINE_MAX);
        new.raise_top(tick);
        // The sweeper must look at a lease when its deadline is past, and at an idle resource two retentions after its
        // use.
        let idle = if word.is_leased() { 0 } else { 2 * ctx.limits.retention };
        self.due = self.due.min(past(tick + idle));
        self.copies += 1;
        let copied = from.copied(tick);
        let (index_in_new, slot) = new.first_never_used(copied.identity);
        if ctx.events.is_timed() {
            // SAFETY: the pages of such a table have room for the times; the new page is private.
            unsafe {
                grant_times::copy(old, index, copied.recorded_holder.is_some(), new, index_in_new);
            };
        }
        // SAFETY: the new page is private, and the slot never had a key in this life.
        unsafe { slot.restore(copied, key) };
    }

    /// Completes the header of the new page.
    pub(super) fn finish(self) {
        self.new.due.lower_quietly(self.due);
        self.new.count_copies(self.copies);
    }
}
