//! A view of a lease for threads and tasks other than its work: it can check the lease, and not renew it.
#![cfg_attr(
    not(all(feature = "jobs", feature = "patterns")),
    allow(dead_code, reason = "the job queue and the patterns use the rest")
)]

use core::mem::offset_of;
use core::task::{Poll, Waker};
use core::time::Duration;
use core::{fmt, ptr};

use super::ended::{Ended, key_free};
use crate::id::{HolderId, Token};
use crate::idle::{Relay, Subject};
use crate::key::Key;
use crate::leases::common::error::{Cause, Lost};
use crate::leases::state::Tenure;
use crate::leases::state::holder::TenureData;
use crate::leases::state::loss_alarm::LossAlarm;
use crate::mem::prefetch::prefetch;
use crate::sync::std_arc::{Arc, Weak};
use crate::timers::Timebase;

/// A read-only handle to a lease, for other threads and tasks. Created by [`Lease::watch`](crate::Lease::watch).
///
/// It can check the lease and wait for its end, but cannot renew it, so it never keeps a hung worker's lease alive.
///
/// # Example
///
/// A background thread flushes the leader's output while the lease is valid:
///
/// ```
/// use leasehold::Leases;
/// use std::time::Duration;
///
/// let me = Leases::new().holder("ann", Duration::from_secs(5));
/// let lead = me.acquire("leader").wait()?;
/// let watch = lead.watch();
/// let flusher = std::thread::spawn(move || {
///     while let Ok(token) = watch.check() {
///         // Flush, with the token.
///         # let _ = token;
///     }
/// });
/// drop(lead);
/// flusher.join().unwrap();
/// # Ok::<(), leasehold::AcquireError>(())
/// ```
pub struct Watch<K: Key = String> {
    pub(in crate::leases) tenure: Tenure<K>,
}

impl<K: Key> Clone for Watch<K> {
    fn clone(&self) -> Self {
        Self { tenure: self.tenure.clone() }
    }
}

impl<K: Key> Watch<K> {
    pub(in crate::leases) fn new(tenure: Tenure<K>) -> Self {
        Self { tenure }
    }

    /// Returns the id of the request. Later requests reuse it.
    pub(crate) fn id(&self) -> HolderId {
        self.tenure.id()
    }

    /// Returns a number that no later request with the same id has.
    pub(crate) fn serial(&self) -> u64 {
        self.tenure.serial()
    }

    /// Returns whether this is a request that has no place in a queue, such as that of a thread which waits outside.
    pub(crate) fn is_outside_queue(&self) -> bool {
        self.tenure.state().is_untouched_request()
    }

    /// Returns the address of the lease's state, for [`prefetch`](Self::prefetch).
    pub(crate) fn address(&self) -> usize {
        ptr::from_ref::<TenureData<K>>(&self.tenure).addr()
    }

    /// Prefetches what [`check`](Self::check) and [`key`](Self::key) read of the lease at an address.
    #[inline(always)]
    pub(crate) fn prefetch(address: usize) {
        let state = ptr::without_provenance::<u8>(address);
        prefetch(state);
        prefetch(state.wrapping_add(offset_of!(TenureData<K>, key)));
    }

    /// Returns the token if the lease is valid. To validate a read, call this after reading: if it succeeds, the value
    /// was read under the lease.
    ///
    /// # Errors
    ///
    /// [`Lost`] if the lease has ended. A revoked lease is still valid during its grace period.
    #[inline]
    pub fn check(&self) -> Result<Token, Lost> {
        self.tenure.check()
    }

    /// Keeps the lease valid for another term, unless it is lost. A long call or a wait of the work continues.
    pub(crate) fn extend(&self) {
        _ = self.try_extend();
    }

    /// Does what [`extend`](Self::extend) does, and fails if the lease is lost or revoked.
    pub(crate) fn try_extend(&self) -> Result<Token, Lost> {
        self.tenure.extend()
    }

    /// Ends the lease because its holder is ended.
    pub(crate) fn end_for_holder(&self) {
        self.tenure.end_for_holder();
    }

    /// Returns a future that completes when the lease ends. A thread can [wait](Ended::wait) for it.
    pub fn ended(&self) -> Ended<K> {
        Ended::new(self.tenure.clone())
    }

    /// Returns why the lease ended, if its holder or another thread has noticed that it did. Uses no table.
    pub(crate) fn cause(&self) -> Option<Cause> {
        self.tenure.cause()
    }

    /// Returns whether the lease is being revoked, or was, as far as its holder has noticed.
    pub(crate) fn is_revoked(&self) -> bool {
        self.tenure.is_revoked() || self.cause() == Some(Cause::Revoked)
    }

