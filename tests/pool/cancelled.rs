//! What a cancellation means for the closure's caller, and for the next closure of its key.

use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use leasehold::pool::{PoolError, Run};

use super::{Gated, PATIENCE, Rig, totals};
use crate::support::channel::channel;
use crate::support::hazards::{eventually, resolve};
use crate::support::{LIMIT, TERM, TICK, Task};

const TIMEOUT: Duration = Duration::from_secs(1);

type Caller = fn(Run<u64>) -> Result<u64, PoolError>;

const CALLERS: [(&str, Caller); 3] = [
    ("awaits", |run| resolve(run)),
    ("blocks", Run::wait),
    ("blocks for longer", |run| run.timeout(PATIENCE).wait()),
];

/// Starts a timeout, as a caller does that polls once and is then busy.
fn poll_once<R>(run: Run<R>, limit: Duration) -> Run<R> {
    let mut run = run.timeout(limit);
    drop(Task::waiting(&mut run));
    run
}

/// Lets a closure return, and waits until the pool has ended it.
fn let_return(rig: &Rig, gate: impl Sized) {
    drop(gate);
    rig.reaches([0, 0, 0]);
}

#[test]
fn no_caller_gets_the_value_of_a_closure_that_was_told_it_is_cancelled() {
    type Cause = fn(&Rig);
    let causes: [(Duration, Cause, PoolError); 6] = [
        (TIMEOUT, |rig| rig.world.jump(TIMEOUT + TICK), PoolError::TimedOut),
        (TIMEOUT, |rig| rig.world.clock.advance(TIMEOUT + TICK), PoolError::TimedOut),
        (TIMEOUT, Rig::expire, PoolError::Hung),
        (TERM * 9, Rig::expire, PoolError::Hung),
        (TERM * 9, |rig| rig.world.clock.advance(LIMIT), PoolError::Hung),
        (TERM * 9, |rig| rig.pool.shutdown(Duration::ZERO).wait(), PoolError::Interrupted),
    ];
    for (number, (limit, cause, error)) in causes.into_iter().enumerate() {
        for (name, caller) in CALLERS {
            let rig = Rig::new(1);
            let (Gated { run, gate }, work) = rig.start(None);
            let run = poll_once(run, limit);
            assert!(!work.is_cancelled());
            cause(&rig);
            assert!(work.is_cancelled());
            let_return(&rig, gate);
            assert_eq!(caller(run), Err(error.clone()), "cause {number}, a caller that {name}");
        }
    }
}

#[test]
fn a_closure_that_was_not_told_delivers_its_result_to_a_late_caller() {
    for (name, caller) in CALLERS {
        let rig = Rig::new(1);
        let (Gated { run, gate }, work) = rig.start(None);
        let run = poll_once(run, TIMEOUT);
        rig.world.jump(TIMEOUT * 2);
        let_return(&rig, gate);
        // A helper thread that outlives the closure cannot have cut it short.
        assert!(work.is_cancelled());
        assert_eq!(caller(run), Ok(7), "a caller that {name}");
    }
}

#[test]
fn a_closure_that_stops_during_the_grace_delivers_its_result() {
    for (name, caller) in CALLERS {
        let rig = Rig::new(1);
        let (Gated { run, gate }, work) = rig.start(None);
        let run = poll_once(run, TIMEOUT);
        let _reply = rig.pool.shutdown(TERM);
        assert!(!work.is_cancelled());
        rig.world.jump(TIMEOUT * 2);
        assert!(work.is_stopping());
        let_return(&rig, gate);
        assert_eq!(caller(run), Ok(7), "a caller that {name}");
    }
}

#[test]
fn a_partial_result_is_dropped_and_a_panic_is_still_reported() {
    for (panics, error) in [(false, PoolError::TimedOut), (true, PoolError::Panicked("bug".into()))]
    {
        let rig = Rig::new(1);
        let (start, started) = channel();
        let result = Arc::new(());
        let partial = result.clone();
        let run = rig.pool.run(move |work| {
            start.send(()).unwrap();
            eventually("the timeout passes", || work.is_cancelled());
            if panics { resume_unwind(Box::new("bug")) } else { partial }
        });
        started.recv_timeout(PATIENCE).unwrap();
        let run = poll_once(run, TIMEOUT);
        rig.world.jump(TIMEOUT * 2);
        rig.reaches([0, 0, 0]);
        assert_eq!(Arc::strong_count(&result), 1);
        assert_eq!(resolve(run), Err(error));
        assert_eq!(totals(rig.pool.metrics()), [u64::from(!panics), u64::from(panics), 0, 0, 0]);
    }
}

#[test]
fn a_key_keeps_its_place_when_its_next_closures_are_cancelled() {
    /// Returns the handle if its caller keeps it.
    type Cancel = fn(&Rig, Run<()>) -> Option<Run<()>>;
    let pass_timeout: Cancel = |rig, run| {
        let run = poll_once(run, TICK);
        rig.world.jump(TICK * 2);
        Some(run)
    };
    let block: Cancel = |_, run| {
        assert_eq!(run.timeout(TICK).wait(), Err(PoolError::TimedOut));
        None
    };
    for (name, cancel) in [("is busy", pass_timeout), ("blocks", block), ("leaves", |_, _| None)] {
        let rig = Rig::new(1);
        let (running, _) = rig.start(None);
        let (start, started) = channel();
        let submit = |key: Option<u64>, number: u64| {
            let start = start.clone();
            match key {
                Some(key) => rig.pool.run_keyed(key, move |_| start.send(number).unwrap()),
                None => rig.pool.run(move |_| start.send(number).unwrap()),
            }
        };
        let _ahead = submit(None, 1);
        let cancelled = [submit(Some(1), 0), submit(Some(1), 0)];
        let _behind = [submit(None, 3), submit(Some(2), 4)];
        // The place is good for one closure.
        let _successors = [submit(Some(1), 2), submit(Some(1), 5)];
        let _kept = cancelled.map(|run| cancel(&rig, run));
        assert_eq!(running.finish(), Ok(7));
        let order = [(); 5].map(|()| started.recv_timeout(PATIENCE).unwrap());
        assert_eq!(order, [1, 2, 3, 4, 5], "a caller that {name}");
        assert_eq!(rig.pool.metrics().cancelled, 2);
    }
}
