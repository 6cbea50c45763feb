//! The in-process backend for permits and for shared and exclusive leases.
//!
//! A word of the table has room for one holder, so these leases live beside it, in shards with a lock each. They use the
//! table's clock, sweeper and limits on terms. Every decision is made under the lock. A grant only caches its deadline,
//! so that checks and most renewals take no lock; it caches 0 once the lease is revoked or has ended.
//!
//! Keys are compared and cloned under the lock, before anything changes. All other code of the user's runs outside it.

mod pools;
mod shard;

use core::array;
use core::mem::MaybeUninit;
use core::task::Waker;
use core::time::Duration;
use std::collections::HashMap;

use crossbeam_utils::CachePadded;

use self::shard::{Deferred, Grant as Seating, Shard};
use crate::engine::first_try::FirstTry;
use crate::holder::error::{AcquireError, Cause};
use crate::holder::grant::{Grant, Keeper, NotRenewed, Seat, Seated};
use crate::holder::role::{Mode, Role};
use crate::holder::state::backend::{Backend, Options, Place, Queues, Source, Turn};
use crate::holder::state::{LeasesState, Tenure};
use crate::holder::time::base::Timebase;
use crate::id::HolderId;
use crate::monitor::stats::Stats;
use crate::store::handle::Valid;
use crate::store::hash::Hash;
use crate::store::hasher::DefaultHashBuilder;
use crate::store::key::Key;
use crate::sync::Lock;
use crate::sync::atomic::Ordering;
use crate::sync::std_arc::{Arc, Weak};
use crate::sync::wake::weak_waker;

const SHARDS: usize = if cfg!(any(leasehold_loom, leasehold_shuttle)) { 1 } else { 64 };

pub(crate) struct LocalSlots<K> {
    time: Arc<dyn Timebase>,
    hasher: DefaultHashBuilder,
    own: Weak<Self>,
    shards: [Box<CachePadded<Lock<Shard<K>>>>; SHARDS],
}

#[inline(always)]
fn handle(shard: u16, (index, grant): (usize, Seating)) -> Grant {
    let seat = Seat { shard, index: index as u32, slot: grant.slot };
    Grant::new_seated(grant.token, HolderId::UNUSED, seat, grant.deadline)
}

/// Sets the cached deadline. The caller holds the shard's lock.
#[inline(always)]
fn cache(lease: &Seated, deadline: u64) {
    // Relaxed: it publishes nothing else, and the lock orders it before the next grant.
    lease.deadline.store(deadline, Ordering::Relaxed);
}

impl<K: Key> LocalSlots<K> {
    pub(crate) fn source(time: Arc<dyn Timebase>) -> Source<K> {
        let rate = time.rate();
        let shards = array::from_fn(|_| Box::new(Lock::new(Shard::new(rate)).into()));
        let hasher = DefaultHashBuilder::default();
        let slots = Arc::new_cyclic(|own| Self { time, hasher, own: own.clone(), shards });
        Source { backend: slots.clone(), keeper: slots }
    }

    /// Returns a key's shard and hash. The hash's lowest bit keeps its permits apart from its read-write lock.
    #[inline(always)]
    fn locate(&self, key: &K, role: Role) -> (u16, u64) {
        let hash = Hash::of(&self.hasher, key).bits();
        ((hash >> 48) as u16, hash ^ u64::from(matches!(role, Role::Permit(_))))
    }

    #[inline(always)]
    fn shard(&self, number: u16) -> &Lock<Shard<K>> {
        &self.shards[usize::from(number) % self.shards.len()]
    }

    /// Changes a shard at the current time, and then wakes the waiters that were served.
    fn update<R>(
        &self,
        number: u16,
        change: impl FnOnce(&mut Shard<K>, u64, &mut Deferred<K>) -> R,
    ) -> R {
        // Declared before the guard, so that it is dropped after it, even if a key panics.
        let mut deferred = Deferred { wakers: Vec::new(), keys: Vec::new() };
        let mut shard = self.shard(number).lock();
        let result = change(&mut shard, self.time.now(), &mut deferred);
        self.arm(number, &mut shard);
        result
    }

    /// Makes sure that the sweeper comes for the shard's first check.
    #[inline(always)]
    fn arm(&self, number: u16, shard: &mut Shard<K>) {
        if shard.first_check() < shard.timer.tick() - 1 {
            self.set_timer(number, shard);
        }
    }

