//! `Flights` against a plain model, with fills that hang or panic and callers that stall or are cancelled.

use std::cell::Cell;
use std::collections::HashMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

use fastrand::Rng;
use leasehold::{AcquireError, Flights};

use super::{crash, survive};
use crate::support::schedules::{Draw, for_each_seed};
use crate::support::{RECLAIMED, TERM, TICK, Task, World};

const KEYS: u64 = 2;

type Outcome = Result<u32, AcquireError>;

#[derive(Clone, Copy, PartialEq)]
enum Fill {
    NotStarted,
    Running,
    Returns,
    Panics,
}

struct Caller<'a> {
    /// Also the value of its fill.
    id: u32,
    key: u64,
    /// The id of the caller that started its flight.
    flight: u32,
    task: Task<'a, Outcome>,
    fill: Rc<Cell<Fill>>,
    has_lease: bool,
    is_stalled: bool,
}

impl Caller<'_> {
    fn follows(&self) -> bool {
        self.fill.get() == Fill::NotStarted
    }
}

struct Simulation<'a> {
    flights: &'a Flights<u64, u32>,
    callers: Vec<Caller<'a>>,
    open: HashMap<u64, u32>,
    results: HashMap<u32, u32>,
}

impl<'a> Simulation<'a> {
    fn call(&mut self, id: u32, key: u64) {
        let fill = Rc::new(Cell::new(Fill::NotStarted));
        let script = fill.clone();
        let task = Task::new(self.flights.run(key, async move |_| {
            script.set(Fill::Running);
            let step = poll_fn(|_| match script.get() {
                Fill::Returns => Poll::Ready(id),
                Fill::Panics => crash(),
                _ => Poll::Pending,
            });
            step.await
        }));
        let flight = *self.open.entry(key).or_insert(id);
        self.callers.push(Caller {
            id,
            key,
            flight,
            task,
            fill,
            has_lease: false,
            is_stalled: false,
        });
        self.poll(self.callers.len() - 1, Task::poll);
    }

    /// Polls a caller, and compares what it gets with the model.
    fn poll(&mut self, at: usize, poll: fn(&mut Task<'a, Outcome>) -> Option<Outcome>) {
        let is_led = self.is_led(self.callers[at].key);
        let caller = &mut self.callers[at];
        let (before, shared) = (caller.fill.get(), self.results.get(&caller.flight).copied());
        let expected = match before {
            Fill::Panics => None,
            Fill::Returns => Some(Some(Ok(shared.unwrap_or(caller.id)))),
            Fill::NotStarted | Fill::Running => Some(shared.map(Ok)),
        };
        assert_eq!(survive(|| poll(&mut caller.task)), expected);
        if caller.fill.get() != before {
            assert!(!is_led && shared.is_none(), "a needless fill");
            caller.has_lease = true;
        }
        if before == Fill::Returns && caller.has_lease && shared.is_none() {
            self.results.insert(caller.flight, caller.id);
            self.open.retain(|_, flight| *flight != caller.flight);
        }
        if expected != Some(None) {
            self.remove(at);
        }
    }

    fn remove(&mut self, at: usize) {
        assert_eq!(self.callers.remove(at).task.cancel(), 0, "a waker was left behind");
        self.open.retain(|_, flight| self.callers.iter().any(|caller| caller.flight == *flight));
    }

    fn is_led(&self, key: u64) -> bool {
        self.callers.iter().any(|caller| caller.key == key && caller.has_lease)
    }

    /// Runs the callers that were woken. Afterwards nobody may wait in vain.
    fn settle(&mut self) {
        for _ in 0..2 {
            for at in (0..self.callers.len()).rev() {
                if !self.callers[at].is_stalled {
                    self.poll(at, Task::run);
                }
            }
        }
        let waits =
            |caller: &&Caller<'_>| caller.follows() && !self.results.contains_key(&caller.flight);
        let (stalled, active): (Vec<_>, Vec<_>) =
            self.callers.iter().filter(waits).partition(|caller| caller.is_stalled);
        for caller in &active {
            // The lease may have gone to a forgotten flight of the key in which every follower is stalled.
            let is_dormant = |flight| active.iter().all(|other| other.flight != flight);
            let is_behind = stalled.iter().any(|it| it.key == caller.key && is_dormant(it.flight));
            assert!(self.is_led(caller.key) || is_behind, "nobody took over");
        }
    }

    fn step(&mut self, id: u32, world: &World, random: &mut Rng) {
        let (key, at) = (random.u64(..KEYS), random.usize(..self.callers.len().max(1)));
        match random.u8(..20) {
            0 => {
                world.jump(RECLAIMED + TICK);
                self.callers.iter_mut().for_each(|caller| caller.has_lease = false);
            }
            1 => {
                self.flights.forget(&key);
                self.open.remove(&key);
            }
            2..8 => self.call(id, key),
            _ if self.callers.is_empty() => {}
            8..10 => self.remove(at),
            10..12 => self.callers[at].is_stalled ^= true,
            12..16 => self.settle(),
            _ => {
                if !self.callers[at].follows() {
                    self.callers[at].fill.set(if random.one_in(4) {
                        Fill::Panics
                    } else {
                        Fill::Returns
                    });
                }
                self.poll(at, Task::poll);
            }
        }
        assert_eq!(self.flights.len(), self.open.len());
    }
}

#[test]
fn flights_agree_with_their_model() {
    for_each_seed(|seed| {
        let (world, mut random) = (World::new(), Rng::with_seed(seed));
        let flights = &Flights::new(&world.leases, "fetcher", TERM);
        let (callers, open, results) = Default::default();
        let mut simulation = Simulation { flights, callers, open, results };
        for id in 0..80 {
            simulation.step(id, &world, &mut random);
        }
        drop(simulation);
        assert!(flights.is_empty() && (0..KEYS).all(|key| world.is_free(key)));
    });
}
