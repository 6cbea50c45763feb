//! Searches for a way to stop a small pool. A seed decides the calls, which threads the system refuses, and at each
//! place where the pool calls user code, whether that returns, panics or blocks.

use std::panic::resume_unwind;
use std::pin::Pin;
use std::sync::{Arc, Condvar, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, ThreadId};
use std::time::Duration;

use fastrand::Rng;
use leasehold::pool::{PoolError, Work};

use super::{PATIENCE, Rig};
use crate::support::hazards::{OnDrop, eventually};
use crate::support::keys::planned_panic;
use crate::support::schedules::{Draw, for_seeds, full};
use crate::support::{Flag, LIMIT, TERM};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Place {
    Closure,
    /// The destructor of a closure that has not started.
    Captured,
    Result,
    PanicPayload,
    Waker,
    ThreadLocal,
}

/// The user code of one run, and the system that it runs on.
struct Saboteur {
    test: ThreadId,
    state: Mutex<Sabotage>,
    relented: Condvar,
}

struct Sabotage {
    random: Rng,
    /// One call in so many blocks, one panics, and one thread in so many is refused. 0 stands for none.
    odds: [u64; 3],
    has_refused: bool,
    blocked_workers: usize,
    /// The captures, results and payloads that have not been dropped.
    values: usize,
    started: Vec<usize>,
    on_supervisor: Vec<Place>,
}

impl Sabotage {
    fn draws(&mut self, fault: usize) -> bool {
        self.odds[fault] > 0 && self.random.one_in(self.odds[fault])
    }
}

impl Saboteur {
    fn with<R>(&self, access: impl FnOnce(&mut Sabotage) -> R) -> R {
        access(&mut self.state.lock().unwrap())
    }

    /// Is the user code at a place. Returns whether that is to panic.
    fn visit(&self, place: Place) -> bool {
        let (mut state, thread) = (self.state.lock().unwrap(), thread::current());
        let is_supervisor = thread.name() == Some("leasehold-pool");
        // Only a waker may run there, and only for want of another thread.
        if is_supervisor && !(place == Place::Waker && state.has_refused) {
            state.on_supervisor.push(place);
        }
        // On Windows this destructor holds the loader lock, so no thread of any test could start while it blocks.
        let may_block = !(cfg!(windows) && place == Place::ThreadLocal);
        if may_block && !is_supervisor && thread.id() != self.test && state.draws(0) {
            let is_worker = usize::from(thread.name() == Some("leasehold-job"));
            state.blocked_workers += is_worker;
            state = self.relented.wait_while(state, |state| state.odds[0] > 0).unwrap();
            state.blocked_workers -= is_worker;
        }
        // These two would abort, in any program.
        place != Place::ThreadLocal && !thread::panicking() && state.draws(1)
    }

    fn value(self: &Arc<Self>, place: Place) -> OnDrop {
        self.with(|state| state.values += usize::from(place != Place::ThreadLocal));
        let this = self.clone();
        OnDrop::new(move || {
            this.with(|state| state.values -= usize::from(place != Place::ThreadLocal));
            if this.visit(place) {
                planned_panic();
            }
        })
    }

    fn closure(self: &Arc<Self>, number: usize) -> impl FnOnce(&Work) -> OnDrop + use<> {
        let (this, captured) = (self.clone(), self.value(Place::Captured));
        move |_| {
            this.with(|state| state.started.push(number));
            this.value(Place::ThreadLocal).keep_until_exit();
            drop(captured);
            if this.visit(Place::Closure) {
                resume_unwind(Box::new(this.value(Place::PanicPayload)));
            }
            this.value(Place::Result)
        }
    }

    fn start_thread(&self) -> std::io::Result<()> {
        let mut state = self.state.lock().unwrap();
        let refuses = state.draws(2);
        state.has_refused |= refuses;
        if refuses { Err(std::io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
    }
}

struct Alarm(Arc<Saboteur>, Flag);

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        self.1.waker().wake();
        if self.0.visit(Place::Waker) {
            planned_panic();
        }
    }
}

/// A task that is polled only when it was woken. Its output is whether its closure has started, if that is known.
struct Caller {
    number: usize,
    future: Pin<Box<dyn Future<Output = Option<bool>>>>,
    alarm: Arc<Alarm>,
}

struct Search {
    rig: Rig,
    saboteur: Arc<Saboteur>,
    callers: Vec<Caller>,
    /// By closure, what its caller was told about its start.
    told: Vec<(usize, bool)>,
    is_shut_down: bool,
    submissions: u64,
}

fn has_started(outcome: Result<OnDrop, PoolError>) -> Option<bool> {
    match outcome
        .map(|result| std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| drop(result))))
    {
        Ok(_) | Err(PoolError::Hung | PoolError::Panicked(_) | PoolError::Interrupted) => {
            Some(true)
        }
        Err(PoolError::Full | PoolError::Exhausted | PoolError::Closed) => Some(false),
        Err(PoolError::TimedOut) => None,
        Err(other) => panic!("{other}"),
    }
}

