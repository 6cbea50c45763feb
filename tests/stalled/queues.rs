//! Every kind of wait queue, behind one interface and on a manual clock.

use std::any::Any;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use leasehold::claims::Claims;
use leasehold::clock::ManualClock;
use leasehold::grantor::Timing;
use leasehold::leadership::Election;
use leasehold::lock::LockedMap;
use leasehold::registry::{FoundOrRegistered, Registry};
use leasehold::testing::cluster::Cluster;
use leasehold::testing::store::Store;
use leasehold::{Holder, Key, KeyedLock, KeyedRwLock, Leases, Sessions};

use crate::support::{Task, World};

/// The longest term of the tests. A session's turn is never longer.
pub(super) const TERM: Duration = Duration::from_secs(8);
pub(super) const STEP: Duration = Duration::from_millis(125);

/// Dropping it gives the resource back.
pub(super) type Held = Box<dyn Any>;
/// Yields `None` if it has timed out.
pub(super) type Request = Task<'static, Option<Held>>;

#[derive(Clone, Copy)]
pub(super) struct Ask {
    /// Only a remote queue has two.
    pub(super) process: usize,
    pub(super) term: Duration,
    pub(super) timeout: Option<Duration>,
}

pub(super) const ASK: Ask = Ask { process: 0, term: TERM, timeout: None };

pub(super) struct Queue {
    /// How many requests can hold the resource at once.
    pub(super) slots: usize,
    /// How many waiters make a crowd. The simulated grantor visits all of them in each step.
    pub(super) crowd: usize,
    ask: Box<dyn Fn(Ask) -> Request>,
    step: Box<dyn Fn(Duration)>,
}

impl Queue {
    fn new(step: impl Fn(Duration) + 'static, ask: impl Fn(Ask) -> Request + 'static) -> Self {
        Self { slots: 1, crowd: 10_000, ask: Box::new(ask), step: Box::new(step) }
    }

    /// Polls a new request until it is ready, or has queued.
    pub(super) fn ask(&self, ask: Ask) -> Result<Held, Request> {
        let mut request = (self.ask)(ask);
        let mut polled = request.poll();
        // A remote request can take several round trips.
        while polled.is_none() {
            self.jump(Duration::ZERO);
            if !request.is_woken() {
                return Err(request);
            }
            polled = request.run();
        }
        Ok(polled.flatten().expect("no time has passed"))
    }

    pub(super) fn wait(&self, ask: Ask) -> Request {
        self.ask(ask).expect_err("the resource is held")
    }

    /// Takes all slots.
    pub(super) fn fill(&self) -> Vec<Held> {
        let ask = Ask { term: 1_000 * TERM, ..ASK };
        (0..self.slots).map(|_| self.ask(ask).ok().expect("it is free")).collect()
    }

    /// Lets time pass, and runs the sweeper.
    pub(super) fn jump(&self, time: Duration) {
        (self.step)(time);
    }

    /// Polls a request for as long as it is woken.
    pub(super) fn run(&self, request: &mut Request) -> Option<Option<Held>> {
        while request.is_woken() {
            if let Some(outcome) = request.run() {
                return Some(outcome);
            }
            self.jump(Duration::ZERO);
        }
        None
    }
}

