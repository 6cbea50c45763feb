//! A process that is stopped and continued: what it measures, and what becomes of its leases.
#![cfg(target_os = "linux")]

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;
use std::time::{Duration, Instant};
use std::{io, ptr, thread};

use leasehold::clock::{Clock, CoarseClock};
use leasehold::pool::PoolError;
use leasehold::{AcquireError, Cause, Fenced, KeyedLock, Leases, PauseMonitor, Pool, Sessions};

use crate::support::channel::channel;
use crate::support::erased::on_clock;
use crate::support::process::{is_child, this_test};

/// Runs the calling test in a process of its own, and stops that process when it is [`ready`]. Returns what the
/// process [answers](answer) after the pause.
pub(super) fn answer_after(pause: Duration) -> String {
    let mut child = this_test().stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line == "ready"));
    let id = libc::pid_t::try_from(child.id()).unwrap();
    // SAFETY: the process is this function's child, and was not waited for. With `WUNTRACED` the call returns when the
    // child has stopped, and leaves it to be waited for.
    unsafe {
        assert_eq!(libc::kill(id, libc::SIGSTOP), 0);
        assert_eq!(libc::waitpid(id, ptr::null_mut(), libc::WUNTRACED), id);
    }
    thread::sleep(pause);
    // SAFETY: as above.
    assert_eq!(unsafe { libc::kill(id, libc::SIGCONT) }, 0);
    child.stdin.take().unwrap().write_all(b"\n").unwrap();
    let answer = lines.find_map(|line| line.strip_prefix("answer ").map(str::to_owned));
    assert!(child.wait().unwrap().success());
    answer.unwrap()
}

/// In the child: lets the parent stop this process. Returns after the pause.
pub(super) fn ready() {
    println!("\nready");
    io::stdin().lock().read_line(&mut String::new()).unwrap();
}

/// In the child: returns an answer to the parent.
pub(super) fn answer(answer: &str) {
    println!("\nanswer {answer}");
}

#[test]
fn a_stopped_process_has_a_pause() {
    const PAUSE: Duration = Duration::from_millis(300);
    if !is_child() {
        assert_eq!(answer_after(PAUSE), "measured");
        return;
    }
    let pauses = PauseMonitor::start().unwrap();
    ready();
    let give_up = Instant::now() + Duration::from_secs(30);
    while pauses.longer_than(PAUSE / 2) == 0 && Instant::now() < give_up {
        thread::sleep(Duration::from_millis(1));
    }
    answer(if pauses.longest() > PAUSE / 2 { "measured" } else { "not measured" });
}

/// The guard is reported only when the process has run for long enough, and its reports leave out the pause.
#[test]
fn a_pause_does_not_count_towards_the_age_of_a_guard() {
    const LIMIT: Duration = Duration::from_millis(400);
    const PAUSE: Duration = Duration::from_secs(1);
    if !is_child() {
        return assert_eq!(answer_after(PAUSE), "left out");
    }
    let ((sender, reports), start) = (channel(), Instant::now());
    let lock = KeyedLock::<u64>::new().warn_after(LIMIT);
    let lock = lock.on_report_with(move |it| _ = sender.send(it.held_for));
    let guard = lock.lock(1).wait();
    // A scan sees the guard before the pause.
    thread::sleep(LIMIT / 2);
    ready();
    let first = reports.recv_timeout(Duration::from_secs(60)).unwrap();
    drop(guard);
    let second = reports.recv_timeout(Duration::from_secs(60)).unwrap();
    let ran = start.elapsed() - PAUSE;
    let is_left_out = LIMIT <= first && first <= second && second < ran + LIMIT / 2;
    answer(&if is_left_out {
        "left out".into()
    } else {
        format!("{first:?}, {second:?} of {ran:?}")
    });
}

/// Long enough that the time for which the child runs, and the part of the pause that counts, take little of it.
const TERM: Duration = Duration::from_secs(1);

/// By the clock that leaves out pauses, the holder keeps its lease. By the default clock the next holder has the resource
/// after the pause, and the fence refuses the former one.
#[test]
fn a_stopped_process_keeps_its_leases_by_the_clock_that_leaves_out_pauses() {
    if !is_child() {
        // A busy machine may run the child so slowly that the lease expires while it runs. It hardly does so each time.
        assert!((0..5).any(|_| answer_after(3 * TERM) == "kept"));
        return;
    }
    let clock = CoarseClock::new().unwrap();
    let without_pauses = on_clock(clock.clone()).build().unwrap().into();
    let by_default = Leases::default();
    let report = Fenced::new("");
    let acquire =
        |leases: &Leases<u64>, name| leases.holder(name, TERM).acquire(1).if_free().wait();
    let mut lost = acquire(&by_default, "first").unwrap();
    let mut kept = acquire(&without_pauses, "first").unwrap();
    ready();

    let next = acquire(&by_default, "next").unwrap();
    report.write(next.token(), |text| *text = "next").unwrap();
    assert!(report.write(lost.token(), |text| *text = "late").is_err(), "the fence refuses it");
    assert_eq!(lost.renew().unwrap_err().cause, Cause::Expired);
    assert_eq!(report.into_inner(), "next");

    // The thread of the clock may not have run since the pause.
    let resumed = clock.now();
    while clock.now() < resumed + 2 {
        thread::sleep(Duration::from_millis(1));
    }
    let next = acquire(&without_pauses, "next");
    let is_held = matches!(&next, Err(AcquireError::Held { by }) if by.as_deref() == Some("first"));
    answer(if is_held && kept.renew().is_ok() { "kept" } else { "lost" });
}

#[test]
fn a_stopped_process_keeps_its_sessions_on_the_coarse_clock() {
    if !is_child() {
        assert!((0..5).any(|_| answer_after(2 * TERM) == "kept"));
        return;
    }
    let clock = CoarseClock::new().unwrap();
    let both = [Sessions::<u64, u64>::new(), Sessions::with_clock(clock.clone())];
    let tokens = both.each_ref().map(|sessions| sessions.try_insert(1, 7, TERM).unwrap());
    ready();
    let resumed = clock.now();
    while clock.now() < resumed + 2 {
        thread::sleep(Duration::from_millis(1));
    }
    assert!(both[0].renew(&1, tokens[0], TERM).is_err());
    answer(if both[1].renew(&1, tokens[1], TERM).is_ok() { "kept" } else { "lost" });
}

#[test]
fn a_pause_fails_the_running_closures_of_a_pool_except_on_the_coarse_clock() {
    if !is_child() {
        assert!((0..5).any(|_| answer_after(2 * TERM) == "kept"));
        return;
    }
    let coarse = on_clock(CoarseClock::new().unwrap()).build().unwrap().into();
    let pools = [Pool::builder(1, TERM), Pool::builder(1, TERM).clock_of(&coarse)];
    let closures = pools.map(|pool| {
        let (pool, (start, started), (open, opened)) =
            (pool.build().unwrap(), channel(), channel::<()>());
        let running = pool.run(move |_| _ = (start.send(()), opened.recv()));
        started.recv().unwrap();
        (open, [running, pool.run(|_| ())])
    });
    ready();
    let outcomes = closures.map(|(open, runs)| (drop(open), runs.map(|run| run.wait())).1);
    let is_kept = outcomes == [[Err(PoolError::Hung), Ok(())], [Ok(()), Ok(())]];
    answer(if is_kept { "kept" } else { "lost" });
}
