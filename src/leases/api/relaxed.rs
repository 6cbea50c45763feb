//! The first attempt of a thread that has asked for [`relaxed_fifo`](super::acquire_all::AcquireAll::relaxed_fifo).
//!
//! It takes the keys in the order of [`attempts`](super::attempts), but blocks for each on its own. So it can wait outside
//! each queue, and recognise a convoy there, as a request for one key does.

use core::ops::ControlFlow::{Break, Continue};
use core::pin::pin;
use std::time::Instant;

use super::acquire::Acquire;
use super::acquired::Acquired;
use super::attempts::{Granted, Plan, are_fresh, renew_in_time};
use super::composite::Composite;
use super::lease::Lease;
use crate::key::Key;
use crate::leases::common::error::{AcquireError, Lost};
use crate::leases::fast_path::acquire::{self, Start};
use crate::leases::state::HolderState;
use crate::sync::convoy::{Backoff, Spin, block_for_lease};
use crate::sync::std_arc::Arc;
use crate::sync::time;
use crate::table::waiting::queues::MaxWaiters;

impl<K: Key> Plan<K> {
    /// Returns whether a request for one of these keys alone would wait outside the queue.
    pub(super) fn may_wait_outside(&self, holder: &HolderState<K>) -> bool {
        let is_plain_and_local = self.ask_other.is_none() && holder.leases.remote().is_none();
        let may_be_rejected = self.max_waiters != MaxWaiters::UNBOUNDED
            || self.limit.is_some_and(|limit| limit.is_zero());
        is_plain_and_local && !may_be_rejected
    }

    /// Blocks the thread until it has all leases, or `until` has passed.
    #[inline(never)]
    pub(super) fn wait_relaxed(
        self,
        holder: &Arc<HolderState<K>>,
        until: Option<Instant>,
    ) -> Granted<K> {
        let mut acquired = Acquired::new(holder, Vec::with_capacity(self.keys.len()));
        if let Ok(granted) = self.attempt_relaxed(holder, &mut acquired, until) {
            let mut all = granted?;
            self.keys.restore(&mut all);
            // A wait in a queue has made the earlier leases idle, which only a renewal ends.
            let is_ready = !acquired.has_waited() && are_fresh(holder, &all);
            if is_ready || renew_in_time(holder, &mut all) {
                // Drop the keys first: if one panics, a value that is being returned would leak.
                drop(self);
                return Ok(all);
            }
        }
        drop(acquired);
        // A lease was lost, perhaps during a nap, when nothing renews it. So the next attempts queue at once.
        Composite::from_boxed(self.into_rest(holder, Vec::new(), None)).wait_until(until)
    }

    /// Acquires the keys in order. Fails with `Lost` if an earlier lease ends meanwhile.
    fn attempt_relaxed(
        &self,
        holder: &Arc<HolderState<K>>,
        acquired: &mut Acquired<'_, K>,
        until: Option<Instant>,
    ) -> Result<Granted<K>, Lost> {
        while let Some(key) = self.keys.get(acquired.len()) {
            let granted = match acquire::start_inline::<K, false>(holder.clone(), key.clone()) {
                Ok(held) => Ok(Lease::new(held)),
                Err(start) => wait_for_key(start, acquired, until)?,
            };
            match granted {
                Ok(lease) => acquired.push(lease)?,
                Err(error) => return Ok(Err(error)),
            }
        }
        Ok(Ok(acquired.take()))
    }
}

/// Blocks the thread for a key that the fast path has not granted.
#[inline(never)]
fn wait_for_key<K: Key>(
    start: Start<K>,
    acquired: &mut Acquired<'_, K>,
    until: Option<Instant>,
) -> Result<Result<Lease<K>, AcquireError>, Lost> {
    // 1. Wait outside the queue, for at most half of the time that is left.
    let left = until.map(|until| until.saturating_duration_since(time::now()));
    let mut spin = Spin::new(Backoff::Always, left);
    let mut request = match Acquire::wait_outside(start, &mut spin) {
        Break(granted) => return Ok(granted),
        Continue(request) => request,
    };

    // 2. Queue, and keep the earlier leases meanwhile.
    let queued = pin!(acquired.during(&mut request));
    block_for_lease(queued, until, spin.key()).unwrap_or(Ok(Err(AcquireError::TimedOut)))
}
