//! Leases and holders reuse the memory and ids of earlier ones. Nothing of an earlier one may show in a later one.

use std::collections::HashMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use leasehold::{AcquireError, Cause};

use crate::support::schedules::for_seeds;
use crate::support::{TERM, Task, World};

#[test]
fn a_reused_slot_has_its_own_age() {
    let world = World::new();
    let ann = world.holder("ann");
    let mut first = ann.acquire(1).wait().unwrap();
    world.jump(TERM / 2);
    first.renew().unwrap();
    drop(first);
    let _second = ann.acquire(2).wait().unwrap();
    world.jump(TERM / 4);
    assert_eq!(world.leases.holdings()[0].held_for, TERM / 4);
}

#[test]
fn a_leaked_event_does_not_stop_the_renewals_of_the_next_lease_in_its_slot() {
    for world in [World::new(), World::with_timers()] {
        let ann = world.holder("ann");
        let (mut first, mut event) = (ann.acquire(1).wait().unwrap(), None);
        std::mem::forget(Task::waiting(first.renew_until(poll_fn(|cx| {
            event = Some(cx.waker().clone());
            Poll::<()>::Pending
        }))));
        drop(first);
        let mut second = ann.acquire(2).wait().unwrap();
        second.renew_for(Duration::MAX).unwrap();
        event.unwrap().wake();
        world.pass(TERM * 3);
        assert!(second.check().is_ok());
    }
}

#[test]
fn a_new_holder_inherits_nothing_from_a_dropped_one() {
    let world = World::new();
    let mut ends = world.leases.ends();
    let name = Arc::<str>::from("ann");
    let ann = world.leases.holder(name.clone(), TERM * 10);
    drop(ann.acquire(1).wait().unwrap());
    let anns_permit = ann.permit(2, 2).wait().unwrap();
    drop(ann);
    assert_eq!(ends.try_recv().unwrap().holder, name);

    let bob = world.holder("bob");
    assert!(bob.acquire(1).wait().unwrap().remaining() < TERM * 2);
    assert_eq!(&*ends.try_recv().unwrap().holder, "bob");
    let bobs_permit = bob.permit(2, 2).wait().unwrap();
    bob.end();
    assert!(anns_permit.check().is_ok() && bobs_permit.check().is_err());
    drop((anns_permit, bobs_permit, bob, ends));
    assert!(world.is_free(1), "the next holder is not ended");

    drop(world.leases.holder(name.clone(), TERM));
    assert_eq!(Arc::strong_count(&name), 1);
}

/// Holders come, grow, end and go at random, while watches keep old slots occupied.
#[test]
fn every_lease_keeps_its_key_and_holder() {
    for_seeds(20, |seed| {
        let (world, mut rng) = (World::new(), fastrand::Rng::with_seed(seed));
        let mut holders = ["a", "b", "c"].map(|name| world.holder(name));
        let (mut held, mut released) = (HashMap::new(), Vec::new());
        for step in 0..600 {
            let (key, holder) = (rng.u64(..80), &mut holders[rng.usize(..3)]);
            match rng.u8(..50) {
                0 => *holder = world.holder(&step.to_string()),
                1 => {
                    holder.end();
                    held.retain(|key, (name, _)| {
                        assert_eq!(world.is_free(*key), name == holder.name());
                        name != holder.name()
                    });
                    *holder = world.holder(&step.to_string());
                }
                2..30 => match holder.acquire(key).if_free().wait() {
                    Ok(lease) => {
                        assert!(held.insert(key, (holder.name().to_owned(), lease)).is_none());
                    }
                    Err(error) => assert_eq!(
                        error,
                        AcquireError::Held { by: Some(held[&key].0.as_str().into()) }
                    ),
                },
                30..34 => released.extend(held.remove(&key).map(|(_, lease)| (key, lease.watch()))),
                _ => drop(held.remove(&key)),
            }
        }
        let listed = world.leases.holdings().into_iter().map(|it| (it.key, it.holder.to_string()));
        let expected = held.iter().map(|(key, (name, _))| (*key, name.clone()));
        assert_eq!(listed.collect::<HashMap<_, _>>(), expected.collect());
        for (key, watch) in released {
            assert_eq!((*watch.key(), watch.check().unwrap_err().cause), (key, Cause::Released));
        }
    });
}
