//! Each figure, after runs with known results.

use std::time::Duration;

use leasehold::Leases;
use leasehold::metrics::{Histogram, Stats, Value};
use leasehold::table::{Causes, HolderId, LeaseTable, Revoke};

use crate::support::{LIMIT, RECLAIMED, TERM, TICK, Task, World};

/// Returns the bounds of the bucket that has the only duration of a histogram.
fn only(histogram: &Histogram) -> (Duration, Duration) {
    assert_eq!(histogram.count(), 1, "{histogram:?}");
    let below = histogram.buckets().take_while(|(_, count)| *count == 0).last();
    (below.map_or(Duration::ZERO, |(bound, _)| bound), histogram.quantile(1.0))
}

fn seconds(from: u64, to: u64) -> (Duration, Duration) {
    (Duration::from_secs(from), Duration::from_secs(to))
}

#[test]
fn a_renewal_measures_how_much_time_was_left() {
    let world = World::new();
    let mut lease = world.acquire("ann", 1);
    // The lease has as much time left as after a renewal, so nothing moves, and nothing is counted.
    lease.renew().unwrap();
    assert_eq!(world.leases.stats().renewal_remaining.count(), 0);
    assert_eq!(world.leases.stats().renewal_remaining.quantile(0.99), Duration::ZERO);
    // The lease is valid for 27 s, and the work comes back after 26.5 s.
    world.pass(LIMIT - Duration::from_millis(500));
    lease.renew().unwrap();
    let stats = world.leases.stats();
    assert_eq!(stats.renewals, 1);
    assert_eq!(
        only(&stats.renewal_remaining),
        (Duration::from_millis(200), Duration::from_millis(500))
    );
    assert_eq!(stats.renewal_remaining.sum(), Duration::from_millis(500));
}

#[test]
fn a_renewal_that_comes_too_late_is_no_near_miss() {
    let world = World::new();
    let mut lease = world.acquire("ann", 1);
    world.clock.advance(LIMIT);
    lease.renew().unwrap_err();
    let stats = world.leases.stats();
    assert_eq!((stats.renewal_remaining.count(), stats.renewals, stats.stale), (0, 0, 1));
    drop(lease);
    assert_eq!(world.leases.stats().overruns, 1);
}

#[test]
fn a_hand_over_measures_how_long_the_request_waited() {
    let world = World::new();
    let lease = world.acquire("ann", 1);
    let bob = world.holder("bob");
    let mut next = Task::waiting(bob.acquire(1));
    let mut last = Task::waiting(bob.acquire(1));
    assert_eq!(world.leases.stats().waiting, 2);
    world.jump(Duration::from_secs(3));
    drop(lease);
    let lease = next.run().unwrap().unwrap();
    let stats = world.leases.stats();
    assert_eq!((stats.waits, stats.hand_overs, stats.waiting, stats.held), (2, 1, 1, 1));
    assert_eq!(only(&stats.wait_duration), seconds(2, 5));
    drop(lease);
    drop(last.run().unwrap().unwrap());
    assert_eq!(world.leases.stats().wait_duration.sum(), Duration::from_secs(6));
}

#[test]
fn a_sweep_measures_how_late_it_ends_a_lease() {
    let world = World::new();
    std::mem::forget(world.acquire("ann", 1));
    world.jump(RECLAIMED + Duration::from_secs(1));
    assert_eq!(
        only(&world.leases.stats().expiration_delay),
        (Duration::from_millis(500), Duration::from_secs(1))
    );
}

#[test]
fn a_request_measures_how_late_it_finds_an_expired_lease() {
    let world = World::new();
    std::mem::forget(world.acquire("ann", 1));
    world.clock.advance(RECLAIMED + Duration::from_secs(1));
    drop(world.acquire("bob", 1));
    let stats = world.leases.stats();
    assert_eq!((stats.expirations, stats.expiration_delay.sum()), (1, Duration::from_secs(1)));
}

#[test]
fn an_expired_lease_that_others_wait_for_is_measured_once() {
    // The sweep finds it, or another request.
    for is_swept in [true, false] {
        let world = World::new();
        std::mem::forget(world.acquire("ann", 1));
        let bob = world.holder("bob");
        let mut next = Task::waiting(bob.acquire(1));
        world.clock.advance(RECLAIMED + TICK);
        if is_swept {
            world.sweep();
        } else {
            assert!(!world.is_free(1), "it goes to the one who waits");
        }
        let lease = next.run().unwrap().unwrap();
        let stats = world.leases.stats();
        assert_eq!((stats.expirations, stats.hand_overs), (1, 1));
        assert_eq!((stats.expiration_delay.count(), stats.expiration_delay.sum()), (1, TICK));
        drop(lease);
    }
}

#[test]
fn a_revocation_with_a_grace_is_counted_once() {
    let world = World::new();
    let lease = world.acquire("ann", 1);
    drop(world.leases.revoke(1, Duration::from_secs(5)));
    drop(world.leases.revoke(1, Duration::from_secs(4)));
    drop(lease);
    let stats = world.leases.stats();
    assert_eq!((stats.notices, stats.revocations, stats.releases), (1, 0, 1));
    let revoked = stats.iter().find(|it| it.name == "leasehold.revocations").unwrap();
    assert_eq!(revoked.value, Value::Counter(1));
}

