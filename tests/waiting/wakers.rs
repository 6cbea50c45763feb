//! Wakers whose code panics, blocks, or uses the leases, when they are woken, cloned or dropped.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::task::{RawWaker, RawWakerVTable};

use leasehold::{AcquireError, Lease};

use super::*;
use crate::support::keys::planned_panic;
use crate::support::{RECLAIMED, TERM};

/// An operation on a waker.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Op {
    Clone,
    Wake,
    Drop,
}

const OPS: [Op; 3] = [Op::Clone, Op::Wake, Op::Drop];

/// A waker that calls `run` once, at one of its operations.
struct Odd {
    op: Op,
    run: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

impl Odd {
    fn happens(&self, op: Op) {
        if op == self.op {
            let run = self.run.lock().unwrap().take();
            if let Some(run) = run {
                run();
            }
        }
    }
}

/// Returns a waker that calls `run` at the first such operation.
pub(super) fn odd(op: Op, run: impl FnOnce() + Send + 'static) -> Waker {
    let odd = Arc::new(Odd { op, run: Mutex::new(Some(Box::new(run))) });
    // SAFETY: the functions of the table below fulfil the contract of a waker, which is one share of the `Arc`.
    unsafe { Waker::from_raw(raw(odd)) }
}

fn raw(odd: Arc<Odd>) -> RawWaker {
    RawWaker::new(Arc::into_raw(odd).cast(), &TABLE)
}

static TABLE: RawWakerVTable = RawWakerVTable::new(clone, wake, wake_by_ref, drop_odd);

/// # Safety
///
/// The pointer must be that of a waker that still has its share.
unsafe fn share(data: *const ()) -> Arc<Odd> {
    // SAFETY: by the contract there is a share, and this makes another one.
    unsafe {
        Arc::increment_strong_count(data.cast::<Odd>());
        Arc::from_raw(data.cast::<Odd>())
    }
}

unsafe fn clone(data: *const ()) -> RawWaker {
    // SAFETY: the caller passes the pointer of a waker.
    let odd = unsafe { share(data) };
    odd.happens(Op::Clone);
    raw(odd)
}

unsafe fn wake(data: *const ()) {
    // SAFETY: the caller passes the pointer of a waker, and gives its share up.
    let odd = unsafe { Arc::from_raw(data.cast::<Odd>()) };
    odd.happens(Op::Wake);
}

unsafe fn wake_by_ref(data: *const ()) {
    // SAFETY: the caller passes the pointer of a waker.
    unsafe { share(data) }.happens(Op::Wake);
}

unsafe fn drop_odd(data: *const ()) {
    // SAFETY: the caller passes the pointer of a waker, and gives its share up.
    let odd = unsafe { Arc::from_raw(data.cast::<Odd>()) };
    odd.happens(Op::Drop);
}

/// Ends the lease on key 1, whatever its holder does.
fn evict(world: &World) {
    drop(world.leases.revoke(1, Duration::ZERO));
    world.jump(TERM / 8 + TICK);
}

/// Does everything that uses a waiter's waker: a poll, a poll with another waker, a grant, and a drop.
fn exercise(world: &World, op: Op, how: usize, run: impl FnOnce() + Send + 'static) {
    let mut lease = Some(world.acquire("1", 1));
    let waker = odd(op, run);
    let [mut victim, mut behind] = [2, 3].map(|name| request(world, name));
    let step = |run: &mut dyn FnMut()| drop(catch_unwind(AssertUnwindSafe(run)));
    // The request may be granted at once, if the waker ended the lease.
    step(&mut || drop(poll_by(&mut victim, &waker)));
    let mut early = Some(poll(&mut behind));
    match how {
        // Another waker replaces the odd one.
        0 => step(&mut || drop(poll(&mut victim))),
        1 => step(&mut || lease = None),
        2 => step(&mut || evict(world)),
        _ => {}
    }
    let mut victim = Some(victim);
    step(&mut || victim = None);
    drop(lease);
    // Whatever the odd waker did, the other request is served.
    let other = match early.take_if(|early| early.is_ready()) {
        Some(Poll::Ready(lease)) => lease.unwrap(),
        _ => granted(&mut behind),
    };
    assert_eq!(owner(world), Some(3), "{op:?} {how}");
    let mut waker = Some(waker);
    step(&mut || waker = None);
    drop(other);
    assert_eq!(world.leases.stats().waiting, 0, "{op:?} {how}");
}

#[test]
fn inv_32_a_waker_that_panics_harms_no_other_request() {
    for op in OPS {
        for how in 0..4 {
            on_both_tiers(|world| {
                exercise(&world, op, how, || planned_panic());
                assert!(world.is_free(1), "{op:?} {how}");
            });
        }
    }
}

/// Does everything that locks a wait queue.
fn use_all_of(world: &World) {
    let me = world.holder("9");
    drop(me.acquire(1).if_free().wait());
    drop(me.acquire(1).timeout(Duration::ZERO).wait());
    drop(me.acquire_all([1, 2, 3]).timeout(Duration::ZERO).wait());
    let (mut one, mut all) = (request(world, 8), me.acquire_all([1, 2]));
    let (_, waker) = Count::new();
    if poll(&mut one).is_pending() {
        let _ = poll_by(&mut one, &waker);
    }
    if poll(&mut all).is_pending() {
        let _ = poll_by(&mut all, &waker);
    }
    drop((one, all));
    let leases = &world.leases;
    let _ = (leases.holdings(), leases.deadlocks(), leases.stats(), owner(world));
    let _ = world.table.sweep(10);
    world.clock.advance_ticks(1);
    churn(&world.table, 1000, SLOTS);
}

#[test]
fn inv_32_a_waker_may_use_the_leases() {
    for op in OPS {
        for how in 0..4 {
            watched_on_both_tiers(move |world| {
                let (count, ran) = Count::new();
                let inner = world.clone();
                exercise(&world, op, how, move || {
                    use_all_of(&inner);
                    ran.wake();
                });
                let must = op != Op::Wake || matches!(how, 1 | 2);
                assert!(!must || count.get() == 1, "{op:?} {how}");
            });
        }
    }
}

/// The waker is called in a sweep, in a close, and in the requests of other holders.
#[test]
fn inv_32_a_waker_may_use_the_leases_wherever_it_is_woken() {
    let ends: [fn(&World); 4] = [
        |world| world.jump(RECLAIMED + TICK),
        |world| {
            world.clock.advance(RECLAIMED + TICK);
            world.is_free(1);
        },
        |world| {
            world.clock.advance(RECLAIMED + TICK);
            drop(poll(&mut request(world, 9)));
        },
        |world| drop(world.leases.close()),
    ];
    for (way, end) in ends.into_iter().enumerate() {
        for panics in [false, true] {
            watched_on_both_tiers(move |world| {
                std::mem::forget(world.acquire("1", 1));
                let (inner, (runs, ran)) = (world.clone(), Count::new());
                let waker = odd(Op::Wake, move || {
                    ran.wake();
                    if panics {
                        planned_panic();
                    }
                    use_all_of(&inner);
                    drop(inner.leases.close());
                });
                let [mut wait, mut behind] = [2, 3].map(|name| request(&world, name));
                assert!(poll_by(&mut wait, &waker).is_pending());
                let (count, waker) = Count::new();
                assert!(poll_by(&mut behind, &waker).is_pending());
                end(&world);
                assert_eq!(runs.get(), 1, "way {way}");
                drop(wait);
                assert!(count.get() > 0, "way {way}: the next waiter is woken, too");
            });
        }
    }
}

#[test]
fn inv_32_a_waker_that_a_timeout_wakes_may_use_the_leases() {
    watched_on_both_tiers(|world| {
        let _lease = world.acquire("1", 1);
        let (inner, (runs, ran)) = (world.clone(), Count::new());
        let waker = odd(Op::Wake, move || {
            use_all_of(&inner);
            ran.wake();
        });
        let mut wait = request(&world, 2).timeout(SEC);
        assert!(poll_by(&mut wait, &waker).is_pending());
        world.jump(SEC + TICK);
        assert_eq!(runs.get(), 1);
        assert!(matches!(poll(&mut wait), Poll::Ready(Err(AcquireError::TimedOut))));
    });
}

/// If a waker blocks in `wake`, only the thread that called it waits.
#[test]
fn inv_32_a_waker_that_blocks_holds_no_lock() {
    let ends: [fn(&World, Lease<u64>); 3] = [
        |_, lease| drop(lease),
        |world, _hung| world.jump(RECLAIMED + TICK),
        |world, _hung| {
            world.clock.advance(RECLAIMED + TICK);
            world.is_free(1);
        },
    ];
    for end in ends {
        watched_on_both_tiers(move |world| {
            let first = world.acquire("1", 1);
            let (sender, blocked) = channel();
            let (resume, resumed) = channel::<()>();
            let waker = odd(Op::Wake, move || {
                sender.send(()).unwrap();
                let _ = resumed.recv();
            });
            let [mut wait, mut behind] = [2, 3].map(|name| request(&world, name));
            assert!(poll_by(&mut wait, &waker).is_pending());
            is_pending(&mut behind);
            let other = world.clone();
            let victim = spawn(move || end(&other, first));
            blocked.recv_timeout(LONG).expect("it is woken");
            // All others go on, also with this key, this shard, and the request that was woken.
            let mut lease = granted(&mut wait);
            lease.renew().unwrap();
            assert!(world.is_free(2) && !world.is_free(1));
            lease.release().unwrap();
            granted(&mut behind).release().unwrap();
            churn(&world.table, 1000, 4 * SLOTS);
            drop(resume);
            victim.join().unwrap();
            assert!(is_idle(&world));
        });
    }
}

/// Queues a request for key 1, and gives it to `run` when it is woken.
fn wait_and(world: &World, name: usize, run: impl FnOnce(Acquire<u64>) + Send + 'static) {
    let (mut wait, slot) = (request(world, name), Arc::new(Mutex::new(None)));
    let mine = slot.clone();
    let waker = odd(Op::Wake, move || {
        let wait = mine.lock().unwrap().take();
        run(wait.unwrap());
    });
    assert!(poll_by(&mut wait, &waker).is_pending());
    *slot.lock().unwrap() = Some(wait);
}

/// Each waker polls its request and releases the lease, which wakes the next waiter. No lock may be held meanwhile.
#[test]
fn inv_32_each_waker_may_release_its_lease() {
    watched_on_both_tiers(|world| {
        let (lease, served) = (world.acquire("99", 1), Arc::new(Mutex::new(Vec::new())));
        for name in 0..50 {
            let served = served.clone();
            wait_and(&world, name, move |mut wait| {
                let lease = granted(&mut wait);
                served.lock().unwrap().push(name);
                lease.release().unwrap();
            });
        }
        lease.release().unwrap();
        assert_eq!(*served.lock().unwrap(), Vec::from_iter(0..50));
        assert!(is_idle(&world));
    });
}

/// Queues `waiters` requests for key 1. Their wakers drop their futures, and some of them panic then. Returns how many
/// were called.
fn wait_and_drop(world: &World, waiters: usize) -> Arc<Count> {
    let (count, _) = Count::new();
    for name in 0..waiters {
        let count = count.clone();
        wait_and(world, name, move |wait| {
            count.wake();
            drop(wait);
            if name % 1000 == 0 {
                planned_panic();
            }
        });
    }
    count
}

/// A waker that drops its future passes the lease on within its call. However many do, and even if some panic, each is
/// called. The stack has less than 100 bytes for each, so the calls must not nest without a limit.
#[test]
fn inv_32_any_number_of_wakers_may_drop_their_futures() {
    let wakers = |world: World| {
        let lease = world.acquire("1", 1);
        let woken = wait_and_drop(&world, 10_000);
        lease.release().unwrap();
        assert_eq!(woken.get(), 10_000);
        assert!(is_idle(&world));
    };
    let thread = std::thread::Builder::new().stack_size(900_000);
    thread.spawn(move || on_both_tiers(wakers)).unwrap().join().unwrap();
}

/// The same when a thread ends, and the lease is released while its thread-locals are dropped.
#[test]
fn inv_32_wakers_are_called_while_their_thread_ends() {
    thread_local!(static KEPT: RefCell<Vec<Lease<u64>>> = const { RefCell::new(Vec::new()) });
    on_both_tiers(|world| {
        let run = || {
            // Dropped last, because it is used first.
            KEPT.with_borrow_mut(|kept| {
                // Nested calls of wakers initialise the library's thread-locals.
                let first = world.acquire("1", 1);
                let woken = wait_and_drop(&world, 3);
                drop(first);
                assert_eq!(woken.get(), 3);
                kept.push(world.acquire("1", 1));
            });
            wait_and_drop(&world, 10)
        };
        let woken = std::thread::scope(|scope| spawn_in(scope, run).join().unwrap());
        assert_eq!(woken.get(), 10);
        assert!(is_idle(&world));
    });
}

/// If a waker panics, the others are still woken, and leases are still renewed in the background.
#[test]
fn inv_32_timers_go_on_after_a_panic() {
    watched_on_both_tiers(|world| {
        let last = world.leases.holder("bob", DAY).acquire(99).wait().unwrap();
        // Each request holds a key that no other holder wants, and waits for the last one.
        let mut waits: Vec<_> = (0..6).map(|n| world.holder("ann").acquire_all([n, 99])).collect();
        let counts: Vec<_> = (0..6).map(|_| Count::new()).collect();
        for (n, wait) in waits.iter_mut().enumerate() {
            let (count, inner) = (counts[n].0.clone(), world.table.downgrade());
            let waker = odd(Op::Wake, move || {
                count.wake();
                let _ = inner.upgrade().map(|table| table.sweep(1));
                if n % 2 == 0 {
                    planned_panic();
                }
            });
            assert!(poll_by(wait, &waker).is_pending());
        }
        world.pass(5 * TERM);
        assert_eq!(world.leases.holdings().len(), 7, "all are kept");
        drop(world.leases.close());
        assert!(counts.iter().all(|(count, _)| count.get() >= 1));
        drop(last);
    });
}

/// The timers have the last waker of a request with a timeout. When it is dropped, it sets another timer.
#[test]
fn inv_32_a_waker_that_a_timer_drops_may_set_a_timer() {
    struct Asks(World, Sender<()>);
    #[expect(clippy::manual_noop_waker, reason = "its destructor acts")]
    impl Wake for Asks {
        fn wake(self: Arc<Self>) {}
    }
    impl Drop for Asks {
        fn drop(&mut self) {
            is_pending(&mut request(&self.0, 3).timeout(TERM));
            self.1.send(()).unwrap();
        }
    }
    watched_on_both_tiers(|world| {
        let _lease = world.acquire("1", 1);
        let (sender, dropped) = channel();
        let mut wait = request(&world, 2).timeout(TERM);
        let waker = Waker::from(Arc::new(Asks(world.clone(), sender)));
        assert!(poll_by(&mut wait, &waker).is_pending());
        drop(waker);
        assert!(dropped.try_recv().is_err(), "the request has it");
        drop(wait);
        assert!(dropped.try_recv().is_ok());
    });
}
