//! Threads that stop inside an operation, while another one churns through new keys.
//!
//! - 41: everything stays correct, and such a thread holds back only the pages of its operation.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};
use std::thread::JoinHandle;

use crate::support::channel::{Sender, channel};
use crate::support::keys::{Census, Odd, Op, has_acted, meanwhile, planned_panic};
use crate::support::own_process;
use crate::support::table::*;
use crate::support::threads::spawn;
use leasehold::Token;
use leasehold::clock::ManualClock;
use leasehold::table::{Causes, Revoke};

/// The size of a page with `Odd` keys, in bytes.
const PAGE: usize = 64 + (24 + size_of::<Odd>()) * SLOTS as usize;
/// The first key of the churn. The tests watch smaller ones.
const CHURNED: u64 = 1000;
/// After so many replacements, a page that no thread protects has been reused. Pages are reclaimed in batches.
const UNTIL_REUSE: u64 = 16;

/// A table whose one page is replaced again and again.
struct Scene {
    table: Table<Odd>,
    clock: ManualClock,
    census: Arc<Census>,
    next_key: AtomicU64,
    /// The watched keys of which an instance was dropped.
    dropped: Arc<Mutex<Vec<u64>>>,
}

impl Scene {
    fn new() -> Arc<Self> {
        let clock = ManualClock::new();
        let census = Census::new();
        let dropped = Arc::new(Mutex::new(Vec::new()));
        let record = dropped.clone();
        census.plan(move |op, id| {
            if op == Op::Drop && id < CHURNED {
                record.lock().unwrap().push(id);
            }
        });
        let table = build(&clock, |setup| {
            setup.shards(1).retention(TICK).sweep_by_hand().events(Causes::ALL)
        });
        Arc::new(Self { table, clock, census, next_key: CHURNED.into(), dropped })
    }

    /// Acquires and releases enough new keys to replace the page `times` times. Every idle key is evicted.
    fn churn(&self, times: u64) {
        for _ in 0..times * SLOTS {
            self.clock.advance(8 * TICK);
            let key = Odd::new(self.next_key.fetch_add(1, SeqCst), &self.census);
            self.table.try_acquire(&key, holder(1), 4 * TICK).unwrap().release().unwrap();
        }
    }

    /// Puts an idle key into the table, and returns an instance that is never dropped.
    fn insert(&self, id: u64) -> &'static Odd {
        let key = Box::leak(Box::new(Odd::new(id, &self.census)));
        self.table.try_acquire(&*key, holder(1), TICK).unwrap().release().unwrap();
        key
    }

    /// Returns whether the table has dropped its instance of a key, which it does when it reuses the key's page.
    fn has_dropped(&self, id: u64) -> bool {
        self.dropped.lock().unwrap().contains(&id)
    }
}

/// A thread that is blocked in the code of a key.
struct Stopped {
    resume: Sender<()>,
    thread: JoinHandle<()>,
}

/// When a thread makes its call.
#[derive(Clone, Copy)]
enum When {
    Running,
    /// In the destructor of a thread-local, after the thread has given up its number.
    Ending,
}

impl Stopped {
    /// Runs `call` on a new thread, and returns when that has stopped in its first `op` on a key.
    fn at(op: Op, when: When, call: impl FnOnce() + Send + 'static) -> Self {
        let (entered, has_entered) = channel();
        let (resume, resumed) = channel::<()>();
        let thread = spawn(move || {
            let stop = move || {
                entered.send(()).unwrap();
                let _ = resumed.recv();
            };
            meanwhile(op, stop);
            match when {
                When::Running => call(),
                When::Ending => call_when_ending(call),
            }
        });
        has_entered.recv().unwrap();
        Self { resume, thread }
    }

    fn resume(self) {
        drop(self.resume);
        self.thread.join().unwrap();
    }
}

/// Runs `call` in the destructor of a thread-local. Where destructors run in reverse order, as on Linux, the thread has
/// no number by then.
fn call_when_ending(call: impl FnOnce() + 'static) {
    struct Last(Option<Box<dyn FnOnce()>>);
    impl Drop for Last {
        fn drop(&mut self) {
            self.0.take().unwrap()();
        }
    }
    thread_local!(static LAST: RefCell<Last> = const { RefCell::new(Last(None)) });
    LAST.with_borrow_mut(|last| last.0 = Some(Box::new(call)));
    churn(&table::<u64>().0, 0, 1);
}

