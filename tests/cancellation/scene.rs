//! What a row sets up, and the tasks that run on it.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_core::Stream;
use leasehold::clock::ManualClock;
use leasehold::grantor::Timing;
use leasehold::testing::cluster::Cluster;
use leasehold::testing::faults::Trouble;
use leasehold::testing::store::Store;
use leasehold::{Key, Leases};

use crate::support::{Flag, TERM, Tier, World};

/// The waiters are the parties 0 and 1.
pub(super) const WAITERS: usize = 2;
/// The party that makes the others wait.
pub(super) const OWNER: usize = WAITERS;
/// The longest delay of a message.
pub(super) const LATENCY: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Backend {
    Local(Tier),
    /// A basic grantor that responds at once. Each party is a process.
    Remote,
    /// A grantor with pools, like PostgreSQL, whose messages are delayed.
    Delayed,
}

/// A backend, and its time.
pub(super) struct Site {
    backend: Backend,
    /// Decides the delays of messages.
    seed: u64,
    /// Advances the clock, and sweeps.
    pub(super) jump: Box<dyn Fn(Duration)>,
}

impl Site {
    pub(super) fn new(backend: Backend, seed: u64) -> Self {
        Self { backend, seed, jump: Box::new(drop) }
    }

    pub(super) fn is_local(&self) -> bool {
        matches!(self.backend, Backend::Local(_))
    }

    /// Creates in-process leases.
    pub(super) fn local<K: Key>(&mut self) -> Leases<K> {
        let Backend::Local(tier) = self.backend else { panic!("this row is in-process") };
        let world = World::of(tier);
        let leases = world.leases.clone();
        self.jump = Box::new(move |time| world.jump(time));
        leases
    }

    /// Creates the leases of each party.
    pub(super) fn leases(&mut self) -> [Leases; 3] {
        if self.is_local() {
            return for_each_party(self.local());
        }
        let is_delayed = self.backend == Backend::Delayed;
        let clock = ManualClock::new();
        let store = Store::by_hand(clock.clone());
        let server = store.clone();
        let connect = move |timing| {
            let connection = server.connect(timing);
            if is_delayed { connection.extended() } else { connection }
        };
        // A lease cannot report more time than the grantor has promised.
        let timing = Timing::new(4 * TERM).unwrap();
        let cluster = Cluster::of(connect, move || store.run(), clock, timing, self.seed);
        let processes = [(); 3].map(|()| cluster.process());
        let leases = processes.each_ref().map(|process| process.leases().clone());
        self.jump = Box::new(move |time| {
            // The delays begin with the first jump, so that a row can block during its setup.
            for process in processes.iter().filter(|_| is_delayed) {
                process.faults().set(Trouble::none().delay(LATENCY));
            }
            cluster.clock().advance(time);
            cluster.run();
        });
        leases
    }
}

pub(super) fn for_each_party<T: Clone>(shared: T) -> [T; 3] {
    [shared.clone(), shared.clone(), shared]
}

pub(super) type Request = Pin<Box<dyn Future<Output = ()>>>;
/// Returns whether a stream had an event, and otherwise registers the waker.
pub(super) type Events = Box<dyn FnMut(&mut Context<'_>) -> bool>;

/// An object on which requests wait until it is released. Then each waiter's request must complete once.
pub(super) struct Scene {
    /// Makes a waiter's request, which checks its own result and then lets the next waiter proceed.
    pub(super) request: Rc<dyn Fn(usize) -> Request>,
    /// Each opens one of the object's streams for a party.
    pub(super) streams: Vec<Box<dyn Fn(usize) -> Events>>,
    /// Checks at the end that nothing was lost, charged or falsely announced.
    pub(super) audits: Vec<Box<dyn FnOnce()>>,
    release: Option<Box<dyn FnOnce()>>,
}

impl Scene {
    pub(super) fn new(
        release: impl FnOnce() + 'static,
        request: impl AsyncFn(usize) + 'static,
    ) -> Self {
        let request = Rc::new(request);
        let request = Rc::new(move |waiter| -> Request {
            let request = request.clone();
            Box::pin(async move { request(waiter).await })
        });
        Self { request, streams: Vec::new(), audits: Vec::new(), release: Some(Box::new(release)) }
    }

    pub(super) fn stream<S: Stream + 'static>(
        mut self,
        open: impl Fn(usize) -> S + 'static,
    ) -> Self {
        self.streams.push(Box::new(move |party| {
            let mut stream = Box::pin(open(party));
            Box::new(move |cx| matches!(stream.as_mut().poll_next(cx), Poll::Ready(Some(_))))
        }));
        self
    }

    pub(super) fn audit(mut self, audit: impl FnOnce() + 'static) -> Self {
        self.audits.push(Box::new(audit));
        self
    }

    pub(super) fn is_released(&self) -> bool {
        self.release.is_none()
    }

    pub(super) fn release(&mut self) {
        if let Some(release) = self.release.take() {
            release();
        }
    }

    /// Returns a task that waits on all streams, so that each event wakes something.
    pub(super) fn observer(&self) -> Task {
        let mut streams = Vec::from_iter(self.streams.iter().map(|open| open(OWNER)));
        Task::new(Box::pin(std::future::poll_fn(move |cx| {
            for has_event in &mut streams {
                while has_event(cx) {}
            }
            Poll::Pending
        })))
    }
}

/// A future that gets a new waker at each poll. Only the latest one wakes it.
pub(super) struct Task {
    future: Option<Request>,
    woken: Flag,
}

impl Task {
    pub(super) fn new(future: Request) -> Self {
        Self { future: Some(future), woken: Flag::new(true) }
    }

    pub(super) fn is_done(&self) -> bool {
        self.future.is_none()
    }

    pub(super) fn poll(&mut self) {
        self.woken = Flag::new(false);
        let waker = self.woken.waker();
        self.future.take_if(|it| it.as_mut().poll(&mut Context::from_waker(&waker)).is_ready());
    }

    /// Polls the task if it was woken, and returns whether it was.
    pub(super) fn run(&mut self) -> bool {
        let is_woken = self.woken.is_set();
        if is_woken {
            self.poll();
        }
        is_woken
    }
}

/// Runs the woken tasks in turn until all are done, for at most `limit`. Returns whether they are.
pub(super) fn run_for(
    site: &Site,
    limit: Duration,
    observer: &mut Task,
    tasks: &mut [Task],
) -> bool {
    const STEPS: u32 = 64;
    for _ in 0..STEPS {
        let is_quiet = |_| {
            let mut has_run = false;
            for task in tasks.iter_mut() {
                observer.run();
                has_run |= task.run();
            }
            !has_run
        };
        assert!((0..1_000).any(is_quiet), "a task wakes itself forever");
        if tasks.iter().all(Task::is_done) {
            return true;
        }
        (site.jump)(limit / STEPS);
    }
    false
}
