//! [Stalls](super::stall) every call at every place, while random other calls run and the clock moves.
//!
//! The results must be those of a map with deadlines, with the stalled call at some point among the others. The one
//! liberty is the manual's: a renewal may count its TTL from an earlier moment of its call.

mod replacement;

use std::cell::RefCell;
use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use leasehold::Sessions;
use leasehold::clock::ManualClock;
use leasehold::sessions::{Expiries, SessionError, SessionToken, TryInsertError};

use super::stall::{Stalling, place, stall, stalling_keys};
use crate::support::Task;
use crate::support::keys::{Census, Odd};
use crate::support::schedules::{Draw, for_seeds};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    TryInsert,
    Insert,
    Renew,
    Check,
    Remaining,
    Listed,
    Len,
    IsEmpty,
    Update,
    Touch,
    Remove,
    RemoveInClosure,
    Revoke,
    Upsert,
    UpsertNone,
    Sweep,
    Shrink,
    Receive,
    Close,
    /// Lets a second pass.
    Tick,
}
use Kind::*;

/// The calls that can run while another is stalled.
const CALLS: [Kind; 18] = [
    TryInsert,
    Insert,
    Renew,
    Check,
    Remaining,
    Listed,
    Len,
    IsEmpty,
    Update,
    Touch,
    Remove,
    RemoveInClosure,
    Revoke,
    Upsert,
    UpsertNone,
    Sweep,
    Shrink,
    Receive,
];

impl Kind {
    fn uses_value(self) -> bool {
        matches!(self, Update | Touch | Remove | RemoveInClosure | Revoke | Upsert | UpsertNone)
    }
}

/// A value's serial number, and how often it was changed.
type Value = (u64, u64);

#[derive(Clone, Copy, Debug)]
struct Call {
    kind: Kind,
    key: usize,
    /// In seconds, as all times are.
    ttl: u64,
    /// The serial number of a new value.
    new: u64,
    /// The serial number of the session whose token the call has.
    owner: Option<u64>,
}

#[derive(Clone, Debug, PartialEq)]
enum Outcome {
    Done,
    Gone,
    Full,
    /// The key is taken. An insert that would wait does not say for how long.
    Taken(Option<u64>),
    Number(u64),
    Value(Value),
    /// The closure ran, but its session had expired by the time it acted.
    TooLate,
    Received(Vec<Value>),
    /// The call would have waited for the stalled one.
    Blocked,
}

type Record = (Call, Outcome);

// ---- the real sessions -----------------------------------------------------------------------------

/// A value, with a reference by which a leak shows.
type Counted = (Value, Arc<()>);

struct Subject {
    sessions: RefCell<Option<Sessions<Odd, Counted>>>,
    expired: Expiries<Odd, Counted>,
    clock: ManualClock,
    census: Arc<Census>,
    /// Every value has a clone of it.
    values: Arc<()>,
    tokens: RefCell<HashMap<u64, SessionToken>>,
    rng: RefCell<Rng>,
    keys: usize,
    owners: RefCell<[Option<u64>; 2]>,
}

impl Subject {
    fn draw(&self, kind: Kind) -> Call {
        let mut rng = self.rng.borrow_mut();
        let key = rng.usize(..self.keys);
        let ttl = *rng.pick(&[0, 2, 4, 4, 4, 7]);
        Call { kind, key, ttl, new: rng.u64(..), owner: self.owners.borrow()[key] }
    }

    /// Runs random calls, and lets time pass between them.
    fn run_some(&self, kinds: &[Kind]) -> Vec<Record> {
        let mut records = Vec::new();
        let count = self.rng.borrow_mut().usize(1..4);
        for _ in 0..count {
            let kind = *self.rng.borrow_mut().pick(kinds);
            let seconds = self.rng.borrow_mut().usize(..4);
            records.extend((0..seconds).map(|_| self.run(self.draw(Tick))));
            records.push(self.run(self.draw(kind)));
        }
        let seconds = self.rng.borrow_mut().usize(..3);
        records.extend((0..seconds).map(|_| self.run(self.draw(Tick))));
        records
    }

    fn run(&self, call: Call) -> Record {
        let outcome = catch_unwind(AssertUnwindSafe(|| self.outcome(call)));
        let outcome = outcome.unwrap_or_else(|panic| {
            let message = panic.downcast_ref::<&str>().expect("only reentrancy panics");
            assert!(message.contains("its own session"), "{message}");
            Outcome::Blocked
        });
        (call, outcome)
    }

    fn outcome(&self, call: Call) -> Outcome {
        match call.kind {
            Tick => self.clock.advance(Duration::from_secs(1)),
            Close => drop(self.sessions.take()),
            Receive => {
                return Outcome::Received(self.expired.try_iter().map(|it| it.value.0).collect());
            }
            _ => return self.call(self.sessions.borrow().as_ref().unwrap(), call),
        }
        Outcome::Done
    }

