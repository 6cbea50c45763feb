//! A runner on threads, when user code other than the handler blocks or the system refuses a thread.

use std::hint::black_box;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Barrier, Mutex};
use std::task::Context;
use std::thread;
use std::time::Duration;

use leasehold::claims::{Claims, NextError};
use leasehold::runner::backend::{Backend, Delivery};
use leasehold::runner::{Failure, RunError, Runner, Running};
use leasehold::{Holder, Reply};

use super::tasks::Unconfirmed;
use crate::patterns::claims::Queue;
use crate::support::channel::channel;
use crate::support::hazards::{Allowance, OnDrop, PATIENCE, Trap, eventually};
use crate::support::{LIMIT, RECLAIMED, TERM, TICK, World};

const DONE: Result<(), &str> = Ok(());

#[test]
fn a_thread_that_blocks_after_its_handler_is_replaced() {
    for blocks_in_item in [true, false] {
        let (world, (value, trap), (ran, runs)) = (World::new(), Trap::new(), channel());
        let jobs = Claims::<u64, Mutex<Option<OnDrop>>>::from(world.leases.clone());
        assert!(jobs.push(1, Some(value).into()).is_ok() && jobs.push(2, None.into()).is_ok());
        let _running = jobs.clone().max_attempts(1).runner("ann", TERM).spawn_threads(move |job| {
            let value = job.item().lock().unwrap().take_if(|_| !blocks_in_item);
            job.on_finish(|| drop(value));
            ran.send(*job.key())
        });
        trap.entered();
        world.jump(LIMIT);
        assert_eq!([(); 2].map(|()| runs.recv_timeout(PATIENCE)), [Ok(1), Ok(2)]);
    }
}

#[test]
fn callbacks_that_block_delay_neither_the_next_hang_nor_the_shutdown() {
    let (queue, (started, starts), (value, in_report)) = (Queue::with(3), channel(), Trap::new());
    let value = Mutex::new(Some(value));
    let runner = queue.jobs.clone().max_attempts(1).runner("ann", TERM).on_failure(move |_| {
        let value = value.lock().unwrap().take();
        drop(value);
    });
    let running = runner.spawn_threads(move |job| {
        let ((unpublished, in_destructor), (open, opened)) = (Trap::new(), channel::<()>());
        job.on_finish(|| drop(unpublished));
        started.send((open, in_destructor)).map(|()| _ = opened.recv())
    });
    let _hung = [(); 2].map(|()| {
        let hung = starts.recv_timeout(PATIENCE).unwrap();
        queue.world.jump(RECLAIMED + TICK);
        hung.1.entered();
        hung
    });
    let _last = starts.recv_timeout(PATIENCE).unwrap();
    in_report.entered();
    drop(in_report);
    let summary =
        running.unwrap().shutdown(Duration::ZERO).wait_timeout(PATIENCE).unwrap().unwrap();
    assert_eq!((summary.failed, summary.returned), (2, 1));
}

/// Leaves a waker with a future that is pending.
fn wait_with<R>(future: &mut Reply<R>, on_wake: OnDrop) {
    assert!(Pin::new(future).poll(&mut Context::from_waker(&on_wake.into_waker())).is_pending());
}

#[test]
fn a_waker_that_blocks_at_the_stop_signal_delays_no_replacement() {
    let (queue, (started, starts), (value, trap)) = (Queue::with(2), channel(), Trap::new());
    let _running =
        queue.jobs.clone().max_attempts(1).runner("ann", TERM).spawn_threads(move |job| {
            let (open, opened) = channel::<()>();
            started.send((job.stopping(), open)).map(|()| _ = opened.recv())
        });
    let (mut stopping, _open) = starts.recv_timeout(PATIENCE).unwrap();
    wait_with(&mut stopping, value);
    queue.world.jump(RECLAIMED + TICK);
    trap.entered();
    assert!(starts.recv_timeout(PATIENCE).is_ok(), "the next job starts");
}

