//! The items of a queue, and the workers that wait for them: plain data under a lock.
//!
//! ```text
//!  push ─> delayed ─> ready ─> claimed ─> finished, and removed
//!             ^         ^         │
//!             │         └─────────┤ given back, or the worker was lost
//!             └───────────────────┤ to be tried again later
//!                       ^         └ after too many failures ─> buried
//!                       └──────────── made ready again ───────────┘
//! ```
//!
//! An item of a [group](super::groups) is blocked before all this, until the earlier ones are finished or buried.
//!
//! If workers wait, no item is ready: [`State::serve`] runs at the end of every change, and reserves each ready item
//! for the worker that has waited longest. From then on the item counts as claimed. A worker that does not come for it
//! within its term loses it, as a worker does that hangs later.
//!
//! No code of the user's runs here. Keys, items, leases and wakers that leave the state are returned, and the caller
//! drops them when the lock is free.
//!
//! Times are in ticks of the leases' clock.

use core::task::Waker;
use core::time::Duration;
use core::{iter, mem};
use std::collections::{BTreeMap, BTreeSet};

use super::dues::Dues;
use super::entry::{Asker, ClaimId, Claimed, Entry, Failures, Item, Outcome, Reserved, Stage};
use super::groups::{Group, Groups};
use super::item::Stats;
use super::line::{GroupLines, ProducerLine, Tickets, WorkerLine};
use super::ready::Ready;
use crate::clock::TickRate;
use crate::collections::key_index::{Indexed, KeyIndex};
use crate::holder::{Cause, Holder, Watch};
use crate::id::Token;
use crate::monitor::queue::QueueMetrics;
use crate::store::key::Key;
use crate::sync::std_arc::Arc;
use crate::time::Timer;

/// Why an item is not added.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Rejected {
    Closed,
    Exists,
    Full,
    GroupFull(Group),
}

/// Why a worker that asks gets no item.
pub(super) enum NoItem {
    /// No item is ready.
    NotReady,
    /// First the caller must [look](State::next_due_claim) at claims that may be over.
    ClaimDue,
    Empty,
    Closed,
    WorkerEnded,
}

/// What is left of an item that was finished, for the caller to drop.
type Finished<K, T> = (Arc<Item<K, T>>, Option<Watch<K>>, Option<K>);

/// At least one in this many async requests yields although an item is ready.
const YIELD_INTERVAL: u8 = 128;
/// The time between two yields during a backlog. It is short because tokio checks its timers only every 61 polls.
const YIELD_SLICE: Duration = Duration::from_micros(20);

pub(super) struct State<K: Key, T> {
    entries: KeyIndex<Entry<K, T>>,
    ready: Ready,
    delayed: BTreeSet<(u64, u64, usize)>,
    groups: Groups,
    claimed_count: usize,
    dues: Dues,
    buried: BTreeMap<u64, usize>,
    /// By entry: the item that replaces a claimed one when the claim ends, and when it is ready.
    reruns: BTreeMap<usize, (Arc<Item<K, T>>, u64)>,
    waiting: WorkerLine,
    pub(super) producers: ProducerLine,
    group_producers: GroupLines,
    /// Items that are reserved for workers that waited, by their tickets.
    offers: BTreeMap<u64, usize>,
    /// Of the futures that wait until no item is claimed.
    drains: BTreeMap<u64, Waker>,
    /// To be woken when the lock is free.
    wakes: Vec<Waker>,
    /// Items that a rerun has replaced, to be dropped when the lock is free.
    replaced: Vec<Arc<Item<K, T>>>,
    /// Nothing waits, and there is nothing to wake, drop or schedule: a change ends by just releasing the lock.
    is_quiet: bool,
    pub(super) timer: Timer,
    /// Only the counters are kept up to date.
    totals: QueueMetrics,
    requests_since_yield: u8,
    /// When the time slice ends, or [`u64::MAX`] before the first yield of a backlog.
    yield_at: u64,
    rate: TickRate,
    /// The latest time that was read.
    now: u64,
    /// The time that was read last. It is earlier if the clock has stepped back.
    read: u64,
    /// The next place, ticket or number of a claim.
    next_number: u64,
    pub(super) max_attempts: u32,
    is_closed: bool,
    /// No item is delivered any more: the queue was drained, or its leases are closed.
    is_stopped: bool,
}

impl<K: Key, T> Indexed for State<K, T> {
    type Value = Entry<K, T>;
    type Candidate = Arc<Item<K, T>>;

    fn index(&self) -> &KeyIndex<Entry<K, T>> {
        &self.entries
    }

    fn candidate(entry: &Entry<K, T>) -> Arc<Item<K, T>> {
        entry.item.clone()
    }
}

