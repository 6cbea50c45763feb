//! Which member is to own which shard: a pure function of the places that are taken.
//!
//! A member has a *place*, the lowest number that was free when it joined. Each place has a weight for each shard, and
//! the shard belongs to the place with the highest weight among those that are taken. This is rendezvous hashing: if a
//! member leaves, only its own shards move, and if one joins, shards move only to it. Every function with that property
//! ranks the places for each shard, and so does this one.
//!
//! With weights that are hashes of names, the largest of ten shares of 100 shards is half above the mean. So the
//! weights of a place come from a seed, and each seed is the one of several that gives equal shares if all lower places
//! are taken, too. The seeds depend on nothing but the number of shards.
//!
//! Each process computes the plan for itself, so its results must never change.

use super::even::Homes;
use super::hash::{mix, weight};

/// How many seeds are tried for a place, at most.
const TRIES: u64 = 64;
/// How many weights are computed for one place, at most, unless there are more shards. With many shards the shares are
/// nearly equal by themselves.
const WEIGHTS: u64 = 1 << 16;

/// How shards are assigned to places.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PlanKind {
    Rendezvous,
    Even,
}

/// A shard that another place is to own from now on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Move {
    pub(super) shard: usize,
    pub(super) from: Option<usize>,
    pub(super) to: Option<usize>,
}

/// The places that are taken, and the owner of each shard among them.
pub(super) struct Plan {
    /// By shard: the place that is to own it. `None` if no place is taken.
    owners: Vec<Option<usize>>,
    /// For each place, the seed from which its weight for each shard is hashed.
    seeds: Vec<u64>,
    /// By shard: the place with the highest weight among all that have seeds, and that weight.
    highest: Vec<(u64, usize)>,
    /// For each place, whether a member has it.
    taken: Vec<bool>,
    /// `Some`: the [even plan](super::even) decides, and there are no seeds.
    homes: Option<Homes>,
}

impl Plan {
    pub(super) fn new(shards: usize) -> Self {
        let highest = vec![(0, 0); shards];
        Self {
            owners: vec![None; shards],
            seeds: Vec::new(),
            highest,
            taken: Vec::new(),
            homes: None,
        }
    }

    pub(super) fn even(shards: usize) -> Self {
        Self { owners: vec![None; shards], homes: Some(Homes::new(shards)), ..Self::new(0) }
    }

    pub(super) fn kind(&self) -> PlanKind {
        if self.homes.is_some() { PlanKind::Even } else { PlanKind::Rendezvous }
    }

    /// Returns the places that are taken, in ascending order.
    pub(super) fn present(&self) -> Vec<usize> {
        (0..self.taken.len()).filter(|place| self.taken[*place]).collect()
    }

    pub(super) fn is_taken(&self, place: usize) -> bool {
        self.taken.get(place).is_some_and(|taken| *taken)
    }

    /// Returns the place that is to own a shard.
    pub(super) fn owner(&self, shard: usize) -> Option<usize> {
        self.owners.get(shard).copied().flatten()
    }

    /// Returns the lowest place from `least` on that is free.
    pub(super) fn free_place(&self, least: usize) -> usize {
        (least..).find(|place| !self.is_taken(*place)).expect("there are more places than members")
    }

    /// Takes a free place. Returns the shards that move.
    #[inline]
    pub(super) fn take(&mut self, place: usize) -> Vec<Move> {
        self.taken.resize(self.taken.len().max(place + 1), false);
        self.taken[place] = true;
        if let Some(moves) = self.even_moves() {
            return self.apply(moves);
        }
        while self.seeds.len() <= place {
            self.add_seed();
        }
        let wins = |owner: Option<usize>, shard: usize| {
            owner.is_none_or(|owner| self.rank(place, shard) > self.rank(owner, shard))
        };
        let shards = self.owners.iter().enumerate().filter(|(shard, owner)| wins(**owner, *shard));
        let moves: Vec<_> =
            shards.map(|(shard, from)| Move { shard, from: *from, to: Some(place) }).collect();
        self.apply(moves)
    }

    /// Gives up a place. Returns the shards that move.
    #[inline]
    pub(super) fn leave(&mut self, place: usize) -> Vec<Move> {
        self.taken[place] = false;
        if let Some(moves) = self.even_moves() {
            return self.apply(moves);
        }
        let present = self.present();
        let next = |shard: usize| present.iter().copied().max_by_key(|it| self.rank(*it, shard));
        let shards = (0..self.owners.len()).filter(|shard| self.owners[*shard] == Some(place));
        let moves =
            shards.map(|shard| Move { shard, from: Some(place), to: next(shard) }).collect();
        self.apply(moves)
    }

    /// Returns the moves that restore the even plan, or `None` for the default plan.
    #[inline]
    fn even_moves(&mut self) -> Option<Vec<Move>> {
        let present = self.homes.is_some().then(|| self.present())?;
        let owners = self.homes.as_mut()?.owners(&present).into_iter().enumerate();
        let moves = owners.map(|(shard, to)| Move { shard, from: self.owners[shard], to });
        Some(moves.filter(|it| it.from != it.to).collect())
    }

    /// Stores the new owners, and returns the moves.
    fn apply(&mut self, moves: Vec<Move>) -> Vec<Move> {
        moves.iter().for_each(|it| self.owners[it.shard] = it.to);
        moves
    }

