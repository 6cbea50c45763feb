//! Races `remove` against the reruns, repeats, postponements and retries of periodic jobs.

use std::env;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use leasehold::runner::{Job, RetryIn};
use leasehold_postgres::connect;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::session::Session;
use crate::support::{DEADLINE, LONG, server, until};

const TICK: Duration = Duration::from_millis(1);
/// How many jobs are removed at a time.
const LANES: usize = 8;
/// The item of a rerun that follows the removal.
const LATER: &str = "later";

type Error = Box<dyn std::error::Error + Send + Sync>;

/// One job, whose key is its index.
#[derive(Default)]
struct Round {
    has_started: Notify,
    runs: Mutex<Runs>,
}

#[derive(Default)]
struct Runs {
    is_removed: bool,
    after_removal: u32,
    of_later_rerun: u32,
}

impl Runs {
    /// The run that was claimed at the removal may begin after it, and a pending rerun follows that one.
    const MAX_AFTER_REMOVAL: u32 = 2;
    /// The later rerun is postponed, repeats, and finishes. A removal that still applied would end it earlier.
    const OF_LATER_RERUN: u32 = 3;

    /// Counts a run, and ends it.
    fn handle(&mut self, job: &Job<String>) -> Result<(), Error> {
        let throttled = || Err(RetryIn::new(TICK, "throttled").into());
        if job.item() == LATER {
            self.of_later_rerun += 1;
            if self.of_later_rerun < Self::OF_LATER_RERUN {
                job.repeat_in(TICK);
            }
            return if self.of_later_rerun == 1 { throttled() } else { Ok(()) };
        }
        self.after_removal += u32::from(self.is_removed);
        if self.after_removal > Self::MAX_AFTER_REMOVAL {
            // The test has failed. Finish the job, so that the queue drains.
            return Ok(());
        }
        job.repeat_in(TICK * fastrand::u32(..3));
        match fastrand::u8(..3) {
            0 => Ok(()),
            1 => throttled(),
            _ => Err("down".into()),
        }
    }
}

/// Returns whether a rerun follows the removal of this job.
fn has_later_rerun(key: usize) -> bool {
    key.is_multiple_of(3)
}

/// Pushes a job, and removes it around the end of a run.
async fn race(session: &Session, key: usize, round: &Round) {
    session.run(&format!("SELECT push('', '{key}', 'first')")).await;
    timeout(DEADLINE, round.has_started.notified()).await.unwrap();
    if fastrand::u8(..4) > 0 {
        session.run(&format!("SELECT rerun('', '{key}', 'second')")).await;
    }
    sleep(TICK * fastrand::u32(..4)).await;

    // Half of the transactions stay open for a moment.
    let pause = if fastrand::bool() { 0.003 } else { 0.0 };
    session.run(&format!("SELECT remove('', '{key}'); SELECT pg_sleep({pause})")).await;
    round.runs.lock().unwrap().is_removed = true;
    if has_later_rerun(key) {
        session.run(&format!("SELECT rerun('', '{key}', '{LATER}')")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_removed_job_keeps_running_and_no_later_rerun_is_lost() {
    let is_set = |name| env::var_os(name).is_some();
    let count = if is_set("LEASEHOLD_ALL_SEEDS") || is_set("LEASEHOLD_FULL") { 2_000 } else { 400 };
    let rounds: Arc<[Round]> = (0..count).map(|_| Round::default()).collect();
    let sessions = Session::open::<LANES>("racing_removals").await;
    let url = server().url().replace("/postgres?", "/racing_removals?");
    let jobs = connect(&url).claims().await.unwrap();

    let runner = jobs.runner("ann", LONG).concurrency(2 * LANES).backoff(TICK..=TICK);
    let shared = rounds.clone();
    let running = runner.on_failure(|_| ()).spawn_tasks(tokio::spawn, move |job: Job<String>| {
        let rounds = shared.clone();
        async move {
            let round = &rounds[job.key().parse::<usize>()?];
            round.has_started.notify_one();
            sleep(TICK * fastrand::u32(..6)).await;
            round.runs.lock().unwrap().handle(&job)
        }
    });
    let lanes = sessions.iter().enumerate().map(async |(lane, session)| {
        for key in (lane..count).step_by(LANES) {
            race(session, key, &rounds[key]).await;
        }
    });
    join_all(lanes).await;
    until(&sessions[0].0, "SELECT WHERE NOT EXISTS (TABLE item) AND NOT EXISTS (TABLE follow_up)")
        .await;
    running.unwrap().shutdown(LONG).await.unwrap();

    let mut kept_running = 0;
    let mut lost = 0;
    for (key, round) in rounds.iter().enumerate() {
        let runs = round.runs.lock().unwrap();
        kept_running += u32::from(runs.after_removal > Runs::MAX_AFTER_REMOVAL);
        lost += u32::from(has_later_rerun(key) && runs.of_later_rerun != Runs::OF_LATER_RERUN);
    }
    assert_eq!((kept_running, lost), (0, 0), "of {count} jobs");
}
