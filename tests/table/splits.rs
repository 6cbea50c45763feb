//! When the replacement of a half-full page splits it. Only a split hashes the keys that it copies, which shows it here.
//!
//! The last tests repeat, for pages that split at half, what other modules check on a `small` table.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use leasehold::clock::ManualClock;

use crate::support::ends::received;
use crate::support::keys::{Census, Odd, Op, planned_panic};
use crate::support::table::*;

#[derive(Clone)]
struct Scene {
    table: Table<Odd>,
    census: Arc<Census>,
}

impl Scene {
    fn new(set: fn(Setup<Odd>) -> Setup<Odd>) -> Self {
        let table = build(&ManualClock::new(), |setup| set(setup.shards(1).sweep_by_hand()));
        Self { table, census: Census::new() }
    }

    fn key(&self, id: u64) -> Odd {
        Odd::new(id, &self.census)
    }

    fn hold(&self, ids: Range<u64>) {
        self.hold_for(ids, TERM);
    }

    fn hold_for(&self, ids: Range<u64>, term: Duration) {
        for id in ids {
            self.table.try_acquire(&self.key(id), holder(1), term).unwrap().into_grant();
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

#[test]
fn a_term_begins_after_a_slow_split_during_which_other_requests_succeed() {
    let slow_splits = Arc::new(AtomicU64::new(0));
    for held in 1..=SLOTS {
        let scene = Scene::new(|setup| setup);
        scene.hold_for(0..held, HOUR);
        let other = scene.clone();
        let count = slow_splits.clone();
        scene.census.plan(move |op, id| {
            if op == Op::Hash && id < held {
                other.census.unplan();
                count.fetch_add(1, SeqCst);
                other.hold_for(100..400, HOUR);
                other.table.clock().advance(2 * TERM);
            }
        });
        let lease = scene.table.try_acquire(&scene.key(5_000), holder(2), TERM).unwrap();
        scene.census.unplan();
        assert_eq!(lease.remaining(), TERM, "beside {held} keys");
        assert!((0..held).all(|id| scene.table.inspect(&scene.key(id)).is_some()));
    }
    assert!(slow_splits.load(SeqCst) > 0);
}

#[test]
fn splits_at_half_that_panic_give_their_pages_back() {
    const HALF: u64 = SLOTS / 2;
    for panicking in [Op::Hash, Op::Clone] {
        let scene = Scene::new(|setup| setup);
        scene.hold(0..HALF);
        scene.census.plan(move |op, id| {
            if op == panicking && id < HALF {
                planned_panic();
            }
        });
        let fail = |requests| {
            for _ in 0..requests {
                let request = AssertUnwindSafe(|| scene.use_once(HALF..HALF + 1));
                assert!(catch_unwind(request).is_err());
            }
        };
        fail(500);
        let early = scene.table.memory_bytes();
        fail(1_500);
        assert!(scene.table.memory_bytes() < 2 * early);
        scene.census.unplan();
        assert_eq!(scene.table.len() as u64, HALF);
    }
}

#[test]
fn one_sweep_reports_the_leases_of_split_pages_in_the_order_of_their_deadlines() {
    const HELD: u64 = SLOTS - 1;
    let scene = Scene::new(|setup| setup);
    let mut ends = scene.table.subscribe(HELD as usize).unwrap();
    for id in 0..HELD {
        scene.hold_for(id..id + 1, TICK * (1 + id as u32));
    }
    scene.table.clock().advance(TERM);
    assert_eq!(scene.table.sweep(32).unwrap().expired, HELD);
    let reported = Vec::from_iter(received(&mut ends).iter().map(|ended| ended.key.id));
    assert_eq!(reported, Vec::from_iter(0..HELD));
}

#[test]
fn a_sweep_that_replaced_split_pages_says_when_to_come_back() {
    for idle in 1..=2 * SLOTS {
        let scene = Scene::new(|setup| setup);
        let mut ends = scene.table.subscribe(256).unwrap();
        scene.hold_for(0..1, 6 * TERM);
        scene.use_once(1..1 + idle);
        while let Some(next_in) = scene.table.sweep(100).unwrap().next_in {
            scene.table.clock().advance(next_in);
        }
        let last = received(&mut ends).pop().unwrap();
        assert_eq!((last.key.id, last.late), (0, TICK), "beside {idle} idle keys");
        assert_eq!(scene.table.resource_count(), 0);
    }
}
