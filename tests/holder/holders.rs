//! Holders, their names, and the work that is run under a lease.

use std::sync::{Arc, Mutex};
use std::task::Wake;

use leasehold::table::Revoke;
use leasehold::{AcquireError, Cause, Holder};

use crate::support::{LIMIT, RECLAIMED, TERM, TICK, TIERS, Task, World};

#[test]
fn a_lease_keeps_its_holder() {
    let world = World::new();
    let mut lease = world.acquire("ann", 1); // The holder was dropped, and so was its clone.
    world.jump(TERM);
    assert!(lease.renew().is_ok());
}

#[test]
fn the_end_of_a_holder_refuses_its_waits_before_it_ends_its_leases() {
    let world = World::new();
    let ann = world.holder("ann");
    let lease = ann.acquire(1).wait().unwrap();
    let mut own = Task::waiting(ann.acquire(1));
    let mut next = Task::waiting(world.holder("bob").acquire(1));
    ann.end();
    assert_eq!(own.run().unwrap().unwrap_err(), AcquireError::HolderEnded);
    assert!(next.run().unwrap().is_ok());
    assert_eq!(
        world.table.stats().hand_overs,
        1,
        "this request came first, and had to release the lease again"
    );
    assert_eq!(lease.check().unwrap_err().cause, Cause::HolderEnded);
    assert_eq!(ann.acquire(2).wait().unwrap_err(), AcquireError::HolderEnded);
}

#[test]
fn a_waiting_task_that_hangs_is_out_of_the_way_when_its_holder_ends() {
    let world = World::new();
    let (ann, bob) = (world.holder("ann"), world.holder("bob"));
    let lease = world.acquire("carl", 1);
    let hung = Task::waiting(ann.acquire(1)); // It is never polled again.
    let mut next = Task::waiting(bob.acquire(1));
    ann.end();
    drop(lease);
    assert!(next.run().unwrap().is_ok());
    assert_eq!(hung.cancel(), 0);
}

#[test]
fn a_request_that_was_granted_and_not_polled_goes_to_the_next_when_its_holder_ends() {
    let world = World::new();
    let ann = world.holder("ann");
    let lease = world.acquire("carl", 1);
    let mut granted = Task::waiting(ann.acquire(1));
    let mut next = Task::waiting(world.holder("bob").acquire(1));
    drop(lease);
    ann.end();
    assert!(next.run().unwrap().is_ok());
    assert_eq!(granted.run().unwrap().unwrap_err(), AcquireError::HolderEnded);
}

#[test]
fn a_restarted_holder_takes_over_its_lease_and_its_waiters_keep_their_places() {
    let world = World::new();
    let mut old = world.acquire("node 1", 1);
    let mut ended = Task::waiting(old.ended());
    let mut waits = [(); 2].map(|()| Task::waiting(world.holder("node 2").acquire(1)));
    let new = world.holder("node 1").reacquire(1).wait().unwrap();
    assert!(new.token() > old.token());
    assert_eq!(ended.run(), Some(Cause::Taken));
    assert_eq!(old.renew().unwrap_err().cause, Cause::Taken);
    assert_eq!(old.release().unwrap_err().cause, Cause::Taken);
    assert!(new.check().is_ok());
    drop(new);
    let first = waits[0].run().unwrap().unwrap();
    assert!(waits[1].run().is_none());
    drop(first);
    assert!(waits[1].run().unwrap().is_ok());
}

#[test]
fn a_restarted_holder_does_not_wait_for_the_margin_of_its_former_self() {
    let world = World::new();
    let hung = world.acquire("node 1", 1);
    world.jump(LIMIT);
    assert!(hung.check().is_err());
    assert!(!world.is_free(1));
    assert!(world.holder("node 1").reacquire(1).if_free().wait().is_ok());
    drop(hung);
}

#[test]
fn a_holder_does_not_take_over_a_lease_of_another_or_one_that_is_being_revoked() {
    let world = World::new();
    let lease = world.acquire("node 1", 1);
    let refused = world.holder("node 2").reacquire(1).if_free().wait().unwrap_err();
    assert_eq!(refused, AcquireError::Held { by: Some("node 1".into()) });
    drop(world.leases.revoke(1, TERM));
    let mut again = Task::waiting(world.holder("node 1").reacquire(1));
    assert!(lease.check().is_ok());
    drop(lease);
    assert!(again.run().unwrap().is_ok());
}

#[test]
fn work_is_dropped_before_its_lease() {
    struct Notes<'a>(&'a World, &'a Mutex<Option<bool>>);
    impl Drop for Notes<'_> {
        fn drop(&mut self) {
            *self.1.lock().unwrap() = Some(self.0.is_free(1));
        }
    }
    let (world, was_free) = (World::new(), Mutex::new(None));
    let mut lease = world.acquire("ann", 1);
    let notes = Notes(&world, &was_free);
    let mut task = Task::waiting(async {
        let done = lease.run(async |_| {
            let _notes = notes;
            std::future::pending::<()>().await;
        });
        let done = done.await;
        drop(lease);
        done
    });
    world.pass(LIMIT);
    assert_eq!(task.run().unwrap().unwrap_err().cause, Cause::Expired);
    assert_eq!(*was_free.lock().unwrap(), Some(false));
    assert!(world.is_free(1));
}

