//! Jobs in a rayon pool, each of which owns an account through a lease. `docs/frameworks.md` explains the recipe.
//! Run it with `cargo run -p demos --bin rayon`.

use leasehold::{Fenced, Lease, Leases, Lost, Token};
use rayon::{ThreadPool, ThreadPoolBuilder};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

/// How long a job may wait for a thread of the pool.
const QUEUE_LIMIT: Duration = Duration::from_secs(60);

/// Runs a job under a lease that was acquired outside the pool.
fn spawn<T: Send + 'static>(
    pool: &ThreadPool,
    mut lease: Lease,
    job: impl FnOnce(Token) -> T + Send + 'static,
) -> Result<Receiver<Result<T, Lost>>, Lost> {
    let (sender, receiver) = mpsc::channel();
    lease.renew_for(QUEUE_LIMIT)?; // Time in the queue is not a hang.
    pool.spawn(move || {
        let result = lease.renew().map(job); // The job has one term from here.
        drop(lease);
        let _ = sender.send(result); // The caller may have gone.
    });
    Ok(receiver)
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let holder = Leases::new().holder("node 1", Duration::from_secs(1));
    let balance = Arc::new(Fenced::new(0));
    let deposit = |amount: u64| {
        let balance = balance.clone();
        move |token| balance.write(token, |balance| *balance += amount)
    };
    let pool = ThreadPoolBuilder::new().num_threads(1).build()?;
    let (report_panic, panics) = mpsc::channel();
    let spare_pool = ThreadPoolBuilder::new()
        .panic_handler(move |_| report_panic.send(()).expect("the main thread waits"))
        .build()?;

    // The first job hangs on the only thread of its pool, and its neighbour is queued behind it.
    let savings = holder.acquire("savings").wait()?;
    let cash = holder.acquire("cash").wait()?;
    let (resume, resumed) = mpsc::channel();
    let late_deposit = deposit(100);
    let hung = spawn(&pool, cash, move |token| {
        resumed.recv().expect("the main thread resumes the job");
        late_deposit(token)
    })?;
    let neighbour = spawn(&pool, savings, |_| ())?;

    let cash = holder.acquire("cash").timeout(QUEUE_LIMIT / 2).wait()?;
    let replacement = spawn(&spare_pool, cash, deposit(1))?;
    assert!(replacement.recv()??.is_ok(), "the replacement takes over");
    resume.send(())?;
    assert!(hung.recv()??.is_err(), "the late write is rejected");
    assert!(neighbour.recv()?.is_ok(), "the queued neighbour keeps its lease");

    // Unwinding releases the lease, so the restart need not wait for a term.
    let cash = holder.acquire("cash").wait()?;
    spawn::<()>(&spare_pool, cash, |_| std::panic::resume_unwind(Box::new("the job crashes")))?;
    panics.recv()?;
    let cash = holder.acquire("cash").if_free().wait()?;
    let restarted = spawn(&spare_pool, cash, deposit(1))?;
    assert!(restarted.recv()??.is_ok(), "the restarted job gets its key");
    assert_eq!(balance.read(|balance| *balance), 2);
    Ok(())
}
