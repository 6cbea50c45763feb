//! What only the in-process backend offers.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, RwLock};
use std::thread;

use leasehold::clock::ManualClock;
use leasehold::permits::{MAX_PERMITS, Permit};
use leasehold::{AcquireError, Leases};

use super::HELD;
use crate::support::erased::on_clock;
use crate::support::keys::{Census, Odd, Op, has_acted, meanwhile};
use crate::support::pausing::{Pausing, has_paused, pause_at};
use crate::support::threads::spawn_in;
use crate::support::{RECLAIMED, TERM, TICK, Task, Tier, World};

#[test]
fn the_largest_limit_can_be_filled() {
    let ann = World::new().holder("ann");
    let permit = || ann.permit(1, MAX_PERMITS).if_free().wait();
    let mut held: Vec<_> = (0..MAX_PERMITS).map(|_| permit().unwrap()).collect();
    assert!(held.iter().map(Permit::slot).eq(0..MAX_PERMITS));
    assert_eq!(permit().unwrap_err(), HELD);
    drop(held.swap_remove(500));
    assert_eq!(permit().unwrap().slot(), 500);
}

#[test]
fn many_keys_keep_their_own_permits() {
    let world = World::new();
    let ann = world.holder("ann");
    let permit = |key: u64| ann.permit(key, 1).if_free().wait();
    let mut held: Vec<_> = (0..3_000).map(|key| permit(key).unwrap()).collect();
    held.retain(|permit| permit.key() % 3 == 0);
    assert!((0..3_000).all(|key| permit(key).is_err() == (key % 3 == 0)));
    world.jump(RECLAIMED + TICK);
    assert_eq!((world.leases.stats().held, world.leases.stats().expirations), (0, 1_000));
    assert!(permit(2_997).unwrap().token().into_parts() > held[999].token().into_parts());
}

/// The hook stands for another thread that asks for the key at that moment.
#[test]
fn a_request_during_any_call_of_a_colliding_key_finds_the_same_semaphore() {
    for moment in 0.. {
        let (census, calls) = (Census::new(), Arc::new(AtomicUsize::new(0)));
        census.collide();
        let (ann, keys) = (World::<Odd>::of(Tier::Distant).holder("ann"), census.clone());
        let permit = move |id| ann.permit(Odd::new(id, &keys), 1).if_free().wait().ok();
        let _others = [1, 2].map(|id| permit(id).unwrap());
        let rival = Arc::new(Mutex::new(None));
        let (counted, ask, won) = (calls.clone(), permit.clone(), rival.clone());
        census.plan(move |_, _| {
            if counted.fetch_add(1, SeqCst) == moment {
                *won.lock().unwrap() = ask(3);
            }
        });
        let own = permit(3);
        census.unplan();
        assert_ne!(own.is_some(), rival.lock().unwrap().is_some(), "in call {moment}");
        if calls.load(SeqCst) <= moment {
            assert!(moment >= 4, "the key is hashed, cloned, and compared twice");
            break;
        }
    }
}

#[test]
fn a_request_reclaims_an_expired_permit_without_a_sweep() {
    let world = World::new();
    let permit = || world.holder("ann").permit(1, 1).if_free().wait();
    let _hung = permit().unwrap();
    world.clock.advance(RECLAIMED);
    assert_eq!(permit().unwrap_err(), HELD);
    world.clock.advance(TICK);
    assert!(permit().is_ok());
}

#[test]
fn the_oldest_holding_of_each_kind_lists_its_waiters() {
    let world = World::new();
    let ann = world.holder("ann");
    let _first = ann.permit(1, 2).wait().unwrap();
    world.jump(TICK);
    let _second = ann.permit(1, 2).wait().unwrap();
    world.jump(TICK);
    let _reader = ann.as_rw().shared(1).wait().unwrap();
    world.jump(TICK);
    let _plain = ann.acquire(1).wait().unwrap();
    let _permits = ["bob", "cy"].map(|name| Task::waiting(world.holder(name).permit(1, 2)));
    let _others = [
        Task::waiting(world.holder("di").as_rw().exclusive(1)),
        Task::waiting(world.holder("ed").acquire(1)),
    ];
    let waiting: Vec<_> = world.leases.holdings().iter().map(|it| it.waiting.join(" ")).collect();
    assert_eq!(waiting, ["bob cy", "", "di", "ed"]);
}

