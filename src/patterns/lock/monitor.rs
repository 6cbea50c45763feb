//! Finds guards that are held too long, without help from the hot path.
//!
//! A scan lists the lock's requests. A key never has the same token twice, so a guard that two scans have seen was held
//! for all the time between them. A request that was handed its key and is no longer polled blocks the key just as
//! a guard does, so it counts as one.

use core::hash::BuildHasher;
use core::mem;
use core::time::Duration;
use std::collections::HashMap;
use std::hash::RandomState;

use super::report::{Callbacks, Report};
use super::sited::Sited;
use super::time::Time;
use crate::holder::{Leases, Timebase, Timer, Watch};
use crate::id::{HolderId, Token};
use crate::store::key::Key;
use crate::sync::std_arc::Arc;
use crate::sync::wake::{waker_fn, weak_waker};
use crate::sync::{Lock, panics};

/// The number of scans in the time for which a guard may be held.
const SCANS: u64 = 4;
const PERIOD_MIN: Duration = Duration::from_millis(1);

pub(super) struct Monitor<K: Key> {
    leases: Leases<Sited<K>>,
    time: Arc<dyn Timebase>,
    callbacks: Callbacks<K>,
    /// For how many ticks a guard may be held.
    limit: u64,
    hasher: RandomState,
    /// The owners of the latest scan, with the hash of their key. That keeps no key alive.
    guards: Lock<HashMap<(u64, Owner), Seen<K>>>,
    timer: Lock<Timer>,
}

/// Identifies one grant of a key.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Owner {
    Guard(Token),
    Unpolled((HolderId, u64)),
}

struct Seen<K> {
    /// A tick at which the guard was already held.
    since: u64,
    /// Once the guard is reported: its second report, until the release takes that.
    pending: Option<Arc<Lock<Option<Report<K>>>>>,
}

impl<K: Key> Monitor<K> {
    /// Starts the scans. They stop when the result is dropped.
    pub(super) fn start(
        leases: &Leases<Sited<K>>,
        time: &Time,
        callbacks: &Callbacks<K>,
        limit: Duration,
    ) -> Arc<Self> {
        let time = time.get().clone();
        let ticks = time.rate().ticks_floor(limit);
        let monitor = Arc::new(Self {
            leases: leases.clone(),
            callbacks: callbacks.clone(),
            limit: ticks.saturating_add((time.rate().duration_floor(ticks) < limit).into()),
            time,
            hasher: RandomState::new(),
            guards: Lock::new(HashMap::new()),
            timer: Lock::new(Timer::default()),
        });
        monitor.schedule();
        monitor
    }

    fn schedule(self: &Arc<Self>) {
        let period = self.limit.div_ceil(SCANS).max(self.time.rate().ticks_floor(PERIOD_MIN));
        let due = self.time.now().saturating_add(period.max(1));
        let run = |monitor: &Arc<Self>| {
            panics::catch(|| monitor.scan());
            monitor.schedule();
        };
        let mut timer = self.timer.lock();
        timer.clear();
        timer.set(&self.time, due, || weak_waker(Arc::downgrade(self), run));
    }

    /// Reports the guards that have reached the limit. Only one scan runs at a time, and it holds no lock meanwhile.
    fn scan(&self) {
        // An age starts after one listing and ends before another, so it is never too large.
        let (before, requests) = (self.time.now(), self.leases.requests());
        let has_waiters = requests.iter().any(|(_, is_held)| !is_held);
        let unpolled = has_waiters.then(|| panics::catch(|| self.leases.uncollected())).flatten();
        let (after, unpolled) = (self.time.now(), unpolled.unwrap_or_default());

        let hash = |it: &Watch<Sited<K>>| panics::catch(|| self.hasher.hash_one(it.key()));
        let (mut owners, mut waiters) = (Vec::new(), HashMap::<u64, usize>::new());
        for (request, is_held) in &requests {
            match hash(request) {
                Some(hash) if *is_held => {
                    owners.push((hash, Owner::Guard(request.token()), request))
                }
                Some(hash) => *waiters.entry(hash).or_default() += 1,
                None => {}
            }
        }
        for (request, grant) in &unpolled {
            let Some(hash) = hash(request) else { continue };
            waiters.entry(hash).and_modify(|count| *count = count.saturating_sub(1));
            owners.push((hash, Owner::Unpolled(*grant), request));
        }

        let (mut known, mut guards) = (mem::take(&mut *self.guards.lock()), HashMap::new());
        for (hash, owner, guard) in owners {
            let (id, waiters) = ((hash, owner), waiters.get(&hash).copied().unwrap_or(0));
            let mut seen = known.remove(&id).unwrap_or(Seen { since: after, pending: None });
            if let Some(pending) = &seen.pending {
                pending.lock().iter_mut().for_each(|report| report.waiters = waiters);
            } else if let Some(age) = before.checked_sub(seen.since).filter(|it| *it >= self.limit)
            {
                // If the key's `Clone` panics, the next scan tries again.
                seen.pending =
                    panics::catch(|| self.report(guard, owner, seen.since, age, waiters));
            }
            guards.insert(id, seen);
        }
        *self.guards.lock() = guards;
    }

    /// Reports a guard, and makes its release report it again.
    fn report(
        &self,
        guard: &Watch<Sited<K>>,
        owner: Owner,
        since: u64,
        age: u64,
        waiters: usize,
    ) -> Arc<Lock<Option<Report<K>>>> {
        let Sited { key, site } = guard.key().clone();
        let (token, is_unpolled) = match owner {
            Owner::Guard(token) => (token, false),
            Owner::Unpolled(_) => (Token::new(1).expect("not 0"), true),
        };
        let held_for = self.time.rate().duration_floor(age);
        let report =
            Report { key, site, token, held_for, waiters, is_unpolled, is_released: false };
        self.callbacks.send(&report);

        let pending = Arc::new(Lock::new(Some(report)));
        let (second, time, callbacks) =
            (pending.clone(), self.time.clone(), self.callbacks.clone());
        let on_release = waker_fn(move || {
            let Some(report) = second.lock().take() else { return };
            let held_for = time.rate().duration_floor(time.now().saturating_sub(since));
            callbacks.send(&Report { held_for, is_released: true, ..report });
        });
        if guard.wake_when_over(&on_release).is_some() {
            // It was released meanwhile. If that has woken the waker too, only one call finds the report.
            on_release.wake();
        }
        pending
    }
}
