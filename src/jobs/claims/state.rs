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
//!
//! An item passes through [`admission`], [`queueing`], [`delivery`] and [`ending`]. If its worker is lost, [`expiry`] ends
//! the claim. [`burial`] has the limits on attempts and dead letters, and [`repeats`] the periodic items. This file has what
//! concerns the whole queue.

mod admission;
mod burial;
mod delivery;
mod ending;
mod expiry;
mod queueing;
mod repeats;

use core::mem;
use core::task::Waker;
use core::time::Duration;
use std::collections::BTreeMap;

use super::backlog::Backlog;
use super::claimed::Claimed;
use super::deferred::{Deferred, Leftover};
use super::dues::Dues;
use super::entry::{ClaimId, Entry, Item, Outcome, Stage};
use super::groups::{Group, Groups};
use super::item::Stats;
use super::line::{GroupLines, ProducerLine, WorkerLine};
use crate::clock::TickRate;
use crate::clock::token_base::{TokenBase, TokenCounter};
use crate::collections::id_map::IdMap;
use crate::collections::key_index::{Indexed, KeyIndex};
use crate::key::Key;
use crate::monitor::queue::QueueMetrics;
use crate::sync::std_arc::Arc;
use crate::timers::Timer;

/// Why an item is not added.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Rejected {
    Closed,
    Exists,
    Buried,
    Full,
    GroupFull(Group),
}

/// Why a worker that asks gets no item.
pub(super) enum NoItem {
    /// No item is ready.
    NotReady,
    /// First the caller must [check](State::next_due_claim) the claims that are due.
    ClaimDue,
    /// Items were [buried](State::bury_long_retries), and the caller must ask again.
    AskAgain,
    Empty,
    Closed,
    WorkerEnded,
}

pub(super) struct State<K: Key, T> {
    entries: KeyIndex<Entry<K, T>>,
    backlog: Backlog,
    groups: Groups,
    claimed_count: usize,
    dues: Dues,
    buried: BTreeMap<u64, usize>,
    /// By entry: the item that replaces a claimed one when the claim ends, and when it is ready.
    reruns: BTreeMap<usize, (Arc<Item<K, T>>, u64)>,
    /// By place: the periodic items that a closed queue keeps for a drain.
    next_runs: BTreeMap<u64, usize>,
    /// By the number of a claim: the delay after which its item repeats if the attempt fails.
    repeats_if_failed: IdMap<Duration>,
    waiting: WorkerLine,
    pub(super) producers: ProducerLine,
    group_producers: GroupLines,
    /// Items that are reserved for workers that waited, by their tickets.
    offers: BTreeMap<u64, usize>,
    /// Of the futures that wait until no item is claimed.
    drains: BTreeMap<u64, Waker>,
    /// To be woken when the lock is free.
    wakes: Vec<Waker>,
    pub(super) deferred: Deferred<K, T>,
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
    tokens: TokenCounter,
    /// `None` unless the user has set it.
    max_attempts: Option<u32>,
    max_buried: usize,
    /// No item is accepted any more: the queue was closed or drained, or has no handle left.
    is_closed: bool,
    /// The queue was closed or drained. One that has only lost its handles still repeats items, as nobody could drain it.
    ends_repeats: bool,
    /// A worker has asked for a repeat.
    has_repeats: bool,
    /// No item is delivered any more: the queue was drained, or its leases are closed.
    is_stopped: bool,
}

