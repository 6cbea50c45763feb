//! The memory of a tenure: its notes, weak references to it, and what dropping it frees.

use core::ops::DerefMut;
use core::ptr;
use core::task::Waker;

use super::word::State;
use crate::idle::Relay;
use crate::key::Key;
use crate::leases::common::deadline::Deadline;
use crate::leases::common::renewal_plan::RenewalPlan;
use crate::leases::state::holder::{HolderState, Tenure, TenureData};
use crate::leases::state::roster::shrink::LazilyResident;
use crate::leases::state::roster::{Pooled, Roster};
use crate::mem::os::simulated::Words;
use crate::sync::Lock;
use crate::sync::arc_links::OnceArc;
use crate::sync::atomic::Ordering;
use crate::sync::once_box::OnceBox;
use crate::sync::std_arc::{Arc, Weak};
use crate::sync::std_atomic::{AtomicBool as Hint, AtomicU64 as Count};
use crate::sync::wake::waker_fn;
use crate::sync::waker_cell::WakerCell;
use crate::sync::waker_set::Wakers;
use crate::timers::Timer;

/// The parts of a tenure that most leases never touch.
#[derive(Default)]
pub(crate) struct Notes {
    /// One more than the tick of the grant. 0: a deadline of the lease says when that was.
    pub(super) began: Count,
    /// Tells a [`WeakTenure`] whether the slot has been reused.
    generation: Count,
    pub(super) extras: OnceBox<Extras>,
    /// The waker of the events for which the lease's task waits. Only leases with distant deadlines keep one here.
    pub(super) relay: OnceArc<Relay>,
}

impl Notes {
    #[inline]
    pub(super) fn generation(&self) -> u64 {
        // Relaxed: it changes only while the slot is private.
        self.generation.load(Ordering::Relaxed)
    }

    #[inline]
    fn has_waker_in_cell(&self) -> bool {
        self.extras.get().is_some_and(|Extras { cells: [first, second], .. }| {
            !first.is_empty() || !second.is_empty()
        })
    }

    /// Prepares the notes for the slot's next tenure. Returns what to drop: the relay, and the extras unless that tenure may
    /// `reuse` them.
    ///
    /// # Safety
    ///
    /// The caller has exclusive access.
    #[inline]
    unsafe fn reset(&self, reuse: bool) -> (Option<Box<Extras>>, Option<Arc<Relay>>) {
        // Relaxed, all: freeing the slot releases them.
        self.began.store(0, Ordering::Relaxed);
        self.generation.store(self.generation.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        // SAFETY: by the contract.
        unsafe { (if reuse { None } else { self.extras.take() }, self.relay.take()) }
    }
}

// SAFETY: only references to a tenure write its notes. Freeing its slot then raises the generation.
unsafe impl LazilyResident for Notes {
    #[inline]
    fn was_written(&self) -> bool {
        // Relaxed: a shrinker has acquired a slot in the reserve, and other callers only compute a metric.
        self.generation() != 0 || self.began.load(Ordering::Relaxed) != 0
    }

    #[inline]
    fn name_words<'a>(&'a self, words: &mut Words<'a>) {
        for count in [&self.began, &self.generation] {
            // Relaxed: the reserve releases it with the slot.
            words.other(|| count.store(0, Ordering::Relaxed));
        }
    }
}

// SAFETY: only references to a tenure set a limit. Other threads only lower one.
unsafe impl LazilyResident for RenewalPlan {
    #[inline]
    fn was_written(&self) -> bool {
        !self.is_zero()
    }

    #[inline]
    fn name_words<'a>(&'a self, words: &mut Words<'a>) {
        self.name_limit(words);
    }
}

/// The slots of a roster up to this index keep their extras, so that watching a lease allocates nothing. So does a
/// later slot that is the first to be reused. The others free theirs, which returns the memory of a burst.
const REUSED_EXTRAS: usize = 1024;

/// What watchers and timers need. It has a waker or a timer only if the state [has cleanup](State::has_cleanup).
#[derive(Default)]
pub(crate) struct Extras {
    /// The wakers of two futures that wait for the end of the lease, or for its revocation.
    pub(super) cells: [WakerCell; 2],
    /// Whether the second cell was claimed before the first. Futures are woken in the order of their arrival.
    pub(super) is_reversed: Hint,
    /// Whether [`Locked::wakers`] has any.
    pub(super) has_more_wakers: Hint,
    /// Boxed, as a healthy lease in the index needs none of it.
    locked: OnceBox<Lock<Locked>>,
}

#[derive(Default)]
pub(super) struct Locked {
    /// For the next renewal by a timer.
    pub(super) renewal: Timer,
    /// For the sweeper's check whether the lease has expired.
    pub(super) check: Timer,
    /// Of the futures that have found no free cell.
    pub(super) wakers: Wakers,
}

