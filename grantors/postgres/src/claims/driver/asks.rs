//! Workers' requests for items.
//!
//! A request that is cancelled after it was sent becomes an *orphan*, and the next request of this process adopts it. So a
//! `select!` loop makes progress even if it cancels every request before the response arrives. Items that nobody collects
//! get their place in the queue back. On an idle queue, [`Loops`] keeps such a loop from polling at each turn.
//!
//! A request whose executor has blocked never collects its items, and neither would the others of that executor. So when
//! items expire, a *roll call* begins: all queued requests are woken, and get no items until they are polled.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use leasehold::claims::NextError;

use super::loops::{Kind, Loops, WorkerLoop};
use crate::claims::item::Item;
use crate::claims::reporter::Reporter;
use crate::driver::exit::Unconfirmed;

/// How long an orphan keeps its items at first.
const GRACE: Duration = Duration::from_millis(50);

/// What a worker asks for.
#[derive(Clone)]
pub(crate) struct Wish {
    pub(crate) worker: Arc<str>,
    pub(crate) reporter: Reporter,
    /// `None` for a runner, whose dropped requests are not turns of a loop.
    pub(crate) own_loop: Option<WorkerLoop>,
    pub(crate) max: usize,
    /// Wait if no item is ready.
    pub(crate) waits: bool,
    pub(crate) timeout: Option<Duration>,
    pub(crate) until_empty: bool,
}

impl Wish {
    /// Returns its kind and its worker's loop, or `None` if it always needs a response of its own.
    fn as_turn(&self) -> Option<(Kind, &WorkerLoop)> {
        let own = self.own_loop.as_ref().filter(|_| self.waits)?;
        Some((Kind { has_timeout: self.timeout.is_some(), until_empty: self.until_empty }, own))
    }
}

/// Why a request leaves without a result from the driver.
#[derive(Clone, Copy)]
pub(crate) enum Withdrawal {
    /// Its future was dropped.
    Dropped,
    /// It has timed out, or its worker may no longer claim.
    Failed,
}

struct Ask {
    wish: Wish,
    waker: Option<Waker>,
    /// The statement in flight was sent after the caller asked. Only then does "nothing is ready" hold for this caller.
    is_covered: bool,
    /// The start of its worker's `until_empty` loop, if it continues that.
    loop_start: Option<u64>,
    /// When its caller times out. `None` for an orphan.
    deadline: Option<Instant>,
    stage: Stage,
}

impl Ask {
    /// Returns whether it waits to be sent. Fails it instead if it has had a response, and has timed out since.
    fn is_sendable(&mut self, now: Instant) -> bool {
        let has_timed_out = self.is_covered && self.deadline.is_some_and(|it| it <= now);
        if matches!(self.stage, Stage::Queued) && has_timed_out {
            // Its own timer wakes it.
            self.stage = Stage::Failed(NextError::TimedOut);
        }
        matches!(self.stage, Stage::Queued)
    }
}

enum Stage {
    Queued,
    /// It was woken to see whether its task runs. Its next poll queues it again.
    Called,
    Sent,
    /// Sent on the call connection.
    Diverted,
    /// Items are claimed, and their payloads are on their way.
    Loading,
    Ready(Vec<Item>, Instant),
    Failed(NextError),
}

/// What a statement has found out about the items that it did not claim.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Backlog {
    #[default]
    Unknown,
    NoneReady,
    /// Nothing is ready, delayed or claimed.
    Empty,
}

#[derive(Default)]
pub(super) struct Asks {
    /// By ticket, which is their order.
    asks: BTreeMap<u64, Ask>,
    /// The process does not exit before these have returned their items.
    orphans: BTreeMap<u64, Unconfirmed>,
    pub(super) last_ticket: u64,
    /// How many orphans in a row were not adopted in time. Each doubles the grace, until it suits the caller's loop.
    misses: u32,
    /// No uncollected items have been ready for longer than this. It spares `expire` most scans.
    oldest_ready: Option<Instant>,
    /// The same for the items of orphans.
    oldest_orphaned: Option<Instant>,
    pub(super) loops: Loops,
    /// To be woken when the lock is released.
    pub(super) woken: Vec<Waker>,
}