#[test]
fn work_that_renews_its_lease_runs_for_three_terms() {
    let world = World::new();
    let mut lease = world.acquire("ann", 1);
    for _ in 0..6 {
        world.pass(TERM / 2);
        lease.renew().unwrap();
    }
    assert_eq!(lease.release(), Ok(()));
}

#[test]
fn a_result_is_returned_though_the_lease_was_lost_in_the_last_step() {
    let world = World::new();
    let mut lease = world.acquire("ann", 1);
    let mut task = Task::new(lease.run(async |_| {
        world.pass(RECLAIMED);
        "the result"
    }));
    assert_eq!(task.poll(), Some(Ok("the result")));
    drop(task);
    assert_eq!(lease.release().unwrap_err().cause, Cause::Expired);
}

#[test]
fn a_panic_releases_the_lease() {
    let world = World::new();
    let lease = world.acquire("ann", 1);
    let work = std::panic::AssertUnwindSafe(move || {
        let _lease = lease;
        panic!("the work fails")
    });
    assert!(std::panic::catch_unwind(work).is_err());
    assert!(world.is_free(1));
    std::mem::forget(world.acquire("ann", 1));
    world.pass(RECLAIMED + TICK);
    assert!(world.is_free(1));
}

#[test]
fn everything_can_be_sent_to_other_threads_and_shared() {
    fn assert_shared<T: Send + Sync + 'static>() {}
    fn assert_sent<T: Send + 'static>() {}
    assert_shared::<leasehold::Leases>();
    assert_shared::<leasehold::Holder>();
    assert_shared::<leasehold::Lease>();
    assert_shared::<leasehold::Watch>();
    assert_shared::<leasehold::Ended>();
    assert_shared::<leasehold::Acquire>();
    assert_shared::<leasehold::Ends>();
    assert_shared::<leasehold::Lost>();
    assert_shared::<leasehold::AcquireError>();
    assert_sent::<leasehold::AcquireAll>();
    assert_sent::<leasehold::Reply<()>>();
}

#[test]
fn the_owner_is_found_without_a_request() {
    let world = World::new();
    let owner = |key: u64| world.leases.owner(key).wait().unwrap();
    assert_eq!(owner(1), None);
    let lease = world.holder("ann").acquire(1).wait().unwrap();
    let mut next = Task::waiting(world.holder("bob").acquire(1));
    assert_eq!(owner(1).as_deref(), Some("ann"));
    drop(lease);
    assert_eq!(owner(1).as_deref(), Some("bob"));
    let _lease = next.run().unwrap().unwrap();
    world.pass(RECLAIMED + TICK);
    assert_eq!(owner(1), None, "bob hangs, and no request waits");
}

#[test]
fn holders_that_wait_for_each_other_are_named() {
    let world = World::new();
    let (ann, bob) = (world.holder("ann"), world.holder("bob"));
    let [mut first, mut second] =
        [(&ann, 1), (&bob, 2)].map(|(me, key)| me.acquire(key).wait().unwrap());
    // A holder whose other task has the resource is in no circle. Neither is one that only waits.
    let _own = Task::waiting(ann.acquire(1));
    let _outside = Task::waiting(world.holder("carl").acquire(1));
    let one = Task::waiting(first.renew_until(ann.acquire(2)));
    assert!(world.leases.deadlocks().is_empty());
    let two = Task::waiting(second.renew_until(bob.acquire(1)));
    let found = world.leases.deadlocks();
    assert_eq!(found.len(), 1);
    let mut waits = found[0].waits.clone();
    waits.sort_unstable();
    assert_eq!(waits, [("ann".into(), 2), ("bob".into(), 1)]);
    let text = found[0].to_string();
    assert!(text.contains("ann waits for 2 behind bob"), "{text}");
    assert!(text.contains("bob waits for 1 behind ann") && text.contains(", and "), "{text}");
    drop(one);
    assert!(world.leases.deadlocks().is_empty());
    drop(two);
}

#[test]
fn a_restarted_holder_gets_a_resource_that_the_table_was_revoking() {
    let world = World::shared();
    let old = world.acquire("node 1", 1);
    world.table.revoke(&1, Revoke::After(TERM)).unwrap(); // Its holder has not noticed.
    let new = world.holder("node 1").reacquire(1).if_free().wait().unwrap();
    assert!(new.token() > old.token() && new.check().is_ok());
    assert_eq!(old.check().unwrap_err().cause, Cause::Taken);
}

#[test]
fn the_end_of_a_holder_does_not_release_a_lease_that_has_ended_before() {
    for world in TIERS.map(World::<u64>::of) {
        let ann = world.holder("ann");
        let lease = ann.acquire(1).wait().unwrap();
        // The waker runs after the lease has ended, and before it is released.
        let mut ended = Task::new(lease.ended());
        assert_eq!(ended.poll_with(&Arc::new(EndsHolder(ann)).into()), None);
        drop(lease);
        let stats = world.leases.stats();
        assert_eq!((stats.releases, stats.stale, stats.held), (1, 0, 0));
    }
}

struct EndsHolder(Holder<u64>);

impl Wake for EndsHolder {
    fn wake(self: Arc<Self>) {
        self.0.end();
    }
}
