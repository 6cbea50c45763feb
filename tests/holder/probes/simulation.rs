//! Random tasks under random loads. Each step checks both sides of the guarantees in `docs/holding.md`.

use std::time::Duration;

use fastrand::Rng;
use support::TERM;
use support::schedules::{Draw, for_seeds, rounds};

use super::runtime::{GLOBAL_EVERY, Load, STEP, Source};
use super::service::{Habit, MODES, Mode, Service};

/// The most tasks whose events come from another thread. More would fill the global queue of a busy worker by themselves.
const REMOTE_EVENTS_MAX: usize = 12;
/// The most probes in the global queue without a flood: a few for each line.
const SCOUTS_MAX: usize = 16;
/// Under this load, a wake-up from another thread takes well under a term.
const SLOW_POLL: Duration = TERM.checked_div(1_000).unwrap();

fn has_remote_events(habit: Habit) -> bool {
    matches!(habit, Habit::Waits(_, Source::OtherThread))
}

#[derive(Clone, Copy, Debug)]
enum Fate {
    Healthy,
    /// It has hung at that time. Since then, a task has been queued for `delay` at most.
    Hung {
        since: Duration,
        delay: Duration,
    },
    Gone,
}

#[derive(Clone, Copy, Debug)]
struct Holder {
    term: Duration,
    habit: Habit,
    fate: Fate,
}

/// Which healthy tasks may lose their leases, if they are queued for a term.
#[derive(Clone, Copy, PartialEq)]
enum AtRisk {
    None,
    /// Those that do not poll by themselves every half term.
    Quiet,
    All,
}

impl AtRisk {
    fn covers(self, holder: &Holder) -> bool {
        let is_active = match holder.habit {
            Habit::Waits(period, Source::Worker) | Habit::Selects(period) => {
                period + STEP * 2 <= holder.term / 2
            }
            _ => false,
        };
        self == Self::All || self == Self::Quiet && !is_active
    }
}

