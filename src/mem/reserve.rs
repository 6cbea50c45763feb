//! The unused items of one allocation, in an atomic bitmap outside of them, so that their memory can be discarded.
//!
//! A free list cannot hold such items, as its links would become zeros. An item has one of four states:
//!
//! | state | `FREE` | `SETTLED` | next |
//! |---|---|---|---|
//! | outside | 0 | 0 | the shrinker [parks](Reserve::park) it |
//! | parked | 1 | 0 | any thread [takes](Reserve::take) it, or the shrinker withholds it |
//! | withheld | 0 | 1 | the shrinker [discards](Reserve::discard) its memory, and puts it back |
//! | discarded | 1 | 1 | as for a parked one |
//!
//! An OS page is discarded only while all items on it are withheld, so no thread takes one and writes to it meanwhile.
//! The shrinker withholds one batch at a time. If it is lost in a fork, the bitmap shows that batch to the next one.
//!
//! There is at most one *shrinker* at a time, which the owner of the reserve ensures.

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests;

use core::ops::Range;

use crate::mem::boxed::boxed_slice;
use crate::mem::os::simulated::NameWords;
use crate::mem::os::{Items, os_page};
use crate::sync::atomic::{AtomicU64, CasLoop, Ordering};
use crate::sync::once_box::OnceBox;

/// The number of items in a word of the bitmap.
const GROUP: usize = 32;
/// The shrinker withholds about so many bytes at a time, or one word's items. Each batch costs system calls.
const BATCH_BYTES: usize = 2 << 20;

/// Acts on a run of items while they are withheld.
type VisitRun<'a> = &'a dyn Fn(Range<usize>);

/// A word of the bitmap: bit `n` of each field is for item `n` of the group.
#[derive(Clone, Copy)]
struct Group {
    free: u32,
    settled: u32,
}

impl Group {
    #[inline]
    fn unpack(word: u64) -> Self {
        Self { free: word as u32, settled: (word >> 32) as u32 }
    }

    #[inline]
    fn pack(self) -> u64 {
        u64::from(self.settled) << 32 | u64::from(self.free)
    }

    /// Returns the items that are not outside.
    #[inline]
    fn inside(self) -> u32 {
        self.free | self.settled
    }

    #[inline]
    fn discarded(self) -> u32 {
        self.free & self.settled
    }

    /// Returns the items that are parked, or that a lost shrinker withholds.
    #[inline]
    fn pending(self) -> u32 {
        self.free ^ self.settled
    }
}

/// It takes one word until the first item is parked.
#[derive(Default)]
pub(crate) struct Reserve(OnceBox<Bitmap>);

struct Bitmap {
    groups: Box<[AtomicU64]>,
    /// The low half is an index of `groups` before which no item is free. The high half counts the shrinker's changes,
    /// so that a thread that has found groups empty does not raise the index past an item that came meanwhile.
    first: AtomicU64,
}

/// The indices of the items that a thread has taken, in ascending order. There is at least one.
pub(crate) struct Taken {
    base: usize,
    bits: u32,
}

impl Iterator for Taken {
    type Item = usize;

    #[inline]
    fn next(&mut self) -> Option<usize> {
        let bit = (self.bits != 0).then_some(self.bits.trailing_zeros())?;
        self.bits &= !(1 << bit);
        Some(self.base + bit as usize)
    }
}

impl DoubleEndedIterator for Taken {
    #[inline]
    fn next_back(&mut self) -> Option<usize> {
        let bit = self.bits.checked_ilog2()?;
        self.bits &= !(1 << bit);
        Some(self.base + bit as usize)
    }
}

impl Reserve {
    /// Takes up to `most` of the lowest items, and no more than 32. Each of their words may have become zero.
    ///
    /// Calls `collided` whenever another thread wins a race.
    pub(crate) fn take(&self, most: usize, collided: &dyn Fn()) -> Option<Taken> {
        self.0.get()?.take(most, collided)
    }

    /// Returns `false` if [`take`](Self::take) would find nothing.
    #[inline]
    pub(crate) fn may_have_items(&self) -> bool {
        // Relaxed: a hint.
        self.0
            .get()
            .is_some_and(|it| (it.first.load(Ordering::Relaxed) as u32 as usize) < it.groups.len())
    }

    /// Returns whether an item that was parked since the last discard satisfies a condition.
    #[inline]
    pub(crate) fn any_pending(&self, condition: &dyn Fn(usize) -> bool) -> bool {
        let Some(bitmap) = self.0.get() else { return false };
        (0..bitmap.groups.len()).any(|at| {
            let bits = bitmap.group(at).pending();
            Taken { base: at * GROUP, bits }.any(condition)
        })
    }

