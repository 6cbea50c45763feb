//! The pages that no pointer leads to any more, until no hazard pointer protects them either.
//!
//! A scan reads the hazard pointers of all threads that use the table. It runs once per batch of retired pages, and
//! the batch grows with the number of threads, so the cost per page is constant.

use core::ptr::NonNull;

use crate::counters::stripes::Stripes;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::hazard::sticky::Idle;
use crate::sync::std_atomic;
use crate::table::store::memory::page_list::PageList;

/// A batch has one page, and one more for this many cache lines that a scan reads.
const LINES_PER_PAGE: usize = 4;
/// It also has a quarter of the arena's pages, up to this many, to spread the fixed cost of a scan. Models and the stress
/// build reuse each page as early as they can.
const EXTRA_MAX: usize = if cfg!(any(leasehold_shuttle, leasehold_tiny)) { 0 } else { 3 };

/// The retired pages of an arena, or its worn ones.
pub(crate) struct RetiredPages {
    /// Each page has the number of pages that were retired before it.
    list: PageList,
    /// The number of pages that were ever retired.
    count: AtomicU64,
    /// The value of `count` when the last scan began.
    scanned: std_atomic::AtomicU64,
    /// Whether the hazard pointer of a peek that has ended holds a page back.
    idle: Idle,
}

impl RetiredPages {
    pub(crate) fn new(idle: Idle) -> Self {
        Self { list: PageList::new(), count: AtomicU64::new(0), scanned: 0.into(), idle }
    }

    /// Adds a page that the caller has unlinked, has seen unlinked, or has wiped.
    pub(crate) fn retire(&self, page: NonNull<()>) {
        // Release: a scan that counts this page comes after the page was unlinked or wiped.
        let number = self.count.fetch_add(1, Ordering::Release);
        self.list.push(page, number);
    }

    /// Passes the pages that no thread protects to `reuse`, if a batch has been retired since the last scan. The
    /// arena has `pages` in all.
    pub(crate) fn reclaim(
        &self,
        stripes: &Stripes,
        pages: usize,
        reuse: &mut dyn FnMut(NonNull<()>),
    ) {
        // 1. Decide whether to scan. Acquire: pairs with `retire`, for all pages below this number.
        let count = self.count.load(Ordering::Acquire);
        #[allow(clippy::unnecessary_min_or_max, reason = "the limit is zero only in some builds")]
        let batch = if cfg!(leasehold_loom) {
            1
        } else {
            1 + stripes.scan_lines() / LINES_PER_PAGE + (pages / 4).min(EXTRA_MAX)
        };
        let claim = |scanned: u64| (count >= scanned + batch as u64).then_some(count);
        // Relaxed, both: this only keeps threads from scanning for the same batch.
        if self.scanned.try_update(Ordering::Relaxed, Ordering::Relaxed, claim).is_err() {
            return;
        }
        // 2. Scan for the pages that were retired by then.
        self.list.take_unprotected(count, stripes, self.idle, reuse);
    }

    /// Like [`reclaim`](Self::reclaim), however few pages there are.
    #[inline]
    pub(crate) fn reclaim_all(&self, stripes: &Stripes, reuse: &mut dyn FnMut(NonNull<()>)) {
        // Acquire: as in `reclaim`.
        let count = self.count.load(Ordering::Acquire);
        self.list.take_unprotected(count, stripes, self.idle, reuse);
    }
}
