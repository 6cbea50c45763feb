//! Waiting and watching on the fast path: none of it uses the table, or sets a timer per lease.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use leasehold::{AcquireError, Cause, Lease};

use crate::support::{LIMIT, RECLAIMED, TERM, TICK, Task, World};

type Request = Task<'static, Result<Lease<u64>, AcquireError>>;

fn wait(world: &World, name: &str) -> Request {
    Task::waiting(world.holder(name).acquire(1))
}

fn granted(request: &mut Request) -> Lease<u64> {
    request.run().expect("it was woken and is ready").unwrap()
}

fn waiting(world: &World) -> Vec<String> {
    world.leases.holdings()[0].waiting.iter().map(ToString::to_string).collect()
}

#[test]
fn a_queue_that_never_empties_stays_out_of_the_table_across_scans() {
    let world = World::new();
    let mut lease = world.acquire("ann", 1);
    let mut queue = std::collections::VecDeque::from([wait(&world, "bob"), wait(&world, "bob")]);
    for _ in 0..40 {
        world.pass(3 * TERM / 4);
        let token = lease.token();
        assert!(lease.release().is_ok() && !world.is_free(1));
        lease = granted(&mut queue.pop_front().unwrap());
        queue.push_back(wait(&world, "bob"));
        assert!(lease.token() > token && world.table.is_empty());
    }
    let stats = world.leases.stats();
    assert_eq!((stats.grants, stats.releases, stats.waiting), (41, 40, 2));
}

#[test]
fn a_hung_lease_and_an_heir_that_is_not_polled_are_passed_in_order() {
    let world = World::new();
    let hung = world.acquire("ann", 1);
    let [mut bob, mut cid, mut dan] = ["bob", "cid", "dan"].map(|name| wait(&world, name));
    let owner = || world.leases.owner(1).wait().unwrap().unwrap();
    world.jump(RECLAIMED);
    assert!(bob.run().is_none());
    world.jump(TICK);
    assert_eq!(&*owner(), "bob");
    world.jump(RECLAIMED + TICK);
    assert_eq!(&*owner(), "cid");
    let lease = granted(&mut cid);
    assert!(bob.run().is_none() && dan.run().is_none());
    assert_eq!(waiting(&world), ["dan", "bob"]);
    assert!(lease.token() > hung.token() && world.table.is_empty());
    assert_eq!(hung.release().unwrap_err().cause, Cause::Expired);
    assert_eq!(world.leases.stats().expirations, 2);
}

#[test]
fn a_takeover_keeps_the_queue() {
    let world = World::new();
    let old = world.acquire("ann", 1);
    let mut bob = wait(&world, "bob");
    let new = world.holder("ann").reacquire(1).wait().unwrap();
    assert_eq!(old.check().unwrap_err().cause, Cause::Taken);
    assert!(new.token() > old.token());
    drop(old);
    assert!(bob.run().is_none() && world.table.is_empty());
    let token = new.token();
    drop(new);
    assert!(granted(&mut bob).token() > token);
}

#[test]
fn a_lease_whose_waiters_have_left_still_expires() {
    for is_renewed in [false, true] {
        let world = World::new();
        let mut lease = world.acquire("ann", 1);
        assert_eq!(wait(&world, "bob").cancel(), 0);
        for _ in 0..if is_renewed { 5 } else { 0 } {
            world.pass(TERM / 2);
            lease.renew().unwrap();
        }
        assert!(world.table.is_empty());
        world.jump(RECLAIMED + TICK);
        assert_eq!(world.leases.stats().expirations, 1);
    }
}

#[test]
fn each_timeout_wakes_only_its_own_task_at_its_own_tick() {
    let world = World::new();
    let _lease = world.acquire("ann", 1);
    let request =
        |secs| Task::waiting(world.holder("bob").acquire(1).timeout(Duration::from_secs(secs)));
    let mut requests = Vec::from_iter([5, 2, 4, 1].map(|secs| (secs, request(secs))));
    world.jump(TICK);
    for now in 1..=5 {
        world.jump(Duration::from_secs(1) - TICK);
        assert!(requests.iter_mut().all(|(_, request)| request.run().is_none()));
        world.jump(TICK);
        requests.retain_mut(|(secs, request)| {
            let error = request.run().map(Result::unwrap_err);
            assert_eq!(error, (*secs == now).then_some(AcquireError::TimedOut), "{secs} at {now}");
            error.is_none()
        });
        if now == 1 {
            // Behind waiters that the timer has filed already.
            world.clock.step_back(TICK);
            requests.push((3, request(2)));
            world.clock.advance(TICK);
        }
    }
    assert!(requests.is_empty());
}

#[test]
fn a_watcher_is_woken_though_a_request_reclaims_its_lease_before_the_scan() {
    let world = World::new();
    let hung = world.acquire("ann", 1);
    let mut ended = Task::waiting(hung.ended());
    world.clock.advance(RECLAIMED + TICK);
    let _next = world.acquire("bob", 1);
    world.sweep();
    assert_eq!(ended.run(), Some(Cause::Expired));
}

#[test]
fn an_inherited_lease_is_watched_and_renewed_on_time() {
    for world in [World::new(), World::with_timers()] {
        let (first, mut bob) = (world.acquire("ann", 1), wait(&world, "bob"));
        drop(first);
        let mut lease = granted(&mut bob);
        let mut ended = Task::waiting(lease.ended());
        lease.renew_for(TERM).unwrap();
        // The last renewal is two thirds of a term in.
        world.pass(2 * TERM / 3 + LIMIT - TICK);
        assert_eq!(ended.run(), None);
        world.jump(TICK);
        assert_eq!(ended.run(), Some(Cause::Expired));
    }
}

#[test]
fn threads_in_strict_order_are_served_as_they_came() {
    let world = World::new();
    let (lease, served) = (world.acquire("ann", 1), AtomicU64::new(0));
    thread::scope(|scope| {
        for turn in 0..4 {
            let (me, served) = (world.holder("bob"), &served);
            scope.spawn(move || {
                let _lease = me.acquire(1).strict_fifo().wait().unwrap();
                assert_eq!(served.fetch_add(1, Relaxed), turn);
            });
            while world.leases.stats().waiting <= turn {
                thread::yield_now();
            }
        }
        drop(lease);
    });
    assert_eq!(served.into_inner(), 4);
}
