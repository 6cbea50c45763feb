//! A service that shuts down: it takes no new jobs, gives those that run a second to finish, and then has them stop.

use std::error::Error;
use std::time::Duration;

use leasehold::{Holder, Leases};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// A job of as many steps as its number says.
async fn work(pool: Holder<u64>, job: u64) -> Result<u64, Box<dyn Error + Send + Sync>> {
    let mut lease = pool.acquire(job).await?;
    for _ in 0..job {
        lease.renew()?;
        sleep(Duration::from_millis(100)).await; // A step.
    }
    Ok(job)
}

#[tokio::main]
async fn main() {
    let leases = Leases::<u64>::default();
    let pool = leases.holder("pool", Duration::from_secs(10));
    let mut jobs = JoinSet::new();
    for job in [1, 5, 1_000_000] {
        jobs.spawn(work(pool.clone(), job));
    }

    sleep(Duration::from_millis(200)).await; // In a service: `tokio::signal::ctrl_c().await`
    let closed = leases.close(); // From now on, requests fail. Holders can go on.
    jobs.spawn(work(pool.clone(), 7));
    if timeout(Duration::from_secs(1), closed).await.is_err() {
        // The next `renew` of each job fails. What is not stopped within two seconds loses its lease.
        leases.revoke_all(Duration::from_secs(2)).await.expect("they are leases of this process");
    }

    while let Some(Ok(done)) = jobs.join_next().await {
        match done {
            Ok(job) => println!("job {job} is done"),
            Err(reason) => println!("a job was stopped: {reason}"),
        }
    }
}
