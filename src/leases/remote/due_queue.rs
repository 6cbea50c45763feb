//! A queue of items that are due at some tick.

use core::hash::Hash;
use std::collections::HashMap;

use crate::collections::deadlines::{DeadlineKey, Deadlines};
use crate::collections::shrink::Shrink;

/// Items in the order of the ticks at which they are due. Of two with one tick, that which was set first comes first.
pub(super) struct DueQueue<T> {
    due: Deadlines<u64, T>,
    positions: HashMap<T, DeadlineKey<u64>>,
}

impl<T: Copy + Eq + Hash> DueQueue<T> {
    pub(super) fn new() -> Self {
        Self { due: Deadlines::default(), positions: HashMap::new() }
    }

    /// Sets the tick at which an item is due. It replaces the one that was set before.
    pub(super) fn set(&mut self, item: T, tick: u64) {
        self.remove(item);
        self.positions.insert(item, self.due.insert(tick, item));
    }

    /// Removes an item, if it is there.
    pub(super) fn remove(&mut self, item: T) {
        if let Some(position) = self.positions.remove(&item) {
            self.due.remove(position);
            self.positions.shrink_if_sparse();
        }
    }

    /// Removes and returns the items that are due at a tick, or before.
    pub(super) fn take(&mut self, tick: u64) -> Vec<T> {
        let mut taken = Vec::new();
        while let Some(item) = self.due.pop_due(tick) {
            self.positions.remove(&item);
            taken.push(item);
        }
        self.positions.shrink_if_sparse();
        taken
    }

    /// Returns the tick at which the first item is due.
    pub(super) fn next(&self) -> Option<u64> {
        self.due.first()
    }
}