    /// Adds an item that the shrinker owns. The allocation has `len` items.
    #[inline]
    pub(crate) fn park(&self, index: usize, len: usize) {
        let bitmap = self.0.get_or_init(|| Bitmap::new(len));
        // Release: hands over the item to `take`.
        bitmap.groups[index / GROUP].fetch_or(1 << (index % GROUP), Ordering::Release);
        bitmap.lower_first(index / GROUP);
    }

    /// Returns whether an item is in the reserve. The caller has exclusive access.
    #[inline]
    pub(crate) fn contains(&self, index: usize) -> bool {
        let Some(bitmap) = self.0.get() else { return false };
        (bitmap.group(index / GROUP).inside() >> (index % GROUP)) & 1 == 1
    }

    /// Gives back the OS pages on which all items are in the reserve. Without newly parked items, it only reads.
    ///
    /// # Safety
    ///
    /// The caller is the shrinker. The conditions of [`os`](crate::mem::os) hold for each item in the reserve.
    #[inline]
    pub(crate) unsafe fn discard(&self, items: Items, name_words: NameWords<'_, '_>) {
        // SAFETY: by the contract.
        unsafe { self.discard_and_visit(items, name_words, None) };
    }

    /// Like [`discard`](Self::discard). It also passes each run of items in the reserve to `visit`, newly parked or not,
    /// while no thread can take them.
    ///
    /// # Safety
    ///
    /// As for `discard`.
    #[inline]
    pub(crate) unsafe fn discard_and_visit(
        &self,
        items: Items,
        name_words: NameWords<'_, '_>,
        visit: Option<VisitRun<'_>>,
    ) {
        let Some(bitmap) = self.0.get() else { return };
        let len = bitmap.groups.len();
        let batch = (BATCH_BYTES / items.item_bytes).div_ceil(GROUP).max(1);
        let mut is_prepared = false;
        for start in (0..len).step_by(batch) {
            let batch = start..len.min(start + batch);
            if visit.is_none() && batch.clone().all(|at| bitmap.group(at).pending() == 0) {
                continue;
            }
            if !core::mem::replace(&mut is_prepared, true) {
                items.prepare_purge();
            }
            // SAFETY: by the contract.
            unsafe { bitmap.discard_batch(batch, items, name_words, visit) };
        }
    }

    /// Returns the bytes that were given back and not taken since.
    #[inline]
    pub(crate) fn discarded_bytes(&self, items: Items) -> usize {
        let Some(bitmap) = self.0.get() else { return 0 };
        let os_page = os_page();
        let mut bytes = 0;
        let discarded = |at| bitmap.group(at).discarded();
        for_each_run(0..bitmap.groups.len(), &discarded, &mut |run| {
            bytes += items.os_pages(run, os_page).len();
        });
        bytes
    }

    /// Returns the memory of the bitmap.
    #[inline]
    pub(crate) fn own_bytes(&self) -> usize {
        self.0.get().map_or(0, |bitmap| size_of::<Bitmap>() + size_of_val(&*bitmap.groups))
    }
}

impl Bitmap {
    #[inline]
    fn new(len: usize) -> Self {
        let groups = len.div_ceil(GROUP);
        assert!(u32::try_from(groups).is_ok(), "an index fits the low half of `first`");
        let first = AtomicU64::new(groups as u64);
        Self { groups: boxed_slice(groups, &|_| AtomicU64::new(0)), first }
    }

    #[inline]
    fn group(&self, at: usize) -> Group {
        // Relaxed: a thread that acts on an item first takes or withholds it, or has exclusive access.
        Group::unpack(self.groups[at].load(Ordering::Relaxed))
    }

    fn take(&self, most: usize, collided: &dyn Fn()) -> Option<Taken> {
        debug_assert!(most > 0);
        // 1. Find out where to begin. Acquire: pairs with `lower_first`, so that the search sees what it announced.
        let first = self.first.load(Ordering::Acquire);
        let start = first as u32 as usize;

        // 2. Take the lowest items of the first group that has any.
        let mut at = start;
        let mut bits = 0;
        while at < self.groups.len() {
            bits = self.take_from(at, most, collided);
            if bits != 0 {
                break;
            }
            at += 1;
        }

        // 3. Let later searches skip the empty groups.
        if at != start {
            let raised = first + (at - start) as u64;
            // Relaxed, both: it publishes nothing. After a failure, the next search skips them.
            let _ =
                self.first.compare_exchange(first, raised, Ordering::Relaxed, Ordering::Relaxed);
        }
        if bits == 0 { None } else { Some(Taken { base: at * GROUP, bits }) }
    }

