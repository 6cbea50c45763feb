//! Stalls a call at one place where it reads the clock or runs the user's code.
//!
//! What other threads would do meanwhile runs inside that place, on the same thread. So every run is deterministic.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use leasehold::clock::{Clock, ManualClock, TickRate};

use crate::support::keys::Census;

thread_local! {
    static PLACES_LEFT: Cell<usize> = const { Cell::new(0) };
    static MEANWHILE: RefCell<Option<Box<dyn FnOnce()>>> = const { RefCell::new(None) };
}

/// Marks a place at which a call can stall.
pub(super) fn place() {
    if PLACES_LEFT.replace(PLACES_LEFT.get().saturating_sub(1)) == 1 {
        MEANWHILE.take().expect("`stall` has set it")();
    }
}

/// Runs `call`, and `meanwhile` at its `nth` place, from 1. Also returns whether it had so many.
pub(super) fn stall<T>(
    nth: usize,
    meanwhile: impl FnOnce() + 'static,
    call: impl FnOnce() -> T,
) -> (T, bool) {
    MEANWHILE.set(Some(Box::new(meanwhile)));
    PLACES_LEFT.set(nth);
    let result = call();
    PLACES_LEFT.set(0);
    (result, MEANWHILE.take().is_none())
}

/// Returns how many places a call has.
pub(super) fn count_places(call: impl FnOnce()) -> usize {
    PLACES_LEFT.set(usize::MAX);
    call();
    usize::MAX - PLACES_LEFT.replace(0)
}

/// A clock with a place after each reading.
pub(super) struct Stalling(pub(super) ManualClock);

impl Clock for Stalling {
    fn now(&self) -> u64 {
        let now = self.0.now();
        place();
        now
    }

    fn rate(&self) -> TickRate {
        self.0.rate()
    }
}

/// Returns a census whose keys have a place in each of their methods.
pub(super) fn stalling_keys() -> Arc<Census> {
    let census = Census::new();
    census.plan(|_, _| place());
    census
}
