//! A coordinator for workers in other processes, with a limit per tenant. Each of its methods is the body of one HTTP endpoint.
//!
//! `main` plays the workers on a manual clock: a tenant reaches its limit, a worker crashes, and a result comes late.

use std::collections::HashMap;
use std::error::Error;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use leasehold::claims::{Claim, Claims, Worker};
use leasehold::clock::ManualClock;
use leasehold::permits::Permit;
use leasehold::{Holder, Leases, Token};

/// A worker that sends no heartbeat for so long loses its job.
const TERM: Duration = Duration::from_secs(30);
/// How long a job waits whose tenant is at its limit.
const PAUSE: Duration = Duration::from_secs(1);
const JOBS_PER_TENANT: usize = 2;

struct Build {
    tenant: String,
}

/// The key and the token of a claim. A worker sends them with each request.
type Ticket = (String, Token);
type Run = (Claim<String, Build>, Permit<String>);

struct Coordinator {
    worker: Worker<String, Build>,
    tenants: Holder<String>,
    runs: Mutex<HashMap<Ticket, Run>>,
}

impl Coordinator {
    fn runs(&self) -> MutexGuard<'_, HashMap<Ticket, Run>> {
        self.runs.lock().expect("nothing panics under this lock")
    }

    /// `POST /claim`. Returns `None` if no job can start now. For a long poll, give `next` a longer timeout and await it.
    fn claim(&self) -> Option<(Ticket, Arc<Build>)> {
        loop {
            let claim = self.worker.next().timeout(Duration::ZERO).wait().ok()?;
            let build = claim.item();
            let request = self.tenants.permit(&build.tenant, JOBS_PER_TENANT);
            let Ok(permit) = request.if_free().wait() else {
                _ = claim.postpone(PAUSE, "the tenant is at its limit");
                continue;
            };
            let ticket = (claim.key().clone(), claim.token());
            self.runs().insert(ticket.clone(), (claim, permit));
            return Some((ticket, build));
        }
    }

    /// `POST /heartbeat`. Returns `false` if the worker has lost the job, and must stop.
    fn heartbeat(&self, ticket: &Ticket) -> bool {
        let mut runs = self.runs();
        let Some((claim, permit)) = runs.get_mut(ticket) else { return false };
        claim.renew().is_ok() && permit.renew().is_ok()
    }

    /// `POST /result`. Returns `false` if the result is late or a duplicate, and was ignored.
    fn report(&self, ticket: &Ticket, result: Result<&str, &str>, log: &mut Vec<String>) -> bool {
        let Some((claim, _permit)) = self.runs().remove(ticket) else { return false };
        let ended = match result {
            Ok(output) => claim.finish_with(|| log.push(format!("{}: {output}", ticket.0))),
            Err(error) => claim.retry_in(PAUSE, error),
        };
        ended.is_ok()
    }

    /// Frees the memory of lost runs. Call it about once per term: their jobs and permits return without it.
    fn forget_lost_runs(&self) {
        self.runs().retain(|_, (claim, _)| claim.check().is_ok());
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    // A service uses `Claims::new()` and `Leases::new()`.
    let clock = ManualClock::new();
    let leases = || Leases::<String>::builder().clock(clock.clone()).sweep_by_hand().build();
    let builds = Claims::from(leases());
    let coordinator = Coordinator {
        worker: builds.worker("remote workers", TERM),
        tenants: leases().holder("coordinator", TERM),
        runs: Mutex::default(),
    };
    for (key, tenant) in [("a1", "ann"), ("a2", "ann"), ("a3", "ann"), ("b1", "bob")] {
        builds.push(key, Build { tenant: tenant.to_owned() })?;
    }
    let claim = || coordinator.claim().map(|(ticket, _build)| ticket).ok_or("no job can start");
    let mut log = Vec::new();

    // Ann is at her limit, so her third build lets Bob's pass. However long it waits, it uses no attempt.
    let (crashes, stalls, healthy) = (claim()?, claim()?, claim()?);
    assert_eq!([&crashes.0, &stalls.0, &healthy.0], ["a1", "a2", "b1"]);
    for _ in 0..100 {
        clock.advance(PAUSE);
        assert!([&crashes, &stalls, &healthy].into_iter().all(|it| coordinator.heartbeat(it)));
        assert!(claim().is_err());
    }
    assert_eq!(builds.stats().oldest, Some(100 * PAUSE));

    // Both of her workers fall silent, and lose their jobs and their permits.
    for _ in 0..3 {
        clock.advance(TERM / 2);
        assert!(coordinator.heartbeat(&healthy));
    }
    let (first, second) = (claim()?, claim()?);
    assert!(claim().is_err());

    // One was only stalled. Its heartbeat and its result come too late.
    assert!(!coordinator.heartbeat(&stalls));
    assert!(!coordinator.report(&stalls, Ok("stale"), &mut log));

    for ticket in [healthy, first, second] {
        assert!(coordinator.report(&ticket, Ok("passed"), &mut log));
        assert!(!coordinator.report(&ticket, Ok("sent twice"), &mut log));
    }
    clock.advance(PAUSE);
    assert!(coordinator.report(&claim()?, Err("the disk is full"), &mut log));
    clock.advance(PAUSE);
    assert!(coordinator.report(&claim()?, Ok("passed"), &mut log));

    log.sort();
    assert_eq!(log, ["a1: passed", "a2: passed", "a3: passed", "b1: passed"]);
    coordinator.forget_lost_runs();
    assert!(coordinator.runs().is_empty());
    println!("each build has one result: {log:?}");
    Ok(())
}
