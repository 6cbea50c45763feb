//! The timeouts of waiting tasks, which all types keep in the same way.

use std::sync::{Arc, Mutex};
use std::task::{Wake, Waker};
use std::thread;
use std::time::{Duration, Instant};

use leasehold::KeyedLock;
use leasehold::lock::LockError;

use super::{SECOND, Time};
use crate::support::schedules::repeats;
use crate::support::{Flag, TICK, Task};

fn lock_on(time: &Time) -> KeyedLock<u64> {
    KeyedLock::new().clock_of(&time.leases)
}

/// Logs its number when it is woken.
struct Logged(u32, Arc<Mutex<Vec<u32>>>);

impl Wake for Logged {
    fn wake(self: Arc<Self>) {
        self.1.lock().unwrap().push(self.0);
    }
}

#[test]
#[ignore = "slow: it needs its full size"]
fn each_of_100_000_timeouts_fires_at_its_tick_and_in_the_order_of_arrival() {
    const WAITERS: u32 = 100_000;
    const LIMITS: u32 = 7;
    let time = Time::new();
    let lock = lock_on(&time);
    let _held = lock.lock(1).wait();
    let log = Arc::new(Mutex::new(Vec::new()));
    let seconds = |number: u32| LIMITS - number % LIMITS;
    let mut tasks = Vec::from_iter((0..WAITERS).map(|number| {
        let mut task = Task::new(lock.lock(1).timeout(seconds(number) * SECOND));
        assert!(task.poll_with(&Arc::new(Logged(number, log.clone())).into()).is_none());
        Some(task)
    }));
    // Every third request is cancelled, and leaves a stale bound behind.
    tasks.iter_mut().step_by(3).for_each(|task| *task = None);

    time.jump(TICK);
    for second in 1..=LIMITS {
        time.jump(SECOND - TICK);
        assert!(log.lock().unwrap().is_empty(), "a task was woken early");
        time.jump(TICK);
        let woken = std::mem::take(&mut *log.lock().unwrap());
        let due = (0..WAITERS).filter(|number| number % 3 != 0 && seconds(*number) == second);
        assert!(woken.iter().copied().eq(due), "after {second} s");
        for number in woken {
            let result = tasks[number as usize].take().unwrap().poll().unwrap();
            assert_eq!(result.unwrap_err(), LockError::TimedOut);
        }
    }
}

#[test]
fn only_the_latest_waker_is_kept_also_if_the_request_has_moved_to_another_thread() {
    let time = Time::new();
    let lock = lock_on(&time);
    let _held = lock.lock(1).wait();
    let mut request = lock.lock(1).timeout(2 * SECOND);
    let [first, second] = [(); 2].map(|()| Flag::new(false));
    let mut poll_with = |waker: Waker| assert!(Task::new(&mut request).poll_with(&waker).is_none());
    poll_with(first.waker());
    time.jump(SECOND);
    thread::scope(|scope| _ = scope.spawn(|| poll_with(second.waker())));
    time.jump(SECOND + TICK);
    assert_eq!((first.is_set(), second.is_set()), (false, true));
    assert_eq!(Task::new(request).poll().unwrap().unwrap_err(), LockError::TimedOut);
}

#[test]
fn a_timeout_outlasts_the_cancellation_of_an_earlier_one() {
    let time = Time::new();
    let lock = lock_on(&time);
    let _held = lock.lock(1).wait();
    let early = Task::waiting(lock.lock(1).timeout(SECOND));
    let late = Task::waiting(lock.lock(1).timeout(3 * SECOND));
    assert_eq!(early.cancel(), 0);
    time.pass(3);
    assert!(!late.is_woken());
    time.jump(TICK);
    assert!(late.is_woken());
}

/// Otherwise a paused runtime would jump to its tick.
#[test]
fn a_cancelled_timeout_leaves_nothing_scheduled_on_a_manual_clock() {
    let time = Time::new();
    let lock = lock_on(&time);
    let _held = lock.lock(1).wait();
    for _ in 0..2 {
        let task = Task::waiting(lock.lock(1).timeout(SECOND));
        assert_eq!(time.leases.sweep(), Some(SECOND + TICK));
        drop(task);
        assert_eq!(time.leases.sweep(), None);
    }
}

