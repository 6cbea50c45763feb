//! Loom models of the holder's side: the real code, under every schedule that loom explores within its bound on
//! preemptions. Run with `RUSTFLAGS="--cfg leasehold_loom"`, in release.

use std::future::{Future, poll_fn};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::table::LeaseTable;
use leasehold::{AcquireError, Cause, Holder, Lease, Leases};
use loom::sync::Arc;
use loom::sync::atomic::{AtomicU64, Ordering::Relaxed};
use loom::thread;

use crate::support::{Identity, Racer, explore, stamps_left};

pub(crate) const TERM: Duration = Duration::from_millis(8);
pub(crate) const LIMIT: Duration = Duration::from_millis(9);

pub(crate) struct World {
    pub(crate) clock: ManualClock,
    pub(crate) table: LeaseTable<u64, Identity, ManualClock>,
    pub(crate) leases: Leases<u64>,
}

impl World {
    pub(crate) fn new() -> Self {
        let clock = ManualClock::new();
        let table = LeaseTable::builder().shards(1).hasher(Identity).clock(clock.clone());
        let table = table.sweep_by_hand().build().unwrap();
        Self { clock, leases: table.clone().into(), table }
    }

    pub(crate) fn holder(&self, name: &str) -> Holder<u64> {
        self.leases.holder(name, TERM)
    }

    fn assert_free(&self) {
        assert!(self.holder("next").acquire(1).if_free().wait().is_ok(), "it is free");
    }
}

/// The work renews at the last moment, while a watcher finds the term over: they agree.
#[test]
fn renewal_against_the_end_of_the_term() {
    explore(3, &["renewed", "expired"], |outcomes| {
        let world = World::new();
        let mut lease = world.holder("ann").acquire(1).wait().unwrap();
        world.clock.advance(LIMIT - Duration::from_micros(1));
        let (watch, clock) = (lease.watch(), world.clock.clone());
        let watcher = thread::spawn(move || {
            clock.advance_ticks(1);
            watch.check()
        });
        let renewed = lease.renew();
        let seen = watcher.join().unwrap();
        assert_eq!(seen.is_ok(), renewed.is_ok());
        assert_eq!(lease.check().is_ok(), renewed.is_ok());
        outcomes.reach(if renewed.is_ok() { "renewed" } else { "expired" });
    });
}

/// The work releases its lease, while the sweeper renews it: the resource is free.
#[test]
fn release_against_a_renewal_in_the_background() {
    explore(2, &["renewed before", "released before"], |outcomes| {
        let world = World::new();
        let mut lease = world.holder("ann").acquire(1).wait().unwrap();
        lease.renew_for(Duration::MAX).unwrap();
        world.clock.advance(TERM / 2);
        // Loom does not see the sweeper's timers: by this it finds that the order of the two matters.
        let order = Arc::new(AtomicU64::new(0));
        let (table, first) = (world.table.clone(), order.clone());
        let sweeper = thread::spawn(move || {
            first.store(1, Relaxed);
            let _swept = table.sweep(1).unwrap();
        });
        order.load(Relaxed);
        assert_eq!(lease.release(), Ok(()));
        sweeper.join().unwrap();
        let renewed = world.table.stats().renewals == 1;
        outcomes.reach(if renewed { "renewed before" } else { "released before" });
        world.assert_free();
    });
}

