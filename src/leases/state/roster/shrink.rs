//! Gives back the memory of a roster's free slots, and measures what stays.
//!
//! The shrinker claims each free slot as a request would, makes it private, and puts it in the reserve of its segment.
//! The reserve purges the OS pages on which it has all slots. Requests [take them back](Roster::take_from_reserve),
//! lowest first, before the roster grows.
//!
//! A slot in the reserve meets the [conditions of a purge](crate::mem::os):
//!
//! 1. Other threads read only its header, which is atomic.
//! 2. That header is 0 already, and nobody reads the value before writing it.
//! 3. Each CAS on a header expects a free, claimed or shared slot, and only a slot's owner stores to it.
//!
//! Notes and plans that were written stay. Their counters tell a stale timer or waker that the slot has been reused, and must
//! not start again at zero.
//!
//! An allocator that reuses memory writes the zeros of a new segment, which makes all of it resident. So the shrinker also
//! purges the slots that were never handed out, and the notes and plans that were never written.

use core::mem::MaybeUninit;
use core::ops::Range;
use core::ptr;

use super::{CLAIMED, FREE, Pooled, RUN, Roster, RosterSlot, Segment, Segments, loose_index};
use crate::mem::os::simulated::Words;
use crate::mem::os::{IS_SIMULATED, IS_SUPPORTED, Items, os_page};
use crate::sync::atomic::Ordering;
use crate::threads::fork::NoFork;
use crate::threads::sole::Sole;

/// A roster with up to so many slots is left alone, as its segments hardly contain a whole OS page.
const KEPT_SLOTS: usize = if IS_SIMULATED { 2 } else { 128 };

/// The notes or the plan of a slot. They are in zeroed memory, which need not be resident until it is written.
///
/// # Safety
///
/// The value consists of atomics, and only a thread that owns or refers to its slot can change a zero. If the slot is
/// in the reserve and `was_written` returns `false`, all of them are zero.
pub(crate) unsafe trait LazilyResident {
    /// Returns whether the value shows a write. For a slot in use, this is only a hint.
    fn was_written(&self) -> bool;

    /// Names the words for a simulated purge.
    fn name_words<'a>(&'a self, words: &mut Words<'a>);
}

// ---- giving memory back -----------------------------------------------------------------------------

impl<T: Pooled<Notes: LazilyResident>> Roster<T> {
    /// Puts the free slots in the reserves, and purges their memory. The turn is that of this roster's leases.
    pub(in crate::leases::state) fn shrink(&self, _turn: &Sole<'_>) {
        let len = self.len();
        let Some(segments) = self.segments.get().filter(|_| IS_SUPPORTED && len > KEPT_SLOTS)
        else {
            return;
        };
        // The reserves take memory too, so a call that finds them empty must gain some.
        // Relaxed: a hint.
        if !segments.has_reserve.load(Ordering::Relaxed) && !self.has_free_os_page() {
            return;
        }

        // 1. Move the slots of the stack, one at a time, so that a stalled shrinker holds back no others. Requests may
        //    refill the stack for ever, so there is a limit.
        'stack: for _ in 0..len.div_ceil(RUN) {
            // A child must not inherit a claim, for which all its calls would wait in vain.
            let _no_fork = NoFork::begin();
            for _ in 0..RUN {
                let Some(vacant) = self.pop(|| ()) else { break 'stack };
                let (segment, offset) = self.segment(vacant.index).expect("slot 0 is not stacked");
                segment.put_in_reserve(offset, segments);
            }
        }

        self.for_each_segment(|segment| {
            // 2. Add the lost slots. Each would keep an OS page.
            self.put_lost_in_reserve(segment, segments);

            // 3. Add the slots that were never handed out.
            self.put_unused_in_reserve(segment);

            // 4. Purge the OS pages that have only such slots, or only their unwritten notes or plans.
            // SAFETY: the caller is the only shrinker.
            unsafe { segment.purge() };
            // Relaxed: a hint. A request has cleared it if it found only purging slots.
            segments.has_reserve.store(true, Ordering::Relaxed);
        });
    }

