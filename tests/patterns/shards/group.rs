//! Helpers for tests of a group of members.

use std::time::Duration;

use leasehold::shards::{Member, Shards};
use leasehold::{Cause, Lease};

use crate::support::vec_map::VecMap;
use crate::support::{TERM, World};

/// Shorter than a term, and no fraction of one.
pub(crate) const DRAIN: Duration = Duration::from_secs(10);

/// The shards of one member.
pub(crate) type Mine = VecMap<u64, Lease<u64>>;

pub(crate) struct Group {
    pub(crate) world: World,
    pub(crate) shards: Shards,
}

impl Group {
    pub(crate) fn new(count: u64) -> Self {
        let world = World::new();
        let shards = Shards::with_leases(count, world.leases.clone());
        Self { world, shards }
    }

    pub(crate) fn member(&self, number: usize) -> Member {
        self.shards.member(format!("node {number}"), TERM).drain_limit(DRAIN)
    }

    /// Returns members that have shared out all shards.
    pub(crate) fn members(&self, count: usize) -> (Vec<Member>, Vec<Mine>) {
        let mut members: Vec<_> = (0..count).map(|number| self.member(number)).collect();
        let mut mine: Vec<_> = (0..count).map(|_| Mine::new()).collect();
        self.settle(&mut members, &mut mine);
        (members, mine)
    }

    /// Has all members receive, and all workers let go of the shards that they are asked for, until nothing moves.
    pub(crate) fn settle(&self, members: &mut [Member], mine: &mut [Mine]) {
        // A round in which nothing moves may have asked workers that come before.
        let mut quiet = 0;
        while quiet < 2 {
            let mut moved = 0;
            for (member, mine) in members.iter_mut().zip(&mut *mine) {
                moved += receive(member, mine) + mine.len();
                mine.retain(|_, shard| shard.renew().is_ok());
                moved -= mine.len();
            }
            quiet = if moved == 0 { quiet + 1 } else { 0 };
        }
        let held: usize = mine.iter().map(Mine::len).sum();
        assert_eq!(held as u64, self.shards.count(), "each shard has one owner");
    }
}

/// Receives what there is. Returns how many shards came.
pub(crate) fn receive(member: &mut Member, mine: &mut Mine) -> usize {
    let mut count = 0;
    while let Ok(shard) = member.recv_timeout(Duration::ZERO) {
        mine.insert(*shard.key(), shard);
        count += 1;
    }
    count
}

/// Returns how many of the workers were asked to let go of their shard.
pub(crate) fn asked(mine: &mut Mine) -> usize {
    let is_asked = |shard: &mut Lease<u64>| {
        shard.renew().is_err_and(|lost| lost.cause == Cause::Revoked && !lost.left().is_zero())
    };
    mine.values_mut().map(is_asked).filter(|asked| *asked).count()
}
