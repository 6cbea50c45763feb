//! Permits, and shared and exclusive leases. Scenarios run in process and on a grantor.

mod local;
mod mixed;
mod remote;
mod semaphore;
mod shared;
mod simulation;

use std::cell::Cell;
use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::grantor::Timing;
use leasehold::table::LeaseTable;
use leasehold::testing::cluster::Cluster;
use leasehold::testing::store::Store;
use leasehold::{AcquireError, Holder, Leases, RwHolder, RwLeases};

use crate::support::TERM;

const HELD: AcquireError = AcquireError::Held { by: None };
const PROMISE: Duration = Duration::from_secs(10);

struct Backend {
    leases: Leases,
    rw: RwLeases,
    step: Box<dyn Fn(Duration)>,
}

impl Backend {
    fn holder(&self, name: &str) -> Holder {
        self.leases.holder(name, TERM)
    }

    fn rw_holder(&self, name: &str) -> RwHolder {
        self.rw.holder(name, TERM)
    }

    fn pass(&self, time: Duration) {
        (0..time.as_secs()).for_each(|_| (self.step)(Duration::from_secs(1)));
    }
}

fn cluster(seed: u64) -> Cluster {
    Cluster::new(Timing::new(PROMISE).unwrap(), seed)
}

/// Returns a cluster in which every `n`th process, from the first on, has pools and renews during a grace.
fn extended(seed: u64, n: u64) -> Cluster {
    let (clock, count) = (ManualClock::new(), Cell::new(0));
    let store = Store::by_hand(clock.clone());
    let server = store.clone();
    let connect = move |timing| match count.replace(count.get() + 1) % n {
        0 => server.connect(timing).extended(),
        _ => server.connect(timing),
    };
    Cluster::of(connect, move || store.run(), clock, Timing::new(PROMISE).unwrap(), seed)
}

fn on_both(scenario: &dyn Fn(&Backend)) {
    println!("in process");
    let clock = ManualClock::new();
    let table =
        LeaseTable::builder().shards(1).clock(clock.clone()).sweep_by_hand().build().unwrap();
    let leases = Leases::from(table.clone());
    let rw = Leases::builder().clock(clock.clone()).sweep_by_hand().build_rw();
    let swept = rw.clone();
    let step = Box::new(move |time| {
        clock.advance(time);
        while table.sweep(100).unwrap().more {}
        while swept.sweep() == Some(Duration::ZERO) {}
    });
    scenario(&Backend { leases, rw, step });

    for (name, cluster) in [("through the gate", cluster(1)), ("with pools", extended(1, 1))] {
        println!("remote, {name}");
        let (process, rw_process) = (cluster.process(), cluster.rw_process());
        scenario(&Backend {
            leases: process.leases().clone(),
            rw: rw_process.leases().clone(),
            step: Box::new(move |time| cluster.pass(time)),
        });
    }
}