    /// Returns whether all slots on some OS page are free, as a hint.
    fn has_free_os_page(&self) -> bool {
        if IS_SIMULATED {
            return true;
        }
        let len = self.len();
        let os_page = os_page();
        let mut has_one = false;
        self.for_each_segment(|segment| {
            let items = Items::of(&segment.slots);
            let is_free = |page: usize| {
                let on_page = page / items.item_bytes..(page + os_page).div_ceil(items.item_bytes);
                segment.slots[on_page].iter().all(|slot| slot.header() & FREE != 0)
            };
            let pages = items.os_pages(0..segment.touched(len), os_page);
            has_one = has_one || pages.step_by(os_page).any(is_free);
        });
        has_one
    }

    fn put_lost_in_reserve(&self, segment: &Segment<T>, segments: &Segments<T>) {
        let hinted = self.hinted().map_or(ptr::null(), ptr::from_ref);
        for (run, slots) in segment.slots.chunks(RUN).enumerate() {
            // A loose slot counts as in use. A run without any other free slot has nothing to give back.
            // Relaxed: a slot that is missed stays until the next call.
            let used = segment.used.get(run).map(|used| used.load(Ordering::Relaxed));
            if used.is_some_and(|used| used == 0 || used == RUN as u64) {
                continue;
            }
            for (position, slot) in slots.iter().enumerate() {
                let header = slot.header();
                let is_lost = loose_index(header).is_some() && !ptr::eq(slot, hinted);
                if !is_lost {
                    continue;
                }
                let _no_fork = NoFork::begin();
                if slot.claim(header) {
                    segment.put_in_reserve(run * RUN + position, segments);
                }
            }
        }
    }

    fn put_unused_in_reserve(&self, segment: &Segment<T>) {
        // A segment with an empty reserve is still filling up. The use of a slot there also came after the fence in `grow`,
        // which thus precedes each request that takes these slots.
        if !segment.reserve.may_have_items() {
            return;
        }
        // The segment's indices are `size..2 * size`.
        let size = segment.slots.len();
        let end_of_run = |first: u64| (first + RUN as u64).min(2 * size as u64);
        let claim_run = |first| (first < 2 * size as u64).then(|| end_of_run(first));
        loop {
            let _no_fork = NoFork::begin();
            // Relaxed, both: as in `grow`, any read-modify-write gives each caller its own indices.
            let claimed = self.len.try_update(Ordering::Relaxed, Ordering::Relaxed, claim_run);
            let Ok(first) = claimed else { return };
            // These slots are private and do not count as in use, so nothing is written to them.
            for index in first..end_of_run(first) {
                segment.reserve.put(index as usize - size, size);
            }
        }
    }
}

impl<T: Pooled<Notes: LazilyResident>> Segment<T> {
    /// Gives back the memory of the slots in the reserve.
    ///
    /// # Safety
    ///
    /// The caller is the only shrinker.
    unsafe fn purge(&self) {
        if !self.reserve.any_dirty(&|_| true) {
            return;
        }
        let notes = self.notes.get().map_or(&[][..], |notes| notes);
        let plans = self.plans.get().map_or(&[][..], |plans| plans);
        Items::of(notes).prepare_purge();
        Items::of(plans).prepare_purge();
        // This covers the slots that were purged before, as the notes and plans may have been allocated since.
        // SAFETY: the run is purging.
        let visit = |run: Range<usize>| unsafe {
            purge_unwritten(notes, run.clone());
            purge_unwritten(plans, run);
        };
        let has_any = !notes.is_empty() || !plans.is_empty();
        // SAFETY: by the contract, and the head of this file shows the conditions.
        unsafe {
            self.reserve.purge(
                Items::of(&self.slots),
                &|at, words| self.slots[at].name_words(words),
                has_any.then_some(&visit),
            );
        }
    }

    /// Returns the number of its slots that a roster of `len` slots has handed out or put in the reserve. The others are unwritten.
    fn touched(&self, len: usize) -> usize {
        len.saturating_sub(self.slots.len()).min(self.slots.len())
    }

