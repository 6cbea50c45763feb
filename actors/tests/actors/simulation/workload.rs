//! The clients of a run, and its course: load, rest, a shutdown, and a count of what remains.

use std::sync::{Arc, Weak};
use std::time::Duration;

use fastrand::Rng;
use leasehold_actors::{Actors, Call, Failure, FailureKind, Leases, Step};
use tokio::runtime::Handle;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep, timeout};

use super::actor::{Erratic, Message, Outage, Reply, Run, Settings, Shared, key_of, name_of, send};
use super::history::{Event, History, Losses, Method, Outcome, Remains, Target, address};
use crate::harness::{Name, PATIENCE, secs};

const SET: &str = "erratic";
const CLIENTS: usize = 4;
const ACTIONS_PER_CLIENT: usize = 50;

impl Settings {
    pub(super) fn draw(random: &mut Rng, term: Duration, is_exact: bool) -> Self {
        let processes = random.choice([1, 1, 1, 1, 2, 3]).unwrap();
        let mut lengths = vec![term / 3, 3 * term, 30 * term];
        let mut idle_timeouts = vec![Duration::ZERO, term / 10, 2 * term, 15 * term];
        // These exceed the limit of all retries. An hour would take too long on a cluster, or in real time.
        if is_exact && processes == 1 {
            lengths.push(secs(3_700));
            idle_timeouts.push(secs(3_800));
        }
        let outage = Outage {
            step: random.choice([Step::Start, Step::Start, Step::Timer, Step::Message]).unwrap(),
            from: term / 10 * random.u32(..15),
            length: random.choice(lengths).unwrap(),
        };
        Self {
            is_exact,
            term,
            processes,
            keys: random.choice([1, 3, 6, 12]).unwrap(),
            max_actors: random.choice([1, 2, 4, usize::MAX]).unwrap(),
            mailbox_capacity: random.choice([1, 4, 10_000]).unwrap(),
            idle_timeout: random.choice(idle_timeouts).unwrap(),
            faults: random.choice([0, 20, 100]).unwrap(),
            outage: random.bool().then_some(outage),
            has_revocations: random.bool(),
            has_shutdown: random.u8(..3) == 0,
        }
    }
}

/// The leases of one process.
pub(super) struct Backend {
    /// Those of its actors.
    leases: Leases<Name>,
    /// Their connection, if the set is distributed.
    connection: Option<Leases>,
}

impl Backend {
    pub(super) fn in_process(leases: Leases<Name>) -> Self {
        Self { leases, connection: None }
    }

    pub(super) fn remote(connection: Leases) -> Self {
        Self { leases: connection.scope(SET).unwrap(), connection: Some(connection) }
    }

    /// Returns how many leases all processes hold.
    async fn held(&self) -> usize {
        match &self.connection {
            None => self.leases.holdings().len(),
            Some(connection) => connection.list("").await.unwrap().len(),
        }
    }
}

/// Runs one set on each backend. Other tasks must neither begin nor end meanwhile.
pub(super) async fn run(settings: Settings, random: Rng, backends: &[Backend]) -> History {
    let metrics = Handle::current().metrics();
    let other_tasks = metrics.num_alive_tasks();
    let run = Run::new(settings, random);
    let new_set =
        |(process, backend)| Arc::new_cyclic(|own| set(&run, process, backend, own.clone()));
    let sets = Vec::from_iter(backends.iter().enumerate().map(new_set));
    let tasks_at_rest = metrics.num_alive_tasks();

    let mut tasks = JoinSet::new();
    for process in (0..sets.len()).cycle().take(CLIENTS) {
        tasks.spawn(client(Actors::clone(&sets[process]), backends[process].leases.clone()));
    }
    if settings.has_shutdown {
        let actors = sets[0].clone();
        let delay = run.time_below(300);
        let grace = run.time_below(150) * (1 + 3 * run.below(2));
        tasks.spawn(async move {
            sleep(delay).await;
            shut_down(&actors, grace).await;
        });
    }
    // The oracle names a call that has not ended by then.
    _ = timeout(patience(&run), tasks.join_all()).await;

    // All actors stop by themselves, so the last shutdown has nothing to lose. A cancelled step can outlast its instance.
    let is_at_rest = async || {
        let is_empty = sets.iter().all(|actors| actors.stats().running == 0);
        is_empty && metrics.num_alive_tasks() <= tasks_at_rest
    };
    let has_come_to_rest = eventually(&run, is_at_rest).await;
    for actors in &sets {
        shut_down(actors, patience(&run)).await;
    }
    eventually(&run, is_at_rest).await;
    let totals = Vec::from_iter(sets.iter().map(|actors| actors.stats().into()));
    drop(sets);

    let remains = async || Remains {
        messages: run.messages.count(),
        replies: run.replies.count(),
        actors: run.actors.count(),
        shared: run.shared.count(),
        tasks: metrics.num_alive_tasks() - other_tasks,
        leases: backends[0].held().await,
    };
    eventually(&run, async || remains().await == Remains::default()).await;
    History {
        is_exact: settings.is_exact,
        max_actors: settings.max_actors,
        idle_timeout: settings.idle_timeout,
        entries: run.entries(),
        has_come_to_rest,
        totals,
        remains: remains().await,
    }
}

