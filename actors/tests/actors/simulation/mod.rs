//! A random workload that uses every feature, and an oracle that checks its history.
//!
//! A seed selects the settings and all random choices. It does not select the hash order of the keys or the schedule of
//! real threads, so a replay may need several attempts. A failure therefore prints its whole history.

mod actor;
mod history;
mod oracle;
mod planted;
mod workload;

use std::collections::BTreeSet;

use fastrand::Rng;
use leasehold::Leases;
use leasehold::grantor::Timing;
use leasehold::testing::cluster::Cluster;
use leasehold::testing::store::Store;

use self::actor::Settings;
use self::history::{Entry, Event, History, Outcome};
use crate::harness::{TERM, Threads, for_seeds, ms, on_cluster, paused, secs};

fn simulate(seed: u64) -> History {
    let mut random = Rng::with_seed(seed);
    let settings = Settings::draw(&mut random, TERM, true);
    let history = paused(async {
        if settings.processes == 1 {
            return workload::run(settings, random, &[Leases::on_tokio()], &[]).await;
        }
        let cluster = Cluster::new(Timing::new(secs(10)).unwrap(), seed);
        let processes = [cluster.process(), cluster.process()];
        let connections = processes.each_ref().map(|process| process.leases().clone());
        let leases = connections.each_ref().map(|it| it.scope("erratic").unwrap());
        on_cluster(&cluster, workload::run(settings, random, &leases, &connections)).await
    });
    assert_valid(&settings, &history);
    history
}

fn assert_valid(settings: &Settings, history: &History) {
    if let Err(violation) = oracle::check(history) {
        for (position, Entry { at, event }) in history.entries.iter().enumerate() {
            println!("{position:5} {at:10.3?} {event:?}");
        }
        panic!("{:?} is violated: {}\n{settings:?}", violation.rule, violation.detail);
    }
}

#[test]
fn the_guarantees_hold_on_the_paused_clock() {
    for_seeds(250, |seed| _ = simulate(seed));
}

#[test]
fn the_guarantees_hold_on_real_threads() {
    for_seeds(25, |seed| {
        let mut random = Rng::with_seed(seed);
        // The term is so short that a loaded machine expires healthy leases, which the oracle allows.
        let settings = Settings::draw(&mut random, ms(10), false);
        let connections: Vec<Leases> = if settings.processes == 1 {
            vec![]
        } else {
            let (store, timing) = (Store::new(), Timing::new(secs(2)).unwrap());
            vec![Leases::on(store.connect(timing)), Leases::on(store.connect(timing))]
        };
        let mut leases = Vec::from_iter(connections.iter().map(|it| it.scope("erratic").unwrap()));
        leases.resize_with(settings.processes, Leases::default);
        let threads = Threads::new(3);
        let history =
            threads.workers().block_on(workload::run(settings, random, &leases, &connections));
        assert_valid(&settings, &history);
    });
}

/// Returns the name of the case that an event is an example of.
fn case_of(event: &Event) -> Option<String> {
    let case = match event {
        Event::Ended { outcome: Outcome::Error { error, .. }, .. } => format!("{error:?}"),
        Event::Ended { outcome: Outcome::Recalled { is_returned }, .. } => {
            format!("Recalled:{is_returned}")
        }
        Event::Ended { outcome, .. } => format!("{outcome:?}"),
        Event::StopEnded { is_ok, .. } => format!("Stopped:{is_ok}"),
        Event::Stopping(_, reason) => format!("{reason:?}"),
        Event::Reported { step, .. } => format!("FailedIn:{step:?}"),
        Event::ShutdownEnded { failures, .. } => format!("CleanShutdown:{}", *failures == 0),
        _ => return None,
    };
    case.split(['(', ' ']).next().map(str::to_owned)
}

#[test]
fn the_workload_reaches_every_outcome() {
    let cases = "Replied Accepted Dropped Recalled:true Recalled:false Stopped:true Stopped:false \
        Failed StartFailed NotBegun MailboxFull TooManyActors NotRunning Elsewhere Closed \
        Idle Evicted Requested Shutdown CleanShutdown:true CleanShutdown:false \
        FailedIn:Start FailedIn:Message FailedIn:Timer FailedIn:Stop FailedIn:Waiting";
    let mut missing = BTreeSet::from_iter(cases.split_whitespace());
    for seed in 0..100 {
        for case in simulate(seed).events().filter_map(case_of) {
            missing.remove(case.as_str());
        }
        if missing.is_empty() {
            return;
        }
    }
    panic!("no seed reaches {missing:?}");
}
