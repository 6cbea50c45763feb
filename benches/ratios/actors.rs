//! A message to an actor that keeps a lease, in the CPU time of the process, including tokio's.

use std::time::{Duration, Instant};

use bench_support::actors::Actors;
use bench_support::threads::Late;
use cpu_time::ProcessTime;

use crate::measure::{Figure, Pace, on_time};
use crate::report::Report;

const TTL: Duration = Duration::from_millis(600);

pub(crate) fn actors(report: &Report, pace: Pace) {
    for count in [1_000, 30_000] {
        let name = format!("busy_{count}/timeouts");
        if report.wants(&name) {
            let side = |spawn: fn(_, _) -> _| on_time(|| cpu_nanos_each(spawn(count, TTL)));
            let round = |_| (side(Actors::with_leases), side(Actors::with_timeouts));
            let (ours, peer): (Vec<_>, Vec<_>) = (0..pace.medium_rounds()).map(round).unzip();
            report.times(&name, Figure::of(&ours, &peer));
        }
    }
}

/// Returns the CPU time per message during one TTL, after one TTL of warm-up.
fn cpu_nanos_each(mut actors: Actors) -> Result<f64, Late> {
    send_for_one_ttl(&mut actors)?;
    let cpu = ProcessTime::now();
    let sent = send_for_one_ttl(&mut actors)?;
    let nanos = cpu.elapsed().as_nanos() as f64 / sent as f64;
    actors.stop()?;
    Ok(nanos)
}

/// Returns the number of messages.
fn send_for_one_ttl(actors: &mut Actors) -> Result<usize, Late> {
    let start = Instant::now();
    let mut sent = 0;
    while start.elapsed() < TTL {
        actors.send()?;
        sent += Actors::MESSAGES;
    }
    Ok(sent)
}
