//! Permits, and shared and exclusive leases. Scenarios run in process and on a grantor.

mod local;
mod mixed;
mod remote;
mod semaphore;
mod shared;
mod simulation;

use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::grantor::Timing;
use leasehold::table::LeaseTable;
use leasehold::testing::cluster::Cluster;
use leasehold::{AcquireError, Holder, Leases};

use crate::support::TERM;

const HELD: AcquireError = AcquireError::Held { by: None };
const PROMISE: Duration = Duration::from_secs(10);

struct Backend {
    leases: Leases,
    step: Box<dyn Fn(Duration)>,
}

impl Backend {
    fn holder(&self, name: &str) -> Holder {
        self.leases.holder(name, TERM)
    }

    fn pass(&self, time: Duration) {
        (0..time.as_secs()).for_each(|_| (self.step)(Duration::from_secs(1)));
    }
}

fn cluster(seed: u64) -> Cluster {
    Cluster::new(Timing::new(PROMISE).unwrap(), seed)
}

fn on_both(scenario: impl Fn(&Backend)) {
    println!("in process");
    let clock = ManualClock::new();
    let table =
        LeaseTable::builder().shards(1).clock(clock.clone()).sweep_by_hand().build().unwrap();
    let leases = Leases::from(table.clone());
    let step = Box::new(move |time| {
        clock.advance(time);
        while table.sweep(100).unwrap().more {}
    });
    scenario(&Backend { leases, step });

    println!("remote");
    let cluster = cluster(1);
    let process = cluster.process();
    scenario(&Backend {
        leases: process.leases().clone(),
        step: Box::new(move |time| cluster.pass(time)),
    });
}
