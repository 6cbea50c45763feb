//! Revoking a lease, and taking it over.

use core::time::Duration;

use super::marks::{HAS_CLEANUP, REVOKED, TAKEN};
use crate::holder::state::holder::Tenure;
use crate::store::key::Key;
use crate::sync::atomic::Ordering;
use crate::sync::panics;

impl<K: Key> Tenure<K> {
    /// Revokes this lease, and no later one on the resource. `false`: it is over.
    pub(crate) fn revoke(&self, grace: Duration) -> bool {
        let terms = &self.holder.terms;
        self.keep_began();
        // The deadline is later by the margin, so that the holder has all of the grace.
        let granted = grace.saturating_add(terms.margin_time);
        // Mark the cause first, or a concurrent check could report `Expired`. A remote lease
        // is marked only when the grantor has confirmed the revocation.
        let marks_first = self.lease().as_remote().is_none() && self.left().is_ok();
        // Relaxed: the keeper's revocation releases the mark to a thread that finds the lease ended.
        let is_first =
            marks_first && self.state.fetch_or(REVOKED, Ordering::Relaxed) & REVOKED == 0;
        let is_revoked = self.holder.keeper().revoke(self.lease(), granted, terms.margin);
        if is_first {
            if !is_revoked {
                // Relaxed: the mark only names the cause.
                self.state.fetch_and(!REVOKED, Ordering::Relaxed);
            } else if self.state() & HAS_CLEANUP != 0 {
                self.wake_watchers();
            }
        }
        if is_revoked {
            if let (true, Some(index)) = (self.is_short(), &self.holder.leases.short) {
                let time = self.holder.time();
                index.scan_at(time.now().saturating_add(time.ticks_at_most(granted) + 1));
            }
            #[cfg(feature = "tracing")]
            let _after_waking = crate::sync::log::Postpone::new();
            #[cfg(feature = "tracing")]
            self.trace_revocation(grace);
            self.note_revocation();
            self.report_end();
        }
        is_revoked
    }

    /// Records that the lease is being revoked, and wakes the futures that wait for its end or for an event.
    pub(crate) fn note_revocation(&self) {
        // Relaxed: a watcher registers with a read-modify-write of the same word. Either it sees `REVOKED`, or this
        // sees its `HAS_CLEANUP` and wakes it.
        let state = self.state.fetch_or(REVOKED, Ordering::Relaxed);
        if state & REVOKED == 0 && state & HAS_CLEANUP != 0 {
            self.wake_watchers();
        }
    }

    /// Marks a lease that is about to be taken over, so that a check which finds it replaced reports [`Cause::Taken`].
    /// Dropping the result ends the lease if it was replaced, and otherwise removes the mark.
    pub(crate) fn begin_takeover(&self) -> impl Sized {
        struct Taking<'a, K: Key>(&'a Tenure<K>);
        impl<K: Key> Drop for Taking<'_, K> {
            fn drop(&mut self) {
                panics::in_drop(|| {
                    if self.0.left().is_ok() {
                        // Relaxed: the mark only names the cause.
                        self.0.state.fetch_and(!TAKEN, Ordering::Relaxed);
                    }
                });
            }
        }
        // Relaxed: the CAS in the table releases the mark to a thread that finds the lease replaced.
        self.state.fetch_or(TAKEN, Ordering::Relaxed);
        Taking(self)
    }
}
