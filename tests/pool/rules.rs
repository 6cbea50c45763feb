//! Results, panics, limits and shutdown.

use std::cell::RefCell;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use leasehold::Leases;
use leasehold::clock::{Clock, ManualClock, TickRate};
use leasehold::pool::{Pool, PoolError};
use leasehold::runner::RunError;

use super::{Gated, PATIENCE, Rig};
use crate::support::channel::{Sender, channel};
use crate::support::erased::on_clock;
use crate::support::keys::planned_panic;
use crate::support::threads::spawn_in;
use crate::support::{LIMIT, RECLAIMED, TERM, TICK, Task};

thread_local! {
    /// Disconnects its channel when the thread exits.
    static ON_EXIT: RefCell<Option<Sender<()>>> = const { RefCell::new(None) };
}

#[test]
fn invalid_settings_are_rejected() {
    let valid = || Pool::builder(1, TERM);
    for (pool, named) in [
        (Pool::builder(0, TERM), "threads"),
        (Pool::builder(1, Duration::ZERO), "term"),
        (Pool::builder(1, Duration::MAX), "term"),
        (valid().max_capacity(0), "capacities"),
        (valid().max_key_capacity(0), "capacities"),
    ] {
        let error = pool.build().unwrap_err();
        assert!(matches!(&error, RunError::Invalid(text) if text.contains(named)), "{error}");
    }
}

#[test]
fn a_panic_fails_its_caller_and_frees_the_key_and_the_thread() {
    let pool = Rig::with(1, |pool| pool.max_hung_threads(0)).pool;
    let panics = pool.run_keyed(1, |_| -> u8 { resume_unwind(Box::new("a bug")) });
    assert_eq!(pool.run_keyed(1, |_| 7).wait(), Ok(7));
    assert_eq!(panics.wait(), Err(PoolError::Panicked("a bug".into())));
}

#[test]
fn destructors_that_panic_harm_no_other_closure() {
    struct Bomb;
    impl Drop for Bomb {
        fn drop(&mut self) {
            planned_panic();
        }
    }
    let rig = Rig::with(1, |pool| pool.max_hung_threads(0));
    let (first, _) = rig.start(None);
    rig.pool.run(|_| Bomb).detach().unwrap();
    let payload = rig.pool.run(|_| -> () { resume_unwind(Box::new(Bomb)) });
    assert_eq!(first.finish(), Ok(7));
    assert_eq!(payload.wait(), Err(PoolError::Panicked("no message".into())));

    let (_running, bomb) = (rig.start(None), Bomb);
    let unstarted = [rig.pool.run(move |_| drop(bomb)), rig.pool.run(|_| ())];
    rig.pool.shutdown(Duration::ZERO).wait();
    assert_eq!(unstarted.map(|run| run.wait()), [const { Err(PoolError::Closed) }; 2]);
}

#[test]
fn a_hung_closure_that_returns_late_changes_no_result_and_ends_its_thread() {
    let rig = Rig::new(1);
    let ((on_exit, exited), (step, steps), (open, opened)) =
        (channel(), channel(), channel::<()>());
    let result = Arc::new(());
    let returned = result.clone();
    let run = rig.pool.run(move |_| {
        ON_EXIT.set(Some(on_exit));
        let _ = (step.send(()), opened.recv());
        returned
    });
    steps.recv().unwrap();
    rig.expire();
    rig.reaches([0, 0, 1]);
    drop(open);
    assert_eq!(exited.recv_timeout(PATIENCE), Err(RecvTimeoutError::Disconnected));
    assert_eq!((Arc::strong_count(&result), run.wait()), (1, Err(PoolError::Hung)));
    rig.reaches([0, 0, 0]);
}

