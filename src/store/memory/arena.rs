//! The arena: hands out pages, and takes them back for another life.
//!
//! 1. [`take`](Arena::take) hands out a private page. It comes from the stack of ready pages if there is one, else from
//!    a chunk.
//! 2. When the page was replaced and no entry leads to it any more, [`retire`](Arena::retire) takes it back. After a
//!    grace period, when no thread can read its keys any more, the page is put on the stack.
//!
//! Handles may still point to the page, and do not hold it up: they find in the words of the next life that their lease
//! is over. For that, no word's value may ever come back (invariant P2). So a page's next life begins above every tick
//! that the page ever had. When a page has used up its range of ticks, it *rests* until the clock has gone through a
//! whole range.

use core::ptr::{self, NonNull};
use std::collections::VecDeque;

use crate::store::hash_range::HashRange;
use crate::store::memory::chunk::{Chunk, ChunkPolicy};
use crate::store::page::Page;
use crate::store::stripes::Stripes;
use crate::store::word::{TICK_BITS, TICK_MAX, TICK_SLACK};
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicPtr, AtomicU64, Ordering};
use crate::sync::epoch::{self, Guard};
use crate::sync::std_arc::Arc;

/// The ticks at the end of a page's range that a life does not count on: twice the step in which `top` is raised.
const MARGIN: u64 = 1 << 21;

/// After so many retired pages, the collector is asked to run what was deferred. By itself it would do so for 64 pages
/// at once, which one operation would have to wait for.
const RETIRED_MAX: u64 = 8;

/// The largest distance by which a page's time can begin earlier, for deadlines that are long past.
const REACH_MAX: u64 = 1 << (TICK_BITS - 3);

/// The ticks of the clock that a page's life must cover.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TickWindow {
    /// The present tick.
    pub(crate) now: u64,
    /// The number of ticks before `now` at which the page's time begins.
    pub(crate) reach: u64,
    /// The longest term, in ticks.
    pub(crate) max_term: u64,
    /// Whether the life begins at tick 0. That is safe only if no operation on the table is unpinned.
    pub(crate) restarts: bool,
}

impl TickWindow {
    /// Returns the window, extended so that it begins at the deadline `earliest` or before. A lease that others wait
    /// for is copied however long ago it expired. A deadline from before [`REACH_MAX`] is moved up when it is copied.
    pub(crate) fn covering_from(self, earliest: u64) -> Self {
        let back = self.now.saturating_sub(earliest).min(REACH_MAX).next_multiple_of(4);
        Self { reach: self.reach.max(back), ..self }
    }

    /// Returns the window, extended so that it ends at the deadline `latest` or after. If the clock has stepped back
    /// since a grant, the deadline may be further ahead than the longest term. If a whole range is too short for it,
    /// the window begins later, and other leases that are copied end early.
    pub(crate) fn covering_until(self, latest: u64) -> Self {
        let longest = TICK_MAX - self.reach - MARGIN - 2 * TICK_SLACK;
        let max_term = latest.saturating_sub(self.now).clamp(self.max_term, longest);
        let now = self.now.max(latest.saturating_sub(max_term));
        Self { now, max_term, ..self }
    }

    /// Returns the highest floor at which a life can begin.
    fn floor_max(self) -> u64 {
        TICK_MAX - self.max_term - self.reach - MARGIN
    }
}

/// The pages of a table.
///
/// They are freed with the table. If another thread is putting a retired page on the stack at that moment, it frees
/// them when it is done. No keys are left by then, so that thread runs no code of the user's.
pub(crate) struct Arena<K> {
    policy: ChunkPolicy,
    /// The stack of pages that can begin another life.
    ///
    /// It has no ABA problem: a thread takes a page off under a pin, and a page is pushed only after a grace period. So
    /// a page that the thread has seen at the top cannot be taken off and pushed again before the thread's exchange.
    ready: AtomicPtr<Page<K>>,
    /// The newest chunk, which leads to all others.
    chunks: AtomicPtr<Chunk<K>>,
    /// Pages that have used up their range of ticks, each with the tick of the clock at which it can begin again,
    /// oldest first. No thread waits for this lock.
    resting: Mutex<VecDeque<(u64, NonNull<Page<K>>)>>,
    /// The memory of all chunks.
    bytes: AtomicU64,
    /// The number of replaced pages that were retired.
    retired: AtomicU64,
}

