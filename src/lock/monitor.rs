//! Finds guards that are held too long, without help from the hot path.
//!
//! A scan lists the lock's requests. A key never has the same token twice, so a guard that two scans have seen was held
//! for all the time between them. A request that was handed its key and is no longer polled blocks the key just as
//! a guard does, so it counts as one.

use core::hash::BuildHasher;
use core::mem;
use core::time::Duration;
use std::collections::{HashMap, HashSet};
use std::hash::RandomState;

use super::report::{Callbacks, LogBudget, Report};
use super::ticker::Ticker;
use super::time::Time;
use crate::id::{HolderId, Token};
use crate::key::Key;
use crate::key::sited::Sited;
use crate::leases::{Leases, Watch};
use crate::sync::std_arc::Arc;
use crate::sync::wake::{waker_fn, weak_waker};
use crate::sync::{Lock, panics};
use crate::threads::log::Waited;
use crate::threads::shared_crews;

/// The number of scans in the time for which a guard may be held.
const SCANS: u64 = 4;

pub(super) struct Monitor<K: Key> {
    leases: Leases<Sited<K>>,
    ticker: Arc<Ticker>,
    callbacks: Callbacks<K>,
    /// For how many ticks a guard may be held.
    limit: u64,
    hasher: RandomState,
    /// The owners of the latest scan.
    guards: Lock<HashMap<OwnerId, Seen<K>>>,
    budget: Lock<LogBudget>,
}

/// An owner with the hash of its key, which keeps no key alive.
type OwnerId = (u64, Owner);
type Owners<K> = Vec<(OwnerId, Watch<Sited<K>>)>;

/// Identifies one grant of a key.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Owner {
    Guard(Token),
    Unpolled(HolderId, u64),
}

struct Seen<K> {
    /// A tick at which the guard was already held.
    since: u64,
    /// Once the guard is reported: its second report, until the release takes that. For an unpolled
    /// request, the first scan that misses it does.
    pending: Option<Pending<K>>,
}

/// A second report, and whether it goes to standard error, as the first did.
type Pending<K> = Arc<Lock<Option<(Report<K>, bool)>>>;

impl<K: Key> Monitor<K> {
    /// Starts the scans. They stop when the result is dropped.
    pub(super) fn start(
        leases: &Leases<Sited<K>>,
        time: &Time,
        callbacks: &Callbacks<K>,
        limit: Duration,
    ) -> Arc<Self> {
        let rate = time.get().rate();
        let ticks = rate.ticks_floor(limit);
        let limit = ticks.saturating_add((rate.duration_floor(ticks) < limit).into());
        let monitor = Arc::new_cyclic(|this| Self {
            leases: leases.clone(),
            ticker: Ticker::new(time, limit.div_ceil(SCANS), weak_waker(this.clone(), Self::scan)),
            callbacks: callbacks.clone(),
            limit,
            hasher: RandomState::new(),
            guards: Lock::new(HashMap::new()),
            budget: Lock::new(LogBudget::default()),
        });
        monitor.ticker.schedule();
        monitor
    }

