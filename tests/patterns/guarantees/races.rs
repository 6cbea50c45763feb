//! Answers that depend on a race, repeated on real threads.

use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use leasehold::{Cause, Holder, Lease, Leases};

use crate::support::schedules::repeats;
use crate::support::threads::spawn_in;
use crate::support::{Task, World};

type Request = fn(&Holder<u64>) -> Task<'static, Option<Lease<u64>>>;

/// A kind of lease, and the operator's calls for it.
#[derive(Clone, Copy)]
struct Case {
    request: Request,
    is_owned: fn(&Leases<u64>) -> bool,
    revoke: fn(&Leases<u64>),
}

const CASES: [Case; 2] = [
    Case {
        request: |holder| task(holder.acquire(1)),
        is_owned: |leases| !leases.owners(1).wait().unwrap().is_empty(),
        revoke: |leases| drop(leases.revoke_owners(1, Duration::ZERO)),
    },
    Case {
        request: |holder| task(holder.as_rw().exclusive(1)),
        is_owned: |leases| !leases.as_rw().owners(1).wait().unwrap().is_empty(),
        revoke: |leases| drop(leases.as_rw().revoke(1, Duration::ZERO)),
    },
];

fn task<T, E>(request: impl Future<Output = Result<T, E>> + 'static) -> Task<'static, Option<T>> {
    Task::new(async { request.await.ok() })
}

fn for_each_case(scenario: impl Fn(fn() -> World, Case)) {
    for world in [World::new, World::shared] {
        CASES.into_iter().for_each(|case| scenario(world, case));
    }
}

#[test]
fn a_key_that_is_always_handed_over_always_has_an_owner() {
    for_each_case(|world, Case { request, is_owned, .. }| {
        let (world, is_done) = (world(), AtomicBool::new(false));
        let (me, leases) = (world.holder("ann"), &world.leases);
        let mut lease = request(&me).poll().flatten();
        let unowned = thread::scope(|scope| {
            let observer = spawn_in(scope, || {
                let looks = (0..).take_while(|_| !is_done.load(SeqCst));
                looks.filter(|_| !is_owned(leases)).count()
            });
            for _ in 0..repeats(2_000) {
                let mut next = request(&me);
                next.poll();
                lease.take();
                lease = next.run().flatten();
            }
            is_done.store(true, SeqCst);
            observer.join().unwrap()
        });
        assert!(unowned == 0 && lease.is_some(), "{unowned} times without an owner");
    });
}

#[test]
fn a_check_that_races_with_a_revocation_reports_that() {
    for_each_case(|world, Case { request, revoke, .. }| {
        let world = world();
        for _ in 0..repeats(50) {
            let lease = request(&world.holder("ann")).poll().flatten().unwrap();
            let (leases, start) = (&world.leases, Barrier::new(2));
            let lost = thread::scope(|scope| {
                spawn_in(scope, || {
                    start.wait();
                    revoke(leases);
                });
                start.wait();
                (0..).find_map(|_| lease.check().err()).unwrap()
            });
            assert_eq!(lost.cause, Cause::Revoked);
        }
    });
}
