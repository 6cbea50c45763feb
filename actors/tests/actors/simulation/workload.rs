//! The clients of a run, and its course: load, rest, a shutdown, and a count of what remains.

use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use leasehold_actors::{Actors, Call, Failure, Leases};
use tokio::runtime::Handle;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep, timeout};

use super::actor::{Erratic, Message, Reply, Run, Settings, Shared, key_of, name_of, send};
use super::history::{Event, History, Method, Outcome, Remains, Target, address};
use crate::harness::{Name, PATIENCE};

const CLIENTS: usize = 4;
const ACTIONS_PER_CLIENT: usize = 50;

impl Settings {
    pub(super) fn draw(random: &mut Rng, term: Duration, is_exact: bool) -> Self {
        Self {
            is_exact,
            term,
            processes: random.choice([1, 1, 1, 2]).unwrap(),
            keys: random.choice([1, 3, 6, 12]).unwrap(),
            max_actors: random.choice([1, 2, 4, usize::MAX]).unwrap(),
            mailbox_capacity: random.choice([1, 4, 10_000]).unwrap(),
            idle_timeout: random.choice([Duration::ZERO, term / 10, 2 * term]).unwrap(),
            faults: random.choice([0, 20, 100]).unwrap(),
            has_revocations: random.bool(),
            has_shutdown: random.u8(..3) == 0,
        }
    }
}

/// Runs one set on each of the leases. Other tasks must neither begin nor end meanwhile.
pub(super) async fn run(
    settings: Settings,
    random: Rng,
    leases: &[Leases<Name>],
    connections: &[Leases],
) -> History {
    let metrics = Handle::current().metrics();
    let other_tasks = metrics.num_alive_tasks();
    let run = Run::new(settings, random);
    let sets = Vec::from_iter(
        leases.iter().enumerate().map(|(at, leases)| set(&run, at, leases, connections)),
    );
    let tasks_at_rest = metrics.num_alive_tasks();

    let mut tasks = JoinSet::new();
    for process in (0..sets.len()).cycle().take(CLIENTS) {
        tasks.spawn(client(sets[process].clone(), leases[process].clone()));
    }
    if settings.has_shutdown {
        let (actors, delay, grace) = (sets[0].clone(), run.time_below(200), run.time_below(150));
        tasks.spawn(async move {
            sleep(delay).await;
            shut_down(&actors, grace).await;
        });
    }
    // The oracle names a call that has not ended by then.
    _ = timeout(patience(&run), tasks.join_all()).await;

    // All actors stop by themselves, so the last shutdown has nothing to lose. A cancelled step can outlast its instance.
    let is_at_rest = || metrics.num_alive_tasks() <= tasks_at_rest;
    eventually(&run, is_at_rest).await;
    for actors in &sets {
        shut_down(actors, patience(&run)).await;
    }
    eventually(&run, is_at_rest).await;
    let totals = Vec::from_iter(sets.iter().map(|actors| actors.stats().into()));
    drop(sets);

    let remains = || Remains {
        messages: run.messages.count(),
        replies: run.replies.count(),
        actors: run.actors.count(),
        shared: run.shared.count(),
        tasks: metrics.num_alive_tasks() - other_tasks,
        leases: leases.iter().map(|leases| leases.holdings().len()).sum(),
    };
    eventually(&run, || remains() == Remains::default()).await;
    let Settings { is_exact, max_actors, .. } = settings;
    History { is_exact, max_actors, totals, remains: remains(), entries: run.entries() }
}

fn patience(run: &Run) -> Duration {
    if run.settings.is_exact { 300 * run.settings.term } else { PATIENCE }
}

/// Waits until a condition holds, or gives up and leaves the verdict to the oracle.
async fn eventually(run: &Run, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + patience(run);
    while !holds() && Instant::now() < deadline {
        sleep(run.settings.term / 10).await;
    }
}

