//! Leases from another grantor have the same figures and recordings as those of this process.

use std::time::Duration;

use leasehold::Leases;
use leasehold::grantor::Timing;
use leasehold::testing::cluster::Cluster;

use crate::support::{TERM, Task};

#[test]
fn leases_of_a_grantor_elsewhere_have_their_age_and_their_recording() {
    let cluster = Cluster::new(Timing::new(Duration::from_secs(10)).unwrap(), 7);
    let process = cluster.process();
    let leases: &Leases = process.leases();
    let recording = leases.record(10);
    cluster.pass(Duration::from_secs(3));
    let mut lease = leases.holder("ann", TERM).acquire("report").wait().unwrap();
    for _ in 0..5 {
        cluster.pass(TERM / 2);
        lease.renew().unwrap();
    }
    let held = leases.holdings();
    assert_eq!(
        (&*held[0].holder, &*held[0].key, held[0].held_for),
        ("ann", "report", TERM / 2 * 5)
    );
    let stats = leases.stats();
    assert_eq!((stats.held, stats.longest_held), (1, Some(TERM / 2 * 5)));
    assert!(stats.renewal_remaining.count() > 0);
    drop(lease);
    let trace = recording.to_trace();
    let lasted = format!(r#""dur":{},"#, (TERM / 2 * 5).as_micros());
    assert!(trace.contains(&lasted) && trace.contains(r#""end":"released""#), "{trace}");
}

/// A request for a remote permit holds other leases on its way.
#[test]
fn a_remote_permit_is_reported_as_one_lease() {
    let cluster = Cluster::new(Timing::new(Duration::from_secs(10)).unwrap(), 7);
    let process = cluster.process();
    let leases: &Leases = process.leases();
    let [ann, bob] = ["ann", "bob"].map(|name| leases.holder(name, TERM));
    let _permit = ann.permit("gpu", 1).wait().unwrap();
    let _waiting = Task::waiting(bob.permit("gpu", 1));
    cluster.pass(Duration::from_secs(1));
    let holders: Vec<_> = leases.holdings().iter().map(|it| it.holder.to_string()).collect();
    assert_eq!(holders, ["ann"]);
}
