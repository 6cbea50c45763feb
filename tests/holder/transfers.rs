//! A request for a few keys takes the free ones without a future. Wherever that stops, the request keeps its guarantees.

use std::collections::HashSet;
use std::iter;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use leasehold::{AcquireAll, AcquireError, Holder, Lease, Leases};

use crate::support::keys::{Census, Odd, Op, planned_panic};
use crate::support::{ALL_TIERS, RECLAIMED, TERM, TICK, Task, World};

/// The keys of a request, which acquires them as 1, 2 and 3.
const LISTED: [u64; 3] = [2, 3, 1];

#[derive(Clone, Copy, Debug)]
enum Kind {
    Plain,
    Exclusive,
}

#[derive(Clone)]
struct Scene {
    world: World<Odd>,
    census: Arc<Census>,
    me: Holder<Odd>,
    kind: Kind,
}

impl Scene {
    fn key(&self, id: u64) -> Odd {
        Odd::new(id, &self.census)
    }

    fn request(&self) -> AcquireAll<Odd> {
        let keys = LISTED.map(|id| self.key(id));
        match self.kind {
            Kind::Plain => self.me.acquire_all(keys),
            Kind::Exclusive => self.me.as_rw().exclusive_all(keys),
        }
    }

    /// Returns another holder's request for one key, whose lease outlasts the test.
    fn rival(&self, id: u64) -> Task<'static, Result<Lease<Odd>, AcquireError>> {
        let rival = self.world.leases.holder("bob", 100 * TERM);
        match self.kind {
            Kind::Plain => Task::new(rival.acquire(self.key(id))),
            Kind::Exclusive => Task::new(rival.as_rw().exclusive(self.key(id))),
        }
    }

    fn hold(&self, id: u64) -> Lease<Odd> {
        self.rival(id).poll().expect("it is free").unwrap()
    }

    /// Runs `act` once, just before the request asks for a key.
    fn before(&self, id: u64, act: fn(&Self)) {
        let scene = self.clone();
        self.census.plan(move |op, key| {
            if (op, key) == (Op::Clone, id) {
                scene.census.unplan();
                act(&scene);
            }
        });
    }

    fn held_and_waiting(&self) -> (u64, u64) {
        let stats = self.world.leases.stats();
        (stats.held, stats.waiting)
    }
}

/// Runs a test for each tier, each kind of lease and each of these keys.
fn for_keys(ids: &[u64], test: &dyn Fn(&Scene, u64)) {
    for tier in ALL_TIERS {
        for kind in [Kind::Plain, Kind::Exclusive] {
            for &id in ids {
                println!("{tier:?}, {kind:?}, key {id}");
                let world = World::of(tier);
                let me = world.holder("ann");
                test(&Scene { world, census: Census::new(), me, kind }, id);
            }
        }
    }
}

#[track_caller]
fn assert_whole_and_in_order(leases: &[Lease<Odd>]) {
    assert_eq!(Vec::from_iter(leases.iter().map(|lease| lease.key().id)), LISTED);
    assert!(leases.iter().all(|lease| lease.remaining() >= TERM));
}

#[test]
fn a_request_keeps_its_place_and_its_earlier_leases() {
    for_keys(&LISTED, &|scene, busy| {
        let blocker = scene.hold(busy);
        let mut all = Task::waiting(scene.request());
        assert_eq!(scene.held_and_waiting(), (busy, 1));
        let mut later = scene.rival(busy);
        assert!(later.poll().is_none());
        for _ in 0..12 {
            scene.world.jump(TERM / 4);
            assert!(all.run().is_none());
        }

        drop(blocker);
        assert!(later.run().is_none());
        let leases = all.run().unwrap().unwrap();
        assert_whole_and_in_order(&leases);
        let stats = scene.world.leases.stats();
        assert_eq!((stats.grants, stats.waits, stats.releases), (4, 2, 1), "it asks only once");
        drop(leases);
        assert!(later.run().unwrap().is_ok());
    });
}

#[test]
fn a_rejection_a_timeout_or_a_drop_releases_each_earlier_lease_once() {
    let ways: [fn(&Scene, AcquireAll<Odd>); 5] = [
        |_, all| {
            assert_eq!(all.timeout(Duration::ZERO).wait().unwrap_err(), AcquireError::TimedOut);
        },
        |_, all| assert_eq!(all.timeout(TICK).wait().unwrap_err(), AcquireError::TimedOut),
        |_, all| assert_eq!(all.max_waiters(0).wait().unwrap_err(), AcquireError::QueueFull),
        |_, all| drop(Task::waiting(all)),
        |scene, all| {
            let mut all = Task::waiting(all.timeout(TERM / 2));
            scene.world.jump(TERM / 2);
            assert!(all.run().is_none());
            scene.world.jump(TERM / 8);
            assert_eq!(all.run().unwrap().unwrap_err(), AcquireError::TimedOut);
        },
    ];
    for_keys(&LISTED, &|scene, busy| {
        let _blocker = scene.hold(busy);
        let mut ends = scene.world.leases.ends();
        for way in ways {
            way(scene, scene.request());
            assert_eq!(scene.held_and_waiting(), (1, 0));
            let mut ended = Vec::from_iter(iter::from_fn(|| ends.try_recv()).map(|end| end.key.id));
            ended.sort_unstable();
            assert_eq!(ended, Vec::from_iter(1..busy));
        }
    });
}

