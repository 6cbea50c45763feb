//! An overloaded pool starves neither the keys whose calls time out, nor the calls beside them.

use std::collections::VecDeque;
use std::time::Duration;

use fastrand::Rng;
use leasehold::pool::{PoolError, Run};

use super::{PATIENCE, Rig};
use crate::support::channel::{Receiver, Sender, channel};
use crate::support::schedules::{Draw, for_seeds, full};
use crate::support::{TICK, Task};

const THREADS: usize = 4;
/// One closure returns in each step, so each takes 50 ms.
const STEP: Duration = Duration::from_micros(12_500);
/// 500 ms.
const TIMEOUT_STEPS: u32 = 40;
const BURST: u64 = 25;
const FIRST_QUIET_KEY: u64 = 100;

/// Returns so few keys that the calls of each overlap. Otherwise no closure could inherit a place.
fn busy_keys(factor: u64) -> u64 {
    BURST * factor.min(2)
}

#[derive(Clone, Copy, Debug)]
enum Arrivals {
    Random,
    /// The keys take turns.
    Periodic,
    /// Periodic, and [`BURST`] keys at once.
    Bursts,
}

#[derive(Clone, Copy)]
struct Call {
    key: Option<u64>,
    number: u64,
}

/// A pool whose closures return when the test says so.
struct Load {
    rig: Rig,
    /// Each closure sends its call, and returns when the test drops the sender.
    start: Sender<(Call, Sender<()>)>,
    starts: Receiver<(Call, Sender<()>)>,
    running: VecDeque<Sender<()>>,
    callers: Vec<Task<'static, Result<(), PoolError>>>,
    calls: u64,
    started: Vec<Call>,
}

impl Load {
    fn new(threads: usize) -> Self {
        let (start, starts) = channel();
        let (running, callers, started) = Default::default();
        Self { rig: Rig::new(threads), start, starts, running, callers, calls: 0, started }
    }

    fn submit(&mut self, key: Option<u64>) -> Run<()> {
        let call = Call { key, number: self.calls };
        self.calls += 1;
        let start = self.start.clone();
        let work = move || {
            let (open, opened) = channel();
            _ = start.send((call, open));
            _ = opened.recv();
        };
        match key {
            Some(key) => self.rig.pool.run_keyed(key, move |_| work()),
            None => self.rig.pool.run(move |_| work()),
        }
    }

    fn call(&mut self, key: Option<u64>) {
        let run = self.submit(key).timeout(STEP * TIMEOUT_STEPS);
        self.callers.push(Task::waiting(run));
    }

    fn add_batch(&mut self, closures: u64) {
        for _ in 0..closures {
            self.submit(None).detach().unwrap();
        }
    }

    /// Gives each thread a closure.
    fn occupy(&mut self, threads: usize) {
        self.add_batch(threads as u64);
        for _ in 0..threads {
            self.running.push_back(self.starts.recv_timeout(PATIENCE).unwrap().1);
        }
    }

    /// Lets the oldest closure return, and returns the call that gets its thread.
    fn turn(&mut self) -> Call {
        self.running.pop_front();
        let (call, open) = self.starts.recv_timeout(PATIENCE).expect("a closure is ready");
        self.running.push_back(open);
        self.started.push(call);
        call
    }

    /// Calls the busy keys at a multiple of the capacity. `beside` makes the other calls of a step.
    fn run(factor: u64, arrivals: Arrivals, steps: u64, beside: fn(&mut Self, u64)) -> Vec<Call> {
        let keys = busy_keys(factor);
        let mut random = Rng::with_seed(factor);
        let mut load = Self::new(THREADS);
        load.occupy(THREADS);
        // A backlog, so that no thread becomes idle.
        (0..keys).for_each(|key| load.call(Some(key)));
        for step in 0..steps {
            for key in (step * factor..(step + 1) * factor).map(|call| call % keys) {
                match arrivals {
                    Arrivals::Random => load.call(Some(random.u64(..keys))),
                    Arrivals::Periodic => load.call(Some(key)),
                    Arrivals::Bursts if key % BURST == 0 => {
                        (key..key + BURST).for_each(|key| load.call(Some(key)));
                    }
                    Arrivals::Bursts => {}
                }
            }
            beside(&mut load, step);
            load.rig.world.jump(STEP);
            load.callers.retain_mut(|caller| caller.run().is_none());
            load.turn();
        }
        load.rig.assert_counts(load.calls);
        for key in 0..keys {
            let of_key = load.started.iter().filter(|call| call.key == Some(key));
            assert!(of_key.is_sorted_by_key(|call| call.number));
        }
        load.started
    }
}

