//! What a shutdown leaves to the sweeper: no user code, and a bounded amount of work.

use std::pin::Pin;
use std::task::Context;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use leasehold::__log::never_block;
use leasehold::claims::{Claims, PushOptions};
use leasehold::clock::{Clock, ManualClock, TickRate};
use leasehold::runner::{Job, Running};

use super::{Executor, GRACE, HEAD_START, LATEST, Work, counts, hang};
use crate::patterns::claims::Queue;
use crate::support::channel::{Receiver, Sender, channel};
use crate::support::erased::on_clock;
use crate::support::hazards::{OnDrop, PATIENCE, Trap};
use crate::support::schedules::full;
use crate::support::{TERM, TICK, Task, World};

type Jobs = Claims<u64, OnDrop>;

/// Lets time pass, and sweeps on a thread that is marked like the real sweeper.
fn sweep(world: &World, time: Duration) -> JoinHandle<()> {
    let world = world.clone();
    let sweeper = thread::Builder::new().name("sweeper".into()).spawn(move || {
        never_block();
        world.jump(time);
    });
    sweeper.unwrap()
}

fn is_sweeper() -> bool {
    thread::current().name() == Some("sweeper")
}

/// Makes values that tell whether the sweeper has dropped them.
struct Witness(Sender<bool>, Receiver<bool>);

impl Witness {
    fn new() -> Self {
        let (sender, receiver) = channel();
        Self(sender, receiver)
    }

    fn value(&self) -> OnDrop {
        let sender = self.0.clone();
        OnDrop::new(move || _ = sender.send(is_sweeper()))
    }

    /// Waits until so many values were dropped, and returns how many of them the sweeper has dropped.
    fn on_sweeper(&self, values: usize) -> usize {
        (0..values).filter(|_| self.1.recv_timeout(PATIENCE).expect("a value has leaked")).count()
    }
}