    fn call(&self, sessions: &Sessions<Odd, Counted>, call: Call) -> Outcome {
        let key = &Odd::new(call.key as u64, &self.census);
        let ttl = Duration::from_secs(call.ttl);
        let token = call.owner.map_or(SessionToken::INVALID, |owner| self.tokens.borrow()[&owner]);
        let new = || ((call.new, 0), self.values.clone());
        let started = |token| {
            self.tokens.borrow_mut().insert(call.new, token);
            self.owners.borrow_mut()[call.key] = Some(call.new);
            Outcome::Done
        };
        let change = |value: &mut Counted| {
            place();
            value.0.1 += 1;
            Outcome::Value(value.0)
        };
        let found = match call.kind {
            TryInsert => Ok(sessions.try_insert(key, new(), ttl).map_or_else(rejection, started)),
            Insert => Ok(match Task::new(sessions.insert(key, new(), ttl)).poll() {
                Some(inserted) => inserted.map_or(Outcome::Full, started),
                None => Outcome::Taken(None),
            }),
            Renew => sessions.renew(key, token, ttl).map(|()| Outcome::Done),
            Check => sessions.check(key, token).map(|left| Outcome::Number(left.as_secs())),
            Remaining => Ok(Outcome::Number(sessions.remaining(key).map_or(0, |it| it.as_secs()))),
            Listed => Ok(Outcome::Number(sessions.keys().contains(key).into())),
            Len => Ok(Outcome::Number(sessions.len() as u64)),
            IsEmpty => Ok(Outcome::Number(sessions.is_empty().into())),
            Update => sessions.update(key, token, change),
            Touch => sessions.with(key, |mut session| {
                let changed = change(&mut session);
                session.renew(ttl).map_or(Outcome::TooLate, |()| changed)
            }),
            Remove => sessions.remove(key, token).map(|value| Outcome::Value(value.0)),
            RemoveInClosure => sessions.with(key, |mut session| {
                change(&mut session);
                session.remove().map_or(Outcome::TooLate, |value| Outcome::Value(value.0))
            }),
            Revoke => Ok(sessions.revoke(key).map_or(Outcome::Gone, |it| Outcome::Value(it.0))),
            Upsert | UpsertNone => {
                let upserted = sessions.upsert(key, ttl, |value| {
                    let changed = change(value.get_or_insert_with(new));
                    value.take_if(|_| call.kind == UpsertNone);
                    changed
                });
                Ok(upserted.unwrap_or_else(rejection))
            }
            Shrink => {
                sessions.shrink_to_fit();
                Ok(Outcome::Done)
            }
            _ => {
                sessions.sweep();
                Ok(Outcome::Done)
            }
        };
        found.unwrap_or_else(|error| match error {
            SessionError::NotOwner { remaining } => Outcome::Taken(Some(remaining.as_secs())),
            _ => Outcome::Gone,
        })
    }
}

fn rejection<T>(error: TryInsertError<T>) -> Outcome {
    error.remaining().map_or(Outcome::Full, |left| Outcome::Taken(Some(left.as_secs())))
}

// ---- the map with deadlines ------------------------------------------------------------------------

#[derive(Clone, Copy, PartialEq)]
struct Entry {
    value: Value,
    deadline: u64,
    is_creating: bool,
}

#[derive(Clone, Default)]
struct Map {
    now: u64,
    capacity: usize,
    entries: [Option<Entry>; 2],
    /// The values that have expired, and were not received yet.
    due: Vec<Value>,
}

/// The state of a call after one of its steps.
enum Step {
    Finished(Outcome),
    /// Its closure is running, with this value.
    InClosure(Value),
}

impl Map {
    fn expire(&mut self) {
        for entry in &mut self.entries {
            self.due.extend(entry.take_if(|it| it.deadline <= self.now).map(|it| it.value));
        }
    }