impl<K: Key, T> State<K, T> {
    pub(super) fn new(rate: TickRate, max_attempts: u32) -> Self {
        Self {
            entries: KeyIndex::new(),
            ready: Ready::default(),
            delayed: BTreeSet::new(),
            groups: Groups::default(),
            claimed_count: 0,
            dues: Dues::default(),
            buried: BTreeMap::new(),
            reruns: BTreeMap::new(),
            waiting: WorkerLine::default(),
            producers: ProducerLine::new(),
            group_producers: GroupLines::new(),
            offers: BTreeMap::new(),
            drains: BTreeMap::new(),
            wakes: Vec::new(),
            replaced: Vec::new(),
            is_quiet: true,
            timer: Timer::default(),
            totals: QueueMetrics::default(),
            requests_since_yield: 0,
            yield_at: u64::MAX,
            rate,
            now: 0,
            read: 0,
            next_number: 0,
            max_attempts,
            is_closed: false,
            is_stopped: false,
        }
    }

    /// Returns the next number, for a place, a ticket or a claim. Later ones are larger.
    pub(super) fn number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    // ---- the end of each change ----------------------------------------------------------------

    /// Moves the time on before a change. Items whose delay is over become ready, and workers that wait get them.
    #[inline]
    pub(super) fn advance(&mut self, now: u64) {
        self.now = self.now.max(now);
        self.read = now;
        if !self.delayed.is_empty() {
            self.end_delays();
        }
        if !self.is_quiet {
            self.serve();
        }
    }

    fn end_delays(&mut self) {
        // A claim that expired earlier goes first. The caller of `next_due_claim` advances again after each one.
        let limit = self.dues.first(&self.entries, self.now).map_or(self.now, |(due, _)| due);
        while let Some(&(until, _, id)) = self.delayed.first().filter(|first| first.0 <= limit) {
            self.delayed.pop_first();
            self.schedule(id, until);
        }
    }

    #[inline]
    pub(super) fn is_quiet(&self) -> bool {
        self.is_quiet
    }

    /// Reserves ready items and free capacity for those that wait, and wakes those that have nothing to wait for.
    pub(super) fn serve(&mut self) {
        while self.ready.len() > 0 && !self.is_stopped {
            let Some((ticket, asker, waker)) = self.waiting.pop() else { break };
            let id = self.reserve_first(ticket, asker);
            self.offers.insert(ticket, id);
            self.wakes.push(waker);
        }
        if self.is_over() {
            self.wakes.extend(iter::from_fn(|| self.waiting.pop()).map(|(_, _, waker)| waker));
        } else if self.len() == 0 {
            self.wakes.extend(iter::from_fn(|| self.waiting.pop_until_empty()));
        }
        self.producers.admit(self.len(), &mut self.wakes);
        if self.claimed_count == 0 && !self.drains.is_empty() {
            self.wakes.extend(mem::take(&mut self.drains).into_values());
        }
    }

    /// Takes the wakers to wake and the items to drop. The caller also sets the [next timer](Self::next_timer).
    pub(super) fn take_deferred(&mut self) -> (Vec<Waker>, Vec<Arc<Item<K, T>>>) {
        self.is_quiet =
            self.waiting.is_empty() && self.producers.is_empty() && self.drains.is_empty();
        (mem::take(&mut self.wakes), mem::take(&mut self.replaced))
    }

    /// Returns the number of items that are ready, delayed or claimed.
    fn len(&self) -> usize {
        self.entries.len() - self.buried.len()
    }

    /// Returns whether no worker is given an item any more.
    fn is_over(&self) -> bool {
        self.is_stopped || self.is_closed && self.len() == 0
    }

    /// Returns the tick for which the timer has to be set, if any.
    ///
    /// Delays need one only while workers wait. Claims always do: the queue does not see renewals, so it could not tell
    /// afterwards when a lease had expired.
    pub(super) fn next_timer(&mut self) -> Option<u64> {
        let claim = self.dues.first(&self.entries, self.timer.tick()).map(|(due, _)| due);
        let delayed =
            self.delayed.first().filter(|_| !self.waiting.is_empty()).map(|first| first.0);
        claim.into_iter().chain(delayed).min().filter(|at| *at < self.timer.tick())
    }

    /// Notes that the timer has fired, so that the next change sets another.
    pub(super) fn clear_timer(&mut self) {
        self.is_quiet = false;
        self.timer.clear();
    }

    // ---- items by key --------------------------------------------------------------------------

