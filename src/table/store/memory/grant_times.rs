//! The times at which leases were granted, behind each page. Only a table that was built to report ends stores them.

use core::mem::offset_of;
use core::ptr::{self, NonNull};

use crate::sync::std_atomic::{AtomicU64, Ordering};
use crate::table::store::page::Page;
use crate::table::store::slot::SLOTS;

/// The time of a lease whose winner stored its id only after the page was copied. It is no tick of a clock: a clock may
/// start at 0, but not at its end.
pub(crate) const UNKNOWN: u64 = u64::MAX;

/// A page, and for each of its slots the tick of the clock at which its last lease was granted.
#[repr(C)]
struct Timed<K> {
    page: Page<K>,
    granted: [AtomicU64; SLOTS],
}

/// The layout of an arena's pages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PageLayout {
    /// Pages alone.
    Plain,
    /// Behind each page, the times at which its leases were granted.
    Timed,
}

impl PageLayout {
    /// Returns the size of a page with what lies behind it, in bytes.
    pub(crate) const fn size<K>(self) -> usize {
        match self {
            Self::Plain => size_of::<Page<K>>(),
            Self::Timed => size_of::<Timed<K>>(),
        }
    }

    /// Returns the page with an index in a run of pages that begins with `first`.
    ///
    /// # Safety
    ///
    /// The run has more than `index` pages.
    pub(crate) unsafe fn nth<K>(self, first: NonNull<Page<K>>, index: usize) -> NonNull<Page<K>> {
        // SAFETY: by the contract the page is within the run.
        unsafe { first.byte_add(index * self.size::<K>()) }
    }
}

/// Returns the offset of a slot's grant time from the beginning of the page, in bytes.
pub(crate) const fn offset_of<K>(index: usize) -> usize {
    offset_of!(Timed<K>, granted) + index * size_of::<AtomicU64>()
}

/// Returns the time at which the lease in a slot was granted.
///
/// # Safety
///
/// The page is in an arena with [`PageLayout::Timed`], which has not been dropped.
unsafe fn granted<K>(page: &Page<K>, index: usize) -> &AtomicU64 {
    // The reference covers only the page, so `map_addr` would not do. A pointer to the chunk would cost each caller a load.
    let at = ptr::from_ref(page).addr() + offset_of::<K>(index);
    // SAFETY: by the contract the time lies behind the page, in a chunk whose provenance was exposed when it was
    // allocated. It was initialised with zeroes.
    unsafe { &*ptr::with_exposed_provenance(at) }
}

/// Stores when a lease was granted. The winner of the grant does this before it stores its id.
///
/// # Safety
///
/// The page is in an arena with [`PageLayout::Timed`], which has not been dropped. The caller has won the grant, or the
/// page is private, and the page cannot begin another life meanwhile.
#[inline]
pub(crate) unsafe fn set<K>(page: &Page<K>, index: usize, now: u64) {
    // SAFETY: the contract includes that of `granted`.
    let granted = unsafe { granted(page, index) };
    // Relaxed: the store of the winner's id comes after this one, and releases it.
    granted.store(now, Ordering::Relaxed);
}

/// Returns when a lease was granted. The caller has found that the winner of the grant has stored its id.
///
/// # Safety
///
/// The page is in an arena with [`PageLayout::Timed`], which has not been dropped.
pub(crate) unsafe fn get<K>(page: &Page<K>, index: usize) -> u64 {
    // SAFETY: the contract is that of `granted`.
    let granted = unsafe { granted(page, index) };
    // Relaxed: the caller's load of the winner's id has acquired it.
    granted.load(Ordering::Relaxed)
}

/// Copies the time at which a lease was granted, from slot `at` of a page to slot `to` of its copy. `recorded` is
/// whether the winner of the grant has stored its id.
///
/// # Safety
///
/// Both pages are in an arena with [`PageLayout::Timed`], which has not been dropped. The new page is private.
pub(crate) unsafe fn copy<K>(old: &Page<K>, at: usize, recorded: bool, new: &Page<K>, to: usize) {
    // SAFETY: the contract includes those of `get` and `set`.
    unsafe { set(new, to, if recorded { get(old, at) } else { UNKNOWN }) };
}
