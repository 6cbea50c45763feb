//! The pages that no pointer leads to any more, until no hazard pointer protects them either.
//!
//! A scan reads the hazard pointers of all threads that use the table. It runs once per batch of retired pages, and
//! the batch grows with the number of threads, so the cost per page is constant.
//!
//! The scanning thread takes the list only after it has read the hazard pointers. A thread that is preempted during
//! that long step therefore holds nothing back. In return, the list may have pages that were retired after the scan
//! began. Their numbers tell them apart.

use core::ptr::{self, NonNull};

use crate::store::stripes::Stripes;
use crate::sync::atomic::{AtomicPtr, AtomicU64, Ordering};
use crate::sync::std_atomic;

/// A batch has one page, and one more for this many cache lines that a scan reads.
const LINES_PER_PAGE: usize = 4;
/// It also has a quarter of the arena's pages, up to this many, to spread the fixed cost of a scan. Models and the stress
/// build reuse each page as early as they can.
const EXTRA_MAX: usize = if cfg!(any(leasehold_shuttle, leasehold_tiny)) { 0 } else { 3 };

/// A lock-free list of retired pages. It is untyped, so that it is compiled once.
pub(crate) struct RetiredPages {
    /// Threads push onto the list, or take it as a whole, so it has no ABA problem.
    head: AtomicPtr<Node>,
    /// The number of pages that were ever retired.
    count: AtomicU64,
    /// The value of `count` when the last scan began.
    scanned: std_atomic::AtomicU64,
}

struct Node {
    page: NonNull<()>,
    /// The number of pages that were retired before this one.
    number: u64,
    next: *mut Node,
}

impl RetiredPages {
    pub(crate) fn new() -> Self {
        Self { head: AtomicPtr::new(ptr::null_mut()), count: AtomicU64::new(0), scanned: 0.into() }
    }

    /// Adds a page that the caller has unlinked, or has seen unlinked.
    pub(crate) fn retire(&self, page: NonNull<()>) {
        // Release: a scan that counts this page comes after the page was unlinked.
        let number = self.count.fetch_add(1, Ordering::Release);
        let node = Box::into_raw(Box::new(Node { page, number, next: ptr::null_mut() }));
        // SAFETY: the node is new, and so a chain of one that no other thread has.
        unsafe { self.push(node, node) };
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
        if self.scanned.fetch_update(Ordering::Relaxed, Ordering::Relaxed, claim).is_err() {
            return;
        }
        // 2. Read the hazard pointers.
        let protected = stripes.scan_hazards();
        // 3. Take the list. Acquire: pairs with `push`.
        let mut next = self.head.swap(ptr::null_mut(), Ordering::Acquire);
        // 4. Reuse the pages that the scan covered and found unprotected, and chain the others.
        let mut first_kept = ptr::null_mut();
        let mut last_kept: *mut Node = ptr::null_mut();
        while !next.is_null() {
            // SAFETY: nodes are boxes, and this thread took the list.
            let mut node = unsafe { Box::from_raw(next) };
            next = node.next;
            if node.number < count && !protected.contains(node.page) {
                reuse(node.page);
                continue;
            }
            node.next = first_kept;
            first_kept = Box::into_raw(node);
            if last_kept.is_null() {
                last_kept = first_kept;
            }
        }
        // 5. Leave those to the next scan.
        if !first_kept.is_null() {
            // SAFETY: this thread has chained the nodes, and no other has them.
            unsafe { self.push(first_kept, last_kept) };
        }
    }

    /// Puts a chain of nodes in front of the list.
    ///
    /// # Safety
    ///
    /// The links lead from `first` to `last`, and the caller owns these nodes.
    unsafe fn push(&self, first: *mut Node, last: *mut Node) {
        let link = |head| {
            // SAFETY: the caller owns the node until the CAS succeeds.
            unsafe { (*last).next = head };
            Some(first)
        };
        // Release: hands over the nodes, and what the caller did on their pages. Relaxed on failure: the head is only
        // linked.
        let _ = self.head.fetch_update(Ordering::Release, Ordering::Relaxed, link);
    }
}

impl Drop for RetiredPages {
    fn drop(&mut self) {
        // Relaxed: dropping comes after all that other threads did.
        let mut next = self.head.swap(ptr::null_mut(), Ordering::Relaxed);
        while !next.is_null() {
            // SAFETY: every node is a box of `retire`, and is in the list once.
            next = unsafe { Box::from_raw(next) }.next;
        }
    }
}
