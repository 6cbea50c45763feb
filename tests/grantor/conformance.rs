//! The conformance suite finds no fault with the store in memory, and with each broken store the rule that it breaks.

use std::sync::mpsc::{Sender, channel};
use std::thread::{sleep, spawn};
use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::grantor::{Grantor, Request, Timing};
use leasehold::testing::conformance::{Broken, Conformance, Rule};
use leasehold::testing::store::{Connection, Store};
use leasehold::{AcquireError, Leases};

use crate::support::Task;

fn test(store: Store, clock: ManualClock, extend: fn(Connection) -> Connection) -> Vec<Broken> {
    let connections = store.clone();
    let suite = Conformance::new(move |timing| extend(connections.connect(timing)));
    let suite = suite.promise(Duration::from_millis(400)).by_hand(move |time| {
        clock.advance(time);
        store.run();
    });
    suite.run()
}

#[test]
fn the_store_keeps_the_rules() {
    for extend in [|basic| basic, Connection::extended] {
        let clock = ManualClock::new();
        assert_eq!(test(Store::by_hand(clock.clone()), clock, extend), []);
    }
}

/// Asserts that a suite finds no fault by the system's clock. On a loaded machine a short promise may be over before the
/// suite looks. Then a longer one counts.
fn assert_in_time<G: Grantor<String>>(suite: impl Fn() -> Conformance<G>) {
    let keeps_rules = |millis| suite().promise(Duration::from_millis(millis)).run().is_empty();
    if ![400, 1000, 4000].into_iter().any(keeps_rules) {
        suite().promise(Duration::from_secs(8)).assert();
    }
}

#[test]
fn the_store_keeps_the_rules_by_the_systems_clock() {
    assert_in_time(|| {
        let store = Store::new();
        Conformance::new(move |timing| store.connect(timing))
    });
}

/// A connection to a store on another machine.
struct Distant(Sender<Request<String>>, Timing);

impl Grantor<String> for Distant {
    fn submit(&self, request: Request<String>) {
        let _ = self.0.send(request);
    }

    fn timing(&self) -> Timing {
        self.1
    }
}

#[test]
fn answers_that_take_a_moment_are_as_good_as_others() {
    assert_in_time(|| {
        let store = Store::new();
        Conformance::new(move |timing| {
            // To connect takes longer than the margin.
            sleep(Duration::from_millis(150));
            let ((requests, inbox), connection) = (channel(), store.connect(timing));
            spawn(move || {
                for request in inbox {
                    sleep(Duration::from_micros(500));
                    connection.submit(request);
                }
            });
            Distant(requests, timing)
        })
    });
}

#[test]
fn each_broken_store_fails_by_the_rule_that_it_breaks() {
    for rule in [&Rule::ALL, Rule::LISTING, Rule::DRAINING, Rule::POOLS, Rule::PINS].concat() {
        let clock = ManualClock::new();
        let broken = test(Store::breaking(rule, clock.clone()), clock, Connection::extended);
        assert!(broken.iter().any(|it| it.rule == rule), "{rule:?} was broken: {broken:#?}");
        println!("{rule:?}: {:?}", broken.iter().map(|it| it.rule).collect::<Vec<_>>());
    }
}

/// The holders' clock is not the store's, so they send no retries while its time passes.
#[test]
fn the_store_keeps_the_waiters_of_a_running_process_however_far_its_clock_jumps() {
    let (clock, hour) = (ManualClock::new(), Duration::from_secs(3600));
    let store = Store::<u64>::by_hand(clock.clone());
    let leases = Leases::on(store.connect(Timing::new(hour).unwrap()));
    let holder = leases.holder("ann", hour);
    let _held = holder.acquire(1).wait().unwrap();
    let _waiting = Task::waiting(leases.holder("bob", hour).acquire(1));
    store.run();
    clock.advance(hour * 10);
    store.run();
    let other = Leases::on(store.connect(Timing::new(hour).unwrap()));
    let rejected = other.holder("carl", hour).acquire(1).if_free().wait();
    assert_eq!(rejected.unwrap_err(), AcquireError::Held { by: Some("bob".into()) });
}