    /// Adds an item. `existing` is the entry that has its key, and `tickets` the producer's places in line.
    pub(super) fn push(
        &mut self,
        item: &Arc<Item<K, T>>,
        hash: u64,
        existing: Option<usize>,
        lease_key: &mut Option<K>,
        tickets: &Tickets,
    ) -> Result<(), Rejected> {
        // A producer that waited was woken by the stop, and has no capacity reserved.
        if self.is_closed || self.is_stopped && !tickets.is_empty() {
            return Err(Rejected::Closed);
        }
        if existing.is_some() && !item.options.rerun {
            return Err(Rejected::Exists);
        }
        let needs_room = existing.is_none_or(|id| matches!(self.entries[id].stage, Stage::Buried));
        // Without delivery, the room would never come.
        let full = |rejected| Err(if self.is_stopped { Rejected::Closed } else { rejected });
        if let Some(group) = item.options.group {
            let is_in_group = |id: usize| self.entries[id].item.options.group == Some(group);
            let ticket = tickets.group.map(|(_, ticket)| ticket);
            if (needs_room || !existing.is_some_and(is_in_group))
                && !self.group_producers.has_room(group, self.groups.len(group), ticket)
            {
                return full(Rejected::GroupFull(group));
            }
        }
        if needs_room && !self.producers.has_room(self.len(), tickets.queue) {
            return full(Rejected::Full);
        }
        let ready_at = self.after(item.options.delay);
        if let Some(id) = existing {
            self.rerun(id, item.clone(), ready_at);
        } else {
            let id = self.entries.insert(hash, Entry::new(item.clone(), lease_key.take()));
            self.schedule(id, ready_at);
        }
        Ok(())
    }

    /// Queues a producer at its full group, or else at the queue. Returns the waker that it waited with before.
    pub(super) fn wait_for_room(
        &mut self,
        group: Option<Group>,
        tickets: &mut Tickets,
        waker: Waker,
    ) -> Option<Waker> {
        self.is_quiet = false;
        let Some(group) = group else {
            let ticket = *tickets.queue.get_or_insert_with(|| self.number());
            return self.producers.join(ticket, waker);
        };
        // The group may have filled up while the producer waited at the queue.
        let former = tickets.queue.take().and_then(|ticket| self.producers.leave(ticket));
        let (_, ticket) = *tickets.group.get_or_insert_with(|| (group, self.number()));
        self.group_producers.join(group, ticket, waker).or(former)
    }

    /// Takes a producer out of its lines, and passes its reservations on. Returns its waker.
    #[inline]
    pub(super) fn leave_producers(&mut self, tickets: &mut Tickets) -> Option<Waker> {
        let waker = tickets.queue.take().and_then(|ticket| self.producers.leave(ticket));
        let Some((group, ticket)) = tickets.group.take() else { return waker };
        let waker = self.group_producers.leave(group, ticket).or(waker);
        self.admit_to_group(group);
        waker
    }

    /// Reserves the free capacity of a group for the producers that wait for it.
    fn admit_to_group(&mut self, group: Group) {
        self.group_producers.admit(group, self.groups.len(group), &mut self.wakes);
        self.is_quiet &= self.wakes.is_empty();
    }

    pub(super) fn set_group_capacity(&mut self, items: usize) {
        let waited_for = self.group_producers.set_capacity(items);
        waited_for.into_iter().for_each(|group| self.admit_to_group(group));
    }

    /// Replaces the item of an entry, now or when its claim ends.
    fn rerun(&mut self, id: usize, item: Arc<Item<K, T>>, ready_at: u64) {
        let entry = &self.entries[id];
        let has_same_priority = entry.item.options.priority == item.options.priority;
        let has_same_group = entry.item.options.group == item.options.group;
        match entry.stage {
            Stage::Claimed(_) => {
                self.replaced.extend(self.reruns.insert(id, (item, ready_at)).map(|(old, _)| old));
                self.is_quiet = false;
            }
            // It keeps its place. Otherwise a key that is updated often would never reach the front.
            Stage::Ready if has_same_priority && has_same_group && ready_at <= self.now => {
                self.replace(id, item);
            }
            Stage::Blocked if has_same_group => {
                self.replace(id, item);
                let entry = &mut self.entries[id];
                // Without a delay it keeps its age, as a ready item does.
                entry.since =
                    if ready_at <= self.now { entry.since.min(ready_at) } else { ready_at };
                let group = entry.item.options.group.expect("only a group blocks");
                self.groups.remove_blocked(group, entry.place);
                self.groups.admit(group, entry.place, id, entry.since);
            }
            _ => {
                self.leave_stage(id);
                self.replace(id, item);
                self.schedule(id, ready_at);
            }
        }
    }

    fn replace(&mut self, id: usize, item: Arc<Item<K, T>>) {
        let entry = &mut self.entries[id];
        (entry.failures, entry.drops) = (None, 0);
        let left = entry.item.options.group.filter(|old| Some(*old) != item.options.group);
        self.replaced.push(mem::replace(&mut entry.item, item));
        left.into_iter().for_each(|group| self.leave_group(group, id));
        self.is_quiet = false;
    }

