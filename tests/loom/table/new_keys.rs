//! A new key is inserted and granted without a pin, in a page that need not be its own any more.

use std::cell::Cell;
use std::rc::Rc;

use leasehold::Zeroing;
use leasehold::clock::ManualClock;
use leasehold::table::Grant;
use loom::thread;

use super::purges::{FLOOR_ONLY, purge};
use crate::support::{Peek, Racer, STAMP_BITS, TERM, Table, explore, holder, keys_at, table};

/// An insertion without a pin has fewer loads than this.
const LOADS_MAX: usize = 24;

fn take(table: &Table, key: u64, who: u64) -> Option<Grant> {
    table.try_acquire(&key, holder(who), TERM).ok().map(|lease| lease.into_grant())
}

/// Asserts that exactly one request was granted, and that the table knows its lease.
fn assert_one_lease(table: &Table, key: u64, grants: [Option<Grant>; 2]) {
    let ([Some(grant), None] | [None, Some(grant)]) = grants else { panic!("{grants:?}") };
    assert_eq!(table.inspect(&key).map(|lease| lease.token), Some(grant.token()));
}

/// Stalls an insertion of `key` after each of its loads in turn. Meanwhile another thread runs `change`, and then
/// requests the key too. `prepare` returns the page in which the insertion begins.
fn stall_insertion(key: u64, prepare: fn(&Table) -> usize, change: fn(&Table)) {
    leasehold::fence_hazard_pointers();
    for (loads, peek) in (0..LOADS_MAX).flat_map(|loads| Peek::BOTH.map(|peek| (loads, peek))) {
        explore(0, &["one lease"], move |outcomes| {
            let table = table(&ManualClock::new());
            let page = prepare(&table);
            // SAFETY: `prepare` returns a page of this table.
            unsafe { peek.prepare(&table, page) };
            let other = table.clone();
            // It runs only when it is joined.
            let rival = thread::spawn(move || {
                change(&other);
                take(&other, key, 2)
            });
            let theirs = Rc::new(Cell::new(None));
            let result = theirs.clone();
            let wait = move || result.set(Some(rival.join().unwrap()));
            leasehold::stall_after_loads(loads, Box::new(wait));
            // SAFETY: `prepare` returns a page of this table.
            let mine = unsafe { table.grant_new_in(page, &key, holder(1), TERM) };
            // The insertion may have had fewer loads.
            while theirs.get().is_none() {
                _ = table.filed_pages();
            }
            assert_one_lease(&table, key, [mine, theirs.get().flatten()]);
            outcomes.reach("one lease");
        });
    }
}

/// Returns a key, and another one with its home.
fn neighbours() -> [u64; 2] {
    keys_at("1", 0)
}

/// Puts an idle key into the home slot, so that an insertion chooses the other one. Returns the page.
fn with_a_neighbour(table: &Table) -> usize {
    let [key, neighbour] = neighbours();
    table.release(take(table, neighbour, 9).unwrap()).unwrap();
    table.place_of(&key).page
}

#[test]
fn new_key_against_its_insertion() {
    stall_insertion(neighbours()[0], |table| table.place_of(&0).page, |_| ());
}

/// In the page's next life the key gets the home slot, and the insertion word is the same again.
#[test]
fn new_key_against_another_life() {
    stall_insertion(neighbours()[0], with_a_neighbour, |table| {
        table.evict_beside(&0);
        table.evict_beside(&0);
    });
}

/// A page of zeros looks open and empty, and has the range of the whole shard.
#[test]
fn new_key_against_a_purge() {
    fn replace_and_purge(table: &Table, zeroing: Zeroing) {
        let page = table.place_of(&0).page;
        table.evict_beside(&0);
        purge(table, page, zeroing);
    }
    let [key, _] = neighbours();
    stall_insertion(key, with_a_neighbour, |table| replace_and_purge(table, Zeroing::ALL));
    stall_insertion(key, with_a_neighbour, |table| replace_and_purge(table, FLOOR_ONLY));
    stall_insertion(key, with_a_neighbour, |table| {
        replace_and_purge(table, Zeroing::ALL);
        table.evict_beside(&0);
    });
}

