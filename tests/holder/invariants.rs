//! The invariants of the holder's side, and the two rules that every lease system must keep.

use std::sync::{Arc, mpsc};
use std::task::{Context, Wake, Waker};
use std::thread;
use std::time::{Duration, Instant};

use leasehold::Fenced;
use leasehold::clock::ManualClock;
use leasehold::table::LeaseTable;
use leasehold::{Cause, Leases};

use crate::support::{LIMIT, RECLAIMED, TERM, TICK, Task, World};

#[test]
fn the_grantor_does_not_grant_twice_within_one_term_and_the_first_holder_is_still_safely_held() {
    let world = World::new();
    let first = world.acquire("first", 1);
    let mut second = Task::waiting(world.holder("second").acquire(1));
    for _ in 0..47 {
        world.pass(TERM / 48);
        assert!(second.run().is_none() && !world.is_free(1));
        assert!(first.check().is_ok());
    }
}

#[test]
fn a_holder_that_was_paused_for_twice_its_term_and_replaced_has_its_write_rejected_by_the_resource()
{
    let world = World::new();
    let resource = Fenced::new(0);
    let paused = world.acquire("paused", 1);
    resource.write(paused.token(), |value| *value = 1).unwrap();
    let mut next = Task::waiting(world.holder("replacement").acquire(1));
    world.pass(TERM * 2);
    let replacement = next.run().unwrap().unwrap();
    assert!(replacement.token() > paused.token(), "and the replacement's token is larger");
    resource.write(replacement.token(), |value| *value = 2).unwrap();
    assert!(resource.write(paused.token(), |value| *value = 3).is_err());
    assert_eq!(resource.into_inner(), 2);
}

#[test]
fn a_result_is_stored_once_though_two_workers_have_one() {
    let store = |result: &Fenced<Option<u32>>, token, value| {
        result.write(token, |stored| {
            let is_first = stored.is_none();
            stored.get_or_insert(value);
            is_first
        })
    };
    for late_is_first in [true, false] {
        let (world, result) = (World::new(), Fenced::new(None));
        let late = world.acquire("late", 1);
        world.pass(RECLAIMED + TICK);
        let next = world.acquire("next", 1);
        if late_is_first {
            assert_eq!(store(&result, late.token(), 1), Ok(true));
            assert_eq!(store(&result, next.token(), 2), Ok(false));
        } else {
            assert_eq!(store(&result, next.token(), 2), Ok(true));
            assert!(store(&result, late.token(), 1).is_err());
        }
        assert_eq!(result.into_inner(), Some(if late_is_first { 1 } else { 2 }));
    }
}

#[test]
fn inv_46_a_holder_never_believes_that_it_has_more_time_than_it_was_granted() {
    let world = World::shared();
    let mut lease = world.acquire("ann", 1);
    for step in 0..200_u32 {
        world.jump(TERM / 16 * (step % 18));
        let believes = lease.remaining();
        let granted = world.table.inspect(&1).map(|info| info.remaining).unwrap_or_default();
        assert!(believes <= granted && (believes.is_zero() || granted - believes == TERM / 8));
        if lease.renew().is_err() {
            drop(lease);
            lease = world.acquire("ann", 1);
        }
    }
}

#[test]
fn inv_47_a_loss_is_reported_once_and_after_the_lease_shows_it() {
    let world = World::new();
    let ann = world.holder("ann");
    let mut ends = world.leases.ends();
    let lease = ann.acquire(1).wait().unwrap();
    assert!(ends.try_recv().is_none());
    world.pass(LIMIT);
    assert_eq!(ends.try_recv().unwrap().cause, Cause::Expired);
    assert!(lease.check().is_err());
    drop(world.leases.revoke(1, TERM));
    drop(lease);
    world.leases.close();
    assert!(ends.recv().is_none());
}

#[test]
fn inv_48_a_renewal_in_flight_never_revives_a_lease_that_is_over() {
    // Its races are modelled in `tests/loom/holder.rs`.
    for cause in [Cause::Released, Cause::Revoked, Cause::Expired, Cause::HolderEnded] {
        let world = World::with_timers();
        let ann = world.holder("ann");
        let mut lease = ann.acquire(1).wait().unwrap();
        lease.renew_for(TERM * 100).unwrap();
        let watch = lease.watch();
        match cause {
            Cause::Released => drop(lease),
            Cause::Revoked => {
                drop(world.leases.revoke(1, TICK));
                std::mem::forget(lease);
            }
            Cause::Expired => {
                world.clock.advance(LIMIT); // The thread that renews was paused, too.
                std::mem::forget(lease);
            }
            _ => {
                ann.end();
                std::mem::forget(lease);
            }
        }
        world.pass(RECLAIMED - LIMIT + TICK * 2);
        assert_eq!(watch.check().unwrap_err().cause, cause);
        assert!(world.is_free(1), "{cause:?}");
        world.pass(TERM);
        assert!(watch.check().is_err() && world.is_free(1));
    }
}

#[test]
fn inv_49_a_late_renewal_does_not_lose_a_lease_that_has_time_left() {
    let world = World::with_timers();
    let mut lease = world.acquire("ann", 1);
    lease.renew_for(TERM * 100).unwrap();
    for _ in 0..10 {
        // Two of three renewals are missed.
        world.jump(LIMIT - TICK);
        assert!(lease.check().is_ok());
    }
}

