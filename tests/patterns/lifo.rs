//! A task is woken on one of tokio's workers, and user code then blocks that worker. The task must not stay in its LIFO slot.

use std::future::pending;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use leasehold::Flights;
use leasehold::claims::{Claims, PushOptions};
use leasehold::runner::{self, Runner, Running};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;

use super::claims::Queue;
use crate::support::channel::{Receiver, Sender, channel};
use crate::support::keys::{Census, Odd, Op};
use crate::support::{RECLAIMED, TERM, TICK, Task, Tier, World};

const WORKERS: usize = 4;
/// Only a test that fails waits this long.
const PATIENCE: Duration = Duration::from_secs(30);

type Job = runner::Job<u64, u64>;
type Work =
    Pin<Box<dyn Future<Output = Result<(), Box<dyn std::error::Error + Send + Sync>>> + Send>>;

/// What tasks tell the test.
#[derive(Debug, PartialEq)]
enum Event {
    Blocked,
    Began(u64),
    Failed(u64),
}

/// The tasks' side of a [`Stage`].
#[derive(Clone)]
struct Actor {
    events: Sender<Event>,
    curtain: Arc<Mutex<Receiver<()>>>,
}

impl Actor {
    fn tell(&self, event: Event) {
        _ = self.events.send(event);
    }

    /// Blocks the thread until the test has ended.
    fn block(&self) {
        self.tell(Event::Blocked);
        _ = self.curtain.lock().unwrap().recv();
    }
}

/// A runtime with several workers, of which a test blocks one.
struct Stage {
    /// Is dropped first, as the runtime waits for its threads.
    _curtain: Sender<()>,
    runtime: Runtime,
    events: Receiver<Event>,
    actor: Actor,
}

impl Stage {
    fn new() -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(WORKERS).build().unwrap();
        let (_curtain, closed) = channel();
        let (sender, events) = channel();
        let actor = Actor { events: sender, curtain: Arc::new(Mutex::new(closed)) };
        Self { _curtain, runtime, events, actor }
    }

    fn spawn<F: Future<Output = ()> + Send + 'static>(&self, task: impl FnOnce(Actor) -> F) {
        self.runtime.spawn(Box::pin(task(self.actor.clone())) as runner::Task);
    }

    /// Starts a runner that reports its failed attempts.
    fn start(
        &self,
        runner: Runner<u64, u64>,
        handler: impl Fn(Job, Actor) -> Work + Send + Sync + 'static,
    ) -> Running {
        let (actor, reporter) = (self.actor.clone(), self.actor.clone());
        let runner = runner.on_failure(move |failure| {
            if let runner::Failure::Attempt { key, .. } = failure {
                reporter.tell(Event::Failed(*key));
            }
        });
        let _context = self.runtime.enter();
        runner.spawn_tasks(tokio::spawn, move |job| handler(job, actor.clone())).unwrap()
    }

    /// Waits until all tasks wait, while so many workers are blocked.
    fn settle(&self, blocked: usize) {
        let metrics = self.runtime.metrics();
        let is_parked = |worker: &usize| metrics.worker_park_unpark_count(*worker) % 2 == 1;
        wait_until(|| {
            metrics.global_queue_depth() == 0
                && (0..WORKERS).filter(is_parked).count() == WORKERS - blocked
        });
    }

    /// Waits for some events, which may come in any order and among others.
    #[track_caller]
    fn expect(&self, events: impl IntoIterator<Item = Event>) {
        let mut missing = Vec::from_iter(events);
        while !missing.is_empty() {
            let Ok(event) = self.events.recv_timeout(PATIENCE) else { panic!("no {missing:?}") };
            missing.retain(|expected| *expected != event);
        }
    }
}

#[track_caller]
fn wait_until(mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < PATIENCE);
        thread::sleep(Duration::from_millis(1));
    }
}

fn hang(job: Job, actor: Actor) -> Work {
    actor.tell(Event::Began(*job.key()));
    Box::pin(pending())
}

