//! Checks a history against the guarantees of the crate.
//!
//! On real threads, a step can be preempted for longer than a term, and record its beginning after its instance has ended.
//! The rules that this would break apply only to [exact](History::is_exact) histories, as does the [model].

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Duration;

use leasehold_actors::{CallError, Step, StopReason};

use super::history::{
    Event, History, Instance, Losses, Method, Outcome, Remains, Request, Target, address,
};
use super::model::{self, Situation};
use super::rules::{Rule, Verdict, Violation, require};

/// Checks a history, and returns the situations that it has reached.
pub(super) fn check(history: &History) -> Result<BTreeSet<Situation>, Violation> {
    let messages = messages_of(history)?;
    for message in &messages {
        check_effect(history, message)?;
        check_reason(history, message)?;
    }
    check_order(&messages)?;
    check_stops(history, &messages)?;
    check_writers(history)?;
    check_lifecycles(history)?;
    check_timers_keep_instances(history)?;
    check_limit(history)?;
    let keys = BTreeSet::from_iter(messages.iter().map(|message| message.to));
    keys.iter().try_for_each(|key| check_losses(history, &messages, *key))?;

    let mut reached = BTreeSet::new();
    if history.is_exact {
        messages.iter().try_for_each(|message| check_max_wait(history, message))?;
        check_failures(history)?;
        keys.iter().try_for_each(|key| model::check(history, *key, &mut reached))?;
    }
    for process in 0..history.totals.len() {
        if history.is_exact {
            check_shutdown(history, process)?;
        }
        check_stats(history, &messages, process)?;
    }
    require!(Ends, history.has_come_to_rest, "an actor has never stopped");
    require!(NoLeak, history.remains == Remains::default(), "{:?}", history.remains);
    Ok(reached)
}

/// The events of one message. The numbers are positions in the history.
#[derive(Debug)]
struct Message<'a> {
    id: u32,
    to: Target,
    method: Method,
    max_wait: Option<Duration>,
    sending: usize,
    sent: usize,
    began: Option<(usize, Instance)>,
    has_committed: bool,
    ended: usize,
    outcome: Option<&'a Outcome>,
}

impl Message<'_> {
    fn error(&self) -> Option<&CallError> {
        match self.outcome {
            Some(Outcome::Error { error, .. }) => Some(error),
            _ => None,
        }
    }

    fn is_lost(&self) -> bool {
        matches!(self.outcome, Some(Outcome::Accepted)) && self.began.is_none()
    }
}

fn messages_of(history: &History) -> Result<Vec<Message<'_>>, Violation> {
    let mut messages = BTreeMap::new();
    for (at, event) in history.events().enumerate() {
        match *event {
            Event::Sending { id, to, method, max_wait } => {
                let message = Message {
                    id,
                    to,
                    method,
                    max_wait,
                    sending: at,
                    sent: usize::MAX,
                    began: None,
                    has_committed: false,
                    ended: usize::MAX,
                    outcome: None,
                };
                messages.insert(id, message);
            }
            Event::Sent { id } => messages.get_mut(&id).unwrap().sent = at,
            Event::Began { id, by } => {
                let message = messages.get_mut(&id).unwrap();
                let is_first = message.began.is_none();
                require!(AtMostOnce, is_first && by.target == message.to, "{by:?}: {message:?}");
                message.began = Some((at, by));
            }
            Event::Committed { id: Some(id), .. } => {
                messages.get_mut(&id).unwrap().has_committed = true;
            }
            Event::Ended { id, ref outcome } => {
                let message = messages.get_mut(&id).unwrap();
                message.ended = at;
                message.outcome = Some(outcome);
            }
            _ => {}
        }
    }
    Ok(messages.into_values().collect())
}