impl Search {
    fn new(random: &mut Rng) -> Self {
        let state = Sabotage {
            random: random.fork(),
            odds: [0; 3],
            has_refused: false,
            blocked_workers: 0,
            values: 0,
            started: Vec::new(),
            on_supervisor: Vec::new(),
        };
        let (test, relented) = (thread::current().id(), Condvar::new());
        let saboteur = Arc::new(Saboteur { test, state: state.into(), relented });
        let system = saboteur.clone();
        let rig = Rig::with(random.usize(1..3), |pool| {
            let pool = pool.max_key_hung_threads(2).thread_gate(move || system.start_thread());
            pool.max_hung_threads(random.usize(..4)).max_capacity(6)
        });
        saboteur.with(|state| {
            state.odds = [[3, 6, 12], [0, 3, 8], [0, 1, 2]].map(|it| *random.pick(&it));
        });
        Self {
            rig,
            saboteur,
            callers: Vec::new(),
            told: Vec::new(),
            is_shut_down: false,
            submissions: 0,
        }
    }

    fn spawn(&mut self, number: usize, future: impl Future<Output = Option<bool>> + 'static) {
        let alarm = Arc::new(Alarm(self.saboteur.clone(), Flag::new(true)));
        self.callers.push(Caller { number, future: Box::pin(future), alarm });
    }

    fn poll_callers(&mut self) {
        self.rig.assert_counts(self.submissions);
        self.callers.retain_mut(|Caller { number, future, alarm }| {
            if !alarm.1.is_set() {
                return true;
            }
            alarm.1.clear();
            let waker = Waker::from(alarm.clone());
            let Poll::Ready(started) = future.as_mut().poll(&mut Context::from_waker(&waker))
            else {
                return true;
            };
            self.told.extend(started.map(|started| (*number, started)));
            false
        });
    }

    fn step(&mut self, random: &mut Rng, number: usize) {
        match random.u8(..20) {
            0..12 => {
                self.submissions += 1;
                let (pool, closure) = (&self.rig.pool, self.saboteur.closure(number));
                let run = if random.bool() {
                    pool.run_keyed(random.u8(..2), closure)
                } else {
                    pool.run(closure)
                };
                match random.u8(..4) {
                    0 => self.told.extend(run.detach().err().map(|_| (number, false))),
                    1 => self.spawn(number, async { has_started(run.timeout(TERM / 4).await) }),
                    _ => self.spawn(number, async { has_started(run.await) }),
                }
            }
            12 | 13 if !self.callers.is_empty() => {
                drop(self.callers.remove(random.usize(..self.callers.len())));
            }
            14..17 => self.rig.world.jump(*random.pick(&[TERM / 3, LIMIT])),
            17 if number > 12 => {
                let reply = self.rig.pool.shutdown(*random.pick(&[
                    Duration::ZERO,
                    TERM / 2,
                    Duration::MAX,
                ]));
                self.is_shut_down = true;
                self.spawn(number, async { (reply.await, None).1 });
            }
            _ => thread::sleep(Duration::from_micros(200)),
        }
        self.poll_callers();
    }

    /// Checks what must hold while user code stays blocked, and threads are still refused.
    fn check_under_attack(&mut self) {
        eventually("every handle resolves", || {
            self.rig.world.jump(TERM / 4);
            self.poll_callers();
            self.callers.is_empty()
        });
        eventually("the stats count the blocked workers as hung, and nothing else", || {
            self.rig.world.jump(TERM / 4);
            let (stats, blocked) =
                (self.rig.pool.stats(), self.saboteur.with(|it| it.blocked_workers));
            // A pool that has stopped watches no more.
            let hung_agrees = stats.hung == blocked || self.is_shut_down && stats.hung < blocked;
            stats.queued + stats.running == 0 && hung_agrees
        });
    }

    fn check_recovery(&self) {
        self.saboteur.with(|state| state.odds = [0; 3]);
        self.saboteur.relented.notify_all();
        self.rig.reaches([0, 0, 0]);
        if !self.is_shut_down {
            assert_eq!(self.rig.pool.run_keyed(0_u8, |_| 7).timeout(PATIENCE).wait(), Ok(7));
        }
        eventually("every value is dropped", || self.saboteur.with(|state| state.values == 0));
        let (mut started, on_supervisor) =
            self.saboteur.with(|it| (it.started.clone(), it.on_supervisor.clone()));
        assert_eq!(on_supervisor, []);
        started.sort_unstable();
        assert!(started.is_sorted_by(|a, b| a < b), "a closure started twice: {started:?}");
        for (number, was_told) in &self.told {
            assert_eq!(started.contains(number), *was_told, "the start of closure {number}");
        }
    }
}

#[test]
fn no_user_code_and_no_refused_thread_stops_a_pool() {
    for_seeds(if full() { 2_000 } else { 60 }, |seed| {
        let mut random = Rng::with_seed(seed);
        let mut search = Search::new(&mut random);
        (0..24).for_each(|number| search.step(&mut random, number));
        search.check_under_attack();
        search.check_recovery();
    });
}