/// The supervisor finds running closures by scans, which must come in time wherever the closure starts between two.
#[test]
fn a_hang_is_reported_when_its_lease_ends_however_long_ago_the_previous_closure_ran() {
    for eighths in 0..10 {
        let rig = Rig::new(1);
        assert_eq!(rig.start(None).0.finish(), Ok(7));
        rig.world.pass(TERM / 8 * eighths);
        let (hung, _work) = rig.start(None);
        rig.world.pass(TERM + TERM / 8);
        rig.world.jump(TICK);
        assert_eq!(hung.run.timeout(PATIENCE).wait(), Err(PoolError::Hung), "{eighths}");
    }
}

#[test]
fn the_lease_decides_even_if_no_sweep_has_noticed_its_end() {
    for (time, outcome) in
        [(TERM, Ok(7)), (LIMIT, Err(PoolError::Hung)), (RECLAIMED * 2, Err(PoolError::Hung))]
    {
        let rig = Rig::with(1, |pool| pool.max_capacity(1));
        let (running, _) = rig.start(Some(1));
        rig.world.clock.advance(time);
        // This makes the queue end a lost claim before the runner does.
        let _ = rig.pool.stats();
        assert_eq!(running.finish(), outcome);
        assert_eq!(rig.submit(Some(1), 8).finish(), Ok(8));
    }
}

#[test]
fn a_running_closure_whose_caller_has_left_is_told_and_keeps_its_key() {
    let rig = Rig::new(2);
    let ((Gated { run, gate }, work), next) = (rig.start(Some(1)), rig.submit(Some(1), 8));
    assert!(!work.is_cancelled());
    drop(run);
    assert!(work.is_cancelled() && work.renew().is_ok());
    rig.reaches([1, 1, 0]);
    drop(gate);
    assert_eq!(next.finish(), Ok(8));
}

#[test]
fn a_closure_can_submit_to_its_own_pool_but_not_wait_for_it() {
    let (pool, other) = (Rig::new(1).pool, Rig::new(1).pool);
    let own = pool.clone();
    let outer = pool.run(move |_| {
        let errors = [own.run(|_| 1).wait(), pollster::block_on(own.run(|_| 2))];
        (errors, other.run(|_| 3).wait(), own.run(|_| 4))
    });
    let (errors, of_other, inner) = outer.timeout(PATIENCE).wait().unwrap();
    assert_eq!(errors, [const { Err(PoolError::Reentrant) }; 2]);
    assert_eq!((of_other, inner.wait()), (Ok(3), Ok(4)));
}

#[test]
fn a_shutdown_finishes_the_backlog_and_does_not_wait_for_a_hung_thread() {
    let rig = Rig::new(1);
    let (_hung, _) = rig.start(None);
    let backlog = [1, 2].map(|value| rig.submit(Some(1), value));
    let mut replies = [(); 2].map(|()| rig.pool.shutdown(Duration::MAX));
    assert_eq!(rig.pool.run(|_| ()).detach(), Err(PoolError::Closed));
    rig.expire();
    assert_eq!(Task::new(&mut replies[0]).poll(), None);
    assert_eq!(backlog.map(Gated::finish), [Ok(1), Ok(2)]);
    assert_eq!(replies.map(|mut reply| reply.wait_timeout(PATIENCE)), [Some(()); 2]);
    assert_eq!(rig.pool.stats().hung, 1);
}

#[test]
fn a_shutdown_does_not_wait_when_no_thread_is_left() {
    let rig = Rig::with(1, |pool| pool.max_hung_threads(0));
    let (_hung, mut reply) = (rig.start(None), rig.pool.shutdown(Duration::MAX));
    rig.expire();
    assert_eq!(reply.wait_timeout(PATIENCE), Some(()));
}

#[test]
fn the_shortest_grace_interrupts_what_runs_and_fails_what_is_queued() {
    let rig = Rig::new(1);
    let (running, work) = rig.start(Some(1));
    let queued = [None, Some(1)].map(|key| rig.submit(key, 0));
    let mut reply = rig.pool.shutdown(TERM * 9);
    drop([TERM / 2, TERM * 5].map(|grace| rig.pool.shutdown(grace)));
    rig.world.jump(TERM / 2 - TICK);
    assert!(work.renew().is_ok());
    rig.world.jump(TICK * 2);
    assert_eq!(reply.wait_timeout(PATIENCE), Some(()));
    assert!(work.renew().is_err());
    assert_eq!(running.finish(), Err(PoolError::Interrupted));
    queued.iter().for_each(|it| it.gate.assert_never_starts());
    assert_eq!(queued.map(Gated::finish), [const { Err(PoolError::Closed) }; 2]);
}