#[test]
fn a_cancelled_timeout_is_not_scheduled_beside_a_later_one_on_a_manual_clock() {
    let time = Time::new();
    let lock = lock_on(&time);
    let _held = lock.lock(1).wait();
    let _late = Task::waiting(lock.lock(1).timeout(100 * SECOND));
    let early = (1..100).map(|seconds| Task::waiting(lock.lock(1).timeout(seconds * SECOND)));
    drop(Vec::from_iter(early));
    assert_eq!(time.leases.sweep(), Some(100 * SECOND + TICK));
}

#[test]
fn a_request_stays_timed_out_after_the_clock_has_stepped_back() {
    let time = Time::new();
    let lock = lock_on(&time);
    let _held = lock.lock(1).wait();
    let mut task = Task::waiting(lock.lock(1).timeout(SECOND));
    time.jump(2 * SECOND);
    time.clock.step_back(2 * SECOND);
    assert_eq!(task.run().unwrap().unwrap_err(), LockError::TimedOut);
}

#[test]
fn a_timeout_outside_a_queue_fires_again_after_the_clock_has_stepped_back() {
    let time = Time::new();
    let registry = leasehold::registry::Registry::<u64, ()>::from(time.leases.clone());
    let mut task = Task::waiting(registry.find(1).timeout(SECOND));
    time.jump(2 * SECOND);
    time.clock.step_back(2 * SECOND);
    assert!(task.is_woken() && task.run().is_none());
    time.jump(2 * SECOND);
    assert!(task.run().unwrap().is_err());
}

/// Sets and cancels a timeout whenever it is woken or dropped.
struct Reentrant(Arc<KeyedLock<u64>>, Waker);

impl Wake for Reentrant {
    fn wake(self: Arc<Self>) {
        self.1.wake_by_ref();
        drop(Task::waiting(self.0.lock(2).timeout(SECOND)));
        panic!("a waker panics");
    }
}

impl Drop for Reentrant {
    fn drop(&mut self) {
        drop(Task::waiting(self.0.lock(2).timeout(SECOND)));
    }
}

#[test]
fn wakers_run_outside_the_stripes_lock_and_their_panics_stop_no_other() {
    let time = Time::new();
    let lock = Arc::new(lock_on(&time));
    let _held = lock.lock_all([1, 2]).wait();
    let flags = [(); 3].map(|()| Flag::new(false));
    let [cancelled, _first, _second] = flags.each_ref().map(|flag| {
        let mut task = Task::new(lock.lock(1).timeout(SECOND));
        assert!(task.poll_with(&Arc::new(Reentrant(lock.clone(), flag.waker())).into()).is_none());
        task
    });
    drop(cancelled);
    time.jump(2 * SECOND);
    assert_eq!(flags.each_ref().map(Flag::is_set), [false, true, true]);
}

/// With the default clock and sweeper, and more threads than stripes. A lost timeout would leave its thread parked.
#[test]
fn timeouts_fire_beside_cancelled_ones_and_never_early() {
    let lock = KeyedLock::<u64>::new();
    let _held = lock.lock(1).wait();
    let work = |thread: u64| {
        let mut random = fastrand::Rng::with_seed(thread);
        for _ in 0..repeats(25) {
            let mut limit = || Duration::from_micros(random.u64(1..4_000));
            let mut cancelled = Task::new(lock.lock(1).timeout(limit()));
            cancelled.poll();
            drop(cancelled);
            let limit = limit();
            let start = Instant::now();
            let result = pollster::block_on(lock.lock(1).timeout(limit));
            assert_eq!(result.unwrap_err(), LockError::TimedOut);
            // The clock counts whole microseconds.
            assert!(start.elapsed() + 2 * TICK >= limit);
        }
    };
    thread::scope(|scope| (0..20).for_each(|thread| _ = scope.spawn(move || work(thread))));
}
