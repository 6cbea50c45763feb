//! The two orders of a request for several keys: it acquires them sorted, and returns them as its caller has listed them.

use core::mem;
use core::ops::Range;

use crate::collections::short_list::ShortList;

/// Sorted and distinct keys, each with the position of its lease in the result.
pub(super) struct KeyOrder<K>(Vec<(K, usize)>);

impl<K> KeyOrder<K> {
    /// Sorts the keys. A repeated key counts where it is first listed.
    #[inline]
    pub(super) fn new(keys: impl Iterator<Item = K>) -> Self
    where
        K: Ord,
    {
        let mut keys = Vec::from_iter(keys.enumerate().map(|(position, key)| (key, position)));
        let listed = keys.len();
        keys.sort_unstable();
        keys.dedup_by(|later, first| later.0 == first.0);
        if keys.len() < listed {
            close_gaps(&mut keys, listed);
        }
        Self(keys)
    }

    /// Moves the keys out, and leaves none.
    pub(super) fn take(&mut self) -> Self {
        Self(mem::take(&mut self.0))
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn get(&self, index: usize) -> Option<&K> {
        self.0.get(index).map(|(key, _)| key)
    }

    pub(super) fn range(&self, indices: Range<usize>) -> impl Iterator<Item = &K> {
        self.0[indices].iter().map(|(key, _)| key)
    }

    /// Takes an item for each of the sorted keys, and puts them in the caller's order.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn restore<T>(&self, items: &mut [T]) {
        // A copy, as another attempt may need them again.
        let positions = &mut *ShortList::from_iter(self.0.iter().map(|(_, position)| *position));
        for at in 0..positions.len() {
            // Each swap settles an item, so the time is linear.
            while positions[at] != at {
                let to = positions[at];
                items.swap(at, to);
                positions.swap(at, to);
            }
        }
    }
}

/// Renumbers the positions, which are below `listed`, so that removed keys leave no gaps.
#[cold]
fn close_gaps<K>(keys: &mut [(K, usize)], listed: usize) {
    let mut by_position = Vec::new();
    by_position.resize_with(listed, || None);
    for (_, position) in keys {
        let old = *position;
        by_position[old] = Some(position);
    }
    for (new, position) in by_position.into_iter().flatten().enumerate() {
        *position = new;
    }
}
