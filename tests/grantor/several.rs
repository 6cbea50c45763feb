//! `acquire_all` when responses take time.

use std::time::Duration;

use leasehold::AcquireError;
use leasehold::grantor::Timing;
use leasehold::testing::cluster::{Cluster, Process};
use leasehold::testing::faults::Trouble;

use crate::support::{TERM, Task};

/// Returns a cluster with a nearby process and a distant one. A round trip takes `Cluster::wait` at most a second.
fn cluster() -> (Cluster<u64>, Process<u64>, Process<u64>) {
    let cluster = Cluster::new(Timing::new(Duration::from_secs(10)).unwrap(), 1);
    let (near, far) = (cluster.process(), cluster.process());
    far.faults().set(Trouble::none().delay(Duration::from_millis(20)));
    (cluster, near, far)
}

#[test]
fn a_zero_timeout_waits_for_responses_but_not_for_holders() {
    let (cluster, near, far) = cluster();
    let _held = near.leases().holder("ann", TERM).acquire(17).wait().unwrap();
    let bob = far.leases().holder("bob", TERM);
    let once = |keys| cluster.wait(bob.acquire_all(keys).timeout(Duration::ZERO), TERM).unwrap();
    assert_eq!(once(0..2).unwrap().len(), 2);
    assert_eq!(once(10..20).unwrap_err(), AcquireError::TimedOut);
    assert!(far.leases().holdings().is_empty());
}

#[test]
fn free_keys_share_round_trips() {
    let (cluster, _, far) = cluster();
    let all = far.leases().holder("bob", TERM / 8).acquire_all((0..500).rev());
    let leases = cluster.wait(all, TERM).expect("far fewer than 500 round trips").unwrap();
    assert!(leases.iter().map(|lease| *lease.key()).eq((0..500).rev()));
    assert!(leases.iter().all(|lease| lease.check().is_ok()));
}

#[test]
fn no_later_key_is_held_during_a_wait() {
    let (_cluster, near, _) = cluster();
    let held = near.leases().holder("ann", TERM).acquire(10).wait().unwrap();
    let mut all = Task::waiting(near.leases().holder("bob", TERM).acquire_all(0..20));
    assert_eq!(near.leases().holdings().iter().map(|it| it.key).max(), Some(10));
    drop(held);
    assert_eq!(all.run().unwrap().unwrap().len(), 20);
}