fn check_effect(history: &History, message: &Message) -> Verdict {
    require!(Ends, message.outcome.is_some(), "{message:?}");
    let has_begun = message.began.is_some();
    let began_before_the_end = message.began.is_some_and(|(at, _)| at < message.ended);
    let is_right = match *message.outcome.unwrap() {
        Outcome::Replied(id) => id == message.id && message.has_committed,
        Outcome::Accepted => true,
        Outcome::Error { ref error, is_returned } if !error.may_have_taken_effect() => {
            !has_begun && is_returned
        }
        Outcome::Recalled { is_returned: true } => !has_begun,
        // On real threads, an instance can fail between taking a message and beginning it.
        Outcome::Error { is_returned: true, .. } => !has_begun && !history.is_exact,
        Outcome::Error { .. } | Outcome::Recalled { .. } => {
            began_before_the_end || !history.is_exact
        }
        Outcome::Dropped => !has_begun || began_before_the_end || !history.is_exact,
    };
    require!(Effect, is_right, "{message:?}");
    Ok(())
}

fn check_reason(history: &History, message: &Message) -> Verdict {
    let process = message.to.process;
    let is_shutdown = |event: &&Event| matches!(**event, Event::ShutdownBegan { process: it, .. } if it == process);
    // On real threads, a report can be recorded after its callers have their errors, but never before their messages.
    let is_reported = |step| {
        let is_it = |event: &Event| matches!(*event, Event::Reported { of, step: it, .. } if of == message.to && it == step);
        history.events().skip(message.sending).any(is_it)
    };

    let has_reason = match message.error() {
        Some(CallError::Failed(_)) => is_reported(Step::Message),
        Some(CallError::StartFailed(_)) => is_reported(Step::Start),
        Some(CallError::NotBegun) => message.max_wait.is_some(),
        Some(CallError::NotRunning) => message.method == Method::CallIfRunning,
        Some(CallError::TooManyActors) => history.max_actors < usize::MAX,
        Some(CallError::Closed) => history.events().take(message.ended).any(|it| is_shutdown(&it)),
        Some(CallError::Elsewhere { address: other, .. }) => {
            (0..history.totals.len()).any(|peer| peer != process && **other == address(peer))
        }
        Some(CallError::NotLocal) => history.is_distributed() && message.method == Method::Send,
        _ => true,
    };
    require!(Reason, has_reason, "{message:?}");
    Ok(())
}

/// Checks that a key has reported as many one-way messages as have never begun.
fn check_losses(history: &History, messages: &[Message], key: Target) -> Verdict {
    let lost = messages.iter().filter(|message| message.to == key && message.is_lost()).count();
    let mut dropped = 0;
    let mut in_doubt = 0;
    for event in history.events() {
        match *event {
            Event::MessagesDropped { of, count, .. } if of == key => {
                require!(Accounted, count > 0, "{event:?}");
                dropped += count;
            }
            // An instance can fail after it has taken a message, and before the handler has recorded that.
            Event::Reported { of, step: Step::Message, .. } if of == key && !history.is_exact => {
                in_doubt += 1;
            }
            _ => {}
        }
    }
    let is_accounted = (dropped..=dropped + in_doubt).contains(&lost);
    require!(Accounted, is_accounted, "{key:?} has lost {lost} messages, and reported {dropped}");
    Ok(())
}

fn check_max_wait(history: &History, message: &Message) -> Verdict {
    let Some(limit) = message.max_wait else { return Ok(()) };
    let waited = |until: usize| history.entries[until].at - history.entries[message.sending].at;
    if let Some((began, _)) = message.began {
        require!(MaxWait, waited(began) <= limit, "too late: {message:?}");
    }
    if let Some(CallError::NotBegun) = message.error() {
        require!(MaxWait, waited(message.ended) >= limit, "too early: {message:?}");
    }
    Ok(())
}

fn check_order(messages: &[Message]) -> Verdict {
    // By token first, as a replaced instance can record its message late.
    let mut begun = Vec::from_iter(messages.iter().filter(|message| message.began.is_some()));
    begun.sort_by_key(|message| message.began.map(|(at, by)| (by.token, at)));

    let mut latest: HashMap<Target, &Message> = HashMap::new();
    for message in begun {
        let other = latest.entry(message.to).or_insert(message);
        require!(InOrder, message.sent > other.sending, "{other:?} has overtaken {message:?}");
        if message.sending > other.sending {
            *other = message;
        }
    }
    Ok(())
}

