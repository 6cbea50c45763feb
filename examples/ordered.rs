//! A thread pool that runs each account's messages in submission order, and different accounts in parallel. One worker
//! hangs and is replaced. The queue is bounded, and so is each account's share of it: the others go on meanwhile.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use leasehold::Lost;
use leasehold::claims::{Claims, PushOptions};
use leasehold::runner::Job;

const ACCOUNTS: u32 = 8;
const MESSAGES: u32 = 800;
const TERM: Duration = Duration::from_secs(1);

/// The ids of the messages that each account has processed.
static LOGS: Mutex<BTreeMap<u32, Vec<u32>>> = Mutex::new(BTreeMap::new());

fn handle(job: Job<u32, u32>) -> Result<(), Lost> {
    let (id, account) = (*job.key(), *job.item());
    if id == 43 && job.attempt() == 1 {
        thread::sleep(Duration::from_secs(3600)); // The account's later messages wait for the retry.
    }
    let mut logs = LOGS.lock().unwrap();
    job.check()?; // Under the lock, so a replaced worker cannot write out of order.
    let log = logs.entry(account).or_default();
    if log.last() != Some(&id) {
        log.push(id); // Idempotent, as a message may run twice.
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    let messages = Claims::default().max_capacity(40).max_group_capacity(10);
    let runner = messages.runner("pool", TERM).concurrency(4);
    let running = runner.on_failure(|failure| println!("{failure}")).spawn_threads(handle)?;
    thread::scope(|scope| {
        for account in 0..ACCOUNTS {
            let (messages, options) = (&messages, PushOptions::new().group(account));
            scope.spawn(move || {
                for id in (0..MESSAGES).filter(|id| id % ACCOUNTS == account) {
                    messages.push_waiting(id, account).options(options).wait().expect("it is open");
                }
            });
        }
    });
    messages.close();
    let summary = running.wait()?;

    for account in 0..ACCOUNTS {
        let submitted: Vec<_> = (0..MESSAGES).filter(|id| id % ACCOUNTS == account).collect();
        assert_eq!(LOGS.lock()?[&account], submitted);
    }
    assert_eq!(summary.finished, u64::from(MESSAGES));
    println!("{MESSAGES} messages of {ACCOUNTS} accounts ran in order: {summary:?}");
    Ok(())
}
