//! The ready items: one FIFO list per priority.
//!
//! Items nearly always leave at the front. One that leaves from the middle stays listed as a tombstone, until it
//! reaches the front or half of the list is tombstones. The front of a list is never a tombstone.

use core::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

const TOMBSTONE: usize = usize::MAX;

#[derive(Default)]
pub(super) struct Ready {
    /// The highest priority comes first.
    levels: Vec<Level>,
    len: usize,
}

#[derive(Default)]
struct Level {
    priority: u8,
    /// Places and entry indices, sorted by place.
    items: VecDeque<(u64, usize)>,
    tombstones: usize,
    /// Items that were popped and put back, by place. They all precede `items`.
    restored: BTreeMap<u64, usize>,
}

impl Level {
    #[cold]
    fn clear_tombstones(&mut self) {
        while let Some((_, TOMBSTONE)) = self.items.front() {
            self.items.pop_front();
            self.tombstones -= 1;
        }
        if self.tombstones > self.items.len() / 2 {
            self.items.retain(|(_, id)| *id != TOMBSTONE);
            self.tombstones = 0;
        }
    }
}

impl Ready {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len
    }

    fn level(&mut self, priority: u8) -> &mut Level {
        let found = self.levels.binary_search_by_key(&Reverse(priority), |it| Reverse(it.priority));
        let at = found.unwrap_or_else(|at| {
            self.levels.insert(at, Level { priority, ..Level::default() });
            at
        });
        &mut self.levels[at]
    }

    /// Appends an item. Its place must be larger than all others.
    pub(super) fn push(&mut self, priority: u8, place: u64, id: usize) {
        self.level(priority).items.push_back((place, id));
        self.len += 1;
    }

    /// Puts a popped item back in its place.
    #[inline]
    pub(super) fn restore(&mut self, priority: u8, place: u64, id: usize) {
        self.level(priority).restored.insert(place, id);
        self.len += 1;
    }

    /// Removes a listed item.
    #[inline]
    pub(super) fn remove(&mut self, priority: u8, place: u64) {
        let level = self.level(priority);
        if level.restored.remove(&place).is_none() {
            let at = level.items.partition_point(|(other, _)| *other < place);
            level.items[at].1 = TOMBSTONE;
            level.tombstones += 1;
            level.clear_tombstones();
        }
        self.len -= 1;
    }

    /// Removes the first item of the highest priority.
    #[inline]
    pub(super) fn pop(&mut self) -> Option<usize> {
        for level in &mut self.levels {
            if !level.restored.is_empty() {
                self.len -= 1;
                return level.restored.pop_first().map(|(_, id)| id);
            }
            if let Some((_, id)) = level.items.pop_front() {
                if level.tombstones > 0 {
                    level.clear_tombstones();
                }
                self.len -= 1;
                return Some(id);
            }
        }
        None
    }

    /// Returns the first item of each priority, starting with the one that `pop` would return.
    pub(super) fn firsts(&self) -> impl Iterator<Item = usize> {
        self.levels.iter().filter_map(|level| {
            level.restored.values().next().or(level.items.front().map(|(_, id)| id)).copied()
        })
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn tombstones_neither_accumulate_nor_reach_the_front() {
        let mut ready = Ready::default();
        (0..1_000).for_each(|id| ready.push(0, id as u64, id));
        ready.remove(0, 1);
        assert_eq!(ready.levels[0].tombstones, 1, "one removal does not rebuild the list");
        for place in 2..990 {
            ready.remove(0, place);
            assert!(ready.levels[0].items.len() <= 2 * ready.len());
        }
        assert_eq!(ready.pop(), Some(0));
        ready.remove(0, 990);
        assert_eq!(ready.firsts().next(), Some(991));
        assert_eq!(ready.pop(), Some(991));
        ready.restore(0, 991, 991);
        ready.restore(0, 0, 0);
        ready.remove(0, 991);
        assert_eq!(ready.firsts().next(), Some(0));
        assert_eq!([ready.pop(), ready.pop()], [Some(0), Some(992)]);
    }
}