#[test]
fn a_handler_whose_waker_blocks_at_the_shutdown_loses_its_job_at_the_deadline() {
    let (queue, (started, starts), (value, trap)) = (Queue::with(2), channel(), Trap::new());
    let running = queue.jobs.runner("ann", TERM).concurrency(2).spawn_threads(move |_| {
        let (give, given) = channel::<Box<dyn FnOnce() + Send>>();
        started.send(give).map(|()| given.iter().for_each(|step| step()))
    });
    let [waiting, hung] = [(); 2].map(|()| starts.recv_timeout(PATIENCE).unwrap());
    let (mut reply, (wait, waits)) = (running.unwrap().shutdown(TERM / 2), channel());
    let step = move || _ = (wait_with(&mut reply, value), wait.send(reply));
    assert!(waiting.send(Box::new(step)).is_ok());
    let _reply = waits.recv_timeout(PATIENCE).unwrap();
    drop(hung);
    trap.entered();
    queue.world.jump(TERM / 2 + TICK);
    eventually("the job goes back", || queue.jobs.stats().ready == 1);
}

#[test]
fn threads_start_as_jobs_need_them() {
    let (queue, threads, (started, starts)) =
        (Queue::new(), Arc::new(AtomicU64::new(0)), channel());
    let counter = threads.clone();
    let runner = queue.jobs.runner("ann", TERM).concurrency(512);
    let runner = runner.thread_gate(move || Ok(_ = counter.fetch_add(1, SeqCst)));
    // A worker is also busy after its handler has returned.
    let running = runner.spawn_threads(move |job| {
        let (unpublished, trap) = Trap::new();
        job.on_finish(|| drop(unpublished));
        started.send(trap)
    });
    let publishing = Vec::from_iter((0..20).map(|key| {
        queue.jobs.push(key, key).unwrap();
        let trap = starts.recv_timeout(PATIENCE).unwrap();
        trap.entered();
        trap
    }));
    // The supervisor, and one worker that waits for a job.
    eventually("a spare worker starts", || threads.load(SeqCst) >= 20 + 2);
    assert_eq!(threads.load(SeqCst), 20 + 2);
    drop(publishing);
    assert_eq!(running.unwrap().shutdown(TERM).wait().unwrap().finished, 20);
}

/// A backend that counts its requests, and replies only to the first.
struct Distant(Holder<u64>, Arc<AtomicU64>);

impl Backend for Distant {
    type Key = u64;
    type Item = u64;
    type Claim = Unconfirmed;

    async fn next(&self, _: bool) -> Result<Delivery<u64, u64, Unconfirmed>, NextError> {
        if self.1.fetch_add(1, SeqCst) > 0 {
            std::future::pending::<()>().await;
        }
        Ok(Delivery::new(1, Arc::new(1), Unconfirmed(self.0.acquire(1).await.unwrap())))
    }
}

#[test]
fn one_job_of_a_distant_queue_starts_enough_threads_to_overlap_its_round_trips() {
    let (world, requests) = (World::new(), Arc::new(AtomicU64::new(0)));
    let runner = Runner::new(Distant(world.holder("ann"), requests.clone()), &world.leases, TERM);
    let running = runner.concurrency(16).spawn_threads(|_| DONE).unwrap();
    eventually("each worker asks for a job", || requests.load(SeqCst) == 16);
    drop(running.shutdown(Duration::ZERO));
}

#[test]
fn a_runner_reports_refused_threads_and_recovers_without_its_clock() {
    let (queue, system, (report, reports)) = (Queue::with(3), Allowance::of(0), channel());
    let runner = || queue.jobs.runner("ann", TERM).concurrency(2).until_empty();
    let refused = runner().thread_gate(system.gate()).spawn_threads(|_| DONE);
    assert!(matches!(refused, Err(RunError::Failed(_))));

    let system = Allowance::of(1);
    let runner =
        runner().on_failure(move |it| _ = report.send(matches!(it, Failure::Runner { .. })));
    let running = runner.thread_gate(system.gate()).spawn_threads(|_| DONE).unwrap();
    assert_eq!(reports.recv_timeout(PATIENCE), Ok(true));
    system.lift();
    let summary = Reply::new(running).wait_timeout(PATIENCE).unwrap().unwrap();
    assert_eq!(summary.finished, 3);
}