/// Makes a queue, and has its name.
type Kind = (&'static str, fn() -> Queue);

/// Runs a test on each implementation of a queue with terms. A request takes one place there.
pub(super) fn with_one_place(test: &dyn Fn(Queue)) {
    let queues: [Kind; 7] = [
        ("index", || plain(World::new())),
        ("table", || plain(World::shared())),
        ("two permits", permits),
        ("workers", workers),
        ("sessions", sessions),
        ("remote", || remote(false, |me, ask| request!(ask, me.acquire("key")))),
        ("remote pool", || remote(true, |me, ask| request!(ask, me.permit("key", 1)))),
    ];
    run_each(&queues, test);
}

/// Runs a test on each queue whose requests have a term.
pub(super) fn with_terms(test: &dyn Fn(Queue)) {
    with_one_place(test);
    let queues: [Kind; 6] = [
        ("acquire_all", several),
        ("writers", writers),
        ("exclusive_all", several_writers),
        ("election", election),
        ("remote acquire_all", || remote(false, |me, ask| request!(ask, me.acquire_all(["key"])))),
        ("remote gate", || remote(false, |me, ask| request!(ask, me.permit("key", 1)))),
    ];
    run_each(&queues, test);
}

/// Runs a test on each queue. Without a timeout, some of them wait for a stalled request, or end without the resource.
pub(super) fn all(test: &dyn Fn(Queue)) {
    with_terms(test);
    let queues: [Kind; 6] = [
        ("lock", lock),
        ("lock_all", lock_all),
        ("write lock", write_lock),
        ("locked map", locked_map),
        ("producers", producers),
        ("find_or_register", find_or_register),
    ];
    run_each(&queues, test);
}

fn run_each(queues: &[Kind], test: &dyn Fn(Queue)) {
    for (name, queue) in queues {
        println!("{name}");
        test(queue());
    }
}

/// Makes a task of a request. `$held` wraps what it is granted.
macro_rules! request {
    ($ask:ident, $request:expr) => {{
        let request = $request;
        request!($ask, request, |granted| granted)
    }};
    ($ask:ident, $request:expr, $held:expr) => {
        Task::new(async move {
            let request = $request;
            let granted = match $ask.timeout {
                Some(limit) => request.timeout(limit).await.ok()?,
                None => request.await.into_granted(),
            };
            Some(Box::new($held(granted)) as Held)
        })
    };
}
use request;

/// The output of a request without a timeout.
trait Output<T> {
    fn into_granted(self) -> T;
}

impl<T, E> Output<T> for Result<T, E> {
    fn into_granted(self) -> T {
        self.ok().expect("a request without a timeout is granted")
    }
}

impl<T> Output<T> for T {
    fn into_granted(self) -> T {
        self
    }
}

struct OnDrop<F: FnOnce()>(Option<F>);

impl<F: FnOnce()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0.take().unwrap()();
    }
}

/// Returns leases on a manual clock, and what lets time pass for them.
fn leases<K: Key>() -> (Leases<K>, impl Fn(Duration)) {
    let world = World::<K>::of(crate::support::Tier::Distant);
    (world.leases.clone(), move |time| world.jump(time))
}

fn plain(world: World) -> Queue {
    let leases = world.leases.clone();
    let ask = move |ask: Ask| request!(ask, leases.holder("", ask.term).acquire(1));
    Queue::new(move |time| world.jump(time), ask)
}

/// Each request gets a key of its own first.
fn several() -> Queue {
    let (leases, step) = leases::<u64>();
    let own = Cell::new(0);
    Queue::new(step, move |ask| {
        own.set(own.get() + 1);
        request!(ask, leases.holder("", ask.term).acquire_all([own.get(), u64::MAX]))
    })
}

fn permits() -> Queue {
    let (leases, step) = leases::<u64>();
    let ask = move |ask: Ask| request!(ask, leases.holder("", ask.term).permit(1, 2));
    Queue { slots: 2, ..Queue::new(step, ask) }
}

fn writers() -> Queue {
    let (leases, step) = leases::<u64>();
    Queue::new(step, move |ask| request!(ask, leases.as_rw().holder("", ask.term).exclusive(1)))
}

fn several_writers() -> Queue {
    let (leases, step) = leases::<u64>();
    Queue::new(step, move |ask| {
        request!(ask, leases.as_rw().holder("", ask.term).exclusive_all([1]))
    })
}

fn election() -> Queue {
    let (leases, step) = leases::<()>();
    let election = Election::<()>::from(leases);
    Queue::new(step, move |ask| request!(ask, election.candidate("", ask.term).campaign(())))
}