// SAFETY: the stack and the chunks are atomics, and only one thread has a page that was taken. Keys are dropped only by
// the table, whose `K` is `Send + Sync`.
unsafe impl<K: Send> Send for Arena<K> {}
// SAFETY: the same reasons as for `Send`.
unsafe impl<K: Send> Sync for Arena<K> {}

impl<K> Arena<K> {
    pub(crate) fn new(policy: ChunkPolicy) -> Self {
        Self {
            policy,
            ready: AtomicPtr::new(ptr::null_mut()),
            chunks: AtomicPtr::new(ptr::null_mut()),
            resting: Mutex::new(VecDeque::new()),
            bytes: AtomicU64::new(0),
            retired: AtomicU64::new(0),
        }
    }

    /// Returns the memory that is allocated for pages, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        // Relaxed: no decision depends on this figure.
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns a private page without keys for a hash range.
    ///
    /// # Panics
    ///
    /// If a key of the last life panics when it is dropped. The page goes back to the arena.
    pub(crate) fn take(
        self: &Arc<Self>,
        window: TickWindow,
        hash_range: HashRange,
        stripes: &Stripes,
        pinned: &Guard,
    ) -> Blank<K>
    where
        K: 'static,
    {
        loop {
            // 1. Take a page from the stack, a page that has rested, or a new one.
            let page = self
                .pop_unprotected(stripes, pinned)
                .or_else(|| self.rested(window.now))
                .unwrap_or_else(|| self.allocate());
            let blank = Blank { arena: self.clone(), page };
            // 2. Drop the keys of its last life.
            //
            // SAFETY: the page has had no life yet; or it was on the stack, and perhaps has rested since. So it is
            // private, a grace period has passed since it was reachable, and no thread is granting on it without a pin.
            let page = unsafe {
                let page = blank.page.as_ref();
                page.drop_keys();
                page
            };
            // 3. Begin its next life above all ticks that it ever had. A vacant word stores its cause in the two lowest
            //    bits of the tick: with a floor that is a multiple of 4, that does not lead below the floor.
            if window.restarts {
                page.restart();
            }
            let floor = (page.top() + TICK_SLACK).next_multiple_of(4);
            if floor <= window.floor_max() {
                let base = window.now.wrapping_sub(floor + window.reach);
                page.begin(base, floor, hash_range);
                return blank;
            }
            // 4. If too few ticks are left, let the page rest, and try the next one.
            self.rest(blank, window.now);
        }
    }

    /// Takes back a page that was replaced. It is put on the stack after a grace period. Every [`RETIRED_MAX`] pages
    /// this also asks the collector to run what was deferred.
    ///
    /// # Panics
    ///
    /// If a call panics that other code in this process has deferred.
    pub(crate) fn retire_replaced(self: &Arc<Self>, page: NonNull<Page<K>>, pinned: &Guard) {
        self.retire(page, pinned);
        // Relaxed: a rough count is enough.
        if self.retired.fetch_add(1, Ordering::Relaxed) % RETIRED_MAX == RETIRED_MAX - 1 {
            pinned.flush();
        }
    }

    /// Takes back a page that is not reachable any more. It is put on the stack after a grace period.
    pub(crate) fn retire(self: &Arc<Self>, page: NonNull<Page<K>>, pinned: &Guard) {
        // A weak pointer: the collector may keep the call long after the table was dropped, and must not keep the
        // memory of all pages with it.
        let arena = Arc::downgrade(self);
        let push = move || {
            if let Some(arena) = arena.upgrade() {
                arena.push(page);
            }
        };
        // SAFETY: the call uses the page only while it has the arena, which keeps the page's memory. It touches no key.
        // If it never runs, the page is not used again, and is freed with the arena.
        unsafe { epoch::defer(pinned, push) }
    }

    /// Puts a page on the stack. A grace period has passed since it was reachable.
    fn push(&self, page: NonNull<Page<K>>) {
        // SAFETY: pages live as long as the arena. Only `retire` calls this, so the grace period has passed.
        unsafe { page.as_ref().drop_successors() };
        // Relaxed: the exchange fails if the top has changed.
        let mut top = self.ready.load(Ordering::Relaxed);
        loop {
            // SAFETY: pages live as long as the arena.
            unsafe { page.as_ref() }.set_next_ready(top);
            // Release: the thread that takes the page finds the link, and all that the page's last users did. Relaxed
            // on failure: as for the load.
            match self.ready.compare_exchange_weak(
                top,
                page.as_ptr(),
                Ordering::Release,
                Ordering::Relaxed,
            ) {
                Ok(_) => return,
                Err(found) => top = found,
            }
        }
    }

