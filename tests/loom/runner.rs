//! Loom models of a runner's worker, which checks for interrupts without a lock.

use std::future::pending;
use std::pin::Pin;
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use leasehold::claims::Claims;
use leasehold::clock::ManualClock;
use leasehold::runner::{self, Running};
use leasehold::table::LeaseTable;
use loom::sync::atomic::{AtomicBool, Ordering::AcqRel};

use crate::support::{Identity, Table, explore};

const TERM: Duration = Duration::from_secs(8);

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.swap(true, AcqRel);
    }
}

struct Task {
    /// `None` once it has exited.
    future: Option<runner::Task>,
    woken: Arc<Woken>,
    waker: Waker,
}

impl Task {
    fn start(future: runner::Task) -> Self {
        let woken = Arc::new(Woken(AtomicBool::new(false)));
        // A clone, so that it has the same vtable as its own clones.
        let waker = Waker::clone(&woken.clone().into());
        Self { future: Some(future), woken, waker }.polled()
    }

    /// Polls the task, and so consumes any wake-up that has come before.
    fn polled(mut self) -> Self {
        self.woken.0.swap(false, AcqRel);
        let cx = &mut Context::from_waker(&self.waker);
        self.future.take_if(|future| future.as_mut().poll(cx).is_ready());
        self
    }

    /// Polls the task for as long as it is woken.
    fn settled(mut self) -> Self {
        while self.woken.0.swap(false, AcqRel) {
            self = self.polled();
        }
        self
    }

    fn has_exited(&self) -> bool {
        self.future.is_none()
    }
}

#[derive(Clone)]
struct Queue {
    clock: ManualClock,
    table: Table,
    jobs: Claims<u64, u64>,
}

impl Queue {
    fn jump(&self, time: Duration) {
        self.clock.advance(time);
        while self.table.sweep(8).unwrap().more {}
    }
}

/// A runner with one waiting worker, whose handler hangs.
struct Service {
    queue: Queue,
    running: Running,
    supervisor: Task,
    worker: Task,
    _replacements: mpsc::Receiver<runner::Task>,
}

impl Service {
    fn new() -> Self {
        let clock = ManualClock::new();
        let builder = LeaseTable::builder().shards(1).hasher(Identity).clock(clock.clone());
        let table = builder.sweep_by_hand().build().unwrap();
        let jobs = Claims::from(table.clone()).max_attempts(1);
        let (spawned, tasks) = mpsc::channel();
        let spawn = move |task| spawned.send(task).unwrap();
        let running = jobs.runner("ann", TERM).spawn_tasks(spawn, |_| pending::<Result<(), u8>>());
        Self {
            queue: Queue { clock, table, jobs },
            running: running.unwrap(),
            supervisor: Task::start(tasks.try_recv().unwrap()),
            worker: Task::start(tasks.try_recv().unwrap()),
            _replacements: tasks,
        }
    }

    fn with_hung_job() -> Self {
        let service = Self::new();
        service.queue.jobs.push(1, 1).unwrap();
        Self { worker: service.worker.settled(), ..service }
    }
}

/// The handler is polled while a shutdown takes its job: that poll cancels it, or the worker is woken.
#[test]
fn a_poll_of_a_handler_against_a_shutdown() {
    explore(3, &["cancelled", "woken"], |outcomes| {
        let Service { queue, running, supervisor, worker, _replacements } =
            Service::with_hung_job();
        let (worker, (mut reply, supervisor)) = outcomes.race_two(
            || worker.polled().polled(),
            || (running.shutdown(Duration::ZERO), supervisor.settled()),
        );
        outcomes.reach(if worker.has_exited() { "cancelled" } else { "woken" });
        assert!(worker.settled().has_exited());
        assert!(supervisor.settled().has_exited());
        let summary = Pin::new(&mut reply).poll(&mut Context::from_waker(Waker::noop()));
        assert_eq!(summary.map_ok(|it| it.returned), Poll::Ready(Ok(1)));
        assert_eq!(queue.jobs.stats().ready, 1);
    });
}

/// The same against an expiry. The worker is disturbed twice, by the alarm and by the supervisor, and may clear its flag in between.
#[test]
fn a_poll_of_a_handler_against_the_loss_of_its_lease() {
    explore(3, &["cancelled", "woken"], |outcomes| {
        let service = Service::with_hung_job();
        let queue = service.queue.clone();
        let Service { supervisor, worker, .. } = service;
        let expire = move || {
            queue.jump(2 * TERM);
            supervisor.settled()
        };
        let (worker, _supervisor) = outcomes.race_two(|| worker.polled().polled(), expire);
        outcomes.reach(if worker.has_exited() { "cancelled" } else { "woken" });
        assert!(worker.settled().has_exited());
        assert_eq!(service.queue.jobs.stats().buried, 1);
    });
}

/// The lease expires while the worker sets its alarm and its timer: the handler does not start, or is cancelled.
#[test]
fn the_start_of_a_job_against_the_loss_of_its_lease() {
    explore(2, &["cancelled", "not started"], |outcomes| {
        let service = Service::new();
        let queue = service.queue.clone();
        let Service { supervisor, worker, .. } = service;
        queue.jobs.push(1, 1).unwrap();
        let (worker, ()) = outcomes.race_two(|| worker.settled(), move || queue.jump(2 * TERM));
        // The lease may have been granted only after that jump.
        let worker = worker.settled();
        service.queue.jump(2 * TERM);
        let _supervisor = supervisor.settled();
        let worker = worker.settled();
        outcomes.reach(if worker.has_exited() { "cancelled" } else { "not started" });
        // A worker without a handler exits now.
        service.queue.jobs.close();
        assert!(worker.settled().has_exited());
    });
}

/// A worker parks its request while the backstop withdraws it, and never runs again: no job is reserved for it.
#[test]
fn a_parked_request_against_the_backstop() {
    explore(3, &["exited", "withdrawn"], |outcomes| {
        let service = Service::new();
        let queue = service.queue.clone();
        let Service { running, worker, .. } = service;
        let shut_down = move || {
            drop(running.shutdown(TERM));
            queue.jump(TERM / 2);
        };
        let (worker, ()) = outcomes.race_two(|| worker.polled(), shut_down);
        outcomes.reach(if worker.has_exited() { "exited" } else { "withdrawn" });
        service.queue.jobs.push(1, 1).unwrap();
        assert_eq!(service.queue.jobs.stats().ready, 1);
    });
}
