//! A shrinker merges two pages, while another thread uses or replaces them.
//!
//! Each model runs as a race, and then with the merge stalled after each of its loads in turn.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::Relaxed};

use leasehold::clock::ManualClock;
use leasehold::table::{Grant, HashParts, LeaseTable};

use super::waiters::{Waiter, pass_term, sweep};
use crate::stalls::at_each_load;
use crate::support::{Identity, TERM, Table, explore, holder, keys};

/// A table of two pages. One has a lease on the key 1, and the other is empty.
#[derive(Clone)]
struct Scene {
    table: Table,
    clock: ManualClock,
    lease: Grant,
    /// Keys for the page of the lease.
    near: [u64; 2],
    /// Keys for the other page.
    far: [u64; 2],
}

impl Scene {
    fn new() -> Self {
        let clock = ManualClock::new();
        let builder = LeaseTable::builder().shards(1).sweep_by_hand().hasher(Identity);
        let table = builder.clock(clock.clone()).build().unwrap();
        let is_high = HashParts::of(&Identity, &1_u64).bits >> 63 == 1;
        let (near, far) = if is_high { ("1", "0") } else { ("0", "1") };
        let ([_, near @ ..], far) = (keys::<3>(near), keys::<2>(far));
        let lease = table.try_acquire(&1, holder(1), 10 * TERM).unwrap().into_grant();
        drop(far.map(|key| table.try_acquire(&key, holder(9), TERM).unwrap()));
        table.evict_beside(&far[0]);
        let scene = Self { table, clock, lease, near, far };
        assert!(!scene.is_merged());
        scene
    }

    fn is_merged(&self) -> bool {
        self.table.place_of(&1).page == self.table.place_of(&self.far[0]).page
    }

    fn take(&self, key: u64) -> Grant {
        self.table.try_acquire(&key, holder(2), TERM).unwrap().into_grant()
    }

    /// Asserts that the table has exactly these leases, also after its retired pages were used again.
    fn assert_leases(&self, leases: &[(u64, Grant)]) {
        self.table.forget_last_peek();
        self.table.put_spare_pages_in_reserve(0);
        self.table.purge_reserves();
        for (key, grant) in leases {
            assert_eq!(self.table.inspect(key).map(|lease| lease.token), Some(grant.token()));
            assert!(self.table.try_acquire(key, holder(3), TERM).is_err(), "a second holder");
        }
        assert_eq!(self.table.len(), leases.len());
    }
}

/// Runs `rival` against a merge, and then `check` with its result. Some merges must succeed, and some must not.
fn against_merge<T: 'static>(rival: fn(&Scene) -> T, check: fn(&Scene, T)) {
    explore(2, &["done"], move |outcomes| {
        let scene = Scene::new();
        let (table, other) = (scene.table.clone(), scene.clone());
        let (_, result) = outcomes.race_two(move || table.merge_beside(&1), move || rival(&other));
        check(&scene, result);
        outcomes.reach("done");
    });
    let verdicts: &'static AtomicU8 = Box::leak(Box::default());
    at_each_load(move |stall| {
        let scene = Scene::new();
        let other = scene.clone();
        let join = stall.interrupt(move || rival(&other));
        let is_merged = scene.table.merge_beside(&1);
        check(&scene, join());
        verdicts.fetch_or(1 << u8::from(is_merged), Relaxed);
    });
    assert_eq!(verdicts.load(Relaxed), 0b11, "commits and aborts");
}

#[test]
fn merge_against_an_insertion() {
    against_merge(
        |scene| scene.take(scene.far[0]),
        |scene, new| {
            scene.assert_leases(&[(1, scene.lease), (scene.far[0], new)]);
        },
    );
}

/// The key has a slot, which the merge keeps or evicts.
#[test]
fn merge_against_a_grant() {
    let grant_again = |scene: &Scene| {
        scene.table.release(scene.lease).unwrap();
        scene.take(1)
    };
    against_merge(grant_again, |scene, new| {
        assert!(new.token() > scene.lease.token(), "tokens rise");
        scene.assert_leases(&[(1, new)]);
    });
}

#[test]
fn merge_against_a_renewal() {
    against_merge(
        |scene| scene.table.renew(scene.lease, 20 * TERM).unwrap(),
        |scene, _| {
            assert_eq!(scene.table.inspect(&1).unwrap().remaining, 20 * TERM);
            scene.assert_leases(&[(1, scene.lease)]);
        },
    );
}

