//! Every kind of wait queue, behind one interface and on a manual clock.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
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

use crate::support::schedules::sized;
use crate::support::{Task, World};

/// The longest term of the tests. A session's turn is never longer.
pub(super) const TERM: Duration = Duration::from_secs(8);
pub(super) const STEP: Duration = Duration::from_millis(125);

/// Dropping it gives the resource back.
pub(crate) type Held = Box<dyn Any>;
/// Yields `None` if it has timed out.
pub(crate) type Request = Task<'static, Option<Held>>;

#[derive(Clone, Copy)]
pub(crate) struct Ask {
    /// Only a remote queue has two.
    pub(crate) process: usize,
    /// An election ignores it.
    pub(crate) key: u64,
    pub(crate) term: Duration,
    pub(crate) timeout: Option<Duration>,
    /// After a grant within its timeout, the task keeps the completed future, and never ends.
    pub(crate) is_kept: bool,
}

pub(crate) const ASK: Ask = Ask { process: 0, key: 1, term: TERM, timeout: None, is_kept: false };

pub(crate) struct Queue {
    /// How many requests can hold the resource at once.
    pub(crate) slots: usize,
    /// How many waiters make a crowd. The simulated grantor visits all of them in each step.
    pub(super) crowd: usize,
    /// Whether the first waiter holds a lease on a gate while it waits for the resource.
    pub(super) has_gate: bool,
    ask: Box<dyn Fn(Ask) -> Request>,
    step: Box<dyn Fn(Duration)>,
}

impl Queue {
    pub(crate) fn new(
        step: impl Fn(Duration) + 'static,
        ask: impl Fn(Ask) -> Request + 'static,
    ) -> Self {
        Self {
            slots: 1,
            crowd: sized(900, 10_000),
            has_gate: false,
            ask: Box::new(ask),
            step: Box::new(step),
        }
    }

    /// Returns a request that was not polled yet.
    pub(crate) fn request(&self, ask: Ask) -> Request {
        (self.ask)(ask)
    }

    /// Lets so many requests hold the resource at once.
    pub(crate) fn with_slots(self, slots: usize) -> Self {
        Self { slots, ..self }
    }

    /// Polls a new request until it is ready, or has queued.
    pub(super) fn ask(&self, ask: Ask) -> Result<Held, Request> {
        let mut request = self.request(ask);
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
    pub(crate) fn jump(&self, time: Duration) {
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
        ("index", index),
        ("table", table),
        ("two permits", permits),
        ("workers", workers),
        ("sessions", sessions),
        ("remote", remote_lease),
        ("remote pool", remote_pool),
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
        ("remote acquire_all", remote_several),
        ("remote gate", remote_gate),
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
                Some(limit) => {
                    let mut request = request.timeout(limit);
                    let granted = (&mut request).await.ok()?;
                    if $ask.is_kept {
                        std::future::pending::<()>().await;
                    }
                    granted
                }
                None => request.await.into_granted(),
            };
            Some(Box::new($held(granted)) as Held)
        })
    };
}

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

pub(crate) struct OnDrop<F: FnOnce()>(pub(crate) Option<F>);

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

pub(crate) fn index() -> Queue {
    plain(World::new())
}

pub(crate) fn table() -> Queue {
    plain(World::shared())
}

fn plain(world: World) -> Queue {
    let leases = world.leases.clone();
    let ask = move |ask: Ask| request!(ask, leases.holder("", ask.term).acquire(ask.key));
    Queue::new(move |time| world.jump(time), ask)
}

/// Each request gets a key of its own first.
pub(crate) fn several() -> Queue {
    let (leases, step) = leases::<u64>();
    let own = Cell::new(0);
    Queue::new(step, move |ask| {
        own.set(own.get() + 1);
        request!(ask, leases.holder("", ask.term).acquire_all([own.get(), u64::MAX - ask.key]))
    })
}

pub(crate) fn permits() -> Queue {
    let (leases, step) = leases::<u64>();
    let ask = move |ask: Ask| request!(ask, leases.holder("", ask.term).permit(ask.key, 2));
    Queue::new(step, ask).with_slots(2)
}

