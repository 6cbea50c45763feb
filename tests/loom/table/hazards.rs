//! Hazard pointers against the reuse of pages. Loom reports a key that is written while another thread reads it.

use std::sync::Arc;

use leasehold::clock::ManualClock;
use leasehold::table::{Causes, LeaseTable};
use leasehold::{ArenaModel, PerThreadModel, fence_hazard_pointers};

use crate::stalls::at_each_load;
use crate::support::{Identity, Name, Outcomes, TERM, explore, holder};

type Table = LeaseTable<Name, Identity, ManualClock>;

const KEY: Name = Name(1);

/// Returns a table in which `KEY` is held, so that every replacement copies it.
fn table() -> Table {
    fence_hazard_pointers();
    let builder = LeaseTable::builder().shards(1).hasher(Identity).clock(ManualClock::new());
    let table = builder.sweep_by_hand().events(Causes::ALL).build().unwrap();
    table.try_acquire(&KEY, holder(1), TERM).unwrap().into_grant();
    table
}

/// Races `read` with two replacements. The second reuses the first page, unless that is protected.
fn against_reuse(outcomes: &Outcomes, table: &Table, read: fn(&Table)) {
    let first = table.place_of(&KEY).page;
    let reader = table.clone();
    let replacer = table.clone();
    outcomes.race_two(
        move || read(&reader),
        move || {
            replacer.evict_beside(&KEY);
            replacer.evict_beside(&KEY);
        },
    );
    assert!(table.inspect(&KEY).is_some());
    outcomes.reach(if table.place_of(&KEY).page == first { "reused" } else { "held back" });
}

#[test]
fn lookup_against_reuse() {
    explore(1, &["reused", "held back"], |outcomes| {
        against_reuse(outcomes, &table(), |table| _ = table.place_of(&KEY).slot.unwrap());
    });
}

/// The lookup finds the page frozen, and moves the directory's entry along the successors.
#[test]
fn helping_lookup_against_reuse() {
    explore(2, &["reused", "held back"], |outcomes| {
        against_reuse(outcomes, &table(), |table| _ = table.inspect(&KEY).unwrap());
    });
}

#[test]
fn new_spare_against_reuse() {
    explore(1, &["reused", "held back"], |outcomes| {
        against_reuse(outcomes, &table(), |table| assert!(table.has_slot_when_ending(&KEY)));
    });
}

#[test]
fn used_spare_against_reuse() {
    explore(1, &["reused", "held back"], |outcomes| {
        let table = table();
        assert!(table.has_slot_when_ending(&KEY));
        against_reuse(outcomes, &table, |table| assert!(table.has_slot_when_ending(&KEY)));
    });
}

/// A reported release clones the key in its handle's slot, without a lookup in the directory.
#[test]
fn reported_release_against_reuse() {
    at_each_load(|stall| {
        let table = table();
        let mut ends = table.subscribe(1).unwrap();
        let lease = table.try_acquire(&Name(2), holder(1), TERM).unwrap();
        let other = table.clone();
        let replacer = stall.spawn(move || {
            other.evict_beside(&Name(2));
            other.evict_beside(&Name(2));
        });
        let released = lease.release();
        replacer.join();
        assert_eq!((released, ends.try_recv().map(|end| end.key.0)), (Ok(()), Some(2)));
    });
}

/// A report reads the list of subscriptions, while a new subscription replaces and frees it.
#[test]
fn report_against_a_freed_list() {
    explore(1, &["one reader", "two readers"], |outcomes| {
        let table = table();
        let mut first = table.subscribe(1).unwrap();
        let lease = table.try_acquire(&Name(2), holder(1), TERM).unwrap().into_grant();
        let other = table.clone();
        let subscriber = table.clone();
        let ((), mut second) = outcomes.race_two(
            move || other.release(lease).unwrap(),
            move || subscriber.subscribe(1).unwrap(),
        );
        assert!(first.try_recv().is_some());
        outcomes.reach(if second.try_recv().is_some() { "two readers" } else { "one reader" });
    });
}