    /// Reports the guards that have reached the limit. Only one scan runs at a time, and it holds no lock meanwhile.
    fn scan(self: &Arc<Self>) {
        // An age starts after one listing and ends before another, so it is never too large.
        let before = self.ticker.now();
        let (owners, waiters) = self.list();
        let after = self.ticker.now();
        let mut known = mem::take(&mut *self.guards.lock());
        let mut guards = HashMap::new();
        // A slow subscriber delays the callbacks once per scan, not once per report.
        let waited = &mut Waited::default();
        for (id @ (hash, _), guard) in owners {
            let waiters = waiters.get(&hash).copied().unwrap_or(0);
            let mut seen = known.remove(&id).unwrap_or(Seen { since: after, pending: None });
            let age = before.checked_sub(seen.since).filter(|age| *age >= self.limit);
            let held_for = age.map(|age| self.ticker.duration(age));
            if let (Some(pending), Some(held_for)) = (&seen.pending, held_for) {
                pending
                    .lock()
                    .iter_mut()
                    .for_each(|(it, _)| (it.waiters, it.held_for) = (waiters, held_for));
            } else if let Some(held_for) = held_for {
                expect_blocking();
                // If the key's `Clone` panics, the next scan tries again.
                seen.pending = panics::catch(|| {
                    self.report(&guard, id, seen.since, held_for, waiters, waited)
                });
            }
            guards.insert(id, seen);
            // It may be the last reference to its key.
            panics::catch(|| drop(guard));
        }
        *self.guards.lock() = guards;
        for ((_, owner), seen) in known {
            let pending = seen.pending.filter(|_| matches!(owner, Owner::Unpolled(..)));
            if let Some((report, prints)) = pending.and_then(|it| it.lock().take()) {
                expect_blocking();
                panics::catch(|| {
                    // Moved here, as the key's destructor may panic too.
                    let report = Report { is_released: true, ..report };
                    self.callbacks.send(&report, prints, waited);
                });
            }
        }
        self.budget.lock().end_scan(self.ticker.duration(after));
    }

    /// Returns who has a key, and how many wait for each hash.
    fn list(&self) -> (Owners<K>, HashMap<u64, usize>) {
        let requests = self.leases.requests();
        let queued: Option<HashSet<HolderId>> = match requests.iter().all(|(_, is_held)| *is_held) {
            true => None,
            false => panics::catch(|| self.leases.waiter_ids().into_iter().collect()),
        };
        let (mut owners, mut waiters) = (Vec::new(), HashMap::new());
        for (request, is_held) in requests {
            let Some(hash) = panics::catch(|| self.hasher.hash_one(request.key())) else {
                continue;
            };
            if is_held {
                owners.push(((hash, Owner::Guard(request.token())), request));
            } else if request.is_outside_queue()
                || queued.as_ref().is_none_or(|ids| ids.contains(&request.id()))
            {
                *waiters.entry(hash).or_default() += 1;
            } else {
                // If it has only just queued, the next scan does not find it here.
                owners.push(((hash, Owner::Unpolled(request.id(), request.serial())), request));
            }
        }
        (owners, waiters)
    }

    /// Reports a guard, and makes its release report it again.
    fn report(
        &self,
        guard: &Watch<Sited<K>>,
        (hash, owner): OwnerId,
        since: u64,
        held_for: Duration,
        waiters: usize,
        waited: &mut Waited,
    ) -> Pending<K> {
        let Sited { key, site } = guard.key().clone();
        let (token, is_unpolled) = match owner {
            Owner::Guard(token) => (token, false),
            Owner::Unpolled(..) => (Token::new(1).expect("not 0"), true),
        };
        let report =
            Report { key, site, token, held_for, waiters, is_unpolled, is_released: false };
        let prints = self.callbacks.has_no_recipient()
            && self.budget.lock().admit(hash, self.ticker.duration(self.ticker.now()));
        self.callbacks.send(&report, prints, waited);

        let pending = Arc::new(Lock::new(Some((report, prints))));
        if is_unpolled {
            return pending;
        }
        let (second, ticker, callbacks) =
            (pending.clone(), self.ticker.clone(), self.callbacks.clone());
        let on_release = waker_fn(move || {
            let Some((report, prints)) = second.lock().take() else { return };
            let held_for = ticker.duration(ticker.now().saturating_sub(since));
            let report = Report { held_for, is_released: true, ..report };
            callbacks.send(&report, prints, &mut Waited::default());
        });
        if guard.wake_when_over(&on_release).is_some() {
            // It was released meanwhile. If that has woken the waker too, only one call finds the report.
            on_release.wake();
        }
        pending
    }
}

/// Lets another thread take the other locks' scans at once, as this one is about to run a callback.
fn expect_blocking() {
    shared_crews::get().reports.join_after(Duration::ZERO);
}
