//! Permits on both backends.

use std::time::Duration;

use leasehold::permits::{FencedSlots, MAX_PERMITS, Mode, Permit};
use leasehold::{AcquireError, Cause};

use super::{Backend, HELD, on_both};
use crate::support::{TERM, Task};

/// Takes all free permits.
fn take_all(backend: &Backend, limit: usize) -> Vec<Permit> {
    let ann = backend.holder("ann");
    (0..=limit).map_while(|_| ann.permit("gpu", limit).if_free().wait().ok()).collect()
}

#[test]
fn a_full_key_rejects_times_out_and_then_serves_in_order() {
    on_both(&|backend| {
        let (mut held, bob) = (take_all(backend, 3), backend.holder("bob"));
        held.sort_by_key(Permit::slot);
        assert!(held.iter().map(Permit::slot).eq(0..3));
        assert_eq!(bob.permit("gpu", 3).if_free().wait().unwrap_err(), HELD);
        for limit in [Duration::ZERO, Duration::from_millis(1)] {
            assert_eq!(
                bob.permit("gpu", 3).timeout(limit).wait().unwrap_err(),
                AcquireError::TimedOut
            );
        }
        let mut late = Task::waiting(bob.permit("gpu", 3).timeout(TERM / 4));
        let mut queue: Vec<_> = (0..4).map(|_| Task::waiting(bob.permit("gpu", 3))).collect();
        backend.pass(TERM / 2);
        assert_eq!(late.run().unwrap().unwrap_err(), AcquireError::TimedOut);
        while !queue.is_empty() {
            held.pop();
            assert!(queue[1..].iter_mut().all(|later| later.run().is_none()));
            held.push(queue.remove(0).run().unwrap().unwrap());
            assert_eq!(held[2].slot(), 2);
        }
    });
}

#[test]
fn expired_permits_return_exactly_once() {
    on_both(&|backend| {
        let mut hung = take_all(backend, 3);
        let mut healthy = hung.pop().unwrap();
        healthy.renew_for(Duration::MAX).unwrap();
        backend.pass(TERM * 2);
        let successors = take_all(backend, 3);
        assert_eq!(successors.len(), 2);
        for mut permit in hung {
            assert_eq!(permit.renew().unwrap_err().cause, Cause::Expired);
            assert_eq!(permit.release().unwrap_err().cause, Cause::Expired);
        }
        assert!(take_all(backend, 3).is_empty(), "a late release frees nothing");
        assert!(successors.iter().chain([&healthy]).all(|permit| permit.check().is_ok()));
        let stats = backend.leases.stats();
        assert_eq!((stats.expirations, stats.overruns, stats.held), (2, 2, 3));
    });
}

#[test]
fn a_fence_rejects_only_the_replaced_holder() {
    on_both(&|backend| {
        let gpus = FencedSlots::new([0; 3]);
        let mut held = take_all(backend, 3);
        let stale = held.pop().unwrap().token();
        held.extend(take_all(backend, 3));
        for permit in held.iter_mut().rev() {
            gpus.write(permit.renew().unwrap(), |steps| *steps += 1).unwrap();
        }
        assert!(gpus.write(stale, |steps| *steps += 1).is_err());
        assert_eq!(gpus.into_inner(), [1; 3]);
    });
}

#[test]
fn a_waiter_that_is_cancelled_or_hangs_passes_its_permit_on() {
    for hangs in [false, true] {
        on_both(&|backend| {
            let held = take_all(backend, 1);
            let [first, mut second] =
                ["bob", "cy"].map(|name| Task::waiting(backend.holder(name).permit("gpu", 1)));
            drop(held);
            assert!(second.run().is_none());
            if hangs {
                backend.pass(TERM * 2);
            } else {
                assert_eq!(first.cancel(), 0);
            }
            assert!(second.run().unwrap().unwrap().check().is_ok());
        });
    }
}

#[test]
fn each_request_stays_below_its_own_limit() {
    on_both(&|backend| {
        let (small, mut large) = (take_all(backend, 2), take_all(backend, 5));
        assert_eq!((small.len(), large.len()), (2, 3));
        large.retain(|permit| permit.slot() == 4);
        assert!(take_all(backend, 2).is_empty());
        drop(small);
        assert_eq!(take_all(backend, 2).len(), 2);
    });
}