#[test]
fn new_key_in_the_page_of_other_hashes() {
    let lower_half = |table: &Table| {
        let ([lower], upper) = (keys_at("0", 1), keys_at::<2>("1", 1));
        let grants = [lower, upper[0], upper[1]].map(|key| take(table, key, 9).unwrap());
        assert_ne!(table.place_of(&lower).page, table.place_of(&upper[0]).page, "it was split");
        table.release(grants[1]).unwrap();
        table.place_of(&lower).page
    };
    stall_insertion(neighbours()[0], lower_half, |_| ());
}

/// Races an insertion into a replaced page with the thread that copies the key's lease there, and opens it. `retire`
/// replaces the first page.
fn against_next_life(peek: Peek, retire: fn(&Table, usize)) {
    let [key, _] = neighbours();
    explore(1, &["used again"], move |outcomes| {
        let table = table(&ManualClock::new());
        let page = with_a_neighbour(&table);
        table.forget_last_peek();
        retire(&table, page);
        let theirs = take(&table, key, 2);
        let (inserter, replacer) = (table.clone(), table.clone());
        let (mine, ()) = outcomes.race_two(
            // SAFETY: it is a page of this table.
            move || unsafe {
                peek.prepare(&inserter, page);
                inserter.grant_new_in(page, &key, holder(1), TERM)
            },
            move || replacer.evict_beside(&key),
        );
        assert_one_lease(&table, key, [mine, theirs]);
        // Otherwise the insertion's hazard pointer has kept the page retired.
        if table.place_of(&key).page == page {
            outcomes.reach("used again");
        }
    });
}

/// No page restarts, so the peek must be right without its fence.
#[test]
fn new_key_against_a_draft() {
    against_next_life(Peek::First, |table, _| table.evict_beside(&0));
}

/// The insertion begins after the scan that has restarted the page. The next life has the floor of the first.
#[test]
fn new_key_against_restart() {
    leasehold::fence_hazard_pointers();
    for peek in Peek::BOTH {
        against_next_life(peek, |table, page| {
            table.wear_out_beside(&0);
            table.evict_beside(&0);
            table.refill_spare_pages();
            // SAFETY: it is a page of this table.
            assert!(unsafe { table.has_restarted(page) });
        });
    }
}

/// Both threads may reserve the shard's first block. The loser draws from the winner's, and its own stays unused.
#[test]
fn two_first_incarnations() {
    let keys = neighbours();
    explore(2, &["distinct"], move |outcomes| {
        let table = table(&ManualClock::new());
        let racers = keys.map(|key| {
            let table = table.clone();
            Box::new(move || take(&table, key, 1)) as Racer<_>
        });
        let grants: [Option<Grant>; 2] = outcomes.race(racers);
        let [one, other] = grants.map(|it| it.unwrap().token().get() >> STAMP_BITS);
        assert_ne!(one, other);
        outcomes.reach("distinct");
    });
}

/// One of the two may publish the other's slot, or fail to announce its own.
#[test]
fn two_new_keys() {
    let keys = neighbours();
    explore(2, &["both"], move |outcomes| {
        let table = table(&ManualClock::new());
        let racers = keys.map(|key| {
            let table = table.clone();
            Box::new(move || take(&table, key, 1)) as Racer<_>
        });
        for (key, grant) in keys.into_iter().zip(outcomes.race(racers)) {
            assert_one_lease(&table, key, [grant, None]);
            assert_eq!(
                grant.unwrap().token().get() % (1 << STAMP_BITS),
                2,
                "no claim was given back"
            );
        }
        assert_eq!(table.stats().grants, 2);
        outcomes.reach("both");
    });
}