fn keep_and_block(job: Job, actor: Actor) -> Work {
    job.renew_for(Duration::MAX).unwrap();
    actor.block();
    Box::pin(async { Ok(()) })
}

/// Lets the runner give up on its blocked worker.
fn assert_shuts_down(world: &World, reply: impl Future) {
    let mut reply = Task::new(reply);
    wait_until(|| {
        world.jump(Duration::from_secs(1));
        reply.poll().is_some()
    });
}

#[test]
fn a_runner_carries_on_while_the_handler_that_grows_its_pool_blocks() {
    let (queue, stage) = (Queue::of_leases().filled(32), Stage::new());
    let runner = queue.jobs.runner("ann", TERM).concurrency(500);
    let running = stage.start(runner, |job, actor| match job.key() {
        34 => keep_and_block(job, actor),
        _ => hang(job, actor),
    });
    stage.expect((1..=32).map(Event::Began));
    stage.settle(0);
    // The idle workers may have grown the pool for job 33 already, but not for the next one.
    queue.jobs.push(33, 0).unwrap();
    stage.expect([Event::Began(33)]);
    stage.settle(0);
    queue.jobs.push(34, 0).unwrap();
    stage.expect([Event::Blocked]);

    (35..=200).for_each(|key| queue.jobs.push(key, 0).unwrap());
    stage.expect((35..=200).map(Event::Began));
    queue.world.jump(RECLAIMED + TICK);
    stage.expect([Event::Failed(1)]);
    assert_shuts_down(&queue.world, running.shutdown(Duration::from_secs(1)));
}

#[test]
fn a_pool_grows_although_no_handler_returns_from_its_first_poll() {
    let (queue, stage) = (Queue::with(150), Stage::new());
    let _running = stage.start(queue.jobs.runner("ann", TERM).concurrency(150), |job, actor| {
        actor.tell(Event::Began(*job.key()));
        tokio::task::block_in_place(|| keep_and_block(job, actor))
    });
    stage.expect((1..=150).map(Event::Began));
}

#[test]
fn a_delayed_job_begins_while_the_handler_whose_claim_found_it_ready_blocks() {
    let (queue, stage) = (Queue::new(), Stage::new());
    let runner = queue.jobs.runner("ann", TERM).concurrency(2);
    let _running = stage.start(runner, |job, actor| match job.key() {
        1 => keep_and_block(job, actor),
        _ => hang(job, actor),
    });
    stage.settle(0);
    let Queue { jobs, world } = queue;
    // The first worker waits in this task's slot, so it claims its job only after the delay.
    stage.spawn(async move |_| {
        jobs.push(1, 0).unwrap();
        jobs.push_with(2, 0, PushOptions::new().delay(TICK)).unwrap();
        world.clock.advance(2 * TICK);
        // Keep the queue alive.
        pending::<()>().await;
    });
    stage.expect([Event::Blocked, Event::Began(2)]);
}

#[test]
fn a_retry_begins_while_the_report_of_its_failure_blocks() {
    let (queue, stage) = (Queue::new(), Stage::new());
    let (actor, reporter) = (stage.actor.clone(), stage.actor.clone());
    let runner = queue.jobs.runner("ann", TERM).concurrency(2).backoff(Duration::ZERO..=TERM);
    let handler = move |job: Job| match job.attempt() {
        1 => Box::pin(async { Err("failed".into()) }),
        _ => hang(job, actor.clone()),
    };
    let _context = stage.runtime.enter();
    let _running = runner.on_failure(move |_| reporter.block()).spawn_tasks(tokio::spawn, handler);
    stage.settle(0);
    queue.jobs.push(1, 0).unwrap();
    stage.expect([Event::Blocked, Event::Began(1)]);
}

