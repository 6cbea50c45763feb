//! `Flights` under a stream of callers, with slow and hung fills, timeouts, `forget` and `max_waiters`. Bounds how long each
//! caller waits, and how many fills it waits for.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use fastrand::Rng;
use leasehold::{AcquireError, Flights};

use crate::support::schedules::{Draw, for_seeds, full};
use crate::support::{Flag, TERM, Task, World};

/// All times are in steps, of which a term has this many.
const STEPS: u32 = 40;
/// The time until an expired lease is taken over.
const TAKEOVER: u32 = STEPS * 5 / 4 + 1;

#[derive(Clone, Copy, Debug)]
enum Order {
    OldestFirst,
    YoungestFirst,
    Random,
}

#[derive(Debug)]
struct Load {
    fill_time: u32,
    /// The callers at the start. Afterwards one arrives in `arrival_gap` steps, on average.
    burst: u32,
    arrival_gap: u64,
    /// Four of five callers have it.
    timeout: Option<u32>,
    forget_gap: Option<u64>,
    max_waiters: usize,
    /// The numbers of the fills that hang.
    hung: Vec<usize>,
    /// In which the executor runs the callers that are woken.
    order: Order,
}

impl Load {
    fn draw(random: &mut Rng) -> Self {
        let longest = *random.pick(&[STEPS, 2 * STEPS, 5 * STEPS]);
        let fill_time = random.u32(STEPS / 10..=longest);
        Self {
            fill_time,
            burst: *random.pick(&[1, 10, 60]),
            arrival_gap: random.u64(1..12),
            timeout: random.bool().then(|| random.u32(1..2 * fill_time)),
            forget_gap: random.bool().then(|| random.u64(1..20)),
            max_waiters: *random.pick(&[usize::MAX, usize::MAX, 2, 20]),
            hung: (0..*random.pick(&[0, 0, 1, 2])).map(|_| random.usize(..6)).collect(),
            order: *random.pick(&[Order::OldestFirst, Order::YoungestFirst, Order::Random]),
        }
    }

    /// Returns the longest wait of a caller without a timeout, and how many fills that no timeout cancels begin meanwhile.
    fn bounds(&self) -> (u32, u32) {
        let (is_slow, hung) = (self.fill_time > STEPS, self.hung.len() as u32);
        // A slow fill is replaced until the first one returns. The next gets enough time.
        let (time, fills) = match is_slow {
            true => (2 * self.fill_time + STEPS / 8 + 2, self.fill_time / (TAKEOVER - 1) + 2),
            false => (self.fill_time + 1, 1),
        };
        // After `forget`, a caller waits for the old flight and then for its own.
        let flights = 1 + u32::from(self.forget_gap.is_some());
        // A hung fill may have been given the time of a slow one, which must then be measured again.
        let hang = TAKEOVER + if is_slow { 3 * self.fill_time + STEPS / 3 } else { 0 };
        // Older callers time out, and so does one younger caller that overtakes this one.
        let cancelled = 2 * self.timeout.map_or(0, |timeout| timeout + 1);
        (flights * time + hung * hang + cancelled, flights * fills + hung * fills)
    }
}

struct Fill {
    caller: usize,
    began: u32,
    forgets: u32,
    is_cancelled: bool,
    /// Whether it returned with a valid lease.
    is_valid: bool,
}

#[derive(Default)]
struct Source {
    now: Cell<u32>,
    forgets: Cell<u32>,
    fills: RefCell<Vec<Fill>>,
}

struct Caller<'a> {
    id: usize,
    arrived: u32,
    forgets: u32,
    earlier_fills: usize,
    has_timeout: bool,
    task: Task<'a, Result<u64, AcquireError>>,
}

struct Simulation<'a> {
    load: &'a Load,
    source: &'a Source,
    flights: &'a Flights<u64, u64>,
    callers: Vec<Caller<'a>>,
    /// For each caller that has arrived.
    woken: Vec<Flag>,
}

