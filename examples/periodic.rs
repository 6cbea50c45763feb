//! A periodic job that also takes updates.
//!
//! The last rerun of a key wins, so a job that scheduled its own next run would erase an update that was pushed during
//! the run. Here a second key is the timer.

use leasehold::claims::{Claims, PushError, PushOptions};
use std::sync::atomic::{AtomicBool, Ordering};
use std::{error::Error, sync::mpsc, time::Duration};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Tick,
    Check,
    Update(u32),
}

const RERUN: PushOptions = PushOptions::new().rerun();
const PERIOD: Duration = Duration::from_millis(20);
static IS_WANTED: AtomicBool = AtomicBool::new(true);

/// Schedules the next tick, and queues a check of the feed.
///
/// The timer checks whether it is still wanted, because `remove` cannot reliably stop it: during a run, `remove` returns
/// `None` and the pending rerun stays.
fn tick(jobs: &Claims<String, Step>) -> Result<(), PushError<Step>> {
    if !IS_WANTED.load(Ordering::Relaxed) {
        return Ok(());
    }
    jobs.push_with("feed timer", Step::Tick, RERUN.delay(PERIOD))?;
    match jobs.push("feed", Step::Check) {
        // A plain push never replaces an update. It also fails if the job is buried, so the checks pause until you
        // unbury, rerun or remove that job.
        Err(PushError::Exists(_)) => Ok(()),
        pushed => pushed,
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let jobs = Claims::new();
    jobs.push("feed timer", Step::Tick)?;

    let queue = jobs.clone();
    let (report, runs) = mpsc::channel();
    let runner = jobs.runner("poller", Duration::from_secs(30)).until_empty();
    let running = runner.spawn_threads(move |job| -> Result<(), Box<dyn Error>> {
        match *job.item() {
            Step::Tick => tick(&queue)?,
            step => report.send(step)?, // Check or update the feed here.
        }
        Ok(())
    })?;

    assert_eq!(runs.recv()?, Step::Check);
    jobs.push_with("feed", Step::Update(7), RERUN)?;
    assert!(runs.iter().any(|step| step == Step::Update(7)));
    assert_eq!(runs.recv()?, Step::Check); // The timer continues.

    IS_WANTED.store(false, Ordering::Relaxed);
    running.wait()?;
    println!("the feed was checked before and after its update");
    Ok(())
}
