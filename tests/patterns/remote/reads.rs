//! Read leases across processes.

use std::future::pending;

use leasehold::reads::ReadLease;
use leasehold::testing::faults::Trouble;
use leasehold::{AcquireError, Cause, Leases, Unreachable};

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

/// Cuts a serving holder off, and checks that it has stopped by the time that its namesake has reacquired the key.
fn assert_no_overlap<K: leasehold::Key>(
    cluster: &Cluster,
    [one, two]: &[Process; 2],
    price: &ReadLease<u64, K>,
    stored_key: &str,
) {
    assert!(price.enter().is_ok());
    one.faults().set(Trouble::blocked());
    let next = cluster.wait(two.leases().holder("ann", LONG).reacquire(stored_key), PROMISE);
    assert!(next.expect("it waits for one promise at most").is_ok());
    assert!(price.enter().is_err(), "the former holder of {stored_key} still serves");
}

/// Checks that a holder serves, and that its namesake cannot take the lease over by the key that the crate has derived.
fn assert_no_takeover<K: leasehold::Key>(
    [_, two]: &[Process; 2],
    price: &ReadLease<u64, K>,
    stored_key: &str,
) {
    let next = now(two.leases().holder("ann", LONG).reacquire(stored_key));
    assert!(matches!(next, Err(AcquireError::Failed(_))), "{next:?}");
    assert!(price.enter().is_ok());
}

#[test]
fn a_disconnected_holder_stops_serving_before_its_namesake_reacquires() {
    let (cluster, processes) = cluster(0);
    let lease = now(processes[0].leases().holder("ann", LONG).acquire("price")).unwrap();
    let price = ReadLease::new();
    price.serve(&lease, 3).unwrap();
    assert_no_overlap(&cluster, &processes, &price, "price");
}

#[test]
fn a_permit_that_serves_reads_is_not_taken_over_by_its_stored_key() {
    let (_cluster, processes) = cluster(0);
    let permit = now(processes[0].leases().holder("ann", LONG).permit("price", 1)).unwrap();
    let price = ReadLease::new();
    price.serve(permit.as_lease(), 3).unwrap();
    assert_no_takeover(&processes, &price, &permit.as_lease().stored_key().unwrap());
}

#[test]
fn an_opened_read_lease_a_leader_and_a_shard_serve_without_another_round_trip() {
    let (cluster, processes) = cluster(0);
    let price = price(&processes[0]);
    let lease = now(processes[0].leases().holder("ann", LONG).acquire("price")).unwrap();
    processes[0].faults().set(Trouble::blocked());
    price.serve(&lease, 3).unwrap();
    assert_no_overlap(&cluster, &processes, &price, "price");

    let (_cluster, processes) = super::cluster(0);
    let leader = now(election(&processes[0]).candidate("ann", LONG).campaign(1)).unwrap();
    processes[0].faults().set(Trouble::blocked());
    let price = ReadLease::new();
    price.serve(&leader, 3).unwrap();
    assert_no_takeover(&processes, &price, &leader.stored_key().unwrap());

    let (cluster, processes) = super::cluster(0);
    let mut member = shards(&processes[0], 1).member("ann", LONG);
    let shard = cluster.wait(member.recv_async(), PROMISE).unwrap().unwrap();
    processes[0].faults().set(Trouble::blocked());
    let price = ReadLease::new();
    price.serve(&shard, 3).unwrap();
    assert_no_takeover(&processes, &price, &shard.stored_key().unwrap());
}

/// A process of an earlier release can still reacquire their stored keys.
#[test]
fn a_leader_a_shard_and_a_permit_that_serve_reads_are_pinned_at_the_grantor() {
    let (cluster, set_filter) = filtered();
    let pinned = Arc::new(Mutex::new(Vec::new()));
    let seen = pinned.clone();
    set_filter(Box::new(move |request| {
        if matches!(&request, Request::Ask(ask) if ask.pins())
            || matches!(&request, Request::Renew(renew) if renew.pins())
        {
            seen.lock().unwrap().push(request.key().clone());
        }
        Some(request)
    }));
    let process = cluster.process();
    let leader = now(election(&process).candidate("ann", LONG).campaign(1)).unwrap();
    let mut member = shards(&process, 1).member("ann", LONG);
    let shard = cluster.wait(member.recv_async(), PROMISE).unwrap().unwrap();
    let permit = now(process.leases().holder("ann", LONG).permit("price", 1)).unwrap();
    let price = ReadLease::new();
    price.serve(permit.as_lease(), 3).unwrap();
    assert!(price.enter().is_ok());

    for key in [leader.stored_key(), shard.stored_key(), permit.as_lease().stored_key()] {
        assert!(pinned.lock().unwrap().contains(key.as_ref().unwrap()), "{key:?}");
    }
}

