//! Events that a program learns of from another thread, and on which it exits or aborts before a slow subscriber has them.

use std::process::{Command, exit};
use std::thread;
use std::time::Duration;

use leasehold::KeyedLock;

use super::Observer;
use super::rows::{EXPIRED, SHORT, hang_a_closure, hang_a_job};
use super::system::{exit_now, until};
use crate::support::{LIMIT, TERM, Task, World, process};

fn slow_observer() -> Observer {
    Observer { delay: Duration::from_millis(10), ..Observer::default() }
}

/// Runs `cause` in a child process, which it ends. The waits for the log are bounded, so a busy machine gets more attempts.
fn assert_logs(line: &str, cause: fn()) {
    if process::is_child() {
        return cause();
    }
    let mut stderr = String::new();
    for _ in 0..5 {
        let output = process::this_test().output().unwrap();
        stderr = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success(), "{stderr}");
        if stderr.contains(line) {
            return;
        }
    }
    panic!("no {line:?} in {stderr:?}");
}

#[test]
fn an_abort_after_a_hung_closure() {
    assert_logs("the pool has given up on a closure", || {
        slow_observer().install();
        hang_a_closure();
        exit_now(0);
    });
}

#[test]
fn an_abort_in_the_report_of_a_hung_job() {
    assert_logs(EXPIRED, || {
        slow_observer().install();
        hang_a_job(|| exit_now(0));
    });
}

#[test]
fn an_abort_in_the_second_report_of_a_guard() {
    assert_logs("a key was unlocked after a long time", || {
        let world = World::new();
        let lock = KeyedLock::<u64>::new().warn_after(TERM).clock_of(&world.leases);
        let lock = lock.on_report(|report| {
            if report.is_released {
                exit_now(0);
            }
        });
        let guard = lock.lock(1).wait();
        world.pass(TERM * 2);
        slow_observer().in_spans(|| drop(guard));
    });
}

#[test]
fn an_exit_after_a_late_release_has_handed_the_key_over() {
    assert_logs("a lease was released after it had expired", || {
        slow_observer().install();
        let world = World::new();
        let late = world.holder("ann").acquire(1).wait().unwrap();
        let mut next = Task::waiting(world.holder("bob").acquire(1));
        world.clock.advance(LIMIT + TERM);
        thread::spawn(|| drop(late));
        until("the hand-over", || next.run().is_some());
        exit(0);
    });
}

#[test]
fn an_exit_after_a_revocation() {
    assert_logs("a lease is being revoked", || {
        slow_observer().install();
        let world = World::new();
        let lease = world.holder("ann").acquire(1).wait().unwrap();
        thread::spawn(move || world.leases.revoke(1_u64, TERM / 4).wait());
        until("the revocation", || lease.remaining() < TERM);
        exit(0);
    });
}

#[test]
fn an_exit_after_a_takeover() {
    assert_logs("a lease was lost", || {
        slow_observer().install();
        let world = World::new();
        let ann = world.holder("ann");
        let lease = ann.acquire(1).wait().unwrap();
        let mut ended = Task::waiting(lease.watch().ended());
        thread::spawn(move || ann.reacquire(1).wait());
        until("the loss", || ended.run().is_some());
        exit(0);
    });
}

/// A limit that the manual states. The capture would lose the lines that are written after their test has ended.
#[test]
fn a_report_bypasses_the_capture_of_the_test_harness() {
    const CHILD: &str = "LEASEHOLD_TEST_CAPTURED";
    if std::env::var_os(CHILD).is_some() {
        eprintln!("a captured line");
        let world = World::new();
        let lock = KeyedLock::<u64>::new().warn_after(SHORT).clock_of(&world.leases);
        let _guard = lock.lock(7).wait();
        return (0..2).for_each(|_| world.jump(SHORT));
    }
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", thread::current().name().unwrap()]);
    let output = child.env(CHILD, "1").env_remove("RUST_TEST_NOCAPTURE").output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(stderr.contains("key 7 has been locked") && !stderr.contains("a captured"), "{stderr}");
    super::assert_limit("## Background threads", "bypass the capture");
}