    /// Takes up to `most` items of a group, and returns their bits.
    fn take_from(&self, at: usize, most: usize, collided: &dyn Fn()) -> u32 {
        let mut seen = self.group(at);
        while seen.free != 0 {
            let mut left = seen.free;
            let mut count = 0;
            while left != 0 && count < most {
                left &= left - 1;
                count += 1;
            }
            let bits = seen.free & !left;
            let next = Group { free: left, settled: seen.settled & !bits };
            // Acquire: pairs with `park` and `discard_batch`, so that the caller's writes follow the zeros. Relaxed on
            // failure: nothing was taken.
            match self.groups[at].compare_exchange(
                seen.pack(),
                next.pack(),
                Ordering::Acquire,
                Ordering::Relaxed,
            ) {
                Ok(_) => return bits,
                Err(found) => seen = Group::unpack(found),
            }
            collided();
        }
        0
    }

    /// Announces that a group has free items.
    #[inline]
    fn lower_first(&self, at: usize) {
        let lowered = |first: u64| {
            let changes = (first >> 32).wrapping_add(1);
            Some(changes << 32 | u64::from(first as u32).min(at as u64))
        };
        // Release: pairs with the load in `take`. Relaxed on failure: the value is only used for the next attempt.
        let _ = self.first.cas_loop(Ordering::Release, Ordering::Relaxed, lowered);
    }

    /// Discards the OS pages of the pending items in some groups.
    ///
    /// # Safety
    ///
    /// As for [`Reserve::discard`].
    #[inline]
    unsafe fn discard_batch(
        &self,
        batch: Range<usize>,
        items: Items,
        name_words: NameWords<'_, '_>,
        visit: Option<VisitRun<'_>>,
    ) {
        // 1. Withhold the batch, and the neighbours that can share an OS page with it.
        let margin = (os_page() - 1).div_ceil(items.item_bytes).div_ceil(GROUP);
        let held = batch.start.saturating_sub(margin)..self.groups.len().min(batch.end + margin);
        let withhold = |word| Some(Group { free: 0, settled: Group::unpack(word).inside() }.pack());
        let mut before = Vec::with_capacity(held.len());
        for word in &self.groups[held.clone()] {
            // Relaxed, both: shrinkers have parked these items, and come one after the other.
            let (Ok(found) | Err(found)) =
                word.cas_loop(Ordering::Relaxed, Ordering::Relaxed, withhold);
            before.push(Group::unpack(found));
        }
        let before = |at: usize| before[at - held.start];

        // 2. Visit each run, and discard it if it has a pending item.
        let mut is_done = true;
        for_each_run(held.clone(), &|at| before(at).inside(), &mut |run| {
            if let Some(visit) = visit {
                visit(run.clone());
            }
            let is_pending =
                |index: usize| (before(index / GROUP).pending() >> (index % GROUP)) & 1 == 1;
            if run.clone().any(is_pending) {
                // SAFETY: by the contract, and as no thread can take these items.
                is_done &= unsafe { items.purge(run, name_words) };
            }
        });

        // 3. Put all back. The neighbours may have OS pages that this batch did not cover, so they stay as they were.
        for at in held.clone() {
            let free = before(at).inside();
            let settled =
                if is_done && batch.contains(&at) { free } else { before(at).discarded() };
            // Release: pairs with `take_from`. No other thread changes a group without free items.
            self.groups[at].store(Group { free, settled }.pack(), Ordering::Release);
        }
        self.lower_first(held.start);
    }
}

/// Visits each longest run of items whose bits are set in some groups.
#[inline]
fn for_each_run(
    groups: Range<usize>,
    bits_of: &dyn Fn(usize) -> u32,
    visit: &mut dyn FnMut(Range<usize>),
) {
    let mut run = 0..0;
    for at in groups {
        let mut bits = u64::from(bits_of(at));
        while bits != 0 {
            let low = bits.trailing_zeros();
            let high = low + (bits >> low).trailing_ones();
            bits = bits >> high << high;
            let found = at * GROUP + low as usize..at * GROUP + high as usize;
            if run.end == found.start {
                run.end = found.end;
                continue;
            }
            if !run.is_empty() {
                visit(run);
            }
            run = found;
        }
    }
    if !run.is_empty() {
        visit(run);
    }
}
