//! Wakers whose code panics, blocks, or uses the table, when they are woken, cloned or dropped.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::task::{RawWaker, RawWakerVTable};

use leasehold::table::Revoke;

use super::*;
use crate::support::ends::sweep_all;
use crate::support::keys::planned_panic;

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

/// Does everything that uses a waiter's waker: a poll, a poll with another waker, a grant, and a drop.
fn exercise(table: &Table, op: Op, how: usize, run: impl FnOnce() + Send + 'static) {
    let lease = table.try_acquire(&1, holder(1), TERM).unwrap();
    let waker = odd(op, run);
    let mut victim = table.queued(&1, holder(2), TERM);
    let mut behind = table.queued(&1, holder(3), TERM);
    let step = |run: &mut dyn FnMut()| drop(catch_unwind(AssertUnwindSafe(run)));
    // The request may be granted at once, if the waker ended the lease.
    step(&mut || drop(poll_by(&mut victim, &waker)));
    let mut early = None;
    step(&mut || early = Some(poll(&mut behind)));
    match how {
        // Another waker replaces the odd one.
        0 => step(&mut || drop(poll(&mut victim))),
        1 => step(&mut || _ = table.revoke(&1, Revoke::Now)),
        _ => {}
    }
    let mut victim = Some(victim);
    step(&mut || victim = None);
    step(&mut || _ = table.revoke(&1, Revoke::Now));
    drop(lease);
    // Whatever the odd waker did, the other request is served.
    let mut other = loop {
        match early.take().unwrap_or_else(|| poll(&mut behind)) {
            Poll::Ready(lease) => break Some(lease.unwrap()),
            Poll::Pending => _ = table.revoke(&1, Revoke::Now),
        }
    };
    assert_eq!(other.take().unwrap().holder(), holder(3), "{op:?} {how}");
    let mut waker = Some(waker);
    step(&mut || waker = None);
    assert!(table.waiting().is_empty(), "{op:?} {how}");
}

#[test]
fn inv_32_a_waker_that_panics_harms_no_other_request() {
    for op in OPS {
        for how in 0..3 {
            let (table, _clock) = by_hand();
            exercise(&table, op, how, || planned_panic());
            assert!(table.try_acquire(&1, holder(5), TERM).is_ok());
        }
    }
}

/// Does everything that locks the wait lists.
fn use_all_of(table: &Table, clock: &ManualClock) {
    drop(table.try_acquire(&1, holder(7), TERM));
    let me = leases(table).holder("ann", TERM);
    drop(me.acquire(1).timeout(Duration::ZERO).wait());
    drop(me.acquire_all([1, 2, 3]).timeout(Duration::ZERO).wait());
    let mut one = table.queued(&1, holder(8), TERM);
    let mut all = me.acquire_all([1, 2]);
    let (_, waker) = Count::new();
    if poll(&mut one).is_pending() {
        let _ = poll_by(&mut one, &waker);
    }
    if poll(&mut all).is_pending() {
        let _ = poll_by(&mut all, &waker);
    }
    drop((one, all));
    let _ = (table.waiters(&1), table.waiting(), table.circles(), table.memory_bytes());
    let _ = (table.inspect(&1), table.len(), table.sweep(10));
    clock.advance_ticks(1);
    _ = table.revoke(&1, Revoke::Now);
    churn(table, 1000, SLOTS);
}

#[test]
fn inv_32_a_waker_may_use_the_table() {
    for op in OPS {
        for how in 0..3 {
            watched(move || {
                let (table, clock) = by_hand();
                let ran = Arc::new(AtomicU64::new(0));
                let (inner, inner_clock, runs) = (table.clone(), clock.clone(), ran.clone());
                exercise(&table, op, how, move || {
                    use_all_of(&inner, &inner_clock);
                    runs.fetch_add(1, SeqCst);
                });
                let must = op != Op::Wake || how == 1;
                assert!(!must || ran.load(SeqCst) == 1, "{op:?} {how}");
            });
        }
    }
}