#[test]
fn merge_against_a_release() {
    against_merge(
        |scene| scene.table.release(scene.lease).unwrap(),
        |scene, _| {
            scene.assert_leases(&[]);
        },
    );
}

/// The rival splits one of the halves, or the merged page.
#[test]
fn merge_against_a_split() {
    against_merge(
        |scene| scene.near.map(|key| scene.take(key)),
        |scene, [one, other]| {
            scene.assert_leases(&[(1, scene.lease), (scene.near[0], one), (scene.near[1], other)]);
        },
    );
}

/// The rival replaces the merged page while the entry of the other half still leads to that half.
#[test]
fn merge_against_replacements_of_its_result() {
    let replace_twice = |scene: &Scene| {
        scene.table.replace_beside(&scene.far[0]);
        scene.table.replace_beside(&scene.far[0]);
        scene.table.replace_beside(&scene.far[0]);
    };
    against_merge(replace_twice, |scene, ()| scene.assert_leases(&[(1, scene.lease)]));
}

#[test]
fn merge_against_a_waiter() {
    against_merge(
        |scene| Waiter::queued(&scene.table, 2),
        |scene, mut waiter| {
            scene.table.release(scene.lease).unwrap();
            let next = waiter.granted().into_grant();
            scene.assert_leases(&[(1, next)]);
        },
    );
}

/// The sweeper visits the merged range while an entry still leads to a half, and must keep its schedule (invariant P12).
#[test]
fn merge_against_a_sweep() {
    let sweep_twice = |scene: &Scene| {
        let [_, upper] = keys("1");
        scene.take(upper);
        pass_term(&scene.clock);
        sweep(&scene.table)
    };
    against_merge(sweep_twice, |scene, expired| {
        assert_eq!(expired + sweep(&scene.table), 1, "the short lease");
        scene.clock.advance(9 * TERM);
        assert_eq!(sweep(&scene.table), 1, "the long lease");
    });
}

#[test]
fn merge_against_a_walk() {
    let walk = |scene: &Scene| (scene.table.len(), scene.table.iter().count());
    against_merge(walk, |_, counts| assert_eq!(counts, (1, 1)));
}

/// The walk has passed the lower half when it meets the merged page.
#[test]
fn a_stalled_walk_against_a_merge() {
    let walks: [fn(&Table) -> usize; 2] = [|table| table.len(), |table| table.iter().count()];
    for walk in walks {
        at_each_load(move |stall| {
            let scene = Scene::new();
            scene.take(scene.far[0]);
            let other = scene.table.clone();
            let shrinker = stall.spawn(move || other.merge_beside(&1));
            let count = walk(&scene.table);
            assert!(shrinker.join());
            assert_eq!(count, 2);
        });
    }
}

/// A shard never counts fewer pages than it has, even if a merge undoes a split whose winner has stalled.
#[test]
fn a_stalled_split_against_a_merge() {
    static HAS_MERGED: AtomicBool = AtomicBool::new(false);
    at_each_load(move |stall| {
        let scene = Scene::new();
        assert!(scene.table.merge_beside(&1));
        let far = scene.take(scene.far[0]);
        let other = scene.clone();
        let join = stall.interrupt(move || {
            other.table.renew(far, 2 * TERM).unwrap();
            HAS_MERGED.fetch_or(other.table.merge_beside(&1), Relaxed);
            // This takes the logarithm of the count.
            other.table.replace_beside(&1);
        });
        scene.table.replace_beside(&1);
        join();
        scene.assert_leases(&[(1, scene.lease), (scene.far[0], far)]);
    });
    assert!(HAS_MERGED.load(Relaxed));
}

/// A shrinker stalls in any of its steps, while another thread renews, inserts, and takes pages for a split.
#[test]
fn a_stalled_shrinker_blocks_nothing() {
    at_each_load(|stall| {
        let scene = Scene::new();
        let other = scene.clone();
        let join = stall.interrupt(move || {
            other.table.renew(other.lease, 20 * TERM).unwrap();
            other.far.map(|key| other.take(key))
        });
        scene.table.shrink_to_fit();
        let [one, other] = join();
        scene.assert_leases(&[(1, scene.lease), (scene.far[0], one), (scene.far[1], other)]);
        pass_term(&scene.clock);
        assert_eq!(sweep(&scene.table), 2);
    });
}
