//! Runs `Sessions` beside a `HashMap` with deadlines, and accounts for every value. The fuzzer shares this file.

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::Duration;

use leasehold::Sessions;
use leasehold::clock::{Clock, ManualClock};
use leasehold::sessions::{Expiries, InsertError, SessionError, SessionToken, TryInsertError};

use crate::support::Task;

const DAY: u64 = 24 * 3_600_000_000;

/// A value's serial number, and how often it was updated.
type Value = (u64, u64);
type Waiter<'a> = (Task<'a, Result<SessionToken, InsertError<Value>>>, Value, Duration);

#[derive(Clone, Copy)]
struct Live {
    token: SessionToken,
    value: Value,
    /// In microseconds, or `None` for never.
    deadline: Option<u64>,
}

struct Run<'a> {
    sessions: &'a Sessions<u64, Value>,
    expiries: Expiries<u64, Value>,
    clock: ManualClock,
    draw: &'a mut dyn FnMut(u64) -> u64,
    keys: u64,
    capacity: usize,
    live: HashMap<u64, Live>,
    waiters: HashMap<u64, VecDeque<Waiter<'a>>>,
    /// The expiries that the receiver has yet to deliver.
    due: HashSet<(u64, SessionToken, Value)>,
    /// Each key's tokens, oldest first.
    tokens: HashMap<u64, Vec<SessionToken>>,
    /// The last session of a key, if it expired.
    expired: HashMap<u64, Live>,
    values: u64,
    /// The time of the last shrink, which may have forgotten the keys that had expired by then.
    shrunk_at: Option<u64>,
}

/// Takes `steps` random steps. `draw` returns a number below its argument.
pub(crate) fn run(steps: usize, draw: &mut dyn FnMut(u64) -> u64) {
    let clock = ManualClock::new();
    let keys = if steps > 1_000 { 1_000 } else { [1, 3, 12][draw(3) as usize] };
    let capacity = if draw(4) == 0 { draw(keys + 1) as usize } else { usize::MAX };
    let builder = Sessions::builder().clock(clock.clone()).max_capacity(capacity);
    let sessions = &builder.sweep_by_hand().build();
    let (live, waiters, due, tokens, expired) = Default::default();
    let (expiries, values) = (sessions.expired(), 0);
    let mut run = Run {
        sessions,
        expiries,
        clock,
        draw,
        keys,
        capacity,
        live,
        waiters,
        due,
        tokens,
        expired,
        values,
        shrunk_at: None,
    };
    (0..steps).for_each(|_| run.step());
    run.waiters.clear();
    run.compare_all();
    for (key, live) in run.live.drain() {
        assert_eq!(sessions.revoke(&key), Some(live.value));
    }
    assert_eq!((sessions.len(), sessions.stats().held, sessions.stats().waiting), (0, 0, 0));
}

