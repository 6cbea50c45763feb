//! A job runner on threads. One job fails, one panics, one hangs and one is invalid; the rest is the runner's work.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use leasehold::claims::Claims;
use leasehold::runner::{Job, Permanent};

static SQUARES: Mutex<BTreeMap<u32, u32>> = Mutex::new(BTreeMap::new());

fn square(job: Job<&str>) -> Result<(), Box<dyn Error>> {
    let number: u32 = job.item().parse().map_err(Permanent::new)?;
    match (job.key().as_str(), job.attempt()) {
        ("fails", 1) => return Err("no connection".into()),
        ("panics", 1) => panic!("a deliberate bug"),
        ("hangs", 1) => thread::sleep(Duration::from_secs(3600)),
        _ => {}
    }
    SQUARES.lock()?.insert(number, number * number); // Idempotent, as a job may run twice.
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    let jobs = Claims::new();
    for (key, item) in [("fails", "2"), ("panics", "3"), ("hangs", "4"), ("invalid", "five")] {
        jobs.push(key, item)?;
    }

    let summary = jobs
        .runner("squarer", Duration::from_secs(1)) // A job that is silent for this long has hung.
        .concurrency(2)
        .on_failure(|failure| println!("{failure}"))
        .until_empty()
        .spawn_threads(square)?
        .wait()?;

    println!("{summary:?}\ndead letters: {:?}", jobs.buried());
    assert_eq!(*SQUARES.lock()?, BTreeMap::from([(2, 4), (3, 9), (4, 16)]));
    assert_eq!((summary.finished, jobs.buried()[0].key.as_str()), (3, "invalid"));
    Ok(())
}
