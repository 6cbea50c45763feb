//! A pin: the [hazard pointers](crate::sync::hazard) of one operation, and the wakers that run when it ends.

use core::cell::Cell;
use core::mem::ManuallyDrop;
use core::ptr::NonNull;

use crate::sync::hazard::{Hazard, SpareHazards};
use crate::sync::wake::WakeOnDrop;

/// The hazard pointers that a thread has for its pins in one table. Three suffice for a page replacement.
pub(crate) type OwnHazards = [Hazard; 3];

/// The bit of [`Pinned::held`] for the thread's first hazard pointer. Most operations need no other.
const FIRST: u8 = 1;
/// The bit of [`Pinned::held`] that is set once the pin has a waker or an [`Overflow`].
const EXTRAS: u8 = 1 << 7;

/// Protects every page that one operation finds, until the operation ends.
///
/// Each page takes a hazard pointer. So a loop over many pages takes a [nested](Self::nested) pin for each. Pins may
/// nest in any order, also through a key's code that calls the table: each takes only hazard pointers that are free.
///
/// The operation may grant a lease to a waiter, or post an end to a reader. These are woken only when the pin ends: a
/// waker is the user's code, and may be slow.
pub(crate) struct Pinned<'t> {
    /// `None` on a thread that is ending.
    own: Option<&'t OwnHazards>,
    spares: &'t SpareHazards,
    /// A bit for each of `own` that this pin uses, and [`EXTRAS`].
    held: Cell<u8>,
    /// The last waker that was added. There is rarely more than one.
    wake: Extra<WakeOnDrop>,
    overflow: Extra<Box<Overflow>>,
}

/// A part that most pins lack. It has no drop glue, so that the end of such a pin is a few inline instructions.
type Extra<T> = ManuallyDrop<Cell<Option<T>>>;

/// What few pins need.
#[derive(Default)]
struct Overflow {
    /// Hazard pointers of [`Pinned::spares`]. References would make the pin invariant in its lifetime.
    spares: Vec<NonNull<Hazard>>,
    /// The wakers that were added before [`Pinned::wake`].
    wakes: Vec<WakeOnDrop>,
}

impl<'t> Pinned<'t> {
    /// Creates a pin that protects nothing yet. `own` belongs to the calling thread.
    #[inline(always)]
    pub(crate) fn new(own: Option<&'t OwnHazards>, spares: &'t SpareHazards) -> Self {
        Self { own, spares, held: Cell::new(0), wake: Extra::default(), overflow: Extra::default() }
    }

    /// Creates another pin, for memory that the operation needs only briefly.
    #[inline]
    pub(crate) fn nested(&self) -> Self {
        Self::new(self.own, self.spares)
    }

    /// Announces an address until the pin ends. The caller then checks, with a sequentially consistent load, that the
    /// memory is still linked. Only then is it protected.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn protect<T>(&self, address: *const T) {
        match self.own {
            Some([first, ..]) if first.own_address().is_null() => {
                first.protect(address.cast());
                self.held.set(self.held.get() | FIRST);
            }
            _ => self.protect_further(address.cast()),
        }
    }

    /// Protects an address while the thread's first hazard pointer is in use.
    #[inline(never)]
    fn protect_further(&self, address: *const ()) {
        let Some(own) = self.own else { return self.protect_in_spare(address) };
        let held = self.held.get();
        let mut free = None;
        for (index, hazard) in own.iter().enumerate() {
            let bit = 1 << index;
            match hazard.own_address() {
                // A retry on the same page needs no second hazard pointer.
                found if found == address && held & bit != 0 => return,
                found if found.is_null() => free = free.or(Some((hazard, bit))),
                _ => {}
            }
        }
        let Some((hazard, bit)) = free else { return self.protect_in_spare(address) };
        hazard.protect(address);
        self.held.set(held | bit);
    }

    #[cold]
    fn protect_in_spare(&self, address: *const ()) {
        let mut overflow = self.overflow.take().unwrap_or_default();
        // SAFETY: the hazard pointers are in `self.spares`, which outlives the pin.
        let has_address =
            |spare: &NonNull<Hazard>| unsafe { spare.as_ref() }.own_address() == address;
        if !overflow.spares.iter().any(has_address) {
            overflow.spares.push(self.spares.protect(address).into());
        }
        self.overflow.set(Some(overflow));
        self.held.set(self.held.get() | EXTRAS);
    }

    /// Ends all protections. The wakers still wait for the end of the pin.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn unprotect_all(&mut self) {
        match (self.held.get(), self.own) {
            (FIRST, Some([first, ..])) => {
                first.clear();
                self.held.set(0);
            }
            _ => self.clear_each(),
        }
    }

    #[inline(never)]
    fn clear_each(&mut self) {
        let held = self.held.get();
        self.held.set(held & EXTRAS);
        if let Some(own) = self.own {
            for (index, hazard) in own.iter().enumerate() {
                if held & 1 << index != 0 {
                    hazard.clear();
                }
            }
        }
        if let Some(overflow) = self.overflow.get_mut() {
            while let Some(spare) = overflow.spares.pop() {
                // SAFETY: as in `protect_in_spare`.
                unsafe { spare.as_ref() }.clear();
            }
        }
    }

    /// Ends a pin that has anything but exactly its thread's first hazard pointer.
    #[inline(never)]
    fn end_slow(&mut self) {
        // A pin that continues a peek usually has nothing.
        if self.held.get() == 0 {
            return;
        }
        self.clear_each();
        // The wakers run last. If one panics, the others still run.
        drop((self.wake.take(), self.overflow.take()));
    }

    /// Wakes a waiter or a reader when the pin ends.
    #[inline]
    pub(crate) fn wake_later(&self, wake: WakeOnDrop) {
        self.held.set(self.held.get() | EXTRAS);
        if let Some(before) = self.wake.replace(Some(wake)) {
            self.push_wake(before);
        }
    }

    /// Like [`wake_later`](Self::wake_later), but these wakers run in the order of the calls.
    #[cfg(feature = "tracing")]
    pub(crate) fn wake_in_order(&self, wake: WakeOnDrop) {
        self.held.set(self.held.get() | EXTRAS);
        self.push_wake(wake);
    }

    #[cold]
    fn push_wake(&self, wake: WakeOnDrop) {
        let mut overflow = self.overflow.take().unwrap_or_default();
        overflow.wakes.push(wake);
        self.overflow.set(Some(overflow));
    }
}

impl Drop for Pinned<'_> {
    #[inline(always)]
    fn drop(&mut self) {
        match (self.held.get(), self.own) {
            (FIRST, Some([first, ..])) => first.clear(),
            _ => self.end_slow(),
        }
    }
}
