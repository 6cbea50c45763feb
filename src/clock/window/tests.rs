//! Runs the window on a simulated counter and OS clock.

use core::cell::{Cell, OnceCell, RefCell};
use std::env;
use std::rc::Rc;

use super::*;

const MS: i64 = 1_000_000;
const SECOND: i64 = 1_000 * MS;
const HOUR: i64 = 3_600 * SECOND;
const UPTIME: i64 = 1_000 * HOUR;
const WIDTH_NANOS: i64 = WIDTH.as_nanos() as i64;
/// Allows for the rounding to ticks, which last at most 0.1 ms.
const ROUNDING: i64 = MS / 2;

/// The frequency and shift of the slowest plausible counter, three of ARM, a TSC, and the fastest plausible counter.
const COUNTERS: [(i64, u32); 6] = [
    (10_000, 0),
    (1_000_000, 0),
    (24_000_000, 4),
    (1_000_000_000, 10),
    (3_000_000_000, 11),
    (128_000_000_000, 17),
];
const TSC: (i64, u32) = COUNTERS[4];

/// Runs whenever the reader can be preempted: before and after it reads either clock.
type Preemption = Box<dyn Fn(&Machine)>;

/// A machine whose times are all in nanoseconds.
struct Machine {
    hertz: i64,
    shift: u32,
    rate: TickRate,
    counter: Cell<i64>,
    os: Cell<i64>,
    /// How far the counter of the current core is behind.
    lag: Cell<i64>,
    preemption: OnceCell<Preemption>,
    window: OnceCell<Window>,
}

impl Sources for Machine {
    fn count(&self) -> u64 {
        let nanos = self.preemptibly(|| self.counter.get() - self.lag.get());
        (i128::from(nanos) * i128::from(self.hertz) / i128::from(SECOND)) as u64
    }

    fn os_tick(&self) -> u64 {
        self.rate.ticks_floor(Duration::from_nanos(self.preemptibly(|| self.os.get()) as u64))
    }
}

impl Machine {
    fn new((hertz, shift): (i64, u32)) -> Self {
        let nanos = (i128::from(SECOND) << (shift + 34)) / i128::from(hertz);
        let machine = Self {
            hertz,
            shift,
            rate: TickRate::from_ratio(nanos as u64, 34).unwrap(),
            counter: Cell::new(UPTIME),
            os: Cell::new(0),
            lag: Cell::new(0),
            preemption: OnceCell::new(),
            window: OnceCell::new(),
        };
        machine.window.get_or_init(|| Window::open(machine.shift, machine.rate, &machine));
        machine
    }

    fn preemptibly(&self, read: impl FnOnce() -> i64) -> i64 {
        let Some(preempt) = self.preemption.get() else { return read() };
        preempt(self);
        let value = read();
        preempt(self);
        value
    }

    fn on_preemption(&self, preempt: impl Fn(&Self) + 'static) {
        assert!(self.preemption.set(Box::new(preempt)).is_ok());
    }

    /// Runs `preempt` once, at the opportunity with this number.
    fn preempt_at(&self, point: u32, preempt: impl Fn(&Self) + 'static) {
        let passed = Cell::new(0);
        self.on_preemption(move |machine| {
            if passed.replace(passed.get() + 1) == point {
                preempt(machine);
            }
        });
    }

    fn window(&self) -> &Window {
        self.window.get().unwrap()
    }

    /// Reads the clock as `QuantaClock` does.
    fn now(&self) -> i64 {
        let window = self.window();
        let tick = window.try_read(|| self.count()).unwrap_or_else(|| window.read(self));
        self.rate.duration_floor(tick).as_nanos().try_into().unwrap()
    }

    fn state(&self) -> State {
        State(self.window().state.load(Ordering::Relaxed))
    }

    fn is_closed(&self) -> bool {
        self.state().final_offset().is_some()
    }

    fn advance(&self, nanos: i64) {
        self.step(nanos);
        self.os.set(self.os.get() + nanos);
    }

    fn step(&self, nanos: i64) {
        self.counter.set(self.counter.get() + nanos);
    }

    fn restart(&self) {
        self.counter.set(0);
    }
}

#[track_caller]
fn assert_between(least: i64, time: i64, most: i64) {
    assert!(least - ROUNDING <= time, "{} ms early", (least - time) / MS);
    assert!(time <= most + ROUNDING, "{} ms late", (time - most) / MS);
}

#[track_caller]
fn assert_near(time: i64, expected: i64) {
    assert_between(expected, time, expected);
}

#[test]
fn a_state_keeps_its_fields() {
    for offset in [0, 1, -1, (1 << 56) - 1, -(1 << 56)] {
        assert_eq!(State::closed(offset).final_offset(), Some(offset));
    }
    for start in [0, 1, 127, 128, 1 << 63, u64::MAX] {
        for shift in [0, 11, 17] {
            let state = State::open(start, shift);
            assert_eq!((state.final_offset(), state.shift()), (None, shift));
            assert!(difference(state.start(), start).abs() < 128);
        }
    }
}

#[test]
fn a_closed_window_does_not_read_the_counter() {
    assert_eq!(Window::closed().try_read(|| unreachable!()), None);
}

