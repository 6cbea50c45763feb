//! Models of the numbers of threads.

use std::sync::Arc;

use leasehold::NumberSet;
use loom::cell::UnsafeCell;

use crate::support::explore;

/// A model's blocks have two numbers, so the threads also race to append a block.
#[test]
fn threads_that_race_get_different_numbers() {
    explore(3, &["[1, 2, 3]"], |outcomes| {
        let numbers = Arc::new(NumberSet::default());
        assert_eq!(numbers.take(), 0);
        let mut taken = outcomes.race([(); 3].map(|()| {
            let numbers = numbers.clone();
            Box::new(move || numbers.take()) as _
        }));
        taken.sort_unstable();
        outcomes.reach(format!("{taken:?}"));
    });
}

#[test]
#[allow(clippy::arc_with_non_send_sync, reason = "loom checks the accesses to the cells")]
fn the_next_owner_of_a_number_sees_the_last_ones_writes() {
    explore(3, &["reused", "not reused"], |outcomes| {
        let shared = Arc::new((NumberSet::default(), [(); 2].map(|()| UnsafeCell::new(()))));
        let [first, second] = outcomes.race([(); 2].map(|()| {
            let shared = shared.clone();
            Box::new(move || {
                let (numbers, cells) = &*shared;
                let number = numbers.take();
                // Loom fails if two writes of one cell are not ordered.
                cells[number].with_mut(|_| ());
                numbers.give_back(number);
                number
            }) as _
        }));
        outcomes.reach(if first == second { "reused" } else { "not reused" });
    });
}