/// Stops a thread while it compares a key with the one in the table.
fn stop_in_a_lookup(scene: &Arc<Scene>, id: u64, when: When) -> Stopped {
    let key = scene.insert(id);
    let table = scene.table.clone();
    Stopped::at(Op::Eq, when, move || assert!(table.inspect(key).is_none()))
}

/// Asserts that a long churn takes at most this many pages more.
#[track_caller]
fn assert_churn_is_flat(scene: &Scene, pages: usize) {
    let before = scene.table.memory_bytes();
    scene.churn(200);
    let after = scene.table.memory_bytes();
    assert!(after <= before + pages * PAGE, "{before} bytes, then {after}");
}

#[test]
fn inv_41_a_stopped_lookup_holds_back_its_page_and_no_other() {
    own_process!();
    // The order of destructors is known only for Linux.
    let ending = cfg!(target_os = "linux").then_some(When::Ending);
    for when in [When::Running].into_iter().chain(ending) {
        let scene = Scene::new();
        scene.churn(UNTIL_REUSE);
        let stopped = stop_in_a_lookup(&scene, 1, when);
        assert_churn_is_flat(&scene, 4);
        assert!(!scene.has_dropped(1), "the stopped thread is comparing that key");
        stopped.resume();
        scene.churn(8);
        assert!(scene.has_dropped(1), "the page is in use again");
    }
}

/// The first `Clone` is of the inserted key. The first `Drop` is inside a page replacement, which the other thread
/// finishes.
#[test]
fn inv_41_a_stopped_insertion_or_replacement_holds_back_a_few_pages() {
    own_process!();
    for op in [Op::Clone, Op::Drop] {
        let scene = Scene::new();
        scene.churn(UNTIL_REUSE);
        let other = scene.clone();
        let stopped = Stopped::at(op, When::Running, move || {
            for id in 0..2 * SLOTS {
                other.clock.advance(8 * TICK);
                other.insert(id);
            }
        });
        assert_churn_is_flat(&scene, 4);
        stopped.resume();
        scene.census.assert_none_dropped_twice();
    }
}

#[test]
fn inv_41_many_stopped_threads_hold_back_a_page_each() {
    own_process!();
    const THREADS: u64 = 100;
    let scene = Scene::new();
    let stop = |id| {
        scene.churn(2);
        stop_in_a_lookup(&scene, id, When::Running)
    };
    let stopped = Vec::from_iter((0..THREADS).map(stop));
    // The batch of retired pages grows with the threads, and a chunk adds up to a quarter.
    assert_churn_is_flat(&scene, THREADS as usize * 2 / 3);
    assert!((0..THREADS).all(|id| !scene.has_dropped(id)));
    stopped.into_iter().for_each(Stopped::resume);
    scene.churn(3 * THREADS);
    assert!((0..THREADS).all(|id| scene.has_dropped(id)));
}

/// Each level takes a hazard pointer, so the inner ones borrow spares.
#[test]
fn a_key_whose_eq_calls_the_table_keeps_every_outer_page() {
    const DEPTH: u64 = 10;
    fn descend(scene: Arc<Scene>, level: u64) {
        scene.churn(UNTIL_REUSE);
        assert!((0..level).all(|outer| !scene.has_dropped(outer)));
        if level < DEPTH {
            let key = scene.insert(level);
            let inner = scene.clone();
            meanwhile(Op::Eq, move || descend(inner, level + 1));
            assert!(scene.table.inspect(key).is_none());
            // The inner calls have ended their own protections, and no other.
            scene.churn(UNTIL_REUSE);
            assert!((0..level).all(|outer| !scene.has_dropped(outer)));
        }
    }
    own_process!();
    let scene = Scene::new();
    descend(scene.clone(), 0);
    scene.churn(4 * DEPTH);
    assert!((0..DEPTH).all(|id| scene.has_dropped(id)));
}

/// A call for each way in which a page is protected while a key is compared.
const LOOKUPS: [fn(&Table<Odd>, &Odd); 4] = [
    |table, key| _ = table.inspect(key),
    |table, key| _ = table.revoke(key, Revoke::Now),
    |table, key| _ = table.try_acquire(key, holder(1), TICK),
    |table, key| _ = table.renew_by_key(key, Token::new(1).unwrap(), TICK),
];