    /// Takes the first step of a call. A renewal counts from `since`.
    fn begin(&mut self, call: Call, since: u64) -> Step {
        let is_full = self.entries.iter().flatten().count() >= self.capacity;
        let sessions = self.entries.iter().flatten().filter(|it| !it.is_creating).count();
        let new = Entry { value: (call.new, 0), deadline: self.now + call.ttl, is_creating: false };
        let entry = &mut self.entries[call.key];
        let left = entry.map_or(0, |it| it.deadline - self.now);
        let is_owner = entry.map(|it| it.value.0) == call.owner;
        Step::Finished(match (call.kind, entry.as_mut()) {
            (Tick, _) => {
                self.now += 1;
                Outcome::Done
            }
            (Close, _) => {
                self.entries = [None; 2];
                Outcome::Done
            }
            (Sweep | Shrink | Receive, _) => Outcome::Done,
            (Len, _) => Outcome::Number(sessions as u64),
            (IsEmpty, _) => Outcome::Number((sessions == 0).into()),
            (TryInsert, Some(_)) => Outcome::Taken(Some(left)),
            (Insert, Some(_)) => Outcome::Taken(None),
            (TryInsert | Insert | Upsert | UpsertNone, None) if is_full => Outcome::Full,
            (TryInsert | Insert, None) => {
                *entry = Some(new);
                Outcome::Done
            }
            (Upsert | UpsertNone, None) => {
                *entry = Some(Entry { value: (call.new, 1), is_creating: true, ..new });
                return Step::InClosure((call.new, 1));
            }
            (Remaining | Listed, None | Some(Entry { is_creating: true, .. })) => {
                Outcome::Number(0)
            }
            (_, None | Some(Entry { is_creating: true, .. })) => Outcome::Gone,
            (Renew | Check | Update | Remove, _) if !is_owner => Outcome::Taken(Some(left)),
            (Check | Remaining, _) => Outcome::Number(left),
            (Listed, _) => Outcome::Number(1),
            (Renew, Some(session)) => {
                session.deadline = since + call.ttl;
                Outcome::Done
            }
            (Remove | Revoke, _) => Outcome::Value(entry.take().unwrap().value),
            (Update | Touch | RemoveInClosure | Upsert | UpsertNone, Some(session)) => {
                if matches!(call.kind, Upsert | UpsertNone) {
                    session.deadline = since + call.ttl;
                }
                session.value.1 += 1;
                return Step::InClosure(session.value);
            }
        })
    }

    /// Takes the step with which a closure ends.
    fn finish(&mut self, call: Call, value: Value, since: u64) -> Outcome {
        let entry = &mut self.entries[call.key];
        match (call.kind, entry.as_mut().filter(|it| it.value == value)) {
            (Touch | RemoveInClosure, None) => return Outcome::TooLate,
            (Touch, Some(session)) => session.deadline = since + call.ttl,
            (RemoveInClosure | UpsertNone, Some(_)) => *entry = None,
            (UpsertNone, None) => self.due.retain(|due| *due != value),
            (Upsert, Some(session)) => session.is_creating = false,
            _ => {}
        }
        Outcome::Value(value)
    }

    /// Applies a whole call, and returns whether it has the recorded outcome. `stalled` is a call that overlaps it.
    fn accepts(&mut self, (call, outcome): &Record, stalled: Option<Call>) -> bool {
        let on_key = stalled.filter(|stalled| stalled.key == call.key).map(|it| it.kind);
        match outcome {
            Outcome::Blocked => return on_key.is_some_and(Kind::uses_value),
            // A waiting insert has its key reserved from its turn on.
            Outcome::Taken(_) if on_key == Some(Insert) && self.entries[call.key].is_none() => {
                return matches!(call.kind, TryInsert | Insert | Upsert | UpsertNone);
            }
            Outcome::Received(values) => {
                let before = self.due.len();
                self.due.retain(|due| !values.contains(due));
                // A stalled call may have one value: a closure's, or one that it is receiving.
                let has_some = stalled.is_some_and(|it| it.kind.uses_value() || it.kind == Receive);
                return before == self.due.len() + values.len()
                    && (has_some || self.due.is_empty());
            }
            _ => {}
        }
        let step = self.begin(*call, self.now);
        self.expire();
        let expected = match step {
            Step::Finished(outcome) => outcome,
            Step::InClosure(value) => self.finish(*call, value, self.now),
        };
        self.expire();
        expected == *outcome
    }
}

#[derive(Debug)]
struct History {
    before: Vec<Record>,
    stalled: Record,
    meanwhile: Vec<Record>,
    after: Vec<Record>,
}

/// How far the stalled call has come.
#[derive(Clone, Copy)]
enum Progress {
    NotBegun,
    InClosure(Value),
    Finished,
}

impl History {
    fn is_possible(&self, mut map: Map) -> bool {
        self.before.iter().all(|record| map.accepts(record, None))
            && self.continues(&map, 0, Progress::NotBegun, map.now)
    }

