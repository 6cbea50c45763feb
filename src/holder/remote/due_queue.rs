//! A queue of items that are due at some tick.

use core::hash::Hash;
use std::collections::{BTreeMap, HashMap};

/// Items in the order of the ticks at which they are due. Of two with one tick, that which was set first comes first.
pub(super) struct DueQueue<T> {
    /// By tick, and by the number of the call of [`set`](Self::set).
    due: BTreeMap<(u64, u64), T>,
    positions: HashMap<T, (u64, u64)>,
    count: u64,
}

impl<T: Copy + Eq + Hash> DueQueue<T> {
    pub(super) fn new() -> Self {
        Self { due: BTreeMap::new(), positions: HashMap::new(), count: 0 }
    }

    /// Sets the tick at which an item is due. It replaces the one that was set before.
    pub(super) fn set(&mut self, item: T, tick: u64) {
        self.remove(item);
        self.count += 1;
        let position = (tick, self.count);
        self.due.insert(position, item);
        self.positions.insert(item, position);
    }

    /// Removes an item, if it is there.
    pub(super) fn remove(&mut self, item: T) {
        if let Some(position) = self.positions.remove(&item) {
            self.due.remove(&position);
        }
    }

    /// Removes and returns the items that are due at a tick, or before.
    pub(super) fn take(&mut self, tick: u64) -> Vec<T> {
        let mut taken = Vec::new();
        while let Some(first) = self.due.first_entry().filter(|first| first.key().0 <= tick) {
            let item = first.remove();
            self.positions.remove(&item);
            taken.push(item);
        }
        taken
    }

    /// Returns the tick at which the first item is due.
    pub(super) fn next(&self) -> Option<u64> {
        self.due.first_key_value().map(|((tick, _), _)| *tick)
    }
}
