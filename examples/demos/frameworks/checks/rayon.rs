//! The ways in which a job hangs, panics, is revoked, or meets another in rayon.

use crate::harness::{LONG, run_checks};
use crate::{Error, spawn, start};
use leasehold::{Cause, Fenced, Leases};
use rayon::prelude::*;
use std::cell::Cell;
use std::sync::{Arc, mpsc};
use std::thread::sleep;
use std::time::Duration;

pub(crate) fn all() -> Result<(), Error> {
    run_checks![
        a_hung_job_is_replaced(),
        no_job_runs_inside_another(),
        a_job_in_a_join_does_not_wait_for_a_hung_neighbour(),
        a_panic_frees_the_key_and_spares_the_worker(),
        a_shutdown_lets_the_running_job_finish(),
    ];
    Ok(())
}

fn a_hung_job_is_replaced() -> Result<(), Error> {
    let holder = Leases::new().holder("node 1", Duration::from_secs(2));
    let balance = Arc::new(Fenced::new(0));
    let deposit = |amount: u64| {
        let balance = balance.clone();
        move |token| balance.write(token, |balance| *balance += amount)
    };
    let queue = start(1, 1)?;
    let spare_queue = start(1, 1)?;

    // The first job hangs on the only worker, and its neighbour is queued behind it.
    let (resume, resumed) = mpsc::channel();
    let late_deposit = deposit(100);
    let savings = holder.acquire("savings").wait()?;
    let hung = spawn(&queue, holder.acquire("cash").wait()?, move |token| {
        resumed.recv().expect("the main thread resumes the job");
        late_deposit(token)
    })?;
    let neighbour = spawn(&queue, savings, |_| ())?;

    let replacement = spawn(&spare_queue, holder.acquire("cash").wait()?, deposit(1))?;
    assert!(replacement.recv()??.is_ok(), "the replacement takes over");
    resume.send(())?;
    assert!(hung.recv()??.is_err(), "the late write is rejected");
    assert!(neighbour.recv()?.is_ok(), "the queued neighbour keeps its lease");
    assert_eq!(balance.read(|balance| *balance), 1);
    Ok(())
}

/// A job that ran inside another would use up that one's term.
fn no_job_runs_inside_another() -> Result<(), Error> {
    thread_local! {
        static IS_IN_JOB: Cell<bool> = const { Cell::new(false) };
    }
    let holder = Leases::new().holder("node 1", LONG);
    let queue = start(4, 4)?;
    let mut results = Vec::new();
    for number in 0..40 {
        let lease = holder.acquire(format!("job {number}")).wait()?;
        results.push(spawn(&queue, lease, |_| {
            let is_nested = IS_IN_JOB.replace(true);
            (0..4).into_par_iter().for_each(|part| sleep(Duration::from_millis(1 + 3 * part)));
            IS_IN_JOB.set(is_nested);
            is_nested
        })?);
        sleep(Duration::from_millis(5));
    }
    for result in results {
        assert!(!result.recv()??, "a thread has started a job while it waited in another");
    }
    Ok(())
}

fn a_job_in_a_join_does_not_wait_for_a_hung_neighbour() -> Result<(), Error> {
    let holder = Leases::new().holder("node 1", LONG);
    let queue = start(2, 2)?;
    let (steal, stolen) = mpsc::channel();
    let (finish, finished) = mpsc::channel();
    let (report_join, joins) = mpsc::channel();
    // Another thread runs the second half, so the job's own thread has nothing to do.
    let healthy = spawn(&queue, holder.acquire("savings").wait()?, move |_| {
        let first = move || report_join.send(stolen.recv());
        let second = move || steal.send(()).map(|()| finished.recv());
        let _ = rayon::join(first, second);
    })?;
    joins.recv()??;

    let (report_start, starts) = mpsc::channel();
    let (resume, resumed) = mpsc::channel();
    let hung = spawn(&queue, holder.acquire("cash").wait()?, move |_| {
        report_start.send(()).expect("the main thread waits");
        resumed.recv()
    })?;
    starts.recv()?;
    finish.send(())?;
    healthy.recv()??;
    resume.send(())?;
    Ok(hung.recv()???)
}

fn a_panic_frees_the_key_and_spares_the_worker() -> Result<(), Error> {
    let holder = Leases::new().holder("node 1", LONG);
    let queue = start(1, 2)?;
    let crashed = spawn(&queue, holder.acquire("cash").wait()?, |_| {
        // Unlike `panic!`, this prints nothing.
        (0..2).into_par_iter().for_each(|_| std::panic::resume_unwind(Box::new("it crashes")));
    })?;
    assert!(crashed.recv().is_err(), "the caller learns of the panic");
    let restarted = spawn(&queue, holder.acquire("cash").wait()?, |_| 7)?;
    assert_eq!(restarted.recv()??, 7);
    Ok(())
}

fn a_shutdown_lets_the_running_job_finish() -> Result<(), Error> {
    let leases = Leases::new();
    let holder = leases.holder("node 1", LONG);
    let queue = start(1, 1)?;
    let (report_start, starts) = mpsc::channel();
    let (resume, resumed) = mpsc::channel();
    let running = spawn(&queue, holder.acquire("cash").wait()?, move |_| {
        report_start.send(()).expect("the main thread waits");
        resumed.recv()
    })?;
    let queued = spawn(&queue, holder.acquire("savings").wait()?, |_| ())?;
    starts.recv()?;

    drop(queue);
    let revoked = leases.revoke_all(LONG);
    resume.send(())?;
    running.recv()???;
    assert_eq!(queued.recv()?.unwrap_err().cause, Cause::Revoked, "no new work starts");
    Ok(revoked.wait()?)
}