    /// Removes an item that is in no stage any more.
    #[inline(always)]
    fn remove(&mut self, id: usize) -> Entry<K, T> {
        let entry = self.entries.remove(id);
        if let Some(group) = entry.item.options.group {
            self.leave_group(group, id);
        }
        entry
    }

    /// Removes an item that no worker has.
    pub(super) fn remove_unclaimed(&mut self, id: usize) -> Option<Entry<K, T>> {
        if let Stage::Claimed(_) = self.entries[id].stage {
            return None;
        }
        self.leave_stage(id);
        let entry = self.remove(id);
        self.shrink_if_idle();
        Some(entry)
    }

    /// Frees the memory of a burst, if no item is ready or claimed. That moves entries, which only claims refer to from
    /// outside. A stale [`ClaimId`] stays harmless, as no claim has its number.
    ///
    /// This takes time in proportion to the burst, so a worker does it when it finds no item, not when it finishes one.
    #[inline(always)]
    fn shrink_if_idle(&mut self) {
        if self.ready.len() == 0 && self.claimed_count == 0 && self.entries.is_sparse() {
            self.shrink();
        }
    }

    #[cold]
    fn shrink(&mut self) {
        let old = Vec::from_iter(self.entries.iter().map(|(id, _)| id));
        let moved = |id: usize| old.partition_point(|other| *other < id);
        self.entries.compact();
        (self.ready, self.dues) = Default::default();
        for (at, place, id) in mem::take(&mut self.delayed) {
            self.delayed.insert((at, place, moved(id)));
        }
        self.buried.values_mut().for_each(|id| *id = moved(*id));
        self.groups.shrink(moved);
    }

    /// Makes a buried item ready again, with no failed attempts. `false`: it is not buried.
    pub(super) fn unbury(&mut self, id: usize) -> bool {
        let is_buried = matches!(self.entries[id].stage, Stage::Buried);
        if is_buried {
            self.leave_stage(id);
            let failures = &mut self.entries[id].failures;
            *failures = failures.take().map(|failures| {
                Arc::new(Failures { count: 0, last_error: failures.last_error.clone() })
            });
            self.schedule(id, self.now);
        }
        is_buried
    }

    // ---- stages --------------------------------------------------------------------------------

    /// Takes an item out of the set of its stage.
    fn leave_stage(&mut self, id: usize) -> Stage<K> {
        let entry = &mut self.entries[id];
        let stage = mem::replace(&mut entry.stage, Stage::Ready);
        match &stage {
            Stage::Ready => self.ready.remove(entry.item.options.priority, entry.place),
            Stage::Delayed => _ = self.delayed.remove(&(entry.since, entry.place, id)),
            Stage::Blocked => {
                let group = entry.item.options.group.expect("only a group blocks");
                self.groups.remove_blocked(group, entry.place);
            }
            Stage::Claimed(_) => {
                self.claimed_count -= 1;
                self.dues.clean(&self.entries, self.claimed_count);
            }
            Stage::Buried => _ = self.buried.remove(&entry.place),
        }
        stage
    }

    /// Returns a time in ticks, rounded up, so that nothing comes early.
    fn ticks(&self, time: Duration) -> u64 {
        let ticks = self.rate.ticks_floor(time);
        ticks.saturating_add(u64::from(self.rate.duration_floor(ticks) < time))
    }

    /// Returns the tick at which a delay ends that starts now.
    fn after(&self, delay: Duration) -> u64 {
        if delay.is_zero() { self.now } else { self.now.saturating_add(self.ticks(delay)) }
    }

    /// Makes an item ready from a past or future tick on, behind the ready items of its priority.
    fn schedule(&mut self, id: usize, at: u64) {
        let place = self.number();
        let entry = &mut self.entries[id];
        (entry.place, entry.since) = (place, at);
        if entry.item.options.group.is_some_and(|group| !self.groups.admit(group, place, id, at)) {
            entry.stage = Stage::Blocked;
        } else if at <= self.now {
            entry.stage = Stage::Ready;
            self.ready.push(entry.item.options.priority, place, id);
        } else {
            entry.stage = Stage::Delayed;
            self.delayed.insert((at, place, id));
        }
    }

    /// Buries an item: it is not tried again.
    fn bury(&mut self, id: usize) {
        let place = self.number();
        let entry = &mut self.entries[id];
        (entry.stage, entry.place) = (Stage::Buried, place);
        self.buried.insert(place, id);
        self.totals.dead_letters += 1;
        if let Some(group) = entry.item.options.group {
            self.leave_group(group, id);
        }
    }

