//! `Flights` against a plain model, with both kinds of call, fills that hang or panic, and callers that stall or are
//! cancelled.

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use fastrand::Rng;
use leasehold::flights::{Join, Turn};
use leasehold::{AcquireError, Flights};

use super::{crash, survive};
use crate::support::schedules::{Draw, for_each_seed};
use crate::support::{RECLAIMED, TERM, TICK, Task, World};

const KEYS: u64 = 2;
/// How long a grant is reserved for a waiter that was overtaken.
const RESERVED: Duration = Duration::from_millis(100);

type Outcome = Result<u64, AcquireError>;

#[derive(Clone, Copy, PartialEq)]
enum Fill {
    NotStarted,
    Running,
    Returns,
    Panics,
}

struct Caller<'a> {
    /// Also the value of its fill.
    id: u64,
    key: u64,
    /// It used `join`, and not `run`.
    has_joined: bool,
    /// It must not get the result of a fill with a lower count. For a leader, the count of its own fill.
    forgets: u64,
    result: Option<u64>,
    task: Task<'a, Outcome>,
    fill: Rc<Cell<Fill>>,
    has_lease: bool,
    was_polled: bool,
    is_stalled: bool,
}

impl Caller<'_> {
    fn follows(&self) -> bool {
        self.fill.get() == Fill::NotStarted
    }
}

struct Simulation<'a> {
    flights: &'a Flights<u64, u64>,
    callers: Vec<Caller<'a>>,
    /// For each key, the calls of `forget` that found a fill to invalidate.
    forgets: [u64; KEYS as usize],
}

async fn follow_script(script: Rc<Cell<Fill>>, id: u64) -> u64 {
    script.set(Fill::Running);
    let step = poll_fn(|_| match script.get() {
        Fill::Returns => Poll::Ready(id),
        Fill::Panics => crash(),
        _ => Poll::Pending,
    });
    step.await
}

async fn finish(join: Join<u64, u64>, fill: impl Future<Output = u64>) -> Outcome {
    let leader = match join {
        Join::Leader(leader) => leader,
        Join::Follower(follower) => match follower.await? {
            Turn::Done(result) => return Ok(result),
            Turn::Leader(leader) => leader,
        },
    };
    Ok(leader.finish(fill.await))
}

impl<'a> Simulation<'a> {
    fn call(&mut self, id: u64, key: u64, has_joined: bool) {
        let fill = Rc::new(Cell::new(Fill::NotStarted));
        let script = follow_script(fill.clone(), id);
        let (polls_now, task) = if has_joined {
            let join = self.flights.join(key).unwrap();
            (matches!(join, Join::Leader(_)), Task::new(finish(join, script)))
        } else {
            (true, Task::new(self.flights.run_future(key, script)))
        };
        self.callers.push(Caller {
            id,
            key,
            has_joined,
            forgets: self.forgets[key as usize],
            result: None,
            task,
            fill,
            has_lease: false,
            was_polled: false,
            is_stalled: false,
        });
        if polls_now {
            self.poll(self.callers.len() - 1, Task::poll);
        }
    }

    /// Polls a caller, and compares what it gets with the model.
    fn poll(&mut self, at: usize, poll: fn(&mut Task<'a, Outcome>) -> Option<Outcome>) {
        let is_led = self.is_led(self.callers[at].key);
        let caller = &mut self.callers[at];
        let poll = if std::mem::replace(&mut caller.was_polled, true) { poll } else { Task::poll };
        let (before, Caller { id, key, forgets, result, .. }) = (caller.fill.get(), &*caller);
        let (id, key, forgets, result) = (*id, *key, *forgets, *result);
        let expected = match before {
            Fill::Panics => None,
            Fill::Returns => Some(Some(Ok(result.unwrap_or(id)))),
            Fill::Running if caller.has_joined => Some(None),
            Fill::NotStarted | Fill::Running => Some(result.map(Ok)),
        };
        assert_eq!(survive(|| poll(&mut caller.task)), expected);
        if caller.fill.get() != before {
            assert!(!is_led && result.is_none(), "a needless fill");
            (caller.has_lease, caller.forgets) = (true, self.forgets[key as usize]);
        }
        if before == Fill::Returns && (caller.has_lease || caller.has_joined) && result.is_none() {
            for other in self.callers.iter_mut().filter(|it| it.key == key && it.forgets <= forgets)
            {
                other.result.get_or_insert(id);
            }
        }
        if expected != Some(None) {
            self.remove(at);
        }
    }

    fn remove(&mut self, at: usize) {
        assert_eq!(self.callers.remove(at).task.cancel(), 0, "a waker was left behind");
    }

    fn is_led(&self, key: u64) -> bool {
        self.callers.iter().any(|caller| caller.key == key && caller.has_lease)
    }

    /// Returns the callers with which a new one would share a fill.
    fn open(&self, key: u64) -> impl Iterator<Item = &Caller<'a>> {
        let forgets = self.forgets[key as usize];
        let waiting = self.callers.iter().filter(move |it| it.key == key && it.result.is_none());
        waiting.filter(move |caller| caller.forgets == forgets)
    }

    fn run_woken(&mut self) {
        for _ in 0..2 {
            for at in (0..self.callers.len()).rev() {
                if !self.callers[at].is_stalled {
                    self.poll(at, Task::run);
                }
            }
        }
    }

    /// Runs the callers that were woken. Afterwards nobody may wait in vain.
    fn settle(&mut self, world: &World) {
        self.run_woken();
        if self.callers.iter().any(|caller| caller.is_stalled && caller.follows()) {
            world.jump(RESERVED + TICK);
            self.run_woken();
        }
        for caller in self.callers.iter().filter(|it| it.follows() && !it.is_stalled) {
            assert!(self.is_led(caller.key), "nobody took over");
        }
    }

    fn step(&mut self, id: u64, world: &World, random: &mut Rng) {
        let (key, at) = (random.u64(..KEYS), random.usize(..self.callers.len().max(1)));
        match random.u8(..20) {
            0 => {
                world.jump(RECLAIMED + TICK);
                self.callers.iter_mut().for_each(|caller| caller.has_lease = false);
            }
            1 => {
                self.flights.forget(&key);
                let has_started = self.open(key).any(|caller| !caller.follows());
                self.forgets[key as usize] += u64::from(has_started);
            }
            2..8 => self.call(id, key, random.bool()),
            _ if self.callers.is_empty() => {}
            8..10 => self.remove(at),
            10..12 => self.callers[at].is_stalled ^= true,
            12..16 => self.settle(world),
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
        let open = (0..KEYS).filter(|key| self.open(*key).next().is_some());
        assert_eq!(self.flights.len(), open.count());
    }
}

#[test]
fn flights_agree_with_their_model() {
    for_each_seed(|seed| {
        let (world, mut random) = (World::for_seed(seed), Rng::with_seed(seed));
        let flights = &Flights::new(&world.leases, "fetcher", TERM);
        let (callers, forgets) = Default::default();
        let mut simulation = Simulation { flights, callers, forgets };
        for id in 0..80 {
            simulation.step(id, &world, &mut random);
        }
        drop(simulation);
        assert!(flights.is_empty() && (0..KEYS).all(|key| world.is_free(key)));
    });
}
