//! When the replacement of a half-full page splits it. Only a split hashes the keys that it copies, which shows it here.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use leasehold::clock::ManualClock;

use crate::support::keys::{Census, Odd, Op};
use crate::support::table::*;

struct Scene {
    table: Table<Odd>,
    census: Arc<Census>,
}

impl Scene {
    fn new(set: fn(Setup<Odd>) -> Setup<Odd>) -> Self {
        let table = build(&ManualClock::new(), |setup| set(setup.shards(1).sweep_by_hand()));
        Self { table, census: Census::new() }
    }

    fn hold(&self, ids: Range<u64>) {
        for id in ids {
            let key = Odd::new(id, &self.census);
            self.table.try_acquire(&key, holder(1), TERM).unwrap().into_grant();
        }
    }

    fn use_once(&self, ids: Range<u64>) {
        for id in ids {
            drop(self.table.try_acquire(&Odd::new(id, &self.census), holder(1), TERM).unwrap());
        }
    }

    /// Returns how often `calls` runs `op` on the keys below `end`.
    fn count(&self, op: Op, end: u64, calls: impl FnOnce()) -> u64 {
        let count = Arc::new(AtomicU64::new(0));
        let shared = count.clone();
        self.census.plan(move |seen, id| {
            shared.fetch_add(u64::from(seen == op && id < end), SeqCst);
        });
        calls();
        self.census.unplan();
        count.load(SeqCst)
    }
}

#[test]
fn a_small_table_replaces_a_half_full_page_without_a_split() {
    const HELD: u64 = SLOTS / 2 + 1;
    let scene = Scene::new(Setup::small);
    scene.hold(0..HELD);
    // Each grant after the last stamp finds a dead slot, and replaces the page.
    let worn = Odd::new(HELD, &scene.census);
    let replace = || {
        drop(last_of_its_slot(&scene.table, &worn));
        scene.use_once(HELD..HELD + 1);
    };
    assert_eq!(scene.count(Op::Hash, HELD, replace), 0);
    assert_eq!(scene.count(Op::Clone, HELD, replace), HELD, "the page is replaced");
}

#[test]
fn keys_that_were_used_once_count_towards_a_split_while_the_table_admits_them() {
    const HALF: u64 = SLOTS / 2;
    let scene = Scene::new(|setup| setup);
    scene.use_once(0..HALF);
    assert_eq!(scene.count(Op::Hash, HALF, || scene.use_once(HALF..HALF + 1)), HALF);
}

#[test]
fn a_table_that_evicts_one_off_keys_does_not_split_at_half() {
    /// The number of pages to which a table grows for one-off keys.
    const PAGES: u64 = 64;
    /// About a third of the pages get enough of these for a split at half.
    const HELD: u64 = PAGES * (SLOTS / 2 - 2);
    const CHURN: u64 = 3 * PAGES * SLOTS;
    let scene = Scene::new(|setup| setup);
    scene.use_once(HELD..HELD + CHURN);
    let hashes = scene.count(Op::Hash, HELD, || {
        scene.hold(0..HELD);
        scene.use_once(HELD + CHURN..HELD + 2 * CHURN);
    });
    // Each request hashes its own key, and a few pages may fill up by chance.
    assert!(hashes - HELD < 5 * SLOTS, "{hashes} hashes of {HELD} keys");
}