impl Simulation<'_> {
    fn arrive(&mut self, random: &mut Rng) {
        let (load, source, id) = (self.load, self.source, self.woken.len());
        self.woken.push(Flag::new(false));
        let call = self.flights.run(1, async move |lease| {
            let (began, forgets, number) =
                (source.now.get(), source.forgets.get(), source.fills.borrow().len());
            let fill = Fill { caller: id, began, forgets, is_cancelled: false, is_valid: false };
            source.fills.borrow_mut().push(fill);
            let is_done =
                || source.now.get() >= began + load.fill_time && !load.hung.contains(&number);
            poll_fn(|_| if is_done() { Poll::Ready(()) } else { Poll::Pending }).await;
            source.fills.borrow_mut()[number].is_valid = lease.check().is_ok();
            number as u64
        });
        let timeout = load.timeout.filter(|_| !random.one_in(5));
        let limit = timeout.map_or(Duration::MAX, |steps| TERM / STEPS * steps);
        self.callers.push(Caller {
            id,
            arrived: source.now.get(),
            forgets: source.forgets.get(),
            earlier_fills: source.fills.borrow().len(),
            has_timeout: timeout.is_some(),
            task: Task::new(call.timeout(limit)),
        });
        self.poll(id, true);
    }

    /// Polls a caller if it is woken or `is_ready`. Returns whether it has left.
    fn poll(&mut self, id: usize, is_ready: bool) -> bool {
        let woken = &self.woken[id];
        if !is_ready && !woken.is_set() {
            return false;
        }
        woken.clear();
        let Ok(at) = self.callers.binary_search_by_key(&id, |it| it.id) else { return false };
        let Some(result) = self.callers[at].task.poll_with(&woken.waker()) else { return false };
        let (caller, mut fills) = (self.callers.remove(at), self.source.fills.borrow_mut());
        match result {
            Ok(number) => {
                let fill = &fills[number as usize];
                assert!(fill.forgets >= caller.forgets, "a stale result: {:?}", self.load);
                assert!(fill.is_valid || fill.caller == id, "a late result: {:?}", self.load);
            }
            Err(AcquireError::QueueFull) => assert!(self.callers.len() > self.load.max_waiters - 1),
            Err(error) => {
                assert!(error == AcquireError::TimedOut && caller.has_timeout);
                fills.iter_mut().filter(|it| it.caller == id).for_each(|it| it.is_cancelled = true);
            }
        }
        true
    }

    fn run_woken(&mut self, random: &mut Rng) {
        // A handover takes two rounds: one to take the lease, and one to request the next.
        let mut rounds = 2;
        while rounds > 0 && self.callers.iter().any(|caller| self.woken[caller.id].is_set()) {
            let mut ids = Vec::from_iter(self.callers.iter().map(|caller| caller.id));
            match self.load.order {
                Order::OldestFirst => {}
                Order::YoungestFirst => ids.reverse(),
                Order::Random => random.shuffle(&mut ids),
            }
            let left = ids.into_iter().filter(|id| self.poll(*id, false)).count();
            rounds = if left > 0 { 2 } else { rounds - 1 };
        }
    }

    fn step(&mut self, has_arrivals: bool, random: &mut Rng) {
        let Self { load, source, .. } = *self;
        let is_due = |fill: &&Fill| fill.began + load.fill_time == source.now.get();
        let due = Vec::from_iter(source.fills.borrow().iter().filter(is_due).map(|it| it.caller));
        due.into_iter().for_each(|id| _ = self.poll(id, true));
        if load.forget_gap.is_some_and(|gap| random.one_in(gap)) {
            source.forgets.set(source.forgets.get() + 1);
            self.flights.forget(&1);
        }
        if has_arrivals && random.one_in(load.arrival_gap) {
            self.arrive(random);
        }
        self.run_woken(random);
    }

    /// Checks the bounds. Returns whether anyone waits, apart from those whose own fill hangs.
    fn check(&self) -> bool {
        let (fills, (longest, most)) = (self.source.fills.borrow(), self.load.bounds());
        let hangs =
            |id| self.load.hung.iter().any(|at| fills.get(*at).is_some_and(|it| it.caller == id));
        let Some(oldest) = self.callers.iter().find(|it| !it.has_timeout && !hangs(it.id)) else {
            return self.callers.iter().any(|caller| caller.has_timeout);
        };
        let waited = self.source.now.get() - oldest.arrived;
        assert!(waited <= longest, "waited {waited} steps: {:?}", self.load);
        let may_cancel = |id| self.callers.iter().any(|it| it.id == id && it.has_timeout);
        let counts = |fill: &&Fill| !fill.is_cancelled && !may_cancel(fill.caller);
        let begun = fills[oldest.earlier_fills..].iter().filter(counts).count();
        assert!(begun <= most as usize, "{begun} fills: {:?}", self.load);
        true
    }
}

#[test]
fn waits_and_fills_are_bounded() {
    for_seeds(if full() { 50_000 } else { 300 }, |seed| {
        let (world, random) = (World::new(), &mut Rng::with_seed(seed));
        let (load, source) = (&Load::draw(random), &Source::default());
        let flights = &Flights::new(&world.leases, "fetcher", TERM).max_waiters(load.max_waiters);
        let mut simulation =
            Simulation { load, source, flights, callers: Vec::new(), woken: Vec::new() };
        (0..load.burst).for_each(|_| simulation.arrive(random));
        // Long enough for a starved caller to exceed its bound.
        let arrivals_end = load.bounds().0 + 2 * STEPS;
        while simulation.check() || source.now.get() < arrivals_end {
            world.jump(TERM / STEPS);
            source.now.set(source.now.get() + 1);
            simulation.step(source.now.get() < arrivals_end, random);
        }
        drop(simulation);
        assert!(flights.is_empty() && world.is_free(1));
    });
}
