//! What a million healthy leases cost while nothing happens, and how many of them are lost.
//!
//! The CPU time is that of the process. The actors run on one tokio thread, beside one that hangs. Their peak memory
//! includes each actor's task and one-shot channel.

use std::future::pending;
use std::time::{Duration, Instant};

use bench_support::actors::runtime;
use bench_support::leases::TERM;
use cpu_time::ProcessTime;
use leasehold::{Cause, Holder, Lease, Leases};
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::measure::Pace;
use crate::memory::peak_kib;
use crate::report::Report;

pub(crate) const COUNT: u64 = 1_000_000;
pub(crate) const TTL: Duration = Duration::from_secs(1);

pub(crate) fn idle_leases(report: &Report, pace: Pace) {
    let holder = || Leases::<u64>::default().holder("node", TTL);
    // The actors come first, so that the peak of the process is theirs.
    if report.wants("million_actors") || report.wants("million_actors/peak") {
        runtime().block_on(actors(report, pace, holder()));
    }
    if report.wants("million_renew_for") {
        let holder = holder();
        let mut held = Vec::from_iter((0..COUNT).map(|key| {
            let mut lease = holder.acquire(key).wait().expect("the key is free");
            lease.renew_for(TERM).map(|_| lease)
        }));
        let costs = runtime().block_on(idle(pace));
        held.retain(|lease| lease.as_ref().is_ok_and(|lease| lease.check().is_ok()));
        costs.report(report, "million_renew_for", held.len());
    }
    if report.wants("million_permits") {
        let holder = holder();
        let mut held = Vec::from_iter((0..COUNT).map(|key| {
            let mut permit = holder.permit(key, 4).wait().expect("a slot is free");
            permit.renew_for(TERM).map(|_| permit)
        }));
        let costs = runtime().block_on(idle(pace));
        held.retain(|permit| permit.as_ref().is_ok_and(|permit| permit.check().is_ok()));
        costs.report(report, "million_permits", held.len());
    }
}

pub(crate) struct Costs {
    wall: Duration,
    cpu: Duration,
}

impl Costs {
    pub(crate) fn report(self, report: &Report, name: &str, kept: usize) {
        let seconds = self.wall.as_secs_f64();
        let percent = 100.0 * self.cpu.div_duration_f64(self.wall);
        let lost = COUNT - kept as u64;
        report.cell(name, &format!("seconds {seconds:.0} cpu_percent {percent:.2} lost {lost}"));
    }
}

/// Sleeps for several TTLs, and returns what the process has used meanwhile.
pub(crate) async fn idle(pace: Pace) -> Costs {
    // Until the first deadlines have passed, background work belongs to the grants.
    sleep(2 * TTL).await;
    let start = Instant::now();
    let cpu = ProcessTime::now();
    sleep(pace.endurance).await;
    Costs { cpu: cpu.elapsed(), wall: start.elapsed() }
}

async fn actors(report: &Report, pace: Pace, holder: Holder<u64>) {
    let mut actors = Vec::with_capacity(COUNT as usize);
    for id in 0..COUNT {
        let mut lease = holder.acquire(id).await.expect("the key is free");
        let (mailbox, inbox) = oneshot::channel::<()>();
        let task = tokio::spawn(async move { lease.renew_until(inbox).await.is_ok() });
        actors.push((mailbox, task));
        // The actor starts to wait.
        yield_now().await;
    }
    let lease = holder.acquire(COUNT).await.expect("the key is free");
    let hung = lease.watch();
    tokio::spawn(hang_after_first_event(lease));

    let costs = idle(pace).await;
    if cfg!(target_os = "linux") {
        report.amount("million_actors/peak", "mib", (peak_kib() >> 10) as f64);
    }
    // Before the check, which would end the lease itself.
    assert_ne!(holder.leases().stats().expirations, 0, "the sweeper ends the hung actor's lease");
    assert_eq!(hung.check().map_err(|lost| lost.cause), Err(Cause::Expired));
    let mut kept = 0;
    for (mailbox, task) in actors {
        drop(mailbox);
        kept += usize::from(task.await.expect("no actor panics"));
    }
    costs.report(report, "million_actors", kept);
}

async fn hang_after_first_event(mut lease: Lease<u64>) {
    lease.renew_until(sleep(TTL / 100)).await.expect("it is held");
    pending::<()>().await;
}
