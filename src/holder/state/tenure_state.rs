//! The state of a request and its lease, in one word.
//!
//! The lowest four bits are the phase. It goes from *asking* to *held*, and from either of them to the cause of the
//! end, which then stays. The other bits are marks. They say what else the thread that ends the lease has to do:
//! nothing, for most leases.

use crate::holder::error::Cause;

/// The bits of the phase: [`HELD`], [`ASKING`], or one more than the code of the cause of its end.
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

/// In the order of their codes, which is that of their declaration.
const CAUSES: [Cause; 6] = [
    Cause::Released,
    Cause::Expired,
    Cause::Revoked,
    Cause::Taken,
    Cause::Unreachable,
    Cause::HolderEnded,
];

/// Returns why the request or its lease is over, if the state says that it is.
#[inline]
pub(crate) fn cause_in(state: u64) -> Option<Cause> {
    CAUSES.get((state & PHASE).wrapping_sub(1) as usize).copied()
}

/// Returns the state after an end, and the cause that it has. If a lease is being revoked when its time is over, the
/// cause is the revocation.
pub(crate) fn ended(state: u64, cause: Cause) -> (u64, Cause) {
    let revoked = cause == Cause::Expired && state & REVOKED != 0;
    let cause = if revoked { Cause::Revoked } else { cause };
    (state & !PHASE | (cause as u64 + 1), cause)
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn a_state_keeps_its_cause() {
        for cause in CAUSES {
            let (state, same) = ended(HELD | GRANTED | RENEWED_IN_BACKGROUND, cause);
            assert_eq!((cause_in(state), same), (Some(cause), cause));
            assert_eq!(state & !PHASE, GRANTED | RENEWED_IN_BACKGROUND);
        }
        assert_eq!((cause_in(HELD | REVOKED), cause_in(ASKING)), (None, None));
        assert_eq!(ended(HELD | REVOKED, Cause::Expired).1, Cause::Revoked);
    }
}
