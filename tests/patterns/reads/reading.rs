//! Reads, and the holder that answers them.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::reads::{ReadLease, Source};

use crate::support::{LIMIT, TERM, World};

#[test]
fn a_read_is_served_until_the_lease_ends_and_does_not_extend_it() {
    let (world, count) = (World::new(), ReadLease::<u64, u64>::new());
    assert_eq!(count.read(|count| *count).unwrap_err().to, None);
    let lease = world.acquire("ann", 1);
    assert!(count.read(|count| *count).is_err(), "it is not served yet");
    count.serve(&lease, 7).unwrap();
    for _ in 0..27 {
        let answer = count.read(|count| *count).unwrap();
        assert_eq!((answer.value, answer.source), (7, Source::Lease(lease.token())));
        world.clock.advance(LIMIT / 27);
    }
    assert!(count.read(|count| *count).is_err());
}

#[test]
fn a_value_that_is_read_while_the_lease_ends_is_not_returned() {
    let (world, count) = (World::new(), ReadLease::<u64, u64>::new());
    let mut lease = world.acquire("ann", 1);
    count.serve(&lease, 7).unwrap();
    let late = count.read(|count| {
        world.clock.advance(LIMIT);
        *count
    });
    assert!(late.is_err());
    // Also if the same holder has the resource again by then.
    let late = count.read_or(
        |_| {
            world.jump(TERM);
            lease = world.acquire("ann", 1);
            count.serve(&lease, 8).unwrap();
            7
        },
        |_| 8,
    );
    assert_eq!((late.value, late.source), (8, Source::Confirmed));
}

#[test]
fn a_redirect_names_the_present_holder() {
    let (world, count) = (World::new(), ReadLease::<u64, u64>::new());
    let lease = world.acquire("ann", 1);
    count.serve(&lease, 7).unwrap();
    drop(lease);
    assert_eq!(count.read(|count| *count).unwrap_err().to, None);
    let next = world.acquire("bob", 1);
    let redirect = count.read(|count| *count).unwrap_err();
    assert_eq!(redirect.to_string(), "the value is not served here: ask bob");
    count.serve(&next, 8).unwrap();
    assert_eq!(count.read(|count| *count).unwrap().value, 8);
}

#[test]
fn inv_62_a_former_holder_does_not_replace_the_present_value() {
    let (world, count) = (World::new(), ReadLease::<u64, u64>::new());
    let old = world.acquire("ann", 1);
    world.jump(LIMIT + TERM);
    let new = world.acquire("bob", 1);
    count.serve(&new, 8).unwrap();
    assert!(count.serve(&old, 7).is_err());
    count.drain(&old).wait();
    drop(old);
    assert_eq!(count.read(|count| *count).unwrap().value, 8);
}

#[test]
fn values_can_be_replaced_under_one_lease() {
    let (world, count) = (World::new(), ReadLease::<u64, u64>::new());
    let lease = world.acquire("ann", 1);
    count.serve(&lease, 1).unwrap();
    let reading = count.enter().unwrap();
    count.serve(&lease, 2).unwrap();
    assert_eq!((*reading, count.read(|count| *count).unwrap().value), (1, 2));
}

#[test]
fn a_lease_on_another_resource_is_noticed() {
    let (world, count) = (World::new(), ReadLease::<u64, u64>::new());
    let one = world.acquire("ann", 1);
    world.acquire("ann", 2).release().unwrap();
    let two = world.acquire("ann", 2);
    let later = std::cmp::max_by_key(&one, &two, |lease| lease.token());
    let earlier = std::cmp::min_by_key(&one, &two, |lease| lease.token());
    count.serve(later, 1).unwrap();
    let wrong = catch_unwind(AssertUnwindSafe(|| count.serve(earlier, 2)));
    assert!(wrong.is_err());
    assert_eq!(count.read(|count| *count).unwrap().value, 1);
}

#[test]
fn a_read_that_panics_leaves_the_section() {
    let (world, count) = (World::new(), ReadLease::<u64, u64>::new());
    let lease = world.acquire("ann", 1);
    count.serve(&lease, 7).unwrap();
    let read = || count.read(|_| std::panic::resume_unwind(Box::new("the reader fails")));
    assert!(catch_unwind(AssertUnwindSafe(read)).is_err());
    count.revoke(Duration::ZERO).wait();
}

/// Reads the cell in which it is served when it is dropped.
struct Nested(ReadLease<Nested, u64>, Arc<Mutex<u32>>);

impl Drop for Nested {
    fn drop(&mut self) {
        assert!(self.0.read(|_| ()).is_err() || *self.1.lock().unwrap() == 0);
        *self.1.lock().unwrap() += 1;
    }
}

#[test]
fn a_value_may_use_the_read_lease_when_it_is_dropped() {
    let (world, dropped) = (World::new(), Arc::default());
    let cell = ReadLease::new();
    let lease = world.acquire("ann", 1);
    for _ in 0..2 {
        cell.serve(&lease, Nested(cell.clone(), Arc::clone(&dropped))).unwrap();
    }
    assert_eq!(*dropped.lock().unwrap(), 1);
    cell.revoke(Duration::ZERO).wait();
    assert_eq!(*dropped.lock().unwrap(), 2);
}