fn check_stops(history: &History, messages: &[Message]) -> Verdict {
    let mut pending = HashMap::new();
    for (at, event) in history.events().enumerate() {
        match *event {
            Event::StopAsked { id, to } => _ = pending.insert(id, (at, to)),
            Event::StopEnded { id, found } => {
                let (asked, to) = pending.remove(&id).unwrap();
                let overtaken = messages.iter().find(|message| {
                    let begins_later = message.began.is_some_and(|(began, _)| began > at);
                    message.to == to && message.sent < asked && begins_later
                });
                let is_in_order = overtaken.is_none() || found.is_none() || !history.is_exact;
                require!(InOrder, is_in_order, "stop {id} has overtaken {overtaken:?}");
            }
            _ => {}
        }
    }
    require!(Ends, pending.is_empty(), "stops {pending:?}");
    Ok(())
}

fn check_writers(history: &History) -> Verdict {
    let mut newest = HashMap::new();
    let mut started = HashSet::new();
    let mut closed = HashSet::new();
    for event in history.events() {
        match *event {
            Event::Started(Instance { target, token }) => {
                require!(OneWriter, started.insert((target.key, token)), "same token: {event:?}");
                let newest = newest.entry(target.key).or_insert(token);
                *newest = token.max(*newest);
            }
            Event::Committed { by: Instance { target, token }, .. } => {
                require!(OneWriter, newest[&target.key] == token, "superseded: {event:?}");
                require!(OneWriter, !closed.contains(&target.process), "shut down: {event:?}");
            }
            Event::ShutdownEnded { process, .. } => _ = closed.insert(process),
            _ => {}
        }
    }
    Ok(())
}

fn check_lifecycles(history: &History) -> Verdict {
    let mut finished = HashSet::new();
    // The instances that have neither committed `on_stop` nor been reported.
    let mut unexplained: HashMap<Target, isize> = HashMap::new();
    for event in history.events() {
        if let Some(target) = event.ends() {
            *unexplained.entry(target).or_default() -= 1;
        }
        match *event {
            Event::Started(by) => *unexplained.entry(by.target).or_default() += 1,
            Event::Faulted(by) => _ = finished.insert(by),
            Event::Began { by, .. } | Event::TimerRang(by) => {
                require!(Lifecycle, !finished.contains(&by), "after its end: {event:?}");
            }
            Event::Stopping(by, _) => {
                require!(Lifecycle, finished.insert(by), "after its end: {event:?}");
            }
            _ => {}
        }
    }
    let vanished = unexplained.iter().find(|(_, count)| **count > 0);
    require!(Lifecycle, vanished.is_none(), "ended without a report: {vanished:?}");
    Ok(())
}

/// Checks that no instance is idle or evicted with a timer that it has set itself. On real threads, that is a race.
fn check_timers_keep_instances(history: &History) -> Verdict {
    let mut with_timer = HashSet::new();
    for event in history.events() {
        match *event {
            Event::Requested(by, Request::SetTimer(_) | Request::SetTimerIfSooner(_)) => {
                with_timer.insert(by);
            }
            Event::Requested(by, Request::CancelTimer) | Event::TimerRang(by) => {
                with_timer.remove(&by);
            }
            Event::Stopping(by, StopReason::Idle | StopReason::Evicted) => {
                require!(Timer, !with_timer.contains(&by), "it has a timer: {event:?}");
            }
            _ => {}
        }
    }
    Ok(())
}

