//! Handlers that block real threads.

use std::panic::resume_unwind;
use std::sync::{Arc, Barrier};
use std::time::Duration;

use leasehold::claims::Claims;
use leasehold::runner::{Runner, Running};

use super::Job;
use crate::patterns::claims::{Queue, claim};
use crate::support::channel::{Receiver, Sender, channel};
use crate::support::keys::{Census, Odd, Op};
use crate::support::{RECLAIMED, TERM, TICK, Tier, World};

/// Starts handlers that send their job to the test, and succeed when it drops the sender that comes with it.
fn start(runner: Runner<u64, u64>) -> (Running, Receiver<(Job, Sender<()>)>) {
    let (started, starts) = channel();
    let running = runner.spawn_threads(move |job| {
        let (release, released) = channel();
        started.send((job, release)).map(|()| _ = released.recv())
    });
    (running.unwrap(), starts)
}

#[test]
fn hung_threads_are_replaced_up_to_the_limit() {
    let queue = Queue::with(3);
    let (report, reports) = channel();
    let runner = queue.jobs.clone().max_attempts(1).runner("ann", TERM).max_hung_threads(1);
    let (running, starts) = start(runner.until_empty().on_failure(move |_| _ = report.send(())));
    let [first, _second] = [(); 2].map(|()| {
        let hung = starts.recv().unwrap();
        queue.world.jump(RECLAIMED + TICK);
        reports.recv().unwrap();
        hung
    });
    assert!(starts.recv_timeout(Duration::from_millis(50)).is_err(), "a third thread");
    drop(first);
    assert_eq!(*starts.recv().unwrap().0.key(), 3);
    let summary = running.wait().unwrap();
    assert_eq!((summary.finished, summary.failed), (1, 2));
}

#[test]
fn a_shutdown_takes_the_job_from_a_blocked_thread() {
    let queue = Queue::with(1);
    let (running, starts) = start(queue.jobs.runner("ann", TERM));
    let (job, release) = starts.recv().unwrap();
    job.renew_for(10 * TERM).unwrap();
    queue.world.pass(3 * TERM);
    assert_eq!(running.shutdown(Duration::ZERO).wait().unwrap().returned, 1);
    assert!(job.renew().is_err() && job.check().is_err());
    drop(release);
    assert!(starts.recv().is_err(), "the thread exits and drops the handler");
    assert_eq!(claim(&queue.worker("bob")).attempt(), 1);
}

#[test]
fn a_bounded_queue_is_worked_off_despite_panics() {
    let jobs = Queue::new().jobs.max_capacity(4);
    let runner = jobs.runner("ann", TERM).concurrency(3).backoff(Duration::ZERO..=Duration::ZERO);
    let runner = runner.on_failure(|_| resume_unwind(Box::new("a broken logger")));
    let running = runner.spawn_threads(|job| match job.last_error() {
        None => resume_unwind(Box::new("a bug")),
        Some("the handler panicked: a bug") => Ok(()),
        Some(_) => Err("the wrong message"),
    });
    (0..200).for_each(|key| jobs.push_waiting(key, key).wait().unwrap());
    drop(jobs);
    let summary = running.unwrap().wait().unwrap();
    assert_eq!((summary.finished, summary.failed), (200, 200));
}

/// The runner hashes the key for the backoff, which stands in for a pause of the thread just before the handler.
#[test]
fn no_handler_starts_after_a_shutdown_has_returned_its_job() {
    let (jobs, census) = (Claims::from(World::<Odd>::of(Tier::Distant).table), Census::new());
    assert!(jobs.push(Odd::new(1, &census), Odd::new(1, &census)).is_ok());
    let pause = Arc::new(Barrier::new(2));
    let (in_hash, (started, starts)) = (pause.clone(), channel());
    census.plan(move |op, _| _ = matches!(op, Op::Hash).then(|| (in_hash.wait(), in_hash.wait())));
    let running = jobs.runner("ann", TERM).spawn_threads(move |_| started.send(())).unwrap();
    pause.wait();
    assert_eq!(running.shutdown(Duration::ZERO).wait().unwrap().returned, 1);
    pause.wait();
    assert!(starts.recv().is_err(), "the handler ran");
}