    /// Takes a page off the stack on which no thread is granting without a pin. A page on which one still is, is
    /// retired once more.
    fn pop_unprotected(
        self: &Arc<Self>,
        stripes: &Stripes,
        pinned: &Guard,
    ) -> Option<NonNull<Page<K>>> {
        loop {
            let page = self.pop(pinned)?;
            if !stripes.is_protected(page) {
                return Some(page);
            }
            self.retire(page, pinned);
        }
    }

    /// Takes a page off the stack.
    fn pop(&self, _pinned: &Guard) -> Option<NonNull<Page<K>>> {
        // Acquire: pairs with the Release of the push.
        let mut top = self.ready.load(Ordering::Acquire);
        loop {
            let page = NonNull::new(top)?;
            // SAFETY: pages live as long as the arena.
            let page_ref = unsafe { page.as_ref() };
            // If another thread has taken the page meanwhile, this is no link, and the exchange fails.
            let next = page_ref.next_ready();
            // Acquire, both: as for the load. All changes of the top are exchanges, so a thread that takes the next
            // page still acquires that page's push.
            match self.ready.compare_exchange_weak(top, next, Ordering::Acquire, Ordering::Acquire)
            {
                Ok(_) => {
                    page_ref.set_next_ready(ptr::null_mut());
                    return Some(page);
                }
                Err(found) => top = found,
            }
        }
    }

    #[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle, leasehold_tiny))))]
    pub(crate) fn resting(&self) -> usize {
        self.resting.lock().len()
    }

    /// Returns a page that has rested for long enough. It begins at tick 0 again.
    ///
    /// Only here does the proof depend on a bound: no thread stays within a single operation while the clock goes
    /// through a whole range of ticks.
    fn rested(&self, now: u64) -> Option<NonNull<Page<K>>> {
        let mut resting = self.resting.try_lock()?;
        resting.front().filter(|(until, _)| *until <= now)?;
        let (_, page) = resting.pop_front()?;
        // SAFETY: pages live as long as the arena.
        unsafe { page.as_ref() }.restart();
        Some(page)
    }

    /// Lets a page rest until the clock has gone through a whole range of ticks.
    fn rest(self: &Arc<Self>, blank: Blank<K>, now: u64) {
        match self.resting.try_lock() {
            Some(mut resting) => {
                resting.push_back((now.saturating_add(TICK_MAX), blank.into_page()));
            }
            // Another thread has the lock. The page goes back to the stack, and rests when it is taken the next time.
            None => drop(blank),
        }
    }

    /// Returns a page that has had no life yet. If the newest chunk has none left, allocates another chunk.
    fn allocate(&self) -> NonNull<Page<K>> {
        loop {
            // Acquire: pairs with the Release of `link`, so that this thread sees the chunk initialised.
            let newest = self.chunks.load(Ordering::Acquire);
            // SAFETY: chunks live as long as the arena.
            let chunk = unsafe { newest.as_ref() };
            if let Some(page) = chunk.and_then(Chunk::fresh) {
                return page;
            }
            self.link(newest);
        }
    }

    /// Allocates a chunk after the newest one. If another thread was first, frees it again: the other chunk has pages.
    fn link(&self, newest: *mut Chunk<K>) {
        // SAFETY: chunks live as long as the arena.
        let chunk = unsafe { Chunk::allocate(newest, self.policy) };
        // SAFETY: the chunk was just allocated.
        let bytes = unsafe { chunk.as_ref() }.bytes();
        // Release: pairs with the Acquire in `allocate`. All changes are exchanges, so that load acquires the earlier
        // chunks, too. Relaxed on failure: the caller loads the newest chunk again.
        let linked = self.chunks.compare_exchange(
            newest,
            chunk.as_ptr(),
            Ordering::Release,
            Ordering::Relaxed,
        );
        if linked.is_ok() {
            // Relaxed: no decision depends on this figure.
            self.bytes.fetch_add(bytes, Ordering::Relaxed);
        } else {
            // SAFETY: the chunk was not linked, so no other thread has it.
            unsafe { Chunk::free(chunk) };
        }
    }

