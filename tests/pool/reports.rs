//! Faults that were reported against other thread pools.

use leasehold::pool::PoolError;

use super::{Gated, PATIENCE, Rig};
use crate::support::{TERM, TICK, Task};

/// SUCHMOKUO/node-worker-threads-pool#13
#[test]
fn after_every_thread_has_hung_eight_closures_still_run_at_a_time() {
    let rig = Rig::new(8);
    let hung = [(); 8].map(|()| rig.start(None).0);
    rig.expire();
    let _gates = hung.map(|Gated { run, gate }| {
        assert_eq!(run.timeout(PATIENCE).wait(), Err(PoolError::Hung));
        gate
    });
    let (next, ninth) = ([(); 8].map(|()| rig.start(None).0), rig.submit(None, 9));
    rig.reaches([1, 8, 8]);
    assert_eq!(next.map(Gated::finish), [const { Ok(7) }; 8]);
    assert_eq!(ninth.finish(), Ok(9));
}

/// chrisbenincasa/tunarr#2090
#[test]
fn work_behind_a_hung_closure_finishes_also_with_the_same_key() {
    let rig = Rig::new(1);
    let (_hung, _) = rig.start(Some(1));
    let behind = [rig.submit(None, 1), rig.submit(Some(1), 2), rig.submit(Some(1), 3)];
    rig.expire();
    assert_eq!(behind.map(Gated::finish), [Ok(1), Ok(2), Ok(3)]);
}

/// TheHive-Project/Cortex#410
#[test]
fn a_hang_is_reported_in_time_while_all_threads_are_busy() {
    let rig = Rig::with(2, |pool| pool.max_hung_threads(0));
    let ((hung, _), (busy, work)) = (rig.start(None), rig.start(None));
    let _backlog = [(); 10].map(|()| rig.submit(None, 0));
    work.renew_for(TERM * 9).unwrap();
    rig.world.pass(TERM * 9 / 8);
    assert_eq!(hung.run.timeout(PATIENCE).wait(), Err(PoolError::Hung));
    assert_eq!(busy.finish(), Ok(7));
}

/// sfackler/scheduled-thread-pool#13
#[test]
fn work_whose_caller_has_timed_out_or_left_is_never_started() {
    let rig = Rig::with(1, |pool| pool.max_capacity(4));
    let (first, _) = rig.start(Some(1));
    let [thread, task, left] = [None, None, Some(1)].map(|key| rig.submit(key, 0));
    assert_eq!(thread.run.timeout(TICK).wait(), Err(PoolError::TimedOut));
    let mut waiting = Task::waiting(task.run.timeout(TERM / 2));
    rig.world.jump(TERM / 2 + TICK);
    assert_eq!(waiting.run(), Some(Err(PoolError::TimedOut)));
    assert_eq!(Task::waiting(left.run).cancel(), 0);
    assert_eq!(rig.pool.stats().queued, 0, "their capacity is free");
    assert_eq!(first.finish(), Ok(7));
    [thread.gate, task.gate, left.gate].iter().for_each(|gate| gate.assert_never_starts());
}

/// The same, for a caller that polls once and then takes another branch of a `select!`.
#[test]
fn a_timeout_cancels_the_closure_although_its_caller_is_not_polled() {
    let rig = Rig::new(1);
    let ((first, work), queued) = (rig.start(None), rig.submit(None, 0));
    let mut runs = [first.run, queued.run].map(|run| Task::waiting(run.timeout(TERM / 2)));
    rig.world.jump(TERM / 2);
    assert!(!work.is_cancelled());
    rig.world.jump(TICK);
    assert!(work.is_cancelled());
    drop(first.gate);
    queued.gate.assert_never_starts();
    assert_eq!(runs[1].run(), Some(Err(PoolError::TimedOut)));
}

#[test]
fn detaching_a_closure_lifts_its_timeout() {
    let rig = Rig::new(1);
    let (first, queued) = (rig.start(None).0, rig.submit(None, 0));
    let mut run = queued.run.timeout(TICK);
    drop(Task::waiting(&mut run));
    run.detach().unwrap();
    rig.world.jump(TERM / 2);
    assert_eq!(first.finish(), Ok(7));
    assert!(!queued.gate.started().is_cancelled());
}

/// rust-lang/rls#702
#[test]
fn a_stream_of_hanging_work_hits_the_bounds_on_the_queue_and_on_threads() {
    let rig = Rig::with(1, |pool| pool.max_capacity(2).max_hung_threads(2));
    let (mut gates, mut next) = (Vec::new(), rig.submit(None, 0));
    for _ in 0..3 {
        next.gate.started();
        let Gated { run, gate } = std::mem::replace(&mut next, rig.submit(None, 0));
        assert_eq!(rig.submit(None, 0).finish(), Err(PoolError::Full));
        rig.expire();
        assert_eq!(run.timeout(PATIENCE).wait(), Err(PoolError::Hung));
        gates.push(gate);
    }
    next.gate.assert_never_starts();
    assert_eq!(next.finish(), Err(PoolError::Exhausted));
    assert_eq!(rig.pool.run(|_| ()).detach(), Err(PoolError::Exhausted));
    assert!(PoolError::Exhausted.to_string().contains("`max_hung_threads`"));

    gates.pop();
    rig.reaches([0, 0, 2]);
    assert_eq!(rig.submit(None, 5).finish(), Ok(5));
}