impl Asks {
    pub(super) fn contains(&self, ticket: u64) -> bool {
        self.asks.contains_key(&ticket)
    }

    /// Adopts an orphan or adds a request. Returns its ticket, and whether it needs a poll at once.
    pub(super) fn add(&mut self, wish: Wish) -> (u64, bool) {
        let ticket = self.orphans.pop_first().map_or(self.last_ticket + 1, |(ticket, _)| ticket);
        self.last_ticket = self.last_ticket.max(ticket);
        let mut stage = self.asks.remove(&ticket).map_or(Stage::Queued, |orphan| orphan.stage);
        let turn = wish.as_turn();
        let continues = turn.is_some_and(|(kind, _)| self.loops.is_open(kind));
        let loop_start = turn.filter(|_| wish.until_empty).and_then(|(_, own)| own.start());
        let is_empty = loop_start.is_some_and(|start| self.loops.is_empty_for(start));
        if is_empty && matches!(stage, Stage::Queued) {
            stage = Stage::Failed(NextError::Empty);
        }
        let deadline = wish.timeout.and_then(|limit| Instant::now().checked_add(limit));
        let ask = Ask { wish, waker: None, is_covered: false, loop_start, deadline, stage };
        self.asks.insert(ticket, ask);
        (ticket, !continues)
    }

    /// Queues a request again if it was in a roll call, and returns whether it was.
    pub(super) fn answer_roll_call(&mut self, ticket: u64) -> bool {
        let called = self.asks.get_mut(&ticket).filter(|ask| matches!(ask.stage, Stage::Called));
        called.map(|ask| ask.stage = Stage::Queued).is_some()
    }

    /// Takes the result of a request, or swaps its waker with `waker`. Items that the caller cannot take stay as an orphan.
    pub(super) fn poll(
        &mut self,
        ticket: u64,
        waker: &mut Option<Waker>,
        goes_alone: impl Fn(&Item) -> bool,
    ) -> Poll<Result<Vec<Item>, NextError>> {
        let ask = self.asks.get_mut(&ticket).expect("the caller has checked the ticket");
        if let (Stage::Ready(..) | Stage::Failed(_), Some((kind, own))) =
            (&ask.stage, ask.wish.as_turn())
        {
            self.loops.end(kind, own);
        }
        let result = match &mut ask.stage {
            Stage::Ready(items, since) => {
                if since.elapsed() < GRACE {
                    self.misses = 0;
                }
                let count =
                    items.iter().position(goes_alone).unwrap_or(usize::MAX).clamp(1, ask.wish.max);
                if count < items.len() {
                    lower(&mut self.oldest_orphaned, *since);
                    self.orphans.insert(ticket, Unconfirmed::new());
                    return Poll::Ready(Ok(items.drain(..count).collect()));
                }
                Ok(mem::take(items))
            }
            Stage::Failed(error) => Err(error.clone()),
            Stage::Queued | Stage::Called | Stage::Sent | Stage::Diverted | Stage::Loading => {
                mem::swap(&mut ask.waker, waker);
                return Poll::Pending;
            }
        };
        self.asks.remove(&ticket);
        Poll::Ready(result)
    }

    /// Withdraws a request. Returns its waker, to be dropped when the lock is released.
    pub(super) fn cancel(
        &mut self,
        ticket: u64,
        why: Withdrawal,
        is_poll_due: bool,
    ) -> Option<Waker> {
        let ask = self.asks.get_mut(&ticket)?;
        let waker = ask.waker.take();
        ask.deadline = None;
        match (ask.wish.as_turn(), why) {
            (Some((kind, own)), Withdrawal::Dropped) => {
                self.loops.suspend(kind, own, ask.loop_start);
            }
            (Some((kind, own)), Withdrawal::Failed) => self.loops.end(kind, own),
            (None, _) => {}
        }
        let is_orphan = match ask.stage {
            // A poll that is due still takes place, or a caller that polls each request only once would starve.
            Stage::Queued => !ask.is_covered && is_poll_due,
            Stage::Sent | Stage::Diverted | Stage::Loading => true,
            Stage::Ready(_, since) => {
                lower(&mut self.oldest_orphaned, since);
                true
            }
            Stage::Called | Stage::Failed(_) => false,
        };
        if is_orphan {
            self.orphans.insert(ticket, Unconfirmed::new());
        } else {
            self.asks.remove(&ticket);
        }
        waker
    }

