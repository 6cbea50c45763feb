//! Runs the suite on a grantor that drops the waiters that are not retried. The plain store keeps them.

use core::time::Duration;
use std::sync::OnceLock;

use super::{Conformance, Rule};
use crate::clock::ManualClock;
use crate::grantor::message::{Answer, Client, Message};
use crate::grantor::{Grantor, Request, Timing};
use crate::sync::std_arc::{Arc, Weak};
use crate::testing::store::{Connection, Store};

/// Reports a process as silent once a retry is overdue, so the store drops its waiter after two promises.
struct RetryWatch {
    client: OnceLock<Weak<dyn Client<String>>>,
    promise: Duration,
}

impl RetryWatch {
    fn client(&self) -> Option<Arc<dyn Client<String>>> {
        self.client.get()?.upgrade()
    }
}

impl Client<String> for RetryWatch {
    fn now(&self) -> u64 {
        self.client().map_or(0, |client| client.now())
    }

    fn receive(&self, message: &Message<String>, answer: Answer) {
        if let Some(client) = self.client() {
            client.receive(message, answer);
        }
    }

    fn is_silent(&self, message: &Message<String>) -> bool {
        Duration::from_micros(self.now().saturating_sub(message.sent)) >= self.promise
    }

    fn renew_now(&self, _: &Message<String>) {}
}

struct Dropping(Connection, Arc<RetryWatch>);

impl Grantor<String> for Dropping {
    fn submit(&self, request: Request<String>) {
        self.1.client.get_or_init(|| request.message().client.clone());
        let watch: Weak<RetryWatch> = Arc::downgrade(&self.1);
        let copy = request.map(|message| message.copy_for(watch.clone()));
        request.silence();
        self.0.submit(copy);
    }

    fn timing(&self) -> Timing {
        self.0.timing()
    }

    fn lists(&self) -> bool {
        true
    }

    fn pins(&self) -> bool {
        true
    }

    fn pools(&self) -> bool {
        true
    }
}

fn broken_rules(flaw: Option<Rule>) -> Vec<Rule> {
    let clock = ManualClock::new();
    let store = match flaw {
        Some(rule) => Store::breaking(rule, clock.clone()),
        None => Store::by_hand(clock.clone()),
    };
    let server = store.clone();
    let connect = move |timing: Timing| {
        let watch = RetryWatch { client: OnceLock::new(), promise: timing.promise() };
        Dropping(server.connect(timing).extended(), Arc::new(watch))
    };
    let suite = Conformance::new(connect).promise(Duration::from_millis(400));
    let suite = suite.by_hand(move |time| {
        clock.advance(time);
        store.run();
    });
    suite.run().iter().map(|broken| broken.rule).collect()
}

#[test]
fn a_grantor_may_drop_waiters_that_are_not_retried() {
    assert_eq!(broken_rules(None), []);
}

#[test]
fn dropping_them_hides_no_broken_rule() {
    for rule in [&Rule::ALL, Rule::LISTING, Rule::DRAINING, Rule::POOLS, Rule::PINS].concat() {
        assert!(broken_rules(Some(rule)).contains(&rule), "{rule:?} was not detected");
    }
}
