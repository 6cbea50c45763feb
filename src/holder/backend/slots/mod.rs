//! The in-process backend for permits and for shared and exclusive leases.
//!
//! A word of the table has room for one holder, so these leases live beside it, in shards with a lock each. They use the
//! table's clock, sweeper and limits on terms. Every decision is made under the lock. A handle only caches its deadline,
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
use std::io;
use std::task::Wake;

use crossbeam_utils::CachePadded;

use self::shard::{Deferred, Grant, Shard};
use super::{AnyTable, BaseTable, QueuePlace, Request, SlotTable, Turn, acquire_error};
use crate::error::{Lost, RenewError, TryAcquireError};
use crate::holder::error::AcquireError;
use crate::holder::role::{Mode, Role};
use crate::id::HolderId;
use crate::monitor::stats::Stats;
use crate::store::handle::{Handle, Seat, Valid};
use crate::store::hash::Hash;
use crate::store::hasher::DefaultHashBuilder;
use crate::store::key::Key;
use crate::sync::Lock;
use crate::sync::atomic::Ordering;
use crate::sync::std_arc::{Arc, Weak};

const SHARDS: usize = if cfg!(any(leasehold_loom, leasehold_shuttle)) { 1 } else { 64 };

pub(crate) struct LocalSlots<K> {
    table: Arc<dyn AnyTable<K>>,
    hasher: DefaultHashBuilder,
    own: Weak<Self>,
    shards: [Box<CachePadded<Lock<Shard<K>>>>; SHARDS],
}

#[inline(always)]
fn handle<K>(shard: u16, (index, grant): (usize, Grant)) -> Handle<K> {
    let seat = Seat { shard, index: index as u32, slot: grant.slot };
    Handle::seated(grant.token, HolderId::UNUSED, seat, grant.deadline)
}

/// Sets the cached deadline. The caller holds the shard's lock.
#[inline(always)]
fn cache<K>(lease: &Handle<K>, deadline: u64) {
    // Relaxed: it publishes nothing else, and the lock orders it before the next grant.
    lease.unshared_state().store(deadline, Ordering::Relaxed);
}

impl<K: Key> LocalSlots<K> {
    pub(crate) fn new(table: Arc<dyn AnyTable<K>>) -> Arc<Self> {
        let rate = table.base().rate();
        let shards = array::from_fn(|_| Box::new(Lock::new(Shard::new(rate)).into()));
        let hasher = DefaultHashBuilder::default();
        Arc::new_cyclic(|own| Self { table, hasher, own: own.clone(), shards })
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
        let result = change(&mut shard, self.base().now(), &mut deferred);
        self.arm(number, &mut shard);
        result
    }

    /// Makes sure that the sweeper comes for the shard's first check.
    #[inline(always)]
    fn arm(&self, number: u16, shard: &mut Shard<K>) {
        if shard.first_check() < shard.timer_at {
            self.set_timer(number, shard);
        }
    }

    #[cold]
    fn set_timer(&self, number: u16, shard: &mut Shard<K>) {
        shard.timer_at = shard.first_check();
        let sweep = Waker::from(Arc::new(Sweep(self.own.clone(), number)));
        if let Some(later) = shard.timer.replace(self.base().wake_at(shard.timer_at + 1, sweep)) {
            self.base().forget(later);
        }
    }

    /// Changes a grant that is valid `ahead` ticks from now. Otherwise marks it as expired.
    fn with_valid<R>(
        &self,
        lease: &Handle<K>,
        ahead: u64,
        change: impl FnOnce(&mut Grant, &mut Stats, u64) -> R,
    ) -> Result<R, Lost> {
        let index = lease.seat().index as usize;
        self.update(lease.seat().shard, |shard, now, _| {
            cache(lease, 0);
            let (grant, stats) = shard.find(index, lease.token()).ok_or(Lost::Expired)?;
            grant.is_expired |= grant.deadline <= now.saturating_add(ahead);
            if grant.is_expired {
                return Err(Lost::Expired);
            }
            let result = change(grant, stats, now);
            let deadline = grant.deadline;
            cache(lease, if grant.is_revoked { 0 } else { deadline });
            shard.check_by(index, deadline);
            Ok(result)
        })
    }

    /// Converts a time to ticks, up to the table's longest term.
    fn ticks(&self, time: Duration) -> u64 {
        self.base().rate().ticks_floor(match self.base().term_ticks(time) {
            Err(TryAcquireError::TermTooLong { max, .. }) => max,
            _ => time,
        })
    }

