//! Granting a resource to the holder that has it already.
//!
//! A holder that has lost its guard, by a crash of the worker for example, gets the resource back without waiting for
//! the deadline. The old lease ends, and the new one has a larger token. See "The rules of a grant" in
//! `docs/internals/protocol.md`.

use core::borrow::Borrow;
use core::hash::BuildHasher;
use core::time::Duration;

use crate::clock::Clock;
use crate::error::TryAcquireError;
use crate::id::HolderId;
use crate::key::Key;
use crate::key::into_key::IntoKey;
use crate::sync::pin::Pinned;
use crate::table::engine::grant::{Attempt, PendingReport};
use crate::table::engine::hand_over::HandOverFrom;
use crate::table::engine::state::Engine;
use crate::table::events::ended::EndCause;
use crate::table::store::handle::{Handle, NewGrant};
use crate::table::store::hash::Hash;
use crate::table::store::slot_ref::SlotRef;
use crate::table::store::word::STAMP_MAX;
use crate::table::waiting::queues::Request;

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Grants a resource by key, even if `former_holder` has it: that lease then ends, even while others wait.
    ///
    /// `former_holder` is the id under which the caller held the resource. It may differ from `holder`.
    pub(crate) fn reacquire<Q>(
        &self,
        hash: Hash,
        key: &Q,
        former_holder: HolderId,
        holder: HolderId,
        term: Duration,
    ) -> Result<Handle, TryAcquireError>
    where
        K: Borrow<Q>,
        Q: std::hash::Hash + Eq + ?Sized,
        for<'k> &'k Q: IntoKey<K>,
    {
        let ticks = self.term_ticks(term)?;
        let pinned = self.pin();
        loop {
            let found = self.find_or_insert(hash, key, &self.ctx(self.clock.now(), &pinned))?;
            let request = Request { holder, ticks, now: self.clock.now() };
            let attempt = match self.attempt(&found, hash, request, &pinned) {
                Attempt::Rejected(word) => {
                    let found = SlotRef { word, ..found };
                    self.replace_lease_of(former_holder, &found, hash, request, &pinned)
                }
                attempt => attempt,
            };
            if let Some(done) = self.result_of_attempt(attempt, &found, hash, request.now) {
                return done;
            }
        }
    }

    /// Ends the lease in a word and grants the resource to the caller, if the lease is `former_holder`'s and is not being
    /// revoked. Requests that wait for the resource keep their places.
    fn replace_lease_of(
        &self,
        former_holder: HolderId,
        found: &SlotRef<'_, K>,
        hash: Hash,
        mut request: Request,
        pinned: &Pinned,
    ) -> Attempt {
        let &SlotRef { page, slot, index, word } = found;
        // 1. Reject the request if another holder has the lease, or it is being revoked.
        if slot.holder_of(word.stamp()) != Some(former_holder) {
            return Attempt::Rejected(word);
        }
        let Some(cause) = word.end_by_reacquire(page.time(request.now)) else {
            return Attempt::Rejected(word);
        };
        if word.stamp() == STAMP_MAX {
            // The slot cannot be granted again. The holder gives the lease up. If there is no waiter, it is granted
            // another slot.
            self.hand_over(found, hash, HandOverFrom::Lease(cause), request.now, pinned);
            return Attempt::Again;
        }
        // 2. Make the report of the old lease. That comes before the CAS, as cloning the key may panic.
        let end_cause = EndCause::of(cause);
        let mut report = self.events.report(page, index, word, end_cause, request.now, pinned);
        if report.is_some() {
            // The term counts from the grant, and cloning the key may have taken longer than that.
            request.now = self.clock.now().max(request.now);
        }
        // 3. Replace the lease with one CAS. Unlike a grant in `attempt`, this keeps the waited bit.
        let Some((time, deadline)) = self.term_in(page, hash, request, pinned) else {
            return Attempt::Again;
        };
        page.raise_top(deadline);
        let granted = word.handed_over(deadline, word.is_waited());
        if slot.transition(word, granted).is_err() {
            return Attempt::Again;
        }
        self.count_grant(Some(cause), true);
        self.schedule_expiration(page, deadline);
        // 4. A subscription that began after step 2 does not change a waited word, so its report is made only now.
        let now = request.now;
        let old_lease = (found, Some(end_cause), Some(former_holder));
        self.events.report_late(&mut report, old_lease, now, pinned);
        // 5. Finish the grant, and then emit the report.
        let _report = PendingReport { ended: report, events: &self.events, now, pinned };
        let won = NewGrant { granted: granted.unwaited(), time };
        Attempt::Granted(self.finish_grant(*found, hash, won, request))
    }
}
