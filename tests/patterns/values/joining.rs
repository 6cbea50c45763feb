//! `Flights::join`, and the other forms of a call.

use std::time::Duration;

use leasehold::flights::{Follower, Join, Leader, Turn};
use leasehold::grantor::Timing;
use leasehold::testing::cluster::Cluster;
use leasehold::{AcquireError, Flights, LeasedMap};

use super::returns;
use crate::support::threads::spawn;
use crate::support::{RECLAIMED, TERM, TICK, Task, World};

fn setup() -> (World, Flights<u64, u64>) {
    let world = World::new();
    let flights = Flights::new(&world.leases, "fetcher", TERM);
    (world, flights)
}

fn lead(flights: &Flights<u64, u64>) -> Leader<u64, u64> {
    let Ok(Join::Leader(leader)) = flights.join(1) else { panic!("it should lead") };
    leader
}

fn follow(flights: &Flights<u64, u64>) -> Follower<u64, u64> {
    let Ok(Join::Follower(follower)) = flights.join(1) else { panic!("it should follow") };
    follower
}

#[test]
fn a_follower_joins_at_the_call_and_outlives_the_flights() {
    let (world, flights) = setup();
    let (leader, unpolled, blocked) = (lead(&flights), follow(&flights), follow(&flights));
    drop(flights);
    let blocked = spawn(|| blocked.wait());
    assert_eq!(spawn(|| leader.finish(7)).join().unwrap(), 7);
    assert!(world.is_free(1));
    assert!(matches!(
        (unpolled.wait(), blocked.join()),
        (Ok(Turn::Done(7)), Ok(Ok(Turn::Done(7))))
    ));
}

#[test]
fn a_late_result_serves_those_who_wait() {
    let (world, flights) = setup();
    let (late, next, last) = (lead(&flights), follow(&flights), follow(&flights));
    world.jump(RECLAIMED + TICK);
    let Ok(Turn::Leader(next)) = next.wait() else { panic!("it should take over") };
    assert!(late.lease().check().is_err() && next.lease().check().is_ok());
    assert_eq!((late.finish(1), next.finish(2)), (1, 1));
    assert!(matches!(last.wait(), Ok(Turn::Done(1))));
}

#[test]
fn the_timeout_of_a_follower_cancels_nobody_else() {
    let (world, flights) = setup();
    let (mut leader, patient) = (lead(&flights), follow(&flights));
    leader.lease_mut().renew_for(TERM * 3).unwrap();
    let mut kept = follow(&flights).timeout(TERM * 2);
    let mut hasty = Task::waiting(&mut kept);
    world.pass(TERM * 2 + TICK * 2);
    assert!(matches!(hasty.run(), Some(Err(AcquireError::TimedOut))));
    for limit in [Duration::ZERO, Duration::from_millis(1)] {
        assert_eq!(follow(&flights).timeout(limit).wait().unwrap_err(), AcquireError::TimedOut);
    }
    assert_eq!(leader.finish(7), 7);
    assert!(matches!(patient.wait(), Ok(Turn::Done(7))));
}

#[test]
fn a_full_or_closed_flight_rejects_the_call() {
    let (world, flights) = setup();
    let flights = flights.max_waiters(1);
    let (leader, follower) = (lead(&flights), follow(&flights));
    assert_eq!(flights.join(1).unwrap_err(), AcquireError::QueueFull);
    drop(world.leases.close());
    assert_eq!(follower.wait().unwrap_err(), AcquireError::Closed);
    assert_eq!(flights.join(2).unwrap_err(), AcquireError::Closed);
    assert_eq!(leader.finish(7), 7);
}

#[test]
fn with_remote_leases_a_follower_leads_once_it_is_granted() {
    let cluster = Cluster::<u64>::new(Timing::new(TERM).unwrap(), 0);
    let process = cluster.process();
    let leases = process.leases();
    let held = leases.holder("ann", TERM).acquire(1).wait().unwrap();
    let flights = Flights::new(leases, "fetcher", TERM);
    let (first, second) = (follow(&flights), follow(&flights));
    drop(held);
    let Ok(Turn::Leader(leader)) = first.wait() else { panic!("it should lead") };
    leader.finish(7);
    assert!(matches!(second.wait(), Ok(Turn::Done(7))));
}

#[allow(dead_code, reason = "it only has to compile")]
fn calls_with_borrowed_keys_can_be_spawned(flights: Flights<String, usize>, path: String) {
    tokio::spawn(flights.join(path.as_str()).unwrap().run(async |it| it.key().len()));
    tokio::spawn(async move {
        let path = path.as_str();
        let fill = async move { (tokio::task::yield_now().await, path.len()).1 };
        flights.run_future(path, fill).await
    });
}

#[test]
fn a_joined_call_can_be_run_later() {
    let (_world, flights) = setup();
    let call = flights.join(6).unwrap().run(async |lease| *lease.key());
    drop(flights);
    assert_eq!(call.wait(), Ok(6));
}

#[test]
fn flights_with_their_own_leases_do_not_share_keys() {
    let [orders, users] = [(); 2].map(|()| Flights::<u64, u64>::with_term(TERM * 100));
    let cache = LeasedMap::new(orders.leases());
    let order = orders.run(7, async |lease| {
        let user = users.run(7, returns(1)).await.unwrap();
        cache.insert(lease, user).map_or(0, |_| user + 1)
    });
    assert_eq!(Task::new(order).poll(), Some(Ok(2)));
}
