//! A million actors on one tokio thread wait in `renew_until`, beside one that hangs.
//!
//! The CPU time is that of the process while they wait. The memory is its peak until then, so it includes each actor's
//! task and one-shot channel.

use std::future::pending;
use std::time::{Duration, Instant};

use bench_support::actors::runtime;
use cpu_time::ProcessTime;
use leasehold::{Cause, Lease, Leases};
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::large::busy::peak_kib;
use crate::measure::Pace;
use crate::report::Report;

const NAME: &str = "million_actors";
const ACTORS: u64 = 1_000_000;
const TTL: Duration = Duration::from_secs(10);

pub(crate) fn million_actors(report: &Report, pace: Pace) {
    if !report.wants(NAME) {
        return;
    }
    if !cfg!(target_os = "linux") {
        return println!("# {NAME}: skipped, because the peak is read from /proc");
    }
    runtime().block_on(measure(report, pace.endurance));
}

async fn measure(report: &Report, endurance: Duration) {
    let leases = Leases::<u64>::default();
    let holder = leases.holder("node", TTL);
    let mut actors = Vec::with_capacity(ACTORS as usize);
    for id in 0..ACTORS {
        let mut lease = holder.acquire(id).await.expect("the key is free");
        let (mailbox, inbox) = oneshot::channel::<()>();
        let task = tokio::spawn(async move { lease.renew_until(inbox).await.is_ok() });
        actors.push((mailbox, task));
        // The actor starts to wait.
        yield_now().await;
    }
    let lease = holder.acquire(ACTORS).await.expect("the key is free");
    let hung = lease.watch();
    tokio::spawn(hang_after_first_event(lease));

    let start = Instant::now();
    let cpu = ProcessTime::now();
    sleep(endurance).await;
    let seconds = start.elapsed().as_secs_f64();
    let cpu_percent = 100.0 * cpu.elapsed().as_secs_f64() / seconds;
    let mib = peak_kib() >> 10;

    assert_eq!(
        leases.stats().expirations,
        1,
        "the sweeper ends the hung actor's lease, and no other"
    );
    assert_eq!(hung.check().map_err(|lost| lost.cause), Err(Cause::Expired));
    for (mailbox, task) in actors {
        drop(mailbox);
        assert!(task.await.expect("no actor panics"), "an actor has lost its lease");
    }
    report.cell(NAME, &format!("seconds {seconds:.0} cpu_percent {cpu_percent:.1} mib {mib}"));
}

async fn hang_after_first_event(mut lease: Lease<u64>) {
    lease.renew_until(sleep(TTL / 100)).await.expect("it is held");
    pending::<()>().await;
}
