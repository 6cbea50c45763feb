//! The model of a group, as simple as possible: one thread, no futures, and the time is a number.

use std::sync::OnceLock;

use super::group::{Group, Mine};

/// In ticks, like all times here.
pub(crate) const TERM: u64 = 2_400;
/// The time for which the holder may act, and the time after which the resource can be granted to another holder.
const LIMIT: u64 = TERM * 9 / 8;
const MARGIN: u64 = TERM / 8;
/// The time that a worker may take to release its shard.
pub(crate) const DRAIN: u64 = 1_000;
/// All time passes in these steps, so that a lease which is renewed in the background is never just at its end.
pub(crate) const STEP: u64 = 1_080;
pub(crate) const MEMBERS: usize = 4;
pub(crate) const SHARDS: usize = 7;

/// Returns the place that owns a shard if the places in this bit set are taken. It is the same as in a group whose members come and
/// go one by one.
fn owner(places: usize, shard: usize) -> usize {
    static OWNERS: OnceLock<Vec<Vec<usize>>> = OnceLock::new();
    let subsets = || (0..1 << MEMBERS).map(owners).collect();
    OWNERS.get_or_init(subsets)[places][shard]
}

fn owners(subset: usize) -> Vec<usize> {
    let group = Group::new(SHARDS as u64);
    if subset == 0 {
        return Vec::new();
    }
    let (mut members, mut mine) = group.members(MEMBERS);
    let mut places: Vec<_> = (0..MEMBERS).collect();
    for place in (0..MEMBERS).rev().filter(|place| subset & 1 << place == 0) {
        drop((members.remove(place), mine.remove(place)));
        places.remove(place);
    }
    group.settle(&mut members, &mut mine);
    let of = |shard| mine.iter().position(|mine: &Mine| mine.contains_key(&shard)).unwrap();
    (0..SHARDS as u64).map(|shard| places[of(shard)]).collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    /// It waits for shards, and so keeps its membership.
    Waits,
    /// It hangs, and has its membership for so many steps of time.
    Hangs(u64),
    /// It hangs, and its membership is over.
    Out,
    Gone,
}

#[derive(Clone, Copy, Debug)]
struct Held {
    lease: usize,
    /// Which life of which member has it.
    life: usize,
    /// Its worker may act before this.
    limit: u64,
    asked: bool,
}

pub(crate) struct Model {
    now: u64,
    pub(crate) members: [Presence; MEMBERS],
    lives: [usize; MEMBERS],
    places: [Option<usize>; MEMBERS],
    /// Leases that keep others out, valid or not.
    shards: [Option<Held>; SHARDS],
    closed: bool,
    /// Timers renew the leases of members, so a jump of the clock ends them.
    pub(crate) has_timers: bool,
    /// How many lives and leases there have been.
    count: usize,
}

impl Model {
    pub(crate) fn new() -> Self {
        Self {
            now: 0,
            members: [Presence::Gone; MEMBERS],
            lives: [0; MEMBERS],
            places: [None; MEMBERS],
            shards: [None; SHARDS],
            closed: false,
            has_timers: true,
            count: 0,
        }
    }

    /// Returns the lease that keeps others from a shard.
    pub(crate) fn lease(&self, shard: usize) -> Option<usize> {
        self.shards[shard].map(|held| held.lease)
    }

    pub(crate) fn is_valid(&self, shard: usize, lease: usize) -> bool {
        self.shards[shard].is_some_and(|held| held.lease == lease && held.limit > self.now)
    }

    /// A member begins its life.
    pub(crate) fn begin(&mut self, member: usize) {
        self.count += 1;
        (self.members[member], self.lives[member]) = (Presence::Waits, self.count);
    }

    /// All members that wait do what they can, one after the other, until nothing changes.
    pub(crate) fn settle(&mut self) {
        while (0..MEMBERS).filter(|member| self.poll(*member)).count() > 0 {}
    }

    fn poll(&mut self, member: usize) -> bool {
        if self.members[member] != Presence::Waits || self.closed {
            return false;
        }
        let taken: usize = self.places.iter().flatten().map(|place| 1 << place).sum();
        let place = *self.places[member].get_or_insert(taken.trailing_ones() as usize);
        let taken = taken | 1 << place;
        let (life, mut changed) = (self.lives[member], false);
        for shard in (0..SHARDS).filter(|shard| owner(taken, *shard) == place) {
            match &mut self.shards[shard] {
                None => {
                    self.count += 1;
                    let (lease, limit) = (self.count, self.now + LIMIT);
                    self.shards[shard] = Some(Held { lease, life, limit, asked: false });
                    changed = true;
                }
                Some(held) if held.life != life && !held.asked && held.limit > self.now => {
                    (held.asked, held.limit) = (true, self.now + DRAIN);
                    changed = true;
                }
                Some(_) => {}
            }
        }
        changed
    }

    /// Returns whether the worker may go on.
    pub(crate) fn renew(&mut self, shard: usize, lease: usize) -> bool {
        let Some(held) = self.shards[shard].as_mut().filter(|held| held.lease == lease) else {
            return false;
        };
        let may = held.limit > self.now && !held.asked;
        if may && held.limit < self.now + TERM {
            held.limit = self.now + LIMIT;
        }
        may
    }

    pub(crate) fn release(&mut self, shard: usize, lease: usize) {
        self.shards[shard].take_if(|held| held.lease == lease);
    }

    /// A member is dropped, and its workers are asked to let go.
    pub(crate) fn drop_member(&mut self, member: usize) {
        self.leave(member);
        for held in self.shards.iter_mut().flatten() {
            if held.life == self.lives[member] && !held.asked && held.limit > self.now {
                held.asked = true;
                held.limit = self.now + DRAIN;
            }
        }
    }

    fn leave(&mut self, member: usize) {
        (self.members[member], self.places[member]) = (Presence::Gone, None);
    }

    pub(crate) fn end(&mut self, member: usize) {
        self.leave(member);
        for shard in &mut self.shards {
            shard.take_if(|held| held.life == self.lives[member] && held.limit > self.now);
        }
    }

    pub(crate) fn close(&mut self) {
        self.closed = true;
        let now = self.now;
        for held in self.shards.iter_mut().flatten().filter(|held| held.limit > now) {
            let limit = now + DRAIN;
            held.limit = if held.asked { held.limit.min(limit) } else { limit };
            held.asked = true;
        }
    }

    /// Lets time pass, all at once.
    pub(crate) fn pass(&mut self, steps: u64) {
        self.now += steps * STEP;
        for (member, place) in self.members.iter_mut().zip(&mut self.places) {
            *member = match *member {
                Presence::Hangs(left) if left > steps => Presence::Hangs(left - steps),
                Presence::Hangs(_) => Presence::Out,
                other => other,
            };
            if *member == Presence::Out || self.has_timers && steps * STEP > LIMIT {
                *place = None;
            }
        }
        for shard in &mut self.shards {
            shard.take_if(|held| held.limit + MARGIN < self.now);
        }
    }
}