    /// Unblocks the next item of a group, if the entry was its head.
    #[inline(never)]
    fn leave_group(&mut self, group: Group, id: usize) {
        if let Some(next) = self.groups.advance(group, id) {
            self.schedule(next, self.entries[next].since.max(self.now));
        }
        self.admit_to_group(group);
    }

    // ---- claims --------------------------------------------------------------------------------

    /// Reserves the first ready item.
    fn reserve_first(&mut self, number: u64, asker: Asker) -> usize {
        let id = self.ready.pop().expect("the caller found a ready item");
        let own_term = self.entries[id].item.options.term;
        let term = own_term.map_or(asker.term, |term| self.ticks(term));
        // When a lease expires that is granted now and not renewed. If it is granted later, the look comes too early,
        // and there is another one.
        let due = self.now.saturating_add(term).saturating_add(term / 4);
        let Asker { worker, is_panicking: was_panicking, is_runner: is_of_runner, .. } = asker;
        let claimed = Claimed {
            number,
            worker,
            due,
            term,
            was_panicking,
            is_ending: false,
            is_of_runner,
            is_in_batch: false,
            delay_if_lost: 0,
            lease: None,
        };
        // A ready stage has nothing to drop. If it were dropped, the new one would be made elsewhere and moved.
        mem::forget(mem::replace(&mut self.entries[id].stage, Stage::Claimed(claimed)));
        self.claimed_count += 1;
        self.dues.push(due, ClaimId { number, entry: id }, worker);
        self.is_quiet &= due >= self.timer.tick();
        id
    }

    /// Hands a reserved item out. If `holder` can be granted the lease now, that saves the worker a
    /// [confirmation](Self::confirm).
    #[inline(always)]
    pub(super) fn reserved(
        &mut self,
        id: usize,
        number: u64,
        holder: Option<&Holder<K>>,
    ) -> Reserved<K, T> {
        let token = Token::new(self.number()).expect("not 0");
        let entry = &mut self.entries[id];
        let holder = holder.filter(|_| entry.item.options.term.is_none());
        let lease = holder.and_then(|it| it.claim_now(&mut entry.lease_key, token, self.read));
        if let (Stage::Claimed(claimed), Some(lease)) = (&mut entry.stage, &lease) {
            claimed.lease = Some(lease.watch());
        }
        Reserved {
            id: ClaimId { entry: id, number },
            item: entry.item.clone(),
            failures: entry.failures.clone(),
            token,
            lease,
        }
    }

    /// Reserves the next item for a worker, for [`reserved`](Self::reserved) to hand it out. If there is none and the
    /// worker has given a waker, the worker draws a ticket and waits in line; `waker` is then the one that it waited
    /// with before.
    pub(super) fn ask(
        &mut self,
        asker: Asker,
        until_empty: bool,
        ticket: &mut Option<u64>,
        waker: &mut Option<Waker>,
    ) -> Result<(usize, u64), NoItem> {
        if self.is_claim_due() {
            return Err(NoItem::ClaimDue);
        }
        if asker.is_ended {
            return Err(NoItem::WorkerEnded);
        }
        if let Some(number) = *ticket {
            if let Some(id) = self.offers.remove(&number) {
                *ticket = None;
                if let Some(claimed) = self.claimed(ClaimId { entry: id, number }) {
                    claimed.was_panicking = asker.is_panicking;
                }
                return Ok((id, number));
            }
            if let Some(former) = self.waiting.leave(number) {
                let waker = waker.replace(former).expect("a request with a ticket is being polled");
                self.waiting.join(number, asker, until_empty, waker);
                return Err(NoItem::NotReady);
            }
            // The worker did not come for its item in time, or there is nothing to wait for.
            *ticket = None;
        }
        if self.is_over() {
            return Err(NoItem::Closed);
        }
        if self.ready.len() > 0 {
            let number = self.number();
            return Ok((self.reserve_first(number, asker), number));
        }
        self.shrink_if_idle();
        if until_empty && self.len() == 0 {
            return Err(NoItem::Empty);
        }
        if let Some(waker) = waker.take() {
            let number = self.number();
            self.waiting.join(number, asker, until_empty, waker);
            self.is_quiet = false;
            *ticket = Some(number);
        }
        Err(NoItem::NotReady)
    }

    /// Returns whether an async request should yield first, so that a backlog does not starve the thread's other tasks.
    pub(super) fn should_yield(&mut self) -> bool {
        if self.ready.len() == 0 {
            self.yield_at = u64::MAX;
            return false;
        }
        self.requests_since_yield += 1;
        // Never twice in a row: a caller that polls each request only once must make progress.
        let interval = if self.now >= self.yield_at { 2 } else { YIELD_INTERVAL };
        let yields = self.requests_since_yield >= interval;
        if yields {
            (self.requests_since_yield, self.yield_at) = (0, self.after(YIELD_SLICE));
        }
        yields
    }