    /// Moves a slot that the shrinker has claimed, and that counts as in use, to the reserve.
    fn put_in_reserve(&self, offset: usize, segments: &Segments<T>) {
        // Release: a thread that finds the slot private takes that for the release of its last lease.
        self.slots[offset].header.store(0, Ordering::Release);
        if let Some(used) = self.used.get(offset / RUN) {
            // Release: as in `Roster::push`.
            used.fetch_sub(1, Ordering::Release);
        }
        self.reserve.put(offset, self.slots.len());
        // Relaxed: a hint.
        segments.has_reserve.store(true, Ordering::Relaxed);
    }
}

/// Gives back the OS pages that have only unwritten values of a run of slots. `values` is empty if it is not allocated.
///
/// # Safety
///
/// The slots are in the reserve, and no thread can take them until this returns.
unsafe fn purge_unwritten<V: LazilyResident>(values: &[V], run: Range<usize>) {
    let Some(of_run) = values.get(run.clone()) else { return };
    let items = Items::of(values);
    let mut start = run.start;
    for unwritten in of_run.split(V::was_written) {
        let end = start + unwritten.len();
        // SAFETY: they are atomics that are zero already, and by the contract no thread can change that.
        unsafe { items.purge(start..end, &|at, words| values[at].name_words(words)) };
        start = end + 1;
    }
}

impl<T> RosterSlot<T> {
    /// Names the parts of a slot in the reserve, for a simulated purge.
    fn name_words<'a>(&'a self, words: &mut Words<'a>) {
        words.atomic(&self.header);
        words.other(|| {
            // SAFETY: the slot is purging, and has no value.
            self.access.with_mut(|_| unsafe { self.value.get().write(MaybeUninit::zeroed()) });
        });
    }
}

// ---- finding claims ---------------------------------------------------------------------------------

impl<T: Pooled> Roster<T> {
    /// Passes the address of each claimed slot to `visit`.
    ///
    /// The caller has made a fence. A request whose claim this misses sees what the caller did before that.
    pub(in crate::leases::state) fn for_each_claim(&self, visit: &mut dyn FnMut(usize)) {
        self.first.visit_if_claimed(visit);
        let Some(segments) = self.segments.get() else { return };
        for segment in segments.by_number.iter().filter_map(|segment| segment.get()) {
            for (run, slots) in segment.slots.chunks(RUN).enumerate() {
                // A request counts its claim before it reads the active level again.
                // Acquire: pairs with `Roster::push`, so that the requests that have left the run come before the caller.
                if segment.used.get(run).is_some_and(|used| used.load(Ordering::Acquire) == 0) {
                    continue;
                }
                for slot in slots {
                    slot.visit_if_claimed(visit);
                }
            }
        }
    }
}

impl<T> RosterSlot<T> {
    fn visit_if_claimed(&self, visit: &mut dyn FnMut(usize)) {
        // Acquire: pairs with the write that has ended the last claim, so the caller sees the cell of that request.
        if self.header.load(Ordering::Acquire) & CLAIMED != 0 {
            visit(ptr::from_ref(self).addr());
        }
    }
}

// ---- measuring --------------------------------------------------------------------------------------

impl<T: Pooled<Notes: LazilyResident>> Roster<T> {
    /// Returns about how much memory the segments keep resident.
    pub(in crate::leases::state) fn segment_bytes(&self) -> usize {
        let len = self.len();
        let mut bytes = self.segments.get().map_or(0, size_of_val);
        self.for_each_segment(|segment| {
            let touched = segment.touched(len);
            let purged = segment.reserve.purged_bytes(Items::of(&segment.slots));
            bytes += size_of_val(&segment.slots[..touched]).saturating_sub(purged);
            bytes +=
                size_of_val(segment) + size_of_val(&*segment.used) + segment.reserve.own_bytes();
            bytes += segment.notes.get().map_or(0, |notes| written_bytes(&notes[..touched]));
            bytes += segment.plans.get().map_or(0, |plans| written_bytes(&plans[..touched]));
        });
        bytes
    }
}

/// Returns about how much memory the OS pages with a written value take.
fn written_bytes<V: LazilyResident>(values: &[V]) -> usize {
    let pages = values.chunks(os_page().div_ceil(size_of::<V>()));
    pages.filter(|page| page.iter().any(V::was_written)).map(size_of_val).sum()
}
