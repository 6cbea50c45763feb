//! What a queue of claims is to do, as plainly as it can be said: one thread, and no time but a number.

use std::collections::VecDeque;

use leasehold::Cause;
use leasehold::claims::PushError;

use crate::support::vec_map::VecMap;

/// In ticks, as are all times here.
pub(crate) const TERM: u64 = 2400;
const DEFAULT_ATTEMPTS: u32 = 20;
const BATCH_ATTEMPTS: u32 = 6;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Stage {
    /// In which step it became ready. Items of one step may be in any order.
    Ready(u64),
    Delayed(u64),
    /// Like `Delayed`, but a batch does not wait for it.
    LongRetry(u64),
    /// The number of the claim.
    Claimed(usize),
    Buried,
}

impl Stage {
    /// Returns the end of the delay, if there is one.
    pub(crate) fn delayed_until(&self) -> Option<u64> {
        match *self {
            Self::Delayed(until) | Self::LongRetry(until) => Some(until),
            _ => None,
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Item {
    pub(crate) value: u64,
    drops: u32,
    /// It was repeated at least once.
    is_periodic: bool,
    /// It was removed during a claim.
    pub(crate) is_removed: bool,
    pub(crate) priority: u8,
    pub(crate) term: Option<u64>,
    pub(crate) attempts: u32,
    pub(crate) last_error: Option<String>,
    pub(crate) stage: Stage,
}

#[derive(Debug)]
pub(crate) struct Claim {
    pub(crate) key: u64,
    worker: usize,
    term: u64,
    /// The worker may act before this, and the item is offered again an eighth of the term later.
    limit: u64,
    /// When the queue looks whether the claim is over. A renewal makes that too early, and a revocation too late.
    due: u64,
    revoked: bool,
    /// The worker has forgotten the claim, so it does not notice the end of its lease.
    pub(crate) is_forgotten: bool,
    pub(crate) ended: Option<Cause>,
}

/// What a worker waits for, by the number of its request.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Answer {
    Item,
    Empty,
    Closed,
    WorkerEnded,
}

#[derive(Default)]
pub(crate) struct Model {
    pub(crate) now: u64,
    pub(crate) step: u64,
    pub(crate) items: VecMap<u64, Item>,
    reruns: VecMap<u64, Item>,
    /// The items whose next runs a closed queue keeps for a drain.
    pub(crate) next_runs: Vec<(u64, Item)>,
    pub(crate) capacity: usize,
    pub(crate) max_attempts: Option<u32>,
    /// The workers whose requests fail when the queue is empty.
    pub(crate) until_empty: Vec<usize>,
    pub(crate) claims: Vec<Claim>,
    /// Requests that wait, and their workers.
    pub(crate) waiting: VecDeque<(usize, usize)>,
    /// By the worker's number.
    pub(crate) ended_workers: Vec<bool>,
    pub(crate) is_closed: bool,
    pub(crate) is_drained: bool,
}

impl Model {
    /// Pushes the number of the step.
    pub(crate) fn push(
        &mut self,
        key: u64,
        priority: u8,
        delay: u64,
        term: Option<u64>,
        attempts: u32,
        rerun: bool,
    ) -> Result<(), PushError<u64>> {
        let (value, stage) = (self.step, self.after(delay));
        let mut item = Item {
            value,
            drops: 0,
            is_periodic: false,
            is_removed: false,
            priority,
            term,
            attempts,
            last_error: None,
            stage,
        };
        if let Some(old) = self.items.get_mut(&key).filter(|_| !self.is_closed) {
            old.is_removed = false;
            if let Some(rerun) = self.reruns.get_mut(&key) {
                rerun.is_removed = false;
            }
        }
        match self.items.get(&key).map(|old| (&old.stage, old.priority)) {
            _ if self.is_closed => return Err(PushError::Closed(value)),
            Some((Stage::Buried, _)) if !rerun => return Err(PushError::Buried(value)),
            Some(_) if !rerun => return Err(PushError::Exists(value)),
            None | Some((Stage::Buried, _)) if self.len() >= self.capacity => {
                return Err(PushError::Full(value));
            }
            Some((Stage::Claimed(_), _)) => {
                self.reruns.insert(key, item);
                return Ok(());
            }
            Some((&Stage::Ready(step), old)) if old == priority && delay == 0 => {
                item.stage = Stage::Ready(step);
            }
            _ => {}
        }
        self.items.insert(key, item);
        Ok(())
    }

    /// Returns whether an item was removed.
    pub(crate) fn remove(&mut self, key: u64) -> bool {
        if let Some(at) = self.next_runs.iter().position(|(other, _)| *other == key) {
            self.next_runs.remove(at);
            return true;
        }
        let Some(item) = self.items.get_mut(&key) else { return false };
        if !matches!(item.stage, Stage::Claimed(_)) {
            return self.items.remove(&key).is_some();
        }
        item.is_removed = true;
        if let Some(rerun) = self.reruns.get_mut(&key) {
            rerun.is_removed = true;
        }
        false
    }

    pub(crate) fn close(&mut self) {
        if std::mem::replace(&mut self.is_closed, true) {
            return;
        }
        let waits = |item: &Item| {
            item.is_periodic && !matches!(item.stage, Stage::Claimed(_) | Stage::Buried)
        };
        let repeats = self.items.iter().filter(|(_, item)| waits(item));
        for key in Vec::from_iter(repeats.map(|(key, _)| *key)) {
            self.next_runs.push((key, self.items.remove(&key).unwrap()));
        }
    }

    fn len(&self) -> usize {
        self.items.values().filter(|item| item.stage != Stage::Buried).count()
    }

    /// Replaces the item of a claim that has just ended, if a rerun was pushed.
    fn start_rerun(&mut self, claim: usize) {
        let key = self.claims[claim].key;
        if let Some(mut item) = self.reruns.remove(&key) {
            if !matches!(item.stage, Stage::Delayed(until) if until > self.now) {
                item.stage = self.after(0);
            }
            self.items.insert(key, item);
        }
    }

    fn after(&self, delay: u64) -> Stage {
        if delay == 0 { Stage::Ready(self.step) } else { Stage::Delayed(self.now + delay) }
    }

    /// The step since which an item is ready, if it is.
    fn ready_since(item: &Item) -> Option<u64> {
        match item.stage {
            Stage::Ready(step) => Some(step),
            _ => None,
        }
    }

    pub(crate) fn is_any_ready(&self) -> bool {
        self.items.values().any(|item| Self::ready_since(item).is_some())
    }

    fn is_over(&self) -> bool {
        self.is_drained || self.is_closed && self.len() == 0
    }

    /// Buries the long retries, if a request of a batch has nothing else to wait for.
    fn end_batch(&mut self) {
        let is_batch =
            |(_, worker): &(usize, usize)| self.is_closed || self.until_empty.contains(worker);
        let is_given_up = |item: &Item| matches!(item.stage, Stage::LongRetry(_) | Stage::Buried);
        if !self.is_drained
            && self.waiting.iter().any(is_batch)
            && self.items.values().all(is_given_up)
        {
            self.items.values_mut().for_each(|item| item.stage = Stage::Buried);
        }
    }

    /// Returns what the request that is first in line gets now, if it gets anything.
    pub(crate) fn next_answer(&mut self) -> Option<(usize, Answer)> {
        let ended = |(_, worker): &(usize, usize)| self.ended_workers[*worker];
        if let Some(at) = self.waiting.iter().position(ended) {
            return self.waiting.remove(at).map(|(request, _)| (request, Answer::WorkerEnded));
        }
        self.end_batch();
        let answer = match () {
            () if self.is_over() => Answer::Closed,
            () if self.is_any_ready() => Answer::Item,
            () if self.len() == 0 => {
                let at = self.waiting.iter().position(|it| self.until_empty.contains(&it.1))?;
                return self.waiting.remove(at).map(|(request, _)| (request, Answer::Empty));
            }
            () => return None,
        };
        self.waiting.pop_front().map(|(request, _)| (request, answer))
    }

    /// A worker was given an item. Panics if another one was to come before it. A worker that waited has the first one
    /// that became ready, and within a step that may be any.
    pub(crate) fn claim(&mut self, key: u64, worker: usize, has_waited: bool) -> usize {
        let item = &self.items[&key];
        let since = Self::ready_since(item).unwrap_or_else(|| panic!("{key} is {item:?}"));
        assert!(!has_waited || since == self.step, "{key} was ready, and a worker waited");
        for (other, item) in self.items.iter().filter(|_| !has_waited) {
            let Some(earlier) = Self::ready_since(item) else { continue };
            let rank = (item.priority, u64::MAX - earlier);
            let own = (self.items[&key].priority, u64::MAX - since);
            assert!(rank <= own, "{other} was to come before {key}");
        }
        let term = item.term.unwrap_or(TERM);
        let limit = self.now + term + term / 8;
        let due = limit + term / 8;
        let (revoked, is_forgotten, ended) = (false, false, None);
        self.claims.push(Claim { key, worker, term, limit, due, revoked, is_forgotten, ended });
        let number = self.claims.len() - 1;
        self.items.get_mut(&key).unwrap().stage = Stage::Claimed(number);
        number
    }

    /// Returns whether the claim is valid, so that its worker can end it.
    fn is_current(&self, claim: usize) -> bool {
        let Claim { key, ended, .. } = self.claims[claim];
        ended.is_none() && self.items[&key].stage == Stage::Claimed(claim)
    }

    pub(crate) fn renew(&mut self, claim: usize) -> bool {
        let (now, claim) = (self.now, &mut self.claims[claim]);
        let is_held = claim.ended.is_none() && !claim.revoked;
        if is_held && claim.limit < now + claim.term {
            claim.limit = now + claim.term + claim.term / 8;
        }
        is_held
    }

    pub(crate) fn finish(&mut self, claim: usize) -> bool {
        let is_current = self.claims[claim].ended.is_none() && self.is_current(claim);
        if is_current {
            self.items.remove(&self.claims[claim].key);
            self.start_rerun(claim);
            self.claims[claim].ended = Some(Cause::Released);
        } else {
            self.drop_claim(claim);
        }
        is_current
    }

    pub(crate) fn repeat(&mut self, claim: usize, delay: u64) -> bool {
        let key = self.claims[claim].key;
        if !self.is_current(claim) || self.reruns.get(&key).is_some() || self.items[&key].is_removed
        {
            return self.finish(claim);
        }
        let stage = self.after(delay);
        let item = self.items.get_mut(&key).unwrap();
        (item.stage, item.attempts, item.drops, item.last_error) = (stage, 0, 0, None);
        item.is_periodic = true;
        if self.is_closed {
            self.next_runs.push((key, self.items.remove(&key).unwrap()));
        }
        self.claims[claim].ended = Some(Cause::Released);
        true
    }

    pub(crate) fn postpone(&mut self, claim: usize, reason: &str, delay: u64) -> bool {
        if !self.is_current(claim) || delay == 0 || self.max_attempts.is_some() {
            return self.fail(claim, reason, Some(delay));
        }
        let stage = self.after(delay);
        let item = self.items.get_mut(&self.claims[claim].key).unwrap();
        (item.stage, item.drops) = (stage, 0);
        item.last_error = Some(reason.into());
        self.start_rerun(claim);
        self.stop_if_periodic(claim);
        self.claims[claim].ended = Some(Cause::Released);
        true
    }

    /// `delay`: `None` buries the item.
    pub(crate) fn fail(&mut self, claim: usize, error: &str, delay: Option<u64>) -> bool {
        let is_current = self.claims[claim].ended.is_none() && self.is_current(claim);
        if is_current {
            self.count(claim, error.into(), delay);
            self.claims[claim].ended = Some(Cause::Released);
        } else {
            self.drop_claim(claim);
        }
        is_current
    }

    fn count(&mut self, claim: usize, error: String, delay: Option<u64>) {
        let stage = delay.map(|delay| self.after(delay));
        let item = self.items.get_mut(&self.claims[claim].key).unwrap();
        item.attempts += 1;
        item.last_error = Some(error);
        let is_long = self.max_attempts.is_none() && item.attempts >= BATCH_ATTEMPTS;
        let has_attempts = item.attempts < self.max_attempts.unwrap_or(DEFAULT_ATTEMPTS);
        item.stage = match stage.filter(|_| has_attempts) {
            Some(Stage::Delayed(until)) if is_long => Stage::LongRetry(until),
            again => again.unwrap_or(Stage::Buried),
        };
        item.drops = 0;
        self.start_rerun(claim);
        self.stop_if_periodic(claim);
    }

    /// Keeps a periodic item from its retry after a removal, or in a closed queue.
    fn stop_if_periodic(&mut self, claim: usize) {
        let key = self.claims[claim].key;
        let item = &self.items[&key];
        if !item.is_periodic || item.stage == Stage::Buried {
            return;
        }
        if item.is_removed {
            self.items.remove(&key);
        } else if self.is_closed && !self.is_drained {
            self.next_runs.push((key, self.items.remove(&key).unwrap()));
        }
    }

    pub(crate) fn drop_claim(&mut self, claim: usize) {
        if self.claims[claim].ended.is_some() {
            return self.lose(claim);
        }
        self.claims[claim].ended = Some(Cause::Released);
        let key = self.claims[claim].key;
        let drops = self.items[&key].drops + 1;
        let stage = self.after(if drops < 4 { 0 } else { (10_000 << (drops - 4)).min(1_000_000) });
        let item = self.items.get_mut(&key).unwrap();
        (item.stage, item.drops) = (stage, drops);
        self.start_rerun(claim);
        self.stop_if_periodic(claim);
    }

    /// The claim is over, and the next worker can have the item.
    fn lose(&mut self, claim: usize) {
        let Claim { key, worker, ended, .. } = self.claims[claim];
        if self.items.get(&key).is_some_and(|item| item.stage == Stage::Claimed(claim)) {
            let cause = ended.expect("it is over");
            if cause == Cause::Expired {
                self.send_to_back(worker);
            }
            self.count(claim, format!("the worker lost its lease: {cause}"), Some(0));
        }
    }

    /// Moves the requests of a worker behind the others, except those for which an item is ready already.
    fn send_to_back(&mut self, worker: usize) {
        let served = self.items.values().filter_map(Self::ready_since).count();
        let line = self.waiting.make_contiguous();
        if let Some(unserved) = line.get_mut(served..) {
            unserved.sort_by_key(|(_, other)| *other == worker);
        }
    }

    /// Returns whether the key has a lease that is over, and of which no one knows that yet.
    pub(crate) fn is_unnoticed(&self, key: u64) -> bool {
        let mut forgotten = self.claims.iter().filter(|claim| claim.is_forgotten);
        forgotten.any(|claim| claim.key == key && claim.ended.is_none() && claim.limit <= self.now)
    }

    pub(crate) fn revoke(&mut self, key: u64, grace: u64) {
        let Some(Stage::Claimed(claim)) = self.items.get(&key).map(|item| &item.stage) else {
            return;
        };
        let claim = &mut self.claims[*claim];
        if claim.ended.is_none() {
            let end = self.now + grace;
            claim.limit = if claim.revoked { claim.limit.min(end) } else { end };
            claim.revoked = true;
        }
    }

    pub(crate) fn end_worker(&mut self, worker: usize) {
        self.ended_workers[worker] = true;
        for number in 0..self.claims.len() {
            let claim = &mut self.claims[number];
            if claim.worker != worker {
                continue;
            }
            claim.due = claim.due.min(self.now);
            if claim.ended.is_none() {
                claim.ended = Some(Cause::HolderEnded);
                self.lose(number);
            }
        }
    }

    /// Makes the items ready whose delays end by `time`.
    fn end_delays(&mut self, time: u64) {
        for item in self.items.values_mut() {
            if item.stage.delayed_until().is_some_and(|until| until <= time) {
                item.stage = Stage::Ready(self.step);
            }
        }
    }

    /// Does what is due by now, in the order of time. That decides which requests are served before their worker's claim expires.
    pub(crate) fn settle(&mut self) {
        let now = self.now;
        let mut numbers = Vec::from_iter(0..self.claims.len());
        numbers.sort_by_key(|number| self.claims[*number].due);
        for number in numbers {
            self.end_delays(self.claims[number].due.min(now));
            let claim = &mut self.claims[number];
            let free_from = claim.limit + claim.term / 8 + 1;
            let is_lost = claim.due <= now && free_from <= now;
            // The thread that revokes a lease waits for its end.
            let is_noticed = is_lost || claim.revoked || !claim.is_forgotten;
            if claim.limit <= now && is_noticed {
                let cause = if claim.revoked { Cause::Revoked } else { Cause::Expired };
                claim.ended.get_or_insert(cause);
            }
            if is_lost {
                self.lose(number);
            } else if claim.due <= now {
                // A second revocation can shorten a long grace unnoticed, so the queue checks every 1.25 terms.
                claim.due = free_from.min(now + claim.term + claim.term / 4);
            }
        }
        self.end_delays(now);
    }
}