/// Starts a runner whose handlers hang, and whose callback owns one value of the witness.
fn start(jobs: &Jobs, executor: &mut Executor, witness: &Witness) -> Running {
    let owned = witness.value();
    let runner = jobs.runner("ann", TERM).on_failure(move |_| _ = &owned);
    let hang = |_: Job<OnDrop, u64>| Box::pin(std::future::pending()) as Work;
    let running = runner.spawn_tasks(executor.spawner(), hang).unwrap();
    executor.settle();
    running
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Moment {
    BeforeShutdown,
    InGrace,
    AtDeadline,
    AfterReturn,
    AfterReply,
}

/// Each moment, with the time since the previous one.
const MOMENTS: [(Moment, Duration); 5] = [
    (Moment::BeforeShutdown, Duration::ZERO),
    (Moment::InGrace, TICK),
    (Moment::AtDeadline, GRACE),
    (Moment::AfterReturn, HEAD_START),
    (Moment::AfterReply, LATEST),
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Load {
    /// A handler runs on a healthy executor.
    Healthy,
    /// The executor blocks once a handler runs.
    Blocked,
    /// The executor blocks while a job is reserved for its worker.
    Reserved,
}

/// When the program drops what. A handle that goes before the shutdown detaches the runner.
#[derive(Clone, Copy, Debug)]
struct Drops {
    queue: Moment,
    handle: Moment,
    runtime: Moment,
}

/// Returns how many destructors have run on the sweeper.
fn shut_down(load: Load, drops: Drops) -> usize {
    let world = World::new();
    let witness = Witness::new();
    let mut executor = Executor::new(0);
    let jobs = Jobs::from(world.leases.clone());
    let running = start(&jobs, &mut executor, &witness);
    (1..=4).for_each(|key| jobs.push(key, witness.value()).unwrap());
    if load != Load::Reserved {
        executor.settle();
    }
    // This replaces the first job when its claim ends.
    jobs.push_with(1, witness.value(), PushOptions::new().rerun()).unwrap();

    let mut jobs = Some(jobs);
    let mut running = Some(running);
    let mut reply = None;
    let mut executor = Some(executor);
    for (moment, time) in MOMENTS {
        sweep(&world, time).join().unwrap();
        if let Some(executor) = executor.as_mut().filter(|_| load == Load::Healthy) {
            executor.settle();
        }
        jobs.take_if(|_| moment == drops.queue);
        running.take_if(|_| moment == drops.handle);
        reply.take_if(|_| moment == drops.handle);
        executor.take_if(|_| moment == drops.runtime);
        reply = reply.or(running.take().map(|running| running.shutdown(GRACE)));
    }
    witness.on_sweeper(6)
}

#[test]
fn no_destructor_runs_on_the_sweeper_whatever_is_dropped_when() {
    let moments = MOMENTS.map(|(moment, _)| moment);
    for load in [Load::Healthy, Load::Blocked, Load::Reserved] {
        for queue in [Moment::BeforeShutdown, Moment::AtDeadline, Moment::AfterReply] {
            for handle in [Moment::BeforeShutdown, Moment::InGrace, Moment::AfterReply] {
                for runtime in moments {
                    let drops = Drops { queue, handle, runtime };
                    assert_eq!(shut_down(load, drops), 0, "{load:?}, {drops:?}");
                }
            }
        }
    }
}

/// Polls a future with a waker that blocks in the returned trap.
fn trap_waker(future: &mut (impl Future + Unpin)) -> Trap {
    let (value, trap) = Trap::new();
    assert!(Pin::new(future).poll(&mut Context::from_waker(&value.into_waker())).is_pending());
    trap
}

#[test]
fn a_runner_that_loses_its_owners_during_a_sweep_is_dropped_on_another_thread() {
    let world = World::new();
    let witness = Witness::new();
    let mut executor = Executor::new(0);
    let jobs = Jobs::from(world.leases.clone());
    let mut reply = start(&jobs, &mut executor, &witness).shutdown(GRACE);
    let trap = trap_waker(&mut reply);
    world.jump(GRACE + TICK);

    let sweeper = sweep(&world, LATEST);
    trap.entered();
    drop((executor, reply));
    drop(trap);
    sweeper.join().unwrap();
    assert_eq!(witness.on_sweeper(1), 0);
}

#[test]
fn a_queue_that_loses_its_owners_during_a_sweep_is_dropped_on_another_thread() {
    let world = World::new();
    let witness = Witness::new();
    let jobs = Jobs::from(world.leases.clone());
    jobs.push(1, witness.value()).unwrap();
    let worker = jobs.worker("ann", TERM);
    worker.next().wait().unwrap().retry_in(GRACE, "later").unwrap();
    let mut next = worker.next();
    let trap = trap_waker(&mut next);

    let sweeper = sweep(&world, GRACE);
    trap.entered();
    drop((next, worker, jobs));
    drop(trap);
    sweeper.join().unwrap();
    assert_eq!(witness.on_sweeper(1), 0);
}

#[test]
fn a_dropped_runtime_takes_the_queued_jobs_with_it() {
    // The seed decides whether the supervisor or the worker goes first.
    for seed in 0..8 {
        let world = World::new();
        let witness = Witness::new();
        let mut executor = Executor::new(seed);
        let jobs = Jobs::from(world.leases.clone());
        (1..=4).for_each(|key| jobs.push(key, witness.value()).unwrap());
        let _running = start(&jobs, &mut executor, &witness);
        drop((jobs, executor));
        assert_eq!(witness.1.try_iter().count(), 4, "seed {seed}");
    }
}

#[test]
fn a_panicking_destructor_of_a_queued_job_does_not_escape_a_dropped_task() {
    // The seed decides whether the supervisor or the worker goes first.
    for seed in 0..8 {
        let world = World::new();
        let witness = Witness::new();
        let mut executor = Executor::new(seed);
        let jobs = Jobs::from(world.leases.clone());
        jobs.push(1, witness.value()).unwrap();
        jobs.push(2, OnDrop::new(|| panic!("in a destructor"))).unwrap();
        let mut running = Task::waiting(start(&jobs, &mut executor, &witness));
        drop((jobs, executor));
        assert!(running.run().unwrap().is_err(), "seed {seed}");
    }
}

#[test]
fn an_item_that_a_rerun_replaces_during_a_sweep_is_dropped_without_another_call() {
    let world = World::new();
    let witness = Witness::new();
    let jobs = Jobs::from(world.leases.clone());
    jobs.push(1, witness.value()).unwrap();
    let mut executor = Executor::new(0);
    let unrelated = Witness::new();
    let _reply = start(&jobs, &mut executor, &unrelated).shutdown(GRACE);
    jobs.push_with(1, unrelated.value(), PushOptions::new().rerun()).unwrap();
    for time in [GRACE + TICK, HEAD_START] {
        sweep(&world, time).join().unwrap();
    }
    executor.settle();
    assert_eq!(witness.on_sweeper(1), 0);
}

#[test]
fn a_healthy_executor_returns_the_jobs_itself() {
    for grace in [Duration::ZERO, GRACE] {
        let queue = Queue::with(3);
        let mut executor = Executor::new(0);
        let runner = queue.jobs.runner("ann", TERM).concurrency(3);
        let running = runner.spawn_tasks(executor.spawner(), hang).unwrap();
        executor.settle();
        let mut reply = Task::waiting(running.shutdown(grace));

        queue.world.jump(grace + TICK);
        queue.world.jump(HEAD_START - TICK);
        assert_eq!(queue.jobs.stats().claimed, 3, "the sweeper has not waited for the executor");
        executor.settle();
        assert_eq!(counts(reply.run().unwrap().unwrap()), [0, 0, 3, 0]);
    }
}

#[test]
fn the_caller_of_a_shutdown_returns_no_job() {
    // On the real clock, a deadline without a grace passes during the call.
    let jobs = Claims::<u64, u64>::default();
    let mut executor = Executor::new(0);
    jobs.push(1, 1).unwrap();
    let running = jobs.runner("ann", 100 * TERM).spawn_tasks(executor.spawner(), hang).unwrap();
    executor.settle();
    let (woke, wakes) = channel();
    let waker = OnDrop::new(move || _ = woke.send(thread::current().id())).into_waker();
    let mut next = jobs.worker("bob", TERM).next();
    assert!(Pin::new(&mut next).poll(&mut Context::from_waker(&waker)).is_pending());

    let _reply = running.shutdown(Duration::ZERO);
    assert_ne!(wakes.recv_timeout(PATIENCE).unwrap(), thread::current().id());
}

#[test]
fn a_sweep_returns_a_bounded_number_of_jobs_and_the_deadline_holds() {
    let count = if full() { 50_000 } else { 1_200 };
    let queue = Queue::with(count as u64);
    let mut executor = Executor::new(0);
    // The idle workers must not reserve the jobs of an earlier batch.
    let runner = queue.jobs.runner("ann", TERM).concurrency(count + 300);
    let running = runner.spawn_tasks(executor.spawner(), hang).unwrap();
    while queue.jobs.stats().claimed < count {
        executor.round();
    }
    executor.settle();
    let mut reply = Task::waiting(running.shutdown(GRACE));

    let mut ready = 0;
    for time in [GRACE + TICK, HEAD_START] {
        queue.world.clock.advance(time);
        let mut has_more = true;
        while has_more {
            has_more = queue.world.table.sweep(1).unwrap().more;
            let before = std::mem::replace(&mut ready, queue.jobs.stats().ready);
            assert!(ready - before <= 256, "one sweep has returned {} jobs", ready - before);
        }
    }
    assert_eq!(ready, count);
    queue.world.clock.advance(LATEST - HEAD_START - TICK);
    assert!(!queue.world.table.sweep(1).unwrap().more);
    assert_eq!(counts(reply.run().unwrap().unwrap()), [0, 0, count as u64, 0]);
}

/// Moves with each reading, as a real clock does during a sweep.
struct Ticking(ManualClock);

impl Clock for Ticking {
    fn now(&self) -> u64 {
        self.0.advance(TICK);
        self.0.now()
    }

    fn rate(&self) -> TickRate {
        self.0.rate()
    }
}

#[test]
fn the_sweeper_does_not_sleep_between_the_batches_of_a_shutdown() {
    const JOBS: usize = 3_000;
    let clock = ManualClock::new();
    let table = on_clock(Ticking(clock.clone())).sweep_by_hand().build().unwrap();
    let jobs = Claims::<u64, u64>::from(table.clone());
    (0..JOBS as u64).for_each(|key| jobs.push(key, key).unwrap());
    let mut executor = Executor::new(0);
    let runner = jobs.runner("ann", TERM).concurrency(JOBS);
    let running = runner.spawn_tasks(executor.spawner(), hang).unwrap();
    while jobs.stats().claimed < JOBS {
        executor.round();
    }
    let _reply = running.shutdown(GRACE);

    for time in [GRACE, HEAD_START] {
        clock.advance(time);
        // The sweeper sleeps once a sweep reports no more work.
        while table.sweep(1_000).unwrap().more {}
    }
    assert_eq!(jobs.stats().ready, JOBS);
}