    #[cold]
    fn set_timer(&self, number: u16, shard: &mut Shard<K>) {
        let sweep = || weak_waker(self.own.clone(), move |slots| slots.sweep(number));
        shard.timer.set(&self.time, shard.first_check() + 1, sweep);
    }

    /// Reclaims the expired grants of a shard when its timer fires.
    fn sweep(&self, number: u16) {
        self.update(number, |shard, now, deferred| {
            shard.expire(now, deferred);
            shard.reset();
        });
    }

    /// Changes a grant that is valid `ahead` ticks from now. Otherwise marks it as expired.
    fn with_valid<R>(
        &self,
        lease: &Grant,
        ahead: u64,
        change: impl FnOnce(&mut Seating, &mut Stats, u64) -> R,
    ) -> Result<R, Cause> {
        let index = lease.seated().seat.index as usize;
        self.update(lease.seated().seat.shard, |shard, now, _| {
            cache(lease.seated(), 0);
            let (grant, stats) = shard.find(index, lease.token()).ok_or(Cause::Expired)?;
            grant.is_expired |= grant.deadline <= now.saturating_add(ahead);
            if grant.is_expired {
                return Err(Cause::Expired);
            }
            let result = change(grant, stats, now);
            let deadline = grant.deadline;
            cache(lease.seated(), if grant.is_revoked { 0 } else { deadline });
            shard.check_by(index, deadline);
            Ok(result)
        })
    }

    /// Releases a lease that others wait for, or that may have expired.
    #[inline(never)]
    fn release_slow(&self, lease: &Grant) {
        let index = lease.seated().seat.index as usize;
        self.update(lease.seated().seat.shard, |shard, now, deferred| {
            cache(lease.seated(), 0);
            let Some((grant, stats)) = shard.find(index, lease.token()) else {
                shard.stats.stale += 1;
                return;
            };
            stats.releases += u64::from(!grant.is_expired);
            stats.expirations += u64::from(grant.is_expired);
            stats.stale += u64::from(grant.is_expired);
            let pool = shard.remove(index);
            shard.serve(pool, now, deferred);
        });
    }
}

impl<K: Key> Backend<K> for LocalSlots<K> {
    fn first_try(&self, own: &Tenure<K>, cell: &mut MaybeUninit<Grant>) -> FirstTry {
        let (key, role, term) = (&own.key, own.role(), own.holder.terms.granted_ticks);
        let (number, hash) = self.locate(key, role);
        let mut shard = self.shard(number).lock();
        let Some(now) = self.time.now_if_granting(term) else { return FirstTry::Skipped };
        let pool = shard.pools.find_or_insert(hash, key);
        let Some(granted) = shard.try_grant(pool, role, now.saturating_add(term)) else {
            return FirstTry::Skipped;
        };
        self.arm(number, &mut shard);
        cell.write(handle(number, granted));
        FirstTry::Granted
    }

    fn ask(
        &self,
        own: &Tenure<K>,
        options: Options<'_>,
        waker: &Waker,
    ) -> Result<Turn, AcquireError> {
        let (key, role, holder, queues) = (&own.key, own.role(), &own.holder.name, options.queues);
        let term = self.time.term_ticks(own.holder.terms.granted)?;
        let (number, hash) = self.locate(key, role);
        let mut waker = queues.then(|| waker.clone());
        self.update(number, |shard, now, deferred| {
            shard.expire(now, deferred);
            let pool = shard.pools.find_or_insert(hash, key);
            if let Some(granted) = shard.try_grant(pool, role, now.saturating_add(term)) {
                return Ok(Turn::Granted(handle(number, granted)));
            }
            shard.stats.refusals += 1;
            if !queues {
                return Err(AcquireError::Held { by: None });
            }
            if options.max_waiters.is_reached(|| shard.pools.slab[pool].waiter_count()) {
                return Err(AcquireError::QueueFull);
            }
            self.time.may_wait()?;
            let index = shard.enqueue(pool, (holder.clone(), role, term), waker.take(), now);
            Ok(Turn::Waits(Place { queue: number.into(), ticket: index }))
        })
    }

