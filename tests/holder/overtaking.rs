//! A rival that releases its key and takes it again during every `Eq` of a request overtakes it only a few times.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

use leasehold::table::LeaseTable;
use leasehold::{Holder, KeyedLock, KeyedRwLock, Leases};

use crate::support::keys::{Census, Odd, Op, meanwhile};
use crate::support::{TERM, Task};

/// Takes the key if it is free.
type Take = Box<dyn Fn() -> Option<Box<dyn Any>>>;

struct Rival {
    take: Take,
    guard: RefCell<Option<Box<dyn Any>>>,
    rounds: Cell<u32>,
}

fn overtake(rival: Rc<Rival>) {
    meanwhile(Op::Eq, move || {
        drop(rival.guard.take());
        rival.guard.replace((rival.take)());
        rival.rounds.set(rival.rounds.get() + 1);
        if rival.rounds.get() < 1_000 {
            overtake(rival);
        }
    });
}

#[track_caller]
fn assert_queues<G: 'static>(take: impl Fn() -> Option<G> + 'static, request: impl Future) {
    let take: Take = Box::new(move || Some(Box::new(take()?)));
    let rival = Rc::new(Rival { guard: take().into(), take, rounds: 0.into() });
    overtake(rival.clone());
    let mut request = Task::waiting(request);
    meanwhile(Op::Eq, || ());
    assert!((1..40).contains(&rival.rounds.get()), "overtaken {} times", rival.rounds.get());
    // With `tracing`, the search for a deadlock calls `Eq` after the request has queued. That release hands the key over.
    assert!(rival.guard.take().is_some() || cfg!(feature = "tracing"));
    assert!(request.run().is_some());
}

#[test]
fn a_request_for_a_lock_queues() {
    let (key, lock) = (Odd::new(1, &Census::new()), Rc::new(KeyedLock::<Odd>::new()));
    let (same, its) = (lock.clone(), key.clone());
    assert_queues(move || same.try_lock(&its), lock.lock(&key));
}

#[test]
fn a_request_for_a_read_write_lock_queues_and_leaves_no_key_behind() {
    let census = Census::new();
    let (key, lock) = (Odd::new(1, &census), Rc::new(KeyedRwLock::<Odd>::new()));
    let (same, its) = (lock.clone(), key.clone());
    assert_queues(move || same.try_write(&its), lock.read(&key));
    let (same, its) = (lock.clone(), key.clone());
    assert_queues(move || same.try_read(&its), lock.write(&key));
    drop(key);
    census.assert_all_gone();
}

#[test]
fn a_request_for_a_lease_queues() {
    // A clone of the table leaves the second leases without an index.
    let table = LeaseTable::new();
    for leases in [Leases::default(), table.clone().into()] {
        assert_all_kinds_queue(&leases.holder("ann", TERM * 100));
    }
}

fn assert_all_kinds_queue(me: &Holder<Odd>) {
    let key = Odd::new(1, &Census::new());
    let (same, its) = (me.clone(), key.clone());
    assert_queues(move || same.acquire(&its).if_free().wait().ok(), me.acquire(&key));
    let (same, its) = (me.clone(), key.clone());
    assert_queues(move || same.permit(&its, 1).if_free().wait().ok(), me.permit(&key, 1));
    let (same, its) = (me.clone(), key.clone());
    assert_queues(
        move || same.as_rw().exclusive(&its).if_free().wait().ok(),
        me.as_rw().shared(&key),
    );
}
