//! Hazard pointers (Michael, 2004): a thread announces the memory that it uses, and only that is kept from reuse.
//!
//! ```text
//!  reader                                    reclaimer
//!  1. load a pointer                         1. unlink the memory
//!  2. store it in a hazard pointer           2. fence
//!  3. load it again: if it is unchanged,     3. read all hazard pointers: if none has the
//!     the memory is protected                   address, reuse the memory
//! ```
//!
//! Steps 2 and 3 of the reader and the fence are sequentially consistent. So either the reader sees that the memory
//! was unlinked, or the reclaimer sees the hazard pointer.
//!
//! A reader writes only to its own cache line, and one that stops for good holds back only what it has announced. With
//! epochs, it would hold back all memory. Readers use hazard pointers through a [pin](crate::sync::pin) or a [`domain`],
//! or keep a [`sticky`] one.

#[cfg(feature = "leases")]
pub(crate) mod domain;
#[cfg(leasehold_loom)]
pub(crate) mod modelled;
#[cfg(feature = "leases")]
pub(crate) mod retired;
pub(crate) mod sticky;

use core::ptr::{self, NonNull};

use crate::sync::atomic::{AtomicPtr, Ordering, fence};

/// An address that one thread protects. Null means that the hazard pointer is free.
#[derive(Default)]
pub(crate) struct Hazard(AtomicPtr<()>);

impl Hazard {
    /// Returns the address, for the thread that owns the hazard pointer.
    #[inline(always)]
    pub(crate) fn own_address(&self) -> *const () {
        // Relaxed: the calling thread stored it.
        self.0.load(Ordering::Relaxed)
    }

    /// Announces an address. The caller then checks, with a sequentially consistent load, that it is still linked.
    #[inline(always)]
    pub(crate) fn protect(&self, address: *const ()) {
        // SeqCst: step 2 of the reader.
        self.0.store(address.cast_mut(), Ordering::SeqCst);
        #[cfg(leasehold_loom)]
        modelled::after_protect();
    }

    /// Returns the address, or 0, for a thread that has [begun a scan](begin_scan).
    #[inline]
    pub(crate) fn scanned_address(&self) -> usize {
        // Acquire: pairs with the Release that ends a protection, or with that of a later address.
        self.0.load(Ordering::Acquire).addr()
    }

    /// Ends the protection.
    #[inline(always)]
    pub(crate) fn clear(&self) {
        // Release: pairs with the Acquire in `scanned_address`, so that this thread's accesses come before the reuse.
        self.0.store(ptr::null_mut(), Ordering::Release);
    }

    /// Like [`protect`](Self::protect), for a hazard pointer that threads share. Returns `false` if it is in use.
    fn try_protect(&self, address: *const ()) -> bool {
        let free = ptr::null_mut();
        // Relaxed: this only saves a CAS that would fail.
        if self.0.load(Ordering::Relaxed) != free {
            return false;
        }
        // SeqCst: as in `protect`. Relaxed on failure: the caller tries the next one.
        self.0
            .compare_exchange(free, address.cast_mut(), Ordering::SeqCst, Ordering::Relaxed)
            .is_ok()
    }
}

/// Hazard pointers that any thread may borrow: one that is ending, or has used up its own.
///
/// The list only grows, to the largest number that were in use at once.
pub(crate) struct SpareHazards {
    head: AtomicPtr<Spare>,
}

struct Spare {
    hazard: Hazard,
    next: *mut Spare,
}

impl SpareHazards {
    pub(crate) fn new() -> Self {
        Self { head: AtomicPtr::new(ptr::null_mut()) }
    }

    /// Announces an address in a free hazard pointer, as [`Hazard::protect`] does. The caller clears the result.
    pub(crate) fn protect(&self, address: *const ()) -> &Hazard {
        let free = self.iter().find(|hazard| hazard.try_protect(address));
        let hazard = free.unwrap_or_else(|| self.push(address));
        #[cfg(leasehold_loom)]
        modelled::after_protect();
        hazard
    }

    /// Adds a hazard pointer that has an address.
    fn push(&self, address: *const ()) -> &Hazard {
        let hazard = Hazard(AtomicPtr::new(address.cast_mut()));
        let spare = Box::into_raw(Box::new(Spare { hazard, next: ptr::null_mut() }));
        let link = |head| {
            // SAFETY: no other thread has the node until the CAS succeeds.
            unsafe { (*spare).next = head };
            spare
        };
        // SeqCst: this is step 2 of the reader; it also releases the node. Relaxed on failure: the head is only linked.
        self.head.update(Ordering::SeqCst, Ordering::Relaxed, link);
        // SAFETY: nodes are freed with the list.
        unsafe { &(*spare).hazard }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Hazard> {
        // Acquire: pairs with `push`. All changes of the head are CASes, so this acquires the older nodes too.
        let mut next = self.head.load(Ordering::Acquire);
        core::iter::from_fn(move || {
            // SAFETY: nodes are freed with the list.
            let spare = unsafe { next.as_ref() }?;
            next = spare.next;
            Some(&spare.hazard)
        })
    }

    /// Returns the heap memory in use, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.iter().count() * size_of::<Spare>()
    }
}

impl Drop for SpareHazards {
    fn drop(&mut self) {
        // Relaxed: dropping comes after all that other threads did.
        let mut next = self.head.swap(ptr::null_mut(), Ordering::Relaxed);
        while !next.is_null() {
            // SAFETY: every node is a box of `push`, and is in the list once.
            next = unsafe { Box::from_raw(next) }.next;
        }
    }
}

/// Takes step 2 of the reclaimer. The caller then [reads](Hazard::scanned_address) every hazard pointer.
#[inline]
pub(crate) fn begin_scan() {
    // SeqCst: step 2 of the reclaimer.
    fence(Ordering::SeqCst);
    #[cfg(leasehold_loom)]
    modelled::before_scan();
}

/// The result of a scan: the addresses that were protected, each with the identity of its hazard pointer, in order.
pub(crate) struct Protected(Vec<(u64, usize)>);

impl Protected {
    /// Takes steps 2 and 3 of the reclaimer. `add_all` passes every hazard pointer to [`add`](Self::add).
    ///
    /// Memory that was unlinked before this call, and is not in the result, has no readers and gets none.
    pub(crate) fn scan(add_all: impl FnOnce(&mut Self)) -> Self {
        begin_scan();
        let mut protected = Self(Vec::new());
        add_all(&mut protected);
        protected.0.sort_unstable();
        protected
    }

    #[inline]
    pub(crate) fn add(&mut self, hazard: &Hazard) {
        self.insert(hazard.scanned_address(), hazard);
    }

    #[inline]
    fn insert(&mut self, address: usize, hazard: &Hazard) {
        if address != 0 {
            self.0.push((address as u64, ptr::from_ref(hazard).addr()));
        }
    }

    pub(crate) fn contains(&self, address: NonNull<()>) -> bool {
        let address = address.addr().get() as u64;
        self.0.binary_search_by_key(&address, |(protected, _)| *protected).is_ok()
    }

    /// Removes the protections that had ended by a later scan.
    pub(crate) fn retain_lasting(&mut self, later: &Self) {
        self.0.retain(|protection| later.0.binary_search(protection).is_ok());
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
