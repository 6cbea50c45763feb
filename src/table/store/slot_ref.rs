//! Pointers to a slot: a plain one, an atomic one, one with the word that was found there, and a resource's cached one.

use core::borrow::Borrow;
use core::ptr::NonNull;

use crate::sync::atomic::{AtomicPtr, AtomicU64, Ordering};
use crate::table::store::hash::Hash;
use crate::table::store::page::Page;
use crate::table::store::slot::{SLOTS, Slot};
use crate::table::store::word::Word;

/// The bits of a [`SlotPtr`] that are the index. They are free, as pages are aligned to 64 bytes.
const INDEX_MASK: usize = 63;

const _: () = assert!(SLOTS - 1 <= INDEX_MASK);

/// A pointer to a slot: the address of its page, with the slot's index in the low bits.
///
/// The page's memory stays mapped as long as its table lives, but the page may begin another life. The slot's word and
/// identity say whether it did.
pub(crate) struct SlotPtr<K>(NonNull<Page<K>>);

impl<K> Clone for SlotPtr<K> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K> Copy for SlotPtr<K> {}

// SAFETY: it only points to a page. The fields of a page are atomics, and its keys, which are `Send + Sync`, are shared
// by the protocol of their slots.
unsafe impl<K: Send + Sync> Send for SlotPtr<K> {}
// SAFETY: the same reasons as for `Send`.
unsafe impl<K: Send + Sync> Sync for SlotPtr<K> {}

impl<K> SlotPtr<K> {
    #[inline(always)]
    pub(crate) fn new(page: &Page<K>, index: usize) -> Self {
        debug_assert!(index < SLOTS);
        Self(NonNull::from(page).map_addr(|addr| addr | index))
    }

    /// Changes the key type, which a handle does not have.
    #[inline(always)]
    pub(crate) fn cast<Q>(self) -> SlotPtr<Q> {
        SlotPtr(self.0.cast())
    }

    pub(crate) fn index(self) -> usize {
        self.0.addr().get() & INDEX_MASK
    }

    /// Returns the page and the slot.
    ///
    /// # Safety
    ///
    /// The table of the page outlives the result.
    #[inline(always)]
    pub(crate) unsafe fn get<'a>(self) -> (&'a Page<K>, &'a Slot<K>) {
        let index = self.0.addr().get() & INDEX_MASK;
        let page = self.0.as_ptr().map_addr(|addr| addr & !INDEX_MASK);
        // SAFETY: the pointer was made of a reference to the page, whose memory is still mapped by the contract, and of
        // the index of a slot.
        unsafe {
            let page = &*page;
            (page, page.slot_at(index))
        }
    }
}

/// A [`SlotPtr`] that can be changed.
#[repr(transparent)]
pub(crate) struct AtomicSlotPtr<K>(AtomicPtr<Page<K>>);

impl<K> AtomicSlotPtr<K> {
    pub(crate) fn new(at: SlotPtr<K>) -> Self {
        Self(AtomicPtr::new(at.0.as_ptr()))
    }

    #[inline(always)]
    pub(crate) fn load(&self) -> SlotPtr<K> {
        // Acquire: pairs with the Release of `store`, so that this thread sees the page's memory initialised.
        let at = self.0.load(Ordering::Acquire);
        // SAFETY: the pointer comes from a `SlotPtr`, which is never null.
        SlotPtr(unsafe { NonNull::new_unchecked(at) })
    }

    pub(crate) fn store(&self, at: SlotPtr<K>) {
        // Release: pairs with the Acquire of `load`, and hands on the page's memory.
        self.0.store(at.0.as_ptr(), Ordering::Release);
    }
}

/// A slot, and the word that a search found in it.
pub(crate) struct SlotRef<'a, K> {
    pub(crate) page: &'a Page<K>,
    pub(crate) slot: &'a Slot<K>,
    pub(crate) index: usize,
    pub(crate) word: Word,
}

impl<K> Clone for SlotRef<'_, K> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K> Copy for SlotRef<'_, K> {}

impl<'a, K> SlotRef<'a, K> {
    #[inline]
    pub(crate) fn new(page: &'a Page<K>, index: usize, word: Word) -> Self {
        Self { page, slot: page.slot(index), index, word }
    }

    /// Returns the slot of a 64-bit integer during a peek, as [`Page::search_integer`] finds it.
    ///
    /// # Safety
    ///
    /// [`Slot::has_integer_key`] returns `true`.
    #[inline(always)]
    pub(crate) unsafe fn of_integer<Q>(page: &'a Page<K>, hash: Hash, key: &Q) -> Option<Self>
    where
        K: Borrow<Q> + 'static,
        Q: Eq + ?Sized,
    {
        // SAFETY: by the contract.
        let (index, slot, word) = unsafe { page.search_integer(hash, key) }?;
        Some(Self { page, slot, index, word })
    }
}

/// Where a resource was found last, and which identity its slot had.
///
/// Another thread may read `at` and `identity` while they change, one by one. That does no harm: no two resources ever
/// have the same identity, so a slot with any identity that this resource had is its slot.
pub(crate) struct CachedSlot<K> {
    pub(crate) hash: Hash,
    pub(crate) at: AtomicSlotPtr<K>,
    pub(crate) identity: AtomicU64,
}

impl<K> CachedSlot<K> {
    /// Stores the slot in which the resource was found.
    pub(crate) fn move_to(&self, found: &SlotRef<'_, K>) {
        self.at.store(SlotPtr::new(found.page, found.index));
        // Relaxed: only compared, and read one by one.
        self.identity.store(found.slot.identity(), Ordering::Relaxed);
    }
}