/// The resource is one job, which is pushed again when it is finished.
fn workers() -> Queue {
    let (leases, step) = leases::<u64>();
    let jobs = Claims::<u64, ()>::from(leases);
    jobs.push(1, ()).unwrap();
    Queue::new(step, move |ask| {
        let jobs = jobs.clone();
        request!(ask, jobs.worker("", ask.term).next(), |claim: leasehold::claims::Claim<_, _>| {
            OnDrop(Some(move || {
                claim.finish().unwrap();
                jobs.push(1, ()).unwrap();
            }))
        })
    })
}

/// The resource is the room for one job.
fn producers() -> Queue {
    let (leases, step) = leases::<u64>();
    let jobs = Claims::<u64, ()>::from(leases).max_capacity(1);
    let last = Cell::new(0);
    Queue::new(step, move |ask| {
        last.set(last.get() + 1);
        let key = last.get();
        let jobs = jobs.clone();
        request!(ask, jobs.push_waiting(key, ()), |()| OnDrop(Some(move || drop(jobs.remove(key)))))
    })
}

fn sessions() -> Queue {
    let clock = ManualClock::new();
    let sessions = Sessions::<u64, u64>::builder().clock(clock.clone()).sweep_by_hand().build();
    let swept = sessions.clone();
    let step = move |time| {
        clock.advance(time);
        swept.sweep();
    };
    Queue::new(step, move |ask| {
        let sessions = sessions.clone();
        let owner = sessions.clone();
        request!(ask, sessions.insert(1, 0, ask.term), |token| {
            OnDrop(Some(move || assert!(owner.remove(&1, token).is_ok())))
        })
    })
}

fn find_or_register() -> Queue {
    let (leases, step) = leases::<u64>();
    let registry = Registry::<u64, ()>::from(leases.clone());
    let is_first = Cell::new(true);
    Queue::new(step, move |ask| {
        if is_first.replace(false) {
            // A lease without an entry, so that the others find none.
            return request!(ask, leases.holder("", ask.term).acquire(1));
        }
        let provider = registry.provider("", ask.term);
        request!(ask, provider.find_or_register(1, ()), |it: FoundOrRegistered<_, _>| it)
    })
}

/// Defines a queue of a lock, whose requests borrow it.
macro_rules! lock {
    ($name:ident, $new:expr, |$lock:ident| $request:expr) => {
        fn $name() -> Queue {
            let (leases, step) = leases::<u64>();
            let lock = Rc::new($new.clock_of(&leases));
            Queue::new(step, move |ask| {
                let $lock = lock.clone();
                request!(ask, $request, |guard| guard)
            })
        }
    };
}

lock!(lock, KeyedLock::<u64>::new(), |lock| lock.lock(1));
lock!(lock_all, KeyedLock::<u64>::new(), |lock| lock.lock_all([1]));
lock!(write_lock, KeyedRwLock::<u64>::new(), |lock| lock.write(1));
lock!(locked_map, LockedMap::<u64, u64>::new(), |map| map.lock(1));

fn remote(has_pools: bool, request: fn(Holder, Ask) -> Request) -> Queue {
    let clock = ManualClock::new();
    let store = Store::by_hand(clock.clone());
    let server = store.clone();
    let connect = move |timing| match server.connect(timing) {
        connection if has_pools => connection.extended(),
        connection => connection,
    };
    let timing = Timing::new(Duration::from_secs(10)).unwrap();
    let cluster: Cluster = Cluster::of(connect, move || store.run(), clock, timing, 1);
    let processes = [cluster.process(), cluster.process()];
    let step = move |time| {
        cluster.pass(time);
        cluster.run();
    };
    let ask = move |ask: Ask| request(processes[ask.process].leases().holder("", ask.term), ask);
    Queue { crowd: 300, ..Queue::new(step, ask) }
}

/// Returns whether a request has ended with the entry of another one.
pub(super) fn is_found(held: &Held) -> bool {
    matches!(held.downcast_ref(), Some(FoundOrRegistered::<u64, ()>::Found(_)))
}
