//! The cell for one waker. Loom reports a waker that is read without acquiring its write.

use std::rc::Rc;
use std::task::Waker;

use leasehold::WakerCellModel;

use crate::support::explore;

/// The same waker restores the state that `take` has loaded. So its CAS succeeds, and must acquire the second write.
#[test]
fn take_against_a_put_of_the_same_waker() {
    explore(3, &["taken", "missed"], |outcomes| {
        let waker = Waker::noop();
        let cell = Rc::new(WakerCellModel::default());
        // SAFETY: there is no other thread yet.
        assert!(unsafe { cell.put(waker) });
        let owner = cell.clone();
        // SAFETY: the other thread only takes.
        let put = move || unsafe { owner.put(waker) };
        let (taken, is_put) = outcomes.race_two(move || cell.take(), put);
        assert!(is_put || taken.is_some(), "only a take can fail a put");
        outcomes.reach(if taken.is_some() { "taken" } else { "missed" });
    });
}
