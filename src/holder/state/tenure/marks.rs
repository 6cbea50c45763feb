//! The state of a request and its lease, in one word.
//!
//! The lowest four bits are the phase. It goes from *asking* to *held*, and from either of them to the cause of the
//! end, which then stays. The other bits are marks. They say what else the thread that ends the lease has to do:
//! nothing, for most leases.

use crate::holder::common::error::Cause;
use crate::holder::common::role::Role;
use crate::holder::index::buckets::Counted;

/// The bits of the phase: [`HELD`], [`ASKING`], or the cause of its end.
pub(crate) const PHASE: u64 = 0b1111;
pub(crate) const HELD: u64 = 0;
pub(crate) const ASKING: u64 = PHASE;
/// The lease is renewed in the background.
pub(crate) const RENEWED_IN_BACKGROUND: u64 = 1 << 9;
/// The end has something to clean up: a future to wake, or a timer to cancel.
pub(crate) const HAS_CLEANUP: u64 = 1 << 4;
/// The lease is being revoked.
pub(crate) const REVOKED: u64 = 1 << 5;
/// The end is found in time, also if the worker hangs, and is sent to the readers of ends and to recordings.
pub(crate) const REPORTS_END: u64 = 1 << 6;
/// The request was granted: there is a lease, held or over.
pub(crate) const GRANTED: u64 = 1 << 7;
/// The leases were closed, and the readers of ends wait for the end of this one.
pub(crate) const AWAITED_BY_READERS: u64 = 1 << 8;

/// The request waits in a queue, and its cell has the place.
pub(crate) const QUEUED: u64 = 1 << 10;
/// The request is taken out of its queue for good.
pub(crate) const DISMISSED: u64 = 1 << 11;
/// Nothing is left of the request or its lease in the table.
pub(crate) const SETTLED: u64 = 1 << 12;
/// The lease is in no table, and its holder does not list it.
pub(crate) const UNLISTED: u64 = 1 << 13;
/// The notes of the slot must be reset, and a remote grant must be dropped.
pub(crate) const HAS_NOTES: u64 = 1 << 14;
/// The lease is left out of reports: it is a step towards a remote permit, or its request has failed.
pub(crate) const PROVISIONAL: u64 = 1 << 15;
/// The lease is being taken over.
pub(crate) const TAKEN: u64 = 1 << 16;
/// The lease was granted in the index of short leases. It may have been promoted since.
pub(crate) const SHORT: u64 = 1 << 17;
/// The index counts the tenure as using the table, under the [`Counted`] in the bits below the role, until it is dropped.
pub(crate) const COUNTED: u64 = 1 << 18;
/// The watchers and renewals of a short lease use timers, and no longer rely on the scans of the index.
pub(crate) const TIMED: u64 = 1 << 19;
/// The request has queued in the index, or its short lease was handed its cell. Such a cell must not point to a private
/// slot even for a moment.
pub(crate) const INHERITED: u64 = 1 << 20;
/// The lease has ended, and the thread that ended it has yet to send that to the readers of ends.
pub(crate) const SENDING: u64 = 1 << 21;
const SPOT_SHIFT: u32 = 22;
const _: () = assert!(SPOT_SHIFT + Counted::BITS <= ROLE_SHIFT);
/// The highest bits are the [`Role`], which never changes.
pub(crate) const ROLE_SHIFT: u32 = u64::BITS - Role::BITS;

/// Returns the marks of a tenure that the index has counted.
#[inline(always)]
pub(crate) fn counted(spot: Counted) -> u64 {
    COUNTED | u64::from(spot.0) << SPOT_SHIFT
}

/// Undoes [`counted`].
#[inline(always)]
pub(crate) fn spot_in(state: u64) -> Option<Counted> {
    let bits = (state >> SPOT_SHIFT) as u32 & ((1 << Counted::BITS) - 1);
    (state & COUNTED != 0).then_some(Counted(bits))
}

/// Returns the state of a new request.
#[inline(always)]
pub(crate) fn asking(role: Role) -> u64 {
    ASKING | u64::from(role.bits()) << ROLE_SHIFT
}

/// Defines both directions of the encoding from one list, which the compiler checks for completeness.
macro_rules! causes {
    ($($cause:ident = $phase:literal,)*) => {
        const _: () = assert!($(HELD < $phase && $phase < ASKING)&&*);

        #[inline]
        fn phase_of(cause: Cause) -> u64 {
            match cause {
                $(Cause::$cause => $phase,)*
            }
        }

        /// Returns why the request or its lease has ended, if the state says that it has.
        #[inline]
        pub(crate) fn cause_in(state: u64) -> Option<Cause> {
            match state & PHASE {
                $($phase => Some(Cause::$cause),)*
                _ => None,
            }
        }
    };
}

causes! {
    Released = 1,
    Expired = 2,
    Revoked = 3,
    Taken = 4,
    Unreachable = 5,
    HolderEnded = 6,
    Gone = 7,
}

/// Returns the state after the request's place in a queue was taken from it, if it has one.
#[inline]
pub(crate) fn dismissed(state: u64) -> u64 {
    if state & QUEUED == 0 { state } else { state & !QUEUED | DISMISSED }
}

/// Returns the state after an end, and the cause that it has. A keeper reports a lease as expired also if a
/// revocation or a takeover has ended it. The marks tell which.
#[inline]
pub(crate) fn ended(state: u64, cause: Cause) -> (u64, Cause) {
    let cause = match cause {
        Cause::Expired if state & REVOKED != 0 => Cause::Revoked,
        Cause::Expired if state & TAKEN != 0 => Cause::Taken,
        cause => cause,
    };
    (state & !PHASE | phase_of(cause), cause)
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn a_state_keeps_its_cause() {
        for cause in (0..=PHASE).filter_map(cause_in) {
            let (state, same) = ended(HELD | GRANTED | RENEWED_IN_BACKGROUND, cause);
            assert_eq!((cause_in(state), same), (Some(cause), cause));
            assert_eq!(state & !PHASE, GRANTED | RENEWED_IN_BACKGROUND);
        }
        assert_eq!((cause_in(HELD | REVOKED), cause_in(ASKING)), (None, None));
        assert_eq!(ended(HELD | REVOKED, Cause::Expired).1, Cause::Revoked);
    }
}
