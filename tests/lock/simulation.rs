//! Random calls on all three forms of the lock, compared with a list of requests for each key.

use std::any::Any;

use leasehold::lock::{LockError, Report, WriteGuard};
use leasehold::{KeyedLock, KeyedRwLock, LockedMap};

use super::{SECOND, Time, odd};
use crate::support::Task;
use crate::support::channel::channel;
use crate::support::keys::Odd;
use crate::support::schedules::{for_seeds, rounds};

const KEYS: u64 = 3;
/// In seconds. The lock scans every second, and time passes in steps of that.
const LIMIT: u32 = 4;

/// A guard, and its token unless it is a reader's.
type Held = (Box<dyn Any>, Option<u64>);

/// Each has `KEYS` keys of its own, in this order.
struct Subject(KeyedLock<Odd>, KeyedRwLock<Odd>, LockedMap<Odd, ()>);

impl Subject {
    fn request(&self, ask: Ask) -> Task<'_, Result<Held, LockError>> {
        macro_rules! task {
            ($request:expr, $token:expr) => {{
                let mut request = $request.max_waiters(ask.max_waiters);
                if let Some(seconds) = ask.timeout {
                    // Clear of the steps of the clock.
                    request = request.timeout((SECOND * seconds).saturating_sub(SECOND / 2));
                }
                Task::new(async move {
                    let guard = request.await?;
                    let token = Some(&guard).and_then($token);
                    Ok((Box::new(guard) as Box<dyn Any>, token))
                })
            }};
        }
        match ask.key / KEYS {
            0 => task!(self.0.lock(odd(ask.key)), |it| Some(it.token().get())),
            1 if ask.reads => task!(self.1.read(odd(ask.key)), |_| None),
            1 => task!(self.1.write(odd(ask.key)), |it| Some(it.token().get())),
            _ => task!(self.2.lock(odd(ask.key)), |it| Some(it.token().get())),
        }
    }

    fn is_locked(&self, key: u64) -> bool {
        match key / KEYS {
            0 => self.0.is_locked(odd(key)),
            1 => self.1.is_locked(odd(key)),
            _ => self.2.is_locked(odd(key)),
        }
    }
}

#[derive(Clone, Copy)]
struct Ask {
    key: u64,
    reads: bool,
    timeout: Option<u32>,
    max_waiters: usize,
}

struct Entry<'a> {
    ask: Ask,
    /// The second of the request, and later that of the grant.
    since: u32,
    task: Task<'a, Result<Held, LockError>>,
    held: Option<Held>,
    /// The scans in a row at which it had its turn and was not polled.
    unpolled_scans: u32,
}

#[derive(Default)]
struct Model<'a> {
    /// In the order of arrival.
    entries: Vec<Entry<'a>>,
    /// The requests that have timed out in the last tick. They have left their queues without a poll.
    withdrawn: Vec<Entry<'a>>,
    tokens: [u64; 3 * KEYS as usize],
    now: u32,
    /// The key of each report that is due, and whether it is for a release.
    reports: Vec<(u64, bool)>,
    /// The keys of reported requests that were polled or dropped since the last scan.
    resumed: Vec<u64>,
}

impl<'a> Model<'a> {
    /// Returns whether no earlier request conflicts with this one.
    fn has_turn(&self, at: usize) -> bool {
        let ask = self.entries[at].ask;
        self.entries[..at].iter().all(|it| it.ask.key != ask.key || it.ask.reads && ask.reads)
    }

    fn ask(&mut self, subject: &'a Subject, ask: Ask) {
        let at = self.entries.len();
        let waits = |at: &usize| self.entries[*at].ask.key == ask.key && !self.has_turn(*at);
        let is_full = (0..at).filter(waits).count() >= ask.max_waiters;
        let (since, task) = (self.now, subject.request(ask));
        self.entries.push(Entry { ask, since, task, held: None, unpolled_scans: 0 });
        let result = self.entries[at].task.poll();
        self.compare(at, result, is_full);
    }

    /// Polls a waiter if it was woken, so a lost wake-up fails the comparison.
    fn run(&mut self, at: usize) {
        if self.entries[at].held.is_none() {
            let result = self.entries[at].task.run();
            self.compare(at, result, false);
        }
    }

    fn compare(&mut self, at: usize, result: Option<Result<Held, LockError>>, is_full: bool) {
        let Entry { ask, since, .. } = self.entries[at];
        let expected = match ask.timeout {
            _ if self.has_turn(at) => Some(Ok(())),
            Some(limit) if self.now >= since + limit => Some(Err(LockError::TimedOut)),
            _ => is_full.then_some(Err(LockError::QueueFull)),
        };
        assert_eq!(result.as_ref().map(|it| it.as_ref().map(drop).map_err(|it| *it)), expected);
        match result {
            Some(Ok(held)) => {
                self.resume(at);
                if let Some(token) = held.1 {
                    assert!(token > std::mem::replace(&mut self.tokens[ask.key as usize], token));
                }
                (self.entries[at].held, self.entries[at].since) = (Some(held), self.now);
            }
            Some(Err(_)) => drop(self.entries.remove(at)),
            None => {}
        }
    }

