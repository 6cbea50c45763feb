//! Everyday async programs, each run on our types and on tokio's, with and without a timeout.
//!
//! A program returns how many of its requests were served. No task is ever a term late, so our types must serve as many as
//! their counterparts, unless a rule below gives a share and its reason.

mod peers;
mod programs;
mod scene;

use std::time::Duration;

use self::scene::{Program, Setup, run};
use crate::stalled::queues::{self, Queue};
use crate::support::schedules::sized;

/// The name of one of our types, that type, and its counterpart in tokio.
type Row = (&'static str, fn() -> Queue, fn() -> Queue);

const TYPES: [Row; 17] = [
    ("index", queues::index, peers::mutex),
    ("table", queues::table, peers::mutex),
    ("permits", queues::permits, peers::semaphore),
    ("RwLeases", queues::writers, peers::rw_lock),
    ("acquire_all", queues::several, peers::mutex),
    ("exclusive_all", queues::several_writers, peers::rw_lock),
    ("KeyedLock", queues::lock, peers::mutex),
    ("lock_all", queues::lock_all, peers::mutex),
    ("KeyedRwLock", queues::write_lock, peers::rw_lock),
    ("LockedMap", queues::locked_map, peers::mutex),
    ("Sessions::insert", queues::sessions, peers::mutex),
    ("push_waiting", queues::producers, peers::channel),
    ("Worker::next", queues::workers, peers::mutex),
    ("remote", queues::remote_lease, peers::mutex),
    ("remote acquire_all", queues::remote_several, peers::mutex),
    ("remote pool", queues::remote_pool, peers::mutex),
    ("remote gate", queues::remote_gate, peers::mutex),
];

const TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the share of tokio's requests that a type must serve in a setup.
type Share = fn(&str, Setup) -> f64;

const ALL: Share = |_, _| 1.0;

/// A request that has timed out without an offer is skipped. tokio serves it if the key comes free while its task is in the
/// run queue, and so saves the pass that a new wake-up takes. With the holder's own pass, that is one pass instead of two.
const HOT_KEY: Share =
    |_, setup| if setup.timeout.is_some() && !setup.lag.is_zero() { 0.45 } else { 1.0 };

/// Defines a test for each program, which runs it with its run queue behind by each of the lags, in milliseconds.
macro_rules! programs {
    ($($name:ident: $program:expr, $lags:expr, $share:expr;)*) => {$(
        #[test]
        fn $name() {
            compare(|scene| Box::pin($program(scene)), &$lags, $share);
        }
    )*};
}

programs! {
    buffered_with_a_slow_consumer: programs::buffered::<24, 300>, [0], ALL;
    buffered_with_a_consumer_slower_than_the_timeout: programs::buffered::<12, 2_000>, [0], ALL;
    buffer_unordered_with_a_slow_consumer: programs::buffer_unordered::<24, 300>, [0], ALL;
    buffer_unordered_with_a_consumer_slower_than_the_timeout: programs::buffer_unordered::<12, 2_000>, [0], ALL;
    a_select_loop_with_a_slow_branch: programs::select_with_a_pinned_request, [0, 100], ALL;
    a_select_loop_that_asks_in_each_turn: programs::select_with_new_requests, [0, 100], ALL;
    joined_requests: programs::join, [0, 100], ALL;
    aborted_tasks: programs::aborted_tasks, [0, 10], ALL;
    a_hot_key: |scene| programs::hot_key(scene, sized(40, 200)), [0, 10, 100, 1_000], HOT_KEY;
}

/// Runs a program on each type and its counterpart, and reports all that serve too few.
fn compare(program: Program, lags: &[u64], share: Share) {
    let mut faults = Vec::new();
    for &lag in lags {
        for timeout in [None, Some(TIMEOUT)] {
            let setup = Setup { lag: Duration::from_millis(lag), busy_tasks: 5, timeout };
            for (name, ours, tokio) in TYPES {
                let expected = run(program, tokio(), setup);
                assert!(expected > 0, "tokio serves nothing with {setup:?}");
                let served = run(program, ours(), setup);
                if f64::from(served) < share(name, setup) * f64::from(expected) {
                    faults.push(format!("{name} serves {served} and tokio {expected}: {setup:?}"));
                }
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn a_slow_consumer_loses_none_of_200_requests() {
    let setup = Setup { lag: Duration::ZERO, busy_tasks: 0, timeout: Some(TIMEOUT) };
    let program: Program = |scene| Box::pin(programs::buffered::<200, 300>(scene));
    assert_eq!(run(program, queues::index(), setup), 200);
}

#[test]
#[ignore = "slow: it needs its full size"]
fn a_hot_key_is_granted_in_about_every_other_pass_for_two_minutes() {
    let setup = Setup { lag: Duration::from_millis(100), busy_tasks: 10, timeout: Some(TIMEOUT) };
    let program: Program = |scene| Box::pin(programs::hot_key(scene, 12_000));
    let served = run(program, queues::index(), setup);
    assert!(served >= 540, "{served} in 1,200 passes");
}