/// An event comes when the work has given up its wait, and makes a long call: the call keeps its lease.
#[test]
fn a_late_event_against_a_long_call() {
    explore(2, &["kept"], |outcomes| {
        let world = World::new();
        let mut lease = world.holder("ann").acquire(1).wait().unwrap();
        let mut event = None;
        let mut wait = Box::pin(lease.renew_until(poll_fn(|cx| {
            event = Some(cx.waker().clone());
            Poll::<()>::Pending
        })));
        assert!(wait.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        drop(wait);
        let sender = thread::spawn(move || event.unwrap().wake());
        lease.renew_for(Duration::MAX).unwrap();
        sender.join().unwrap();
        for _ in 0..3 {
            world.clock.advance(TERM / 2);
            let _swept = world.table.sweep(1).unwrap();
        }
        assert!(lease.check().is_ok());
        outcomes.reach("kept");
    });
}

/// A holder ends, while a request of it is granted: it holds nothing.
#[test]
fn the_end_of_a_holder_against_a_grant() {
    explore(2, &["refused", "granted, and ended"], |outcomes| {
        let world = World::new();
        let ann = world.holder("ann");
        let request = thread::spawn({
            let ann = ann.clone();
            move || ann.acquire(1).wait()
        });
        ann.end();
        match request.join().unwrap() {
            Ok(lease) => {
                assert_eq!(lease.check().unwrap_err().cause, Cause::HolderEnded);
                outcomes.reach("granted, and ended");
                world.assert_free();
            }
            Err(error) => {
                assert_eq!(error, AcquireError::HolderEnded);
                outcomes.reach("refused");
            }
        }
        world.assert_free();
    });
}

/// The same for a request that waits, while the lease that it waits for is released, too.
#[test]
fn the_end_of_a_holder_against_a_hand_over() {
    explore(2, &["refused", "granted, and ended"], |outcomes| {
        let world = World::new();
        let ann = world.holder("ann");
        let lease = world.holder("bob").acquire(1).wait().unwrap();
        let request = thread::spawn({
            let ann = ann.clone();
            move || ann.acquire(1).wait().map(drop)
        });
        drop(lease);
        ann.end();
        let refused = request.join().unwrap().is_err();
        outcomes.reach(if refused { "refused" } else { "granted, and ended" });
        world.assert_free();
    });
}

/// A time limit that ends while the lease is handed over: the request has the lease, or the next one can have it.
#[test]
fn time_out_against_hand_over() {
    explore(2, &["granted", "timed out"], |outcomes| {
        let world = World::new();
        let lease = world.holder("bob").acquire(1).wait().unwrap();
        let request = world.holder("ann").acquire(1).timeout(Duration::from_secs(60));
        // The time passes when the thread parks.
        let request = thread::spawn(move || request.wait());
        drop(lease);
        match request.join().unwrap() {
            Ok(lease) => {
                assert!(lease.check().is_ok());
                outcomes.reach("granted");
            }
            Err(error) => {
                assert_eq!(error, AcquireError::TimedOut);
                outcomes.reach("timed out");
            }
        }
        assert!(world.table.waiting().is_empty());
        world.assert_free();
    });
}

/// A thread that waits for the end of a lease is woken, and so is one that waits until the release has arrived.
#[test]
fn the_end_of_a_lease_against_threads_that_wait_for_it() {
    explore(2, &["closed"], |outcomes| {
        let world = World::new();
        let lease = world.holder("ann").acquire(1).wait().unwrap();
        let ended = lease.ended();
        let work = thread::spawn(move || drop(lease));
        assert_eq!(world.leases.close().wait(), Ok(()));
        assert!(world.table.is_empty());
        assert_eq!(ended.wait(), Cause::Released);
        work.join().unwrap();
        outcomes.reach("closed");
    });
}

/// A restarted holder takes its lease over, while its former self releases it and another request waits.
#[test]
fn a_restart_against_the_release_of_the_former_lease() {
    explore(2, &["taken over", "released before"], |outcomes| {
        let world = World::new();
        let old = world.holder("ann").acquire(1).wait().unwrap();
        let (watch, first) = (old.watch(), old.token());
        let restarted = thread::spawn({
            let ann = world.holder("ann");
            move || ann.reacquire(1).wait().unwrap()
        });
        let released = old.release();
        let new = restarted.join().unwrap();
        assert!(new.token() > first && new.check().is_ok() && watch.check().is_err());
        match released {
            Ok(()) => outcomes.reach("released before"),
            Err(lost) => {
                assert_eq!(lost.cause, Cause::Taken);
                outcomes.reach("taken over");
            }
        }
        drop(new);
        world.assert_free();
    });
}

/// A lease is handed over while another thread asks for the owner, which always has a name.
fn owner_against_a_hand_over(earlier_grants: usize) {
    explore(2, &["ann", "bob"], move |outcomes| {
        let world = World::new();
        (0..earlier_grants).for_each(|_| world.assert_free());
        let lease = world.holder("ann").acquire(1).wait().unwrap();
        assert_eq!(stamps_left(lease.token()), 1 - earlier_grants as u64);
        let mut waits = Box::pin(world.holder("bob").acquire(1));
        assert!(waits.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        let ((), owner) = outcomes.race_two(|| drop(lease), move || world.leases.owner(1).wait());
        outcomes.reach(owner.unwrap().expect("the key has a holder or a waiter"));
    });
}

#[test]
fn the_owner_against_a_hand_over_in_place() {
    owner_against_a_hand_over(0);
}

#[test]
fn the_owner_against_a_hand_over_to_a_new_slot() {
    owner_against_a_hand_over(1);
}

/// A thread ends a lease while another one closes: a reader receives the end, and then learns that there are no more.
#[test]
fn closing_against_the_end_of_a_lease() {
    explore(2, &["received"], |outcomes| {
        let world = World::new();
        let mut ends = world.leases.ends();
        let lease = world.holder("ann").acquire(1).wait().unwrap();
        let work = thread::spawn(move || drop(lease));
        drop(world.leases.close());
        assert_eq!(ends.recv().map(|end| end.cause), Some(Cause::Released));
        assert_eq!(ends.recv(), None);
        work.join().unwrap();
        outcomes.reach("received");
    });
}

/// The first reader comes while a lease ends. It receives the end if the lease was valid afterwards, and comes to an
/// end in any case.
#[test]
fn the_first_reader_against_the_end_of_a_lease() {
    explore(2, &["received", "ended before"], |outcomes| {
        let world = World::new();
        let lease = world.holder("ann").acquire(1).wait().unwrap();
        let watch = lease.watch();
        let read = move || {
            let mut ends = world.leases.ends();
            let was_valid = watch.check().is_ok();
            drop(world.leases.close());
            let received = ends.recv().is_some();
            assert!(received || !was_valid);
            assert!(!received || ends.recv().is_none());
            received
        };
        let (received, ()) = outcomes.race_two(read, || drop(lease));
        outcomes.reach(if received { "received" } else { "ended before" });
    });
}

/// A request is granted while the leases are closed. Its lease is refused, or a reader receives its end.
#[test]
fn closing_against_a_grant() {
    explore(2, &["refused", "granted"], |outcomes| {
        let world = World::new();
        let mut ends = world.leases.ends();
        // By this loom finds that the order of the two matters, as in the second model.
        let order = Arc::new(AtomicU64::new(0));
        let request = thread::spawn({
            let (ann, first) = (world.holder("ann"), order.clone());
            move || {
                first.store(1, Relaxed);
                ann.acquire(1).wait().map(drop)
            }
        });
        order.load(Relaxed);
        drop(world.leases.close());
        let received = std::iter::from_fn(|| ends.recv()).count();
        match request.join().unwrap() {
            Ok(()) => {
                assert_eq!(received, 1);
                outcomes.reach("granted");
            }
            Err(error) => {
                assert_eq!((error, received), (AcquireError::Closed, 0));
                outcomes.reach("refused");
            }
        }
    });
}

/// A lease is released to a request that is no longer polled, while the leases are closed: nothing is left of either.
#[test]
fn closing_against_a_hand_over() {
    explore(2, &["closed"], |outcomes| {
        let world = World::new();
        let lease = world.holder("bob").acquire(1).wait().unwrap();
        let mut waits = Box::pin(world.holder("ann").acquire(1));
        assert!(waits.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        let work = thread::spawn(move || drop(lease));
        assert_eq!(world.leases.close().wait(), Ok(()));
        assert!(world.table.is_empty());
        work.join().unwrap();
        let refused = waits.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        assert!(matches!(refused, Poll::Ready(Err(AcquireError::Closed))));
        outcomes.reach("closed");
    });
}

// ---- the roster ------------------------------------------------------------------------------------

/// Makes a racer of a closure on a clone of `value`.
fn racer<V: Clone + 'static, T>(value: &V, run: impl FnOnce(V) -> T + 'static) -> Racer<T> {
    let value = value.clone();
    Box::new(move || run(value))
}

/// Two threads claim and free slots of one holder, which keeps `held` and has `free` more. The holder has ended, so the
/// requests stop before the table, and the models are small. Loom checks that no two of them share a slot.
fn requests_share_a_roster(held: u64, free: u64) {
    explore(2, &["rejected"], move |outcomes| {
        let ann = World::new().holder("ann");
        let mut leases: Vec<_> =
            (0..held + free).map(|key| ann.acquire(key).wait().unwrap()).collect();
        leases.truncate(held as usize);
        // Takes the loose slot, so that the racers use the stack.
        let _loose = (free > 0).then(|| ann.acquire(7).wait().unwrap());
        ann.end();
        let ask = |ann: Holder<u64>| [8, 9].map(|key| ann.acquire(key).wait().unwrap_err());
        let errors = outcomes.race([racer(&ann, ask), racer(&ann, ask)]);
        assert!(errors.as_flattened().iter().all(|error| *error == AcquireError::HolderEnded));
        assert!(leases.iter().map(|lease| *lease.key()).eq(0..held));
        outcomes.reach("rejected");
    });
}

#[test]
fn requests_race_for_the_inline_slot() {
    requests_share_a_roster(0, 0);
}

#[test]
fn requests_race_to_grow_a_roster() {
    requests_share_a_roster(1, 0);
}

#[test]
fn requests_race_on_the_stack_of_free_slots() {
    requests_share_a_roster(1, 3);
}

/// A scan takes references while a slot is freed and reused: it finds whole leases only.
#[test]
fn a_scan_against_the_reuse_of_a_slot() {
    explore(2, &["first", "second", "neither"], |outcomes| {
        let world = World::new();
        let ann = world.holder("ann");
        let first = ann.acquire(1).wait().unwrap();
        let token = first.token();
        let [(_, second), (found, _)] = outcomes.race([
            racer(&ann, |ann| {
                drop(first);
                (None, ann.acquire(1).wait().ok())
            }),
            racer(&world.leases, |leases| (leases.holdings().first().map(|it| it.token), None)),
        ]);
        let second = second.unwrap().token();
        assert!([None, Some(token), Some(second)].contains(&found));
        outcomes.reach(found.map_or("neither", |it| if it == token { "first" } else { "second" }));
    });
}

/// The last of a lease and its watch frees the slot, after the other has read it.
#[test]
fn a_watch_against_the_drop_of_its_lease() {
    explore(2, &["dropped"], |outcomes| {
        let world = World::new();
        let lease = world.holder("ann").acquire(1).wait().unwrap();
        let watch = lease.watch();
        outcomes
            .race([Box::new(move || drop(lease)), Box::new(move || assert_eq!(*watch.key(), 1))]);
        world.assert_free();
        outcomes.reach("dropped");
    });
}

/// A holder ends while requests grow its roster, collide, and split it into lanes: no lease survives.
#[test]
fn the_end_of_a_holder_against_its_growth() {
    explore(2, &["refused", "granted, and ended"], |outcomes| {
        let ann = World::new().holder("ann");
        let [leases, _] = outcomes.race([
            racer(&ann, |ann| [1, 2].map(|key| ann.acquire(key).wait().ok())),
            racer(&ann, |ann| {
                let own = ann.acquire(3).wait().ok();
                ann.end();
                [own, None]
            }),
        ]);
        assert!(leases.iter().flatten().all(|lease| lease.check().is_err()));
        assert!(ann.acquire(4).wait().is_err(), "each lane has ended");
        outcomes.reach(if leases[1].is_none() { "refused" } else { "granted, and ended" });
    });
}

/// The leases are closed while a request joins a queue, and is never polled again: closing does not wait for it.
#[test]
fn closing_against_a_request_that_queues() {
    explore(2, &["dismissed", "refused"], |outcomes| {
        let world = World::new();
        let lease = world.holder("bob").acquire(1).wait().unwrap();
        let [waiting, _] = outcomes.race([
            racer(&world.holder("ann"), |ann| {
                let mut request = Box::pin(ann.acquire(1));
                let polled = request.as_mut().poll(&mut Context::from_waker(Waker::noop()));
                polled.is_pending().then_some(request)
            }),
            racer(&world.leases, |leases| {
                drop(leases.close());
                None
            }),
        ]);
        drop(lease);
        assert_eq!(world.leases.ends().recv(), None);
        assert_eq!(world.leases.close().wait(), Ok(()));
        outcomes.reach(if waiting.is_some() { "dismissed" } else { "refused" });
    });
}

/// The first reader comes during a grant: either it finds the request, or the request finds it.
#[test]
fn the_first_reader_against_a_grant() {
    explore(2, &["received"], |outcomes| {
        let world = World::new();
        let ann = world.holder("ann");
        let (lease, mut ends) =
            outcomes.race_two(move || ann.acquire(1).wait().unwrap(), move || world.leases.ends());
        drop(lease);
        assert_eq!(ends.try_recv().unwrap().cause, Cause::Released);
        outcomes.reach("received");
    });
}

/// A scan that no longer finds a lease sees what was done under it.
#[test]
fn closing_sees_the_work_of_a_lease_that_is_gone() {
    explore(2, &["closed"], |outcomes| {
        let world = World::new();
        let lease = world.holder("ann").acquire(1).wait().unwrap();
        let (work, result) = work_and_release(lease);
        let close = move || world.leases.close().wait().map(|()| result.load(Relaxed));
        assert_eq!(outcomes.race_two(work, close).1, Ok(1));
        outcomes.reach("closed");
    });
}

/// So does a watch that finds the lease released.
#[test]
fn a_watch_sees_the_work_of_a_released_lease() {
    explore(2, &["held", "released"], |outcomes| {
        let lease = World::new().holder("ann").acquire(1).wait().unwrap();
        let watch = lease.watch();
        let (work, result) = work_and_release(lease);
        let check = move || watch.check().is_err().then(|| result.load(Relaxed));
        let ((), seen) = outcomes.race_two(work, check);
        assert_ne!(seen, Some(0));
        outcomes.reach(if seen.is_some() { "released" } else { "held" });
    });
}

/// Returns work that stores 1 without any ordering and drops the lease, and where it stores that.
fn work_and_release(lease: Lease<u64>) -> (impl FnOnce(), Rc<AtomicU64>) {
    let result = Rc::new(AtomicU64::new(0));
    let written = result.clone();
    let work = move || {
        written.store(1, Relaxed);
        drop(lease);
    };
    (work, result)
}