#[test]
fn a_runner_reports_that_a_hung_thread_cannot_be_replaced() {
    let (queue, system, (report, reports)) = (Queue::with(2), Allowance::of(2), channel());
    let runner = queue.jobs.clone().max_attempts(1).runner("ann", TERM).thread_gate(system.gate());
    let runner = runner.on_failure(move |it| _ = report.send(matches!(it, Failure::Runner { .. })));
    let (started, starts) = channel();
    let _running = runner.spawn_threads(move |_| {
        let (open, opened) = channel::<()>();
        started.send(open).map(|()| _ = opened.recv())
    });
    let _hung = starts.recv_timeout(PATIENCE).unwrap();
    queue.world.jump(RECLAIMED + TICK);
    assert_eq!([(); 2].map(|()| reports.recv_timeout(PATIENCE)), [Ok(false), Ok(true)]);
    system.lift();
    assert!(starts.recv_timeout(PATIENCE).is_ok(), "the next job starts");
}

#[test]
fn threads_have_their_name_and_stack_and_exit_when_idle() {
    let (queue, alive, all_run) = (Queue::with(4), Arc::new(()), Barrier::new(4));
    let (in_thread, (ran, runs)) = (Arc::downgrade(&alive), channel());
    let runner = queue.jobs.runner("ann", TERM).concurrency(4).thread_name("mailer");
    let running = runner.thread_stack_size(64 << 20).spawn_threads(move |_| {
        let alive = in_thread.upgrade();
        OnDrop::new(|| drop(alive)).keep_until_exit();
        black_box((&[black_box(1_u8); 4 << 20], all_run.wait()));
        ran.send(thread::current().name() == Some("mailer"))
    });
    assert_eq!([(); 4].map(|()| runs.recv_timeout(PATIENCE)), [Ok(true); 4]);
    eventually("the jobs finish", || queue.jobs.stats().claimed == 0);
    eventually("three threads exit", || {
        queue.world.jump(Duration::from_secs(1));
        Arc::strong_count(&alive) <= 1 + 1
    });
    (5..9).for_each(|key| queue.jobs.push(key, key).unwrap());
    assert_eq!([(); 4].map(|()| runs.recv_timeout(PATIENCE)), [Ok(true); 4]);
    drop(running);
}

#[test]
fn a_shutdown_waits_for_thread_locals_until_its_deadline() {
    for flushes in [true, false] {
        let (queue, (buffer, flush), (ran, runs)) = (Queue::with(1), Trap::new(), channel());
        let buffer = Mutex::new(Some(buffer));
        let running = queue.jobs.runner("ann", TERM).spawn_threads(move |_| {
            buffer.lock().unwrap().take().unwrap().keep_until_exit();
            ran.send(())
        });
        runs.recv_timeout(PATIENCE).unwrap();
        let mut reply = running.unwrap().shutdown(TERM / 2);
        flush.entered();
        assert_eq!(reply.wait_timeout(Duration::from_millis(20)), None);
        if flushes {
            drop(flush);
        } else {
            queue.world.jump(TERM / 2 + TICK);
        }
        assert_eq!(reply.wait_timeout(PATIENCE).unwrap().unwrap().finished, 1);
    }
}

#[test]
fn a_handler_that_waits_for_the_shutdown_does_not_wait_for_itself() {
    let (queue, (give, given), (reply, replies)) =
        (Queue::with(1), channel::<Running>(), channel());
    let given = Mutex::new(given);
    let running = queue.jobs.runner("ann", TERM).concurrency(3).spawn_threads(move |_| {
        let own = given.lock().unwrap().recv().unwrap();
        reply.send(own.shutdown(Duration::MAX).wait().is_ok())
    });
    give.send(running.unwrap()).unwrap();
    assert_eq!(replies.recv_timeout(PATIENCE), Ok(true));
}