#[test]
fn inv_50_a_request_that_is_looked_at_again_finds_its_own_grant() {
    let world = World::shared();
    let lease = world.acquire("ann", 1);
    let mut wait = Task::waiting(world.holder("bob").acquire(1));
    drop(lease);
    let granted = world.table.inspect(&1).unwrap().token;
    assert_eq!(wait.poll().unwrap().unwrap().token(), granted);
}

#[test]
fn inv_51_a_holder_that_makes_no_progress_loses_its_lease_though_others_watch_it() {
    let world = World::new();
    let lease = world.acquire("ann", 1);
    let (watch, mut ended) = (lease.watch(), Task::waiting(lease.ended()));
    for _ in 0..100 {
        world.pass(TERM / 64);
        let _ = watch.check();
    }
    assert!(watch.check().is_err() && ended.run() == Some(Cause::Expired));
    assert!(world.is_free(1));
}

#[test]
fn inv_52_the_end_of_a_holder_ends_all_it_has_and_serves_the_next() {
    let world = World::new();
    let (ann, bob) = (world.holder("ann"), world.holder("bob"));
    let leases: Vec<_> = (0..50).map(|key| ann.acquire(key).wait().unwrap()).collect();
    let own: Vec<_> = (0..50).map(|key| Task::waiting(ann.acquire(key))).collect();
    let next: Vec<_> = (0..50).map(|key| Task::waiting(bob.acquire(key))).collect();
    ann.end();
    assert!(leases.iter().all(|lease| lease.check().is_err()));
    assert!(own.into_iter().all(|mut wait| wait.run().unwrap().is_err()));
    assert!(next.into_iter().all(|mut wait| wait.run().unwrap().is_ok()));
}

#[test]
fn inv_53_a_new_holder_with_an_old_name_is_a_stranger() {
    let world = World::new();
    let old = world.acquire("node 1", 1);
    let new = world.holder("node 1");
    assert!(new.acquire(1).if_free().wait().is_err());
    new.end();
    assert!(old.check().is_ok());
    assert_eq!(old.release(), Ok(()));
}

#[test]
fn inv_54_after_a_loss_the_same_holder_can_acquire_and_keep_the_resource_again() {
    let world = World::new();
    let ann = world.holder("ann");
    let mut lost = ann.acquire(1).wait().unwrap();
    world.pass(RECLAIMED + TICK);
    let mut again = ann.acquire(1).wait().unwrap();
    assert!(lost.renew().is_err());
    drop(lost);
    again.renew_for(TERM * 3).unwrap();
    world.pass(TERM * 3);
    assert!(again.renew().is_ok());
}

#[test]
fn inv_55_a_waker_that_panics_delays_no_other_holders_renewals() {
    struct Panics;
    impl Wake for Panics {
        fn wake(self: Arc<Self>) {
            std::panic::resume_unwind(Box::new("a waker's panic"));
        }
    }
    let world = World::with_timers();
    let hung: Vec<_> = (2..10).map(|key| world.acquire("ann", key)).collect();
    let mut ended: Vec<_> = hung.iter().map(|lease| Box::pin(lease.ended())).collect();
    let waker = Waker::from(Arc::new(Panics));
    for ended in &mut ended {
        assert!(ended.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    }
    let mut busy = world.acquire("bob", 1);
    busy.renew_for(TERM * 5).unwrap();
    world.pass(TERM * 5);
    assert!(busy.check().is_ok() && hung.iter().all(|lease| lease.check().is_err()));
}

#[test]
fn inv_55_a_waker_that_blocks_delays_no_other_holders_renewals() {
    /// Blocks the thread that wakes it, until the test is over.
    struct Blocks(mpsc::SyncSender<()>);
    impl Wake for Blocks {
        fn wake(self: Arc<Self>) {
            self.0.send(()).unwrap();
            let _ = self.0.send(()); // Nothing takes it.
        }
    }
    // The table's own thread sweeps. Time passes by hand, and so that renewals are waited for.
    let clock = ManualClock::new();
    let table = LeaseTable::<u64>::builder().clock(clock.clone()).build().unwrap();
    let (leases, term) = (Leases::from(table), Duration::from_millis(24));
    let hung = leases.holder("ann", term).acquire(1).wait().unwrap();
    let mut busy = leases.holder("bob", term).acquire(2).wait().unwrap();
    busy.renew_for(Duration::MAX).unwrap();
    let (sender, blocked) = mpsc::sync_channel(0);
    let waker = Waker::from(Arc::new(Blocks(sender)));
    let mut ended = Box::pin(hung.ended());
    assert!(ended.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    let started = Instant::now();
    for step in 0..20 {
        clock.advance(term / 2);
        while busy.remaining() < term {
            assert!(started.elapsed() < Duration::from_secs(60), "no thread renews the lease");
            thread::yield_now();
        }
        if step == 4 {
            blocked.recv().unwrap(); // From now on, the table's thread stands still.
        }
    }
    drop(blocked);
}

#[test]
fn inv_56_a_lease_expires_by_its_own_term() {
    let world = World::new();
    let short = world.leases.holder("short", TERM / 4).acquire(1).wait().unwrap();
    let long = world.leases.holder("long", TERM * 4).acquire(2).wait().unwrap();
    let (short_watch, long_watch) = (short.watch(), long.watch());
    let mut next = [1, 2].map(|key| Task::waiting(world.holder("other").acquire(key)));
    world.pass(RECLAIMED / 4 + TICK);
    assert!(short_watch.check().is_err() && long_watch.check().is_ok());
    assert!(next[0].run().is_some() && next[1].run().is_none());
    world.pass(TERM * 4 - RECLAIMED / 4 - TICK * 2);
    assert!(long_watch.check().is_ok() && next[1].run().is_none());
}
