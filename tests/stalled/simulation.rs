//! Random requests on two executors, one of which blocks now and then.
//!
//! A request of the healthy executor counts the steps in which it waits although a slot has no holder. Each time that the other
//! executor blocks may cost it [`BOUND`].

use std::time::Duration;

use fastrand::Rng;

use super::BOUND;
use super::queues::{self, ASK, Ask, Held, Queue, Request, STEP, TERM};
use crate::support::schedules::{for_seeds, sized};

/// The process of the executor that blocks.
const FLAKY: usize = 0;

struct Waiter {
    request: Request,
    ask: Ask,
    /// How much longer stalled waiters may keep it waiting.
    allowance: Duration,
}

struct Simulation {
    queue: Queue,
    /// In the order of their arrival.
    waiters: Vec<Waiter>,
    /// The grants, and for how many more steps each is held.
    held: Vec<(u32, Held)>,
    /// For how many more steps the executor is blocked.
    blocked_for: u32,
    random: Rng,
}

impl Simulation {
    fn spawn(&mut self) {
        let ask = Ask {
            process: self.random.usize(..3) / 2,
            term: TERM / self.random.u32(1..=4),
            timeout: (self.random.u32(..3) == 0).then(|| STEP * self.random.u32(1..400)),
            ..ASK
        };
        let is_blocked = self.blocked_for > 0;
        if is_blocked && ask.process == FLAKY {
            return;
        }
        match self.queue.ask(ask) {
            Ok(held) => self.hold(held),
            Err(request) => {
                let allowance = BOUND * u32::from(is_blocked);
                self.waiters.push(Waiter { request, ask, allowance });
            }
        }
    }

    fn hold(&mut self, held: Held) {
        self.held.push((self.random.u32(1..6), held));
        assert!(self.held.len() <= self.queue.slots);
    }

    fn block(&mut self) {
        self.blocked_for = self.random.u32(1..600);
        for waiter in &mut self.waiters {
            waiter.allowance += BOUND;
        }
    }

    /// Polls the woken requests of the executors that run. Returns whether there were any.
    fn run_woken(&mut self) -> bool {
        self.queue.jump(Duration::ZERO);
        let can_run = |it: &Waiter| self.blocked_for == 0 || it.ask.process != FLAKY;
        let Some(at) = self.waiters.iter().position(|it| can_run(it) && it.request.is_woken())
        else {
            return false;
        };
        let Some(outcome) = self.waiters[at].request.run() else { return true };
        let Waiter { ask, .. } = self.waiters.remove(at);
        let Some(held) = outcome else {
            assert!(ask.timeout.is_some());
            return true;
        };
        let is_first = self.waiters[..at].iter().all(|it| it.ask.process == FLAKY);
        assert!(is_first || ask.process == FLAKY, "a healthy waiter was overtaken");
        self.hold(held);
        true
    }

    fn step(&mut self) {
        self.held.retain_mut(|(steps, _)| {
            *steps -= 1;
            *steps > 0
        });
        while self.run_woken() {}
        if self.held.len() < self.queue.slots {
            for waiter in self.waiters.iter_mut().filter(|it| it.ask.process != FLAKY) {
                waiter.allowance = waiter.allowance.checked_sub(STEP).expect("it waits too long");
            }
        }
        self.blocked_for = self.blocked_for.saturating_sub(1);
        self.queue.jump(STEP);
        while self.run_woken() {}
    }
}

#[test]
fn an_executor_that_blocks_costs_the_others_a_bounded_time_and_not_their_order() {
    for_seeds(30, |seed| {
        queues::with_one_place(&|queue| {
            let random = Rng::with_seed(seed);
            let mut simulation =
                Simulation { queue, waiters: Vec::new(), held: Vec::new(), blocked_for: 0, random };
            for _ in 0..sized(500, 1_500) {
                if simulation.waiters.len() < 40 && simulation.random.bool() {
                    simulation.spawn();
                }
                if simulation.blocked_for == 0 && simulation.random.u32(..100) == 0 {
                    simulation.block();
                }
                simulation.step();
            }

            // Every request ends, also a skipped one.
            for _ in 0..1_000 {
                simulation.step();
            }
            assert_eq!(simulation.waiters.len(), 0);
        });
    });
}
