//! The end of a request or a lease, in five steps:
//!
//! 1. The state gets the cause.
//! 2. The futures that wait for the end are woken.
//! 3. The end is sent to the readers of ends.
//! 4. The keeper gets the release, and the next request is granted.
//! 5. The tenure is settled: its backend has nothing of it any more.

use core::mem;

use super::marks::{
    ASKING, AWAITED_BY_READERS, DISMISSED, GRANTED, HAS_CLEANUP, HAS_NOTES, HELD, PHASE,
    PROVISIONAL, QUEUED, RENEWED_IN_BACKGROUND, REPORTS_END, SENDING, SETTLED, SHORT, UNLISTED,
    cause_in, dismissed, ended,
};
use crate::holder::common::end_event::End;
use crate::holder::common::error::Cause;
use crate::holder::index::short_lease::Ending;
use crate::holder::state::holder::Tenure;
use crate::store::key::Key;
use crate::store::stripes::Counter;
use crate::sync::atomic::Ordering;
use crate::sync::panics;
use crate::sync::wake::wake_all;

/// The tick at which a lease was ended, if the clock was read for that.
pub(crate) struct EndedAt(Option<u64>);

/// [Settles](Tenure::settle) a tenure when it is dropped, also if the code of a key panics.
pub(super) struct Settle<'a, K: Key>(pub(super) &'a Tenure<K>);

impl<K: Key> Drop for Settle<'_, K> {
    fn drop(&mut self) {
        self.0.settle();
    }
}

/// Records that an end was sent when it is dropped, also if the code of a key panics.
struct Sent<'a, K: Key>(&'a Tenure<K>);

impl<K: Key> Drop for Sent<'_, K> {
    #[inline]
    fn drop(&mut self) {
        // Acquire: pairs with `close`, whose count of this end must precede the subtraction. If `close` finds the end sent
        // instead, a reader's lock of the outbox cannot precede the sender's, or that load would have read from its future.
        if self.0.state.fetch_and(!SENDING, Ordering::Acquire) & AWAITED_BY_READERS != 0 {
            drop(self.0.holder.leases.readers.take_pending());
        }
    }
}

impl<K: Key> Tenure<K> {
    /// Ends a valid lease as released with one CAS, if nothing watches it. The caller then calls
    /// [`release_at`](Self::release_at) with the result. `None`: nothing has changed, and it uses [`end`](Self::end).
    #[inline(always)]
    pub(crate) fn end_plainly(&self) -> Option<EndedAt> {
        let state = self.state();
        // The marks from `SHORT` on do not concern the end.
        if state & (SHORT - 1) & !(HAS_NOTES | UNLISTED | RENEWED_IN_BACKGROUND) != HELD | GRANTED {
            return None;
        }
        let (lease, released) = (self.granted_in(state)?, ended(state, Cause::Released).0);
        let (left, at) = match lease.short().filter(|it| it.is_in_index()) {
            Some(short) => {
                let now = self.holder.time().now();
                (short.deadline.load().valid_for(now), Some(now))
            }
            None => (self.holder.keeper().valid_for(lease), None),
        };
        // Release: as in `state`. Relaxed on failure: the caller starts again.
        let end =
            || self.state.compare_exchange(state, released, Ordering::Release, Ordering::Relaxed);
        (left > self.holder.terms.margin && end().is_ok()).then_some(EndedAt(at))
    }

    /// Ends the request or the lease for its holder. The caller releases it. `Err`: it was over before,
    /// and that cause stays.
    pub(crate) fn end(&self, cause: Cause) -> Result<(), Cause> {
        self.end_from(cause, |_| true)
    }

    /// Ends the request, unless it was granted.
    pub(crate) fn end_if_asking(&self, cause: Cause) -> Result<(), Cause> {
        self.end_from(cause, |state| state & PHASE == ASKING)
    }