    /// Returns by what a place is compared with others for a shard. Two places never have the same.
    fn rank(&self, place: usize, shard: usize) -> (u64, usize) {
        (weight(self.seeds[place], shard), place)
    }

    /// Chooses the seed of the next place: that with which the shares are most equal if all places are taken.
    #[inline]
    fn add_seed(&mut self) {
        let place = self.seeds.len();
        let tries = (WEIGHTS / self.owners.len() as u64).clamp(1, TRIES);
        let seeds = (0..tries).map(|number| mix(place as u64 * TRIES + number));
        let best = seeds.min_by_key(|seed| self.inequality(place, *seed));
        let seed = best.expect("at least one is tried");
        for (shard, highest) in self.highest.iter_mut().enumerate() {
            *highest = (*highest).max((weight(seed, shard), place));
        }
        self.seeds.push(seed);
    }

    /// Returns the sum of the squares of all shares if a place has this seed, and all lower places are taken.
    fn inequality(&self, place: usize, seed: u64) -> u64 {
        let mut shares = vec![0; place + 1];
        for (shard, highest) in self.highest.iter().enumerate() {
            let (_, owner) = (*highest).max((weight(seed, shard), place));
            shares[owner] += 1;
        }
        shares.iter().map(|share: &u64| share * share).sum()
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    fn plan(shards: usize, places: impl IntoIterator<Item = usize>) -> Plan {
        let mut plan = Plan::new(shards);
        places.into_iter().for_each(|place| drop(plan.take(place)));
        plan
    }

    /// Returns the smallest and the largest share.
    fn shares(plan: &Plan) -> (usize, usize) {
        let of = |place| plan.owners.iter().filter(|owner| **owner == Some(place)).count();
        let places = (0..plan.taken.len()).filter(|place| plan.taken[*place]);
        let shares: Vec<_> = places.map(of).collect();
        (*shares.iter().min().unwrap(), *shares.iter().max().unwrap())
    }

    #[test]
    fn the_owners_depend_on_nothing_but_the_places_that_are_taken() {
        let mut random = 0;
        let mut plan = Plan::new(20);
        for _ in 0..200 {
            random = mix(random);
            let place = random as usize % 12;
            match plan.taken.get(place) {
                Some(true) => drop(plan.leave(place)),
                _ => drop(plan.take(place)),
            }
            let taken = (0..plan.taken.len()).filter(|place| plan.taken[*place]);
            assert_eq!(plan.owners, self::plan(20, taken.rev()).owners);
        }
    }

    #[test]
    fn only_the_shards_of_a_lost_member_move() {
        let full = plan(1_000, 0..10);
        for lost in 0..10 {
            let mut plan = plan(1_000, 0..10);
            let moves = plan.leave(lost);
            assert!(
                moves.iter().all(|it| it.from == Some(lost) && it.to.is_some_and(|to| to != lost))
            );
            let differ = (0..1_000).filter(|shard| plan.owner(*shard) != full.owner(*shard));
            assert!(differ.eq(moves.iter().map(|it| it.shard)));
            // They come back to the next member that joins, and no others move.
            assert_eq!(plan.free_place(0), lost);
            assert!(plan.take(lost).iter().all(|it| it.to == Some(lost)));
            assert_eq!(plan.owners, full.owners);
        }
    }

    /// These are the figures of `docs/shards.md` and `Shards::even`.
    #[test]
    fn shares_are_nearly_equal() {
        for (shards, all, one_less) in [(100, (9, 11), (9, 15)), (1_000, (98, 102), (106, 120))] {
            assert_eq!(shares(&plan(shards, 0..10)), all);
            let without = |lost| shares(&plan(shards, (0..10).filter(|place| *place != lost)));
            let (least, most): (Vec<_>, Vec<_>) = (0..10).map(without).unzip();
            assert_eq!(
                (least.into_iter().min(), most.into_iter().max()),
                (Some(one_less.0), Some(one_less.1))
            );
        }
    }

    /// These too. New members that join before `n` old ones leave have the places from `n` on.
    #[test]
    fn the_order_of_joins_changes_shares_and_moves() {
        assert_eq!(shares(&plan(100, 10..20)), (7, 13));
        assert_eq!(shares(&plan(1_000, 10..20)), (89, 116));
        let moves_of_leave = |first: usize, lost: usize| {
            let mut plan = Plan::even(64);
            (first..first + 10).for_each(|place| drop(plan.take(place)));
            plan.leave(first + lost).len()
        };
        let most_moves = |first| (0..10).map(|lost| moves_of_leave(first, lost)).max();
        assert_eq!([0, 5].map(most_moves), [Some(7), Some(14)]);
    }

    /// The place of a crashed member is taken until its promise expires, so it restarts in another one.
    #[test]
    fn a_member_that_restarts_at_once_gets_few_of_its_shards_back() {
        let before = plan(100, 0..10);
        for crashed in 0..10 {
            let after = plan(100, (0..=10).filter(|place| *place != crashed));
            let own = (0..100).filter(|shard| before.owner(*shard) == Some(crashed));
            let regained = own.filter(|shard| after.owner(*shard) == Some(10)).count();
            assert!((1..=3).contains(&regained), "{regained}");
        }
    }
}
