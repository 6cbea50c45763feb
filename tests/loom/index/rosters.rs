//! A roster is freed while another thread finds it. In a model, each use of a slot checks that its roster is allocated.

use std::pin::Pin;
use std::task::{Context, Waker};

use leasehold::fence_hazard_pointers;

use super::*;

/// Returns a holder whose roster is too large for the cache.
fn large_holder(world: &World) -> Holder<u64> {
    let holder = world.holder("ann");
    let _held = holder.acquire(1).wait().unwrap();
    let mut requests = [(); 8].map(|()| holder.acquire(1));
    for request in &mut requests {
        assert!(Pin::new(request).poll(&mut Context::from_waker(Waker::noop())).is_pending());
    }
    holder
}

fn request_against_the_last_lease(take: fn(Holder<u64>) -> Lease<u64>) {
    fence_hazard_pointers();
    explore(2, &["granted", "rejected"], move |outcomes| {
        let world = World::new();
        let lease = take(large_holder(&world));
        let (is_granted, ()) = outcomes.race_two(world.attempt(), move || drop(lease));
        outcomes.reach(if is_granted { "granted" } else { "rejected" });
    });
}

#[test]
fn a_lookup_of_the_first_slot_against_freeing_its_roster() {
    request_against_the_last_lease(|holder| holder.acquire(1).wait().unwrap());
}

#[test]
fn a_lookup_in_a_segment_against_freeing_its_roster() {
    request_against_the_last_lease(|holder| {
        let _first_slot = holder.acquire(2).wait().unwrap();
        holder.acquire(1).wait().unwrap()
    });
}

/// The second holder gets the first one's entry in the directory.
#[test]
fn a_report_against_replacing_a_roster() {
    fence_hazard_pointers();
    explore(2, &["listed", "missed"], |outcomes| {
        let world = World::new();
        let holder = large_holder(&world);
        let leases = world.leases.clone();
        let other = world.clone();
        let replace = move || {
            drop(holder);
            other.take(1)
        };
        let (listed, _lease) = outcomes.race_two(move || leases.holdings().len(), replace);
        outcomes.reach(if listed == 1 { "listed" } else { "missed" });
    });
}

#[test]
fn a_new_roster_against_the_return_of_its_id() {
    explore(2, &["listed"], |outcomes| {
        let world = World::new();
        let holder = large_holder(&world);
        let other = world.clone();
        let ((), _lease) = outcomes.race_two(move || drop(holder), move || other.take(1));
        assert_eq!(world.leases.holdings().len(), 1);
        outcomes.reach("listed");
    });
}

/// Either thread may take the other's roster from the retired list.
#[test]
fn two_rosters_are_retired_at_once() {
    fence_hazard_pointers();
    explore(2, &["freed"], |outcomes| {
        let world = World::new();
        let retire = |holder: Holder<u64>| move || holder.end();
        outcomes.race_two(retire(large_holder(&world)), retire(large_holder(&world)));
        outcomes.reach("freed");
    });
}

/// A thread takes the roster that another has just created and cached.
#[test]
fn a_cached_roster_passes_to_another_thread() {
    explore(1, &["listed"], |outcomes| {
        let world = World::new();
        // Of two holders that are dropped, one becomes the thread's spare, and the other's roster is cached.
        let two_holders = |world: &World| ["ann", "bob"].map(|name| world.holder(name));
        // Create the cache beforehand, as that orders threads too, and leave it empty.
        drop(two_holders(&world));
        let _in_use = two_holders(&world);
        let (giver, taker) = (world.clone(), world.clone());
        let ((), _lease) =
            outcomes.race_two(move || drop(two_holders(&giver)), move || taker.take(1));
        assert_eq!(world.leases.holdings().len(), 1);
        outcomes.reach("listed");
    });
}
