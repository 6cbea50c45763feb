//! Remote leases report the same metrics as in-process ones, plus those of outages.

use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::grantor::Timing;
use leasehold::metrics::{Format, Stats};
use leasehold::table::LeaseTable;
use leasehold::testing::cluster::Cluster;
use leasehold::testing::faults::Trouble;
use leasehold::{Cause, Lease, Leases};

use crate::support::Task;

const SECOND: Duration = Duration::from_secs(1);
/// Longer than the promise, so that the background renewals extend the lease.
const TERM: Duration = Duration::from_secs(16);

fn cluster(seed: u64) -> Cluster<u64> {
    Cluster::new(Timing::new(10 * SECOND).unwrap(), seed)
}

fn acquire(leases: &Leases<u64>) -> Lease<u64> {
    leases.holder("ann", TERM).acquire(1).wait().unwrap()
}

/// Runs a scenario on both backends, and returns the metrics on which they agree. Its second argument passes seconds.
fn on_both(scenario: fn(&Leases<u64>, &dyn Fn(u32))) -> Stats {
    let clock = ManualClock::new();
    let table = LeaseTable::builder().clock(clock.clone()).sweep_by_hand().build().unwrap();
    let local = Leases::from(table.clone());
    scenario(&local, &|seconds| {
        // In the steps that the cluster takes.
        for _ in 0..2 * seconds {
            clock.advance(SECOND / 2);
            while table.sweep(100).unwrap().more {}
        }
    });
    let cluster = cluster(1);
    let process = cluster.process();
    scenario(process.leases(), &|seconds| cluster.pass(seconds * SECOND));
    // In process, a takeover begins with a refused attempt.
    let remote = process.leases().stats();
    let mut expected = local.stats();
    expected.refusals -= expected.takeovers;
    if cfg!(leasehold_tiny) {
        // A slot's stamps run out after a few grants, which evicts its key.
        expected.evictions = 0;
    }
    assert_eq!(remote, expected);
    local.stats()
}

#[test]
fn only_the_work_renews() {
    let stats = on_both(|leases, pass| {
        (0..20).for_each(|_| drop(acquire(leases)));
        let mut lease = acquire(leases);
        for seconds in [0, 12, 0, 17, 1] {
            pass(seconds);
            lease.renew().unwrap();
        }
    });
    assert_eq!((stats.grants, stats.releases, stats.renewals), (21, 21, 2));
    assert_eq!(stats.renewal_remaining.sum(), (6 + 1) * SECOND);
}

#[test]
fn waits_and_refusals_are_counted() {
    let stats = on_both(|leases, pass| {
        let (lease, bob) = (acquire(leases), leases.holder("bob", TERM));
        bob.acquire(1).if_free().wait().unwrap_err();
        drop(Task::waiting(bob.acquire(1)));
        let mut waiter = Task::waiting(bob.acquire(1));
        pass(12); // A remote request is repeated meanwhile.
        assert_eq!((leases.stats().held, leases.stats().waiting), (1, 1));
        drop(lease);
        waiter.run().unwrap().unwrap().release().unwrap();
    });
    assert_eq!((stats.waits, stats.hand_overs, stats.waiting), (2, 1, 0));
    assert_eq!(stats.wait_duration.sum(), 12 * SECOND);
}

#[test]
fn a_revocation_is_not_a_renewal() {
    let stats = on_both(|leases, pass| {
        for seconds in [1, 40] {
            let _lease = acquire(leases);
            pass(5);
            drop(leases.revoke(1, 30 * SECOND));
            pass(seconds);
        }
    });
    assert_eq!((stats.renewals, stats.renewal_remaining.count()), (0, 0));
    assert_eq!((stats.notices, stats.releases, stats.expirations), (2, 1, 1));
}

#[test]
fn takeovers_and_hung_workers_are_counted() {
    let stats = on_both(|leases, pass| {
        let _old = acquire(leases);
        let _new = leases.holder("ann", TERM).reacquire(1).wait().unwrap();
        pass(21);
        assert_eq!(leases.stats().held, 0);
    });
    assert_eq!((stats.takeovers, stats.expirations, stats.overruns), (1, 1, 1));
}

#[test]
fn an_outage_shows_before_the_lease_is_lost_and_is_not_an_expiry() {
    let cluster = cluster(1);
    let process = cluster.process();
    let lease = acquire(process.leases());
    let exports = |line| process.leases().stats().to_text(Format::Prometheus).contains(line);
    process.faults().set(Trouble::blocked());
    cluster.pass(5 * SECOND);
    assert!(lease.check().is_ok() && exports("\nleasehold_unanswered_total 1\n"));
    cluster.pass(6 * SECOND);
    assert_eq!(lease.release().unwrap_err().cause, Cause::Unreachable);
    assert!(exports("{cause=\"unreachable\"} 1\n") && exports("{cause=\"expired\"} 0\n"));
}

#[test]
fn a_release_that_crosses_its_grant_is_not_unanswered() {
    for seed in 0..30 {
        let cluster = cluster(seed);
        let process = cluster.process();
        process.faults().set(Trouble::none().delay(SECOND / 2));
        drop(Task::waiting(process.leases().holder("ann", TERM).acquire(1)));
        cluster.pass(10 * SECOND);
        assert_eq!(process.leases().unanswered(), 0, "seed {seed}");
    }
}
