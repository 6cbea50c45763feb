//! The uncontended release: one CAS that makes the roster slot private, and a store that clears the cell.
//!
//! A thread must look a lease up before it can queue behind it or end it, and each lookup sets a flag in the
//! header of the slot. The release is a CAS on that header, so a release and a second request are ordered by one word:
//!
//! | first | then |
//! |---|---|
//! | the release | The lookup fails, and the request starts again. It takes the cell once that is cleared |
//! | the lookup | The CAS fails. The lease ends in `state/tenure/end.rs`, which serves its queue if it has one by then |

use core::ptr;

use crate::counters::stripes::Counter;
use crate::key::Key;
use crate::leases::state::Tenure;
use crate::leases::state::grant::{Apart, Grant};
use crate::leases::state::holder::TenureData;
use crate::mem::prefetch::prefetch;

/// Releases a valid indexed lease that no other thread has looked up, and drops the tenure. Returns `false` if nothing has
/// changed.
///
/// # Safety
///
/// After `true`, this reference is neither used nor dropped.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(crate) unsafe fn try_release<K: Key>(tenure: &Tenure<K>) -> bool {
    // The next request writes all of this slot, of which a release reads only the start.
    prefetch(ptr::from_ref(&tenure.key));
    let before_cas = |tenure: &TenureData<K>| {
        // An end that wakes or notifies anyone takes the slow path.
        if !tenure.state.load_unique().is_unwatched_indexed_lease() {
            return None;
        }
        let holder = &*tenure.holder;
        // SAFETY: a tenure in that state was published with an indexed lease.
        let indexed = unsafe { tenure.lease.indexed() };
        // SAFETY: so its leases have an index.
        let index = unsafe { holder.leases.index.as_ref().unwrap_unchecked() };
        // With many keys held, the cell has left the cache. Fetch it while the clock is read.
        indexed.cell.prefetch();
        // A lease that has expired takes the slow path too, and counts as an overrun.
        // Every deadline was set to a margin from then at least, so the difference cannot overflow.
        let until = indexed.deadline.load();
        let is_valid =
            !until.is_expired() && until.time() - holder.terms.margin > holder.time().now();
        // SAFETY: the holder keeps the counters alive until after their only use, below.
        is_valid.then(|| (indexed.cell, unsafe { &*ptr::from_ref(index.stripes()) }.tally()))
    };
    // SAFETY: by the contract, and the closures capture nothing. Only a thread that has looked a lease up reclaims it, so
    // the cell is still its own.
    unsafe {
        tenure.drop_if_never_looked_up(before_cas, |(cell, counters)| {
            cell.clear();
            counters.add(Counter::Release, 1);
        })
    }
}

/// Like [`try_release`], for the guard of a keyed lock, which has no deadline, watchers or metrics.
///
/// # Safety
///
/// The tenure was granted. After `true`, this reference is neither used nor dropped.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(crate) unsafe fn try_unlock<K: Key>(tenure: &Tenure<K>) -> bool {
    // SAFETY: by the contract.
    let own_cell = |tenure: &TenureData<K>| match unsafe { tenure.lease.get() } {
        Grant::Apart(Apart::Lock(lock)) => Some(lock.cell),
        // An heir may have waiters, although none of them has looked it up.
        Grant::Apart(Apart::Indexed(indexed)) => {
            (!tenure.state.load_unique().is_inherited()).then_some(indexed.cell)
        }
        _ => None,
    };
    // SAFETY: by the contract, and the closures capture nothing.
    unsafe { tenure.drop_if_never_looked_up(own_cell, |cell| cell.clear()) }
}
