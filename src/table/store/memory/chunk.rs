//! A chunk: the memory of several pages, allocated at once.
//!
//! The first chunk has all pages with which a table begins. Later chunks grow with the table, up to the size of one of
//! the processor's huge pages. For chunks of that size and more, the system is asked for huge pages: then a look-up in
//! a large table rarely misses the processor's cache of address translations, and a new chunk costs one page fault
//! instead of five hundred. On Linux, the table maps such a chunk itself; see [`block`](crate::mem::block).

use core::marker::PhantomData;
use core::ptr::{self, NonNull};

use crate::mem::block::{Block, Shape};
use crate::mem::os::{HUGE_PAGE as HUGE, Items};
use crate::mem::reserve::Reserve;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::std_atomic::AtomicBool;
use crate::table::store::memory::grant_times::PageLayout;
use crate::table::store::page::Page;

/// How an arena allocates its chunks.
#[derive(Clone, Copy)]
pub(crate) struct ChunkPolicy {
    pub(crate) layout: PageLayout,
    /// The number of pages with which the table begins.
    pub(crate) pages: usize,
    /// Whether the system is asked for huge pages.
    pub(crate) huge: bool,
}

impl ChunkPolicy {
    /// Returns the number of pages in the next chunk, if there are `pages` in all chunks so far. The first chunk has
    /// all pages with which the table begins, so that they lie one behind the other. A later one has a quarter of what
    /// there is, but is no larger than a huge page.
    fn after<K>(self, pages: usize) -> usize {
        let size = self.layout.size::<K>();
        // If the first chunk would be larger than any allocation can be, the table begins with small ones, and fails
        // when the system has no more memory.
        if pages == 0 && self.pages <= (isize::MAX as usize - 2 * HUGE) / size {
            return self.pages.max(1);
        }
        (pages / 4).clamp(1, (HUGE / size).max(1))
    }

    fn shape<K>(self, pages: usize) -> Shape {
        Shape::of(self.layout.size::<K>(), align_of::<Page<K>>(), pages, self.huge)
    }
}

/// Pages that lie one behind the other.
pub(crate) struct Chunk<K> {
    /// The chunk that was allocated before this one; null if there is none.
    previous: *mut Chunk<K>,
    block: Block,
    key: PhantomData<NonNull<K>>,
    pages: usize,
    /// The number of pages in this chunk and in all previous ones.
    total: usize,
    policy: ChunkPolicy,
    /// The number of pages that were handed out. It goes on rising when there are no more.
    used: AtomicU64,
    /// The unused pages that a shrinker has set aside. They have restarted.
    pub(super) reserve: Reserve,
    /// Whether a shrinker has purged pages since a thread last took one from the reserve.
    pub(super) is_purged: AtomicBool,
}

impl<K> Chunk<K> {
    /// Allocates the chunk that comes after `previous`. Its pages are not initialised yet.
    ///
    /// # Safety
    ///
    /// `previous` is null, or a chunk that is not freed yet. Of all chunks that come after it, only one is used, and not
    /// after an earlier one is freed.
    pub(crate) unsafe fn allocate(previous: *mut Self, policy: ChunkPolicy) -> NonNull<Self> {
        // SAFETY: by the contract the pointer is null, or the chunk is not freed yet.
        let newest = unsafe { previous.as_ref() };
        let before = newest.map_or(0, |chunk| chunk.total);
        let pages = policy.after::<K>(before);
        let shape = policy.shape::<K>(pages);
        let bytes_before = before * policy.layout.size::<K>();
        // SAFETY: by the contract, and as it has at least one page.
        let block = unsafe { Block::allocate(shape, newest.map(|it| &it.block), bytes_before) };
        // For `grant_times`, which reaches behind a page. A reference to the page has no provenance there.
        block.start.as_ptr().expose_provenance();
        let chunk = Self {
            previous,
            block,
            key: PhantomData,
            pages,
            total: before + pages,
            policy,
            used: AtomicU64::new(0),
            reserve: Reserve::default(),
            is_purged: AtomicBool::new(false),
        };
        NonNull::from(Box::leak(Box::new(chunk)))
    }

    /// Frees a chunk, and the memory of its pages.
    ///
    /// # Safety
    ///
    /// No thread uses the chunk, a later one, or any of their pages any more.
    pub(crate) unsafe fn free(chunk: NonNull<Self>) {
        // SAFETY: it was leaked from a box in `allocate`, and by the contract is not used again.
        let chunk = unsafe { Box::from_raw(chunk.as_ptr()) };
        let shape = chunk.shape();
        // SAFETY: the block was allocated with this shape, and by the contract is not used again.
        unsafe { chunk.block.free(shape) };
    }

    fn shape(&self) -> Shape {
        self.policy.shape::<K>(self.pages)
    }

    /// Returns the size of the chunk's memory.
    pub(crate) fn bytes(&self) -> u64 {
        self.shape().layout.size() as u64
    }

    /// Returns the chunk that was allocated before this one; null if there is none.
    pub(crate) fn previous(&self) -> *mut Self {
        self.previous
    }

