//! The crate's own log, when standard error or the system does not cooperate.
#![cfg(target_os = "linux")]

use std::io::{self, BufRead, BufReader, Read};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use leasehold::__log::{emit, never_block};
use leasehold::pool::PoolError;
use leasehold::{KeyedLock, Pool};

use super::fork::succeeds_in_child;
use crate::support::channel::channel;
use crate::support::threads::spawn;
use crate::support::{TERM, World, own_process, process};

const LONG: Duration = Duration::from_secs(30);

/// Prints both reports of a guard, without a callback or a subscriber.
fn report(key: u64) {
    let world = World::new();
    let lock = KeyedLock::<u64>::new().warn_after(TERM).clock_of(&world.leases);
    let _guard = lock.lock(key).wait();
    world.pass(TERM * 2);
}

/// Returns when the log's thread has written all earlier entries.
fn flush() {
    let (send, written) = channel();
    never_block();
    emit(Box::new(move || send.send(()).unwrap()));
    written.recv_timeout(LONG).expect("the log has no thread");
}

/// Runs the calling test in a child process, and returns its standard error.
fn stderr_of_child() -> String {
    let output = process::this_test().output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{stderr}");
    stderr
}

#[test]
fn a_locked_standard_error_stops_no_timeout_no_unlock_and_no_exit() {
    own_process!();
    let (send, done) = channel();
    let stderr = io::stderr().lock();
    spawn(move || {
        let lock = KeyedLock::<u64>::new().warn_after(Duration::from_millis(1));
        let guard = lock.lock(1).wait();
        for _ in 0..10 {
            let request = lock.lock(1).timeout(Duration::from_millis(10));
            assert!(pollster::block_on(request).is_err());
        }
        drop(guard);
        send.send(lock.try_lock(1).is_some()).unwrap();
    });
    assert_eq!(done.recv_timeout(LONG), Ok(true));
    std::mem::forget(stderr);
}

#[test]
fn a_key_cannot_forge_a_line_or_control_the_terminal() {
    if !process::is_child() {
        let stderr = stderr_of_child();
        assert_eq!(stderr.lines().count(), 2, "{stderr}");
        return assert_eq!(stderr.matches(r"key ä\nb\u{1b}[2J ").count(), 2, "{stderr}");
    }
    let world = World::new();
    let lock = KeyedLock::<String>::new().warn_after(TERM).clock_of(&world.leases);
    let _guard = lock.lock("ä\nb\x1b[2J").wait();
    world.pass(TERM * 2);
}

