//! A lease changes between a request's look at it and the request's entry in its queue.

use leasehold::table::{Grant, Revoke};

use super::wakers::{Op, odd};
use super::*;
use crate::support::ends::sweep_all;

/// What happens to the lease in between. A waker does it when it is cloned, which is just then.
#[derive(Clone, Copy, Debug)]
enum Then {
    Renewed,
    Released,
    Revoked,
    /// Released, and granted to a third holder.
    Taken,
    Expired,
    /// Other keys split its page.
    Split,
    /// Other keys split its page, and the lease is released.
    SplitAndReleased,
}

const ALL: [Then; 7] = [
    Then::Renewed,
    Then::Released,
    Then::Revoked,
    Then::Taken,
    Then::Expired,
    Then::Split,
    Then::SplitAndReleased,
];

/// Does it. Returns the lease of the third holder, if there is one.
fn happens(then: Then, table: &Table, clock: &ManualClock, lease: Grant) -> Option<Grant> {
    let fill = || {
        for key in 2..2 + 2 * SLOTS {
            table.try_acquire(&key, holder(5), TERM).unwrap().into_grant();
        }
    };
    match then {
        Then::Renewed => table.renew(lease, 2 * TERM).unwrap(),
        Then::Released => table.release(lease).unwrap(),
        Then::Revoked => drop(table.revoke(&1, Revoke::Now).unwrap()),
        Then::Taken => {
            table.release(lease).unwrap();
            return Some(table.try_acquire(&1, holder(3), TERM).unwrap().into_grant());
        }
        Then::Expired => {
            clock.advance(TERM);
            clock.advance_ticks(1);
        }
        Then::Split => fill(),
        Then::SplitAndReleased => {
            fill();
            table.release(lease).unwrap();
        }
    }
    None
}

/// Whatever happens in between, the request is granted at once, or when the present holder releases its lease.
#[test]
fn between_the_look_and_the_queue() {
    for then in ALL {
        let (table, clock) = by_hand::<u64>();
        let lease = table.try_acquire(&1, holder(1), TERM).unwrap().into_grant();
        let third = Arc::new(std::sync::Mutex::new(None));
        let (other, others_clock, found) = (table.clone(), clock.clone(), third.clone());
        let waker = odd(Op::Clone, move || {
            *found.lock().unwrap() = happens(then, &other, &others_clock, lease);
        });
        let mut waiter = table.queued(&1, holder(2), TERM);
        let at_once = match poll_by(&mut waiter, &waker) {
            Poll::Ready(done) => Some(done.unwrap()),
            Poll::Pending => None,
        };
        let frees = matches!(then, Then::Released | Then::Revoked | Then::SplitAndReleased);
        assert!(at_once.is_some() || !frees, "{then:?}: it is free");
        let got = at_once.unwrap_or_else(|| {
            assert_eq!(table.waiters(&1).len(), 1, "{then:?}");
            let holds = third.lock().unwrap().take().unwrap_or(lease);
            // If the lease has expired, the sweep hands it over.
            sweep_all(&table, 64);
            if table.check(holds).is_ok() {
                table.release(holds).unwrap();
            }
            granted(&mut waiter)
        });
        assert_eq!(got.check(), Ok(got.token()), "{then:?}");
        assert_eq!(table.inspect(&1).unwrap().token, got.token(), "{then:?}");
        got.release().unwrap();
        assert!(table.waiting().is_empty() && table.inspect(&1).is_none(), "{then:?}");
    }
}

/// A request takes over an expired lease at once, also if no sweep has found it.
#[test]
fn a_request_does_not_wait_for_an_expired_lease() {
    let (table, clock) = by_hand::<u64>();
    let old = table.try_acquire(&1, holder(1), TERM).unwrap().into_grant();
    clock.advance(TERM);
    is_pending(&mut table.queued(&1, holder(2), TERM));
    clock.advance_ticks(1);
    let new = granted(&mut table.queued(&1, holder(2), TERM));
    assert!(new.token() > old.token());
}

/// Two requests exclude each other, even if they are of one holder.
#[test]
fn a_request_waits_for_a_lease_of_its_own_holder() {
    let (table, _clock) = by_hand::<u64>();
    let old = table.try_acquire(&1, holder(1), TERM).unwrap();
    let mut again = table.queued(&1, holder(1), TERM);
    is_pending(&mut again);
    old.release().unwrap();
    granted(&mut again).release().unwrap();
}
