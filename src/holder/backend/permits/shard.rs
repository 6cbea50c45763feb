//! The grants and waiters of some keys: plain data under one lock. Times are ticks.
//!
//! Waiters are served strictly from the front, and a new request never passes one. So a waiting writer holds back later
//! readers. A waiter is granted its lease when room appears, not when it is polled, so a hung one costs only its own slot.

use core::cmp::Reverse;
use core::task::Waker;
use std::collections::BinaryHeap;

use slab::Slab;

use super::pools::Pools;
use crate::clock::TickRate;
use crate::holder::role::Role;
use crate::holder::time::timer::Timer;
use crate::id::Token;
use crate::monitor::stats::Stats;
use crate::sync::std_arc::Arc;
use crate::sync::wake::WakeOnDrop;

pub(super) const NEVER: u64 = u64::MAX;

/// A lease that keeps others out.
#[derive(Clone, Copy)]
pub(super) struct Grant {
    pub(super) token: Token,
    /// The slot can be granted again after this tick.
    pub(super) deadline: u64,
    pool: usize,
    pub(super) slot: u16,
    pub(super) is_revoked: bool,
    /// The holder was told that it has expired, so it can no longer be renewed.
    pub(super) is_expired: bool,
}

pub(super) struct Waiter {
    pub(super) waker: Option<Waker>,
    /// The index of its grant, and a copy, since the grant may expire before the waiter runs.
    pub(super) granted: Option<(usize, Grant)>,
    name: Arc<str>,
    role: Role,
    term: u64,
    pool: usize,
    arrival: u64,
    since: u64,
}

/// The user's code that must run after the lock is released: tasks to wake, and keys to drop.
pub(super) struct Deferred<K> {
    pub(super) wakers: Vec<Waker>,
    pub(super) keys: Vec<K>,
}

impl<K> Drop for Deferred<K> {
    fn drop(&mut self) {
        self.wakers.drain(..).map(WakeOnDrop::new).for_each(drop);
    }
}

pub(super) struct Shard<K> {
    pub(super) pools: Pools<K>,
    grants: Slab<Grant>,
    pub(super) waiters: Slab<Waiter>,
    /// When to check each index of `grants` for expiry. A check outlives its grant and serves the next ones at that index,
    /// so that granting, renewing and releasing rarely touch the heap.
    check_at: Vec<u64>,
    /// The same by time, plus superseded entries.
    checks: BinaryHeap<Reverse<(u64, usize)>>,
    /// Fires one tick after the first check.
    pub(super) timer: Timer,
    /// `grants` also numbers the tokens, and `waits` the arrivals.
    pub(super) stats: Stats,
    rate: TickRate,
}

impl<K: Eq + Clone> Shard<K> {
    pub(super) fn new(rate: TickRate) -> Self {
        Self {
            pools: Pools::new(),
            grants: Slab::new(),
            waiters: Slab::new(),
            check_at: Vec::new(),
            checks: BinaryHeap::new(),
            timer: Timer::default(),
            stats: Stats::default(),
            rate,
        }
    }

    /// Grants a new request if there is room and nobody waits.
    #[inline(always)]
    pub(super) fn try_grant(
        &mut self,
        pool: usize,
        role: Role,
        deadline: u64,
    ) -> Option<(usize, Grant)> {
        let found = &mut self.pools.slab[pool];
        if found.has_waiters() {
            return None;
        }
        let slot = found.admit(role)?;
        Some(self.grant(pool, slot, deadline))
    }

    #[inline(always)]
    fn grant(&mut self, pool: usize, slot: u16, deadline: u64) -> (usize, Grant) {
        self.stats.grants += 1;
        let token = Token::new(self.stats.grants).expect("the count is positive");
        let grant = Grant { token, deadline, pool, slot, is_revoked: false, is_expired: false };
        let index = self.grants.insert(grant);
        self.check_by(index, deadline);
        (index, grant)
    }

    /// Returns a grant, unless it was released or reclaimed.
    #[inline(always)]
    pub(super) fn find(&mut self, index: usize, token: Token) -> Option<(&mut Grant, &mut Stats)> {
        Some((self.grants.get_mut(index).filter(|grant| grant.token == token)?, &mut self.stats))
    }

    /// Releases a live grant for which nobody waits, and returns the key if that was its last holder. Returns `None` if
    /// nothing has changed.
    #[inline(always)]
    pub(super) fn try_release(&mut self, index: usize, token: Token) -> Option<Option<K>> {
        let grant = *self.grants.get(index).filter(|it| it.token == token && !it.is_expired)?;
        let pool = &mut self.pools.slab[grant.pool];
        if pool.has_waiters() {
            return None;
        }
        self.grants.remove(index);
        self.stats.releases += 1;
        pool.vacate(grant.slot);
        Some(if pool.is_held() { None } else { Some(self.pools.remove(grant.pool)) })
    }