fn for_each_load(check: impl Fn(u64, Arrivals)) {
    for factor in [1, 2, 3, 5, 10] {
        for arrivals in [Arrivals::Random, Arrivals::Periodic, Arrivals::Bursts] {
            check(factor, arrivals);
        }
    }
}

#[test]
fn busy_keys_leave_turns_for_quiet_keys_and_calls_without_a_key() {
    for_each_load(|factor, arrivals| {
        // Ten calls of each kind, once the busy keys have begun to time out.
        let started = Load::run(factor, arrivals, 400, |load, step| match (step / 27, step % 27) {
            (3..13, 0) => load.call(None),
            (3..13, 13) => load.call(Some(FIRST_QUIET_KEY + step)),
            _ => {}
        });
        let keyless = started.iter().filter(|call| call.key.is_none()).count();
        let quiet = started.iter().filter(|call| call.key >= Some(FIRST_QUIET_KEY)).count();
        assert_eq!((keyless, quiet), (10, 10), "{factor} times, {arrivals:?}");
    });
}

#[test]
#[ignore = "slow: it needs its full size"]
fn every_busy_key_makes_progress_beside_a_batch() {
    for_each_load(|factor, arrivals| {
        // The batch's backlog outlasts every timeout.
        let started = Load::run(factor, arrivals, 800, |load, step| match step {
            0 => load.add_batch(60),
            _ if load.started.last().unwrap().key.is_none() => load.add_batch(1),
            _ => {}
        });
        let later = &started[100..];
        for key in 0..busy_keys(factor) {
            let has_run = later.iter().any(|call| call.key == Some(key));
            assert!(has_run, "key {key} at {factor} times, {arrivals:?}");
        }
        let batch = later.iter().filter(|call| call.key.is_none()).count();
        assert!(batch >= later.len() / 2, "{batch} turns at {factor} times, {arrivals:?}");
    });
}

#[test]
fn thousands_of_inherited_places_keep_their_order_and_get_every_second_turn() {
    const KEYS: u64 = 2_000;
    let mut load = Load::new(1);
    load.occupy(1);
    let mut cancelled = Vec::from_iter((0..KEYS).map(|key| load.submit(Some(key))));
    load.add_batch(10);
    (0..KEYS).for_each(|key| load.call(Some(key)));
    Rng::with_seed(0).shuffle(&mut cancelled);
    drop(cancelled);

    for key in 0..KEYS {
        assert_eq!(load.turn().key, Some(key));
        if key < 10 {
            assert_eq!(load.turn().key, None);
        }
    }
}

/// The simulation has too few keys for long streaks of heirs that grow, shrink and merge.
#[test]
fn turns_alternate_whichever_closures_of_a_long_queue_are_cancelled() {
    struct Place {
        key: u64,
        runs: VecDeque<Run<()>>,
        is_heir: bool,
    }
    for_seeds(if full() { 2_000 } else { 40 }, |seed| {
        let mut random = Rng::with_seed(seed);
        let mut load = Load::new(1);
        load.occupy(1);
        let mut places = Vec::from_iter((0..60).map(|key| {
            let runs = (0..random.u8(1..6)).map(|_| load.submit(Some(key))).collect();
            Place { key, runs, is_heir: false }
        }));
        let mut was_heir = false;
        while !places.is_empty() {
            if random.one_in(3) {
                let at = places.iter().position(|it| !(was_heir && it.is_heir)).unwrap_or(0);
                let place = places.remove(at);
                assert_eq!(load.turn().key, Some(place.key));
                was_heir = place.is_heir;
            } else {
                let place = random.choice(&mut places).unwrap();
                place.runs.pop_front();
                place.is_heir = true;
                places.retain(|place| !place.runs.is_empty());
            }
        }
    });
}

/// If its caller is not polled, a closure that has timed out stays queued until a worker finds it.
#[test]
fn a_closure_that_a_worker_discards_uses_no_turn() {
    let mut load = Load::new(1);
    load.occupy(1);
    let keys = [Some(1), Some(1), Some(2), None, Some(3), Some(2), None];
    let _unpolled = keys.map(|key| Task::waiting(load.submit(key).timeout(TICK)));
    load.add_batch(3);
    (1..=3).for_each(|key| load.call(Some(key)));
    load.rig.world.jump(2 * TICK);

    let order = [(); 6].map(|()| load.turn().key);
    assert_eq!(order, [Some(1), None, Some(2), None, Some(3), None]);
}
