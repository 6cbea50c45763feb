//! Checks a history against the guarantees of the crate.
//!
//! On real threads, a step can be preempted for longer than a term, and record its beginning after its instance has ended.
//! The rules that this would break apply only to [exact](History::is_exact) histories.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use leasehold_actors::{CallError, Step, StopReason};

use super::history::{Event, History, Instance, Method, Outcome, Remains, Target, address};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Rule {
    /// A message begins at most once, and in an instance of its key.
    AtMostOnce,
    /// Messages begin in the order of their arrival, and a stop overtakes none.
    InOrder,
    /// No instance commits after its successor has started, or after a shutdown.
    OneWriter,
    /// Each call and each stop ends.
    Ends,
    /// A reply is that of its message, which has committed. A message that was rejected or withdrawn never begins.
    Effect,
    /// An error has the reason that it names, and a one-way message is lost only for a reason.
    Reason,
    /// A message begins within its `max_wait`, and is not rejected before.
    MaxWait,
    /// An instance runs no step after a fault or `on_stop`. It fails only for a reason, and each failure is reported.
    Lifecycle,
    /// At most `max_actors` instances run.
    Limit,
    /// The metrics agree with the events.
    Stats,
    /// Nothing remains.
    NoLeak,
}

#[derive(Debug)]
pub(super) struct Violation {
    pub(super) rule: Rule,
    pub(super) detail: String,
}

type Verdict = Result<(), Violation>;

macro_rules! require {
    ($rule:ident, $holds:expr, $($detail:tt)+) => {
        let holds: bool = $holds;
        if !holds {
            return Err(Violation { rule: Rule::$rule, detail: format!($($detail)+) });
        }
    };
}

pub(super) fn check(history: &History) -> Verdict {
    let messages = messages_of(history)?;
    for message in &messages {
        check_effect(history, message)?;
        check_reason(history, message)?;
    }
    check_order(&messages)?;
    check_stops(history, &messages)?;
    check_writers(history)?;
    check_lifecycles(history)?;
    check_limit(history)?;
    if history.is_exact {
        messages.iter().try_for_each(|message| check_max_wait(history, message))?;
        check_failures(history)?;
    }
    for process in 0..history.totals.len() {
        check_stats(history, &messages, process)?;
    }
    require!(NoLeak, history.remains == Remains::default(), "{:?}", history.remains);
    Ok(())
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
    let is_distributed = history.totals.len() > 1;
    let is_shutdown =
        |event: &&Event| matches!(**event, Event::ShutdownBegan { process: it } if it == process);
    // On real threads, a report can be recorded after its callers have their errors, but never before their messages.
    let is_reported = |step| {
        let is_it = |event: &Event| matches!(*event, Event::Reported { of, step: it } if of == message.to && it == step);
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
            is_distributed && **other == address(1 - process)
        }
        None if message.is_lost() => {
            let has_lost_its_instance = !history.is_exact && is_reported(Step::Message);
            // Each run ends with a shutdown, when no actor is left. Only an earlier one can lose messages.
            let is_cut_off = history.events().filter(is_shutdown).count() > 1;
            is_distributed || is_cut_off || has_lost_its_instance || is_reported(Step::Start)
        }
        _ => true,
    };
    require!(Reason, has_reason, "{message:?}");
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
            Event::StopEnded { id, is_ok } => {
                let (asked, to) = pending.remove(&id).unwrap();
                let overtaken = messages.iter().find(|message| {
                    let begins_later = message.began.is_some_and(|(began, _)| began > at);
                    message.to == to && message.sent < asked && begins_later
                });
                let is_in_order = overtaken.is_none() || !is_ok || !history.is_exact;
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
        match *event {
            Event::Started(by) => *unexplained.entry(by.target).or_default() += 1,
            Event::Committed { by: Instance { target, .. }, step: Step::Stop, .. }
            | Event::Reported { of: target, .. } => *unexplained.entry(target).or_default() -= 1,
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

/// Checks that each failure follows a fault, a revocation or the beginning of a shutdown, which then returns it.
fn check_failures(history: &History) -> Verdict {
    let mut reasons: HashMap<u8, usize> = HashMap::new();
    let mut since_shutdown: HashMap<usize, usize> = HashMap::new();
    for event in history.events() {
        match *event {
            Event::Faulted(Instance { target: Target { key, .. }, .. })
            | Event::Revoking { key } => {
                *reasons.entry(key).or_default() += 1;
            }
            Event::ShutdownBegan { process } => _ = since_shutdown.entry(process).or_default(),
            Event::Reported { of, .. } => match since_shutdown.get_mut(&of.process) {
                Some(count) => *count += 1,
                None => {
                    let reasons = reasons.entry(of.key).or_default();
                    require!(Lifecycle, *reasons > 0, "it was healthy: {event:?}");
                    *reasons -= 1;
                }
            },
            Event::ShutdownEnded { process, failures } => {
                let reported = since_shutdown[&process];
                require!(Lifecycle, failures == reported, "{reported} were reported: {event:?}");
            }
            _ => {}
        }
    }
    Ok(())
}

fn check_limit(history: &History) -> Verdict {
    let mut running = HashSet::new();
    for event in history.events() {
        let count = match *event {
            Event::Running(count) => count,
            Event::Started(by) if history.is_exact => {
                running.insert(by.target);
                running.iter().filter(|target| target.process == by.target.process).count()
            }
            Event::Committed { by: Instance { target, .. }, step: Step::Stop, .. }
            | Event::Reported { of: target, .. } => {
                running.remove(&target);
                continue;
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
    let (mut rejected, mut abandoned, mut lost) = (0, 0, 0);
    for message in messages.iter().filter(|message| message.to.process == process) {
        use CallError::{MailboxFull, NotBegun, TooManyActors};
        let has_left = matches!(message.outcome, Some(Outcome::Dropped | Outcome::Recalled { .. }));
        rejected +=
            usize::from(matches!(message.error(), Some(NotBegun | MailboxFull | TooManyActors)));
        abandoned += usize::from(has_left && message.began.is_none());
        lost += usize::from(message.is_lost());
    }

    // An instance can fail after it has taken a message, and before the handler has recorded that.
    let in_doubt = if history.is_exact { 0 } else { failures };
    let totals = history.totals[process];
    let expected = [
        ("running", totals.running, 0..=0),
        ("starts", totals.starts, starts..=starts),
        ("failures", totals.failures, failures..=failures),
        // A victim can fail before its `on_stop`.
        ("evictions", totals.evictions, evictions..=evictions + failures),
        // A caller that has left does not see its rejection.
        ("rejections", totals.rejections, rejected..=rejected + abandoned),
        ("lost_messages", totals.lost_messages, lost.saturating_sub(in_doubt)..=lost),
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
