//! The queues of a stripe that were not used lately, if it has many. So neither a request nor the timer visits them all.

use slab::Slab;

use super::cell::Cell;
use super::dues::NEVER;
use crate::collections::positions::Positions;
use crate::collections::tree::Tree;

/// Queues by their cells, and by the ticks at which their occupants must be checked.
pub(super) struct Shelf<Q> {
    entries: Slab<Shelved<Q>>,
    by_cell: Positions,
    by_tick: Tree<(u64, u64), Cell>,
}

struct Shelved<Q> {
    queue: Q,
    tick: u64,
}

impl<Q> Shelf<Q> {
    pub(super) fn new() -> Self {
        Self { entries: Slab::new(), by_cell: Positions::default(), by_tick: Tree::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns about how much memory the shelf uses.
    pub(super) fn bytes(&self) -> usize {
        // Each of the two maps takes about four words per queue.
        self.entries.len() * (size_of::<Shelved<Q>>() + 2 * size_of::<[u64; 4]>())
    }

    pub(super) fn insert(&mut self, cell: Cell, tick: u64, queue: Q) {
        let id = self.entries.insert(Shelved { queue, tick });
        self.by_cell.insert(cell.address() as u64, id);
        self.by_tick.insert((tick, id as u64), cell);
    }

    pub(super) fn get(&self, cell: Cell) -> Option<&Q> {
        let id = *self.by_cell.get(&(cell.address() as u64))?;
        Some(&self.entries[id].queue)
    }

    pub(super) fn remove(&mut self, cell: Cell) -> Option<Q> {
        let id = self.by_cell.remove(&(cell.address() as u64))?;
        let Shelved { queue, tick } = self.entries.remove(id);
        self.by_tick.remove((tick, id as u64));
        Some(queue)
    }

    /// Returns the earliest tick, or [`NEVER`].
    pub(super) fn next_tick(&self) -> u64 {
        self.by_tick.first().map_or(NEVER, |(tick, _)| tick)
    }

    /// Removes the queue with the earliest tick, if that has come.
    pub(super) fn pop_due(&mut self, now: u64) -> Option<Q> {
        let first = self.by_tick.first().filter(|(tick, _)| *tick <= now)?;
        let cell = self.by_tick.remove(first)?;
        self.remove(cell)
    }

    pub(super) fn for_each(&mut self, visit: &mut dyn FnMut(&mut Q)) {
        for (_, entry) in &mut self.entries {
            visit(&mut entry.queue);
        }
    }
}
