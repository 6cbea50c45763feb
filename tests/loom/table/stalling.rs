//! Helpers for models that choose their schedule by stalling threads at loads.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::mpsc;

use leasehold::stall_after_loads;

use crate::support::{AnyKey, Table, explore};

/// Explores a model without preemptions, and returns the results of the executions that have one.
pub(crate) fn results_of<T: Send + 'static>(
    model: impl Fn() -> Option<T> + Send + Sync + 'static,
) -> Vec<T> {
    let (sender, results) = mpsc::channel();
    explore(0, &["done"], move |outcomes| {
        sender.send(model()).unwrap();
        outcomes.reach("done");
    });
    results.try_iter().flatten().collect()
}

/// Cancels a stall that was not reached.
pub(crate) fn cancel_stall() {
    stall_after_loads(usize::MAX, Box::new(|| ()));
}

/// Runs a call while no other thread runs, and returns whether it has pinned a page.
pub(crate) fn pins<K: AnyKey>(table: &Table<K>, call: impl FnOnce()) -> bool {
    fn check_at_next_load<K: AnyKey>(table: Table<K>, has_pinned: Rc<Cell<bool>>) {
        let check = move || match table.is_pinned() {
            true => has_pinned.set(true),
            false => check_at_next_load(table, has_pinned),
        };
        stall_after_loads(0, Box::new(check));
    }
    let has_pinned = Rc::new(Cell::new(false));
    check_at_next_load(table.clone(), has_pinned.clone());
    call();
    cancel_stall();
    has_pinned.get()
}
