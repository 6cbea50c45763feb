//! A thread is suspended at the worst moment, such as after the grantor has answered, and before the request has
//! collected its lease.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::grantor::Timing;
use leasehold::table::LeaseTable;
use leasehold::testing::store::Store;
use leasehold::{AcquireError, Leases};

use crate::support::erased::{AnyHash, mix, on_clock};
use crate::support::keys::{Census, Odd, Op, has_acted, meanwhile};
use crate::support::{TERM, Task};

const PROMISE: Duration = Duration::from_secs(10);

#[test]
fn a_holder_that_was_suspended_while_it_was_granted_a_lease_does_not_count_the_promise_from_later()
{
    for suspended in [Duration::from_secs(1), Duration::from_secs(7), Duration::from_secs(60)] {
        let (clock, ticks) = (ManualClock::new(), Arc::new(AtomicU64::new(0)));
        // Lets time pass when a key is hashed, once.
        let (time, due) = (clock.clone(), ticks.clone());
        let hasher = AnyHash::new(move |key| {
            time.advance_ticks(due.swap(0, Ordering::Relaxed));
            mix(key)
        });
        let table = on_clock(clock.clone()).hasher(hasher).sweep_by_hand();
        let timing = Timing::new(PROMISE).unwrap();
        let store = Store::by_hand(clock.clone());
        let leases = Leases::with_table(store.connect(timing), table.build().unwrap());
        let holder = leases.holder("ann", Duration::from_secs(60));
        drop(holder.acquire(1_u64).wait().unwrap());
        ticks.store(suspended.as_micros() as u64, Ordering::Relaxed);
        let lease = holder.acquire(1).wait().unwrap();
        // It was asked for again if the promise was over by then.
        let left = timing.keeps().checked_sub(suspended).unwrap_or(timing.keeps());
        assert_eq!(lease.remaining(), left, "after {suspended:?}");
    }
}

fn key() -> Odd {
    Odd::new(1, &Census::new())
}

fn processes() -> [Leases<Odd>; 2] {
    let (clock, timing) = (ManualClock::new(), Timing::new(PROMISE).unwrap());
    let store = Store::by_hand(clock.clone());
    [(); 2].map(|()| {
        let table = LeaseTable::builder().clock(clock.clone()).sweep_by_hand().build().unwrap();
        Leases::with_table(store.connect(timing), table)
    })
}

#[test]
fn revoking_all_leases_of_a_process_spares_one_that_another_process_is_granted_meanwhile() {
    let [here, there] = processes();
    let lease = here.holder("ann", TERM).acquire(key()).wait().unwrap();
    let next = Rc::new(Cell::new(None));
    let granted = next.clone();
    meanwhile(Op::Clone, move || {
        drop(lease);
        let bob = there.holder("bob", TERM);
        granted.set(Some(bob.acquire(key()).if_free().wait().unwrap()));
    });
    let mut revoked = Task::new(here.revoke_all(TERM));
    assert!(next.take().expect("the key was cloned").renew().is_ok());
    assert_eq!(revoked.poll(), Some(Ok(())));
}

#[test]
fn a_request_that_is_sent_while_the_leases_are_closed_is_refused() {
    let [here, there] = processes();
    let _lease = there.holder("bob", TERM).acquire(key()).wait().unwrap();
    let mut request = Task::new(here.holder("ann", TERM).acquire(key()));
    meanwhile(Op::Clone, move || drop(here.close()));
    let refused = request.poll().expect("it does not wait for the grantor");
    assert!(has_acted());
    assert_eq!(refused.unwrap_err(), AcquireError::Closed);
}
