//! Permits and shared leases on a grantor. One with [pools](crate::grantor#pools) needs a single request. Any other
//! knows only exclusive leases, and gets the following steps.
//!
//! A key has one lease per *slot*, and a *gate*, whose queue puts the requests in FIFO order.
//!
//! - A permit or reader takes the gate, then any slot, and releases the gate.
//! - A writer takes the gate, then acquires and releases every slot to wait for the readers. The gate is its lease.
//!
//! A reader checks that it still has the gate after it got its slot, so every later writer finds that slot held. Readers
//! and writers both use the gate's token, which makes their tokens comparable.
//!
//! The gate counts as an offer: a request keeps it beyond its timeout, until it is polled or the gate's lease expires.
//!
//! All these leases are *provisional*, and so left out of reports and metrics, until one is returned to the caller.

use core::future::{Future, poll_fn, ready};
use core::hash::BuildHasher;
use core::pin::Pin;
use core::task::Poll;

use foldhash::fast::FixedState;

use super::driver::Remote;
use crate::grantor::Pool;
use crate::id::Token;
use crate::key::Key;
use crate::leases::api::acquire::Acquire;
use crate::leases::api::composite::{send, yield_once};
use crate::leases::api::lease::Lease;
use crate::leases::api::progress::Progress;
use crate::leases::common::error::{AcquireError, Cause, Lost};
use crate::leases::common::role::{MAX_REMOTE_HOLDERS, READER_MARK, Role};
use crate::leases::state::seam::{Composed, Options};
use crate::leases::state::{HolderState, Tenure};
use crate::sync::std_arc::Arc;
use crate::table::engine::first_try::FirstTry;
use crate::timers::TimeoutAt;
use crate::wait_queue::MaxWaiters;

/// How often a request that does not queue tries a gate that readers are passing through. It also stops after
/// the time of one [attempt](crate::grantor::Timing::attempt).
const GATE_TRIES: usize = 16 * MAX_REMOTE_HOLDERS;

const HELD: AcquireError = AcquireError::Held { by: None };

/// A lease, and the token with which its holder fences.
type Granted<K> = Result<(Lease<K>, Token), AcquireError>;

/// Serves a request for a permit, or for a shared or exclusive lease.
pub(super) fn compose<K: Key>(
    tenure: &Tenure<K>,
    options: Options<'_>,
    timeout: Option<TimeoutAt>,
) -> Composed<K> {
    let (role, queues) = (tenure.role(), options.queues);
    let rejection = match role {
        _ if options.max_waiters != MaxWaiters::UNBOUNDED => AcquireError::remote_max_waiters(),
        Role::Permit(last) if usize::from(last) >= MAX_REMOTE_HOLDERS => {
            AcquireError::invalid_limit(usize::from(last) + 1)
        }
        _ => {
            let (holder, key) = (tenure.holder.clone(), tenure.key.clone());
            let request = GatedRequest { holder, key, role, queues, timeout, waiting_since: None };
            return Box::pin(async {
                request.run().await.map(|(lease, token)| (lease.into_tenure(), token))
            });
        }
    };
    Box::pin(ready(Err(rejection)))
}

struct GatedRequest<K: Key> {
    holder: Arc<HolderState<K>>,
    key: K,
    role: Role,
    queues: bool,
    timeout: Option<TimeoutAt>,
    /// When the request first had to queue.
    waiting_since: Option<u64>,
}

impl<K: Key> GatedRequest<K> {
    async fn run(mut self) -> Granted<K> {
        if self.remote().pools {
            let role = self.role;
            let lease =
                if self.queues { self.request(role)?.await } else { self.try_request(role).await };
            if let Err(AcquireError::Held { .. }) = lease {
                return Err(HELD);
            }
            let lease = lease?;
            lease.tenure().confirm();
            return Ok(lease.with_token());
        }
        let result = loop {
            match self.attempt().await {
                Ok(result) => break result,
                // The gate was lost, and with it the place in the queue.
                Err(_) if self.queues => yield_once().await,
                Err(Lost { cause: Cause::HolderEnded, .. }) => {
                    break Err(AcquireError::HolderEnded);
                }
                Err(Lost { cause: Cause::Unreachable, .. }) => {
                    break Err(AcquireError::Unreachable);
                }
                Err(_) => break Err(HELD),
            }
        };
        match &result {
            Ok((lease, _)) => {
                self.remote().count_grant(lease.tenure().id(), self.waiting_since);
                lease.tenure().confirm();
            }
            Err(AcquireError::Held { .. }) => {
                self.remote().count(|stats| stats.refusals += 1);
                return Err(HELD);
            }
            Err(_) => {}
        }
        result
    }

    async fn attempt(&mut self) -> Result<Granted<K>, Lost> {
        if let (Role::Permit(_), false) = (self.role, self.queues) {
            // Without the gate, so that concurrent attempts do not reject each other while slots are free.
            return Ok(self.try_slot().await.map(Lease::with_token));
        }
        let role = match self.role {
            Role::Permit(_) => Role::PermitGate,
            Role::Shared(_) => Role::SharedGate,
            writer => writer,
        };
        let mut gate = match self.try_request(role).await {
            Ok(gate) => gate,
            Err(error) => return Ok(Err(error)),
        };
        if self.role == Role::Exclusive {
            let drained = gate.renew_until(self.drain()).await?;
            gate.renew()?;
            return Ok(drained.map(|()| gate.with_token()));
        }
        let slot = gate.renew_until(self.slot()).await?;
        let token = gate.check()?;
        Ok(slot.map(|slot| (slot, token)))
    }

