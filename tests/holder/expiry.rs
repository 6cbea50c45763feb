//! When a lease expires and when it does not, in programs that broke earlier designs.

use std::thread;
use std::time::Duration;

use leasehold::{Cause, Leases};

use super::World;
use crate::support::{LIMIT, RECLAIMED, TERM, TICK, Task};

#[test]
fn a_leader_that_hangs_is_replaced_though_its_flusher_goes_on() {
    let leases = Leases::new();
    let term = Duration::from_millis(40);
    let lead = leases.holder("one", term).acquire("leader").wait().unwrap();
    let watch = lead.watch();
    let flusher = thread::spawn(move || {
        while watch.check().is_ok() {
            thread::yield_now();
        }
    });
    let next = leases
        .holder("two", term)
        .acquire("leader")
        .timeout(Duration::from_secs(60))
        .wait()
        .unwrap();
    flusher.join().unwrap();
    assert!(next.token() > lead.token());
}

#[test]
fn one_call_of_three_terms_runs_once_with_renew_for_and_is_reported_without() {
    let world = World::new();
    for prepared in [true, false] {
        let mut lease = world.acquire("ann", 1);
        let mut next = Task::waiting(world.holder("bob").acquire(1));
        if prepared {
            lease.renew_for(TERM * 3).unwrap();
        }
        world.pass(TERM * 3);
        assert_eq!(next.run().is_none(), prepared);
        assert_eq!(lease.release().is_ok(), prepared);
    }
    assert_eq!(world.leases.overruns(), 1);
}

#[test]
fn an_early_renewal_leaves_a_whole_term() {
    let world = World::new();
    let mut lease = world.acquire("ann", 1);
    world.jump(TERM / 10);
    lease.renew().unwrap();
    world.jump(TERM);
    assert!(lease.check().is_ok());
}

#[test]
fn a_lease_that_is_acquired_in_one_line_works() {
    let mut lease = Leases::new().holder("ann", TERM).acquire("job").wait().unwrap();
    assert!(lease.renew().is_ok());
}

#[test]
fn a_forgotten_lease_is_free_after_a_term_and_a_quarter() {
    let world = World::new();
    std::mem::forget(world.acquire("ann", 1));
    let mut lease = world.acquire("ann", 2);
    lease.renew_for(TERM * 2).unwrap();
    std::mem::forget(lease);
    world.pass(RECLAIMED + TICK);
    assert!(world.is_free(1) && !world.is_free(2));
    world.pass(TERM * 2);
    assert!(world.is_free(2));

    let endless = world.holder("ann");
    let mut lease = endless.acquire(3).wait().unwrap();
    lease.renew_for(Duration::MAX).unwrap();
    std::mem::forget(lease);
    world.pass(TERM * 10);
    assert!(!world.is_free(3));
    endless.end();
    assert!(world.is_free(3));
}

#[test]
fn a_wait_for_a_second_lease_alone_loses_the_first() {
    let world = World::new();
    let ann = world.holder("ann");
    let first = ann.acquire(1).wait().unwrap();
    let mut busy = world.acquire("bob", 2);
    busy.renew_for(Duration::MAX).unwrap();
    let mut second = Task::waiting(ann.acquire(2));
    world.pass(LIMIT);
    assert_eq!(first.check().unwrap_err().cause, Cause::Expired);
    assert!(second.run().is_none());
}

#[test]
fn queues_with_equal_numbers_do_not_block_each_other() {
    let [one, two] = [(); 2].map(|()| Leases::<u64>::default());
    let first = one.holder("ann", TERM).acquire(7).wait().unwrap();
    assert!(two.holder("ann", TERM).acquire(7).if_free().wait().is_ok());
    drop(first);
}