#[test]
fn invalid_limits_and_terms_are_named() {
    on_both(&|backend| {
        for limit in [0, MAX_PERMITS + 1, usize::MAX] {
            let error = backend.holder("ann").permit("gpu", limit).wait().unwrap_err();
            assert!(
                error.to_string().contains(&format!("{limit} permits is out of range")),
                "{error}"
            );
        }
        for term in [Duration::ZERO, Duration::MAX] {
            let ann = backend.leases.holder("ann", term);
            assert_eq!(
                ann.permit("gpu", 1).wait().unwrap_err(),
                ann.acquire("gpu").wait().unwrap_err()
            );
        }
    });
}

#[test]
fn the_kinds_of_lease_on_one_key_are_independent() {
    on_both(&|backend| {
        let ann = backend.holder("ann");
        let permit = ann.permit("gpu", 1).if_free().wait().unwrap();
        let plain = ann.acquire("gpu").if_free().wait().unwrap();
        let writer = backend.rw_holder("ann").exclusive("gpu").if_free().wait().unwrap();
        backend.leases.revoke("gpu", Duration::ZERO);
        assert!(plain.check().is_err() && permit.check().is_ok() && writer.check().is_ok());
    });
}

#[test]
fn reports_count_each_permit_once() {
    on_both(&|backend| {
        let mut ends = backend.leases.ends();
        let mut held = take_all(backend, 2);
        let mut bob = Task::waiting(backend.holder("bob").permit("gpu", 2));
        backend.pass(TERM / 2);
        let holdings = backend.leases.holdings();
        assert_eq!((holdings.len(), backend.leases.stats().waiting), (2, 1));
        assert!(holdings.iter().all(|it| it.key == "gpu" && it.held_for == TERM / 2));
        held[0].renew().unwrap();
        let mode = Mode::Permit { slot: held.pop().unwrap().slot() };
        let _permit = bob.run().unwrap().unwrap();
        assert_eq!(backend.leases.holdings()[1].mode, mode);
        assert_eq!((ends.try_recv().unwrap().mode, ends.try_recv()), (mode, None));
        let stats = backend.leases.stats();
        assert_eq!((stats.grants, stats.releases, stats.held, stats.renewals), (3, 1, 2, 1));
        assert_eq!((stats.refusals, stats.waits, stats.hand_overs, stats.waiting), (2, 1, 1, 0));
        assert_eq!(stats.wait_duration.sum(), TERM / 2);
        backend.pass(TERM * 2);
        assert_eq!(ends.try_recv().unwrap().cause, Cause::Expired);
    });
}

#[test]
fn ending_a_holder_ends_its_permits_and_requests() {
    on_both(&|backend| {
        let [ann, bob, unused] = ["ann", "bob", "cy"].map(|name| backend.holder(name));
        let permit = ann.permit("gpu", 1).wait().unwrap();
        let [mut own, mut next] = [&ann, &bob].map(|it| Task::waiting(it.permit("gpu", 1)));
        for holder in [ann, unused] {
            holder.end();
            assert_eq!(holder.permit("cpu", 1).wait().unwrap_err(), AcquireError::HolderEnded);
        }
        assert_eq!(permit.check().unwrap_err().cause, Cause::HolderEnded);
        assert!(next.run().unwrap().is_ok());
        assert_eq!(
            own.run().or_else(|| own.run()).unwrap().unwrap_err(),
            AcquireError::HolderEnded
        );
    });
}

#[test]
fn shutdown_rejects_waiters_and_revokes_holders() {
    on_both(&|backend| {
        let mut held = take_all(backend, 2);
        let mut waiter = Task::waiting(backend.holder("bob").permit("gpu", 2));
        let mut closed = Task::waiting(backend.leases.close());
        assert_eq!(waiter.run().unwrap().unwrap_err(), AcquireError::Closed);
        assert_eq!(backend.holder("cy").permit("gpu", 2).wait().unwrap_err(), AcquireError::Closed);
        let mut revoked = Task::waiting(backend.leases.revoke_all(TERM / 8));
        assert_eq!(held[0].renew().unwrap_err().cause, Cause::Revoked);
        assert_eq!(held.remove(0).release(), Ok(()));
        assert_eq!(closed.run(), None);
        backend.pass(TERM / 2);
        assert_eq!(held[0].check().unwrap_err().cause, Cause::Revoked);
        assert_eq!((revoked.run(), closed.run()), (Some(Ok(())), Some(Ok(()))));
    });
}
