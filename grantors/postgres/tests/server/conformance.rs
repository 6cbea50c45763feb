//! The rules of all grantors, on a schema whose clock the suite moves by hand.
//!
//! The drivers still poll in real time. After each step the test waits until they have caught up, so a stall of the machine
//! can neither expire a lease nor reorder two requests.

use std::cell::Cell;
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::{Duration, Instant};

use leasehold::Leases;
use leasehold::grantor::{Grantor, Request, Timing};
use leasehold::testing::conformance::Conformance;
use leasehold_postgres::{Connection, sql};
use tokio::runtime::Runtime;

use crate::pooler::Pooler;
use crate::support::{DEADLINE, LONG, server, to};

/// The suite's times are this much longer than those of the drivers and the schema, which leaves `submit` time to wait.
const SCALE: u32 = 1_000;
/// The longest time until a driver polls for the first waiter of a key, or repeats a failed statement.
const POLL: Duration = Duration::from_millis(100);
/// A driver's timeout. The server's is three quarters of it.
const ATTEMPT: Duration = Duration::from_millis(660);

/// A connection whose callers never time out.
#[derive(Clone)]
struct Shared(Arc<Connection>);

impl Grantor<String> for Shared {
    fn submit(&self, request: Request<String>) {
        self.0.submit(request);
    }

    fn timing(&self) -> Timing {
        Timing::new(LONG).unwrap()
    }
}

/// Leases on each open connection. A driver answers their queries after the requests that were due before.
#[derive(Clone, Default)]
struct Probes(Arc<Mutex<Vec<Leases>>>);

impl Probes {
    /// Waits until every driver has sent its requests and then polled, too quickly for a statement to have timed out.
    fn settle(&self) {
        let (probes, begun) = (self.0.lock().unwrap(), Instant::now());
        let flush = || probes.iter().for_each(|probe| drop(probe.owner("probe").wait().unwrap()));
        let mut quiet_rounds = 1;
        while quiet_rounds > 0 {
            assert!(begun.elapsed() < DEADLINE, "the drivers do not settle");
            let round = Instant::now();
            flush();
            sleep(POLL);
            flush();
            // After a timeout, it takes one round to repeat a release and another to grant the key.
            quiet_rounds = if round.elapsed() < ATTEMPT * 2 / 3 { quiet_rounds - 1 } else { 2 };
        }
    }
}

/// A process of the suite. Every answer that is due has arrived when `submit` returns.
struct Stepped {
    connection: Shared,
    /// A listing that times out is not repeated, so listings use a connection with long timeouts.
    lister: Shared,
    probes: Probes,
}

impl Grantor<String> for Stepped {
    fn submit(&self, request: Request<String>) {
        if matches!(request, Request::List(_)) {
            self.lister.submit(request);
            // The first query may leave together with the listing, and is then answered before it.
            let probe = Leases::on(self.lister.clone());
            (0..2).for_each(|_| drop(probe.owner("probe").wait().unwrap()));
        } else {
            self.connection.submit(request);
            self.probes.settle();
        }
    }

    fn lists(&self) -> bool {
        self.lister.0.lists()
    }

    fn pins(&self) -> bool {
        self.lister.0.pins()
    }

    fn pools(&self) -> bool {
        self.lister.0.pools()
    }

    fn timing(&self) -> Timing {
        self.connection.timing()
    }
}

impl Drop for Stepped {
    fn drop(&mut self) {
        // The processes of a check end together.
        if let Ok(mut probes) = self.probes.0.lock() {
            probes.clear();
        }
    }
}

fn keeps_the_rules(port: u16, schema: &'static str) {
    let runtime = Runtime::new().unwrap();
    let admin = runtime.block_on(server().client());
    let execute = move |sql: String| runtime.block_on(admin.batch_execute(&sql)).unwrap();
    let clock = format!("{schema}.manual_time()");
    // Every exchange begins with `durable`. Taking turns there means that no request is put off by a locked row.
    execute(format!(
        "CREATE SCHEMA {schema}; CREATE TABLE {schema}.clock AS SELECT now() AS at;
        CREATE FUNCTION {clock} RETURNS timestamptz LANGUAGE sql AS 'SELECT at FROM {schema}.clock';
        {}
        CREATE OR REPLACE FUNCTION {schema}.durable() RETURNS void LANGUAGE sql
            AS $$ SELECT pg_advisory_xact_lock(hashtext('{schema}')) $$",
        sql(schema).replace("clock_timestamp()", &clock).replace("now()", &clock)
    ));
    let open = move |timing| {
        let connection = to(port, LONG).schema(schema).timing(timing).connection();
        Shared(Arc::new(pollster::block_on(connection).unwrap()))
    };
    let (lister, probes) = (open(Timing::new(LONG).unwrap()), Probes::default());
    let (all, pending) = (probes.clone(), Cell::new(Duration::ZERO));
    let connect = move |timing: Timing| {
        let timing =
            Timing::new(timing.promise() / SCALE).unwrap().with_margin(Duration::ZERO).unwrap();
        let connection = open(timing.with_attempts(1, ATTEMPT).unwrap());
        probes.0.lock().unwrap().push(Leases::on(connection.clone()));
        Stepped { connection, lister: lister.clone(), probes: probes.clone() }
    };
    let pass = move |time: Duration| {
        let time = time / SCALE;
        execute(format!("UPDATE {schema}.clock SET at = at + '{} us'", time.as_micros()));
        pending.set(pending.get() + time);
        if pending.get() >= POLL {
            pending.take();
            all.settle();
        }
    };
    Conformance::new(connect).promise(POLL * 10 * SCALE).by_hand(pass).assert();
}

#[test]
fn postgres_keeps_the_rules() {
    keeps_the_rules(server().port(), "rules");
}

#[test]
fn postgres_keeps_the_rules_behind_a_pooler_that_changes_sessions_after_each_transaction() {
    let pooler = Pooler::start(server());
    keeps_the_rules(pooler.port, "pooled_rules");
}
