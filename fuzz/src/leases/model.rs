//! What `Leases` must do, as one list of requests in the order of their arrival. Times are ticks.

use std::collections::BTreeMap;

use leasehold::Cause;

use super::input::Kind;
use crate::support::stalls;

pub(super) const PERMITS: usize = 2;

#[derive(Clone, Debug)]
pub(super) struct Holder {
    pub(super) name: &'static str,
    pub(super) is_ended: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Queued,
    /// Granted, but the request has not been polled since.
    HandedOver,
    Held,
    /// It had not answered a probe when its turn came.
    Skipped,
    /// Failed or cancelled without a lease.
    Rejected,
}

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) key: u8,
    pub(super) kind: Kind,
    /// `None` for a caller of the table.
    pub(super) holder: Option<usize>,
    pub(super) stage: Stage,
    /// Its place in the queue: lower numbers are served first.
    arrival: u64,
    /// When it is skipped, if it has a roll call to answer.
    due: Option<u64>,
    term: u64,
    pub(super) margin: u64,
    /// The tick at which the lease ends for its holder.
    pub(super) until: u64,
    /// Whether it keeps others out, which it does for a margin beyond `until`.
    pub(super) excludes: bool,
    pub(super) is_revoked: bool,
    pub(super) ended: Option<Cause>,
}

impl Request {
    fn queue(&self) -> (u8, usize) {
        (self.key, self.kind.resource())
    }

    fn granted(&self) -> u64 {
        self.term + 2 * self.margin
    }

    /// Returns the last tick at which it keeps others out.
    fn deadline(&self) -> u64 {
        self.until + self.margin
    }
}

impl Kind {
    /// Returns which of a key's three independent resources the kind uses.
    pub(super) fn resource(self) -> usize {
        match self {
            Self::Plain | Self::Reacquire => 0,
            Self::Permit => 1,
            Self::Shared | Self::Exclusive => 2,
        }
    }
}

#[derive(Default)]
pub(super) struct Model {
    pub(super) now: u64,
    pub(super) holders: Vec<Holder>,
    pub(super) requests: Vec<Request>,
    pub(super) is_closed: bool,
    arrivals: u64,
    /// When each queue has begun, called the roll or had an answer.
    active_at: BTreeMap<(u8, usize), u64>,
}

