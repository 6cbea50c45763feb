//! A hazard pointer that stays set between uses, so that only a change of its address costs a fence.
//!
//! ```text
//!                          begin, for the same address
//!  idle, with an address ───────────────────────────────▶ active ──end──▶ idle, with that address
//!            │                                              ▲
//!            └──── begin, for another: fence and confirm ───┘
//! ```
//!
//! A use for another address takes the steps of [any hazard pointer](super): it stores the address with a fence, and then
//! *confirms* it with a load. A use of the same address skips both, as that has been announced ever since.
//!
//! The lowest bit is set while it is active. That bit changes without a fence, so each scan [chooses](Idle) whether it
//! relies on it. A use that every scan must find [always fences](StickyHazard::try_take).

use super::{Hazard, Protected};
use crate::sync::atomic::{AtomicU64, Ordering};

/// Added to the address during a use.
const ACTIVE: usize = 1;

/// What a scan does with a hazard pointer that it finds idle.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Idle {
    /// It counts as a protection, as its thread may have begun another use that the scan cannot see yet.
    Protects,
    /// The scan finds a use only if it has acquired something that the thread released during that use.
    Ignored,
}

/// Only one thread at a time owns it, and begins and ends its uses.
#[derive(Default)]
pub(crate) struct StickyHazard(Hazard);

impl StickyHazard {
    /// Begins a use of the memory at an even address. Returns `false` if an earlier use has not ended.
    ///
    /// A reclaimer stores to `witness` with release before it scans. Either the caller has acquired that store when this
    /// returns, or a scan with [`Idle::Protects`] finds the address until this use has ended.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn try_begin(&self, address: *const (), witness: &AtomicU64) -> bool {
        let last = self.0.own_address();
        // Only a restart relies on the fence below. The other models treat each use as a repeated one.
        #[cfg(leasehold_loom)]
        let last = match last.addr() & ACTIVE {
            0 if !super::modelled::is_fenced() => address,
            _ => last,
        };
        let active = address.wrapping_byte_add(ACTIVE);
        if last == address {
            // The address has been announced ever since it was confirmed, so this needs no fence.
            // Release: a scan that reads this store also learns from it that the uses of other addresses have ended.
            self.0.0.store(active.cast_mut(), Ordering::Release);
            return true;
        }
        if last.addr() & ACTIVE != 0 {
            return false;
        }
        self.0.protect(active);
        // SeqCst: confirms the address. Any value will do, as the caller validates what it reads afterwards.
        witness.load(Ordering::SeqCst);
        true
    }

    /// Prepares a use that the caller confirms by a link, as for a plain hazard pointer. Returns `None` if an earlier use
    /// has not ended.
    #[inline(always)]
    pub(crate) fn try_take(&self) -> Option<Unconfirmed<'_>> {
        if self.0.own_address().addr() & ACTIVE == 0 { Some(Unconfirmed(&self.0)) } else { None }
    }

    /// Ends the current use, and keeps its address.
    #[inline(always)]
    pub(crate) fn end(&self) {
        let idle = self.0.own_address().wrapping_byte_sub(ACTIVE);
        // Release: pairs with `Hazard::scanned_address`, so that this use comes before a reuse of the memory.
        self.0.0.store(idle.cast_mut(), Ordering::Release);
    }

    /// Adds the address to the result of a scan, if it counts.
    pub(crate) fn add_to(&self, protected: &mut Protected, idle: Idle) {
        let address = self.0.scanned_address();
        if address & ACTIVE != 0 || idle == Idle::Protects {
            protected.insert(address & !ACTIVE, &self.0);
        }
    }

    /// Gives up the idle address, as the use of another one does.
    #[cfg(any(leasehold_loom, leasehold_shuttle))]
    pub(crate) fn forget(&self) {
        // Not null: a running thread moves from page to page, and rarely starts from null.
        let other = core::ptr::without_provenance_mut(2 * ACTIVE);
        // Release: as in `end`.
        self.0.0.store(other, Ordering::Release);
    }
}

/// A use whose address has not been found linked yet.
pub(crate) struct Unconfirmed<'a>(&'a Hazard);

impl Unconfirmed<'_> {
    /// Announces an even address as active. This fences even if the hazard pointer is idle there, as a scan with
    /// [`Idle::Ignored`] must find it too.
    #[inline(always)]
    pub(crate) fn protect(&self, address: *const ()) {
        self.0.protect(address.wrapping_byte_add(ACTIVE));
    }

    /// Keeps the announced address until [`StickyHazard::end`]. Later uses skip their fence, so the confirming load must
    /// give them the guarantee of the witness in [`StickyHazard::try_begin`].
    #[inline(always)]
    pub(crate) fn confirm(self) {
        core::mem::forget(self);
    }
}

impl Drop for Unconfirmed<'_> {
    #[inline(always)]
    fn drop(&mut self) {
        // Not left idle, as the next use of this address would take it for confirmed.
        self.0.clear();
    }
}