    /// Ends the request or the lease because its holder is ended, and releases it.
    pub(crate) fn end_for_holder(&self) {
        /// Releases the lease also if the code of a key panics, of which readers of ends are sent a clone.
        pub(in crate::holder) struct Release<'a, K: Key>(&'a Tenure<K>);
        impl<K: Key> Drop for Release<'_, K> {
            fn drop(&mut self) {
                if self.0.granted().is_some() {
                    let _settle = Settle(self.0);
                    self.0.release();
                }
            }
        }
        let release = Release(self);
        if self.end(Cause::HolderEnded).is_err() {
            // It was over before, and is released by the thread that ended it.
            mem::forget(release);
        }
    }

    /// Gives back a lease that has ended: step 4. A destructor may call this.
    pub(crate) fn release(&self) {
        panics::in_drop(|| self.release_at(EndedAt(None)));
    }

    /// Like [`release`](Self::release), for a caller that may have read the clock.
    #[inline(always)]
    pub(crate) fn release_at(&self, EndedAt(now): EndedAt) {
        let lease = self.lease();
        match (lease.short(), now) {
            // An expiry that a concurrent check finds after the end would only change a metric.
            (Some(short), Some(now)) if self.try_end_in_index(short, Ending::Released, || now) => {
                self.holder.leases.index().stripes().add(Counter::Release, 1);
            }
            (Some(short), _) if self.release_short(short) => {}
            _ => self.holder.keeper().release(lease),
        }
    }

    /// Ends the request or the lease if `may` allows that for its state: steps 1 to 3.
    fn end_from(&self, cause: Cause, may: impl Fn(u64) -> bool) -> Result<(), Cause> {
        let (readers, flags) = (&self.holder.leases.readers, &self.holder.leases.flags);
        let mut sending = 0;
        // 1. Store the cause, unless there is one.
        let end = |state| {
            // A short lease is published before its request marks it.
            let is_reported = state & REPORTS_END != 0 || state & SHORT != 0 && flags.is_watched();
            sending = if is_reported { SENDING } else { 0 };
            (cause_in(state).is_none() && may(state))
                .then(|| dismissed(ended(state, cause).0) | sending)
        };
        // AcqRel, Acquire: as in `state`.
        let done = self.state.fetch_update(Ordering::AcqRel, Ordering::Acquire, end);
        if let Ok(state) = done {
            let _sent = (sending | state & AWAITED_BY_READERS != 0).then(|| Sent(self));
            // 2. Wake the futures that wait for the end.
            if state & HAS_CLEANUP != 0 {
                self.clean_up();
            }
            if state & QUEUED != 0 {
                // SAFETY: this thread dismissed it.
                let waker = unsafe { self.leave_queue() };
                // A future that gives up needs no wake-up.
                wake_all(waker.filter(|_| cause != Cause::Released));
            }
            #[cfg(feature = "tracing")]
            if state & (PHASE | PROVISIONAL) == HELD {
                self.trace_loss(ended(state, cause).1);
            }
            // 3. Report the end.
            if sending != 0 {
                if flags.is_recorded() {
                    self.record_end();
                }
                if state & (PHASE | PROVISIONAL) == HELD {
                    let (key, holder) = (self.key.clone(), self.holder.shared_name());
                    let (token, cause) = (self.lease().token(), ended(state, cause).1);
                    readers.send(End { key, holder, token, cause, mode: self.mode() }, flags);
                }
            }
        }
        done.map(drop).map_err(|state| cause_in(state).unwrap_or(cause))
    }

    /// Drops the reference of the request's future or of the lease, which has left nothing in the table.
    #[inline(always)]
    pub(crate) fn leave(self) {
        if let Some(shared) = self.drop_if_unique() {
            shared.leave_shared();
        }
    }

    #[inline(never)]
    fn leave_shared(self) {
        // The thread that dismissed a request may still be releasing its grant, and settles it then.
        if self.state() & DISMISSED == 0 {
            self.settle();
        }
    }

    /// Records that nothing is left of the tenure in the table, and wakes the futures that wait for that.
    fn settle(&self) {
        // Release: a thread that finds the mark finds the resource released.
        if self.state.fetch_or(SETTLED, Ordering::Release) & HAS_CLEANUP != 0 {
            self.wake_watchers();
        }
    }
}
