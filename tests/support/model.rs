//! The model of leases, as simple as possible: one thread, and the time is a number.

use std::collections::VecDeque;

use leasehold::Cause;

/// In ticks, like all times here.
pub const TERM: u64 = 2400;
const MARGIN: u64 = TERM / 8;
pub const KEYS: usize = 3;

#[derive(Clone, Debug)]
pub struct Held {
    pub key: usize,
    pub holder: usize,
    /// The time before which the holder may act.
    pub limit: u64,
    pub revoked: bool,
    /// The time until which it is renewed in the background.
    pub keep_until: u64,
    is_distant: bool,
    pub ended: Option<Cause>,
}

#[derive(Default)]
struct Resource {
    /// A lease that keeps others out, valid or not.
    lease: Option<usize>,
    /// Requests and their holders.
    queue: VecDeque<(usize, usize)>,
}

/// The result of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The number of the lease.
    Granted(usize),
    HeldBy(usize),
    HolderEnded,
    Closed,
}

#[derive(Default)]
pub struct Model {
    pub now: u64,
    pub leases: Vec<Held>,
    resources: [Resource; KEYS],
    pub closed: bool,
    /// A long call moves the deadline once, and the next renewal moves it back.
    has_distant_deadlines: bool,
    /// By the holder's number.
    ended: Vec<bool>,
    /// The requests that were answered since this was last taken, with their results.
    pub answers: Vec<(usize, Answer)>,
}

impl Model {
    pub fn of(world: &super::World) -> Self {
        Self {
            has_distant_deadlines: super::DISTANT_TIERS.contains(&world.tier),
            ..Self::default()
        }
    }

    pub fn add_holder(&mut self) -> usize {
        self.ended.push(false);
        self.ended.len() - 1
    }

    fn grant(&mut self, key: usize, holder: usize) -> usize {
        let limit = self.now + TERM + MARGIN;
        let held = Held {
            key,
            holder,
            limit,
            revoked: false,
            keep_until: 0,
            is_distant: false,
            ended: None,
        };
        self.leases.push(held);
        let lease = self.leases.len() - 1;
        self.resources[key].lease = Some(lease);
        lease
    }

    /// Requests a lease. `takes_from` are the holders whose leases the request takes over.
    pub fn ask(
        &mut self,
        request: usize,
        key: usize,
        holder: usize,
        waits: bool,
        takes_from: impl Fn(usize) -> bool,
    ) {
        let answer = if self.ended[holder] {
            Answer::HolderEnded
        } else if self.closed {
            Answer::Closed
        } else if let Some(old) = self.resources[key].lease {
            let by = self.leases[old].holder;
            if takes_from(by) && !self.leases[old].revoked {
                self.end(old, Cause::Taken);
                Answer::Granted(self.grant(key, holder))
            } else if waits {
                return self.resources[key].queue.push_back((request, holder));
            } else {
                Answer::HeldBy(by)
            }
        } else {
            Answer::Granted(self.grant(key, holder))
        };
        self.answers.push((request, answer));
    }

    fn end(&mut self, lease: usize, cause: Cause) {
        self.leases[lease].ended.get_or_insert(cause);
    }

    /// Removes an ended lease, so that it does not keep others out any more.
    fn vacate(&mut self, lease: usize) {
        let key = self.leases[lease].key;
        if self.resources[key].lease == Some(lease) {
            self.resources[key].lease = None;
            if let Some((request, holder)) = self.resources[key].queue.pop_front() {
                let lease = self.grant(key, holder);
                self.answers.push((request, Answer::Granted(lease)));
            }
        }
    }

    pub fn release(&mut self, lease: usize) {
        self.end(lease, Cause::Released);
        self.vacate(lease);
    }

    pub fn renew(&mut self, lease: usize) {
        let (now, held) = (self.now, &mut self.leases[lease]);
        held.keep_until = 0;
        let is_distant = std::mem::take(&mut held.is_distant);
        if held.ended.is_none() && !held.revoked && (held.limit < now + TERM || is_distant) {
            held.limit = now + TERM + MARGIN;
        }
    }

    /// Begins a long call on a lease that was just renewed.
    pub fn keep(&mut self, lease: usize, limit: u64) {
        let held = &mut self.leases[lease];
        let last_renewal = limit.saturating_sub(1) / (TERM / 3) * (TERM / 3);
        if !self.has_distant_deadlines {
            held.keep_until = self.now + limit;
        } else if last_renewal > 0 {
            held.limit = self.now + last_renewal + TERM + MARGIN;
            held.is_distant = true;
        }
    }

    pub fn revoke(&mut self, key: usize, grace: u64) {
        let Some(lease) = self.resources[key].lease else { return };
        let held = &mut self.leases[lease];
        if held.ended.is_none() {
            let end = self.now + grace;
            held.limit = if held.revoked { held.limit.min(end) } else { end };
            held.revoked = true;
        }
        self.expire();
    }

    pub fn cancel(&mut self, request: usize) {
        for resource in &mut self.resources {
            resource.queue.retain(|(other, _)| *other != request);
        }
    }

    pub fn end_holder(&mut self, holder: usize) {
        self.ended[holder] = true;
        self.refuse(Answer::HolderEnded, |by| by == holder);
        for lease in 0..self.leases.len() {
            if self.leases[lease].holder == holder && self.leases[lease].ended.is_none() {
                self.end(lease, Cause::HolderEnded);
                self.vacate(lease);
            }
        }
    }

    pub fn close(&mut self) {
        self.closed = true;
        self.refuse(Answer::Closed, |_| true);
    }

    fn refuse(&mut self, answer: Answer, of: impl Fn(usize) -> bool) {
        for resource in &mut self.resources {
            let all = std::mem::take(&mut resource.queue);
            let (gone, stay) = all.into_iter().partition(|(_, holder)| of(*holder));
            resource.queue = stay;
            let gone: VecDeque<(usize, usize)> = gone;
            self.answers.extend(gone.into_iter().map(|(request, _)| (request, answer)));
        }
    }

    fn expire(&mut self) {
        for held in self.leases.iter_mut().filter(|held| held.limit <= self.now) {
            held.ended.get_or_insert(if held.revoked { Cause::Revoked } else { Cause::Expired });
        }
    }

    /// Lets time pass. The resource of an expired lease is granted to others after a margin.
    pub fn pass(&mut self, ticks: u64) {
        self.now += ticks;
        self.expire();
        for key in 0..KEYS {
            if let Some(lease) = self.resources[key].lease
                && self.leases[lease].limit + MARGIN < self.now
            {
                self.vacate(lease);
            }
        }
    }

    pub fn is_over(&self) -> bool {
        self.leases.iter().all(|held| held.ended.is_some())
    }
}