/// The waker is called in a sweep, in a close, and in the requests of other holders.
#[test]
fn inv_32_a_waker_may_use_the_table_wherever_it_is_woken() {
    let ends: [fn(&Table, &ManualClock); 4] = [
        |table, clock| {
            clock.advance(TERM + TICK);
            _ = table.sweep(10).unwrap();
        },
        |table, clock| {
            clock.advance(TERM + TICK);
            drop(table.try_acquire(&1, holder(9), TERM));
        },
        |table, clock| {
            clock.advance(TERM + TICK);
            drop(poll(&mut table.queued(&1, holder(9), TERM)));
        },
        |table, _| table.close(),
    ];
    for (way, end) in ends.into_iter().enumerate() {
        for panics in [false, true] {
            watched(move || {
                let (table, clock) = by_hand();
                std::mem::forget(table.try_acquire(&1, holder(1), TERM).unwrap());
                let (inner, inner_clock) = (table.clone(), clock.clone());
                let ran = Arc::new(AtomicU64::new(0));
                let runs = ran.clone();
                let waker = odd(Op::Wake, move || {
                    runs.fetch_add(1, SeqCst);
                    if panics {
                        planned_panic();
                    }
                    if !inner.is_closed() {
                        use_all_of(&inner, &inner_clock);
                    }
                    inner.close();
                });
                let mut wait = table.queued(&1, holder(2), TERM);
                assert!(poll_by(&mut wait, &waker).is_pending());
                let mut behind = table.queued(&1, holder(3), TERM);
                let (count, waker) = Count::new();
                assert!(poll_by(&mut behind, &waker).is_pending());
                end(&table, &clock);
                assert_eq!(ran.load(SeqCst), 1, "way {way}");
                drop(wait);
                assert_eq!(count.get(), 1, "way {way}: the next waiter is woken, too");
            });
        }
    }
}

/// If a waker blocks in `wake`, only the thread that called it waits.
#[test]
fn inv_32_a_waker_that_blocks_holds_no_lock() {
    for sweeps in [false, true] {
        watched(move || {
            let (table, clock) = by_hand();
            std::mem::forget(table.try_acquire(&1, holder(1), TERM).unwrap());
            let (sender, blocked) = mpsc::channel();
            let (resume, resumed) = mpsc::channel::<()>();
            let waker = odd(Op::Wake, move || {
                sender.send(()).unwrap();
                let _ = resumed.recv();
            });
            let mut wait = table.queued_owned(&1, holder(2), TERM);
            assert!(poll_by(&mut wait, &waker).is_pending());
            let mut behind = table.queued(&1, holder(3), TERM);
            is_pending(&mut behind);
            clock.advance(TERM + TICK);
            let other = table.clone();
            let victim = std::thread::spawn(move || {
                if sweeps {
                    _ = other.sweep(10).unwrap();
                } else {
                    drop(other.try_acquire(&1, holder(9), TERM));
                }
            });
            blocked.recv_timeout(LONG).expect("it is woken");
            // All others go on, also with this resource, this shard, and the request that was woken.
            let lease = granted(&mut wait);
            lease.renew(2 * TERM).unwrap();
            drop(table.try_acquire(&2, holder(5), TERM).unwrap());
            assert_eq!(refusal(table.try_acquire(&1, holder(5), TERM)).waiters, 1);
            lease.release().unwrap();
            granted(&mut behind).release().unwrap();
            churn(&table, 1000, 4 * SLOTS);
            assert!(table.is_empty());
            drop(resume);
            victim.join().unwrap();
            sweep_all(&table, 10);
        });
    }
}

/// Each waker polls its request and releases the lease, which wakes the next waiter. No lock may be held meanwhile.
#[test]
fn inv_32_each_waker_may_release_its_lease() {
    watched(|| {
        let (table, _clock) = by_hand();
        let lease = table.try_acquire(&1, holder(1), TERM).unwrap();
        let served = Arc::new(AtomicU64::new(0));
        for n in 0..50 {
            let mut wait = table.queued_owned(&1, holder(2 + n), TERM);
            let (slot, in_waker) = (Arc::new(Mutex::new(None)), served.clone());
            let mine: Arc<Mutex<Option<_>>> = slot.clone();
            let waker = odd(Op::Wake, move || {
                let mut wait = mine.lock().unwrap().take().unwrap();
                let lease: Owned = granted(&mut wait);
                assert_eq!(lease.holder(), holder(2 + in_waker.fetch_add(1, SeqCst)));
                lease.release().unwrap();
            });
            assert!(poll_by(&mut wait, &waker).is_pending());
            *slot.lock().unwrap() = Some(wait);
        }
        lease.release().unwrap();
        assert_eq!(served.load(SeqCst), 50);
        assert!(table.is_empty());
    });
}

/// A waker that drops its future passes the lease on within its call. However many do, and even if some panic, each is
/// called. The thread has a small stack, so the calls must not nest without a limit.
#[test]
fn inv_32_any_number_of_wakers_may_drop_their_futures() {
    let wakers = || {
        let (table, _clock) = by_hand();
        let lease = table.try_acquire_owned(&1, holder(1), TERM).unwrap();
        let woken = wait_and_drop(&table, 100_000);
        lease.release().unwrap();
        assert_eq!(woken.load(SeqCst), 100_000);
        assert!(table.is_empty() && table.waiting().is_empty());
    };
    std::thread::Builder::new().stack_size(2 << 20).spawn(wakers).unwrap().join().unwrap();
}

