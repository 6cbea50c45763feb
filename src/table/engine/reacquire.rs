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
use crate::table::waiting::waiters::Request;

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Grants a resource by key, also if `former` has it: then ends that lease, even while others wait.
    pub(crate) fn reacquire<Q>(
        &self,
        hash: Hash,
        key: &Q,
        former: HolderId,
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
                Attempt::Refused(word) => {
                    let found = SlotRef { word, ..found };
                    self.replace_lease_of(former, &found, hash, request, &pinned)
                }
                attempt => attempt,
            };
            if let Some(done) = self.result_of_attempt(attempt, &found, hash, request.now) {
                return done;
            }
        }
    }

    /// Ends the lease in a word and grants the resource to the caller, if the lease is `former`'s and is not being
    /// revoked. Requests that wait for the resource keep their places.
    fn replace_lease_of(
        &self,
        former: HolderId,
        found: &SlotRef<'_, K>,
        hash: Hash,
        mut request: Request,
        pinned: &Pinned,
    ) -> Attempt {
        let &SlotRef { page, slot, index, word } = found;
        let is_its = slot.holder_of(word.stamp()) == Some(former);
        let ended = word.end_by_reacquire(page.time(request.now)).filter(|_| is_its);
        let Some(cause) = ended else {
            return Attempt::Refused(word);
        };
        if word.stamp() == STAMP_MAX {
            // The slot cannot be granted again. The holder gives the lease up. If there is no waiter, it is granted
            // another slot.
            self.hand_over(found, hash, HandOverFrom::Lease(cause), request.now, pinned);
            return Attempt::Again;
        }
        let mut report =
            self.events.report(page, index, word, EndCause::of(cause), request.now, pinned);
        if report.is_some() {
            // As in `attempt`.
            request.now = self.clock.now().max(request.now);
        }
        let Some((since, deadline)) = self.term_in(page, hash, request, pinned) else {
            return Attempt::Again;
        };
        page.raise_top(deadline);
        let granted = word.handed_over(deadline, word.is_waited());
        if slot.transition(word, granted).is_err() {
            return Attempt::Again;
        }
        self.count_grant(Some(cause), true);
        self.schedule_expiration(page, deadline);
        let now = request.now;
        let late = (found, Some(EndCause::of(cause)), Some(former));
        self.events.report_late(&mut report, late, now, pinned);
        let _report = PendingReport { ended: report, events: &self.events, now, pinned };
        let won = NewGrant { granted: granted.unwaited(), since };
        Attempt::Granted(self.finish_grant(*found, hash, won, request))
    }
}