#[test]
fn a_dropped_pool_finishes_its_work_and_ends_its_threads() {
    let (rig, (on_exit, exited)) = (Rig::new(1), channel());
    let (running, _) = rig.start(None);
    let queued = rig.pool.run(|_| ON_EXIT.set(Some(on_exit)));
    drop(rig);
    assert_eq!((running.finish(), queued.wait()), (Ok(7), Ok(())));
    assert_eq!(exited.recv_timeout(PATIENCE), Err(RecvTimeoutError::Disconnected));
}

/// On the real clock, with a shutdown in the middle.
#[test]
fn racing_callers_keep_their_order_and_each_gets_an_outcome() {
    let pool = Pool::new(4, PATIENCE * 10).unwrap();
    thread::scope(|scope| {
        for key in 0..4 {
            let pool = &pool;
            spawn_in(scope, move || {
                let (log, mut runs) = (Arc::new(Mutex::new(Vec::new())), Vec::new());
                for number in 0..300 {
                    let log = log.clone();
                    let run = pool.run_keyed(key, move |_| log.try_lock().unwrap().push(number));
                    // Every third caller leaves.
                    runs.extend((number % 3 != 0).then_some((number, run)));
                    if (key, number) == (0, 200) {
                        drop(pool.shutdown(Duration::from_millis(1)));
                    }
                }
                let outcomes = Vec::from_iter(
                    runs.into_iter().map(|(it, run)| (it, run.timeout(PATIENCE).wait())),
                );
                pool.shutdown(Duration::ZERO).wait();
                while pool.stats().hung > 0 {
                    thread::yield_now();
                }
                let log = log.lock().unwrap();
                assert!(log.is_sorted());
                for (number, outcome) in outcomes {
                    assert!(
                        matches!(outcome, Ok(()) | Err(PoolError::Closed | PoolError::Interrupted)),
                        "{outcome:?}"
                    );
                    assert_eq!(
                        log.contains(&number),
                        outcome != Err(PoolError::Closed),
                        "{outcome:?}"
                    );
                }
            });
        }
    });
}

/// A manual clock that jumps right after a pool's thread has read it for the n-th time, as if that thread were paused.
struct Pausing(ManualClock, AtomicUsize);

impl Clock for Pausing {
    fn now(&self) -> u64 {
        let now = self.0.now();
        if thread::current().name() == Some("leasehold-job") && self.1.fetch_sub(1, SeqCst) == 0 {
            self.0.advance(RECLAIMED * 2);
        }
        now
    }

    fn rate(&self) -> TickRate {
        self.0.rate()
    }
}

#[test]
fn a_pause_before_a_closure_starts_does_not_count_as_its_hang() {
    for reads in 0..20 {
        let clock = Pausing(ManualClock::new(), AtomicUsize::new(reads));
        let leases = Leases::from(on_clock(clock).sweep_by_hand().build().unwrap());
        let (pool, (start, started)) =
            (Pool::builder(1, TERM).clock_of(&leases).build().unwrap(), channel());
        let runs = [1_u64, 2, 3].map(|number| {
            let start = start.clone();
            pool.run_keyed(0, move |_| start.send(number).unwrap())
        });
        drop(start);
        let hung = runs.map(|run| run.timeout(PATIENCE).wait()).into_iter().filter(Result::is_err);
        assert!(matches!(&Vec::from_iter(hung)[..], [] | [Err(PoolError::Hung)]));
        let mut started = Vec::from_iter(started.iter());
        started.sort_unstable();
        assert_eq!(started, [1, 2, 3], "with a pause after {reads} reads");
    }
}