/// One thread is about to take the top page. Another takes that and the next, and gives the first one back.
#[test]
fn ready_stack_against_aba() {
    fence_hazard_pointers();
    explore(1, &["distinct"], |outcomes| {
        let arena = Arc::new(ArenaModel::new());
        // Leaves two pages on the stack.
        let pages = [arena.take(), arena.take(), arena.take()];
        pages.into_iter().for_each(|page| arena.retire(page));
        let spare = arena.take();
        let slow = arena.clone();
        let fast = arena.clone();
        let (one, others) = outcomes.race_two(
            move || slow.take(),
            move || {
                let top = fast.take();
                let next = fast.take();
                // The scan pushes the page that was retired first last, and the thread takes that one again.
                fast.retire(spare);
                fast.retire(top);
                [next, fast.take()]
            },
        );
        let mut all = Vec::from(others);
        all.extend([one, arena.take(), arena.take()]);
        assert!((0..all.len()).all(|at| !all[..at].contains(&all[at])), "{all:?}");
        outcomes.reach("distinct");
    });
}

/// A page is retired, by a third thread, while a scan is under way that has already passed the reader.
#[test]
fn retirement_against_an_earlier_scan() {
    explore(2, &["done"], |outcomes| {
        let table = table();
        table.evict_beside(&KEY);
        let [scanner, reader, replacer] = [(); 3].map(|()| table.clone());
        outcomes.race([
            Box::new(move || scanner.evict_beside(&KEY)),
            Box::new(move || _ = reader.place_of(&KEY).slot.unwrap()),
            Box::new(move || replacer.evict_beside(&KEY)),
        ]);
        assert!(table.inspect(&KEY).is_some());
        outcomes.reach("done");
    });
}

/// A page is protected and retired while a scan is stalled. That scan may have missed the hazard pointer.
#[test]
fn retirement_against_a_stalled_scan() {
    fence_hazard_pointers();
    at_each_load(|stall| {
        let arena = Arc::new(ArenaModel::new());
        let page = arena.take();
        let protected = page.address();
        // Makes the next `take` scan.
        arena.retire(arena.take());
        let other = arena.clone();
        let reader = stall.spawn(move || {
            other.peek_for_good(&page);
            other.retire(page);
        });
        let first = arena.take();
        reader.join();
        for taken in [first, arena.take()] {
            assert_ne!(taken.address(), protected, "a protected page is reused");
        }
    });
}

/// A thread stalls while it wipes a worn page. No other thread may restart that page before the wipe has ended.
#[test]
fn restart_against_a_stalled_wipe() {
    fence_hazard_pointers();
    at_each_load(|stall| {
        let arena = Arc::new(ArenaModel::new());
        let page = arena.take();
        let worn = page.address();
        arena.wear_out(&page);
        arena.retire(page);
        let other = arena.clone();
        let rival = stall.spawn(move || other.take());
        let mine = arena.take();
        let taken = [mine, rival.join()];
        assert!(!taken.iter().any(|page| arena.is_wiped(page)), "a page in use is wiped");
        assert_eq!(
            taken.iter().filter(|page| page.address() == worn).count(),
            1,
            "it restarts once"
        );
    });
}

/// One thread installs its value while another replaces the index, and a third reads all values.
#[test]
fn new_stripe_against_a_longer_index() {
    explore(2, &["one", "two", "three"], |outcomes| {
        let values = Arc::new(PerThreadModel::new());
        values.create(1);
        let [low, high, reader] = [(); 3].map(|()| values.clone());
        let [.., seen] = outcomes.race([
            Box::new(move || {
                low.create(0);
                0
            }),
            Box::new(move || {
                high.create(2);
                0
            }),
            Box::new(move || reader.count()),
        ]);
        assert_eq!(values.count(), 3, "no value is lost");
        outcomes.reach(["none", "one", "two", "three"][seen as usize]);
    });
}