    /// Returns whether the next ready item may join the batch that starts with the claim `first`.
    pub(super) fn may_join_batch(&mut self, first: ClaimId) -> bool {
        let Some(next) = self.ready.firsts().next() else { return false };
        self.claimed(first).is_some()
            && !self.entries[first.entry].is_suspect()
            && !self.entries[next].is_suspect()
    }

    pub(super) fn mark_batch(&mut self, claims: impl Iterator<Item = ClaimId>) {
        for id in claims {
            if let Some(claimed) = self.claimed(id) {
                claimed.is_in_batch = true;
            }
        }
    }

    pub(super) fn delay_if_lost(&mut self, id: ClaimId, delay: Duration) {
        let delay = self.ticks(delay);
        if let Some(claimed) = self.claimed(id) {
            claimed.delay_if_lost = delay;
        }
    }

    /// Takes a worker out of the line. Returns the item that was reserved for it meanwhile, or its waker.
    pub(super) fn leave(&mut self, ticket: u64) -> Result<Reserved<K, T>, Option<Waker>> {
        match self.offers.remove(&ticket) {
            Some(id) => Ok(self.reserved(id, ticket, None)),
            None => Err(self.waiting.leave(ticket)),
        }
    }

    /// Returns a claim, if it is the current one of its item.
    fn claimed(&mut self, id: ClaimId) -> Option<&mut Claimed<K>> {
        match &mut self.entries.get_mut(id.entry)?.stage {
            Stage::Claimed(claimed) if claimed.number == id.number => Some(claimed),
            _ => None,
        }
    }

    /// Notes the lease of a worker that has come for its item. `false`: it came too late.
    pub(super) fn confirm(&mut self, id: ClaimId, lease: &mut Option<Watch<K>>) -> bool {
        let claimed = self.claimed(id);
        claimed.map(|claimed| mem::swap(&mut claimed.lease, lease)).is_some()
    }

    /// Changes when to look at a claim. `false`: it is not the current one.
    pub(super) fn look_at(&mut self, id: ClaimId, due: u64) -> bool {
        let Some(claimed) = self.claimed(id) else { return false };
        claimed.due = due;
        if due < u64::MAX {
            let worker = claimed.worker;
            self.dues.push(due, id, worker);
            self.is_quiet &= due >= self.timer.tick();
        }
        self.dues.clean(&self.entries, self.claimed_count);
        true
    }

    /// Schedules the next look at a claim after some time, if it is the current one and its result is not being handed
    /// on. The queue is not told when a revocation shortens a long grace, so it looks at least every 1.25 terms.
    pub(super) fn look_at_after(&mut self, id: ClaimId, time: u64) {
        let Some(claimed) = self.claimed(id).filter(|it| it.due < u64::MAX) else { return };
        let time = time.min(claimed.term.saturating_add(claimed.term.div_ceil(4)));
        // By the time of the queue, which never goes back: a clock may.
        self.look_at(id, self.now.saturating_add(time));
    }

    /// Returns whether the worker of a claim, which has released its lease, may still be about to end the claim. It has
    /// a term for that, from the first call on.
    pub(super) fn is_ending(&mut self, id: ClaimId, found_due: u64) -> bool {
        let Some(claimed) = self.claimed(id) else { return false };
        if claimed.due != found_due {
            // Another thread has checked the same claim meanwhile.
            return true;
        }
        let was_ending = mem::replace(&mut claimed.is_ending, true);
        let term = claimed.term;
        if !was_ending {
            self.look_at_after(id, term);
        }
        !was_ending
    }

    /// Ends a claim whose lease is over, unless its result is being handed on: the worker may have begun that since the
    /// caller looked.
    pub(super) fn end_lost(
        &mut self,
        id: ClaimId,
        cause: Option<Cause>,
        at: u64,
    ) -> Option<Stage<K>> {
        let claimed = self.claimed(id).filter(|claimed| claimed.due < u64::MAX)?;
        let outcome = match cause {
            Some(Cause::Revoked) if claimed.is_of_runner => Outcome::NotClaimed,
            Some(cause) => Outcome::Crashed(format!("the worker lost its lease: {cause}").into()),
            None => Outcome::Crashed("the worker lost its lease".into()),
        };
        self.end_at(id, outcome, at)
    }

    /// Schedules a look at a claim as soon as the lock is free, if it is the current one.
    pub(super) fn look_at_now(&mut self, id: ClaimId) {
        let now = self.now;
        if self.claimed(id).is_some_and(|claimed| claimed.due > now) {
            self.look_at(id, now);
        }
    }

