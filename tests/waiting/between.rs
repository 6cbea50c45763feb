//! A lease changes between a request's check of it and the request's entry in its queue.

use std::sync::Mutex;

use leasehold::Lease;

use super::wakers::{Op, odd};
use super::*;
use crate::support::{RECLAIMED, TERM};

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

/// Does it to the lease in `held`, and leaves there the last lease that was not released.
fn happens(then: Then, world: &World, held: &mut Option<Lease<u64>>) {
    if matches!(then, Then::Split | Then::SplitAndReleased) {
        for key in 2..2 + 2 * SLOTS {
            world.table.try_acquire(&key, holder(5), HOUR).unwrap().into_grant();
        }
    }
    match then {
        Then::Renewed => _ = held.as_mut().unwrap().renew().unwrap(),
        Then::Released | Then::SplitAndReleased => *held = None,
        Then::Revoked => {
            drop(world.leases.revoke(1, Duration::ZERO));
            world.clock.advance(TERM / 8 + TICK);
        }
        Then::Taken => {
            *held = None;
            *held = request(world, 3).if_free().wait().ok();
        }
        Then::Expired => world.clock.advance(RECLAIMED + TICK),
        Then::Split => {}
    }
}

/// Whatever happens in between, the request is granted at once, or when the present lease ends.
#[test]
fn between_the_check_and_the_queue() {
    for then in ALL {
        watched_on_both_tiers(move |world| {
            let held = Arc::new(Mutex::new(Some(world.acquire("1", 1))));
            let (inner, changed, (runs, ran)) = (world.clone(), held.clone(), Count::new());
            let waker = odd(Op::Clone, move || {
                happens(then, &inner, &mut changed.lock().unwrap());
                ran.wake();
            });
            let mut waiter = request(&world, 2);
            let got = match poll_by(&mut waiter, &waker) {
                Poll::Ready(done) => done.unwrap(),
                Poll::Pending => {
                    // If the lease has expired, the sweep hands it over.
                    world.sweep();
                    held.lock().unwrap().take_if(|lease| lease.check().is_ok());
                    assert_eq!(owner(&world), Some(2), "{then:?}");
                    granted(&mut waiter)
                }
            };
            assert_eq!((runs.get(), got.check()), (1, Ok(got.token())), "{then:?}");
            assert_eq!(owner(&world), Some(2), "{then:?}");
            got.release().unwrap();
            assert!(world.leases.stats().waiting == 0 && world.is_free(1), "{then:?}");
        });
    }
}

/// A request takes over an expired lease at once, also if no sweep has found it.
#[test]
fn a_request_does_not_wait_for_an_expired_lease() {
    on_both_tiers(|world| {
        let old = world.acquire("1", 1);
        world.clock.advance(RECLAIMED);
        is_pending(&mut request(&world, 2));
        world.clock.advance_ticks(1);
        assert!(granted(&mut request(&world, 2)).token() > old.token());
    });
}

/// Two requests exclude each other, even if they are of one holder.
#[test]
fn a_request_waits_for_a_lease_of_its_own_holder() {
    on_both_tiers(|world| {
        let me = world.holder("1");
        let (old, mut again) = (me.acquire(1).wait().unwrap(), me.acquire(1));
        is_pending(&mut again);
        old.release().unwrap();
        granted(&mut again).release().unwrap();
    });
}
