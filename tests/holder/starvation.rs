//! A thread that waits outside the queue joins it in the end, and passes no request that is queued.
//! It notices what happens meanwhile.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use leasehold::{AcquireAll, AcquireError, Holder, KeyedRwLock, Lease, Leases};

use crate::support::hazards::eventually;
use crate::support::keys::{Census, Odd, Op, has_acted, meanwhile, planned_panic};
use crate::support::{TERM, Task, World};

type Guard = Box<dyn Send>;

fn boxed(guard: impl Send + 'static) -> Guard {
    Box::new(guard)
}

type Requested = Task<'static, Result<Lease<u64>, AcquireError>>;

/// The requests for one key and for several, of one kind.
struct Kind {
    one: fn(&Holder<u64>, u64) -> Requested,
    all: fn(&Holder<u64>, [u64; 3]) -> AcquireAll<u64>,
}

const KINDS: [Kind; 2] = [
    Kind { one: |me, key| Task::new(me.acquire(key)), all: |me, keys| me.acquire_all(keys) },
    Kind {
        one: |me, key| Task::new(me.as_rw().exclusive(key)),
        all: |me, keys| me.as_rw().exclusive_all(keys),
    },
];

fn is_waited_for(world: &World, key: u64) -> bool {
    world.leases.holdings().iter().any(|it| it.key == key && !it.waiting.is_empty())
}

/// No key is ever free, as each has a further request before it is released.
#[test]
fn a_thread_gets_several_keys_before_later_requests_for_single_keys() {
    for Kind { one, all } in KINDS {
        for world in [World::new(), World::shared()] {
            let ann = world.holder("ann");
            let held = [1, 2, 3].map(|key| one(&ann, key).poll().unwrap().unwrap());
            let request = all(&world.holder("bob"), [3, 2, 1]);
            let waits = thread::spawn(|| request.wait());
            let mut later = held.map(|lease| {
                eventually("bob queues", || is_waited_for(&world, *lease.key()));
                let mut later = one(&ann, *lease.key());
                assert!(later.poll().is_none());
                later
            });
            let leases = waits.join().unwrap().unwrap();
            assert!(later.iter_mut().all(|it| it.run().is_none()));
            drop(leases);
            assert!(later.iter_mut().all(|it| it.run().unwrap().is_ok()));
        }
    }
}

#[test]
fn a_thread_that_requests_several_keys_passes_no_request_for_a_single_key() {
    for Kind { one, all } in KINDS {
        for world in [World::new(), World::shared()] {
            let ann = world.holder("ann");
            let held = one(&ann, 2).poll().unwrap().unwrap();
            let mut earlier = one(&ann, 2);
            assert!(earlier.poll().is_none());
            drop(held);
            let late = all(&world.holder("bob"), [1, 2, 3]).timeout(Duration::from_millis(1));
            assert_eq!(late.wait().unwrap_err(), AcquireError::TimedOut);
            assert!(earlier.run().unwrap().is_ok());
        }
    }
}

/// A rival's requests and a thread's for one key, which conflict.
struct Contest {
    name: &'static str,
    /// Takes the key for the rival, if it is free.
    take: Box<dyn Fn() -> Option<Guard> + Send + Sync>,
    /// Returns a request of the rival, which queues at once.
    queue: Box<dyn Fn(usize) -> Task<'static, Option<Guard>> + Send + Sync>,
    /// Blocks the thread, with a timeout.
    wait: Box<dyn Fn(Duration) -> Option<Guard> + Send + Sync>,
}

/// Returns the contests that the permit table decides. It hashes the key for each attempt.
fn contests() -> Vec<Arc<Contest>> {
    macro_rules! contest {
        ($name:literal, $new:expr, |$it:ident, $key:ident| $rival:expr, $own:expr) => {{
            let shared = Arc::new(($new, Odd::new(1, &Census::new())));
            let [first, second, third] = [(); 3].map(|()| shared.clone());
            Arc::new(Contest {
                name: $name,
                take: Box::new(move || {
                    let ($it, $key) = &*first;
                    $rival.timeout(Duration::ZERO).wait().ok().map(boxed)
                }),
                queue: Box::new(move |max_waiters| {
                    let shared = second.clone();
                    Task::new(async move {
                        let ($it, $key) = &*shared;
                        $rival.max_waiters(max_waiters).await.ok().map(boxed)
                    })
                }),
                wait: Box::new(move |limit| {
                    let ($it, $key) = &*third;
                    $own.timeout(limit).wait().ok().map(boxed)
                }),
            })
        }};
    }
    let holder = || Leases::<Odd>::default().holder("me", TERM * 100);
    let rw = || holder().as_rw();
    let lock = KeyedRwLock::<Odd>::new;
    vec![
        contest!("permit", holder(), |it, key| it.permit(key, 1), it.permit(key, 1)),
        contest!("exclusive", rw(), |it, key| it.exclusive(key), it.exclusive(key)),
        contest!("shared", rw(), |it, key| it.exclusive(key), it.shared(key)),
        contest!("write", lock(), |it, key| it.write(key), it.write(key)),
        contest!("read", lock(), |it, key| it.write(key), it.read(key)),
    ]
}

