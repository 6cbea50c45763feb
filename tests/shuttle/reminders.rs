//! Timers that ring before their owner has stored them. The next one must still come. The real code runs under
//! shuttle's schedulers. Run with `RUSTFLAGS="--cfg leasehold_shuttle"`, in release.

use std::future::Future;
use std::mem;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::grantor::{Grantor, Request, Timing};
use leasehold::registry::Registry;
use leasehold::table::{DefaultHashBuilder, LeaseTable};
use leasehold::testing::store::{Connection, Store};
use leasehold::{Leases, Lost};
use shuttle::scheduler::PctScheduler;
use shuttle::{Config, Runner, thread};

const fn secs(number: u64) -> Duration {
    Duration::from_secs(number)
}

/// Runs a model under random schedules, which are the same each time.
fn check_pct(model: impl Fn() + Send + Sync + 'static, runs: usize, depth: usize) {
    let scheduler = PctScheduler::new_from_seed(0x1ea5e, depth, runs);
    Runner::new(scheduler, Config::default()).run(model);
}

#[derive(Clone)]
struct World {
    clock: ManualClock,
    table: LeaseTable<u32, DefaultHashBuilder, ManualClock>,
}

impl World {
    fn new() -> Self {
        let clock = ManualClock::new();
        let table = LeaseTable::builder().shards(1).small().clock(clock.clone()).sweep_by_hand();
        Self { table: table.build().unwrap(), clock }
    }

    /// Lets the time pass in steps, and sweeps after each.
    fn pass(&self, steps: u64, step: Duration) {
        for _ in 0..steps {
            self.clock.advance(step);
            while self.table.sweep(100).unwrap().more {}
        }
    }
}

#[test]
fn overdue_entries_are_removed() {
    let model = || {
        let world = World::new();
        let leases = Leases::from(world.table.clone());
        let registry = Registry::<u32, ()>::from(leases).keep_overdue(secs(1));
        let node = registry.provider("ann", secs(8));
        let mut owned: Vec<_> = (0..3).map(|key| node.register(key, ()).wait().unwrap()).collect();
        world.clock.advance(secs(9) + Duration::from_millis(1));
        let sweeper = thread::spawn({
            let world = world.clone();
            move || world.pass(2, Duration::from_micros(5))
        });
        // The owner notices it, too.
        owned.iter_mut().for_each(|entry| assert!(entry.renew().is_err()));
        sweeper.join().unwrap();
        world.pass(20, secs(1));
        assert!(registry.entries().is_empty());
    };
    check_pct(model, 3_000, 3);
}

#[test]
fn the_end_of_a_worker_that_hangs_is_noticed() {
    let model = || {
        let world = World::new();
        let leases = Leases::from(world.table.clone());
        let mut lease = leases.holder("ann", secs(8)).acquire(1).wait().unwrap();
        let reader = thread::spawn(move || leases.ends());
        world.clock.advance(secs(7));
        lease.renew().unwrap();
        world.pass(1, secs(3));
        let mut ends = reader.join().unwrap();
        lease.renew().unwrap();
        world.pass(20, secs(1));
        assert!(ends.try_recv().is_some());
    };
    check_pct(model, 3_000, 3);
}

#[test]
fn a_lease_is_renewed_during_a_second_long_call() {
    let model = || {
        let world = World::new();
        let leases = Leases::from(world.table.clone());
        let mut lease = leases.holder("ann", secs(8)).acquire(1).wait().unwrap();
        let work = thread::spawn(move || {
            lease.renew_for(secs(1)).unwrap();
            lease
        });
        world.pass(1, Duration::ZERO);
        world.pass(1, secs(3));
        let mut lease = work.join().unwrap();
        lease.renew_for(secs(100)).unwrap();
        world.pass(6, secs(2));
        assert!(lease.check().is_ok());
    };
    check_pct(model, 10_000, 2);
}

/// A connection whose messages arrive when the test says so.
#[derive(Clone)]
struct Late {
    requests: Arc<Mutex<Vec<Request<u32>>>>,
    connection: Arc<Connection<u32>>,
}

impl Late {
    fn deliver(&self) {
        let requests = mem::take(&mut *self.requests.lock().unwrap());
        requests.into_iter().for_each(|request| self.connection.submit(request));
    }
}

impl Grantor<u32> for Late {
    fn submit(&self, request: Request<u32>) {
        self.requests.lock().unwrap().push(request);
    }

    fn timing(&self) -> Timing {
        self.connection.timing()
    }
}

#[test]
fn a_grantor_that_was_slow_is_asked_again() {
    let model = || {
        let world = World::new();
        let store = Store::by_hand(world.clock.clone());
        let connection = store.connect(Timing::new(secs(10)).unwrap()).into();
        let late = Late { requests: Arc::default(), connection };
        let leases = Leases::with_table(late.clone(), world.table.clone());
        let mut cx = Context::from_waker(Waker::noop());
        let asking = thread::spawn(move || {
            let mut request = leases.holder("ann", secs(1000)).acquire(1);
            let mut cx = Context::from_waker(Waker::noop());
            assert!(Pin::new(&mut request).poll(&mut cx).is_pending());
            request
        });
        world.pass(1, Duration::ZERO);
        world.pass(1, secs(11));
        let mut request = asking.join().unwrap();
        late.deliver();
        let Poll::Ready(lease) = Pin::new(&mut request).poll(&mut cx) else {
            panic!("it was not granted")
        };
        let mut lease = lease.unwrap();
        for _ in 0..5 {
            world.clock.advance(secs(2));
            late.deliver();
            store.run();
            world.pass(1, Duration::ZERO);
            late.deliver();
            assert_eq!(lease.renew().err().as_ref().map(Lost::to_string), None);
        }
    };
    check_pct(model, 15_000, 2);
}