/// Returns a time in ticks, rounded up, so that nothing comes early.
fn ticks_ceil(rate: TickRate, time: Duration) -> u64 {
    let ticks = rate.ticks_floor(time);
    ticks.saturating_add(u64::from(rate.duration_floor(ticks) < time))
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
    pub(super) fn new(rate: TickRate) -> Self {
        Self {
            entries: KeyIndex::new(),
            backlog: Backlog::default(),
            groups: Groups::default(),
            claimed_count: 0,
            dues: Dues::default(),
            buried: BTreeMap::new(),
            reruns: BTreeMap::new(),
            next_runs: BTreeMap::new(),
            repeats_if_failed: IdMap::default(),
            waiting: WorkerLine::default(),
            producers: ProducerLine::new(),
            group_producers: GroupLines::new(),
            offers: BTreeMap::new(),
            drains: BTreeMap::new(),
            wakes: Vec::new(),
            deferred: Deferred::new(),
            timer: Timer::default(),
            totals: QueueMetrics::with_new_source(),
            requests_since_yield: 0,
            yield_at: u64::MAX,
            rate,
            now: 0,
            read: 0,
            next_number: 0,
            tokens: TokenCounter::new(TokenBase::new()),
            max_attempts: None,
            max_buried: burial::DEAD_LETTERS,
            is_closed: false,
            ends_repeats: false,
            has_repeats: false,
            is_stopped: false,
        }
    }

    /// Returns the next number, for a place, a ticket or a claim. Later ones are larger.
    pub(super) fn number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    /// Moves the time on before a change. Items whose delay is over become ready, and workers that wait get them.
    #[inline]
    pub(super) fn advance(&mut self, now: u64) {
        self.now = self.now.max(now);
        self.read = now;
        if self.backlog.has_delayed() {
            self.end_delays();
            if !self.waiting.is_empty() && self.backlog.has_ready() {
                self.serve();
            }
        }
    }

    /// Returns whether a change can end by just releasing the lock: there is nothing to serve, wake, drop, log or schedule.
    #[inline(always)]
    pub(super) fn is_quiet(&self) -> bool {
        // All are nearly always empty, so one branch is cheaper than four.
        let is_idle = self.producers.is_empty()
            & self.drains.is_empty()
            & self.wakes.is_empty()
            & self.deferred.is_empty();
        is_idle
            && (self.waiting.is_empty() || self.must_workers_wait())
            && self.dues.first().is_none_or(|(due, _)| due >= self.timer.tick())
    }

    /// Returns whether the waiting workers need neither an item, an error nor an earlier timer.
    #[inline]
    fn must_workers_wait(&self) -> bool {
        if self.backlog.has_ready() || self.is_over() {
            return false;
        }
        if self.backlog.has_delayed() {
            return !self.is_batch_stuck(self.waiting.has_until_empty())
                && self.backlog.first_delay().is_some_and(|end| end >= self.timer.tick());
        }
        !self.waiting.has_until_empty() || self.len() > 0
    }

    /// Reserves ready items and free capacity for those that wait, and wakes those that have nothing to wait for.
    pub(super) fn serve(&mut self) {
        while self.backlog.has_ready() && !self.is_stopped {
            let Some((ticket, asker, signal)) = self.waiting.pop() else { break };
            // A stalled worker is skipped, and asks again when it is polled.
            let Some(longest) = signal.offer(self.now, u64::MAX) else { continue };
            let id = self.reserve_first(ticket, asker, longest);
            self.offers.insert(ticket, id);
            self.wakes.extend(signal.into_waker());
        }
        // The workers of a batch that is stuck ask again, and so end it.
        let is_stuck = self.is_batch_stuck(true);
        if self.is_over() || is_stuck && self.is_batch() {
            while let Some((_, _, signal)) = self.waiting.pop() {
                self.wakes.extend(signal.into_waker());
            }
        } else if self.len() == 0 || is_stuck {
            while let Some(signal) = self.waiting.pop_until_empty() {
                self.wakes.extend(signal.into_waker());
            }
        }
        self.producers.admit(self.len(), &mut self.wakes);
        if self.claimed_count == 0 && !self.drains.is_empty() {
            self.wakes.extend(mem::take(&mut self.drains).into_values());
        }
    }

    /// Takes the wakers to wake. The caller also takes what is deferred, and sets the [next timer](Self::next_timer).
    pub(super) fn take_wakes(&mut self) -> Vec<Waker> {
        mem::take(&mut self.wakes)
    }

    /// Returns a reference to each item that the state owns. Nothing is deferred between two changes.
    pub(super) fn items(&self) -> Vec<Leftover<K, T>> {
        let mut items = Vec::new();
        for (_, entry) in self.entries.iter() {
            items.push((entry.item.clone(), None));
        }
        for (rerun, _) in self.reruns.values() {
            items.push((rerun.clone(), None));
        }
        items
    }

    /// Returns the number of items that are ready, delayed or claimed.
    fn len(&self) -> usize {
        self.entries.len() - self.buried.len() - self.next_runs.len()
    }

    /// Returns whether no worker is given an item any more.
    fn is_over(&self) -> bool {
        self.is_stopped || self.is_closed && self.len() == 0
    }

    /// Returns the tick for which the timer has to be set, if any.
    ///
    /// Delays need one only while workers wait. Claims always do: the queue does not see renewals, so it could not tell
    /// afterwards when a lease had expired.
    pub(super) fn next_timer(&self) -> Option<u64> {
        let claim = self.dues.first().map(|(due, _)| due);
        let delayed = if self.waiting.is_empty() { None } else { self.backlog.first_delay() };
        claim.into_iter().chain(delayed).min().filter(|at| *at < self.timer.tick())
    }

    /// Returns the tick at which a delay ends that starts now.
    #[inline]
    fn after(&self, delay: Duration) -> u64 {
        if delay.is_zero() {
            self.now
        } else {
            self.now.saturating_add(ticks_ceil(self.rate, delay))
        }
    }

    /// Returns a claim, if it is the current one of its item.
    #[inline(always)]
    fn claimed(&mut self, id: ClaimId) -> Option<&mut Claimed<K>> {
        match &mut self.entries.get_mut(id.entry)?.stage {
            Stage::Claimed(claimed) if claimed.number == id.number => Some(claimed),
            _ => None,
        }
    }

    pub(super) fn close(&mut self) {
        self.end_pushes();
        self.end_repeats();
    }

    pub(super) fn end_pushes(&mut self) {
        self.is_closed = true;
        self.dismiss_producers();
    }

    fn dismiss_producers(&mut self) {
        self.producers.admit_all(&mut self.wakes);
        self.group_producers.admit_all(&mut self.wakes);
    }

    pub(super) fn drain(&mut self) {
        self.is_closed = true;
        self.ends_repeats = true;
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
            return None;
        }
        let mut rest = self.backlog.take_all();
        rest.extend(mem::take(&mut self.groups).into_blocked());
        rest.extend(mem::take(&mut self.next_runs).into_values());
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
        let (ready, delayed) = self.backlog.counts();
        let firsts = self.backlog.firsts().map(|id| self.entries[id].since);
        let oldest = firsts.chain(self.backlog.ages.earliest()).min();
        let blocked_for = self.groups.blocked_since().and_then(|since| self.now.checked_sub(since));
        Stats {
            ready,
            claimed: self.claimed_count,
            delayed: delayed + self.groups.blocked_count(),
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
    use crate::jobs::claims::claimed::Asker;
    use crate::jobs::claims::line::Tickets;

    #[test]
    fn finishing_removes_the_check_of_a_claim() {
        let mut state = State::<u64, ()>::new(TickRate::from_nanos(1_000).unwrap());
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
        assert!(state.dues.first().is_none());
    }

    #[test]
    fn a_waiting_worker_leaves_the_queue_quiet_until_an_item_is_ready() {
        let mut state = State::<u64, ()>::new(TickRate::from_nanos(1_000).unwrap());
        let asker =
            Asker { worker: 1, term: 1, is_ended: false, is_panicking: false, is_runner: true };
        assert!(state.ask(asker, false, &mut None, &mut Some(Waker::noop().clone())).is_err());
        assert!(state.is_quiet());

        let item = Arc::new(Item { key: 1, value: Arc::new(()), options: Default::default() });
        assert!(state.push(&item, 1, None, &mut None, &Tickets::default()).is_ok());
        assert!(!state.is_quiet());
    }
}