impl Model {
    pub(super) fn name(&self, id: usize) -> Option<&'static str> {
        self.requests[id].holder.map(|holder| self.holders[holder].name)
    }

    pub(super) fn is_holder_ended(&self, id: usize) -> bool {
        self.requests[id].holder.is_some_and(|holder| self.holders[holder].is_ended)
    }

    pub(super) fn select(&self, wanted: impl Fn(&Request) -> bool) -> Vec<usize> {
        (0..self.requests.len()).filter(|&id| wanted(&self.requests[id])).collect()
    }

    /// Returns the leases that keep others from a resource.
    pub(super) fn excluding(&self, key: u8, kind: Kind) -> Vec<usize> {
        self.select(|it| it.excludes && it.key == key && it.kind.resource() == kind.resource())
    }

    pub(super) fn queue(&self, key: u8, kind: Kind) -> Vec<usize> {
        let mut queue = self.select(|it| {
            it.stage == Stage::Queued && it.key == key && it.kind.resource() == kind.resource()
        });
        queue.sort_by_key(|&id| self.requests[id].arrival);
        queue
    }

    fn has_room(&self, id: usize) -> bool {
        let Request { key, kind, .. } = self.requests[id];
        let others = self.excluding(key, kind);
        match kind {
            Kind::Permit => others.len() < PERMITS,
            Kind::Shared => others.iter().all(|&it| matches!(self.requests[it].kind, Kind::Shared)),
            Kind::Plain | Kind::Reacquire | Kind::Exclusive => others.is_empty(),
        }
    }

    fn grant(&mut self, id: usize, stage: Stage) {
        let it = &mut self.requests[id];
        (it.stage, it.excludes) = (stage, true);
        (it.until, it.is_revoked, it.ended) = (self.now + it.term + it.margin, false, None);
    }

    /// Hands a resource that a request has left to the front of its queue, while there is room.
    fn serve(&mut self, left: usize) {
        let Request { key, kind, .. } = self.requests[left];
        while let Some(&first) = self.queue(key, kind).first() {
            let it = &self.requests[first];
            let Some(offer) = stalls::offer(it.due, self.now, it.granted()) else {
                // A plain lease skips waiters only when it is handed over.
                if kind.resource() == 0 && !self.has_room(first) {
                    break;
                }
                self.requests[first].stage = Stage::Skipped;
                continue;
            };
            if !self.has_room(first) {
                break;
            }
            self.grant(first, Stage::HandedOver);
            let it = &mut self.requests[first];
            it.until = self.now + offer - it.margin;
            it.ended = (it.until <= self.now).then_some(Cause::Expired);
        }
    }

    /// Probes the waiters behind a request that has missed its offer.
    fn probe(&mut self, heir: usize) {
        let heir = self.requests[heir].clone();
        let active_at = self.active_at.entry(heir.queue()).or_default();
        if stalls::may_call_roll(*active_at, self.now, heir.granted()) {
            *active_at = self.now;
            for id in self.queue(heir.key, heir.kind) {
                let it = &mut self.requests[id];
                it.due = stalls::due(it.due, self.now, it.granted());
            }
        }
    }

    /// Returns an offer that would expire together with another lease on its resource, in no defined order.
    pub(super) fn tied_offer(&self) -> Option<usize> {
        let offers = self.select(|it| it.excludes && it.stage == Stage::HandedOver);
        offers.into_iter().find(|&id| {
            let it = &self.requests[id];
            let is_tied =
                |&other: &usize| other != id && self.requests[other].deadline() == it.deadline();
            self.excluding(it.key, it.kind).iter().any(is_tied)
        })
    }

    /// Adds a request and polls it once.
    pub(super) fn request(
        &mut self,
        key: u8,
        kind: Kind,
        (holder, term): (Option<usize>, u64),
        queues: bool,
    ) -> usize {
        self.requests.push(Request {
            key,
            kind,
            holder,
            stage: Stage::Rejected,
            arrival: 0,
            due: None,
            term,
            margin: holder.map_or(0, |_| term / 8),
            until: 0,
            excludes: false,
            is_revoked: false,
            ended: None,
        });
        let id = self.requests.len() - 1;
        if !self.is_closed && !self.is_holder_ended(id) {
            self.ask(id, queues);
        }
        id
    }

    fn ask(&mut self, id: usize, queues: bool) {
        let Request { key, kind, .. } = self.requests[id];
        let is_former_self = |&former: &usize| {
            let Request { stage, is_revoked, .. } = self.requests[former];
            stage == Stage::Held && !is_revoked && self.name(former) == self.name(id)
        };
        let former = self.excluding(key, kind).into_iter().find(is_former_self);
        if let (Some(former), Kind::Reacquire) = (former, kind) {
            self.end(former, Cause::Taken);
            self.grant(id, Stage::Held);
        } else if self.queue(key, kind).is_empty() && self.has_room(id) {
            self.grant(id, Stage::Held);
        } else if queues {
            if self.queue(key, kind).is_empty() {
                self.active_at.insert(self.requests[id].queue(), self.now);
            }
            self.requests[id].due = None;
            self.arrivals += 1;
            (self.requests[id].stage, self.requests[id].arrival) = (Stage::Queued, self.arrivals);
        }
    }

    /// Lets a request collect its lease. If that has ended meanwhile, the request goes to the back of the queue.
    pub(super) fn poll(&mut self, id: usize) {
        match self.requests[id] {
            Request { stage: Stage::HandedOver, ended: None, .. } => {
                self.requests[id].stage = Stage::Held;
                self.renew(id, None);
            }
            Request { stage: Stage::HandedOver, .. } => {
                self.release(id);
                self.ask(id, true);
            }
            Request { stage: Stage::Skipped, .. } => self.ask(id, true),
            Request { stage: Stage::Queued, due: Some(_), .. } => {
                self.requests[id].due = None;
                self.active_at.insert(self.requests[id].queue(), self.now);
            }
            _ => {}
        }
    }

    /// Renews a lease. That must move the deadline if less than a term is left, and may do so earlier: `left` tells.
    pub(super) fn renew(&mut self, id: usize, left: Option<u64>) {
        let it = &mut self.requests[id];
        let moves = it.until < self.now + it.term || left == Some(it.term + it.margin);
        if it.ended.is_none() && !it.is_revoked && moves {
            it.until = self.now + it.term + it.margin;
        }
    }

    fn end(&mut self, id: usize, cause: Cause) {
        let it = &mut self.requests[id];
        it.ended.get_or_insert(cause);
        it.excludes = false;
        if it.stage != Stage::Held {
            it.stage = Stage::Rejected;
        }
    }

    /// Drops a lease or a request.
    pub(super) fn release(&mut self, id: usize) {
        let it = &self.requests[id];
        let had_place = it.excludes || it.stage == Stage::Queued;
        self.end(id, Cause::Released);
        if had_place {
            self.serve(id);
        }
    }

    pub(super) fn revoke(&mut self, id: usize, grace: u64) {
        let it = &mut self.requests[id];
        let end = self.now + grace;
        // The grace replaces a holder's term, but only shortens an earlier grace or a lease of the table.
        it.until = if it.is_revoked || it.holder.is_none() { it.until.min(end) } else { end };
        it.is_revoked = true;
        self.advance(0);
    }

    pub(super) fn end_holder(&mut self, holder: usize) {
        self.holders[holder].is_ended = true;
        let is_open = |it: &Request| it.stage != Stage::Held || it.ended.is_none();
        let ended = self.select(|it| it.holder == Some(holder) && is_open(it));
        let had_place = self.select(|it| it.excludes || it.stage == Stage::Queued);
        for &id in &ended {
            self.end(id, Cause::HolderEnded);
        }
        for id in ended.into_iter().filter(|id| had_place.contains(id)) {
            self.serve(id);
        }
    }

    pub(super) fn close(&mut self) {
        self.is_closed = true;
        for id in self.select(|it| it.stage != Stage::Held) {
            self.end(id, Cause::Released);
        }
    }

    pub(super) fn advance(&mut self, ticks: u64) {
        self.now += ticks;
        for it in self.requests.iter_mut().filter(|it| it.excludes && it.until <= self.now) {
            it.ended.get_or_insert(if it.is_revoked { Cause::Revoked } else { Cause::Expired });
        }
        let mut expired = self.select(|it| it.excludes && it.deadline() < self.now);
        expired.sort_by_key(|&id| self.requests[id].deadline());
        for id in expired {
            if self.requests[id].stage == Stage::HandedOver {
                self.probe(id);
            }
            self.requests[id].excludes = false;
            self.serve(id);
        }
    }
}