impl Extras {
    pub(super) fn lock(&self) -> impl DerefMut<Target = Locked> {
        self.locked.get_or_init(|| Lock::new(Locked::default())).lock()
    }
}

// SAFETY: `Tenure::insert` uses the roster of `holder`. Zeroed notes are two zeros and two null pointers.
unsafe impl<K: Key> Pooled for TenureData<K> {
    type Notes = Notes;

    #[cfg_attr(not(debug_assertions), inline(always))]
    unsafe fn drop_value(value: *const Self, index: usize, free: impl FnOnce(&Roster<Self>)) {
        // The lease stays in the slot, as the first branch does not need it.
        // SAFETY: by the contract. Each field is read once, and `lease` is not used after `free`.
        let (holder, key, state, lease) = unsafe {
            let Self { holder, key, state, lease } = &*value;
            (ptr::read(holder), ptr::read(key), ptr::read(state).into_state(), lease)
        };
        if !state.has_slow_drop() {
            free(&holder.roster);
        } else {
            let may_own = state.is_granted() && !state.is_indexed();
            // SAFETY: the mark says that there is a lease, and no reference to it is left.
            let remote = may_own.then(|| unsafe { lease.take_owned() }).flatten();
            // SAFETY: by the contract.
            unsafe { Self::drop_marked_value(&holder, state, remote, index, free) };
        }
        holder.release();
        drop(key);
    }
}

impl<K: Key> TenureData<K> {
    /// Like [`drop_value`](Pooled::drop_value), for a tenure that has used the table or its notes. Drops its remote grant.
    ///
    /// # Safety
    ///
    /// No reference to the tenure is left.
    #[inline(never)]
    unsafe fn drop_marked_value(
        holder: &HolderState<K>,
        state: State,
        _remote: Option<Arc<Deadline>>,
        index: usize,
        free: impl FnOnce(&Roster<Self>),
    ) {
        if let (Some(counted), Some(index)) = (state.counted(), &holder.leases.index) {
            // Nothing is left in the table: whoever releases a tenure's lease has a reference to the tenure.
            index.uncount(counted);
        }
        if !state.has_used_notes() {
            return free(&holder.roster);
        }
        let is_kept = index < REUSED_EXTRAS || !holder.roster.has_loose_slot();
        let notes = holder.roster.notes(index);
        // A cell stays claimed if its waker has run and no future was there to free it.
        let reuse =
            is_kept && !state.has_locked() && !(state.has_any_cell() && notes.has_waker_in_cell());
        // SAFETY: only references to the tenure use its notes.
        let owned = unsafe { notes.reset(reuse) };
        free(&holder.roster);
        drop(owned);
    }
}

/// A reference that does not keep a tenure alive, for timers and wakers.
pub(crate) struct WeakTenure<K: Key> {
    holder: Weak<HolderState<K>>,
    index: usize,
    generation: u64,
}

impl<K: Key> WeakTenure<K> {
    pub(crate) fn new(tenure: &Tenure<K>) -> Self {
        let holder = Arc::downgrade(&tenure.holder);
        Self { holder, index: tenure.index(), generation: tenure.serial() }
    }

    pub(crate) fn upgrade(&self) -> Option<Tenure<K>> {
        let tenure = self.holder.upgrade()?.roster.get(self.index)?;
        (tenure.notes().generation() == self.generation).then_some(tenure)
    }
}

/// Returns a waker that calls a method of a tenure, unless the tenure was dropped.
pub(super) fn weak_callback<K: Key>(tenure: &Tenure<K>, act: fn(Tenure<K>)) -> Waker {
    let tenure = WeakTenure::new(tenure);
    waker_fn(move || {
        if let Some(tenure) = tenure.upgrade() {
            act(tenure);
        }
    })
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use core::time::Duration;

    use super::WeakTenure;
    use crate::leases::{Lease, Leases};

    /// Otherwise the timer of an earlier lease could end a healthy one.
    #[test]
    fn a_weak_reference_stays_stale_after_its_slot_was_purged_and_reused() {
        let leases = Leases::<u64>::default();
        let holder = leases.holder("ann", Duration::from_secs(3_600));
        let burst = || Vec::from_iter((0..2_000).map(|key| holder.acquire(key).wait().unwrap()));
        let weak = |lease: &Lease<u64>| WeakTenure::new(lease.tenure());
        let stale = Vec::from_iter(burst().iter().map(weak));
        leases.shrink_to_fit();
        let _successors = burst();
        assert!(stale.iter().all(|weak| weak.upgrade().is_none()));
    }
}