    /// Returns a page that has had no life yet; `None` if all pages were handed out.
    pub(crate) fn fresh(&self) -> Option<NonNull<Page<K>>> {
        // Relaxed: only the count matters, as no thread has used the page before.
        let index = self.used.fetch_add(1, Ordering::Relaxed);
        let page = (index < self.pages as u64).then(|| self.page(index as usize))?;
        let layout = self.policy.layout;
        // SAFETY: the page and what lies behind it are within the chunk, and only this thread has the page. All zero is
        // a page that has had no life yet.
        unsafe { ptr::write_bytes(page.as_ptr().cast::<u8>(), 0, layout.size::<K>()) };
        // An atomic of a model is more than its value, so zeroes are not enough.
        #[cfg(any(leasehold_loom, leasehold_shuttle))]
        // SAFETY: the page is within the chunk, and only this thread has it.
        unsafe {
            page.write(Page::new());
        }
        Some(page)
    }

    /// Visits the pages that were handed out, except those in the reserve, which have neither keys nor successors.
    pub(crate) fn for_each_page(&self, visit: &dyn Fn(&Page<K>)) {
        // Relaxed: only the last user of the chunk calls this, after everything that other threads did.
        let used = self.used.load(Ordering::Relaxed).min(self.pages as u64) as usize;
        for index in 0..used {
            if !self.reserve.contains(index) {
                // SAFETY: the page was initialised when it was handed out.
                visit(unsafe { self.page(index).as_ref() });
            }
        }
    }

    pub(super) fn items(&self) -> Items {
        let item_bytes = self.policy.layout.size::<K>();
        let spare_bytes = self.shape().layout.size() - self.pages * item_bytes;
        Items { start: self.block.start, item_bytes, len: self.pages, spare_bytes }
    }

    /// Returns the number of pages in all earlier chunks.
    pub(super) fn pages_before(&self) -> usize {
        self.total - self.pages
    }

    /// Asks for huge pages again, as the table is growing into this chunk.
    pub(super) fn restore_huge_pages(&self) {
        // Relaxed: a hint.
        if self.policy.huge && self.is_purged.swap(false, Ordering::Relaxed) {
            self.items().ask_for_huge_pages();
        }
    }

    pub(super) fn page(&self, index: usize) -> NonNull<Page<K>> {
        assert!(index < self.pages);
        // SAFETY: the chunk has more than `index` pages.
        unsafe { self.policy.layout.nth(self.block.start.cast(), index) }
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    fn policy(pages: usize, huge: bool) -> ChunkPolicy {
        ChunkPolicy { layout: PageLayout::Plain, pages, huge }
    }

    #[test]
    fn chunks_grow_by_a_quarter_and_no_further_than_a_huge_page() {
        let page = PageLayout::Plain.size::<u64>();
        let policy = policy(0, true);
        let mut total = 0;
        while total * page < 100 * HUGE {
            let next = policy.after::<u64>(total);
            assert!(next == 1 || next <= total / 4);
            let layout = policy.shape::<u64>(next).layout;
            assert!(next * page <= layout.size().min(HUGE));
            if layout.align() == HUGE {
                assert_eq!(layout.size(), HUGE);
            } else {
                assert!(layout.size() < HUGE);
            }
            total += next;
        }
        assert_eq!(policy.shape::<u64>(policy.after::<u64>(total)).layout.align(), HUGE);
    }

    #[test]
    fn what_will_be_used_is_allocated_at_once() {
        let most = HUGE / PageLayout::Plain.size::<u64>();
        for pages in [1, 16, 10 * most] {
            let policy = policy(pages, true);
            assert_eq!(policy.after::<u64>(0), pages);
            assert_eq!(policy.after::<u64>(pages), (pages / 4).clamp(1, most));
        }
        // These pages would take more memory than there are addresses.
        let beyond = policy(usize::MAX, true);
        assert_eq!(beyond.after::<u64>(0), 1);
        assert!(beyond.shape::<u64>(1).layout.size() < HUGE);
    }

    #[test]
    fn keys_larger_than_a_huge_page_have_chunks_of_one() {
        type Large = [u8; HUGE];
        for huge in [false, true] {
            let policy = policy(1000, huge);
            assert_eq!(policy.after::<Large>(500), 1);
            assert!(policy.shape::<Large>(1).layout.size() >= PageLayout::Plain.size::<Large>());
        }
    }

    #[test]
    fn keys_may_be_aligned_to_more_than_a_huge_page() {
        #[repr(align(4_194_304))]
        struct Wide;
        assert!(align_of::<Wide>() > HUGE);
        for huge in [false, true] {
            let layout = policy(1, huge).shape::<Wide>(1).layout;
            assert_eq!(layout.align(), align_of::<Page<Wide>>());
        }
    }

    #[test]
    fn huge_pages_can_be_declined() {
        let policy = policy(1 << 20, false);
        assert_eq!(
            policy.shape::<u64>(policy.after::<u64>(0)).layout.align(),
            align_of::<Page<u64>>()
        );
    }
}