struct Simulation {
    random: Rng,
    mode: Mode,
    service: Service,
    holders: Vec<Holder>,
    /// What the tasks of this run draw from. Some faults need a line with only one kind.
    terms: Vec<Duration>,
    habits: Vec<Habit>,
    load: Load,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        let mode = *random.pick(&MODES);
        let workers = *random.pick(&[1, 1, 2, 4]);
        let terms = vec![TERM, TERM * *random.pick(&[1, 1, 4, 10, 100]), TERM + random.up_to(TERM)];
        let habits = (0..random.u8(1..5)).map(|_| Self::draw_habit(&mut random)).collect();
        let service = Service::with_workers(mode, workers);
        let holders = Vec::new();
        println!("{mode:?}, {workers} workers, {terms:?}, {habits:?}");
        Self { random, mode, service, holders, terms, habits, load: Load::Idle }
    }

    fn draw_habit(random: &mut Rng) -> Habit {
        let period = STEP * random.u32(4..=30);
        match random.u8(..7) {
            0 | 1 => Habit::Idle,
            2 => Habit::Waits(period, Source::Worker),
            3 => Habit::Waits(STEP * random.u32(1..4), Source::OtherThread),
            4 => Habit::Waits(TERM / 2 + random.up_to(TERM * 2), Source::Worker),
            5 => Habit::Waits(TERM / 2 + random.up_to(TERM / 2), Source::Worker),
            _ => Habit::Selects(period),
        }
    }

    fn remote_tasks(&self) -> usize {
        self.holders.iter().filter(|it| has_remote_events(it.habit)).count()
    }

    fn spawn(&mut self, term: Duration, habit: Habit) {
        if !has_remote_events(habit) || self.remote_tasks() < REMOTE_EVENTS_MAX {
            self.service.spawn(term, habit);
            self.holders.push(Holder { term, habit, fate: Fate::Healthy });
        }
    }

    fn spawn_some(&mut self, most: u8) {
        for _ in 0..self.random.u8(1..=most) {
            let term = *self.random.pick(&self.terms);
            let habit = *self.random.pick(&self.habits);
            self.spawn(term, habit);
        }
    }

    fn hang(&mut self, number: usize) {
        if matches!(self.holders[number].fate, Fate::Healthy) {
            self.service.hang(&[number]);
            let since = self.service.runtime.queues().now;
            self.holders[number].fate = Fate::Hung { since, delay: Duration::ZERO };
        }
    }

    fn run(&mut self, load: Load, time: Duration, at_risk: AtRisk) {
        for _ in 0..time.as_micros() / STEP.as_micros() {
            self.service.run(load, STEP);
            let delay = std::mem::take(&mut self.service.runtime.queues().longest_delay);
            for number in 0..self.holders.len() {
                match self.holders[number].fate {
                    Fate::Healthy => self.check_healthy(number, at_risk),
                    Fate::Hung { since, delay: earlier } => {
                        self.check_hung(number, since, delay.max(earlier));
                    }
                    Fate::Gone => {}
                }
            }
        }
    }

    fn check_healthy(&mut self, number: usize, at_risk: AtRisk) {
        let is_lost = self.service.is_lost(number);
        let holder = &mut self.holders[number];
        let task = &self.service.runtime.queues().tasks[number];
        if is_lost {
            let may_lose = at_risk.covers(holder) && task.longest_delay + STEP >= holder.term;
            assert!(
                may_lose,
                "healthy task {number} is lost: {holder:?}, {:?}",
                task.longest_delay
            );
            holder.fate = Fate::Gone;
        } else if let Some(gap) = task.gap_before_probe {
            assert!(gap > holder.term / 2, "active task {number} was probed: {holder:?}, {gap:?}");
        }
    }

    fn check_hung(&mut self, number: usize, since: Duration, delay: Duration) {
        let slices = self.holders.len().div_ceil(32) as u32;
        let holder = &mut self.holders[number];
        holder.fate = Fate::Hung { since, delay };
        if self.service.has_passed_on(number) {
            holder.fate = Fate::Gone;
        } else {
            let time = self.service.runtime.queues().now - since;
            let bound = holder.term * 3 + delay * 2 * slices;
            assert!(time <= bound, "hung task {number} is not found in {time:?}: {holder:?}");
        }
    }

    /// Runs a very busy executor for one pass through a flood, and checks that no second flood has followed.
    fn drain(&mut self) {
        let poll = SLOW_POLL * 2;
        let pass = poll * GLOBAL_EVERY * self.holders.len() as u32;
        self.run(Load::Busy(poll), pass + TERM * 3, AtRisk::All);

        self.service.runtime.queues().longest_global_queue = 0;
        self.run(Load::Busy(poll), TERM * 2, AtRisk::All);
        let left = self.service.longest_global_queue();
        assert!(left <= self.remote_tasks() + SCOUTS_MAX, "the queue does not drain: {left} tasks");
        self.run(Load::Idle, TERM / 2, AtRisk::All);
    }

    fn run_episode(&mut self) {
        let some = self.random.usize(..self.holders.len());
        let episode = self.random.u8(..12);
        println!("episode {episode}, task {some}, {:?}", self.load);
        match episode {
            0 => self.spawn_some(40),
            1 => self.hang(some),
            2 => {
                self.spawn(TERM, Habit::Idle);
                self.hang(self.holders.len() - 1);
            }
            3 => {
                self.service.runtime.abort(some);
                self.holders[some].fate = Fate::Gone;
            }
            4 => {
                let stall = self.random.up_to(TERM / 2);
                self.run(Load::Blocked, stall, AtRisk::None);
            }
            5 => {
                let stall = TERM + self.random.up_to(TERM);
                self.run(Load::Blocked, stall, AtRisk::All);
                self.drain();
            }
            6 => {
                self.service.runtime.spawn_burst(TERM * 4);
                self.run(Load::Idle, TERM * 9 / 2, AtRisk::Quiet);
            }
            // Timers do not survive a pause of the process.
            7 if self.mode != Mode::ProbedTimers => self.service.pause(TERM * 100),
            8 if self.service.runtime.workers() > 1 => {
                // An idle worker steals from a blocked one.
                self.run(Load::Idle, STEP, AtRisk::None);
                let worker = self.random.usize(..self.service.runtime.workers());
                let second_key = self.service.block_in_acquire_all(worker);
                self.run(Load::Idle, TERM * 3, AtRisk::None);
                drop(second_key);
            }
            _ => {}
        }
        self.load = *self.random.pick(&[
            Load::Idle,
            Load::Busy(SLOW_POLL),
            Load::Busy(SLOW_POLL),
            Load::Busy(SLOW_POLL / 3),
        ]);
        let time = TERM + self.random.up_to(TERM * 2);
        self.run(self.load, time, AtRisk::None);
    }

    /// Blocks the executor, and checks that each key passes on within three of its own terms.
    fn block(mut self) {
        self.terms.sort();
        let mut elapsed = Duration::ZERO;
        for term in self.terms {
            let step = term / 64;
            while elapsed + step <= term * 3 {
                self.service.world.jump(step);
                elapsed += step;
            }
            for (number, holder) in self.holders.iter().enumerate() {
                let is_due = holder.term <= term && !matches!(holder.fate, Fate::Gone);
                let is_kept = is_due && !self.service.has_passed_on(number);
                assert!(!is_kept, "blocked task {number} is not found in three terms: {holder:?}");
            }
        }
    }
}

fn simulate(seed: u64) {
    let mut simulation = Simulation::new(seed);
    simulation.spawn_some(70);
    for _ in 0..8 {
        simulation.run_episode();
    }
    simulation.block();
}

#[test]
fn random_tasks_and_loads_lose_no_healthy_lease_and_hide_no_hang() {
    for_seeds(rounds(200, 20_000), simulate);
}

/// With this seed, each scout takes three eighths of a term to run. It must still have its batch by then.
#[test]
fn slow_scouts_hide_no_hang() {
    simulate(503_580);
}
