//! Which threads a pool starts and ends, and what it does if the system refuses one.

use std::hint::black_box;
use std::sync::Arc;
use std::task::Waker;
use std::thread;
use std::time::Duration;

use leasehold::pool::{Pool, PoolError};
use leasehold::runner::RunError;

use super::{Gated, Rig};
use crate::support::channel::channel;
use crate::support::hazards::{Allowance, OnDrop, PATIENCE, Trap, eventually, resolve};
use crate::support::{TERM, Task};

#[test]
fn threads_have_the_name_and_the_stack_that_were_set() {
    let pool = Pool::builder(1, TERM).thread_name("renderer").thread_stack_size(64 << 20);
    let run = pool.build().unwrap().run(|_| {
        black_box(&[black_box(1_u8); 4 << 20]);
        thread::current().name().map(String::from)
    });
    assert_eq!(run.wait(), Ok(Some("renderer".into())));
}

#[test]
fn idle_threads_exit_except_for_one() {
    let (rig, alive) = (Rig::new(8), Arc::new(()));
    let all_run = Arc::new(std::sync::Barrier::new(5));
    let runs = [(); 5].map(|()| {
        let (alive, all_run) = (alive.clone(), all_run.clone());
        rig.pool.run(move |_| _ = (OnDrop::new(|| drop(alive)).keep_until_exit(), all_run.wait()))
    });
    runs.into_iter().for_each(|run| resolve(run).unwrap());
    rig.world.jump(Duration::from_secs(9));
    assert_eq!(rig.submit(None, 1).finish(), Ok(1));
    assert_eq!(Arc::strong_count(&alive), 1 + 5);
    eventually("four threads exit", || {
        rig.world.jump(Duration::from_secs(1));
        Arc::strong_count(&alive) == 1 + 1
    });
    assert_eq!([(); 8].map(|()| rig.start(None).0).map(Gated::finish), [const { Ok(7) }; 8]);
}

#[test]
fn a_pool_does_not_start_without_its_first_two_threads() {
    for allowed in [0, 1] {
        let (system, alive) = (Allowance::of(allowed).gate(), Arc::new(()));
        let held = alive.clone();
        let pool = Pool::builder(8, TERM).thread_gate(move || system().map(|()| _ = &held)).build();
        assert!(matches!(pool, Err(RunError::Failed(text)) if text.contains("thread of the pool")));
        eventually("nothing of the pool is left", || Arc::strong_count(&alive) == 1);
    }
}

#[test]
fn a_pool_works_with_the_threads_that_it_gets_and_recovers() {
    let system = Allowance::of(3);
    let rig = Rig::with(8, |pool| pool.thread_gate(system.gate()));
    let [first, rest @ ..] = [(); 9].map(|()| rig.submit(None, 7));
    rig.reaches([7, 2, 0]);
    assert_eq!(first.finish(), Ok(7));
    rig.reaches([6, 2, 0]);
    // The clock stands still, and nothing sweeps.
    system.lift();
    rig.reaches([0, 8, 0]);
    assert_eq!(rest.map(Gated::finish), [const { Ok(7) }; 8]);
}

#[test]
fn callers_are_told_if_a_hung_thread_cannot_be_replaced() {
    let system = Allowance::of(2);
    let rig = Rig::with(1, |pool| pool.thread_gate(system.gate()));
    let ((hung, _), queued) = (rig.start(None), rig.submit(None, 0));
    rig.expire();
    assert_eq!(resolve(hung.run), Err(PoolError::Hung));
    assert_eq!(resolve(queued.run), Err(PoolError::Exhausted));
    assert_eq!(rig.submit(None, 0).finish(), Err(PoolError::Exhausted));
    system.lift();
    assert_eq!(rig.submit(None, 8).finish(), Ok(8));
    queued.gate.assert_never_starts();
}

#[test]
fn deadlines_on_the_system_clock_need_no_further_thread() {
    // No scan of the leases wakes the supervisor within the test's patience.
    let pool = Pool::builder(1, PATIENCE * 10).thread_gate(Allowance::of(2).gate());
    let (pool, (value, trap)) = (pool.build().unwrap(), Trap::new());
    let stuck = pool.run(|_| drop(value));
    trap.entered();
    // Several, as a supervisor that is still awake needs no wake-up.
    for _ in 0..5 {
        let impatient = pool.run(|_| ()).timeout(Duration::from_millis(5));
        assert_eq!(resolve(impatient), Err(PoolError::TimedOut));
    }
    resolve(pool.shutdown(Duration::from_millis(100)));
    assert_eq!(stuck.wait(), Err(PoolError::Interrupted));
}

/// On the system clock, the supervisor fires the timeouts, in turns of 2,048.
#[test]
fn thousands_of_timeouts_wake_their_latest_wakers_after_an_earlier_one_was_cancelled() {
    let pool = Pool::builder(1, 100 * TERM).max_capacity(5_000).build().unwrap();
    let (_gate, closed) = channel::<()>();
    let _busy = pool.run(move |_| closed.recv().is_ok());
    let submit = |millis| Task::new(pool.run(|_| ()).timeout(Duration::from_millis(millis)));
    submit(20).poll();
    let mut tasks = Vec::from_iter((0..3_000).map(|_| submit(100)));
    // On a slow machine, a timeout can pass between the two polls.
    tasks.retain_mut(|task| task.poll_with(Waker::noop()).is_none() && task.poll().is_none());
    eventually("all tasks are woken", || tasks.iter().all(Task::is_woken));
    assert!(tasks.iter_mut().all(|task| task.poll() == Some(Err(PoolError::TimedOut))));
}