fn patience(run: &Run) -> Duration {
    let Settings { is_exact, term, idle_timeout, outage, .. } = run.settings;
    let outage = outage.map_or(Duration::ZERO, |outage| outage.length);
    // An `on_stop` can send a message that starts another actor.
    if is_exact { 300 * term + outage + 20 * idle_timeout } else { PATIENCE }
}

/// Waits until a condition holds, or gives up and leaves the verdict to the oracle. Returns whether it has held.
async fn eventually(run: &Run, holds: impl AsyncFn() -> bool) -> bool {
    let began = Instant::now();
    while !holds().await {
        if began.elapsed() > patience(run) {
            return false;
        }
        sleep((run.settings.term + began.elapsed()) / 10).await;
    }
    true
}

fn set(
    run: &Arc<Run>,
    process: usize,
    backend: &Backend,
    own: Weak<Actors<Erratic>>,
) -> Actors<Erratic> {
    let Settings { term, max_actors, mailbox_capacity, idle_timeout, .. } = run.settings;
    let reported = run.clone();
    let report = move |failure: &Failure<Name>| {
        let of = Target { process, key: key_of(&failure.key) };
        reported.record(match failure.kind {
            FailureKind::MessagesDropped { count, reason, .. } => {
                Event::MessagesDropped { of, count: count as usize, reason }
            }
            FailureKind::TimerDropped { reason, .. } => Event::TimerDropped { of, reason },
            ref kind => {
                let is_cancelled = matches!(kind, FailureKind::Cancelled);
                // A key without a successor has just given up its slot. If a waiter has got that, the set was full anyway.
                let was_full = own.upgrade().is_some_and(|actors| {
                    actors.stats().running + usize::from(!actors.contains(&failure.key))
                        >= max_actors
                });
                Event::Reported { of, step: failure.step, is_cancelled, was_full }
            }
        });
    };
    let builder = Actors::builder(SET, term)
        .max_actors(max_actors)
        .mailbox_capacity(mailbox_capacity)
        .idle_timeout(idle_timeout)
        .on_failure(report);
    let builder = match &backend.connection {
        None => builder.leases(backend.leases.clone()),
        Some(connection) => builder.distributed(connection.clone(), address(process)),
    };
    builder.build(Shared { run: run.clone(), process, _census: run.shared.clone() })
}

async fn shut_down(actors: &Actors<Erratic>, grace: Duration) {
    let Shared { ref run, process, .. } = *actors.shared();
    run.record(Event::ShutdownBegan { process, grace });
    let mut failed = Vec::new();
    let mut lost = Losses::default();
    if let Err(error) = actors.shutdown(grace).await {
        failed.extend(error.failures.iter().map(|failure| key_of(&failure.key)));
        lost.messages = error.lost_messages as usize;
        lost.timers = error.lost_timers as usize;
    }
    run.record(Event::ShutdownEnded { process, failed, lost });
}

/// Acts at random. It awaits its calls in tasks of their own, so that mailboxes fill.
async fn client(actors: Actors<Erratic>, leases: Leases<Name>) {
    let Shared { ref run, process, .. } = *actors.shared();
    let mut pending = JoinSet::new();
    for _ in 0..ACTIONS_PER_CLIENT {
        let to = Target { process, key: run.any_key() };
        match run.below(100) {
            0..25 => send(&actors, to, None),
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
        let found = stopped.await.ok();
        run.record(Event::StopEnded { id, found });
    }
}