    /// Returns for how many ticks the lease keeps others from its resource, if it is not renewed: up to an eighth of
    /// the term longer than it is valid. 0: the next request can be granted.
    pub(crate) fn excludes_for(&self) -> u64 {
        self.tenure.excludes_for()
    }

    /// Returns the lease's fencing token, whether or not it is valid.
    #[must_use]
    pub fn token(&self) -> Token {
        self.tenure.lease().token()
    }

    /// Returns the key.
    #[must_use]
    pub fn key(&self) -> &K {
        &self.tenure.key
    }

    /// Returns how long the lease stays valid, as [`Lease::remaining`](crate::Lease::remaining) does.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.tenure.remaining()
    }

    /// Registers a waker, which is woken once: when the lease is revoked or over. Returns the cause if the lease is
    /// over by now.
    ///
    /// The waker stays with the lease. When it is woken at the end, the table has not got the release yet: the next
    /// request is granted after the waker has returned.
    pub(crate) fn wake_when_over(&self, waker: &Waker) -> Option<Cause> {
        let cause = self.tenure.cause();
        cause.or_else(|| self.tenure.watch(&mut None, waker).cause())
    }

    /// See [`Tenure::set_alarm`].
    pub(crate) fn set_alarm(&self, alarm: &LossAlarm) -> u64 {
        self.tenure.set_alarm(alarm)
    }

    /// See [`Tenure::watch_for_alarm`].
    pub(crate) fn watch_for_alarm(self) {
        self.tenure.watch_for_alarm();
    }

    /// Revokes this lease, unless it has ended, and no later one on the resource.
    pub(crate) fn revoke(&self, grace: Duration) {
        self.tenure.revoke(grace);
    }

    /// Waits until the next request can be granted what this lease held.
    pub(crate) async fn key_free(self) {
        key_free(self.tenure).await;
    }

    /// See [`Keeper::pin`](crate::leases::state::grant::Keeper::pin).
    pub(crate) fn pin(&self) {
        self.tenure.holder.keeper().pin(self.tenure.lease());
    }

    /// See [`Keeper::poll_pinned`](crate::leases::state::grant::Keeper::poll_pinned).
    pub(crate) fn poll_pinned(&self, waker: &Waker) -> Poll<()> {
        self.tenure.holder.keeper().poll_pinned(self.tenure.lease(), waker)
    }

    /// Returns the name of the holder that has the resource at present, by this lease or by a later one.
    pub(crate) fn present_owner(&self) -> Option<Arc<str>> {
        self.tenure.holder.leases.owner(&self.tenure.key)
    }

    pub(crate) fn holder_name(&self) -> &str {
        &self.tenure.holder.name
    }

    /// Returns whether the lease is in the index, and valid at a tick. Runs no user code, and records no end.
    #[inline]
    pub(crate) fn is_valid_in_index(&self, now: u64) -> bool {
        let lease = self.tenure.indexed_in(self.tenure.state());
        lease.is_some_and(|lease| lease.deadline.load().valid_for(now) > 0 && !lease.has_left())
    }
}

/// For the renewals and waits of a job, which keep its lease together.
impl<K: Key> Watch<K> {
    /// Does what [`Lease::renew`](crate::Lease::renew) does. The caller excludes the lease's other renewals.
    #[inline]
    pub(crate) fn renew(&self) -> Result<Token, Lost> {
        self.tenure.renew()
    }

    /// Does what [`Lease::renew_for`](crate::Lease::renew_for) does. The caller excludes the lease's other renewals.
    pub(crate) fn renew_for(&self, limit: Duration) -> Result<Token, Lost> {
        self.tenure.renew_for(self.tenure.holder.leases.rate.ticks_floor(limit))
    }

    pub(crate) fn timebase(&self) -> &Arc<dyn Timebase> {
        &self.tenure.holder.leases.time
    }

    /// Returns for how many ticks a renewal makes the lease valid.
    pub(crate) fn validity(&self) -> u64 {
        self.tenure.holder.terms.enough
    }

    /// Returns whether the lease may end before its deadline, by the lapse of a wait. A revoked one has all of its grace.
    pub(crate) fn may_lapse(&self) -> bool {
        self.tenure.is_idle()
    }

    pub(crate) fn new_relay(&self, subject: Weak<dyn Subject>) -> Arc<Relay> {
        self.tenure.new_relay(subject)
    }

    pub(crate) fn expire(&self) {
        self.tenure.expire();
    }

    pub(crate) fn renew_once_more(&self, relay: &Relay, until: &dyn Fn() -> Option<u64>) {
        self.tenure.holder.renew_once_more(relay, until);
    }
}

impl<K: Key> fmt::Debug for Watch<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.tenure.fmt_as("Watch", f)
    }
}