/// Checks that each failure follows a fault, a revocation or the end of a grace period.
fn check_failures(history: &History) -> Verdict {
    let mut reasons: HashMap<u8, usize> = HashMap::new();
    let mut grace_ends = HashMap::new();
    for entry in &history.entries {
        match entry.event {
            Event::Faulted(Instance { target: Target { key, .. }, .. })
            | Event::Revoking { key } => {
                *reasons.entry(key).or_default() += 1;
            }
            Event::ShutdownBegan { process, grace } => {
                grace_ends.entry(process).or_insert(entry.at + grace);
            }
            Event::Reported { of, is_cancelled: true, .. } => {
                let has_ended = grace_ends.get(&of.process).is_some_and(|end| *end <= entry.at);
                require!(Shutdown, has_ended, "cancelled too early: {entry:?}");
            }
            Event::Reported { of, .. } => {
                let reasons = reasons.entry(of.key).or_default();
                require!(Lifecycle, *reasons > 0, "it was healthy: {entry:?}");
                *reasons -= 1;
            }
            _ => {}
        }
    }
    Ok(())
}

/// Checks that each shutdown ends within its grace, and returns what was dropped since the first one began.
fn check_shutdown(history: &History, process: usize) -> Verdict {
    let mut first = None;
    let mut grace_end = Duration::ZERO;
    for (position, entry) in history.entries.iter().enumerate() {
        match entry.event {
            Event::ShutdownBegan { process: it, grace } if it == process => {
                first.get_or_insert(position);
                grace_end = entry.at + grace;
            }
            Event::ShutdownEnded { process: it, lost, .. } if it == process => {
                require!(Shutdown, entry.at <= grace_end + history.slack(), "too late: {entry:?}");
                let since = history.events().take(position).skip(first.unwrap());
                let reported = Losses::reported(process, since);
                require!(Shutdown, lost == reported, "it has reported {reported:?}: {entry:?}");
            }
            _ => {}
        }
    }
    Ok(())
}

fn check_limit(history: &History) -> Verdict {
    let mut running = HashSet::new();
    for event in history.events() {
        if let Some(target) = event.ends() {
            running.remove(&target);
        }
        let count = match *event {
            Event::Running(count) => count,
            Event::Started(by) if history.is_exact => {
                running.insert(by.target);
                running.iter().filter(|target| target.process == by.target.process).count()
            }
            _ => continue,
        };
        require!(Limit, count <= history.max_actors, "{count} run at {event:?}");
    }
    Ok(())
}

fn check_stats(history: &History, messages: &[Message], process: usize) -> Verdict {
    let (mut starts, mut failures, mut evictions) = (0, 0, 0);
    for event in history.events() {
        match *event {
            Event::Started(by) if by.target.process == process => starts += 1,
            Event::Reported { of, .. } if of.process == process => failures += 1,
            Event::Stopping(by, StopReason::Evicted) if by.target.process == process => {
                evictions += 1;
            }
            _ => {}
        }
    }
    let mut rejected = 0;
    let mut abandoned = 0;
    for message in messages.iter().filter(|message| message.to.process == process) {
        use CallError::{MailboxFull, NotBegun, TooManyActors};
        let has_left = matches!(message.outcome, Some(Outcome::Dropped | Outcome::Recalled { .. }));
        rejected +=
            usize::from(matches!(message.error(), Some(NotBegun | MailboxFull | TooManyActors)));
        abandoned += usize::from(has_left && message.began.is_none());
    }

    let lost = Losses::reported(process, history.events());
    let totals = history.totals[process];
    let expected = [
        ("running", totals.running, 0..=0),
        ("starts", totals.starts, starts..=starts),
        ("failures", totals.failures, failures..=failures),
        // A victim can fail before its `on_stop`.
        ("evictions", totals.evictions, evictions..=evictions + failures),
        // A caller that has left does not see its rejection.
        ("rejections", totals.rejections, rejected..=rejected + abandoned),
        ("lost_messages", totals.lost.messages, lost.messages..=lost.messages),
        ("lost_timers", totals.lost.timers, lost.timers..=lost.timers),
    ];
    for (name, actual, range) in expected {
        require!(
            Stats,
            range.contains(&actual),
            "process {process} has {actual} {name}, not {range:?}"
        );
    }
    Ok(())
}
