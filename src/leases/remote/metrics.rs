//! The metrics of remote leases, with the meanings that they have in process.

use super::tenure::{RemoteTenure, Stage};
use crate::clock::TickRate;
use crate::id::SourceId;
use crate::leases::common::error::Cause;
use crate::monitor::stats::Stats;

/// The metrics of one connection. Updated under the lock of its state.
pub(super) struct Metrics {
    pub(super) stats: Stats,
    rate: TickRate,
}

impl Metrics {
    pub(super) fn new(rate: TickRate) -> Self {
        Self { stats: Stats { source: SourceId::mint(), ..Stats::default() }, rate }
    }

    /// Counts a request that the grantor has queued, once however often it says so.
    pub(super) fn queued<K>(&mut self, tenure: &mut RemoteTenure<K>) {
        if matches!(tenure.stage, Stage::Asked) && !tenure.has_queued && tenure.is_whole() {
            tenure.has_queued = true;
            self.stats.refusals += 1;
            self.stats.waits += 1;
        }
    }

    pub(super) fn granted<K>(&mut self, tenure: &mut RemoteTenure<K>, now: u64) {
        tenure.counted_at = Some(now);
        self.stats.grants += 1;
        self.stats.held += 1;
        if tenure.has_queued {
            self.stats.hand_overs += 1;
            let waited = now.saturating_sub(tenure.asked_at);
            self.stats.wait_duration.record(self.rate.duration_floor(waited));
        }
    }

    /// Counts a renewal by the work, which had `left` ticks of its term left.
    pub(super) fn renewed<K>(&mut self, tenure: &mut RemoteTenure<K>, left: u64, now: u64) {
        // In process, a renewal within a margin of the previous one finds enough time left and is not counted. Here
        // every call arrives if the promise is shorter than the term.
        if tenure.counted_at.is_some_and(|last| now.saturating_sub(last) > tenure.margin) {
            tenure.counted_at = Some(now);
            self.stats.renewals += 1;
            self.stats.renewal_remaining.record(self.rate.duration_floor(left));
        }
    }

    /// Counts the end of a lease, once.
    pub(super) fn ended<K>(&mut self, tenure: &mut RemoteTenure<K>, now: u64) {
        if tenure.counted_at.take().is_none() {
            return;
        }
        self.stats.held -= 1;
        match tenure.cause() {
            Cause::Released | Cause::HolderEnded | Cause::Gone => self.stats.releases += 1,
            Cause::Taken => self.stats.takeovers += 1,
            Cause::Unreachable => self.stats.unreachable += 1,
            Cause::Revoked if !tenure.limits.is_revoked => self.stats.revocations += 1,
            // A revocation with a grace was counted as a notice, and now the grace has run out.
            Cause::Revoked | Cause::Expired => {
                self.stats.expirations += 1;
                if let Some(late) = now.checked_sub(tenure.limits.work_until.saturating_add(1)) {
                    self.stats.expiration_delay.record(self.rate.duration_floor(late));
                }
            }
        }
    }
}