    /// Makes a writer a reader. It keeps its place and its age.
    fn downgrade(&mut self, at: usize) {
        let entry = &mut self.entries[at];
        if let Some((guard, token)) = entry.held.take_if(|it| it.0.is::<WriteGuard<Odd>>()) {
            let reader = guard.downcast::<WriteGuard<Odd>>().unwrap().downgrade();
            entry.held = Some((Box::new(reader), token));
            entry.ask.reads = true;
        }
    }

    fn resume(&mut self, at: usize) {
        if std::mem::take(&mut self.entries[at].unpolled_scans) > LIMIT {
            self.resumed.push(self.entries[at].ask.key);
        }
    }

    fn remove(&mut self, at: usize) {
        self.resume(at);
        let entry = self.entries.remove(at);
        if entry.held.is_some() && self.now > entry.since + LIMIT {
            self.reports.push((entry.ask.key, true));
        }
    }

    fn tick(&mut self) {
        self.now += 1;
        // In the order of arrival, as a writer that leaves can give a reader its turn just in time.
        let mut at = 0;
        while let Some(&Entry { ask, since, .. }) = self.entries.get(at) {
            if !self.has_turn(at) && ask.timeout.is_some_and(|limit| self.now >= since + limit) {
                self.withdrawn.push(self.entries.remove(at));
            } else {
                at += 1;
            }
        }
        self.reports.extend(self.resumed.drain(..).map(|key| (key, true)));
        for at in 0..self.entries.len() {
            let (has_turn, entry) = (self.has_turn(at), &mut self.entries[at]);
            entry.unpolled_scans += u32::from(has_turn && entry.held.is_none());
            let scans =
                entry.held.as_ref().map_or(entry.unpolled_scans, |_| self.now - entry.since);
            if scans == LIMIT + 1 {
                self.reports.push((entry.ask.key, false));
            }
        }
    }
}

fn random_ask(rng: &mut fastrand::Rng) -> Ask {
    let key = rng.u64(..3 * KEYS);
    Ask {
        key,
        reads: key / KEYS == 1 && rng.bool(),
        timeout: rng.bool().then(|| rng.u32(..4)),
        max_waiters: if rng.u8(..4) == 0 { rng.usize(..3) } else { 1_000 },
    }
}

#[test]
fn the_locks_agree_with_the_model() {
    for_seeds(rounds(100, 20_000), |seed| {
        let (mut rng, time) = (fastrand::Rng::with_seed(seed), Time::new());
        let (sender, reports) = channel();
        let send = move |it: &Report<Odd>| sender.send((it.key.id, it.is_released)).unwrap();
        let (limit, leases) = (SECOND * LIMIT, &time.leases);
        let subject = Subject(
            KeyedLock::new().warn_after(limit).on_report_with(send.clone()).clock_of(leases),
            KeyedRwLock::new().warn_after(limit).on_report_with(send.clone()).clock_of(leases),
            LockedMap::new().warn_after(limit).on_report_with(send).clock_of(leases),
        );
        let mut model = Model::default();
        for _ in 0..300 {
            match (rng.u8(..11), rng.choice(0..model.entries.len())) {
                (0..3, _) | (_, None) => model.ask(&subject, random_ask(&mut rng)),
                (3..6, Some(at)) => model.run(at),
                (6..8, Some(at)) => model.remove(at),
                (8, Some(at)) => model.downgrade(at),
                _ => {
                    time.pass(1);
                    model.tick();
                }
            }
            let is_locked = |key: &u64| model.entries.iter().any(|it| it.ask.key == *key);
            let locked = Vec::from_iter((0..3 * KEYS).filter(is_locked));
            assert_eq!(Vec::from_iter((0..3 * KEYS).filter(|key| subject.is_locked(*key))), locked);
            assert_eq!(subject.0.len() + subject.1.len(), (0..2 * KEYS).filter(is_locked).count());
            let mut found = Vec::from_iter(reports.try_iter());
            found.sort_unstable();
            model.reports.sort_unstable();
            assert_eq!(found, std::mem::take(&mut model.reports));
            for mut entry in model.withdrawn.drain(..) {
                assert_eq!(entry.task.run().map(Result::err), Some(Some(LockError::TimedOut)));
            }
        }
    });
}