    /// Asks without queueing, and then queues if this request does. Otherwise it retries while readers pass the gate.
    async fn try_request(&mut self, role: Role) -> Result<Lease<K>, AcquireError> {
        // With pools, a rejection without a name means that the slots are taken.
        let retries_unnamed = !self.remote().pools;
        let patience = self.remote().grantor.timing().attempt();
        let until = self.now().saturating_add(self.holder.time().rate().ticks_floor(patience));
        for _ in 0..GATE_TRIES {
            match self.request(role)?.if_free().await {
                Err(error) if self.waits_after(&error) => return self.request(role)?.await,
                // A reader is about to release the gate, or the grantor is handing it over.
                Err(AcquireError::Held { by })
                    if by.as_ref().map_or(retries_unnamed, |by| by.ends_with(READER_MARK))
                        && self.now() < until =>
                {
                    yield_once().await;
                }
                result => return result,
            }
        }
        Err(HELD)
    }

    /// Takes a free slot, or queues for all of them and keeps the first.
    async fn slot(&mut self) -> Result<Lease<K>, AcquireError> {
        match self.try_slot().await {
            Err(error) if self.waits_after(&error) => {}
            result => return result,
        }
        let requests = self.slots().into_iter().map(|slot| self.request(slot));
        first_of(&mut requests.collect::<Result<_, _>>()?).await
    }

    /// Guesses a free slot, and then looks up the others. It never holds two, which could reject another request.
    async fn try_slot(&self) -> Result<Lease<K>, AcquireError> {
        let mut slots = self.slots();
        let guess =
            FixedState::default().hash_one((&*self.holder.name, self.now())) as usize % slots.len();
        slots.rotate_left(guess);
        match self.request(slots[0])?.if_free().await {
            Err(AcquireError::Held { .. }) => {}
            result => return result,
        }
        let find = |&slot| (slot, self.remote().find(self.key.clone(), slot));
        for (slot, owner) in slots[1..].iter().map(find).collect::<Vec<_>>() {
            if owner.await.map_err(|_| AcquireError::Unreachable)?.is_none() {
                match self.request(slot)?.if_free().await {
                    Err(AcquireError::Held { .. }) => {}
                    result => return result,
                }
            }
        }
        Err(HELD)
    }

    /// Waits until every slot has been free once. Looking them up would not do: a grantor can withhold an expired slot
    /// while its reader's guarded transaction runs.
    async fn drain(&mut self) -> Result<(), AcquireError> {
        let mut sent = Vec::new();
        for slot in self.slots() {
            sent.push((slot, send(self.request(slot)?.if_free())));
        }
        let mut held = Vec::new();
        for (slot, response) in sent {
            match response.await {
                Ok(free) => drop(free),
                Err(error) if self.waits_after(&error) => held.push(self.request(slot)?),
                Err(error) => return Err(error),
            }
        }
        while !held.is_empty() {
            drop(first_of(&mut held).await?);
        }
        Ok(())
    }

    /// Returns whether the request queues after a failed attempt, and counts its first wait.
    fn waits_after(&mut self, error: &AcquireError) -> bool {
        let is_held = matches!(error, AcquireError::Held { .. });
        if self.queues && is_held && self.waiting_since.is_none() {
            self.waiting_since = Some(self.now());
            self.remote().count(|stats| {
                stats.refusals += 1;
                stats.waits += 1;
                stats.waiting += 1;
            });
        }
        self.queues && (is_held || *error == AcquireError::Unreachable)
    }

    fn slots(&self) -> Vec<Role> {
        match self.role {
            Role::Permit(last) => (0..=last).map(Role::Permit).collect(),
            _ => (0..Pool::MAX_SLOTS).map(Role::Shared).collect(),
        }
    }

    fn request(&self, role: Role) -> Result<Acquire<K>, AcquireError> {
        let tenure = Tenure::provisional(self.holder.clone(), self.key.clone(), role);
        match Acquire::after(tenure, FirstTry::Skipped) {
            Progress::Pending(request) => Ok(match self.timeout {
                Some(timeout) => request.timeout(timeout.rest(self.holder.time())),
                None => request,
            }),
            // Without an attempt, only a rejection ends the request.
            Progress::Done(done) => Err(done.err().unwrap_or(HELD)),
        }
    }

    fn remote(&self) -> &Remote<K> {
        self.holder.leases.connection().expect("`source` has checked it")
    }

    fn now(&self) -> u64 {
        self.holder.time().now()
    }
}

impl<K: Key> Drop for GatedRequest<K> {
    fn drop(&mut self) {
        // In a forked child, the wait is part of the parent's metrics.
        if self.waiting_since.is_some() && !self.remote().state.is_inherited() {
            self.remote().count(|stats| stats.waiting -= 1);
        }
    }
}

/// Waits for any of the requests, and removes it.
async fn first_of<K: Key>(requests: &mut Vec<Acquire<K>>) -> Result<Lease<K>, AcquireError> {
    poll_fn(|cx| {
        for index in 0..requests.len() {
            if let Poll::Ready(result) = Pin::new(&mut requests[index]).poll(cx) {
                drop(requests.swap_remove(index));
                return Poll::Ready(result);
            }
        }
        Poll::Pending
    })
    .await
}
