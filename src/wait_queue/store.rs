//! A store of waiters in one allocation, so that queues of a steady length allocate nothing.

use core::mem;

use super::waiters::{END, Entry, Request, Store, to_index};

/// A store without waiters keeps memory for this many.
const KEPT: usize = 64;

/// One cache line, which moves between the thread that waits and the one that hands over.
#[repr(align(64))]
struct Line<R: Request>(Entry<R>);

/// It writes its entries in place. `slab::Slab` would add 70 instructions to a wait.
pub(crate) struct DenseStore<R: Request> {
    lines: Vec<Line<R>>,
    /// The head of the list of free entries.
    free: u32,
    used: u32,
}

impl<R: Request> Default for DenseStore<R> {
    fn default() -> Self {
        const { assert!(size_of::<Line<R>>() == 64) };
        Self { lines: Vec::new(), free: END, used: 0 }
    }
}

impl<R: Request> Store<R> for DenseStore<R> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn insert(&mut self, entry: impl FnOnce() -> Entry<R>) -> u32 {
        loop {
            let index = self.free;
            if let Some(free @ &mut Entry::Free { next }) = self.get_mut(index) {
                mem::forget(mem::replace(free, entry()));
                self.free = next;
                self.used += 1;
                return index;
            }
            self.grow();
        }
    }

    #[inline(always)]
    fn get(&self, index: u32) -> Option<&Entry<R>> {
        Some(&self.lines.get(index as usize)?.0)
    }

    #[inline(always)]
    fn get_mut(&mut self, index: u32) -> Option<&mut Entry<R>> {
        Some(&mut self.lines.get_mut(index as usize)?.0)
    }

    #[inline(always)]
    fn remove(&mut self, index: u32) -> Entry<R> {
        let next = mem::replace(&mut self.free, index);
        self.used -= 1;
        mem::replace(&mut self.lines[index as usize].0, Entry::Free { next })
    }
}

impl<R: Request> DenseStore<R> {
    #[cold]
    fn grow(&mut self) {
        if self.lines.is_empty() {
            // A small table rarely has more than one waiter.
            self.lines.reserve_exact(1);
        }
        self.free = to_index(self.lines.len());
        self.lines.push(Line(Entry::Free { next: END }));
    }

    /// Frees the memory of a burst if its last waiter has gone, and returns whether it did.
    #[inline(always)]
    pub(crate) fn free_after_burst(&mut self) -> bool {
        let has_ended = self.used == 0 && self.lines.len() > KEPT;
        if has_ended {
            self.shrink();
        }
        has_ended
    }

    /// Frees the entries behind the last one in use, if most are unused.
    #[cold]
    pub(crate) fn shrink(&mut self) {
        let room = KEPT.max(4 * self.used as usize);
        let len = self.lines.len();
        if len <= room {
            return;
        }
        while self.lines.pop_if(|line| matches!(line.0, Entry::Free { .. })).is_some() {}
        // Nothing could go, and the next waiter gets a low index already.
        if self.lines.len() == len && (self.free as usize) < room {
            return;
        }
        self.lines.shrink_to_fit();

        // New waiters get the lowest indices, so that the next call can free more.
        self.free = END;
        for index in (0..self.lines.len()).rev() {
            if let Entry::Free { next } = &mut self.lines[index].0 {
                *next = mem::replace(&mut self.free, index as u32);
            }
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.lines.capacity() * size_of::<Line<R>>()
    }
}
