//! The guarantees of `docs/guide.md` that apply to a closure's lease. The other kinds of lease are in
//! `tests/patterns/guarantees`, whose requests are granted without another thread.

use std::hash::{Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};

use leasehold::Cause;
use leasehold::pool::PoolError;

use super::{Gated, PATIENCE, Rig};
use crate::support::keys::planned_panic;
use crate::support::{LIMIT, TERM, TICK};

#[test]
fn a_return_hands_the_key_over_in_order_with_a_larger_token() {
    let rig = Rig::new(4);
    let (mut running, mut work) = rig.start(Some(1));
    let [second, cancelled, third] = [(); 3].map(|()| rig.submit(Some(1), 7));
    drop(cancelled);
    for (next, queued) in [(second, 2), (third, 1)] {
        rig.reaches([queued, 1, 0]);
        assert_eq!(running.finish(), Ok(7));
        let before = std::mem::replace(&mut work, next.gate.started());
        assert!(work.token() > before.token());
        assert_eq!(before.check().unwrap_err().cause, Cause::Released);
        running = next;
    }
}

#[test]
fn each_renewal_keeps_the_lease_for_a_term() {
    let rig = Rig::new(2);
    let ((running, work), _behind) = (rig.start(Some(1)), rig.submit(Some(1), 0));
    for step in [TERM / 8, TERM - TICK, TICK, TERM - TICK, TERM - TICK] {
        rig.world.pass(step);
        assert_eq!(work.renew(), Ok(work.token()));
        rig.reaches([1, 1, 0]);
    }
    assert_eq!(running.finish(), Ok(7));
}

#[test]
fn background_renewals_end_at_their_limit() {
    let rig = Rig::new(1);
    let (running, work) = rig.start(None);
    work.renew_for(TERM * 3).unwrap();
    rig.world.pass(TERM * 3);
    assert!(work.check().is_ok());
    rig.world.pass(LIMIT);
    assert_eq!(running.run.timeout(PATIENCE).wait(), Err(PoolError::Hung));
}

#[test]
fn a_hung_closure_loses_its_lease_for_good_before_the_next_one_starts() {
    let rig = Rig::new(2);
    let ((hung, old), next) = (rig.start(Some(1)), rig.submit(Some(1), 8));
    rig.expire();
    let new = next.gate.started();
    assert!(new.token() > old.token());
    rig.world.clock.step_back(TERM);
    assert_eq!(old.renew().unwrap_err().cause, Cause::Expired);
    assert!(old.is_cancelled() && !new.is_cancelled());
    assert_eq!([hung, next].map(Gated::finish), [Err(PoolError::Hung), Ok(8)]);
}

#[test]
fn closing_the_leases_fails_queued_closures_and_lets_the_running_one_finish() {
    let rig = Rig::new(2);
    let ((running, work), queued) = (rig.start(Some(1)), rig.submit(Some(1), 0));
    drop(rig.world.leases.close());
    assert_eq!(queued.finish(), Err(PoolError::Closed));
    rig.world.pass(TERM / 2);
    assert!(work.renew().is_ok());
    assert_eq!(running.finish(), Ok(7));
    assert_eq!(rig.submit(None, 0).finish(), Err(PoolError::Closed));
}

#[test]
fn a_key_that_panics_fails_only_its_own_call() {
    struct Broken;
    impl Hash for Broken {
        fn hash<H: Hasher>(&self, _: &mut H) {
            planned_panic();
        }
    }
    let rig = Rig::with(1, |pool| pool.max_capacity(1));
    assert!(catch_unwind(AssertUnwindSafe(|| rig.pool.run_keyed(Broken, |_| ()))).is_err());
    assert_eq!(rig.submit(Some(1), 7).finish(), Ok(7));
}