#[test]
fn held_leases_are_those_that_did_not_end() {
    let world = World::shared();
    let kept = world.acquire("ann", 1);
    drop(world.acquire("ann", 2));
    std::mem::forget(world.acquire("ann", 3));
    let taken = world.acquire("ann", 4);
    let again = world.holder("ann").reacquire(4).wait().unwrap();
    let now = world.table.try_acquire(&5, HolderId::mint(), TERM).unwrap();
    world.table.revoke(&5, Revoke::Now).unwrap();
    assert_eq!(world.leases.stats().held, 3);
    world.clock.advance(RECLAIMED - TICK);
    drop(world.holder("ann").reacquire(1)); // Not sent.
    world.jump(TICK * 2);
    assert_eq!(world.leases.stats().held, 0);
    drop((kept, taken, again, now));
    let Stats { grants, releases, expirations, revocations, takeovers, held, .. } =
        world.leases.stats();
    assert_eq!((grants, releases, expirations, revocations, takeovers, held), (6, 1, 3, 1, 1, 0));
}

#[test]
fn the_oldest_lease_keeps_its_age_over_renewals() {
    let world = World::new();
    assert_eq!(world.leases.stats().longest_held, None);
    let mut old = world.acquire("ann", 1);
    world.pass(TERM / 2);
    let young = world.acquire("bob", 2);
    for _ in 0..4 {
        world.pass(TERM / 2);
        old.renew().unwrap();
    }
    // The younger lease has expired by now.
    assert_eq!(world.leases.stats().longest_held, Some(TERM / 2 * 5));
    let held = world.leases.holdings();
    assert_eq!(held.len(), 1);
    assert_eq!((held[0].key, &*held[0].holder, held[0].held_for), (1, "ann", TERM / 2 * 5));
    drop((old, young));
}

#[test]
fn a_lease_keeps_its_age_when_it_is_revoked_or_renewed_in_the_background() {
    for world in [World::new(), World::with_timers()] {
        let (revoked, mut kept) = (world.acquire("ann", 1), world.acquire("bob", 2));
        kept.renew_for(Duration::MAX).unwrap();
        world.pass(TERM / 2);
        drop(world.leases.revoke(1, TERM * 2));
        world.pass(TERM);
        let ages: Vec<_> = world.leases.holdings().iter().map(|it| it.held_for).collect();
        assert_eq!(ages, [TERM / 2 * 3, TERM / 2 * 3]);
        drop((revoked, kept));
    }
}

#[test]
fn holdings_name_the_waiters_in_their_order() {
    let world = World::new();
    let lease = world.acquire("ann", 1);
    let other = world.acquire("ann", 2);
    let (bob, cid) = (world.holder("bob"), world.holder("cid"));
    let waiting = [Task::waiting(cid.acquire(1)), Task::waiting(bob.acquire(1))];
    let held = world.leases.holdings();
    let of = |key| held.iter().find(|it| it.key == key).unwrap();
    assert_eq!(of(1).waiting.iter().map(|it| &**it).collect::<Vec<_>>(), ["cid", "bob"]);
    assert!(of(2).waiting.is_empty());
    assert_eq!((of(1).token, of(1).remaining), (lease.token(), LIMIT));
    drop(waiting);
    drop((lease, other));
}

#[test]
fn a_table_measures_if_it_is_asked_to() {
    let term = Duration::from_secs(8);
    let (plain, measured) = (LeaseTable::<u64>::builder(), LeaseTable::builder().histograms());
    for (builder, count) in [(plain, 0), (measured, 2)] {
        let table = builder.build().unwrap();
        let lease = table.try_acquire(&1, HolderId::mint(), term).unwrap();
        lease.renew(term * 2).unwrap();
        table.renew(lease.into_grant(), term * 3).unwrap();
        let stats = table.stats();
        assert_eq!((stats.renewals, stats.renewal_remaining.count()), (2, count));
    }
}

#[test]
fn a_table_that_stores_when_leases_are_granted_knows_the_oldest() {
    let clock = leasehold::clock::ManualClock::new();
    let table =
        LeaseTable::<u64>::builder().clock(clock.clone()).events(Causes::ALL).build().unwrap();
    assert_eq!(table.stats().longest_held, None);
    let old = table.try_acquire(&1, HolderId::mint(), TERM).unwrap();
    clock.advance(Duration::from_secs(2));
    let young = table.try_acquire(&2, HolderId::mint(), TERM).unwrap();
    clock.advance(Duration::from_secs(1));
    assert_eq!(table.stats().longest_held, Some(Duration::from_secs(3)));
    assert_eq!(table.inspect(&2).unwrap().held_for, Some(Duration::from_secs(1)));
    drop((old, young));
}

#[test]
fn every_figure_is_iterated_over_once() {
    let leases = Leases::<u64>::default();
    drop(leases.holder("ann", TERM).acquire(1).wait().unwrap());
    let stats = leases.stats();
    let mut names: Vec<_> = stats.iter().map(|it| (it.name, it.cause)).collect();
    let count = names.len();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), count);
    let counters =
        stats.iter().filter(|it| it.value == Value::Counter(1)).map(|it| (it.name, it.cause));
    assert_eq!(
        counters.collect::<Vec<_>>(),
        [("leasehold.grants", None), ("leasehold.ends", Some("released"))]
    );
}

#[test]
fn the_oldest_lease_comes_first() {
    let world = World::new();
    let ann = world.holder("ann");
    drop(ann.acquire(1).wait().unwrap()); // So ann is the first in the lists.
    let old = world.acquire("bob", 2);
    world.pass(TICK);
    let young = ann.acquire(1).wait().unwrap();
    let keys: Vec<_> = world.leases.holdings().iter().map(|it| it.key).collect();
    assert_eq!(keys, [2, 1]);
    drop((old, young));
}
