//! Plants each kind of fault in a valid history, to show that the oracle rejects it.

mod stories;

use std::time::Duration;

use leasehold_actors::{CallError, FailureKind, Step, StopReason};

use super::history::Event::{
    Began, Committed, Ended, Faulted, Reported, Running, Sending, Sent, ShutdownBegan,
    ShutdownEnded, Started, StopAsked, StopEnded, Stopping, TimerRang,
};
use super::history::{
    Entry, Event, History, Instance, Losses, Method, Outcome, Remains, Target, Totals,
};
use super::oracle::check;
use super::rules::Rule;
use crate::harness::{ms, secs};

const KEY: Target = Target { process: 0, key: 0 };
const FIRST: Instance = Instance { target: KEY, token: 1 };
const SECOND: Instance = Instance { target: KEY, token: 2 };

// The ids of the messages, by their fate, and that of the stop.
const REPLIED: u32 = 0;
const FAILED: u32 = 1;
const ONE_WAY: u32 = 2;
const LATE: u32 = 3;
const STOP: u32 = 4;

fn sending(id: u32, method: Method, max_wait: Option<Duration>) -> Event {
    Sending { id, to: KEY, method, max_wait }
}

fn commit(by: Instance, step: Step, id: Option<u32>) -> Event {
    Committed { by, step, id }
}

fn error(error: CallError, is_returned: bool) -> Outcome {
    Outcome::Error { error, is_returned }
}

fn failure(step: Step) -> Event {
    Reported { of: KEY, step, is_cancelled: false, was_full: false }
}

/// Returns a history with one event per millisecond. The first instance fails, and its successor is stopped.
fn valid() -> History {
    let events = [
        sending(REPLIED, Method::Call, Some(ms(20))),
        Sent { id: REPLIED },
        sending(FAILED, Method::Call, None),
        Sent { id: FAILED },
        sending(ONE_WAY, Method::Send, None),
        Sent { id: ONE_WAY },
        Ended { id: ONE_WAY, outcome: Outcome::Accepted },
        sending(LATE, Method::Call, Some(ms(5))),
        Sent { id: LATE },
        Started(FIRST),
        commit(FIRST, Step::Start, None),
        Began { id: REPLIED, by: FIRST },
        commit(FIRST, Step::Message, Some(REPLIED)),
        Ended { id: REPLIED, outcome: Outcome::Replied(REPLIED) },
        Ended { id: LATE, outcome: error(CallError::NotBegun, true) },
        Began { id: FAILED, by: FIRST },
        Faulted(FIRST),
        failure(Step::Message),
        Ended { id: FAILED, outcome: error(CallError::Failed(FailureKind::Cancelled), false) },
        StopAsked { id: STOP, to: KEY },
        Started(SECOND),
        commit(SECOND, Step::Start, None),
        Running(1),
        Began { id: ONE_WAY, by: SECOND },
        commit(SECOND, Step::Message, Some(ONE_WAY)),
        Stopping(SECOND, StopReason::Requested),
        commit(SECOND, Step::Stop, None),
        StopEnded { id: STOP, found: Some(true) },
        ShutdownBegan { process: 0, grace: secs(1) },
        ShutdownEnded { process: 0, failed: vec![], lost: Losses::default() },
    ];
    History {
        is_exact: true,
        max_actors: 1,
        idle_timeout: secs(1),
        has_come_to_rest: true,
        entries: (0..).zip(events).map(|(at, event)| Entry { at: ms(at), event }).collect(),
        totals: vec![Totals { starts: 2, failures: 1, rejections: 1, ..Totals::default() }],
        remains: Remains::default(),
    }
}

/// Returns the position of the first event of the valid history that matches a pattern.
macro_rules! at {
    ($pattern:pat) => {
        valid().events().position(|event| matches!(event, $pattern)).unwrap()
    };
}

impl History {
    fn insert(&mut self, position: usize, event: Event) {
        self.entries.insert(position, Entry { at: self.entries[position - 1].at, event });
    }

    fn push(&mut self, event: Event) {
        self.insert(self.entries.len(), event);
    }

    fn remove(&mut self, position: usize) {
        self.entries.remove(position);
    }