    fn for_each_chunk(&self, mut f: impl FnMut(NonNull<Chunk<K>>)) {
        // Acquire: pairs with the Release of `link`.
        let mut next = self.chunks.load(Ordering::Acquire);
        while let Some(chunk) = NonNull::new(next) {
            // SAFETY: chunks live as long as the arena. The pointer is read before `f`, which may free the chunk.
            next = unsafe { chunk.as_ref() }.previous();
            f(chunk);
        }
    }

    /// Drops all keys that are left when the table is dropped. If a key panics, the other keys are still dropped.
    ///
    /// # Safety
    ///
    /// No thread uses the table any more.
    pub(crate) unsafe fn drop_all_keys(&self) {
        struct Rest<'a, K>(&'a Arena<K>);
        impl<K> Drop for Rest<'_, K> {
            fn drop(&mut self) {
                // SAFETY: by the contract of the outer call no thread uses the table. A slot is marked as one without a
                // key before the key is dropped, so no key is dropped twice.
                unsafe { self.0.drop_all_keys() };
            }
        }
        let rest = Rest(self);
        self.for_each_chunk(|chunk| {
            // SAFETY: chunks live as long as the arena.
            for page in unsafe { chunk.as_ref() }.iter() {
                // SAFETY: by the contract no thread uses any page, so all are private.
                unsafe { page.as_ref().drop_keys() };
            }
        });
        core::mem::forget(rest);
    }
}

impl<K> Drop for Arena<K> {
    fn drop(&mut self) {
        // Relaxed: no other thread has the arena any more, and dropping it comes after all that they did.
        let mut ready = self.ready.load(Ordering::Relaxed);
        while let Some(page) = NonNull::new(ready) {
            // SAFETY: pages live as long as the arena.
            let page = unsafe { page.as_ref() };
            // The field has a link of the stack, not successors. Null keeps it from being freed below.
            ready = page.next_ready();
            page.set_next_ready(ptr::null_mut());
        }
        self.for_each_chunk(|chunk| {
            // SAFETY: chunks live as long as the arena.
            for page in unsafe { chunk.as_ref() }.iter() {
                // SAFETY: no thread uses any page any more, and the stack was emptied above.
                unsafe { page.as_ref().drop_successors() };
            }
            // SAFETY: no thread uses the chunk or its pages any more.
            unsafe { Chunk::free(chunk) };
        });
    }
}

/// The table's reference to its arena. Dropping it drops the keys that are left.
pub(crate) struct TableArena<K>(pub(crate) Arc<Arena<K>>);

impl<K> Drop for TableArena<K> {
    fn drop(&mut self) {
        // SAFETY: it is dropped with its table, which no thread uses any more.
        unsafe { self.0.drop_all_keys() };
    }
}

/// A private page. If it is dropped, the page goes back to the arena, with the keys that are in it.
pub(crate) struct Blank<K> {
    arena: Arc<Arena<K>>,
    page: NonNull<Page<K>>,
}

impl<K> Blank<K> {
    pub(crate) fn page(&self) -> &Page<K> {
        // SAFETY: pages live as long as the arena.
        unsafe { self.page.as_ref() }
    }

    /// Keeps the page from going back to the arena.
    pub(crate) fn into_page(self) -> NonNull<Page<K>> {
        let page = self.page;
        let this = core::mem::ManuallyDrop::new(self);
        // SAFETY: the arena is moved out once, as `this` is neither used again nor dropped.
        drop(unsafe { ptr::read(&raw const this.arena) });
        page
    }
}

impl<K> Drop for Blank<K> {
    fn drop(&mut self) {
        // The page was not reachable, but the stack relies on a grace period before every push.
        self.arena.retire(self.page, &epoch::pin());
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    /// Otherwise no floor would be high enough for the page, and low enough for its leases.
    #[test]
    fn a_window_leaves_room_for_a_floor_whatever_it_covers() {
        for now in [0, 1 << 40, u64::MAX >> 8] {
            let window = TickWindow { now, reach: 8, max_term: 1_000, restarts: false };
            for latest in [0, now, now + 1_000, now + TICK_MAX, u64::MAX] {
                let covering = window.covering_from(0).covering_until(latest);
                assert!(covering.floor_max() >= 2 * TICK_SLACK, "{covering:?}");
                assert!(covering.now + covering.max_term >= latest, "{covering:?}");
            }
        }
    }
}
