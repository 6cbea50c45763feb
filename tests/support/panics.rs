//! A search over the calls of a key's methods: each call panics in one run of a scenario.
//!
//! ```text
//! for_each_panic(|trial| {
//!     let world = World::<Odd>::of(Tier::Distant);
//!     let ann = world.holder("ann");
//!     let lease = trial.run(|| ann.acquire(trial.key(1)).wait()); // `None` if the key panicked.
//!     trial.run(|| drop(lease));
//!     assert!(ann.acquire(trial.key(1)).if_free().wait().is_ok()); // Outside `run`, keys do not panic.
//! });
//! ```

use std::cell::Cell;
use std::io::Write;
use std::panic::{self, AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Once};

use super::keys::{Census, OPS, Odd, Op};

/// Selects the calls that panic.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// The method, or `None` for all four.
    pub op: Option<Op>,
    /// The number of the first call that panics, from 1.
    pub nth: u64,
    /// Whether all later calls panic too. Only `Drop` never panics during an unwind, which would abort in any container.
    pub from_then_on: bool,
}

/// One run of a scenario.
pub struct Trial {
    pub plan: Plan,
    pub census: Arc<Census>,
    calls: Arc<AtomicU64>,
}

/// The payload of a planned panic.
struct Planned;

thread_local! {
    /// The address of the counter of the trial that this thread runs. Epoch reclamation can drop other trials' keys here.
    static ARMED: Cell<usize> = const { Cell::new(0) };
    static PLAN: Cell<Option<Plan>> = const { Cell::new(None) };
}

impl Trial {
    fn new(plan: Plan) -> Self {
        let (census, calls) = (Census::new(), Arc::new(AtomicU64::new(0)));
        let counter = calls.clone();
        census.plan(move |op, _| {
            if ARMED.try_with(Cell::get) != Ok(Arc::as_ptr(&counter).addr())
                || plan.op.is_some_and(|planned| planned != op)
            {
                return;
            }
            let call = counter.fetch_add(1, Relaxed) + 1;
            if call == plan.nth || plan.from_then_on && call > plan.nth {
                resume_unwind(Box::new(Planned));
            }
        });
        Self { plan, census, calls }
    }

    pub fn key(&self, id: u64) -> Odd {
        Odd::new(id, &self.census)
    }

    /// Runs `act` while keys panic on this thread as planned, and returns `None` if such a panic escaped from it. Any
    /// other panic fails the test. Calls are counted across all runs of a trial.
    pub fn run<T>(&self, act: impl FnOnce() -> T) -> Option<T> {
        let outer = ARMED.replace(Arc::as_ptr(&self.calls).addr());
        let outcome = catch_unwind(AssertUnwindSafe(act));
        ARMED.set(outer);
        match outcome {
            Ok(output) => Some(output),
            Err(payload) if payload.is::<Planned>() => None,
            Err(payload) => resume_unwind(payload),
        }
    }

    /// Returns whether a key has panicked yet, even if the library caught the panic.
    pub fn has_panicked(&self) -> bool {
        self.calls.load(Relaxed) >= self.plan.nth
    }
}

/// Runs `scenario` with a panic in the first call of `Hash`, then in the second, and so on, until a run makes too few
/// calls. Repeats that for `Eq`, `Clone`, `Drop` and all four together, each once and from then on.
///
/// A failure prints its [`Plan`]. A scenario that never calls a key's method inside [`Trial::run`] fails.
pub fn for_each_panic(scenario: impl Fn(&Trial)) {
    run_trials(&scenario);
}

fn run_trials(scenario: &dyn Fn(&Trial)) {
    print_plan_on_failure();
    let mut panics = 0;
    let single = OPS.into_iter().flat_map(|op| [(Some(op), false), (Some(op), true)]);
    // A single panic in any method is among the runs before.
    for (op, from_then_on) in single.chain([(None, true)]) {
        for nth in 1.. {
            let trial = Trial::new(Plan { op, nth, from_then_on });
            PLAN.set(Some(trial.plan));
            scenario(&trial);
            trial.census.assert_none_dropped_twice();
            PLAN.set(None);
            if !trial.has_panicked() {
                break;
            }
            panics += 1;
        }
    }
    assert!(panics > 0, "the scenario calls no method of a key");
}

/// Writes past the test harness, whose captured output is lost if a panic in a destructor aborts the process.
fn print_plan_on_failure() {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if let Some(plan) = PLAN.get() {
                let thread = std::thread::current();
                _ = writeln!(std::io::stderr(), "{} with {plan:?}", thread.name().unwrap_or("?"));
            }
            previous(info);
        }));
    });
}
