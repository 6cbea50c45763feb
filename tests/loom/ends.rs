//! Models of the outboxes of `Leases::ends`. In a model, the second thread that sends an end gets a lane.

use loom::thread;

use crate::holder::World;
use crate::support::explore;

/// The reader waits while one end creates a lane and another uses it. Loom reports a lost wake-up as a deadlock.
#[test]
fn ends_in_a_lane_against_a_waiting_reader() {
    explore(2, &["received"], |outcomes| {
        let world = World::new();
        let (mut ends, ann) = (world.leases.ends(), world.holder("ann"));
        let [first, second, third] = [1, 2, 3].map(|key| ann.acquire(key).wait().unwrap());
        drop(first);
        let sender = thread::spawn(move || drop((second, third)));
        assert_eq!(Vec::from_iter(ends.iter().take(3).map(|it| it.key)), [1, 2, 3]);
        sender.join().unwrap();
        outcomes.reach("received");
    });
}

/// Closing may find the lease held, ended but not sent, or gone. The stream ends after the end in each case.
#[test]
fn an_end_in_a_lane_against_closing() {
    explore(2, &["received"], |outcomes| {
        let world = World::new();
        let (mut ends, ann) = (world.leases.ends(), world.holder("ann"));
        let [first, second] = [1, 2].map(|key| ann.acquire(key).wait().unwrap());
        drop(first);
        let sender = thread::spawn(move || drop(second));
        drop(world.leases.close());
        assert_eq!(Vec::from_iter(ends.iter().map(|it| it.key)), [1, 2]);
        sender.join().unwrap();
        outcomes.reach("received");
    });
}

/// The holder stays in its anchor as the spare, unless the last handle has closed that. A leak would keep the stream open.
#[test]
fn the_last_holder_against_the_last_handle() {
    explore(3, &["closed"], |outcomes| {
        let world = World::new();
        let (mut ends, ann) = (world.leases.ends(), world.holder("ann"));
        let dropper = thread::spawn(move || drop(ann.acquire(1).wait()));
        // It reuses the other holder if that was dropped.
        drop((world.holder("bob").acquire(2).wait(), world));
        dropper.join().unwrap();
        assert_eq!(ends.iter().count(), 2);
        outcomes.reach("closed");
    });
}

/// The thread that drops the last clone finds that another has ended the holder, and does not keep it as the spare.
#[test]
fn the_end_of_a_holder_against_the_drop_of_its_clone() {
    explore(2, &["granted"], |outcomes| {
        let world = World::new();
        let ann = world.holder("ann");
        let clone = ann.clone();
        outcomes.race_two(move || drop(clone), move || ann.end());
        assert_eq!(world.holder("bob").acquire(1).if_free().wait().err(), None);
        outcomes.reach("granted");
    });
}

/// Another thread resets a holder, and leaves it in this thread's anchor. Loom reports an access to the new atomics that does
/// not come after their creation.
#[test]
fn a_new_holder_against_the_return_of_a_spare() {
    explore(2, &["granted"], |outcomes| {
        let world = World::new();
        // Only a holder that owns an allocation gets new atomics.
        let ann = world.holder("a name that is too long to be inline");
        let dropper = thread::spawn(move || drop(ann));
        assert!(world.holder("bob").permit(1, 1).if_free().wait().is_ok());
        dropper.join().unwrap();
        outcomes.reach("granted");
    });
}