impl Run<'_> {
    fn step(&mut self) {
        let key = (self.draw)(self.keys);
        match (self.draw)(if self.keys > 100 { 400 } else { 40 }) {
            0..3 => self.advance(key),
            3 => self.compare_all(),
            4 => _ = self.waiters.get_mut(&key).and_then(VecDeque::pop_back),
            5 => _ = self.waiters.get_mut(&key).and_then(VecDeque::pop_front),
            6..9 => self.insert(key),
            9..13 => self.upsert(key),
            13 => self.shrink(),
            other => match other % 8 {
                0..3 => self.try_insert(key),
                3 | 4 => self.renew(key),
                5 => self.update(key),
                6 => self.remove(key),
                _ => self.without_token(key),
            },
        }
        self.settle();
    }

    fn shrink(&mut self) {
        self.sessions.shrink_to_fit();
        self.shrunk_at = Some(self.clock.now());
    }

    fn ttl(&mut self) -> Duration {
        match (self.draw)(12) {
            0 => Duration::ZERO,
            1 => Duration::MAX,
            2 => Duration::from_micros(13 * DAY + (self.draw)(3) - 1),
            3 => Duration::from_micros((self.draw)(100 * DAY)),
            4 => Duration::from_micros((self.draw)(300 * 365 * DAY)),
            5..8 => Duration::from_nanos((self.draw)(4_000)),
            _ => Duration::from_micros((self.draw)(100_000)),
        }
    }

    /// Returns the documented deadline: above 13 days it is rounded up to a millisecond, and after 69 years to a second.
    fn deadline(&self, ttl: Duration) -> Option<u64> {
        let ttl = u64::try_from(ttl.as_micros()).ok()?;
        let exact = self.clock.now() + ttl;
        let unit = match exact.div_ceil(1_000) {
            _ if ttl <= 13 * DAY => 1,
            millis if millis < 1 << 41 => 1_000,
            _ => 1_000_000,
        };
        Some(exact.next_multiple_of(unit))
    }

    fn remaining(&self, live: &Live) -> Duration {
        live.deadline.map_or(Duration::MAX, |at| Duration::from_micros(at - self.clock.now()))
    }

    fn advance(&mut self, key: u64) {
        let deadline = self.live.get(&key).and_then(|live| live.deadline);
        let left = deadline.map_or(1, |deadline| deadline - self.clock.now());
        let ticks = match (self.draw)(6) {
            0 | 1 => left,
            2 => left - 1,
            3 => (self.draw)(60 * DAY),
            _ => (self.draw)(30_000),
        };
        // The clock of the sessions stops after 36,000 years.
        self.clock.advance_ticks(if self.clock.now() < 1 << 59 { ticks } else { 0 });
    }

    fn new_value(&mut self) -> Value {
        self.values += 1;
        (self.values, 0)
    }

    fn start(&mut self, key: u64, token: SessionToken, value: Value, ttl: Duration) {
        let tokens = self.tokens.entry(key).or_default();
        assert!(tokens.last() < Some(&token), "tokens rise");
        tokens.push(token);
        assert!(self.live.len() < self.capacity);
        let live = Live { token, value, deadline: self.deadline(ttl) };
        assert!(self.live.insert(key, live).is_none(), "two sessions of {key}");
        self.expired.remove(&key);
    }

    fn assert_full(&mut self, key: u64) {
        assert!(self.live.len() == self.capacity && !self.live.contains_key(&key));
    }

    fn upsert(&mut self, key: u64) {
        let ttl = self.ttl();
        let left = ((self.draw)(4) > 0).then(|| self.new_value());
        let live = self.live.get(&key).copied();
        let found = match self.sessions.upsert(&key, ttl, |value| std::mem::replace(value, left)) {
            Ok(found) => found,
            Err(error) => {
                assert_eq!(error, TryInsertError::Full { value: () });
                return self.assert_full(key);
            }
        };
        assert_eq!(found, live.map(|live| live.value));
        self.live.remove(&key);
        self.expired.remove(&key);
        let deadline = self.deadline(ttl);
        match (live, left) {
            (Some(live), Some(value)) => {
                _ = self.live.insert(key, Live { value, deadline, ..live });
            }
            (None, Some(value)) => self.start_upserted(key, value, ttl),
            // With a TTL of zero the lease has expired under the closure, without a value.
            (_, None) if deadline == Some(self.clock.now()) => {
                let token = live.map_or(SessionToken::INVALID, |live| live.token);
                self.expired.insert(key, Live { token, value: (0, 0), deadline });
            }
            (_, None) => {}
        }
    }

    /// Learns the token of a session that `upsert` has started: from the session, or from its expiry.
    fn start_upserted(&mut self, key: u64, value: Value, ttl: Duration) {
        if let Ok(token) = self.sessions.with(&key, |session| session.token()) {
            return self.start(key, token, value, ttl);
        }
        let mut earlier = self.expiries.try_iter();
        let own = earlier.find(|it| !self.due.remove(&(it.key, it.token, it.value))).unwrap();
        drop(earlier);
        assert_eq!((own.key, own.value), (key, value));
        self.start(key, own.token, value, ttl);
        let live = self.live.remove(&key).unwrap();
        assert_eq!(live.deadline, Some(self.clock.now()));
        self.expired.insert(key, live);
    }

    fn try_insert(&mut self, key: u64) {
        let (value, ttl) = (self.new_value(), self.ttl());
        match self.sessions.try_insert(key, value, ttl) {
            Ok(token) => self.start(key, token, value, ttl),
            Err(error) if error == (TryInsertError::Full { value }) => self.assert_full(key),
            Err(error) => {
                let remaining = self.remaining(&self.live[&key]);
                assert_eq!(error, TryInsertError::Held { value, remaining });
            }
        }
    }

    fn insert(&mut self, key: u64) {
        let (value, ttl) = (self.new_value(), self.ttl());
        let mut task = Task::new(self.sessions.insert(key, value, ttl));
        match task.poll() {
            Some(Ok(token)) => self.start(key, token, value, ttl),
            Some(Err(error)) => {
                assert_eq!(error, InsertError::Full { value });
                self.assert_full(key);
            }
            None => {
                assert!(self.live.contains_key(&key));
                self.waiters.entry(key).or_default().push_back((task, value, ttl));
            }
        }
    }

    /// Returns a token of the key, usually its latest, or one of another key.
    fn token(&mut self, key: u64) -> Option<SessionToken> {
        let of = if (self.draw)(10) == 0 { (self.draw)(self.keys) } else { key };
        let age = (self.draw)(8).saturating_sub(5) as usize;
        self.tokens.get(&of)?.iter().rev().nth(age).copied()
    }

    /// Checks the result of a call for a session, and returns the session if the call found it.
    fn check<T>(
        &mut self,
        (key, token): (u64, Option<SessionToken>),
        result: Result<T, SessionError>,
    ) -> Option<(&mut Live, T)> {
        let is_meant = |live: &&Live| token.is_none_or(|token| token == live.token);
        let expired_at = self.expired.get(&key).filter(is_meant).map(|it| it.deadline.unwrap());
        let age = expired_at.map(|at| self.clock.now() - at);
        // A table that is short of room or stamps forgets expired keys. The limit of a day is exact to four ticks.
        let may_forget =
            self.keys > 100 || expired_at <= self.shrunk_at || cfg!(any(leasehold_tiny, fuzzing));
        let expected = match (self.live.get(&key), age) {
            (Some(live), _) if is_meant(&live) => {
                return Some((self.live.get_mut(&key)?, result.unwrap()));
            }
            (Some(live), _) => SessionError::NotOwner { remaining: self.remaining(live) },
            (None, Some(age)) if age < DAY - 4 && !may_forget => SessionError::Expired,
            (None, Some(..=DAY)) if matches!(result, Err(SessionError::Expired)) => {
                SessionError::Expired
            }
            (None, _) => SessionError::NotFound,
        };
        assert_eq!(result.err(), Some(expected));
        None
    }

    fn renew(&mut self, key: u64) {
        let (Some(token), ttl) = (self.token(key), self.ttl()) else { return };
        let (result, deadline) = (self.sessions.renew(&key, token, ttl), self.deadline(ttl));
        if let Some((live, ())) = self.check((key, Some(token)), result) {
            live.deadline = deadline;
        }
    }

    fn update(&mut self, key: u64) {
        let Some(token) = self.token(key) else { return };
        let result = self.sessions.update(&key, token, |value| value.1 += 1);
        if let Some((live, ())) = self.check((key, Some(token)), result) {
            live.value.1 += 1;
        }
    }

    fn remove(&mut self, key: u64) {
        let Some(token) = self.token(key) else { return };
        let result = self.sessions.remove(&key, token);
        if let Some((live, value)) = self.check((key, Some(token)), result) {
            assert_eq!(live.value, value);
            self.live.remove(&key);
        }
    }

    fn without_token(&mut self, key: u64) {
        let (sessions, live) = (self.sessions, self.live.get(&key).copied());
        match (self.draw)(5) {
            0 => assert_eq!(sessions.get(&key), live.map(|live| live.value)),
            1 => assert_eq!(sessions.remaining(&key), live.map(|live| self.remaining(&live))),
            2 => assert_eq!(sessions.revoke(&key), self.live.remove(&key).map(|live| live.value)),
            3 => {
                let removed = sessions.with(&key, |session| session.remove());
                if let Some((live, value)) = self.check((key, None), removed) {
                    assert_eq!(value, Ok(live.value));
                    self.live.remove(&key);
                }
            }
            _ => {
                let ttl = self.ttl();
                let renewed = sessions.with(&key, |session| (session.token(), session.renew(ttl)));
                let deadline = self.deadline(ttl);
                if let Some((live, seen)) = self.check((key, None), renewed) {
                    assert_eq!(seen, (live.token, Ok(())));
                    live.deadline = deadline;
                }
            }
        }
    }

    /// Expires the model's sessions, and runs the inserts whose keys are free. It sweeps only for those, so other
    /// sessions stay unswept.
    fn settle(&mut self) {
        let now = self.clock.now();
        self.live.retain(|&key, live| {
            let has_expired = live.deadline.is_some_and(|deadline| deadline <= now);
            if has_expired {
                self.due.insert((key, live.token, live.value));
                self.expired.insert(key, *live);
            }
            !has_expired
        });
        self.waiters.retain(|_, queue| !queue.is_empty());
        let free = self.waiters.keys().filter(|key| !self.live.contains_key(key)).min();
        let Some(&key) = free else { return };
        self.sessions.sweep();
        let (mut task, value, ttl) = self.waiters.get_mut(&key).unwrap().pop_front().unwrap();
        let token = task.run().expect("the first waiter is woken and granted").unwrap();
        self.start(key, token, value, ttl);
        self.settle();
    }

    fn compare_all(&mut self) {
        assert_eq!(self.sessions.len(), self.live.len());
        let listed = self.sessions.list(|key, it| (key, it.token(), *it, it.remaining()));
        let live = self.live.iter().map(|(&key, it)| (key, it.token, it.value, self.remaining(it)));
        assert_eq!(listed.len(), live.len());
        assert_eq!(HashSet::<_>::from_iter(listed), live.collect());
        for it in self.expiries.try_iter() {
            assert!(self.due.remove(&(it.key, it.token, it.value)), "{it:?} is not due");
        }
        assert_eq!(self.due, HashSet::new(), "these were not delivered");
    }
}