/// The same when a thread ends, and the lease is released while its thread-locals are dropped.
#[test]
fn inv_32_wakers_are_called_while_their_thread_ends() {
    thread_local!(static KEPT: RefCell<Vec<Owned>> = const { RefCell::new(Vec::new()) });
    let (table, _clock) = by_hand();
    let woken = std::thread::scope(|scope| {
        let waiting = scope.spawn(|| {
            // Dropped last, because it is used first.
            KEPT.with_borrow_mut(|kept| {
                kept.push(table.try_acquire_owned(&1, holder(1), TERM).unwrap());
            });
            let other = table.try_acquire_owned(&2, holder(1), TERM).unwrap();
            let mut behind = table.queued_owned(&2, holder(2), TERM);
            let inner = table.clone();
            let nested = odd(Op::Wake, move || _ = inner.revoke(&2, Revoke::Now));
            assert!(poll_by(&mut behind, &nested).is_pending());
            let (count, waker) = Count::new();
            let mut last = table.queued_owned(&2, holder(3), TERM);
            assert!(poll_by(&mut last, &waker).is_pending());
            other.release().unwrap();
            assert_eq!(count.get(), 1);
            wait_and_drop(&table, 10)
        });
        waiting.join().unwrap()
    });
    assert_eq!(woken.load(SeqCst), 10);
    assert!(table.inspect(&1).is_none());
}

/// Queues `waiters` requests for resource 1. Their wakers drop their futures, and some of them panic then. Returns how
/// many were called.
fn wait_and_drop(table: &Table, waiters: u64) -> Arc<AtomicU64> {
    let woken = Arc::new(AtomicU64::new(0));
    for n in 0..waiters {
        let mut wait = Box::pin(table.queued_owned(&1, holder(2 + n), TERM));
        let (slot, in_waker) = (Arc::new(Mutex::new(None)), woken.clone());
        let mine: Arc<Mutex<Option<_>>> = slot.clone();
        let waker = odd(Op::Wake, move || {
            in_waker.fetch_add(1, SeqCst);
            let wait = mine.lock().unwrap().take();
            drop(wait);
            if n % 1000 == 0 {
                planned_panic();
            }
        });
        assert!(poll_by(&mut wait, &waker).is_pending());
        *slot.lock().unwrap() = Some(wait);
    }
    woken
}

/// If a waker panics, the others are still woken, and leases are still renewed in the background.
#[test]
fn inv_32_timers_go_on_after_a_panic() {
    watched(|| {
        let (table, clock) = by_hand();
        let leases = leases(&table);
        let last = table.try_acquire(&99, holder(1), DAY).unwrap();
        // Each request holds a key that no other holder wants, and waits for the last one.
        let mut waits: Vec<_> =
            (0..6).map(|n| leases.holder("ann", TERM).acquire_all([n, 99])).collect();
        let counts: Vec<_> = (0..6).map(|_| Count::new()).collect();
        for (n, wait) in waits.iter_mut().enumerate() {
            let (count, inner) = (counts[n].0.clone(), table.downgrade());
            let waker = odd(Op::Wake, move || {
                count.0.fetch_add(1, SeqCst);
                let _ = inner.upgrade().map(|table| table.sweep(1));
                if n % 2 == 0 {
                    planned_panic();
                }
            });
            assert!(poll_by(wait, &waker).is_pending());
        }
        for _ in 0..20 {
            clock.advance(TERM / 4);
            sweep_all(&table, 10);
        }
        assert_eq!(table.len(), 7, "all are kept");
        table.close();
        assert!(counts.iter().all(|(count, _)| count.get() >= 1));
        last.release().unwrap();
    });
}

/// The timers have the last waker of a request with a time limit. When it is dropped, it sets another timer.
#[test]
fn inv_32_a_waker_that_a_timer_drops_may_set_a_timer() {
    struct Asks(leasehold::Leases<u64>, mpsc::Sender<()>);
    impl Wake for Asks {
        fn wake(self: Arc<Self>) {}
    }
    impl Drop for Asks {
        fn drop(&mut self) {
            is_pending(&mut self.0.holder("bob", TERM).acquire(1).timeout(TERM));
            self.1.send(()).unwrap();
        }
    }
    watched(|| {
        let (table, _clock) = by_hand();
        let _lease = table.try_acquire(&1, holder(1), TERM).unwrap();
        let (sender, dropped) = mpsc::channel();
        let mut wait = leases(&table).holder("ann", TERM).acquire(1).timeout(TERM);
        let waker = Waker::from(Arc::new(Asks(leases(&table), sender)));
        assert!(poll_by(&mut wait, &waker).is_pending());
        drop(waker);
        assert!(dropped.try_recv().is_err(), "the request has it");
        drop(wait);
        assert!(dropped.try_recv().is_ok());
    });
}