    /// Finishes an item that has no rerun. `None`: the claim is not the current one.
    #[inline(always)]
    pub(super) fn finish(&mut self, id: ClaimId) -> Option<Finished<K, T>> {
        self.claimed(id)?;
        self.totals.finished += 1;
        let Entry { item, lease_key, stage, .. } = self.remove(id.entry);
        self.claimed_count -= 1;
        self.dues.clean(&self.entries, self.claimed_count);
        let Stage::Claimed(Claimed { lease, .. }) = stage else { unreachable!("it was claimed") };
        Some((item, lease, lease_key))
    }

    #[inline(always)]
    pub(super) fn has_rerun(&self, id: ClaimId) -> bool {
        !self.reruns.is_empty() && self.reruns.contains_key(&id.entry)
    }

    /// Ends a claim and keeps its entry. `None`: it is not the current one, and nothing changes.
    pub(super) fn end(&mut self, id: ClaimId, outcome: Outcome) -> Option<Stage<K>> {
        self.end_at(id, outcome, self.now)
    }

    /// Ends a claim as of the tick `at`, which is in the past if its lease expired unnoticed.
    fn end_at(&mut self, id: ClaimId, outcome: Outcome, at: u64) -> Option<Stage<K>> {
        let Claimed { is_in_batch, delay_if_lost, .. } = *self.claimed(id)?;
        let (stage, id) = (self.leave_stage(id.entry), id.entry);
        if let Some((item, ready_at)) = self.reruns.remove(&id) {
            self.totals.finished += u64::from(matches!(outcome, Outcome::Finished));
            // The newer item supersedes this one, whatever the outcome.
            self.replace(id, item);
            self.schedule(id, ready_at.max(at));
            return Some(stage);
        }
        let entry = &mut self.entries[id];
        let has_attempts = entry.attempts().saturating_add(1) < self.max_attempts;
        match outcome {
            Outcome::Finished => unreachable!("a rerun stays until its claim ends"),
            Outcome::NotClaimed => self.ready.restore(entry.item.options.priority, entry.place, id),
            Outcome::KeyHeld(delay) => self.schedule(id, self.after(delay)),
            Outcome::Dropped => {
                let backoff = entry.count_drop();
                self.schedule(id, self.after(backoff));
            }
            Outcome::Failed(error, delay) => {
                self.fail(id, error, has_attempts.then_some(self.after(delay)));
            }
            Outcome::Crashed(error) => {
                let retry_at =
                    if delay_if_lost == 0 { at } else { self.now.saturating_add(delay_if_lost) };
                // Any item of a batch may have caused the crash, so each one is tried alone before it is buried.
                self.fail(id, error, (has_attempts || is_in_batch).then_some(retry_at));
            }
            Outcome::Buried(error) => self.fail(id, error, None),
        }
        Some(stage)
    }

    /// Counts a failed attempt. Buries the item unless there is a tick for its retry.
    fn fail(&mut self, id: usize, last_error: Arc<str>, retry_at: Option<u64>) {
        let entry = &mut self.entries[id];
        let count = entry.attempts().saturating_add(1);
        (entry.failures, entry.drops) = (Some(Arc::new(Failures { count, last_error })), 0);
        let Some(retry_at) = retry_at else { return self.bury(id) };
        self.totals.retries += 1;
        self.schedule(id, retry_at);
    }

    /// Returns how the lease of a claim ended, which its worker has dropped, and whether the worker was panicking when
    /// it claimed the item. `None`: there was no lease yet.
    pub(super) fn cause(&mut self, id: ClaimId) -> Option<(Cause, bool)> {
        let claimed = self.claimed(id)?;
        Some((claimed.lease.as_ref()?.cause()?, claimed.was_panicking))
    }

    // ---- claims that may be over ---------------------------------------------------------------

    /// Returns whether there is a claim whose lease may be over by now.
    pub(super) fn is_claim_due(&mut self) -> bool {
        self.dues.first(&self.entries, self.now).is_some()
    }

    /// Returns the next claim whose lease may be over, and since when. The caller checks the lease when the lock is
    /// free, and then ends or reschedules the claim. Until then it stays due, so that no other thread mistakes it for
    /// valid.
    pub(super) fn next_due_claim(&mut self) -> Option<(ClaimId, Watch<K>, u64)> {
        loop {
            let (due, id) = self.dues.first(&self.entries, self.now)?;
            if let Some(watch) = self.claimed(id)?.lease.clone() {
                return Some((id, watch, due));
            }
            // The worker did not come for the item.
            self.offers.remove(&id.number);
            self.end(id, Outcome::NotClaimed);
            self.end_delays();
        }
    }