#[test]
fn the_next_job_of_a_group_begins_while_the_destructor_of_the_last_item_blocks() {
    const BLOCKS: u64 = 9;
    let (jobs, stage) = (Claims::from(World::<Odd>::of(Tier::Distant).table), Stage::new());
    let (census, actor) = (Census::new(), stage.actor.clone());
    census.plan(move |op, id| _ = (op == Op::Drop && id == BLOCKS).then(|| actor.block()));
    let (actor, gate) = (stage.actor.clone(), Arc::new(Notify::new()));
    let opened = gate.clone();
    let handler = move |job: runner::Job<Odd, Odd>| -> Work {
        actor.tell(Event::Began(job.key().id));
        let opened = opened.clone();
        Box::pin(async move {
            opened.notified().await;
            Ok(())
        })
    };
    for (key, item) in [(1, BLOCKS), (2, 0)] {
        let (key, item) = (Odd::new(key, &census), Odd::new(item, &census));
        assert!(jobs.push_with(key, item, PushOptions::new().group("account")).is_ok());
    }
    let _context = stage.runtime.enter();
    let _running = jobs.runner("ann", TERM).concurrency(2).spawn_tasks(tokio::spawn, handler);
    stage.settle(0);
    gate.notify_one();
    stage.expect([Event::Blocked, Event::Began(2)]);
}

#[test]
fn a_producer_pushes_while_the_next_handler_of_the_worker_that_made_room_blocks() {
    let (queue, stage) = (Queue::with(2), Stage::new());
    let jobs = queue.jobs.clone().max_capacity(2);
    let runner = jobs.runner("ann", TERM);
    stage.spawn(async move |actor| {
        jobs.push_waiting(3, 0).await.unwrap();
        actor.tell(Event::Began(3));
    });
    stage.settle(0);
    let _running = stage.start(runner, |job, actor| match job.key() {
        1 => Box::pin(async { Ok(()) }),
        _ => keep_and_block(job, actor),
    });
    stage.expect([Event::Blocked, Event::Began(3)]);
}

#[test]
fn the_supervisor_runs_while_a_task_that_has_revoked_a_job_blocks() {
    let (queue, stage) = (Queue::of_leases().filled(2), Stage::new());
    let _running = stage.start(queue.jobs.runner("ann", TERM).concurrency(2), hang);
    stage.expect([Event::Began(1), Event::Began(2)]);
    stage.settle(0);
    let leases = queue.world.leases.clone();
    stage.spawn(async move |actor| {
        drop(leases.revoke(1, TERM));
        actor.block();
    });
    stage.expect([Event::Blocked]);
    queue.world.jump(RECLAIMED + TICK);
    stage.expect([Event::Failed(2)]);
}

#[test]
fn a_shutdown_keeps_its_deadline_while_the_task_that_has_asked_for_it_blocks() {
    let (queue, stage) = (Queue::with(1), Stage::new());
    let running = stage.start(queue.jobs.runner("ann", TERM), hang);
    stage.expect([Event::Began(1)]);
    stage.settle(0);
    let (sender, replies) = channel();
    stage.spawn(async move |actor| {
        _ = sender.send(running.shutdown(Duration::from_secs(1)));
        actor.block();
    });
    assert_shuts_down(&queue.world, replies.recv().unwrap());
}

#[test]
fn a_follower_takes_over_from_a_fill_that_blocks_just_after_its_own_takeover() {
    let (world, stage) = (World::new(), Stage::new());
    let flights = Flights::<u64, u64>::new(&world.leases, "fetcher", TERM);
    let hung = flights.join(1).unwrap();
    // The oldest follower is overtaken, and so becomes the heir. Then only that one is woken for the next lease.
    let (heir, youngest) = (flights.join(1).unwrap(), flights.join(1).unwrap());
    drop(hung);
    let overtaker = Task::waiting(youngest.run(async |_| pending().await));
    stage.spawn(async move |actor| {
        let fill = async move |_: &mut _| {
            actor.block();
            0
        };
        _ = heir.run(fill).await;
    });
    let other = flights.join(1).unwrap();
    stage.spawn(async move |actor| actor.tell(Event::Began(other.run(async |_| 7).await.unwrap())));
    stage.settle(0);

    drop(overtaker);
    stage.expect([Event::Blocked]);
    world.jump(RECLAIMED + TICK);
    stage.expect([Event::Began(7)]);
}