#[test]
fn a_short_pause_between_two_keys_renews_the_earlier_leases() {
    for_keys(&[2, 3], &|scene, id| {
        scene.before(id, |scene| scene.world.jump(TERM / 2));
        assert_whole_and_in_order(&Task::new(scene.request()).poll().unwrap().unwrap());
        let stats = scene.world.leases.stats();
        assert_eq!((stats.grants, stats.renewals), (3, id - 1));
    });
}

#[test]
fn a_loss_between_two_keys_starts_the_request_again() {
    let losses: [fn(&Scene); 3] = [
        |scene| scene.world.jump(2 * RECLAIMED),
        |scene| scene.world.clock.advance(2 * RECLAIMED),
        |scene| match scene.kind {
            Kind::Plain => drop(scene.world.leases.revoke(scene.key(1), 2 * TERM)),
            Kind::Exclusive => drop(scene.world.leases.as_rw().revoke(scene.key(1), 2 * TERM)),
        },
    ];
    for lose in losses {
        for_keys(&[2, 3], &|scene, id| {
            scene.before(id, lose);
            let mut all = Task::waiting(scene.request());
            assert_whole_and_in_order(&all.run().unwrap().unwrap());
            assert_eq!(scene.world.leases.stats().grants, 6);

            scene.before(id, lose);
            assert_whole_and_in_order(&scene.request().wait().unwrap());

            // A zero timeout allows one attempt.
            scene.before(id, lose);
            let once = scene.request().timeout(Duration::ZERO).wait();
            assert_eq!(once.unwrap_err(), AcquireError::TimedOut);
            scene.world.sweep();
            assert_eq!(scene.held_and_waiting(), (0, 0));
        });
    }
}

#[test]
fn a_long_pause_before_a_busy_key_starts_the_request_again() {
    for_keys(&[2, 3], &|scene, busy| {
        let blocker = scene.hold(busy);
        scene.before(busy, |scene| scene.world.jump(2 * RECLAIMED));
        let mut all = Task::waiting(scene.request());
        assert_eq!(scene.held_and_waiting(), (1, 0));
        assert!(all.run().is_none());
        assert_eq!(scene.held_and_waiting(), (busy, 1));
        drop(blocker);
        assert_whole_and_in_order(&all.run().unwrap().unwrap());
    });
}

#[test]
fn a_holder_that_ends_between_two_keys_gets_none() {
    for_keys(&LISTED, &|scene, id| {
        scene.before(id, |scene| scene.me.end());
        assert_eq!(scene.request().wait().unwrap_err(), AcquireError::HolderEnded);
        assert_eq!(scene.held_and_waiting(), (0, 0));
    });
}

#[test]
fn a_panicking_key_releases_all_leases_even_if_the_request_is_kept() {
    for fatal in [Op::Clone, Op::Hash, Op::Drop] {
        // Key 0 is none of the request's, so that it does not wait.
        for_keys(&[0, 1, 2], &|scene, busy| {
            let blocker = scene.hold(busy);
            let mut all = scene.request();
            let calls = AtomicU32::new(0);
            scene.census.plan(move |op, id| {
                if (op, id) == (fatal, 3) && calls.fetch_add(1, SeqCst) == 0 {
                    planned_panic();
                }
            });
            let mut task = Task::new(&mut all);
            if busy > 0 {
                assert!(task.poll().is_none());
            }
            drop(blocker);
            assert!(catch_unwind(AssertUnwindSafe(|| task.poll())).is_err(), "{fatal:?}");
            assert_eq!(scene.held_and_waiting(), (0, 0), "{fatal:?}");
        });
    }
}

#[test]
fn a_thread_can_wait_for_a_request_that_was_polled() {
    for_keys(&LISTED, &|scene, busy| {
        let blocker = scene.hold(busy);
        let mut all = scene.request();
        drop(Task::waiting(&mut all));
        drop(blocker);
        assert_whole_and_in_order(&all.wait().unwrap());
    });
}

#[test]
#[should_panic = "polled after it was ready"]
fn a_request_for_free_keys_completes_only_once() {
    let mut all = World::new().holder("ann").acquire_all([1, 2]);
    assert!(Task::new(&mut all).poll().is_some());
    Task::new(&mut all).poll();
}

#[test]
fn any_number_of_keys_comes_in_the_order_of_the_list() {
    let me = Leases::<u64>::default().holder("ann", 100 * TERM);
    let mut random = fastrand::Rng::with_seed(1);
    for len in (0..40).chain([3_000]) {
        // With many repeated keys, and with none.
        for among in [len, u64::MAX] {
            let keys = Vec::from_iter((0..len).map(|_| random.u64(..among)));
            let mut seen = HashSet::new();
            let mut distinct = keys.clone();
            distinct.retain(|key| seen.insert(*key));
            for all in [me.acquire_all(keys.clone()), me.as_rw().exclusive_all(keys)] {
                assert!(all.wait().unwrap().iter().map(Lease::key).eq(&distinct), "{len}");
            }
        }
    }
}
