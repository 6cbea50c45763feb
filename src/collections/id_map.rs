//! A hash map with integer keys that grows and shrinks in small steps, where that of `std` rehashes all entries at once.

use core::hash::BuildHasher;

use foldhash::fast::RandomState;

use super::key_index::KeyIndex;

pub(crate) struct IdMap<V> {
    /// Users may be able to choose the ids, so it has a random seed.
    hasher: RandomState,
    index: KeyIndex<(u64, V)>,
}

impl<V> Default for IdMap<V> {
    fn default() -> Self {
        Self { hasher: RandomState::default(), index: KeyIndex::new() }
    }
}

impl<V> IdMap<V> {
    fn position(&self, id: u64) -> Option<usize> {
        self.index.position_of(self.hasher.hash_one(id), |(other, _)| *other == id)
    }

    pub(crate) fn get(&self, id: u64) -> Option<&V> {
        Some(&self.index[self.position(id)?].1)
    }

    pub(crate) fn get_mut(&mut self, id: u64) -> Option<&mut V> {
        let at = self.position(id)?;
        Some(&mut self.index[at].1)
    }

    /// Returns the value of an id, which is `new` if it had none.
    pub(crate) fn get_or_insert(&mut self, id: u64, new: V) -> &mut V {
        let at = match self.position(id) {
            Some(at) => at,
            None => self.index.insert(self.hasher.hash_one(id), (id, new)),
        };
        &mut self.index[at].1
    }

    pub(crate) fn remove(&mut self, id: u64) {
        if let Some(at) = self.position(id) {
            self.index.remove(at);
        }
    }
}
