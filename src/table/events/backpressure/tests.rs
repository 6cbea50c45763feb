//! Producers and consumers in simulated time.

use super::*;

const MICROSECOND: Duration = Duration::from_micros(1);

/// Makes a call for each key, until one finds a consumer behind. That first pause spends no credit.
pub(crate) fn meets_pressure(mut keys: core::ops::Range<u64>, call: &dyn Fn(u64)) -> bool {
    PRODUCER.set(None);
    keys.any(|key| {
        call(key);
        PRODUCER.get().is_some()
    })
}

/// A pause that is longer than any that counts for an idle consumer.
pub(crate) const LONG_PAUSE: Duration = Progress::OVERDRAFT_MAX.saturating_mul(2);

pub(crate) fn has_counted_long_pause(progress: &Progress) -> bool {
    progress.overdraft > Progress::OVERDRAFT_MAX
}

struct Machine {
    backpressure: Backpressure,
    now: Cell<Instant>,
    yield_time: Duration,
}

impl Machine {
    fn new(yield_time: Duration) -> Self {
        PRODUCER.set(None);
        Self { backpressure: Backpressure::new(), now: Cell::new(Instant::now()), yield_time }
    }

    fn pass(&self, time: Duration) {
        self.now.set(self.now.get() + time);
    }

    /// Produces a batch that takes `work`, and returns the time spent yielding.
    fn produce(&self, work: Duration, pressure: Pressure) -> Duration {
        self.pass(work);
        let before = self.now.get();
        self.backpressure
            .pause_with(pressure, BATCH, &|| self.now.get(), &|| self.pass(self.yield_time));
        self.now.get() - before
    }

    fn flood(&self) -> Duration {
        (0..1000).map(|_| self.produce(MICROSECOND, Pressure::MAX)).sum()
    }

    /// Consumes two windows of events on the producer's thread.
    fn consume_here(&self, event_time: Duration) {
        let mut progress = Progress::default();
        for window in 0..2 {
            progress.events = Progress::WINDOW;
            progress.end_window(
                self.now.get() + event_time * Progress::WINDOW * window,
                &self.backpressure,
            );
        }
    }

    fn consume(&self, event_time: Duration) {
        self.consume_here(event_time);
        self.forget_consumer();
    }

    /// Pretends that another thread has consumed.
    fn forget_consumer(&self) {
        // Relaxed: there is one thread.
        self.backpressure.consumer.store(usize::MAX, Ordering::Relaxed);
    }
}

#[test]
fn a_stuck_consumer_costs_a_bounded_time_once() {
    for (yield_time, cost) in [(MICROSECOND, MICROSECOND * CREDITS), (PATIENCE / 10, PATIENCE)] {
        let machine = Machine::new(yield_time);
        assert_eq!(machine.flood(), cost);
        assert_eq!(machine.flood(), Duration::ZERO);
    }
}

#[test]
fn producers_yield_again_only_to_a_fast_consumer_on_another_thread() {
    let machine = Machine::new(MICROSECOND);
    let cost = machine.flood();
    machine.consume(2 * Progress::EVENT_TIME_MAX);
    assert_eq!(machine.flood(), Duration::ZERO);
    machine.consume(MICROSECOND);
    assert_eq!(machine.flood(), cost);
    machine.consume_here(MICROSECOND);
    assert_eq!(machine.flood(), Duration::ZERO);
}

#[test]
fn a_consumer_that_pauses_between_batches_is_fast_only_if_they_are_large() {
    for (windows, is_fast) in [(8, false), (80, true)] {
        let machine = Machine::new(MICROSECOND);
        let cost = machine.flood();
        let mut progress = Progress::default();
        for _ in 0..3 {
            progress.end_window(machine.now.get(), &machine.backpressure);
            machine.pass(PATIENCE / 2);
            for _ in 0..windows {
                machine.pass(MICROSECOND * Progress::WINDOW);
                progress.events = Progress::WINDOW;
                progress.end_window(machine.now.get(), &machine.backpressure);
            }
            machine.forget_consumer();
            assert_eq!(machine.flood() >= cost / 2, is_fast, "batches of {windows} windows");
        }
    }
}

/// Returns whether producers yield to a consumer that pauses, and then takes a batch of quick events. Those have waited
/// during the pause, or arrive only after it.
fn is_fast_after(pause: Duration, batch: u32, has_backlog: bool) -> bool {
    let machine = Machine::new(MICROSECOND);
    machine.flood();
    let mut progress = Progress::default();
    let began = machine.now.get();
    progress.end_window(began, &machine.backpressure);
    machine.pass(pause);
    progress.set_busy_since(Some(if has_backlog { began } else { machine.now.get() }));
    for _ in 0..batch / Progress::WINDOW {
        machine.pass(MICROSECOND * Progress::WINDOW);
        progress.events = Progress::WINDOW;
        progress.end_window(machine.now.get(), &machine.backpressure);
    }
    machine.forget_consumer();
    machine.flood() > Duration::ZERO
}

#[test]
fn a_pause_counts_in_full_if_events_were_waiting() {
    for batch in [4_000, 40_000, 400_000] {
        let slow = 25 * MICROSECOND * batch;
        assert!(!is_fast_after(slow, batch, true), "{batch} events");
        assert!(is_fast_after(slow, batch, false), "{batch} events after idle time");
        assert!(is_fast_after(slow / 5, batch, true), "{batch} events after a short pause");
    }
}

#[test]
fn a_thread_with_few_events_never_yields() {
    let machine = Machine::new(MICROSECOND);
    for _ in 0..10 {
        assert_eq!(machine.produce(BATCH_TIME_MAX, Pressure::MAX), Duration::ZERO);
    }
}

#[test]
fn a_backlog_that_is_draining_slows_nobody() {
    let machine = Machine::new(MICROSECOND);
    for _ in 0..10 {
        machine.consume(MICROSECOND);
        assert_eq!(machine.produce(MICROSECOND, Pressure::MAX), Duration::ZERO);
    }
}

/// Every producer has a core, so a yield gives the consumer nothing. They run in lockstep, and one stands for all.
#[test]
fn the_backlog_settles_on_any_number_of_cores() {
    let mut rng = fastrand::Rng::with_seed(1);
    for cores in [2, 16, 64, 256] {
        let machine = Machine::new(MICROSECOND);
        let mut backlog = 0;
        for _ in 0..3000 {
            let work = MICROSECOND * rng.u32(1..5);
            let time = work + machine.produce(work, Pressure::of_backlog(backlog));
            backlog += cores * BATCH as usize;
            let consumed = backlog.min(8 * time.as_micros() as usize);
            backlog -= consumed;
            machine.backpressure.refill((consumed / cores) as u32);
            machine.forget_consumer();
            assert!(backlog < 12 * BACKLOG_STEP, "{backlog} events on {cores} cores");
        }
    }
}