fn set(
    run: &Arc<Run>,
    process: usize,
    leases: &Leases<Name>,
    connections: &[Leases],
) -> Actors<Erratic> {
    let Settings { term, max_actors, mailbox_capacity, idle_timeout, .. } = run.settings;
    let reported = run.clone();
    let report = move |failure: &Failure<Name>| {
        let of = Target { process, key: key_of(&failure.key) };
        reported.record(Event::Reported { of, step: failure.step });
    };
    let builder = Actors::builder("erratic", term)
        .max_actors(max_actors)
        .mailbox_capacity(mailbox_capacity)
        .idle_timeout(idle_timeout)
        .on_failure(report);
    let builder = match run.settings.processes {
        1 => builder.leases(leases.clone()),
        _ => builder.distributed(connections[process].clone(), address(process)),
    };
    builder.build(Shared { run: run.clone(), process, _census: run.shared.clone() })
}

async fn shut_down(actors: &Actors<Erratic>, grace: Duration) {
    let Shared { ref run, process, .. } = *actors.shared();
    run.record(Event::ShutdownBegan { process });
    let failures = actors.shutdown(grace).await.map_or_else(|error| error.failures.len(), |()| 0);
    run.record(Event::ShutdownEnded { process, failures });
}

/// Acts at random. It awaits its calls in tasks of their own, so that mailboxes fill.
async fn client(actors: Actors<Erratic>, leases: Leases<Name>) {
    let Shared { ref run, process, .. } = *actors.shared();
    let mut pending = JoinSet::new();
    for _ in 0..ACTIONS_PER_CLIENT {
        let to = Target { process, key: run.any_key() };
        match run.below(100) {
            0..25 => send(&actors),
            25..75 => _ = pending.spawn(call(&actors, to, Method::Call)),
            75..88 => _ = pending.spawn(call(&actors, to, Method::CallIfRunning)),
            88..95 => _ = pending.spawn(stop(&actors, to)),
            95..97 if run.settings.has_revocations => {
                run.record(Event::Revoking { key: to.key });
                let revoked = leases.revoke(name_of(to.key), run.time_below(3) * 10);
                pending.spawn(async { _ = revoked.await });
            }
            _ => _ = pending.join_next().await.transpose().unwrap(),
        }
        run.record(Event::Running(actors.stats().running));
        match run.below(4) {
            0 => sleep(run.time_below(30)).await,
            1 => yield_now().await,
            _ => {}
        }
    }
    pending.join_all().await;
}

/// Posts a call at once, and returns a future that records its outcome.
fn call(actors: &Actors<Erratic>, to: Target, method: Method) -> impl Future<Output = ()> + use<> {
    let run = actors.shared().run.clone();
    let max_wait = (run.below(3) == 0).then(|| run.time_below(50));
    let message = run.message(to, method, max_wait);
    let id = message.id;
    let mut call = match method {
        Method::CallIfRunning => actors.call_if_running(&name_of(to.key), message),
        _ => actors.call(&name_of(to.key), message),
    };
    if let Some(limit) = max_wait {
        call = call.max_wait(limit);
    }
    run.record(Event::Sent { id });

    async move {
        let outcome = outcome_of(&run, call).await;
        run.record(Event::Ended { id, outcome });
    }
}

async fn outcome_of(run: &Run, mut call: Call<Message, Reply>) -> Outcome {
    // Some callers poll late.
    if run.below(8) == 0 {
        sleep(run.time_below(50)).await;
    }
    let result = match run.below(5) {
        0 => timeout(run.time_below(20), &mut call).await.ok(),
        _ => Some((&mut call).await),
    };
    match result {
        Some(Ok(reply)) => Outcome::Replied(reply.id),
        Some(Err(error)) => Outcome::Error { error, is_returned: call.into_message().is_some() },
        None if run.below(2) == 0 => {
            Outcome::Recalled { is_returned: call.into_message().is_some() }
        }
        None => Outcome::Dropped,
    }
}

fn stop(actors: &Actors<Erratic>, to: Target) -> impl Future<Output = ()> + use<> {
    let run = actors.shared().run.clone();
    let id = run.next_id();
    run.record(Event::StopAsked { id, to });
    let stopped = actors.stop::<Name>(&name_of(to.key));
    async move {
        let is_ok = stopped.await.is_ok();
        run.record(Event::StopEnded { id, is_ok });
    }
}