#[test]
fn reads_are_redirected_until_the_pin_is_stored() {
    let (cluster, [one]) = cluster(0);
    let lease = now(one.leases().holder("ann", LONG).acquire("price")).unwrap();
    let price = ReadLease::new();
    one.faults().set(Trouble::blocked());
    price.serve(&lease, 3_u64).unwrap();
    assert_eq!(price.enter().unwrap_err().to.as_deref(), Some("ann"));
    let mut refreshed = Task::waiting(price.refresh());
    one.faults().set(Trouble::none());
    cluster.pass(KEEPS / 2);
    assert_eq!(refreshed.run(), Some(Ok(())));
    assert!(price.enter().is_ok());
}

#[test]
fn a_holder_that_was_cut_off_before_its_pin_never_serves() {
    let (cluster, [one, two]) = cluster(0);
    let lease = now(one.leases().holder("ann", LONG).acquire("price")).unwrap();
    let price = ReadLease::new();
    one.faults().set(Trouble::blocked());
    price.serve(&lease, 3_u64).unwrap();
    let _next = now(two.leases().holder("ann", LONG).reacquire("price")).unwrap();
    assert!(lease.check().is_ok() && price.enter().is_err());
    assert_eq!(cluster.wait(price.refresh(), PROMISE), Some(Err(Unreachable)));
}

#[test]
fn the_response_to_an_earlier_renewal_does_not_confirm_a_pin() {
    let (cluster, set_filter) = filtered();
    let one = cluster.process();
    let lease = now(one.leases().holder("ann", LONG).acquire("price")).unwrap();
    let (kept, renewals) = std::sync::mpsc::channel();
    set_filter(Box::new(move |request| match request {
        Request::Renew(renew) => kept.send(renew).err().map(|unsent| unsent.0.into()),
        request => Some(request),
    }));
    cluster.pass(KEEPS / 2);
    let price = ReadLease::new();
    price.serve(&lease, 3_u64).unwrap();
    for pins in [false, true] {
        let renew = renewals.try_recv().unwrap();
        assert_eq!(renew.pins(), pins);
        renew.kept(KEEPS);
        assert_eq!(price.enter().is_ok(), pins);
    }
}

#[test]
fn a_takeover_revokes_a_serving_lease_and_goes_before_the_waiters() {
    let (cluster, [one, two]) = cluster(0);
    let lease = now(one.leases().holder("ann", LONG).acquire("price")).unwrap();
    let price = ReadLease::new();
    price.serve(&lease, 3_u64).unwrap();
    let ann = two.leases().holder("ann", LONG);
    assert!(matches!(now(ann.reacquire("price").if_free()), Err(AcquireError::Held { .. })));
    assert!(price.enter().is_ok());

    let mut waiter = Task::waiting(two.leases().holder("bob", LONG).acquire("price"));
    let mut takeover = Task::waiting(ann.reacquire("price"));
    assert_eq!(lease.check().unwrap_err().cause, Cause::Revoked);
    drop(lease);
    cluster.run();
    let _next = takeover.run().expect("it need not wait for the promise").unwrap();
    assert!(waiter.poll().is_none());
}

#[test]
fn a_lease_that_serves_no_reads_is_taken_over_at_once() {
    let (_cluster, [one, two]) = cluster(0);
    drop(price(&one));
    let _other = now(ReadLease::<u64>::on(one.leases(), "cost")).unwrap();
    let _lease = now(one.leases().holder("ann", LONG).acquire("price")).unwrap();
    assert!(now(two.leases().holder("ann", LONG).reacquire("price")).is_ok());

    let [here, there] = [&one, &two].map(|it| it.leases().scope::<u64>("orders").unwrap());
    let _order = now(here.holder("ann", LONG).acquire(1)).unwrap();
    assert!(now(there.holder("ann", LONG).reacquire(1)).is_ok());
}

#[test]
fn a_grantor_without_pins_is_not_asked_for_a_takeover() {
    let (cluster, set_filter) = filtered();
    set_filter(Box::new(|request| {
        assert!(!matches!(&request, Request::Ask(ask) if ask.takes_over()));
        Some(request)
    }));
    let processes = [(); 2].map(|()| cluster.process());
    let lease = now(processes[0].leases().holder("ann", LONG).acquire("price")).unwrap();
    let price = ReadLease::new();
    price.serve(&lease, 3).unwrap();
    assert_no_overlap(&cluster, &processes, &price, "price");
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