#[test]
#[cfg(not(leasehold_tiny))]
fn burials_and_discarded_dead_letters_are_printed() {
    use leasehold::claims::Claims;

    if !process::is_child() {
        let stderr = stderr_of_child();
        let lines: Vec<_> = stderr.lines().filter(|line| line.contains(r#"job "0""#)).collect();
        let expected = [
            r#"leasehold: job "0" was buried after attempt 2: no\nuse"#,
            r#"leasehold: job "0" was discarded as the oldest dead letter, after attempt 2: no\nuse"#,
        ];
        return assert_eq!(lines, expected);
    }
    let jobs = Claims::<u64, u64>::from(World::new().table.clone());
    let worker = jobs.worker("ann", TERM);
    for key in 0..=10_001 {
        jobs.push(key, key).unwrap();
        if key == 0 {
            worker.next().wait().unwrap().retry_in(Duration::ZERO, "no luck").unwrap();
        }
        worker.next().wait().unwrap().bury("no\nuse").unwrap();
    }
    flush();
}

#[test]
#[cfg(not(leasehold_tiny))]
fn a_periodic_run_that_is_given_up_is_printed() {
    use leasehold::claims::{Claims, PushOptions};

    if !process::is_child() {
        let expected =
            r#"leasehold: job "7" gave up a run, and will repeat, after attempt 20: down"#;
        return assert_eq!(stderr_of_child().trim_end(), expected);
    }
    let jobs = Claims::<u64, u64>::from(World::new().table.clone());
    jobs.push_with(7, 7, PushOptions::new().failed_attempts(19)).unwrap();
    jobs.close();
    let running = jobs.runner("ann", TERM).spawn_threads(|job| {
        job.repeat_in(TERM);
        Err("down")
    });
    running.unwrap().wait().unwrap();
    flush();
}

#[test]
fn a_closed_standard_error_causes_no_panic() {
    if !process::is_child() {
        let mut command = process::this_test();
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        drop(child.stderr.take());
        return assert!(child.wait().unwrap().success());
    }
    // `wait` closes the input, so the reader of standard error is gone by then.
    io::stdin().read_to_end(&mut Vec::new()).unwrap();
    let has_panicked = Arc::new(AtomicBool::new(false));
    let flag = has_panicked.clone();
    std::panic::set_hook(Box::new(move |_| flag.store(true, SeqCst)));
    report(1);
    flush();
    assert!(!has_panicked.load(SeqCst));
}

#[test]
fn a_pool_logs_the_detached_closures_that_a_hang_discards() {
    if !process::is_child() {
        let mut child =
            process::this_test().stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stderr.take().unwrap()).read_line(&mut line).unwrap();
        _ = (child.kill(), child.wait());
        return assert!(line.contains("a pool has discarded 3 detached closures"), "{line}");
    }
    let (world, (send, started)) = (World::new(), channel());
    let pool = Pool::builder(1, TERM).max_key_hung_threads(1).clock_of(&world.leases);
    let pool = pool.build().unwrap();
    pool.run_keyed(1, move |_| (send.send(()), std::thread::sleep(Duration::MAX)))
        .detach()
        .unwrap();
    started.recv_timeout(LONG).unwrap();
    (0..3).for_each(|_| pool.run_keyed(1, |_| ()).detach().unwrap());
    let awaited = pool.run_keyed(1, |_| ());
    world.pass(TERM * 2);
    assert_eq!(awaited.wait(), Err(PoolError::Exhausted));
    // The parent ends this when it has the line.
    std::thread::sleep(LONG);
}

#[test]
fn a_stuck_log_keeps_the_oldest_entries_and_counts_the_rest() {
    if !process::is_child() {
        let expected: String = (0..16_384).map(|number| format!("{number} ")).collect();
        let notice = "leasehold: the log was too slow, so 616 lines were dropped\n";
        return assert!(stderr_of_child() == expected + notice);
    }
    let ((send, events), (resume, resumed)) = (channel(), channel());
    never_block();
    let stuck = send.clone();
    emit(Box::new(move || _ = (stuck.send(()), resumed.recv())));
    events.recv_timeout(LONG).unwrap();
    for number in 0..17_000 {
        let send = (number == 16_383).then(|| send.clone());
        emit(Box::new(move || _ = (eprint!("{number} "), send.map(|it| it.send(())))));
    }
    resume.send(()).unwrap();
    events.recv_timeout(LONG).unwrap();
    flush();
}

#[test]
fn an_exiting_process_writes_its_last_lines() {
    if !process::is_child() {
        return assert!(stderr_of_child().contains("key 7 was locked for"));
    }
    never_block();
    emit(Box::new(|| std::thread::sleep(Duration::from_millis(50))));
    report(7);
    std::process::exit(0);
}

#[test]
fn a_forked_child_has_a_log_of_its_own() {
    if !process::is_child() {
        return assert_eq!(stderr_of_child().matches("of the parent").count(), 1);
    }
    let ((send, stuck), (resume, resumed)) = (channel(), channel());
    never_block();
    emit(Box::new(move || _ = (send.send(()), resumed.recv())));
    stuck.recv_timeout(LONG).unwrap();
    emit(Box::new(|| eprintln!("of the parent")));
    assert!(succeeds_in_child(flush));
    resume.send(()).unwrap();
    flush();
}

#[test]
fn entries_wait_while_the_system_refuses_the_thread() {
    own_process!();
    // An emulator ignores the limit.
    if std::env::var_os("LEASEHOLD_RUNNER").is_some() {
        return;
    }
    let set_limit = |bytes| {
        let limit = libc::rlimit { rlim_cur: bytes, rlim_max: libc::RLIM_INFINITY };
        // SAFETY: it only reads `limit`.
        assert_eq!(unsafe { libc::setrlimit(libc::RLIMIT_AS, &raw const limit) }, 0);
    };
    let (send, written) = channel();
    never_block();
    set_limit(0);
    emit(Box::new(move || send.send(()).unwrap()));
    let early = written.recv_timeout(Duration::from_millis(20));
    set_limit(libc::RLIM_INFINITY);
    assert!(early.is_err(), "the thread was not refused");
    flush();
    assert!(written.try_recv().is_ok());
}