    fn turn(&self, _: &Tenure<K>, place: Place, waker: &Waker) -> Result<Turn, AcquireError> {
        let (number, index) = (place.queue as u16, place.ticket);
        let mut waker = Some(waker.clone());
        let mut shard = self.shard(number).lock();
        let Some(granted) = shard.waiters[index].granted else {
            core::mem::swap(&mut shard.waiters[index].waker, &mut waker);
            return Ok(Turn::Waits(place));
        };
        shard.waiters.remove(index);
        drop(shard);
        let lease = handle(number, granted);
        // Closing the table directly does not reach these queues. Each waiter finds out at its turn.
        if self.time.is_closed() {
            self.release(&lease);
            return Err(AcquireError::Closed);
        }
        Ok(Turn::Served(lease))
    }

    fn leave(&self, _: &Tenure<K>, place: Place) -> (Option<Grant>, Option<Waker>) {
        let (number, index) = (place.queue as u16, place.ticket);
        let waiter =
            self.update(number, |shard, now, deferred| shard.dequeue(index, now, deferred));
        (waiter.granted.map(|granted| handle(number, granted)), waiter.waker)
    }

    fn list_waiters(&self, _: &LeasesState<K>, holdings: Queues<'_, '_, K>) {
        let queues = self.shards.iter().flat_map(|shard| shard.lock().queues().collect::<Vec<_>>());
        let mut queues: HashMap<_, _> = queues.collect();
        for (key, mode, waiting) in holdings.filter(|(_, mode, _)| *mode != Mode::Plain) {
            let is_permit = matches!(mode, Mode::Permit { .. });
            *waiting = queues.remove(&(key.clone(), is_permit)).unwrap_or_default();
        }
    }

    fn stats(&self) -> Stats {
        self.shards.iter().fold(Stats::default(), |sum, shard| sum.plus(&shard.lock().stats()))
    }
}

impl<K: Key> Keeper for LocalSlots<K> {
    fn valid_for(&self, lease: &Grant) -> u64 {
        // Relaxed: as in `cache`.
        lease.seated().deadline.load(Ordering::Relaxed).saturating_sub(self.time.now())
    }

    fn renewable_for(&self, lease: &Grant) -> u64 {
        self.valid_for(lease)
    }

    fn excludes_for(&self, lease: &Grant) -> u64 {
        self.update(lease.seated().seat.shard, |shard, now, _| {
            let grant = shard.find(lease.seated().seat.index as usize, lease.token());
            grant.map_or(0, |(grant, _)| grant.deadline.saturating_add(1).saturating_sub(now))
        })
    }

    fn check(&self, lease: &Grant, ahead: u64) -> Result<Valid, Cause> {
        self.with_valid(lease, ahead, |grant, _, now| Valid {
            remaining: grant.deadline - now - ahead,
            closing: grant.is_revoked,
        })
    }

    fn renew(&self, lease: &Grant, term: u64, ahead: u64) -> Result<(), NotRenewed> {
        let rate = self.time.rate();
        let renewed = self.with_valid(lease, ahead, |grant, stats, now| {
            let remaining = rate.duration_floor(grant.deadline - now - ahead);
            if grant.is_revoked {
                return Err(NotRenewed::Revoked(remaining));
            }
            stats.renewals += 1;
            stats.renewal_remaining.record(remaining);
            grant.deadline = grant.deadline.max(now.saturating_add(term));
            Ok(())
        });
        renewed.unwrap_or_else(|lost| {
            self.shard(lease.seated().seat.shard).lock().stats.stale += 1;
            Err(NotRenewed::Lost(lost))
        })
    }

    fn revoke(&self, lease: &Grant, grace: Duration, ahead: u64) -> bool {
        let grace = self.time.ticks_at_most(grace);
        // First makes the lease outlast the grace.
        let _ = self.with_valid(lease, ahead, |grant, _, now| {
            if !grant.is_revoked {
                grant.deadline = grant.deadline.max(now.saturating_add(grace));
            }
        });
        let revoked = self.with_valid(lease, 0, |grant, stats, now| {
            stats.notices += u64::from(!grant.is_revoked);
            grant.is_revoked = true;
            grant.deadline = grant.deadline.min(now.saturating_add(grace));
        });
        revoked.is_ok()
    }

    fn release(&self, lease: &Grant) {
        let mut shard = self.shard(lease.seated().seat.shard).lock();
        cache(lease.seated(), 0);
        let released = shard.try_release(lease.seated().seat.index as usize, lease.token());
        drop(shard);
        if released.is_none() {
            self.release_slow(lease);
        }
    }
}
