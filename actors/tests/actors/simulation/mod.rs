//! A random workload that uses every feature, and an oracle that checks its history.
//!
//! A seed selects the settings and all random choices. It does not select the hash order of the keys or the schedule of
//! real threads, so a replay may need several attempts. A failure therefore prints its whole history.

mod actor;
mod history;
mod model;
mod oracle;
mod planted;
mod rules;
mod workload;

use std::collections::BTreeSet;

use fastrand::Rng;
use leasehold::Leases;
use leasehold::grantor::Timing;
use leasehold::testing::cluster::Cluster;
use leasehold::testing::store::Store;

use self::actor::Settings;
use self::history::{Entry, Event, History, Outcome};
use self::model::Situation;
use self::workload::Backend;
use crate::harness::{TERM, Threads, for_seeds, ms, on_cluster, paused_for, secs};

fn simulate(seed: u64) -> (History, BTreeSet<Situation>) {
    let mut random = Rng::with_seed(seed);
    let settings = Settings::draw(&mut random, TERM, true);
    let history = paused_for(secs(1_000_000), async {
        if settings.processes == 1 {
            let backend = Backend::in_process(Leases::on_tokio());
            return workload::run(settings, random, &[backend]).await;
        }
        let cluster = Cluster::new(Timing::new(secs(10)).unwrap(), seed);
        let processes = Vec::from_iter((0..settings.processes).map(|_| cluster.process()));
        let backends =
            Vec::from_iter(processes.iter().map(|it| Backend::remote(it.leases().clone())));
        on_cluster(&cluster, workload::run(settings, random, &backends)).await
    });
    let reached = assert_valid(seed, &settings, &history);
    (history, reached)
}

fn assert_valid(seed: u64, settings: &Settings, history: &History) -> BTreeSet<Situation> {
    oracle::check(history).unwrap_or_else(|violation| {
        for (position, Entry { at, event }) in history.entries.iter().enumerate() {
            println!("{position:5} {at:10.3?} {event:?}");
        }
        panic!("{:?} is violated: {}\nseed {seed}: {settings:?}", violation.rule, violation.detail);
    })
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
        let backends = if settings.processes == 1 {
            vec![Backend::in_process(Leases::default())]
        } else {
            let store = Store::new();
            let timing = Timing::new(secs(2)).unwrap();
            let connect = |_| Backend::remote(Leases::on(store.connect(timing)));
            (0..settings.processes).map(connect).collect()
        };
        let threads = Threads::new(3);
        let history = threads.workers().block_on(workload::run(settings, random, &backends));
        assert_valid(seed, &settings, &history);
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
        Event::StopEnded { found: Some(found), .. } => format!("Stopped:{found}"),
        Event::StopEnded { found: None, .. } => "StopFailed".to_owned(),
        Event::Stopping(_, reason) => format!("{reason:?}"),
        Event::Reported { step, .. } => format!("FailedIn:{step:?}"),
        Event::MessagesDropped { reason, .. } => format!("MessagesDropped:{reason:?}"),
        Event::TimerDropped { reason, .. } => format!("TimerDropped:{reason:?}"),
        Event::ShutdownEnded { failed, .. } => format!("CleanShutdown:{}", failed.is_empty()),
        _ => return None,
    };
    case.split(['(', ' ']).next().map(str::to_owned)
}

#[test]
#[ignore = "slow: it needs hundreds of seeds"]
fn the_workload_reaches_every_outcome() {
    let cases = "Replied Accepted Dropped Recalled:true Recalled:false Stopped:true Stopped:false StopFailed \
        Failed StartFailed NotBegun MailboxFull TooManyActors NotRunning Elsewhere NotLocal Closed \
        Idle Evicted Requested Shutdown CleanShutdown:true CleanShutdown:false \
        FailedIn:Start FailedIn:Message FailedIn:Timer FailedIn:Stop FailedIn:Waiting \
        MessagesDropped:KeptFailing MessagesDropped:Elsewhere MessagesDropped:Shutdown \
        TimerDropped:KeptFailing TimerDropped:Elsewhere TimerDropped:Shutdown \
        MessageOutlivesFailedStart MessagesOutlastIdleTimeout MessagesWaitForAnHour FullSetDropsMessages \
        TimerKeepsMessagesInFullSet ShutdownRetriesStart ShutdownShortensBackoff \
        SuccessorWaitsForTimer SuccessorWaitsLongestBackoff TimerOutlivesFailedStop \
        TimerOutlivesFailure FailedTimerRunsAgain FailedStepChangesTimer StartFailsForAnHour TimerFailsForAnHour \
        EvictionBesideTimer StopEndsTimerInBackoff NewMessageExtendsTheHour \
        OwnMessagesBackOff CallOverridesOwnMessages SendOverridesOwnMessages";
    let mut missing = BTreeSet::from_iter(cases.split_whitespace());
    for seed in 0..1_000 {
        let (history, reached) = simulate(seed);
        let situations = reached.iter().map(|situation| format!("{situation:?}"));
        for case in history.events().filter_map(case_of).chain(situations) {
            missing.remove(case.as_str());
        }
        if missing.is_empty() {
            return;
        }
    }
    panic!("no seed reaches {missing:?}");
}