#[test]
fn a_closed_table_grants_no_permits() {
    let world = World::shared();
    let ann = world.holder("ann");
    let held = ann.permit(1, 1).wait().unwrap();
    let mut waiter = Task::waiting(ann.permit(1, 1));
    world.table.close();
    drop(held);
    assert_eq!(waiter.run().unwrap().unwrap_err(), AcquireError::Closed);
    assert_eq!(ann.permit(1, 1).wait().unwrap_err(), AcquireError::Closed);
}

#[test]
fn a_request_that_pauses_gets_no_permit_after_a_close() {
    let table = on_clock(Pausing(ManualClock::new())).sweep_by_hand().build().unwrap();
    let ann = Leases::from(table.clone()).holder("ann", TERM);
    drop(ann.permit(1, 1).wait().unwrap());
    pause_at(0, move || table.close());
    assert_eq!(ann.permit(1, 1).wait().unwrap_err(), AcquireError::Closed);
    assert!(has_paused());
}

#[test]
fn a_slow_key_does_not_shorten_the_term_of_a_permit() {
    let World { clock, leases, .. } = World::of(Tier::Fast);
    let (ann, key) = (leases.holder("ann", TERM), || Odd::new(1, &Census::new()));
    let remaining = ann.permit(key(), 1).wait().unwrap().remaining();
    let request = ann.permit(key(), 1);
    meanwhile(Op::Clone, move || clock.advance(TERM / 2));
    assert_eq!(request.wait().unwrap().remaining(), remaining);
    assert!(has_acted());
}

#[test]
fn threads_that_share_a_holder_exclude_each_other() {
    let world = World::new();
    let (me, slots, lock) =
        (world.leases.holder("pool", TERM), [false; 2].map(AtomicBool::new), RwLock::new(()));
    let work = || {
        for round in 0..100 {
            let permit = me.permit(1, 2).wait().unwrap();
            assert!(!slots[permit.slot()].swap(true, SeqCst));
            if round % 3 == 0 {
                let _writer = me.as_rw().exclusive(1).wait().unwrap();
                drop(lock.try_write().unwrap());
            } else {
                let _reader = me.as_rw().shared(1).wait().unwrap();
                drop(lock.try_read().unwrap());
            }
            slots[permit.slot()].store(false, SeqCst);
        }
    };
    thread::scope(|scope| (0..4).for_each(|_| drop(spawn_in(scope, work))));
    assert_eq!((world.leases.stats().releases, world.leases.stats().held), (800, 0));
}

#[test]
fn a_mass_expiry_is_reclaimed_in_steps_but_rejects_no_request() {
    const PERMITS: u64 = 2_000;
    let world = World::new();
    let me = world.holder("ann");
    let expirations = || world.leases.stats().expirations;
    let permit = || me.permit(1, PERMITS as usize).if_free().wait().unwrap();
    let _permits = Vec::from_iter((0..PERMITS).map(|_| permit()));
    world.clock.advance(2 * TERM);
    assert!(world.table.sweep(1).unwrap().more);
    let _next = permit();
    assert!((1..PERMITS / 2).contains(&expirations()), "{} are reclaimed", expirations());
    world.sweep();
    assert_eq!(expirations(), PERMITS);

    // A writer needs every reader reclaimed.
    let _readers = Vec::from_iter((0..PERMITS).map(|_| me.as_rw().shared(2).wait().unwrap()));
    world.clock.advance(2 * TERM);
    assert!(me.as_rw().exclusive(2).if_free().wait().is_ok());
}