    fn replace(&mut self, position: usize, event: Event) {
        self.entries[position].event = event;
    }

    fn end(&mut self, id: u32, outcome: Outcome) {
        let position =
            self.events().position(|event| matches!(event, Ended { id: it, .. } if *it == id));
        self.replace(position.unwrap(), Ended { id, outcome });
    }

    /// Lets the second instance begin the message that has timed out.
    fn begin_late(&mut self) {
        self.insert(at!(Stopping(..)), Began { id: LATE, by: SECOND });
    }
}

/// Asserts that a fault breaks this rule in an exact history.
#[track_caller]
fn assert_breaks_if_exact(rule: Rule, plant: impl Fn(&mut History)) {
    let mut history = valid();
    plant(&mut history);
    assert_eq!(check(&history).map_err(|violation| violation.rule), Err(rule));
}

/// Asserts that a fault breaks this rule, also on real threads.
#[track_caller]
fn assert_breaks(rule: Rule, plant: impl Fn(&mut History)) {
    for is_exact in [true, false] {
        assert_breaks_if_exact(rule, |history| {
            history.is_exact = is_exact;
            plant(history);
        });
    }
}

#[test]
fn the_oracle_accepts_the_valid_history() {
    check(&valid()).unwrap();
    check(&History { is_exact: false, ..valid() }).unwrap();
}

#[test]
fn the_oracle_rejects_a_message_that_is_handled_twice_or_by_another_key() {
    assert_breaks(Rule::AtMostOnce, |it| {
        it.insert(at!(Running(_)), Began { id: FAILED, by: SECOND });
    });
    let by = Instance { target: Target { key: 1, ..KEY }, token: 1 };
    assert_breaks(Rule::AtMostOnce, |it| it.replace(at!(Began { .. }), Began { id: REPLIED, by }));
}

#[test]
fn the_oracle_rejects_a_message_or_a_stop_that_overtakes() {
    assert_breaks(Rule::InOrder, |it| {
        it.entries.swap(at!(Began { .. }), at!(Began { id: FAILED, .. }));
    });
    assert_breaks(Rule::InOrder, |it| {
        it.remove(at!(Began { id: ONE_WAY, .. }));
        it.insert(at!(Began { .. }), Began { id: ONE_WAY, by: FIRST });
    });
    assert_breaks_if_exact(Rule::InOrder, |it| {
        it.entries.swap(at!(Running(_)), at!(StopEnded { .. }));
    });
}

#[test]
fn the_oracle_rejects_a_second_writer() {
    assert_breaks(Rule::OneWriter, |it| {
        it.insert(at!(Running(_)), commit(FIRST, Step::Timer, None));
    });
    assert_breaks(Rule::OneWriter, |it| it.insert(at!(Running(_)), Started(SECOND)));
    assert_breaks(Rule::OneWriter, |it| it.push(commit(SECOND, Step::Timer, None)));
}

#[test]
fn the_oracle_rejects_a_call_or_a_stop_that_never_ends() {
    assert_breaks(Rule::Ends, |it| it.remove(at!(Ended { id: FAILED, .. })));
    assert_breaks(Rule::Ends, |it| it.remove(at!(StopEnded { .. })));
    assert_breaks(Rule::Ends, |it| it.has_come_to_rest = false);
}

#[test]
fn the_oracle_rejects_an_outcome_that_is_wrong_about_the_effect() {
    assert_breaks(Rule::Effect, |it| it.end(REPLIED, Outcome::Replied(ONE_WAY)));
    assert_breaks(Rule::Effect, |it| it.end(FAILED, Outcome::Replied(FAILED)));
    assert_breaks(Rule::Effect, |it| it.end(FAILED, error(CallError::MailboxFull, true)));
    assert_breaks(Rule::Effect, |it| it.end(FAILED, Outcome::Recalled { is_returned: true }));
    assert_breaks(Rule::Effect, |it| it.end(LATE, error(CallError::NotBegun, false)));
    assert_breaks(Rule::Effect, History::begin_late);

    let in_doubt = error(CallError::Failed(FailureKind::Cancelled), false);
    assert_breaks_if_exact(Rule::Effect, |it| it.end(LATE, in_doubt.clone()));
    assert_breaks_if_exact(Rule::Effect, |it| {
        it.end(LATE, Outcome::Recalled { is_returned: false });
    });
    assert_breaks_if_exact(Rule::Effect, |it| {
        it.end(LATE, Outcome::Dropped);
        it.begin_late();
    });
}

