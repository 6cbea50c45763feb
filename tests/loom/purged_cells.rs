//! The cells of a `Sessions` against a shrink, which stores zeros into them, and against their reuse.

use std::rc::Rc;

use leasehold::{ValueModel, ValuesModel, Zeroing, choose_zeroing, fence_hazard_pointers};

use crate::stalls::at_each_load;
use crate::support::explore;

/// Returns values with so many purged cells.
fn purged(count: usize) -> Rc<ValuesModel> {
    let values = ValuesModel::new(count);
    values.shrink();
    Rc::new(values)
}

/// Asserts that each session has kept its value, and that no cell is lost or has two owners.
fn assert_intact(values: &ValuesModel, sessions: &[(ValueModel, char)]) {
    let used = values.used() as u32;
    let mut cells = Vec::from_iter(sessions.iter().map(|(session, _)| session.cell));
    let others = ('A'..).take(used as usize - sessions.len());
    cells.extend(others.map(|value| values.insert(value).cell));
    cells.sort_unstable();
    assert_eq!(cells, Vec::from_iter(0..used));
    for &(session, value) in sessions {
        assert_eq!(values.remove(session), Some(value));
    }
}

/// The reader has found the session before its removal. It tries the cell while that is free, dirty, purged and reused.
#[test]
fn a_stale_id_against_a_purge_and_a_reuse() {
    // The state word, the content, and both in each order.
    for (words, is_reversed) in [(0b01, false), (0b10, false), (0b11, false), (0b11, true)] {
        choose_zeroing(Zeroing { words, is_reversed });
        explore(2, &["reused"], |outcomes| {
            let values = Rc::new(ValuesModel::new(0));
            let stale = values.insert('a');
            assert_eq!(values.remove(stale), Some('a'));
            let reader = values.clone();
            let shrinker = values.clone();
            let (read, next) = outcomes.race_two(
                move || reader.read(stale),
                move || {
                    shrinker.shrink();
                    shrinker.insert('b')
                },
            );
            assert_eq!((read, next.cell), (None, stale.cell));
            assert_intact(&values, &[(next, 'b')]);
            outcomes.reach("reused");
        });
    }
}

/// The inserter gets the cell before the purge or after it. Only while it is purging does the arena grow.
#[test]
fn an_insert_against_a_purge() {
    explore(2, &["same cell", "new cell"], |outcomes| {
        let values = Rc::new(ValuesModel::new(1));
        let inserter = values.clone();
        let shrinker = values.clone();
        let (session, ()) =
            outcomes.race_two(move || inserter.insert('a'), move || shrinker.shrink());
        outcomes.reach(if session.cell == 0 { "same cell" } else { "new cell" });
        assert_intact(&values, &[(session, 'a')]);
    });
}

/// The shrinker must not zero a cell before its value is out, nor the cell of the live neighbour.
#[test]
fn a_removal_against_a_purge() {
    explore(2, &["done"], |outcomes| {
        let values = Rc::new(ValuesModel::new(0));
        let removed = values.insert('a');
        let live = values.insert('b');
        let remover = values.clone();
        let shrinker = values.clone();
        let (value, ()) =
            outcomes.race_two(move || remover.remove(removed), move || shrinker.shrink());
        assert_eq!(value, Some('a'));
        assert_intact(&values, &[(live, 'b')]);
        outcomes.reach("done");
    });
}

/// The loser of a race takes the next purged cell. If it took a new one, parallel bursts would grow without bound.
#[test]
fn two_inserts_take_purged_cells() {
    explore(3, &["done"], |outcomes| {
        let values = purged(2);
        let insert = |value| {
            let values = values.clone();
            move || values.insert(value)
        };
        let (one, other) = outcomes.race_two(insert('a'), insert('b'));
        assert_eq!(values.used(), 2);
        assert_intact(&values, &[(one, 'a'), (other, 'b')]);
        outcomes.reach("done");
    });
}

/// The second shrinker must not put back a cell that the first is still purging.
#[test]
fn two_shrinks_of_the_cells_and_an_insert() {
    explore(2, &["done"], |outcomes| {
        let values = Rc::new(ValuesModel::new(1));
        let one = values.clone();
        let other = values.clone();
        let ((), session) = outcomes.race_two(
            move || one.shrink(),
            move || {
                other.shrink();
                other.insert('a')
            },
        );
        assert_intact(&values, &[(session, 'a')]);
        outcomes.reach("done");
    });
}

/// The pop has loaded the head, and then reads a link that is zero, or belongs to a reused cell.
#[test]
fn a_stalled_pop_against_a_purge_and_a_reuse() {
    fence_hazard_pointers();
    at_each_load(|stall| {
        let values = Rc::new(ValuesModel::new(3));
        let other = values.clone();
        let rival = stall.spawn(move || {
            other.shrink();
            let [first, kept] = ['a', 'b'].map(|value| other.insert(value));
            other.remove(first);
            kept
        });
        let own = values.insert('c');
        assert_intact(&values, &[(rival.join(), 'b'), (own, 'c')]);
    });
}

/// Until it purges, a stalled shrinker holds back only the cell in its hand.
#[test]
fn inserts_find_the_cells_that_a_stalled_shrinker_has_popped() {
    fence_hazard_pointers();
    at_each_load(|stall| {
        let values = Rc::new(ValuesModel::new(3));
        let other = values.clone();
        let join = stall.interrupt(move || ['a', 'b'].map(|value| (other.insert(value), value)));
        values.shrink();
        let sessions = join();
        // The arena grows only during the purge, which marks all three cells as one batch.
        assert!(matches!(values.used(), 3 | 5), "{} cells", values.used());
        assert_intact(&values, &sessions);
    });
}
