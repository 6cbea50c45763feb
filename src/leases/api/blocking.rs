//! The first attempt of a thread that waits for several leases.
//!
//! It takes the keys in the order of [`attempts`](super::attempts), but blocks for each on its own. So it can wait outside
//! each queue, and recognise a convoy there, as a request for one key does.
//!
//! It does not starve: each of those waits is bounded and ends in a FIFO queue, and any later attempt queues at once.

use core::ops::ControlFlow::{self, Break, Continue};
use core::pin::pin;
use core::time::Duration;
use std::time::Instant;

use super::acquire::Acquire;
use super::acquired::{Acquired, CLOCK_EVERY};
use super::attempts::{Granted, GrantedFor, Next, Plan, are_fresh, renew_in_time, start_with};
use super::composite::Composite;
use super::key_order::{KeyOrder, SortedKeys};
use super::lease::Lease;
use crate::key::Key;
use crate::leases::common::error::{AcquireError, Lost};
use crate::leases::fast_path::acquire::{self, Start};
use crate::leases::state::HolderState;
use crate::sync::convoy::{Backoff, Spin, block_for_lease};
use crate::sync::std_arc::Arc;
use crate::sync::time;
use crate::table::waiting::queues::MaxWaiters;

/// The request for a key that has stayed held.
struct Unserved<K: Key> {
    request: Acquire<K>,
    /// That of its [`Spin`].
    convoy_key: Option<u32>,
}

/// The result for one key, or else its request.
type Tried<K> = ControlFlow<Result<Lease<K>, AcquireError>, Unserved<K>>;

impl<K: Key> Plan<K> {
    /// Blocks the thread until it has all leases, or `until` has passed.
    #[inline]
    pub(super) fn wait<Keys: SortedKeys<K>>(
        &self,
        holder: &Arc<HolderState<K>>,
        keys: Keys,
        until: Option<Instant>,
    ) -> GrantedFor<K, Keys> {
        let started = start_with(
            holder,
            keys,
            |key| self.try_key(holder, key, until),
            |keys, leases, next| self.wait_for_rest(holder, keys, leases, next, until),
        );
        match started {
            Break(granted) => granted,
            Continue(granted) => granted.map(Keys::from_vec),
        }
    }

    /// Returns whether a request for one of these keys alone would wait outside the queue.
    fn may_wait_outside(&self, holder: &HolderState<K>) -> bool {
        let may_be_rejected =
            self.max_waiters != MaxWaiters::UNBOUNDED || self.limit == Some(Duration::ZERO);
        self.backoff == Backoff::Always && holder.leases.remote().is_none() && !may_be_rejected
    }

    /// Acquires a key of this process if it is free, or becomes free while the thread waits outside its queue.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn try_key(&self, holder: &Arc<HolderState<K>>, key: &K, until: Option<Instant>) -> Tried<K> {
        let started = match self.other {
            None => acquire::start_inline::<K, false>(holder.clone(), key.clone()),
            Some(other) => match (other.start)(holder, key.clone()) {
                Ok(started) => started,
                Err(error) => return Break(Err(error)),
            },
        };
        match started {
            Ok(held) => Break(Ok(Lease::new(held))),
            Err(start) => self.wait_outside(holder, start, until),
        }
    }

    /// Continues the request for a key that the fast path has not granted.
    #[inline(never)]
    fn wait_outside(
        &self,
        holder: &HolderState<K>,
        start: Start<K>,
        until: Option<Instant>,
    ) -> Tried<K> {
        if !self.may_wait_outside(holder) {
            let asked = Acquire::resume(start, |mut request| {
                request.set_limits(self.zero_timeout(), self.max_waiters);
                request
            });
            return asked.map_continue(|request| Unserved { request, convoy_key: None });
        }
        // Nothing renews the earlier leases during a nap, and their age is checked only every `CLOCK_EVERY` keys. A spin
        // takes at most half of its limit, so that many spins take under a third of the term.
        let mut limit = holder.terms.granted / (2 * CLOCK_EVERY as u32);
        if let Some(until) = until {
            limit = limit.min(until.saturating_duration_since(time::now()));
        }
        let mut spin = Spin::new(Backoff::Always, Some(limit));
        let asked = Acquire::wait_outside(start, &mut spin);
        asked.map_continue(|request| Unserved { request, convoy_key: spin.key() })
    }

    /// Continues from `leases` and `next`, where [`start_with`] has stopped.
    #[inline(never)]
    fn wait_for_rest(
        &self,
        holder: &Arc<HolderState<K>>,
        keys: KeyOrder<K>,
        leases: Vec<Lease<K>>,
        next: Option<Unserved<K>>,
        until: Option<Instant>,
    ) -> Granted<K> {
        if !self.may_wait_outside(holder) {
            let next = next.map(|next| Next::Plain(next.request));
            return Composite::from_boxed(self.into_rest(holder, keys, leases, next, None))
                .wait_until(until);
        }
        let mut acquired = Acquired::new(holder, leases);
        if let Ok(granted) = self.finish_attempt(holder, &keys, &mut acquired, next, until) {
            let mut all = granted?;
            keys.restore(&mut all);
            // A wait in a queue has made the earlier leases idle, which only a renewal ends.
            let is_ready = !acquired.has_waited() && are_fresh(holder, all.iter());
            if is_ready || renew_in_time(holder, &mut all) {
                // Drop the keys first: if one panics, a value that is being returned would leak.
                drop(keys);
                return Ok(all);
            }
        }
        drop(acquired);
        // A lease was lost, perhaps during a nap that ended late. So the next attempts queue at once.
        Composite::from_boxed(self.into_rest(holder, keys, Vec::new(), None, None))
            .wait_until(until)
    }

    /// Acquires the remaining keys in order. Fails with `Lost` if an earlier lease ends meanwhile.
    fn finish_attempt(
        &self,
        holder: &Arc<HolderState<K>>,
        keys: &KeyOrder<K>,
        acquired: &mut Acquired<'_, K>,
        mut next: Option<Unserved<K>>,
        until: Option<Instant>,
    ) -> Result<Granted<K>, Lost> {
        while let Some(key) = keys.get(acquired.len()) {
            let tried = match next.take() {
                Some(unserved) => Continue(unserved),
                None => self.try_key(holder, key, until),
            };
            let granted = match tried {
                Break(granted) => granted,
                Continue(unserved) => unserved.wait(acquired, until)?,
            };
            match granted {
                Ok(lease) => acquired.push(lease)?,
                Err(error) => return Ok(Err(error)),
            }
        }
        Ok(Ok(acquired.take()))
    }
}

impl<K: Key> Unserved<K> {
    /// Blocks the thread in the key's queue, and keeps the earlier leases meanwhile.
    #[inline(never)]
    fn wait(
        mut self,
        acquired: &mut Acquired<'_, K>,
        until: Option<Instant>,
    ) -> Result<Result<Lease<K>, AcquireError>, Lost> {
        let queued = pin!(acquired.during(&mut self.request));
        block_for_lease(queued, until, self.convoy_key).unwrap_or(Ok(Err(AcquireError::TimedOut)))
    }
}