    /// Removes a grant. Returns its pool, which the caller [serves](Self::serve) next.
    #[inline(always)]
    pub(super) fn remove(&mut self, index: usize) -> usize {
        let grant = self.grants.remove(index);
        self.pools.slab[grant.pool].vacate(grant.slot);
        grant.pool
    }

    /// Queues a request, and returns its index in `waiters`.
    pub(super) fn enqueue(
        &mut self,
        pool: usize,
        (name, role, term): (Arc<str>, Role, u64),
        waker: Option<Waker>,
        since: u64,
    ) -> usize {
        self.stats.waits += 1;
        self.stats.waiting += 1;
        let arrival = self.stats.waits;
        let waiter = Waiter { waker, granted: None, name, role, term, pool, arrival, since };
        let index = self.waiters.insert(waiter);
        self.pools.slab[pool].queue().insert(arrival, index);
        index
    }

    /// Removes a waiter, granted or not. Those that it held back are served.
    pub(super) fn dequeue(&mut self, index: usize, now: u64, deferred: &mut Deferred<K>) -> Waiter {
        let waiter = self.waiters.remove(index);
        if waiter.granted.is_none() {
            self.stats.waiting -= 1;
            self.pools.slab[waiter.pool].queue().remove(&waiter.arrival);
            self.serve(waiter.pool, now, deferred);
        }
        waiter
    }

    /// Grants the waiters at the front of a queue while there is room. Removes the pool if it is left empty.
    pub(super) fn serve(&mut self, pool: usize, now: u64, deferred: &mut Deferred<K>) {
        loop {
            let found = &mut self.pools.slab[pool];
            let Some(first) = found.waiters().next() else { break };
            let Waiter { role, term, since, .. } = self.waiters[first];
            let Some(slot) = found.admit(role) else { break };
            found.queue().pop_first();
            self.waiters[first].granted = Some(self.grant(pool, slot, now.saturating_add(term)));
            deferred.wakers.extend(self.waiters[first].waker.take());
            self.stats.waiting -= 1;
            self.stats.hand_overs += 1;
            self.stats.wait_duration.record(self.rate.duration_floor(now.saturating_sub(since)));
        }
        if !self.pools.slab[pool].is_held() {
            deferred.keys.push(self.pools.remove(pool));
        }
    }

    /// Makes sure that a grant is checked no later than just after `deadline`.
    #[inline(always)]
    pub(super) fn check_by(&mut self, index: usize, deadline: u64) {
        if self.check_at.get(index).is_none_or(|at| deadline < *at) {
            self.add_check(index, deadline);
        }
    }

    #[cold]
    fn add_check(&mut self, index: usize, deadline: u64) {
        self.check_at.resize(self.check_at.len().max(index + 1), NEVER);
        self.check_at[index] = deadline;
        self.checks.push(Reverse((deadline, index)));
        // Short and long terms that alternate at one index leave superseded entries behind.
        if self.checks.len() > 2 * self.check_at.len() {
            let current = self.check_at.iter().copied().zip(0..).filter(|(at, _)| *at != NEVER);
            self.checks = current.map(Reverse).collect();
        }
    }

    #[inline(always)]
    pub(super) fn first_check(&self) -> u64 {
        self.checks.peek().map_or(NEVER, |Reverse((at, _))| *at)
    }

    /// Reclaims the grants whose deadlines have passed, and hands their slots on.
    pub(super) fn expire(&mut self, now: u64, deferred: &mut Deferred<K>) {
        while self.first_check() < now {
            let Some(Reverse((at, index))) = self.checks.pop() else { break };
            if self.check_at[index] != at {
                continue;
            }
            self.check_at[index] = NEVER;
            let Some(&Grant { deadline, .. }) = self.grants.get(index) else { continue };
            if now <= deadline {
                self.add_check(index, deadline);
            } else {
                self.stats.expirations += 1;
                self.stats.expiration_delay.record(self.rate.duration_floor(now - deadline - 1));
                let pool = self.remove(index);
                self.serve(pool, now, deferred);
            }
        }
    }

    /// Clears the timer, which has fired, and frees the memory of an idle shard.
    pub(super) fn reset(&mut self) {
        self.timer.clear();
        if self.grants.is_empty() && self.waiters.is_empty() {
            *self = Self { stats: self.stats, ..Self::new(self.rate) };
        }
    }

    pub(super) fn stats(&self) -> Stats {
        Stats { held: self.grants.len() as u64, ..self.stats }
    }

    /// Returns the names of the waiters, by key and whether they wait for permits.
    pub(super) fn queues(&self) -> impl Iterator<Item = ((K, bool), Vec<Arc<str>>)> {
        self.pools.slab.iter().filter_map(|(_, pool)| {
            let is_permit = matches!(self.waiters[pool.waiters().next()?].role, Role::Permit(_));
            let names = pool.waiters().map(|index| self.waiters[index].name.clone()).collect();
            Some(((pool.key.clone(), is_permit), names))
        })
    }
}