#[test]
fn a_key_whose_eq_panics_leaves_no_page_protected() {
    own_process!();
    for lookup in LOOKUPS {
        let scene = Scene::new();
        let key = scene.insert(1);
        meanwhile(Op::Eq, || planned_panic());
        assert!(catch_unwind(AssertUnwindSafe(|| lookup(&scene.table, key))).is_err());
        scene.churn(UNTIL_REUSE);
        assert!(scene.has_dropped(1));
    }
}

#[test]
fn a_key_whose_eq_acquires_other_keys_stays_protected() {
    own_process!();
    for lookup in LOOKUPS {
        let scene = Scene::new();
        let key = scene.insert(1);
        let inner = scene.clone();
        meanwhile(Op::Eq, move || {
            inner.churn(UNTIL_REUSE);
            assert!(!inner.has_dropped(1), "it is being compared");
        });
        lookup(&scene.table, key);
        assert!(has_acted());
    }
}

#[test]
fn a_takeover_ends_its_peek_before_it_wakes_a_subscriber() {
    /// Replaces the page, which has the idle key 2.
    struct Churns(Arc<Scene>);
    impl Wake for Churns {
        fn wake(self: Arc<Self>) {
            self.0.churn(UNTIL_REUSE);
        }
    }
    own_process!();
    let scene = Scene::new();
    let key = scene.insert(1);
    scene.insert(2);
    let mut ends = scene.table.subscribe(1).unwrap();
    scene.table.try_acquire(key, holder(1), TICK).unwrap().into_grant();
    scene.clock.advance(2 * TICK);
    let waker = Waker::from(Arc::new(Churns(scene.clone())));
    assert!(pin!(ends.recv_async()).poll(&mut Context::from_waker(&waker)).is_pending());
    scene.table.try_acquire(key, holder(2), TICK).unwrap().into_grant();
    assert!(scene.has_dropped(2), "the page was reused while the waker ran");
}

/// The child has the hazard pointer, but not the thread that would clear it.
#[test]
#[cfg(target_os = "linux")]
fn a_fork_during_a_lookup_costs_the_child_one_page() {
    own_process!();
    let scene = Scene::new();
    scene.churn(UNTIL_REUSE);
    let stopped = stop_in_a_lookup(&scene, 1, When::Running);
    assert!(super::fork::succeeds_in_child(|| {
        assert_churn_is_flat(&scene, 4);
        let other = scene.clone();
        spawn(move || assert_churn_is_flat(&other, 4)).join().unwrap();
    }));
    stopped.resume();
}

#[test]
fn an_epoch_guard_of_other_code_holds_back_nothing() {
    own_process!();
    let scene = Scene::new();
    scene.churn(UNTIL_REUSE);
    let _guard = crossbeam_epoch::pin();
    assert_churn_is_flat(&scene, 2);
}

/// A waker may block, so it runs when the operation has ended its protections.
#[test]
fn readers_are_woken_under_no_pin() {
    /// Notes whether the page of the released key can be reused during the call.
    struct Reader(Arc<Scene>, Mutex<Vec<bool>>);
    impl Wake for Reader {
        fn wake(self: Arc<Self>) {
            self.0.churn(UNTIL_REUSE);
            self.1.lock().unwrap().push(self.0.has_dropped(CHURNED - 1));
        }
    }
    own_process!();
    let scene = Scene::new();
    let reader = Arc::new(Reader(scene.clone(), Mutex::default()));
    let waker = Waker::from(reader.clone());
    // It shares the page with the released key, and has no other instance that is dropped.
    scene.insert(CHURNED - 1);
    let key = Odd::new(CHURNED - 2, &scene.census);
    let lease = scene.table.try_acquire(&key, holder(1), TERM).unwrap();
    let mut subscriptions = [(); 3].map(|()| scene.table.subscribe(1).unwrap());
    let mut receiving = subscriptions.each_mut().map(|ends| Box::pin(ends.recv_async()));
    for receive in &mut receiving {
        assert!(receive.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    }
    lease.release().unwrap();
    assert_eq!(*reader.1.lock().unwrap(), [true; 3]);
}