#[test]
fn the_window_of_any_counter_moves_about_ten_times_a_second() {
    for counter in COUNTERS {
        let machine = Machine::new(counter);
        let mut moves = 0;
        for _ in 0..10_000 {
            let before = machine.state().0;
            machine.advance(MS);
            assert_near(machine.now(), machine.counter.get());
            moves += u32::from(machine.state().0 != before);
        }
        assert!((85..=105).contains(&moves), "{moves} moves at {counter:?}");
    }
}

#[test]
fn time_continues_after_a_restart() {
    for counter in COUNTERS {
        let machine = Machine::new(counter);
        machine.restart();
        let resumed = machine.now();
        assert_between(UPTIME, resumed, UPTIME + WIDTH_NANOS);
        // Also once the counter has passed the old window.
        for time in [MS, UPTIME, HOUR] {
            machine.advance(time);
            assert_near(machine.now(), resumed + machine.os.get());
        }
    }
}

#[test]
fn no_step_back_exceeds_the_width() {
    for counter in COUNTERS {
        for (age, step) in (0..130).flat_map(|age| (0..260).step_by(7).map(move |it| (age, it))) {
            let machine = Machine::new(counter);
            machine.advance(age * MS);
            let before = machine.now();
            machine.step(-step * MS);
            let least = if step * MS > WIDTH_NANOS { before } else { before - step * MS };
            assert_between(least, machine.now(), before + WIDTH_NANOS);
        }
    }
}

#[test]
fn a_step_back_while_nobody_reads_loses_no_time() {
    for step in [UPTIME, 2 * HOUR, HOUR + SECOND] {
        let machine = Machine::new(TSC);
        machine.advance(HOUR);
        machine.step(-step);
        assert_near(machine.now(), UPTIME + HOUR);
        assert!(machine.is_closed());
    }
}

/// A jump to the OS clock's time would end the leases that were granted after the resume.
#[test]
fn a_counter_that_stops_in_a_suspend_does_not_catch_up() {
    let machine = Machine::new(TSC);
    machine.advance(HOUR);
    machine.step(-HOUR);
    for time in [0, WIDTH_NANOS, SECOND] {
        machine.advance(time);
        assert_near(machine.now(), machine.counter.get());
    }
    assert!(!machine.is_closed());
}

#[test]
fn a_stalled_reader_leaves_no_old_offset_behind() {
    for point in 0..6 {
        let machine = Machine::new(TSC);
        machine.advance(SECOND);
        machine.preempt_at(point, |machine| {
            machine.advance(HOUR);
            machine.step(-HOUR / 100);
            machine.now();
        });
        machine.now();
        let before = machine.now();
        machine.restart();
        assert_between(before, machine.now(), before + WIDTH_NANOS);
    }
}

#[test]
fn time_neither_stops_nor_returns_after_a_jump_forward_and_back() {
    let machine = Machine::new(TSC);
    machine.step(HOUR);
    assert_near(machine.now(), UPTIME + HOUR);
    machine.step(-HOUR);
    machine.advance(SECOND);
    assert_near(machine.now(), UPTIME + HOUR + SECOND);
}

#[test]
fn a_count_just_below_zero_is_a_step_back() {
    let machine = Machine::new(TSC);
    machine.restart();
    machine.lag.set(MS);
    assert_between(UPTIME, machine.now(), UPTIME + WIDTH_NANOS);
}

#[test]
fn a_core_that_lags_makes_time_neither_race_nor_stop() {
    let machine = Machine::new(TSC);
    let mut latest = machine.now();
    for reading in 0..2_000 {
        machine.lag.set(reading % 2 * 1_600 * MS);
        machine.advance(MS);
        let now = machine.now();
        assert!(now > latest);
        assert_between(machine.counter.get(), now, machine.counter.get() + WIDTH_NANOS);
        latest = now;
    }
}

#[test]
fn a_core_that_lags_a_little_is_tolerated() {
    let machine = Machine::new(TSC);
    for _ in 0..1_000 {
        machine.advance(MS);
        for lag in [0, 24 * MS] {
            machine.lag.set(lag);
            assert_near(machine.now(), machine.counter.get() - lag);
        }
    }
}

#[test]
fn an_idle_counter_may_drift_by_a_tenth() {
    for drift in [-HOUR / 10, HOUR / 10] {
        let machine = Machine::new(TSC);
        machine.advance(HOUR);
        machine.step(drift);
        for _ in 0..3 {
            assert_near(machine.now(), machine.counter.get());
            machine.advance(WIDTH_NANOS);
        }
        assert!(!machine.is_closed());
    }
}

#[test]
fn a_reader_that_is_preempted_anywhere_keeps_the_counter() {
    for (point, others_read) in (0..10).flat_map(|point| [(point, false), (point, true)]) {
        let machine = Machine::new(TSC);
        machine.advance(SECOND);
        machine.preempt_at(point, move |machine| {
            machine.advance(HOUR);
            machine.step(-HOUR / 100);
            if others_read {
                machine.now();
            }
        });
        for _ in 0..3 {
            let before = machine.counter.get();
            assert_between(before, machine.now(), machine.counter.get());
            machine.advance(WIDTH_NANOS);
        }
        assert!(!machine.is_closed(), "preempted at {point}");
    }
}

