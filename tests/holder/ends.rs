//! The ends of leases, and how holders and other threads learn of them.

use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};
use std::thread;
use std::time::Duration;

use leasehold::{Cause, Ended, Leases, RecvTimeoutError, Watch};

use super::World;
use crate::support::{LIMIT, RECLAIMED, TERM, TICK, Task};

/// A waker that notes whether the lease is valid when it is called, and whether its backend still has it.
struct Witness {
    watch: Watch<u64>,
    leases: Leases<u64>,
    saw: Mutex<Option<(bool, bool)>>,
}

impl Wake for Witness {
    fn wake(self: Arc<Self>) {
        let saw = (self.watch.check().is_ok(), self.leases.stats().held == 1);
        *self.saw.lock().unwrap() = Some(saw);
    }
}

#[test]
fn a_lease_is_invalid_before_its_watchers_wake_and_they_wake_before_it_is_granted_again() {
    let world = World::shared();
    let lease = world.acquire("ann", 1);
    let saw = Mutex::new(None);
    let witness = Arc::new(Witness { watch: lease.watch(), leases: world.leases.clone(), saw });
    let waker = Waker::from(witness.clone());
    let mut ended = Box::pin(lease.ended());
    assert!(ended.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    drop(lease);
    assert_eq!(*witness.saw.lock().unwrap(), Some((false, true)));
    assert!(world.is_free(1));
}

#[test]
fn each_end_has_its_cause_and_the_first_one_stays() {
    let world = World::new();
    let end = |end: &dyn Fn(&World)| {
        let ann = world.holder("ann");
        let lease = ann.acquire(1).wait().unwrap();
        let mut ended = Task::waiting(lease.ended());
        end(&world);
        let cause = ended.run().or_else(|| lease.check().err().map(|lost| lost.cause));
        ann.end();
        drop(lease);
        cause
    };
    assert_eq!(end(&|world| world.pass(LIMIT)), Some(Cause::Expired));
    assert_eq!(end(&|world| drop(world.leases.revoke(1, Duration::ZERO))), Some(Cause::Revoked));
    assert_eq!(
        end(&|world| drop(world.holder("ann").reacquire(1).wait().unwrap())),
        Some(Cause::Taken)
    );
    let ann = world.holder("ann");
    let [first, second] = [1, 2].map(|key| ann.acquire(key).wait().unwrap());
    let [mut first_ended, mut second_ended] = [&first, &second].map(|it| Task::waiting(it.ended()));
    drop(first);
    ann.end();
    assert_eq!(first_ended.run(), Some(Cause::Released));
    assert_eq!(second_ended.run(), Some(Cause::HolderEnded));
    assert_eq!(second.release().unwrap_err().cause, Cause::HolderEnded);
}

#[test]
fn a_future_of_the_end_leaves_no_waker_behind() {
    let world = World::new();
    let lease = world.acquire("ann", 1);
    let (one, mut two) = (Task::waiting(lease.ended()), Task::waiting(lease.ended()));
    assert_eq!(one.cancel(), 0);
    let three = Task::waiting(lease.ended());
    drop(lease);
    assert_eq!(two.run(), Some(Cause::Released));
    assert_eq!((two.cancel(), three.cancel()), (0, 0));
}

/// The first two watchers have a cell each, and the others share a list.
#[test]
fn a_waker_that_panics_keeps_no_other_watcher_of_its_lease_waiting() {
    struct Faulty;
    impl Wake for Faulty {
        fn wake(self: Arc<Self>) {
            panic!("the waker fails");
        }
    }
    for faulty in 0..4 {
        let world = World::new();
        let lease = world.acquire("ann", 1);
        let mut watchers = [(); 4].map(|()| Task::new(lease.ended()));
        for (number, watcher) in watchers.iter_mut().enumerate() {
            if number == faulty {
                assert!(watcher.poll_with(&Waker::from(Arc::new(Faulty))).is_none());
            } else {
                assert!(watcher.poll().is_none());
            }
        }
        drop(lease);
        for (number, watcher) in watchers.iter().enumerate() {
            assert_eq!(watcher.is_woken(), number != faulty, "watcher {number}");
        }
    }
}

#[test]
fn a_revocation_with_a_grace_is_counted_once() {
    let world = World::new();
    let mut lease = world.acquire("ann", 1);
    for grace in [TERM, TERM / 2] {
        drop(world.leases.revoke(1, grace));
        world.sweep();
        assert_eq!(lease.renew().unwrap_err().cause, Cause::Revoked);
    }
    drop(lease);
    let stats = world.leases.stats();
    assert_eq!((stats.notices, stats.releases), (1, 1));
}

#[test]
fn a_thread_reads_the_ends_of_all_leases() {
    let world = World::new();
    let ann = world.holder("ann");
    let early = ann.acquire(1).wait().unwrap();
    let mut ends = world.leases.ends();
    let late = ann.acquire(2).wait().unwrap();
    let mut busy = ann.acquire(3).wait().unwrap();
    busy.renew_for(TERM * 100).unwrap();
    world.pass(LIMIT); // Two workers hang.
    let mut expired: Vec<_> = std::iter::from_fn(|| ends.try_recv()).collect();
    expired.sort_by_key(|end| end.key);
    assert!(expired.iter().all(|end| &*end.holder == "ann"));
    let seen: Vec<_> = expired.iter().map(|end| (end.key, end.token, end.cause)).collect();
    let causes = [(1, early.token(), Cause::Expired), (2, late.token(), Cause::Expired)];
    assert_eq!(seen, causes);
    drop((early, late)); // Their ends were reported.
    let reader =
        thread::spawn(move || ends.iter().map(|end| (end.key, end.cause)).collect::<Vec<_>>());
    drop(world.acquire("bob", 4));
    world.leases.close();
    ann.end();
    let read = reader.join().unwrap();
    assert_eq!(read, [(4, Cause::Released), (3, Cause::HolderEnded)]);
}

#[test]
fn the_ends_are_over_when_the_holders_and_their_leases_are_gone() {
    let world = World::new();
    let (mut ends, gone) = (world.leases.ends(), world.leases.ends());
    drop(gone);
    let lease = world.acquire("ann", 1);
    drop(world);
    let reader = thread::spawn(move || ends.iter().count());
    drop(lease);
    assert_eq!(reader.join().unwrap(), 1);
}

#[test]
fn a_waker_that_drops_its_own_future_does_not_deadlock() {
    struct DropsFuture(Mutex<Option<Ended<u64>>>);
    impl Wake for DropsFuture {
        fn wake(self: Arc<Self>) {
            drop(self.0.lock().unwrap().take());
        }
    }
    let world = World::new();
    let ann = world.holder("ann");
    let lease = ann.acquire(1).wait().unwrap();
    let owner = Arc::new(DropsFuture(Mutex::new(None)));
    let mut ended = lease.ended();
    let waker = Waker::from(owner.clone());
    assert!(std::pin::pin!(&mut ended).poll(&mut Context::from_waker(&waker)).is_pending());
    *owner.0.lock().unwrap() = Some(ended);
    ann.end();
    assert!(owner.0.lock().unwrap().is_none());
}

#[test]
fn a_value_that_is_read_before_a_check_was_read_under_the_lease() {
    use std::sync::atomic::{AtomicU64, Ordering};
    // Each leader writes its token first, and changes it back before it goes.
    let (world, value) = (World::new(), Arc::new(AtomicU64::new(0)));
    for _ in 0..200 {
        let lease = world.acquire("ann", 1);
        let own = lease.token().get();
        value.store(own, Ordering::Release);
        let reader = thread::spawn({
            let (watch, value) = (lease.watch(), value.clone());
            move || {
                loop {
                    let read = value.load(Ordering::Acquire);
                    if watch.check().is_err() {
                        break;
                    }
                    assert_eq!(read, own);
                }
            }
        });
        drop(lease);
        let next = world.acquire("bob", 1);
        value.store(next.token().get(), Ordering::Release);
        reader.join().unwrap();
    }
}

#[test]
fn a_hung_worker_is_replaced_within_a_term_and_a_quarter() {
    let world = World::new();
    let hung = world.acquire("ann", 1);
    let mut next = Task::waiting(world.holder("bob").acquire(1));
    world.pass(RECLAIMED);
    assert!(next.run().is_none());
    world.pass(TICK);
    let next = next.run().unwrap().unwrap();
    assert!(next.token() > hung.token() && next.remaining() >= TERM);
}

#[test]
fn a_reader_is_woken_by_an_end_and_may_wait_for_a_limited_time() {
    let world = World::new();
    let mut ends = world.leases.ends();
    let mut next = Task::waiting(ends.recv_async());
    drop(world.acquire("ann", 1));
    assert_eq!(next.run().expect("it was woken").unwrap().cause, Cause::Released);
    drop(next);
    let lease = world.acquire("ann", 1);
    let mut closed = world.leases.close();
    assert_eq!(closed.wait_timeout(Duration::ZERO), None);
    assert_eq!(ends.recv_timeout(Duration::ZERO), Err(RecvTimeoutError::Timeout));
    drop(lease);
    assert_eq!(closed.wait_timeout(Duration::ZERO), Some(Ok(())));
    assert_eq!(ends.recv_timeout(Duration::ZERO).unwrap().cause, Cause::Released);
    assert_eq!(ends.recv_timeout(Duration::ZERO), Err(RecvTimeoutError::Closed));
}

#[test]
fn an_ended_lease_that_is_kept_does_not_keep_its_readers_open() {
    let world = World::new();
    let mut ends = world.leases.ends();
    let _hung = world.acquire("ann", 1);
    world.pass(RECLAIMED + TICK);
    assert_eq!(ends.try_recv().unwrap().cause, Cause::Expired);
    assert_eq!(world.leases.close().wait_timeout(Duration::ZERO), Some(Ok(())));
    assert_eq!(ends.recv_timeout(Duration::ZERO), Err(RecvTimeoutError::Closed));
}

#[test]
fn a_bounded_reader_keeps_the_newest_ends_and_counts_the_others() {
    let world = World::new();
    let readers = [0, 3, 5].map(|capacity| (capacity as u64, world.leases.ends_bounded(capacity)));
    (0..5).for_each(|key| drop(world.acquire("ann", key)));
    for (capacity, mut ends) in readers {
        let keys: Vec<_> = std::iter::from_fn(|| ends.try_recv()).map(|end| end.key).collect();
        assert_eq!((keys, ends.missed()), ((5 - capacity..5).collect(), 5 - capacity));
    }
}
