//! How a thread gets one of its several keys: on the fast path, while it waits outside the key's queue, or in that queue.

use core::pin::pin;
use core::time::Duration;
use std::time::Instant;

use crate::key::Key;
use crate::leases::api::acquire::Acquire;
use crate::leases::api::acquired::{Acquired, CLOCK_EVERY};
use crate::leases::api::attempts::{Plan, Setback};
use crate::leases::api::lease::Lease;
use crate::leases::api::progress::Progress;
use crate::leases::common::error::AcquireError;
use crate::leases::fast_path::acquire::{self, Started, Unfinished};
use crate::leases::state::HolderState;
use crate::sync::convoy::{Backoff, Spin, block_for_lease};
use crate::sync::std_arc::Arc;
use crate::sync::time;
use crate::wait_queue::MaxWaiters;

/// The request for a key that has stayed held.
pub(super) struct Unserved<K: Key> {
    pub(super) request: Acquire<K>,
    /// That of its [`Spin`].
    convoy_key: Option<u32>,
}

/// The result for one key, or else its request.
pub(super) type Tried<K> = Progress<Result<Lease<K>, AcquireError>, Unserved<K>>;

impl<K: Key> Plan<K> {
    /// Returns whether a request for one of these keys alone would wait outside the queue.
    pub(super) fn may_wait_outside(&self, holder: &HolderState<K>) -> bool {
        let may_be_rejected =
            self.max_waiters != MaxWaiters::UNBOUNDED || self.limit == Some(Duration::ZERO);
        self.backoff == Backoff::Always && holder.leases.remote().is_none() && !may_be_rejected
    }

    /// Acquires a key of this process if it is free, or becomes free while the thread waits outside its queue.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn try_key(
        &self,
        holder: &Arc<HolderState<K>>,
        key: &K,
        until: Option<Instant>,
    ) -> Tried<K> {
        let started = match self.other {
            None => acquire::start_inline::<K, false>(holder.clone(), key.clone()),
            Some(other) => match (other.start)(holder, key.clone()) {
                Ok(started) => started,
                Err(error) => return Progress::Done(Err(error)),
            },
        };
        match started {
            Started::Held(held) => Progress::Done(Ok(Lease::new(held))),
            Started::Pending(start) => self.wait_outside(holder, start, until),
        }
    }

    /// Continues the request for a key that the fast path has not granted.
    #[inline(never)]
    fn wait_outside(
        &self,
        holder: &HolderState<K>,
        start: Unfinished<K>,
        until: Option<Instant>,
    ) -> Tried<K> {
        if !self.may_wait_outside(holder) {
            let asked = Acquire::resume(start, |mut request| {
                request.set_limits(self.zero_timeout(), self.max_waiters);
                request
            });
            return asked.map_pending(|request| Unserved { request, convoy_key: None });
        }
        // Nothing renews the earlier leases during a nap, and their age is checked only every `CLOCK_EVERY` keys. A spin
        // takes at most half of its limit, so that many spins take under a third of the term.
        let mut limit = holder.terms.granted / (2 * CLOCK_EVERY as u32);
        if let Some(until) = until {
            limit = limit.min(until.saturating_duration_since(time::now()));
        }
        let mut spin = Spin::new(Backoff::Always, Some(limit));
        let asked = Acquire::wait_outside(start, &mut spin);
        asked.map_pending(|request| Unserved { request, convoy_key: spin.key() })
    }
}

impl<K: Key> Unserved<K> {
    /// Blocks the thread in the key's queue, and keeps the earlier leases meanwhile.
    #[inline(never)]
    pub(super) fn wait(
        mut self,
        acquired: &mut Acquired<'_, K>,
        until: Option<Instant>,
    ) -> Result<Lease<K>, Setback> {
        let queued = pin!(acquired.during(&mut self.request));
        let Some(waited) = block_for_lease(queued, until, self.convoy_key) else {
            return Err(Setback::Failed(AcquireError::TimedOut));
        };
        // The wait ends early if one of the earlier leases is lost.
        let granted = waited?;
        granted.map_err(Setback::Failed)
    }
}
