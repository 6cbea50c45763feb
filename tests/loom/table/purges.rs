//! A shrinker purges spare pages, while other threads take them, list them, or shrink too.
//!
//! The peeks at a purged page are in `restarts.rs` and `new_keys.rs`.

use leasehold::clock::ManualClock;
use leasehold::table::Grant;
use leasehold::{Zeroing, choose_zeroing};

use super::waiters::{pass_term, patient, sweep};
use crate::stalls::at_each_load;
use crate::support::{AnyKey, TERM, Table, explore, holder};

/// A page names the eight words of its header first, and the floor as the first of these.
pub(crate) const FLOOR_ONLY: Zeroing = Zeroing { words: 1, is_reversed: false };
pub(crate) const SLOTS_ONLY: Zeroing = Zeroing { words: !0xff, is_reversed: true };

/// Purges the spare pages, and returns whether `page` is among them.
pub(crate) fn purge<K: AnyKey>(table: &Table<K>, page: usize, zeroing: Zeroing) -> bool {
    choose_zeroing(zeroing);
    let is_in_reserve = table.put_spare_pages_in_reserve(page);
    table.purge_reserves();
    is_in_reserve
}

fn take(table: &Table, key: u64, terms: u32) -> Grant {
    table.try_acquire(&key, holder(1), TERM * terms).unwrap().into_grant()
}

/// Returns a table whose first page is in the reserve, and still on the stack of due pages. Also returns the lease of 1,
/// and the address of that page.
fn with_a_dirty_page(clock: &ManualClock) -> (Table, Grant, usize) {
    let table = patient(clock);
    let grant = take(&table, 1, 10);
    let first = table.place_of(&1).page;
    table.replace_beside(&1);
    table.forget_last_peek();
    assert!(table.put_spare_pages_in_reserve(first));
    (table, grant, first)
}

/// A replacement that takes the page comes before its purge or after it, and so loses no word of its copy.
#[test]
fn a_reuse_against_a_purge() {
    explore(2, &["reused", "other memory"], |outcomes| {
        let (table, grant, first) = with_a_dirty_page(&ManualClock::new());
        sweep(&table);
        let (shrinker, replacer) = (table.clone(), table.clone());
        outcomes.race_two(move || shrinker.purge_reserves(), move || replacer.replace_beside(&1));
        assert_eq!(table.inspect(&1).map(|lease| lease.token), Some(grant.token()));
        assert!(table.try_acquire(&1, holder(2), TERM).is_err());
        outcomes.reach(if table.place_of(&1).page == first { "reused" } else { "other memory" });
    });
}

#[test]
fn a_stalled_purge_blocks_no_replacement() {
    at_each_load(|stall| {
        let clock = ManualClock::new();
        let (table, grant, _) = with_a_dirty_page(&clock);
        let other = table.clone();
        let rival = stall.spawn(move || other.replace_beside(&1));
        table.purge_reserves();
        rival.join();
        assert_eq!(table.inspect(&1).map(|lease| lease.token), Some(grant.token()));
        clock.advance(9 * TERM);
        pass_term(&clock);
        assert_eq!(sweep(&table), 1, "the page in use is still scheduled");
    });
}

/// The shrinker takes the page in use off the stack with the dirty one, and puts it back.
#[test]
fn a_grant_against_the_unlisting_of_its_page() {
    explore(2, &["swept"], |outcomes| {
        let clock = ManualClock::new();
        let (table, ..) = with_a_dirty_page(&clock);
        let (shrinker, granter) = (table.clone(), table.clone());
        outcomes.race_two(move || shrinker.purge_reserves(), move || take(&granter, 2, 1));
        assert_eq!(table.filed_pages(), 1, "the stack has the page in use, once");
        pass_term(&clock);
        assert_eq!(sweep(&table), 1);
        outcomes.reach("swept");
    });
}

/// The sweeper reads the link of a dirty page before that becomes zero. Otherwise it would lose the rest of the stack.
#[test]
fn a_sweep_against_the_purge_of_a_listed_page() {
    explore(2, &["swept"], |outcomes| {
        let clock = ManualClock::new();
        let table = patient(&clock);
        take(&table, 1, 10);
        let first = table.place_of(&1).page;
        table.replace_beside(&1);
        let second = table.place_of(&1).page;
        table.forget_last_peek();
        table.replace_beside(&1);
        assert_eq!(table.place_of(&1).page, first, "the page in use is at the bottom of the stack");
        assert!(table.put_spare_pages_in_reserve(second));
        let (shrinker, sweeper) = (table.clone(), table.clone());
        _ = outcomes.race_two(move || shrinker.purge_reserves(), move || sweeper.sweep(4));
        // A page that was lost from the stack would still count as listed.
        assert_eq!(sweep(&table), 0);
        take(&table, 2, 1);
        pass_term(&clock);
        assert_eq!(sweep(&table), 1);
        outcomes.reach("swept");
    });
}

/// A second shrinker would take the first one's batch for that of a lost one, and offer its pages too early.
#[test]
fn two_shrinkers_and_a_replacement() {
    explore(1, &["held"], |outcomes| {
        let (table, grant, _) = with_a_dirty_page(&ManualClock::new());
        sweep(&table);
        let (one, other) = (table.clone(), table.clone());
        let purge_and_replace = move || {
            other.purge_reserves();
            other.replace_beside(&1);
        };
        outcomes.race_two(move || one.purge_reserves(), purge_and_replace);
        assert_eq!(table.check(grant), Ok(grant.token()));
        outcomes.reach("held");
    });
}