#[test]
fn the_oracle_rejects_an_error_without_a_reason() {
    let start_failed = CallError::StartFailed(FailureKind::Cancelled);
    for wrong in [CallError::NotRunning, CallError::NotLocal, CallError::Closed, start_failed] {
        assert_breaks(Rule::Reason, |it| it.end(LATE, error(wrong.clone(), true)));
    }
    assert_breaks(Rule::Reason, |it| {
        it.max_actors = usize::MAX;
        it.end(LATE, error(CallError::TooManyActors, true));
    });
    assert_breaks(Rule::Reason, |it| {
        it.replace(at!(Sending { id: LATE, .. }), sending(LATE, Method::Call, None));
    });
    assert_breaks(Rule::Reason, |it| it.remove(at!(Reported { .. })));
}

#[test]
fn the_oracle_rejects_a_max_wait_that_is_not_kept() {
    for (position, id, limit) in [(0, REPLIED, ms(9)), (at!(Sending { id: LATE, .. }), LATE, ms(8))]
    {
        let changed = sending(id, Method::Call, Some(limit));
        assert_breaks_if_exact(Rule::MaxWait, |it| it.replace(position, changed.clone()));
    }
}

#[test]
fn the_oracle_rejects_a_wrong_end_of_an_instance() {
    let after_the_fault = at!(Reported { .. });
    assert_breaks(Rule::Lifecycle, |it| {
        it.insert(after_the_fault, Stopping(FIRST, StopReason::Idle));
    });
    assert_breaks(Rule::Lifecycle, |it| it.insert(at!(StopEnded { .. }), TimerRang(SECOND)));
    assert_breaks(Rule::Lifecycle, |it| it.remove(at!(Committed { step: Step::Stop, .. })));
    assert_breaks_if_exact(Rule::Lifecycle, |it| it.remove(at!(Faulted(_))));
    assert_breaks_if_exact(Rule::Lifecycle, |it| {
        it.insert(at!(ShutdownEnded { .. }), failure(Step::Stop));
    });
}

#[test]
fn the_oracle_rejects_too_many_actors() {
    assert_breaks(Rule::Limit, |it| it.push(Running(2)));
    let other = Instance { target: Target { key: 1, ..KEY }, token: 3 };
    assert_breaks_if_exact(Rule::Limit, |it| {
        it.insert(at!(Running(_)), commit(other, Step::Stop, None));
        it.insert(at!(Running(_)), Started(other));
    });
}

#[test]
fn the_oracle_rejects_each_wrong_metric() {
    assert_breaks(Rule::Stats, |it| it.totals[0].running = 1);
    assert_breaks(Rule::Stats, |it| it.totals[0].starts = 1);
    assert_breaks(Rule::Stats, |it| it.totals[0].failures = 0);
    assert_breaks(Rule::Stats, |it| it.totals[0].evictions = 2);
    assert_breaks(Rule::Stats, |it| it.totals[0].rejections = 0);
    assert_breaks(Rule::Stats, |it| it.totals[0].rejections = 2);
    assert_breaks(Rule::Stats, |it| it.totals[0].lost.messages = 1);
    assert_breaks(Rule::Stats, |it| it.totals[0].lost.timers = 1);
}

#[test]
fn the_oracle_rejects_each_kind_of_leak() {
    assert_breaks(Rule::NoLeak, |it| it.remains.messages = 1);
    assert_breaks(Rule::NoLeak, |it| it.remains.replies = 1);
    assert_breaks(Rule::NoLeak, |it| it.remains.actors = 1);
    assert_breaks(Rule::NoLeak, |it| it.remains.shared = 1);
    assert_breaks(Rule::NoLeak, |it| it.remains.tasks = 1);
    assert_breaks(Rule::NoLeak, |it| it.remains.leases = 1);
}