    /// Takes an item away from the orphan that has it, if any.
    pub(super) fn take_orphaned(&mut self, key: &str) -> Option<Item> {
        self.orphans.keys().find_map(|ticket| {
            let Stage::Ready(items, _) = &mut self.asks.get_mut(ticket)?.stage else { return None };
            Some(items.remove(items.iter().position(|item| item.key() == key)?))
        })
    }

    /// Removes the queued requests of a worker, and wakes them. Each asks again when it is polled, behind all others.
    pub(super) fn dismiss(&mut self, worker: &Arc<str>) {
        self.asks.retain(|ticket, ask| {
            let is_dismissed = Arc::ptr_eq(&ask.wish.worker, worker)
                && matches!(ask.stage, Stage::Queued | Stage::Called)
                && !self.orphans.contains_key(ticket);
            if is_dismissed {
                self.woken.extend(ask.waker.take());
            }
            !is_dismissed
        });
    }

    pub(super) fn wake_all(&mut self) {
        self.woken.extend(self.asks.values_mut().filter_map(|ask| ask.waker.take()));
    }

    /// Returns the wishes of the requests that wait to be sent.
    pub(super) fn queued(&self) -> impl Iterator<Item = &Wish> {
        self.asks.values().filter(|ask| matches!(ask.stage, Stage::Queued)).map(|ask| &ask.wish)
    }

    /// Returns whether any request may have claimed items.
    pub(super) fn may_have_items(&self) -> bool {
        let has_none =
            |ask: &Ask| matches!(ask.stage, Stage::Queued | Stage::Called | Stage::Failed(_));
        !self.asks.values().all(has_none)
    }

    /// Returns the first requests that fit into one statement, with their tickets. Stops early once they ask for
    /// `enough` items.
    pub(super) fn send(
        &mut self,
        (enough, limit): (usize, usize),
        mut bytes: usize,
    ) -> Vec<(u64, Wish)> {
        let (mut sent, mut total) = (Vec::new(), 0);
        let now = Instant::now();
        for (ticket, ask) in &mut self.asks {
            if !ask.is_sendable(now) {
                continue;
            }
            ask.is_covered = true;
            let max = ask.wish.max.min(limit);
            let is_short = total < enough;
            total = max.saturating_add(total);
            if is_short && total <= limit && bytes > 0 {
                bytes = bytes.saturating_sub(ask.wish.worker.len());
                ask.stage = Stage::Sent;
                sent.push((*ticket, Wish { max, ..ask.wish.clone() }));
            }
        }
        sent
    }

    /// Returns how many items the first queued requests ask for, as far as they fit into `limit`.
    pub(super) fn demand(&self, limit: usize) -> usize {
        let totals = self.queued().scan(0, |total, wish| {
            *total += wish.max;
            (*total <= limit).then_some(*total)
        });
        totals.last().unwrap_or(0)
    }

    /// Takes the first queued requests that fit for a statement of the call connection.
    pub(super) fn divert(&mut self, mut limit: usize, mut bytes: usize) -> Vec<(u64, Wish)> {
        let now = Instant::now();
        let asks = self.asks.iter_mut();
        let queued = asks.filter_map(|(ticket, ask)| ask.is_sendable(now).then_some((ticket, ask)));
        let diverted = queued.map_while(|(ticket, ask)| {
            limit = limit.checked_sub(ask.wish.max).filter(|_| bytes > 0)?;
            bytes = bytes.saturating_sub(ask.wish.worker.len());
            ask.stage = Stage::Diverted;
            Some((*ticket, ask.wish.clone()))
        });
        diverted.collect()
    }

    /// Gives the diverted requests that got no items their places back. Returns whether there were any.
    pub(super) fn requeue_diverted(&mut self) -> bool {
        let mut has_requeued = false;
        for ask in self.asks.values_mut().filter(|ask| matches!(ask.stage, Stage::Diverted)) {
            (ask.stage, ask.is_covered, has_requeued) = (Stage::Queued, false, true);
        }
        has_requeued
    }

