//! Stalls a thread of a loom model at a chosen load, or before a purge.
//!
//! Loom changes schedules from their ends, so it can take minutes to try a preemption early in a long model.

use core::cell::Cell;

struct Stall {
    loads_left: usize,
    wait: Box<dyn FnOnce()>,
}

std::thread_local! {
    /// Not loom's thread-local: all threads of a model share this one.
    static STALL: Cell<Option<Stall>> = const { Cell::new(None) };
    static BEFORE_PURGE: Cell<Option<Box<dyn FnOnce()>>> = const { Cell::new(None) };
}

/// Lets `loads` atomic loads pass, and calls `wait` right after the next one. Replaces an earlier request.
pub fn stall_after_loads(loads: usize, wait: Box<dyn FnOnce()>) {
    STALL.set(Some(Stall { loads_left: loads, wait }));
}

/// Calls `wait` when a shrinker has next found lines of an index empty, and is about to purge them. Replaces an earlier
/// request.
pub fn stall_before_purging_lines(wait: Box<dyn FnOnce()>) {
    BEFORE_PURGE.set(Some(wait));
}

pub(crate) fn before_purging_lines() {
    if let Some(wait) = BEFORE_PURGE.take() {
        wait();
    }
}

pub(super) fn after_load() {
    match STALL.take() {
        Some(Stall { loads_left: 0, wait }) => wait(),
        Some(Stall { loads_left, wait }) => stall_after_loads(loads_left - 1, wait),
        None => {}
    }
}
