//! A periodic job that also takes updates.

use leasehold::claims::{Claims, PushOptions};
use std::{error::Error, sync::mpsc, time::Duration};

const PERIOD: Duration = Duration::from_millis(20);

fn main() -> Result<(), Box<dyn Error>> {
    let feeds = Claims::new();
    feeds.push("news", "https://example.com/rss")?;

    let (report, polls) = mpsc::channel();
    let runner = feeds.runner("poller", Duration::from_secs(30));
    let running = runner.spawn_threads(move |job| {
        job.repeat_in(PERIOD); // First, so that an outage does not end the job.
        report.send(*job.item()) // Poll the feed here.
    })?;
    assert_eq!(polls.recv()?, "https://example.com/rss");

    // The update replaces the item, even if the job is running now.
    let moved = "https://example.com/atom";
    feeds.push_with("news", moved, PushOptions::new().rerun())?;
    assert!(polls.iter().any(|url| url == moved));
    assert_eq!(polls.recv()?, moved);

    feeds.close(); // No further run starts.
    running.wait()?;
    println!("the feed was polled before and after its update");
    Ok(())
}