    /// Releases a lease that others wait for, or that may have expired.
    #[inline(never)]
    fn release_slow(&self, lease: &Handle<K>) {
        let index = lease.seat().index as usize;
        self.update(lease.seat().shard, |shard, now, deferred| {
            cache(lease, 0);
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

impl<K: Key> SlotTable<K> for LocalSlots<K> {
    fn table(&self) -> &(dyn AnyTable<K> + 'static) {
        self
    }

    fn first_try(&self, key: &K, role: Role, term: u64, cell: &mut MaybeUninit<Handle<K>>) -> bool {
        let (number, hash) = self.locate(key, role);
        let mut shard = self.shard(number).lock();
        let Some(now) = self.base().now_if_granting(term) else { return false };
        let pool = shard.pools.find_or_insert(hash, key);
        let Some(granted) = shard.try_grant(pool, role, now.saturating_add(term)) else {
            return false;
        };
        self.arm(number, &mut shard);
        cell.write(handle(number, granted));
        true
    }

    fn dismiss(&self, place: QueuePlace) -> (Option<Handle<K>>, Option<Waker>) {
        let QueuePlace::Slots { shard: number, index } = place else {
            unreachable!("`ask` made it")
        };
        let waiter =
            self.update(number, |shard, now, deferred| shard.dequeue(index, now, deferred));
        (waiter.granted.map(|granted| handle(number, granted)), waiter.waker)
    }

    fn list_waiters(&self, holdings: &mut dyn Iterator<Item = (&K, Mode, &mut Vec<Arc<str>>)>) {
        let queues = self.shards.iter().flat_map(|shard| shard.lock().queues().collect::<Vec<_>>());
        let mut queues: HashMap<_, _> = queues.collect();
        for (key, mode, waiting) in holdings.filter(|(_, mode, _)| *mode != Mode::Plain) {
            let is_permit = matches!(mode, Mode::Permit { .. });
            *waiting = queues.remove(&(key.clone(), is_permit)).unwrap_or_default();
        }
    }
}

impl<K: Key> AnyTable<K> for LocalSlots<K> {
    #[inline(always)]
    fn base(&self) -> &dyn BaseTable<K> {
        self.table.base()
    }

    fn start_sweeper(self: Arc<Self>) -> io::Result<()> {
        self.table.clone().start_sweeper()
    }

    fn try_acquire(&self, _: &K, _: HolderId, _: Duration) -> Result<Handle<K>, TryAcquireError> {
        unreachable!("a request with a role continues with `ask`")
    }

    fn ask(&self, request: Request<'_, K>, waker: &Waker) -> Result<Turn<K>, AcquireError> {
        let Request { key, role, holder, queues, .. } = request;
        let term = self.base().term_ticks(request.term).map_err(acquire_error)?;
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
            self.base().may_wait()?;
            let index = shard.enqueue(pool, (holder.clone(), role, term), waker.take(), now);
            Ok(Turn::Waits(QueuePlace::Slots { shard: number, index }))
        })
    }

    fn turn(&self, place: QueuePlace, waker: &Waker) -> Result<Turn<K>, AcquireError> {
        let QueuePlace::Slots { shard: number, index } = place else {
            unreachable!("`ask` made it")
        };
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
        if self.base().is_closed() {
            self.release(&lease);
            return Err(AcquireError::Closed);
        }
        Ok(Turn::Granted(lease))
    }

    fn leave(&self, place: QueuePlace) -> Option<Handle<K>> {
        self.dismiss(place).0
    }

    fn valid_for(&self, lease: &Handle<K>) -> u64 {
        // Relaxed: as in `cache`.
        lease.unshared_state().load(Ordering::Relaxed).saturating_sub(self.base().now())
    }

    fn renewable_for(&self, lease: &Handle<K>) -> u64 {
        self.valid_for(lease)
    }

    fn excludes_for(&self, lease: &Handle<K>) -> u64 {
        self.update(lease.seat().shard, |shard, now, _| {
            let grant = shard.find(lease.seat().index as usize, lease.token());
            grant.map_or(0, |(grant, _)| grant.deadline.saturating_add(1).saturating_sub(now))
        })
    }

    fn check(&self, lease: &Handle<K>, ahead: u64) -> Result<Valid, Lost> {
        self.with_valid(lease, ahead, |grant, _, now| Valid {
            remaining: grant.deadline - now - ahead,
            closing: grant.is_revoked,
        })
    }

    fn renew(&self, lease: &Handle<K>, term: Duration, ahead: u64) -> Result<(), RenewError> {
        let (rate, term) = (self.base().rate(), self.ticks(term));
        let renewed = self.with_valid(lease, ahead, |grant, stats, now| {
            let remaining = rate.duration_floor(grant.deadline - now - ahead);
            if grant.is_revoked {
                return Err(RenewError::Closing { remaining });
            }
            stats.renewals += 1;
            stats.renewal_remaining.record(remaining);
            grant.deadline = grant.deadline.max(now.saturating_add(term));
            Ok(())
        });
        renewed.unwrap_or_else(|lost| {
            self.shard(lease.seat().shard).lock().stats.stale += 1;
            Err(RenewError::Lost(lost))
        })
    }

    fn extend_for_grace(&self, lease: &Handle<K>, term: Duration, ahead: u64) {
        let term = self.ticks(term);
        let _ = self.with_valid(lease, ahead, |grant, _, now| {
            if !grant.is_revoked {
                grant.deadline = grant.deadline.max(now.saturating_add(term));
            }
        });
    }

    fn revoke_own(&self, lease: &Handle<K>, _: &K, grace: Duration) -> bool {
        let grace = self.ticks(grace);
        let revoked = self.with_valid(lease, 0, |grant, stats, now| {
            stats.notices += u64::from(!grant.is_revoked);
            grant.is_revoked = true;
            grant.deadline = grant.deadline.min(now.saturating_add(grace));
        });
        revoked.is_ok()
    }

    fn release(&self, lease: &Handle<K>) {
        let mut shard = self.shard(lease.seat().shard).lock();
        cache(lease, 0);
        let released = shard.try_release(lease.seat().index as usize, lease.token());
        drop(shard);
        if released.is_none() {
            self.release_slow(lease);
        }
    }

    fn stats(&self) -> Stats {
        self.shards.iter().fold(Stats::default(), |sum, shard| sum.plus(&shard.lock().stats()))
    }

    fn close(&self) {
        self.table.close();
    }
}

/// Reclaims the expired grants of a shard when its timer fires.
struct Sweep<K>(Weak<LocalSlots<K>>, u16);

impl<K: Key> Wake for Sweep<K> {
    fn wake(self: Arc<Self>) {
        let Some(slots) = self.0.upgrade() else { return };
        slots.update(self.1, |shard, now, deferred| {
            shard.expire(now, deferred);
            shard.reset().into_iter().for_each(|timer| slots.base().forget(timer));
        });
    }
}
