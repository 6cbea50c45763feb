//! What the seed chooses for a table.

use std::time::Duration;

use fastrand::Rng;
use leasehold::clock::ManualClock;
use leasehold::table::{Builder, Causes, DefaultHashBuilder, LeaseTable, Sweeper};

pub(crate) type Table = LeaseTable<u64, DefaultHashBuilder, ManualClock>;
type Setup = Builder<u64, DefaultHashBuilder, ManualClock>;

/// Who sweeps the table, besides the thread that moves the clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SweptBy {
    /// No other thread.
    Hand,
    /// The thread that tables share, once a caller has waited.
    SharedThread,
    /// A thread of the table's own, with this interval.
    OwnThread(Duration),
}

/// How a table ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// All leases end, and the accounts are settled.
    Settled,
    /// The same, after the table was closed.
    Closed,
    /// It is dropped with everything that is in it.
    Dropped,
}

#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) threads: u64,
    pub(crate) tasks: u64,
    /// The resources that all compete for.
    pub(crate) keys: u64,
    /// What each thread and task does, in steps.
    pub(crate) steps: u64,
    /// The longest term, in ticks.
    pub(crate) term_max: u64,
    /// The clock jumps by this once in some hundred steps.
    pub(crate) jump: Duration,
    /// Whether it also steps back. Then there is no history, as a history needs a clock that does not.
    pub(crate) steps_back: bool,
    pub(crate) shards: usize,
    pub(crate) small: bool,
    pub(crate) max_capacity: Option<usize>,
    /// `None` selects the default admission policy.
    pub(crate) retention: Option<Duration>,
    pub(crate) swept_by: SweptBy,
    pub(crate) has_listener: bool,
    pub(crate) end: End,
    /// Whether the table has a subscription. A release takes its fast path only without one.
    pub(crate) reads_ends: bool,
}

impl Plan {
    pub(crate) fn of(seed: u64, threads: Option<u64>) -> Self {
        let mut random = Rng::with_seed(seed);
        let (millis, secs) = (Duration::from_millis, Duration::from_secs);
        let intervals = [0, 0, 1, 20].map(millis);
        let swept_by = match random.u64(..4) {
            0 => SweptBy::Hand,
            1 => SweptBy::SharedThread,
            _ => SweptBy::OwnThread(random.choice(intervals).unwrap()),
        };
        let retentions = [Duration::ZERO, millis(1), secs(1), secs(10)];
        let keys = random.choice([1, 2, 3, 8, 60]).unwrap();
        let max_capacity = random.choice([None, None, Some(2), Some(6), Some(40)]).unwrap();
        Self {
            seed,
            threads: threads.unwrap_or(1 + random.u64(..4)),
            tasks: random.u64(..5),
            keys,
            steps: random.choice([100, 500, 2000]).unwrap(),
            term_max: random.choice([20, 2_000, 5_000_000]).unwrap(),
            jump: random.choice([secs(1), secs(3000), secs(400_000)]).unwrap(),
            steps_back: random.u32(..4) == 0,
            shards: random.choice([1, 1, 2, 8]).unwrap(),
            small: random.u32(..3) == 0,
            max_capacity,
            retention: random.choice(retentions).filter(|_| random.bool()),
            swept_by,
            has_listener: random.u32(..4) == 0,
            end: random.choice([End::Settled, End::Settled, End::Closed, End::Dropped]).unwrap(),
            reads_ends: random.u32(..4) == 0,
        }
    }

    /// Returns the settings of the table, without the listener.
    pub(crate) fn setup(&self, clock: &ManualClock) -> Setup {
        let setup = LeaseTable::builder().clock(clock.clone());
        let setup = match self.retention {
            Some(retention) => setup.retention(retention),
            None => setup,
        };
        let setup = setup.shards(self.shards).events(Causes::ALL);
        let setup = if self.small { setup.small() } else { setup };
        let setup = match self.max_capacity {
            Some(resources) => setup.max_capacity(resources),
            None => setup,
        };
        match self.swept_by {
            SweptBy::Hand => setup.sweep_by_hand(),
            SweptBy::SharedThread => setup,
            SweptBy::OwnThread(interval) => setup.sweeper(Sweeper::new().interval(interval)),
        }
    }
}
