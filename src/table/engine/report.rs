//! Making the report of an end from the slot in which the lease is.

use core::time::Duration;

use crate::id::HolderId;
use crate::sync::panics::catch;
use crate::sync::pin::Pinned;
use crate::table::events::ended::{EndCause, EndEvent};
use crate::table::events::hub::Hub;
use crate::table::store::memory::grant_times;
use crate::table::store::page::Page;
use crate::table::store::slot;
use crate::table::store::slot_ref::SlotRef;
use crate::table::store::word::{self, Word};

impl<K> Hub<K> {
    /// Makes the report of the end of the lease in a word, at the tick `now` of the clock. Returns `None` if the table
    /// does not report ends of this cause.
    ///
    /// The caller does this before the exchange that ends the lease, as cloning the key may panic. If the exchange
    /// fails, it drops the report.
    #[inline]
    pub(crate) fn report(
        &self,
        page: &Page<K>,
        index: usize,
        word: Word,
        cause: EndCause,
        now: u64,
        pinned: &Pinned,
    ) -> Option<EndEvent<K>>
    where
        K: Clone,
    {
        self.emits(cause).then(|| self.report_slow(page, index, word, cause, now, pinned))
    }

    /// Makes the report that [`report`](Self::report) skipped because there was no subscription yet. Only leases with
    /// the waited bit need this. A new subscription changes the words of all other leases, so the exchange that would
    /// end such a lease fails, and is repeated with a report.
    ///
    /// The lease is over whatever its key does: a panic only loses the report. Its slot may have the next lease, so the
    /// caller has read the holder before, and nothing says for how long it was held.
    #[inline(always)]
    pub(crate) fn report_late(
        &self,
        report: &mut Option<EndEvent<K>>,
        (found, cause, holder): (&SlotRef<'_, K>, Option<EndCause>, Option<HolderId>),
        now: u64,
        pinned: &Pinned,
    ) where
        K: Clone,
    {
        let Some(cause) = cause else { return };
        if report.is_none() && self.emits(cause) {
            self.report_late_slow(report, (found, cause, holder), now, pinned);
        }
    }

    #[cold]
    #[inline(never)]
    fn report_late_slow(
        &self,
        report: &mut Option<EndEvent<K>>,
        (found, cause, holder): (&SlotRef<'_, K>, EndCause, Option<HolderId>),
        now: u64,
        pinned: &Pinned,
    ) where
        K: Clone,
    {
        let &SlotRef { page, index, word, .. } = found;
        let made = catch(|| self.report_slow(page, index, word, cause, now, pinned));
        *report = made.map(|made| EndEvent { holder, held_for: None, ..made });
    }

    #[cold]
    fn report_slow(
        &self,
        page: &Page<K>,
        index: usize,
        word: Word,
        cause: EndCause,
        now: u64,
        _pinned: &Pinned,
    ) -> EndEvent<K>
    where
        K: Clone,
    {
        let slot = page.slot(index);
        // SAFETY: a leased slot is published, and the caller's pin or linked peek protects its page.
        let key = unsafe { slot.clone_key() };
        let deadline = page.clock_tick(word.tick());
        let expired = cause == EndCause::Expired;
        let end = if expired { deadline } else { now };
        let late = if expired {
            self.rate.duration_floor(now.saturating_sub(deadline))
        } else {
            Duration::ZERO
        };
        EndEvent {
            key,
            // A sink takes the holder for the id of a value, which a mere reservation does not own.
            holder: slot.holder_of(word.stamp()).filter(|_| word.has_value() || !self.has_sink()),
            token: slot::token(slot.identity(), word.stamp()),
            cause,
            held_for: self.held_for(page, index, word, end),
            late,
        }
    }

    /// Returns for how long the lease in a word was held until `end`, if that is known.
    pub(crate) fn held_for(
        &self,
        page: &Page<K>,
        index: usize,
        word: Word,
        end: u64,
    ) -> Option<Duration> {
        // The time of the grant is stored before the holder.
        if !self.is_timed() || !page.slot(index).is_holder_recorded(word) {
            return None;
        }
        // SAFETY: the table stores when leases are granted, so its pages have room for the times.
        match unsafe { grant_times::get(page, index) } {
            grant_times::UNKNOWN => None,
            granted => Some(self.rate.duration_floor(end.saturating_sub(granted))),
        }
    }
}

impl EndCause {
    pub(crate) fn of(cause: word::Cause) -> Self {
        match cause {
            word::Cause::Released => Self::Released,
            word::Cause::Expired => Self::Expired,
            word::Cause::Revoked => Self::Revoked,
            word::Cause::Taken => Self::Taken,
        }
    }
}