#[test]
fn a_reader_that_is_preempted_while_it_closes_the_window_accepts_the_winners_offset() {
    for point in 0..7 {
        let machine = Machine::new(TSC);
        machine.restart();
        let seen = Rc::new(Cell::new(0));
        let by_other = seen.clone();
        machine.preempt_at(point, move |machine| {
            machine.advance(10 * MS);
            machine.now();
            machine.advance(10 * MS);
            by_other.set(machine.now());
        });
        assert_eq!(machine.now(), seen.get(), "preempted at {point}");
    }
}

/// Random events on a machine. A preempted reader is suspended while further events and readings happen.
struct Simulation {
    rng: RefCell<fastrand::Rng>,
    is_faulty: bool,
    /// The lag of the second core.
    lag: i64,
    /// What the counter gains on the OS clock, in percent.
    drift: i64,
    /// The number of readers that are preempted.
    preempted: Cell<u32>,
    /// The time that has passed while a reader was preempted. The clock may lose it.
    stalled: Cell<i64>,
    /// The sum of the jumps forward.
    jumped: Cell<i64>,
    /// The highest reading that has been returned.
    latest: Cell<i64>,
}

impl Simulation {
    fn run(seed: u64, is_faulty: bool) -> bool {
        let mut rng = fastrand::Rng::with_seed(seed);
        let machine = Machine::new(COUNTERS[rng.usize(..COUNTERS.len())]);
        let lags = if is_faulty { [0, 60 * MS, 1_600 * MS] } else { [0, MS, 10 * MS] };
        let is_preemptive = rng.bool();
        let simulation = Rc::new(Self {
            is_faulty,
            lag: lags[rng.usize(..lags.len())],
            drift: if is_faulty { 0 } else { rng.i64(-10..=10) },
            rng: RefCell::new(rng),
            preempted: Cell::new(0),
            stalled: Cell::new(0),
            jumped: Cell::new(0),
            latest: Cell::new(0),
        });
        if is_preemptive {
            let simulation = simulation.clone();
            machine.on_preemption(move |machine| simulation.preempt(machine));
        }
        for _ in 0..150 {
            simulation.event(&machine);
        }
        machine.is_closed()
    }

    fn below(&self, limit: i64) -> i64 {
        self.rng.borrow_mut().i64(0..limit)
    }

    fn preempt(&self, machine: &Machine) {
        let depth = self.preempted.get();
        if depth < 3 && self.below(8) == 0 {
            self.preempted.set(depth + 1);
            for _ in 0..=self.below(4) {
                self.event(machine);
            }
            self.preempted.set(depth);
        }
    }

    fn event(&self, machine: &Machine) {
        match self.below(100) {
            0 if self.is_faulty => machine.restart(),
            1 if self.is_faulty => machine.step(-HOUR - self.below(HOUR)),
            2 if self.is_faulty => {
                let jump = self.below(60 * SECOND);
                self.jumped.set(self.jumped.get() + jump);
                machine.step(jump);
            }
            0..10 => self.pass(machine, self.below(60 * SECOND)),
            10..40 => self.pass(machine, self.below(WIDTH_NANOS)),
            40..55 => machine.lag.set(self.below(2) * self.lag),
            _ => self.read(machine),
        }
    }

    fn pass(&self, machine: &Machine, time: i64) {
        machine.advance(time);
        machine.step(time * self.drift / 100);
        if self.preempted.get() > 0 {
            self.stalled.set(self.stalled.get() + time);
        }
    }

    fn read(&self, machine: &Machine) {
        let (counter, os) = (machine.counter.get(), machine.os.get());
        let least = self.latest.get() - if machine.is_closed() { 0 } else { WIDTH_NANOS };
        let now = machine.now();
        assert!(now >= least, "a step back of {} ms", (self.latest.get() - now) / MS);
        self.latest.set(self.latest.get().max(now));
        if self.is_faulty {
            let slowest = UPTIME + os - self.lag - self.stalled.get();
            let fastest = UPTIME + machine.os.get() + self.jumped.get() + WIDTH_NANOS;
            assert_between(slowest, now, fastest);
        } else {
            assert_between(counter - self.lag, now, machine.counter.get());
        }
    }
}

/// Returns the percentage of the seeds in which the window was closed.
fn simulate(is_faulty: bool) -> u64 {
    let seeds = if env::var_os("LEASEHOLD_FULL").is_some() { 100_000 } else { 1_000 };
    let mut closed = 0;
    for seed in 0..seeds {
        let run = std::panic::catch_unwind(|| Simulation::run(seed, is_faulty));
        closed += u64::from(run.unwrap_or_else(|_| panic!("seed {seed} failed")));
    }
    (100 * closed).div_ceil(seeds)
}

#[test]
fn a_sound_counter_is_trusted_in_any_schedule() {
    assert_eq!(simulate(false), 0);
}

#[test]
fn the_clock_follows_real_time_whatever_the_counter_does() {
    assert!(simulate(true) > 90);
}
