//! A correct lease table that takes one step at a time, and writes its history.
//!
//! Each step takes effect at one instant. If the history has a width, the call spans a random time around that instant,
//! so that calls overlap. The call may have read the clock at any time between its begin and its effect, like an
//! operation that was held up before its compare-exchange.

use fastrand::Rng;
use leasehold::Token;
use leasehold::testing::history::{Event, Outcome};

use super::story::*;

const RESOURCES: u64 = 3;
const HOLDERS: u64 = 4;
/// The instants between two steps.
const STEP: u64 = 60;
/// The instants in a tick. Several steps share one tick.
const TICK: u64 = 100;

#[derive(Clone, Copy)]
struct Lease {
    token: u64,
    by: u64,
    deadline: u64,
    closing: bool,
    /// Reported lost. A call that read the clock before that must not renew it.
    lost: bool,
}

struct Resource {
    lease: Option<Lease>,
    /// The last token and the one before it, or 0. Handles name one of these.
    last: u64,
    previous: u64,
}

impl Resource {
    fn acquire(&mut self, now: u64, by: u64, random: &mut Rng) -> Outcome {
        let takes_over = random.u64(..3) == 0;
        match self.lease {
            Some(lease) if takes_over && lease.by == by => {}
            Some(lease) if now <= lease.deadline => return refused(lease.token),
            _ => {}
        }
        let term = 3 + random.u64(..20);
        self.previous = self.last;
        // By more than one, so that a test can put a token in between.
        self.last += 2 + random.u64(..10);
        let (token, deadline) = (self.last, now + term);
        self.lease = Some(Lease { token, by, deadline, closing: false, lost: false });
        if takes_over { reacquired(token, term) } else { granted(token, term) }
    }

    /// Returns the lease that a handle names, if it is the current one.
    fn named(&mut self, token: u64) -> Option<&mut Lease> {
        self.lease.as_mut().filter(|lease| lease.token == token)
    }

    /// Does the same if the lease is valid. If it is not, marks it as lost.
    fn valid(&mut self, token: u64, now: u64) -> Option<&mut Lease> {
        let lease = self.named(token)?;
        lease.lost |= now >= lease.deadline;
        (!lease.lost).then_some(lease)
    }

    fn renew(&mut self, token: u64, now: u64, random: &mut Rng) -> Outcome {
        let term = random.u64(..25);
        match self.valid(token, now) {
            Some(lease) if lease.closing => renew_refused(token),
            Some(lease) => {
                lease.deadline = lease.deadline.max(now + term);
                renewed(token, term)
            }
            None => renew_lost(token),
        }
    }

    fn release(&mut self, token: u64, guard: bool) -> Outcome {
        let ended = self.named(token).is_some();
        if ended {
            self.lease = None;
        }
        match (guard, ended) {
            (true, _) => dropped(token),
            (false, true) => released(token),
            (false, false) => release_lost(token),
        }
    }

    fn revoke(&mut self, now: u64, random: &mut Rng) -> Outcome {
        let Some(lease) = self.lease.as_mut().filter(|lease| !lease.lost && now < lease.deadline)
        else {
            return Outcome::Refused { by: None };
        };
        let token = lease.token;
        if random.u64(..2) == 0 {
            self.lease = None;
            return revoked(token);
        }
        let grace = random.u64(..30);
        lease.closing = true;
        lease.deadline = lease.deadline.min(now + grace);
        closing(token, grace)
    }

    fn step(&mut self, now: u64, by: u64, random: &mut Rng) -> Outcome {
        let kind = random.u64(..23);
        // Usually the latest handle, and sometimes the one before.
        let token = if random.u64(..6) == 0 { self.previous } else { self.last };
        if token == 0 || kind < 7 {
            return self.acquire(now, by, random);
        }
        match kind {
            7..=11 if self.valid(token, now).is_some() => checked(token),
            7..=11 => check_lost(token),
            12..=15 => self.renew(token, now, random),
            16 | 17 => self.release(token, false),
            18 => self.release(token, true),
            _ => self.revoke(now, random),
        }
    }
}

/// Returns a history of `steps` steps, whose calls reach up to `width` instants to each side of their effect. With a
/// width of zero no calls overlap.
pub(crate) fn history(seed: u64, steps: u64, width: u64) -> Vec<Event> {
    let mut random = Rng::with_seed(seed);
    let new = |_| Resource { lease: None, last: 0, previous: 0 };
    let mut resources: Vec<Resource> = (0..RESOURCES).map(new).collect();
    let mut spans = Vec::new();
    let mut instant = 10 * STEP + width;
    for _ in 0..steps {
        // Sometimes a pause that lets leases expire.
        instant += STEP * if random.u64(..15) == 0 { 20 } else { 1 };
        let (earlier, later) = (random.u64(..width + 1), random.u64(..width + 1));
        let (begin, end) = (instant - earlier, instant + later);
        let now = (begin + random.u64(..earlier + 1)) / TICK;
        let (resource, by) = (random.u64(..RESOURCES), 1 + random.u64(..HOLDERS));
        let of = &mut resources[usize::try_from(resource).unwrap()];
        let outcome = of.step(now, by, &mut random);
        let mut event = call(begin / TICK..end / TICK, 0..0, by, outcome);
        event.resource = resource;
        spans.push((begin, end, event));
    }
    spans.sort_by_key(|(_, end, _)| *end);
    let ends: Vec<u64> = spans.iter().map(|(_, end, _)| *end).collect();
    let count = |index: usize| u64::try_from(index).unwrap();
    let place = |(index, (begin, _, event)): (usize, (u64, u64, Event))| Event {
        began: count(ends.partition_point(|end| *end < begin)),
        returned: count(index) + 1,
        ..event
    };
    spans.into_iter().enumerate().map(place).collect()
}

/// Inserts an event at an index of a history without overlaps, and moves the later ones on.
pub(crate) fn insert(events: &mut Vec<Event>, index: usize, event: Event) {
    events.insert(index, event);
    for (place, event) in (0..).zip(events.iter_mut()) {
        (event.began, event.returned) = (place, place + 1);
    }
}

/// Returns the deadline of the lease that is named, by the first `upto` events.
pub(crate) fn deadline(events: &[Event], upto: usize, resource: u64, token: Token) -> u64 {
    let mut deadline = 0;
    let named = |event: &&Event| event.resource == resource && event.token() == Some(token);
    for event in events[..upto].iter().filter(named) {
        match event.outcome {
            Outcome::Granted { term_ticks, .. }
            | Outcome::Reacquired { term_ticks, .. }
            | Outcome::Renewed { term_ticks, .. } => {
                deadline = deadline.max(event.before + term_ticks);
            }
            Outcome::Closing { grace_ticks, .. } => {
                deadline = deadline.min(event.before + grace_ticks);
            }
            _ => {}
        }
    }
    deadline
}