    /// Ends the waits of a worker. Returns its leases.
    pub(super) fn end_worker(&mut self, worker: u64) -> Vec<Watch<K>> {
        self.wakes.extend(iter::from_fn(|| self.waiting.pop_of_worker(worker)));
        let own = self.claims_of(worker).into_iter();
        own.filter_map(|id| self.claimed(id)?.lease.clone()).collect()
    }

    /// Schedules a look at the claims of a worker as soon as the lock is free.
    pub(super) fn look_at_worker(&mut self, worker: u64) {
        for id in self.claims_of(worker) {
            self.look_at_now(id);
        }
    }

    /// Returns the claims of a worker, except those whose results are being handed on.
    fn claims_of(&mut self, worker: u64) -> Vec<ClaimId> {
        let mut own = self.dues.of_worker(&self.entries, worker);
        own.retain(|id| self.claimed(*id).is_some_and(|claimed| claimed.due < u64::MAX));
        own
    }

    // ---- the whole queue -----------------------------------------------------------------------

    pub(super) fn close(&mut self) {
        self.is_closed = true;
        self.dismiss_producers();
    }

    fn dismiss_producers(&mut self) {
        self.producers.admit_all(&mut self.wakes);
        self.group_producers.admit_all(&mut self.wakes);
        self.is_quiet = false;
    }

    pub(super) fn drain(&mut self) {
        self.is_closed = true;
        self.stop_delivery();
    }

    /// Gives no item to a worker any more. Items that are reserved for workers that waited are taken back.
    pub(super) fn stop_delivery(&mut self) {
        self.is_stopped = true;
        self.dismiss_producers();
        for (number, entry) in mem::take(&mut self.offers) {
            self.end(ClaimId { entry, number }, Outcome::NotClaimed);
        }
    }

    /// Waits until no item is claimed, and then takes all that are ready or delayed, in their order. `waker` is then
    /// one that is not needed.
    pub(super) fn take_rest(
        &mut self,
        ticket: u64,
        waker: &mut Option<Waker>,
    ) -> Option<Vec<Entry<K, T>>> {
        if self.claimed_count > 0 {
            *waker = waker.take().and_then(|waker| self.drains.insert(ticket, waker));
            self.is_quiet = false;
            return None;
        }
        let ready = iter::from_fn(|| self.ready.pop());
        let delayed = mem::take(&mut self.delayed).into_iter().map(|(_, _, id)| id);
        let blocked = mem::take(&mut self.groups).into_blocked();
        let rest: Vec<usize> = ready.chain(delayed).chain(blocked).collect();
        Some(rest.into_iter().map(|id| self.remove(id)).collect())
    }

    /// Removes a future that waits until no item is claimed.
    pub(super) fn leave_drain(&mut self, ticket: u64) -> Option<Waker> {
        self.drains.remove(&ticket)
    }

    /// Returns the buried items whose places come after `place`.
    pub(super) fn buried_after(&self, place: u64) -> impl Iterator<Item = &Entry<K, T>> {
        self.buried.range(place + 1..).map(|(_, id)| &self.entries[*id])
    }

    pub(super) fn stats(&self) -> Stats {
        let oldest = self.ready.firsts().map(|id| self.entries[id].since).min();
        let blocked_for = self.groups.blocked_since().and_then(|since| self.now.checked_sub(since));
        Stats {
            ready: self.ready.len(),
            claimed: self.claimed_count,
            delayed: self.delayed.len() + self.groups.blocked_count(),
            buried: self.buried.len(),
            oldest: oldest.map(|since| self.rate.duration_floor(self.now - since)),
            oldest_blocked: blocked_for.map(|ticks| self.rate.duration_floor(ticks)),
        }
    }

    pub(super) fn metrics(&self) -> QueueMetrics {
        let Stats { ready, claimed, delayed, buried, oldest, oldest_blocked } = self.stats();
        let [ready, claimed, delayed, buried] =
            [ready, claimed, delayed, buried].map(|it| it as u64);
        QueueMetrics { ready, claimed, delayed, buried, oldest, oldest_blocked, ..self.totals }
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn finishing_compacts_the_heap_of_claims() {
        let mut state = State::<u64, ()>::new(TickRate::from_nanos(1_000).unwrap(), 5);
        let asker = Asker {
            worker: 1,
            term: 1_000_000,
            is_ended: false,
            is_panicking: false,
            is_runner: false,
        };
        let item = Arc::new(Item { key: 1, value: Arc::new(()), options: Default::default() });
        for _ in 0..1_000 {
            assert!(state.push(&item, 1, None, &mut None, &Tickets::default()).is_ok());
            let (entry, number) = state.ask(asker, false, &mut None, &mut None).ok().unwrap();
            assert!(state.finish(ClaimId { entry, number }).is_some());
        }
        assert!(state.dues.is_compact());
    }
}
