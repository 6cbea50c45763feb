//! Random calls, faults and shutdowns. An oracle derives from the actors' log what each caller may have been told.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fastrand::Rng;
use support::schedules::for_seeds;
use tokio::runtime::Builder;
use tokio::time::{Instant, sleep, timeout};

use super::puppet::*;
use crate::on_demand::{CallError, Settings};

const KEYS: u64 = 4;
const CALLS: u64 = 60;

/// Returns a multiple of an eighth of a term, so that events often coincide.
fn eighths(random: &mut Rng, most: u32) -> Duration {
    TERM / 8 * random.u32(..=most)
}

fn step(random: &mut Rng, percent_of_faults: u32) -> Step {
    if random.u32(..100) < percent_of_faults {
        random.choice([Step::Fail, Step::Panic, Step::Hang]).unwrap()
    } else if random.bool() {
        Step::Work(eighths(random, 4))
    } else {
        Step::Succeed
    }
}

fn steps(random: &mut Rng, percent_of_faults: u32) -> impl Fn() -> Step + Send + Sync + use<> {
    let random = Mutex::new(random.fork());
    move || step(&mut random.lock().unwrap(), percent_of_faults)
}

struct Call {
    id: u64,
    key: u64,
    step: Step,
    /// `None` if the caller has timed out.
    result: Option<Result<Reply, CallError>>,
    end: Instant,
}

struct Shutdown {
    begin: Instant,
    deadline: Instant,
    /// The length of the log when it began, and when it returned.
    log_range: std::ops::Range<usize>,
    is_clean: bool,
}

async fn make_call(actors: Puppets, id: u64, mut random: Rng, spread: u32) -> Call {
    let key = random.u64(..KEYS);
    let step = step(&mut random, 10);
    let patience = if random.u32(..5) == 0 { eighths(&mut random, 16) } else { Duration::MAX };
    sleep(eighths(&mut random, spread)).await;
    let result = timeout(patience, call(&actors, key, id, step.clone())).await.ok();
    Call { id, key, step, result, end: Instant::now() }
}

async fn simulate(seed: u64) {
    let mut random = Rng::with_seed(seed);
    let start_faults = random.choice([0, 20]).unwrap();
    let max_actors = random.choice([2, usize::MAX, usize::MAX]).unwrap();
    let settings = Settings { term: TERM, idle: eighths(&mut random, 16), max_actors };
    let script = Script::new().on_start(steps(&mut random, start_faults));
    let actors = script.on_stop(steps(&mut random, 10)).actors(settings);

    // A small spread fills the mailboxes, and a large one lets actors become idle.
    let spread = random.choice([1, 40, 400]).unwrap();
    let spawn = |id| tokio::spawn(make_call(actors.clone(), id, random.fork(), spread));
    let tasks = Vec::from_iter((0..CALLS).map(spawn));

    // Off the grid of the other events, so that it is clear which actors were running.
    sleep(eighths(&mut random, spread + 100) + Duration::from_millis(1)).await;
    let grace = eighths(&mut random, 40);
    let begin = Instant::now();
    let log_before = actors.shared.log().len();
    let is_clean = actors.shut_down(grace).await;
    let log_range = log_before..actors.shared.log().len();
    let shutdown = Shutdown { begin, deadline: begin + grace, log_range, is_clean };

    let mut calls = Vec::new();
    for task in tasks {
        calls.push(task.await.unwrap());
    }
    settle().await;
    assert_eq!(Arc::strong_count(&actors), 1, "a task is left");

    let log = actors.shared.log();
    let counts = replay(&log, max_actors);
    check_shutdown(&log, &shutdown);
    for call in &calls {
        let began = actors.shared.keys_of(Event::Began(call.id));
        assert!(began.is_empty() || began == [call.key], "it began on {began:?}");
        let Some(result) = &call.result else { continue };
        let has_begun = !began.is_empty();
        let is_cancelled = call.end >= shutdown.deadline;
        let is_right = match result {
            Ok(reply) => *reply == Reply::Count(counts[&call.id]),
            Err(CallError::Failed(_)) if has_begun => {
                failure(result) == Some(&Failure::Message(call.id))
            }
            Err(CallError::Failed(_)) => failure(result) == Some(&Failure::Start),
            Err(CallError::Interrupted) => {
                has_begun && (matches!(call.step, Step::Panic | Step::Hang) || is_cancelled)
            }
            Err(CallError::NotStarted) => !has_begun && (start_faults > 0 || is_cancelled),
            Err(CallError::Overloaded) => !has_begun && max_actors < KEYS as usize,
            Err(CallError::Closed) => !has_begun && call.end >= shutdown.begin,
        };
        assert!(is_right, "call {} got {result:?}", call.id);
    }
}

/// Checks that each key has one instance at a time. Returns the count that each applied message must reply with.
fn replay(log: &[Record], max_actors: usize) -> HashMap<u64, u64> {
    let mut running = HashMap::new();
    let mut latest_tokens = HashMap::new();
    let mut saved = HashMap::new();
    let mut counts = HashMap::new();
    for &Record { key, token, event } in log {
        let latest = latest_tokens.insert(key, token);
        assert!(if event == Event::Starting {
            latest < Some(token)
        } else {
            latest == Some(token)
        });
        match event {
            Event::Starting => {
                let count = saved.get(&key).copied().unwrap_or(0);
                assert_eq!(running.insert(key, count), None, "two instances of {key}");
                assert!(running.len() <= max_actors);
            }
            Event::Applied(id) => {
                let count = running.get_mut(&key).unwrap();
                *count += 1;
                counts.insert(id, *count);
            }
            Event::Stopped => _ = saved.insert(key, running[&key]),
            Event::Dropped => _ = running.remove(&key),
            Event::Started | Event::Began(_) => {}
        }
    }
    counts
}

/// Checks that a shutdown is clean only if each actor that it found has stopped, and that none runs afterwards.
fn check_shutdown(log: &[Record], shutdown: &Shutdown) {
    let has = |of: &Record, event| {
        log.iter().any(|other| (other.key, other.token, other.event) == (of.key, of.token, event))
    };
    let found = log[shutdown.log_range.start..].iter().filter(|it| it.event == Event::Dropped);
    let is_unsaved = |it: &&Record| has(it, Event::Started) && !has(it, Event::Stopped);
    let unsaved = found.filter(is_unsaved).count();
    let afterwards = &log[shutdown.log_range.end..];
    assert!(afterwards.iter().all(|record| record.event == Event::Dropped), "{afterwards:?}");
    assert_eq!(shutdown.is_clean, unsaved == 0 && afterwards.is_empty());
}

#[test]
fn callers_are_told_what_has_happened() {
    for_seeds(2_000, |seed| {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.unwrap().block_on(simulate(seed));
    });
}