    pub(super) fn mark_loading(&mut self, ticket: u64) {
        self.asks.entry(ticket).and_modify(|ask| ask.stage = Stage::Loading);
    }

    /// Hands items to a request that is sent, diverted or loading. Such a request is never removed.
    pub(super) fn deliver(&mut self, ticket: u64, items: Vec<Item>) {
        self.asks.entry(ticket).and_modify(|ask| {
            let now = Instant::now();
            ask.stage = Stage::Ready(items, now);
            lower(&mut self.oldest_ready, now);
            if self.orphans.contains_key(&ticket) {
                lower(&mut self.oldest_orphaned, now);
            }
            self.woken.extend(ask.waker.take());
        });
    }

    /// Fails or requeues the requests that a statement has left without items.
    pub(super) fn conclude(&mut self, backlog: Backlog) {
        self.loops.report(backlog == Backlog::Empty);
        if backlog == Backlog::Empty {
            for ask in self.asks.values_mut() {
                ask.is_covered |=
                    ask.loop_start.is_some_and(|start| self.loops.is_empty_for(start));
            }
        }
        self.fail(|wish, is_covered| match backlog {
            _ if !is_covered => None,
            Backlog::Empty if wish.until_empty => Some(NextError::Empty),
            Backlog::Empty | Backlog::NoneReady if !wish.waits => Some(NextError::TimedOut),
            _ => None,
        });
    }

    /// Of the requests without items, drops the orphans, fails those for which there is an `error`, and requeues the rest.
    pub(super) fn fail(&mut self, error: impl Fn(&Wish, bool) -> Option<NextError>) {
        self.asks.retain(|ticket, ask| {
            if !matches!(ask.stage, Stage::Queued | Stage::Sent) {
                return true;
            }
            ask.stage = error(&ask.wish, ask.is_covered).map_or(Stage::Queued, |error| {
                self.woken.extend(ask.waker.take());
                Stage::Failed(error)
            });
            self.orphans.remove(ticket).is_none()
        });
    }

    /// Removes the requests whose items were not collected within `patience`, or within the grace of an orphan. A caller
    /// that polls later asks again. Returns the items, and when the next request expires.
    pub(super) fn expire(&mut self, patience: Duration) -> (Vec<Item>, Option<Instant>) {
        let grace = (GRACE * (1 << self.misses.min(6))).min(patience);
        let next_expiry = |asks: &Self| {
            let ready = asks.oldest_ready.map(|since| since + patience);
            let orphaned = asks.oldest_orphaned.map(|since| since + grace);
            ready.into_iter().chain(orphaned).min()
        };
        let now = Instant::now();
        let mut expired = Vec::new();
        if next_expiry(self).is_none_or(|expiry| expiry > now) {
            return (expired, next_expiry(self));
        }
        (self.oldest_ready, self.oldest_orphaned) = (None, None);
        let mut has_stalled = false;
        self.asks.retain(|ticket, ask| {
            let Stage::Ready(items, since) = &mut ask.stage else { return true };
            let is_orphan = self.orphans.contains_key(ticket);
            if *since + if is_orphan { grace } else { patience } > now {
                lower(&mut self.oldest_ready, *since);
                if is_orphan {
                    lower(&mut self.oldest_orphaned, *since);
                }
                return true;
            }
            has_stalled |= !is_orphan;
            expired.append(items);
            self.orphans.remove(ticket);
            false
        });
        self.misses = self.misses.saturating_add(u32::from(!expired.is_empty()));
        if has_stalled {
            self.call_roll();
        }
        (expired, next_expiry(self))
    }

    /// Wakes the queued requests, and holds them back until they are polled.
    fn call_roll(&mut self) {
        for (ticket, ask) in &mut self.asks {
            if matches!(ask.stage, Stage::Queued) && !self.orphans.contains_key(ticket) {
                ask.stage = Stage::Called;
                self.woken.extend(ask.waker.take());
            }
        }
    }
}

/// Lowers a bound to `time`.
fn lower(bound: &mut Option<Instant>, time: Instant) {
    *bound = Some(bound.map_or(time, |bound| bound.min(time)));
}