/// Releases the rival's guard and takes the key again, before each attempt of this thread, until that fails.
fn overtake(contest: Arc<Contest>, guard: Arc<Mutex<Option<Guard>>>) {
    meanwhile(Op::Hash, move || {
        let mut held = guard.lock().unwrap();
        let Some(former) = held.take() else { return };
        drop(former);
        *held = (contest.take)();
        drop(held);
        overtake(contest, guard);
    });
}

#[test]
fn a_thread_that_is_overtaken_before_each_attempt_queues() {
    for contest in contests() {
        let guard = Arc::new(Mutex::new((contest.take)()));
        let (same, its) = (contest.clone(), guard.clone());
        let waits = thread::spawn(move || {
            overtake(same.clone(), its);
            (same.wait)(TERM * 100)
        });
        eventually(contest.name, || {
            // Locked, so that the rival cannot hand the key to this probe.
            let held = guard.lock().unwrap();
            // With `tracing`, a request hashes its key once more after it has queued. That release hands the key over.
            held.is_none() || (contest.queue)(1).poll().is_some()
        });
        drop(guard.lock().unwrap().take());
        assert!((contest.take)().is_none(), "{}", contest.name);
        assert!(waits.join().unwrap().is_some(), "{}", contest.name);
    }
}

/// Runs `act` during this thread's fourth hash, which belongs to a repeated attempt. The first spins do not depend on time.
fn in_a_further_attempt(act: impl FnOnce() + 'static) {
    let fourth = || meanwhile(Op::Hash, act);
    meanwhile(Op::Hash, || meanwhile(Op::Hash, || meanwhile(Op::Hash, fourth)));
}

#[test]
fn a_further_attempt_passes_no_queued_request() {
    for contest in contests() {
        let held = (contest.take)();
        let mut earlier = (contest.queue)(usize::MAX);
        assert!(earlier.poll().is_none());
        in_a_further_attempt(|| drop(held));
        assert!((contest.wait)(Duration::from_millis(1)).is_none(), "{}", contest.name);
        assert!(has_acted(), "{}: it has not tried again", contest.name);
        assert!(earlier.run().unwrap().is_some(), "{}", contest.name);
    }
}

/// A release hands the key over, and so leaves no room. Here there is room, and only the queue holds the thread back.
#[test]
fn a_thread_passes_no_queued_request_although_there_is_room_for_it() {
    let limit = Duration::from_millis(1);
    let me = Leases::<u64>::default().holder("me", TERM * 100);
    let _permits = (me.permit(1, 1).wait().unwrap(), Task::waiting(me.permit(1, 1)));
    assert_eq!(me.permit(1, 2).timeout(limit).wait().unwrap_err(), AcquireError::TimedOut);

    let me = me.as_rw();
    let _leases = (me.shared(1).wait().unwrap(), Task::waiting(me.exclusive(1)));
    assert_eq!(me.shared(1).timeout(limit).wait().unwrap_err(), AcquireError::TimedOut);

    let lock = KeyedRwLock::<u64>::new();
    let _guards = (lock.read(1).wait(), Task::waiting(lock.write(1)));
    assert!(lock.read(1).timeout(limit).wait().is_err());
}

#[test]
fn a_panic_in_a_further_attempt_leaves_nothing_behind() {
    for contest in contests() {
        let held = (contest.take)();
        in_a_further_attempt(|| planned_panic());
        let waited = catch_unwind(AssertUnwindSafe(|| (contest.wait)(TERM)));
        assert!(waited.is_err(), "{}", contest.name);
        drop(held);
        assert!((contest.take)().is_some(), "{}", contest.name);
    }
}

#[test]
fn a_thread_outside_the_queue_fails_if_its_holder_ends_or_the_leases_close() {
    type Request = fn(&Holder<Odd>, &Odd) -> Result<Guard, AcquireError>;
    let requests: [Request; 3] = [
        |me, key| me.permit(key, 1).timeout(TERM).wait().map(boxed),
        |me, key| me.as_rw().exclusive(key).timeout(TERM).wait().map(boxed),
        |me, key| me.as_rw().exclusive_all([key]).timeout(TERM).wait().map(boxed),
    ];
    for request in requests {
        for error in [AcquireError::HolderEnded, AcquireError::Closed] {
            let leases = Leases::<Odd>::default();
            let key = Odd::new(1, &Census::new());
            let _held = request(&leases.holder("ann", TERM * 100), &key).unwrap();
            let bob = leases.holder("bob", TERM * 100);
            let (its_holder, its_leases) = (bob.clone(), leases.clone());
            match error {
                AcquireError::Closed => in_a_further_attempt(move || drop(its_leases.close())),
                _ => in_a_further_attempt(move || its_holder.end()),
            }
            assert_eq!(request(&bob, &key).err(), Some(error));
            assert_eq!(leases.stats().waits, 0);
        }
    }
}