    /// Returns whether the rest of the history is possible after `done` calls of `meanwhile`. The stalled call's key has
    /// had its present deadline since `unchanged_since`.
    fn continues(&self, map: &Map, done: usize, progress: Progress, unchanged_since: u64) -> bool {
        let (call, outcome) = &self.stalled;
        // Either the stalled call takes a step now...
        let takes_step = |since| {
            let mut map = map.clone();
            let step = match progress {
                Progress::Finished => return false,
                Progress::NotBegun if call.kind == Receive => {
                    return done == self.meanwhile.len()
                        && map.accepts(&self.stalled, Some(*call))
                        && self.continues(&map, done, Progress::Finished, since);
                }
                Progress::NotBegun => map.begin(*call, since),
                Progress::InClosure(value) => Step::Finished(map.finish(*call, value, since)),
            };
            map.expire();
            match step {
                Step::InClosure(value) => {
                    self.continues(&map, done, Progress::InClosure(value), unchanged_since)
                }
                Step::Finished(expected) => {
                    expected == *outcome && self.continues(&map, done, Progress::Finished, since)
                }
            }
        };
        if (unchanged_since..=map.now).any(takes_step) {
            return true;
        }
        // ...or the next of the other calls runs.
        let mut next = map.clone();
        let Some(record) = self.meanwhile.get(done) else {
            return matches!(progress, Progress::Finished)
                && self.after.iter().all(|record| next.accepts(record, None));
        };
        let deadline = |map: &Map| map.entries[call.key].map(|it| (it.value.0, it.deadline));
        next.accepts(record, Some(*call)) && {
            let since = if deadline(&next) == deadline(map) { unchanged_since } else { next.now };
            self.continues(&next, done + 1, progress, since)
        }
    }
}

// ---- the search ------------------------------------------------------------------------------------

/// Stalls a call at its `nth` place, and checks the history. Returns `false` if the call has fewer places.
fn stall_once(kind: Kind, seed: u64, nth: usize) -> bool {
    let mut rng = Rng::with_seed(seed);
    let clock = ManualClock::new();
    let capacity = *rng.pick(&[1, usize::MAX]);
    let builder = Sessions::builder().clock(Stalling(clock.clone())).max_capacity(capacity);
    let sessions = builder.sweep_by_hand().build();
    let subject = Rc::new(Subject {
        expired: sessions.expired(),
        sessions: Some(sessions).into(),
        clock,
        census: stalling_keys(),
        values: Arc::default(),
        tokens: RefCell::default(),
        // A count of several keys is not a snapshot.
        keys: if matches!(kind, Len | IsEmpty) { 1 } else { rng.usize(1..=2) },
        rng: rng.into(),
        owners: RefCell::default(),
    });
    let mut before = vec![subject.run(Call { ttl: 4, ..subject.draw(TryInsert) })];
    if seed.is_multiple_of(2) {
        before.extend(subject.run_some(&[TryInsert, Renew, Remove, Sweep]));
    }
    let meanwhile = Rc::new(RefCell::new(Vec::new()));
    let run_others = {
        let subject = subject.clone();
        let meanwhile = meanwhile.clone();
        move || {
            let others: &[Kind] = match kind {
                Close => &[Receive],
                Receive if seed.is_multiple_of(3) => &[Receive, Close],
                // The calls that set or reveal a deadline.
                _ if seed.is_multiple_of(3) => &[Renew, Renew, Len, IsEmpty, Listed, Remaining],
                _ => &CALLS,
            };
            *meanwhile.borrow_mut() = subject.run_some(others);
        }
    };
    let call = subject.draw(kind);
    let (stalled, has_stalled) = stall(nth, run_others, || subject.run(call));

    let mut after = Vec::new();
    if subject.sessions.borrow().is_some() {
        after.extend((0..2).map(|key| subject.run(Call { key, ..subject.draw(Remaining) })));
        after.extend([Tick; 7].map(|kind| subject.run(subject.draw(kind))));
    }
    after.push(subject.run(subject.draw(Receive)));
    let history = History { before, stalled, meanwhile: meanwhile.take(), after };
    let is_possible = history.is_possible(Map { capacity, ..Map::default() });
    assert!(is_possible, "at place {nth}, no order gives {history:?}");
    assert_eq!(Arc::strong_count(&subject.values), 1, "a value was leaked in {history:?}");
    has_stalled
}

fn search(kinds: &[Kind]) {
    for_seeds(200, |seed| {
        for &kind in kinds {
            let places = (1..).take_while(|&nth| stall_once(kind, seed, nth)).count();
            assert!(places > 0, "{kind:?} never stalled");
        }
    });
}

#[test]
fn stalled_renewals() {
    search(&[Renew, Touch]);
}

#[test]
fn stalled_queries() {
    search(&[Check, Remaining, Listed, Len, IsEmpty]);
}

#[test]
fn stalled_inserts() {
    search(&[TryInsert, Insert]);
}

#[test]
fn stalled_upserts() {
    search(&[Upsert, UpsertNone]);
}

#[test]
fn stalled_updates_and_removals() {
    search(&[Update, Remove, RemoveInClosure, Revoke]);
}

#[test]
fn stalled_sweeps_receivers_and_drops() {
    search(&[Sweep, Receive, Close]);
}

#[test]
fn stalled_shrinks() {
    search(&[Shrink]);
}
