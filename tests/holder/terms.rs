//! Terms, margins and renewals.

use std::time::Duration;

use leasehold::{AcquireError, Cause, Leases};

use crate::support::{LIMIT, RECLAIMED, TERM, TICK, World};

#[test]
fn after_each_renewal_a_lease_is_valid_for_a_whole_term() {
    for eighths in 0..9 {
        let world = World::new();
        let mut lease = world.acquire("ann", 1);
        for _ in 0..5 {
            world.jump(TERM / 8 * eighths);
            lease.renew().unwrap();
            assert!(lease.remaining() >= TERM && lease.remaining() <= LIMIT);
        }
        world.jump(TERM - TICK);
        assert!(lease.check().is_ok());
    }
}

#[test]
fn a_renewal_writes_nothing_as_long_as_a_term_is_left() {
    let world = World::new();
    let mut lease = world.acquire("ann", 1);
    for _ in 0..8 {
        lease.renew().unwrap();
        world.clock.advance(TERM / 64);
    }
    assert_eq!(world.table.stats().renewals, 0);
    world.clock.advance(TICK);
    lease.renew().unwrap();
    lease.renew().unwrap();
    assert_eq!(world.table.stats().renewals, 1);
}

#[test]
fn the_holder_stops_an_eighth_of_the_term_before_the_resource_is_granted_to_another() {
    let world = World::new();
    let mut lease = world.acquire("ann", 1);
    world.jump(LIMIT - TICK);
    assert!(lease.check().is_ok());
    world.jump(TICK);
    assert_eq!(lease.check().unwrap_err().cause, Cause::Expired);
    assert_eq!(lease.renew().unwrap_err().cause, Cause::Expired);
    // A step that was begun in time has an eighth of the term to end.
    world.jump(RECLAIMED - LIMIT);
    assert!(!world.is_free(1));
    world.jump(TICK);
    assert!(world.is_free(1));
    assert_eq!(lease.release().unwrap_err().cause, Cause::Expired);
}

#[test]
fn a_lease_that_was_reported_lost_stays_lost_when_the_clock_steps_back() {
    let world = World::new();
    let mut lease = world.acquire("ann", 1);
    let watch = lease.watch();
    world.jump(LIMIT);
    assert!(lease.check().is_err());
    world.clock.step_back(TERM);
    assert!(lease.check().is_err() && lease.renew().is_err() && watch.check().is_err());
}

#[test]
fn work_that_drops_an_expired_lease_does_not_keep_the_next_one_waiting() {
    let world = World::new();
    let lease = world.acquire("ann", 1);
    world.jump(LIMIT);
    drop(lease);
    assert!(world.is_free(1));
}

#[test]
fn an_overrun_does_not_pass_in_silence() {
    let world = World::new();
    let ann = world.holder("ann");
    let mut ends = world.leases.ends();
    let lease = ann.acquire(1).wait().unwrap();
    world.clock.advance(TERM * 3); // A long call, and no thread that sweeps.
    drop(lease);
    assert_eq!(world.leases.overruns(), 1);
    assert_eq!(ends.try_recv().unwrap().cause, Cause::Expired);
    drop(ann.acquire(1).wait().unwrap());
    assert_eq!(world.leases.overruns(), 1);
}

#[test]
fn a_term_that_cannot_be_granted_is_refused() {
    let leases = Leases::new();
    for term in [Duration::ZERO, Duration::from_nanos(1), Duration::MAX] {
        let refused = leases.holder("ann", term).acquire("job").wait().unwrap_err();
        let AcquireError::Failed(reason) = refused else { panic!("{refused:?}") };
        assert!(reason.contains("term"), "{reason}");
    }
    // The longest one that the error names is granted.
    let table = leasehold::table::LeaseTable::<u64>::builder().max_term(Duration::from_secs(100));
    let leases = Leases::from(table.build().unwrap());
    let acquire = |secs| leases.holder("ann", Duration::from_secs(secs)).acquire(1).wait();
    let refused = acquire(81).unwrap_err();
    assert!(refused.to_string().ends_with("longer than 80s"), "{refused}");
    assert!(acquire(80).is_ok());
}

#[test]
fn a_term_of_a_few_ticks_is_a_term() {
    for ticks in 1..20 {
        let world = World::new();
        let holder = world.leases.holder("ann", TICK * ticks);
        let mut lease = holder.acquire(1).wait().unwrap();
        for _ in 0..10 {
            world.clock.advance(TICK * (ticks - 1));
            lease.renew().unwrap();
            assert!(lease.remaining() >= TICK * ticks);
        }
        world.jump(TICK * ticks * 5 / 4 + TICK);
        assert!(lease.renew().is_err() && world.is_free(1));
    }
}

#[test]
fn a_release_reports_the_loss_from_the_limit_on() {
    for (held, expected) in [(LIMIT - TICK, Ok(())), (LIMIT, Err(Cause::Expired))] {
        let world = World::new();
        let lease = world.acquire("ann", 1);
        world.clock.advance(held);
        assert_eq!(lease.release().map_err(|lost| lost.cause), expected);
    }
}

#[test]
fn the_error_for_an_endless_term_names_a_way_that_works() {
    let world = World::new();
    let error = world.leases.holder("ann", Duration::MAX).acquire(1).wait().unwrap_err();
    assert!(error.to_string().contains("`renew_for(Duration::MAX)`"), "{error}");
    let mut lease = world.acquire("ann", 1);
    lease.renew_for(Duration::MAX).unwrap();
    world.pass(TERM * 10);
    assert!(lease.check().is_ok());
}

#[test]
fn renew_until_stores_its_event_once() {
    let large = || async {
        let buffer = [0_u8; 4_096];
        std::future::ready(()).await;
        std::hint::black_box(&buffer)[0]
    };
    let world = World::new();
    let mut lease = world.acquire("ann", 1);
    let mut permit = world.holder("ann").permit(1, 1).wait().unwrap();
    let sizes =
        [size_of_val(&lease.renew_until(large())), size_of_val(&permit.renew_until(large()))];
    assert!(sizes.iter().all(|size| *size < size_of_val(&large()) + 256), "{sizes:?}");
}
