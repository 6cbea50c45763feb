//! Read leases across processes.

use std::future::pending;

use leasehold::reads::ReadLease;
use leasehold::testing::faults::Trouble;
use leasehold::{Cause, Leases};

use super::*;
use crate::support::ends::sweep_all;
use crate::support::table::{Table, build};

fn price(process: &Process) -> ReadLease<u64> {
    now(ReadLease::on(process.leases(), "price")).unwrap()
}

#[test]
fn a_redirect_names_the_holder_in_another_process_while_it_is_known() {
    let (cluster, [one, two]) = cluster(0);
    let lease = now(one.leases().holder("ann", LONG).acquire("price")).unwrap();
    let price = price(&one);
    price.serve(&lease, 3).unwrap();
    drop(lease);
    let _next = now(two.leases().holder("bob", LONG).acquire("price")).unwrap();
    let redirect = || price.enter().unwrap_err().to;
    assert_eq!(redirect(), None, "and not the former holder in this process");
    cluster.pass(MOMENT);
    assert_eq!(redirect().as_deref(), Some("bob"));
    one.faults().set(Trouble::blocked());
    cluster.pass(KEEPS);
    assert_eq!(redirect(), None);
}

#[test]
fn a_redirect_names_a_later_holder_in_this_process_without_asking_the_grantor() {
    let (_cluster, [one]) = cluster(0);
    let lease = now(one.leases().holder("ann", LONG).acquire("price")).unwrap();
    let price = price(&one);
    price.serve(&lease, 3).unwrap();
    drop(lease);
    let next = now(one.leases().holder("bob", LONG).acquire("price")).unwrap();
    assert_eq!(price.enter().unwrap_err().to.as_deref(), Some("bob"));
    drop(next);
    assert_eq!(price.enter().unwrap_err().to, None);
}

#[test]
fn a_disconnected_holder_stops_serving_before_its_namesake_acquires() {
    let (cluster, [one, two]) = cluster(0);
    let (price, lease) =
        (price(&one), now(one.leases().holder("ann", LONG).acquire("price")).unwrap());
    price.serve(&lease, 3).unwrap();
    one.faults().set(Trouble::blocked());
    let next = cluster.wait(two.leases().holder("ann", LONG).acquire("price"), PROMISE);
    assert!(next.unwrap().is_ok() && price.enter().is_err());
}

#[test]
#[should_panic(expected = "opened for a different key")]
fn serving_under_another_key_panics() {
    let (_cluster, [one]) = cluster(0);
    let _ = price(&one).serve(&now(one.leases().holder("ann", LONG).acquire("cost")).unwrap(), 3);
}

/// Sweeps while a revocation is being sent, as the sweeper's thread may.
struct SweepsMeanwhile(Connection, Table<String>);

impl Grantor<String> for SweepsMeanwhile {
    fn submit(&self, request: Request<String>) {
        let is_revocation = matches!(request, Request::Revoke(_));
        self.0.submit(request);
        if is_revocation {
            sweep_all(&self.1, 100);
        }
    }

    fn timing(&self) -> Timing {
        self.0.timing()
    }
}

#[test]
fn a_notice_that_arrives_before_the_revoking_call_returns_wakes_the_holder() {
    let clock = ManualClock::new();
    let table = build(&clock, |setup| setup.sweep_by_hand());
    let connection = Store::by_hand(clock.clone()).connect(Timing::new(PROMISE).unwrap());
    let leases = Leases::with_table(SweepsMeanwhile(connection, table.clone()), table);
    let mut lease = now(leases.holder("ann", LONG).acquire("price")).unwrap();
    let price = ReadLease::new();
    price.serve(&lease, 3_u64).unwrap();
    let mut holding = Task::waiting(lease.renew_until(pending::<()>()));
    let _revoked = price.revoke(KEEPS);
    assert_eq!(holding.run().expect("it was woken").unwrap_err().cause, Cause::Revoked);
    assert!(price.enter().is_ok(), "reads are served during the grace period");
}