pub(crate) fn writers() -> Queue {
    let (leases, step) = leases::<u64>();
    Queue::new(step, move |ask| {
        request!(ask, leases.as_rw().holder("", ask.term).exclusive(ask.key))
    })
}

pub(crate) fn several_writers() -> Queue {
    let (leases, step) = leases::<u64>();
    Queue::new(step, move |ask| {
        request!(ask, leases.as_rw().holder("", ask.term).exclusive_all([ask.key]))
    })
}

fn election() -> Queue {
    let (leases, step) = leases::<()>();
    let election = Election::<()>::from(leases);
    Queue::new(step, move |ask| request!(ask, election.candidate("", ask.term).campaign(())))
}

/// Returns a function that returns the handle of a key, and makes that at the first call.
pub(crate) fn for_each_key<T: Clone>(make: impl Fn(u64) -> T) -> impl Fn(u64) -> T {
    let made = RefCell::new(BTreeMap::new());
    move |key| made.borrow_mut().entry(key).or_insert_with(|| make(key)).clone()
}

/// The resource is one job, which is pushed again when it is finished.
pub(crate) fn workers() -> Queue {
    let (leases, step) = leases::<u64>();
    let jobs_of = for_each_key(move |key| {
        let jobs = Claims::<u64, ()>::from(leases.clone());
        jobs.push(key, ()).unwrap();
        jobs
    });
    Queue::new(step, move |ask| {
        let jobs = jobs_of(ask.key);
        request!(ask, jobs.worker("", ask.term).next(), |claim: leasehold::claims::Claim<_, _>| {
            OnDrop(Some(move || {
                claim.finish().unwrap();
                jobs.push(ask.key, ()).unwrap();
            }))
        })
    })
}

/// The resource is the room for one job.
pub(crate) fn producers() -> Queue {
    let (leases, step) = leases::<u64>();
    let jobs_of = for_each_key(move |_| Claims::<u64, ()>::from(leases.clone()).max_capacity(1));
    let last = Cell::new(0);
    Queue::new(step, move |ask| {
        last.set(last.get() + 1);
        let key = last.get();
        let jobs = jobs_of(ask.key);
        request!(ask, jobs.push_waiting(key, ()), |()| OnDrop(Some(move || drop(jobs.remove(key)))))
    })
}

pub(crate) fn sessions() -> Queue {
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
        request!(ask, sessions.insert(ask.key, 0, ask.term), |token| {
            OnDrop(Some(move || assert!(owner.remove(&ask.key, token).is_ok())))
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
    ($name:ident, $new:expr, |$lock:ident, $key:ident| $request:expr) => {
        pub(crate) fn $name() -> Queue {
            let (leases, step) = leases::<u64>();
            let lock = Rc::new($new.clock_of(&leases));
            Queue::new(step, move |ask| {
                let $lock = lock.clone();
                let $key = ask.key;
                request!(ask, $request, |guard| guard)
            })
        }
    };
}

lock!(lock, KeyedLock::<u64>::new(), |lock, key| lock.lock(key));
lock!(lock_all, KeyedLock::<u64>::new(), |lock, key| lock.lock_all([key]));
lock!(write_lock, KeyedRwLock::<u64>::new(), |lock, key| lock.write(key));
lock!(locked_map, LockedMap::<u64, u64>::new(), |map, key| map.lock(key));

pub(crate) fn remote_lease() -> Queue {
    remote(false, |me, ask| request!(ask, me.acquire(ask.key.to_string())))
}

pub(crate) fn remote_several() -> Queue {
    remote(false, |me, ask| request!(ask, me.acquire_all([ask.key.to_string()])))
}

pub(crate) fn remote_pool() -> Queue {
    remote(true, |me, ask| request!(ask, me.permit(ask.key.to_string(), 1)))
}

pub(crate) fn remote_gate() -> Queue {
    let queue = remote(false, |me, ask| request!(ask, me.permit(ask.key.to_string(), 1)));
    Queue { has_gate: true, ..queue }
}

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
