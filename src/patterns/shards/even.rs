//! The even plan: shares differ by at most one. Like the default plan, it is a pure function of the places taken.
//!
//! Each shard has a *home* among the places up to the highest one that is taken. Homes are assigned by adding places
//! one by one, each taking only the surplus of the others. A shard whose home is vacant goes to the member that ranks
//! highest for it and still has room.
//!
//! While the lowest places are taken without a gap, one member joining or leaving moves only its own shards. With gaps,
//! some shards of vacant homes also move between the other members.

use super::hash::{mix, weight};

/// The shards at home in each place.
pub(super) struct Homes {
    shards: usize,
    by_place: Vec<Vec<usize>>,
}

impl Homes {
    pub(super) fn new(shards: usize) -> Self {
        Self { shards, by_place: vec![(0..shards).collect()] }
    }

    /// Returns the owner of each shard. `present` has the places that are taken, in ascending order.
    #[inline]
    pub(super) fn owners(&mut self, present: &[usize]) -> Vec<Option<usize>> {
        let mut owners = vec![None; self.shards];
        let Some(highest) = present.last() else { return owners };
        self.resize(self.shards.min(highest + 1));
        let mut shares = Vec::with_capacity(present.len());
        for &place in present {
            let home = self.by_place.get(place).map_or(&[][..], Vec::as_slice);
            home.iter().for_each(|&shard| owners[shard] = Some(place));
            shares.push((place, home.len()));
        }
        // Every member gets `least` shards, and `extras` more members can get one on top.
        let least = self.shards / present.len();
        let above = shares.iter().filter(|(_, share)| *share > least).count();
        let mut extras = self.shards % present.len() - above;
        for (shard, owner) in owners.iter_mut().enumerate().filter(|(_, owner)| owner.is_none()) {
            let limit = least + usize::from(extras > 0);
            let with_room = shares.iter_mut().filter(|(_, share)| *share < limit);
            let best = with_room.max_by_key(|(place, _)| weight(mix(*place as u64), shard));
            let (place, share) = best.expect("the shares add up to the number of shards");
            *owner = Some(*place);
            *share += 1;
            extras -= usize::from(*share > least);
        }
        owners
    }

    /// Adds or removes places. Removing one undoes its addition exactly, so the result does not depend on history.
    #[inline]
    fn resize(&mut self, places: usize) {
        let shards = self.shards;
        let share = |place: usize, places: usize| (shards - place).div_ceil(places);
        for before in self.by_place.len()..places {
            let homes = self.by_place.iter_mut().enumerate();
            let surplus =
                homes.flat_map(|(place, home)| home.drain(share(place, before + 1)..)).collect();
            self.by_place.push(surplus);
        }
        for after in (places..self.by_place.len()).rev() {
            let mut returned = self.by_place.remove(after).into_iter();
            for (place, home) in self.by_place.iter_mut().enumerate() {
                home.extend(returned.by_ref().take(share(place, after) - home.len()));
            }
        }
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    fn moves(before: &[Option<usize>], after: &[Option<usize>]) -> usize {
        before.iter().zip(after).filter(|(before, after)| before != after).count()
    }

    fn share(owners: &[Option<usize>], place: usize) -> usize {
        owners.iter().filter(|owner| **owner == Some(place)).count()
    }

    #[test]
    fn shares_differ_by_at_most_one_whatever_the_places_and_their_history() {
        for shards in [1, 2, 7, 8, 16, 61] {
            let mut homes = Homes::new(shards);
            // All sets of nine places, in a scrambled order.
            for set in (1..512).map(|number| number * 181 % 512) {
                let present: Vec<usize> = (0..9).filter(|place| set >> place & 1 == 1).collect();
                let owners = homes.owners(&present);
                assert_eq!(owners, Homes::new(shards).owners(&present));
                let shares = || present.iter().map(|&place| share(&owners, place));
                assert_eq!(shares().sum::<usize>(), shards);
                assert!(shares().max().unwrap() - shares().min().unwrap() <= 1, "{owners:?}");
            }
        }
    }

    #[test]
    fn without_gaps_only_the_shards_of_the_member_that_changes_move() {
        let mut homes = Homes::new(100);
        for members in 2..20 {
            let all = homes.owners(&Vec::from_iter(0..members));
            for lost in 0..members {
                let rest = homes.owners(&Vec::from_iter((0..members).filter(|it| *it != lost)));
                assert_eq!(moves(&all, &rest), share(&all, lost));
            }
        }
    }

    #[test]
    fn scaling_down_in_random_order_moves_less_than_half_as_many_shards_again() {
        let (mut homes, mut present) = (Homes::new(1024), Vec::from_iter(0..50));
        let (mut before, mut moved, mut needed) = (homes.owners(&present), 0, 0);
        while present.len() > 5 {
            let lost = present.remove((mix(present.len() as u64) % present.len() as u64) as usize);
            let after = homes.owners(&present);
            (moved, needed) = (moved + moves(&before, &after), needed + share(&before, lost));
            before = after;
        }
        assert!(2 * moved < 3 * needed, "{moved} moves, of which {needed} were needed");
    }
}
